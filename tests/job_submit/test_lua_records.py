"""What job_submit.lua finds beside the request itself; the values are those that slurmctld 24.11 gave."""

import pytest

from actors.net.job_submit.lua_script import LuaScript
from actors.net.job_submit.plugins import Case
from flurm.bridge.jobs.hooked import in_one
from flurm.bridge.jobs.hooks import JobView
from flurm.bridge.jobs.lua_records import job_rec, part_list
from flurm.core.commands import ArrayRequest
from flurm.core.places.asks import valid_asks_of
from protocol.constants import INFINITE, NICE_OFFSET, NO_VAL, NO_VAL16, NO_VAL64
from protocol.messages import JobDescription, JobDescriptionList
from tests.core.world import ALICE, BOB
from tests.scheduling.site import Site, spec_of


@pytest.fixture(scope="module")
def site():
    site = Site("PartitionName=small Nodes=n1 MaxNodes=1 DefMemPerCPU=200")
    fast = site.qos("fast", priority=7)
    hers = site.cluster.registry.association("here", "physics", "alice")
    site.rows(hers.with_(qos=("1", str(fast)), limits={"def_qos_id": fast}, comment="pi"))
    site.run(2, memory_per_node_mib=300)
    site.submit(array=ArrayRequest(0b1110), begin_s=site.now_s + 999)
    site.reserve("repair", in_s=3600, flags="MAINT", nodes="ALL")
    return site


@pytest.fixture
def run(site, tmp_path):
    def run(body, record, uid=ALICE, job=None):
        path = tmp_path / "job_submit.lua"
        path.write_text(f"""
            local function say(...) for i = 1, select("#", ...) do slurm.log_user("%s", (select(i, ...))) end end
            function slurm_job_submit(job, parts) {body} return 0 end
            function slurm_job_modify(job, rec, parts) {body} return 0 end""")
        context = site.context(uid)
        case = Case(JobView(record, context), context, job and site.job(job))
        assert (LuaScript(path, context.config).look(case, lambda: False), case.failure) == (0, None)
        return " ".join(case.messages)

    return run


def test_a_script_knows_the_default_account_and_qos_of_whoever_submits(run):
    body = "say(job.default_account, job.default_qos, job.assoc_qos, job.assoc_comment)"
    assert run(body, JobDescription()) == "physics fast fast,normal pi"
    assert run(body, JobDescription(), BOB) == "arts nil fast,normal nil"
    assert run(body, JobDescription(account="arts")) == "physics nil nil nil"
    assert run(body, JobDescription(), 4711) == "nil nil nil nil"


def test_arguments_count_from_zero(run):
    assert run("say(job.argc, job.argv[0], job.argv[1])", JobDescription(argv=["bash", "-l"])) == "2 bash -l"
    assert run("say(job.argv, job.cron_job, job.het_job_offset)", JobDescription()) == "nil false 4294967294"


@pytest.mark.parametrize("text", ["gpu:2", "gres:gpu:2", "gres/gpu=2"])
def test_a_job_gets_the_gpus_that_a_script_writes_in_any_form(run, text):
    run(f'job.gres = "{text}"', record := JobDescription())
    assert [(ask.name, ask.per_node) for ask in valid_asks_of(spec_of(tres_per_node=record.tres_per_node))] == [
        ("gpu", 2)
    ]


def test_a_partition_that_a_script_empties_is_the_default_one(run):
    run('job.partition = ""', record := JobDescription(partition="small"))
    assert record.partition is None


def test_a_partitions_memory_is_in_mib_for_a_cpu_or_for_a_node(run):
    body = "local p = parts.small say(p.def_mem_per_cpu, p.def_mem_per_node, p.max_mem_per_node, p.max_nodes_orig)"
    assert run(body, JobDescription()) == "200 nil 0 1"


def test_jobs_are_listed_by_their_ids_as_texts(run):
    body = 'for id, rec in pairs(slurm.jobs) do say(type(id), rec.array_task_cnt) end say(slurm.jobs["1"].total_cpus)'
    assert run(f"{body} say(slurm.jobs[1].job_id, slurm.jobs.x)", JobDescription()) == "string nil string 3 2 1 nil"


def test_the_job_that_is_changed_has_slurms_names(run):
    body = "say(rec.min_nodes, rec.min_mem_per_node, rec.site_factor, rec.tres_alloc_str, rec.tres_fmt_alloc_str)"
    assert run(body, JobDescription(), job=1) == "1 300 0 1=2,2=300,4=1,5=2 cpu=2,mem=300M,node=1,billing=2"


def test_a_script_sees_maintenance_coming(run):
    body = "for name, r in pairs(slurm.reservations) do say(name, r.flags, r.duration, r.node_list, r.full_nodes) end"
    assert run(body, JobDescription()) == "repair 557057 60 n[1-2] true"


def test_the_table_slurm_knows_priorities_and_times_without_end(run):
    body = 'say(slurm.get_qos_priority("fast"), slurm.get_qos_priority("no"), slurm.time_str2mins("UNLIMITED"))'
    assert run(f"{body} say(slurm.SLURM_ERROR)", JobDescription()) == "7 nil -1 -1"


def test_what_is_said_to_each_part_of_a_job_has_its_number():
    assert in_one(JobDescriptionList([]), ["a\nb", None, "c"]) == "0: a\n0: b\n2: c"
    assert in_one(JobDescription(), ["a\nb"]) == "a\nb"


@pytest.mark.parametrize(
    ("line", "field", "value"),
    [
        ("job.time_limit = -1", "time_limit", INFINITE),
        ("job.time_limit = 7.9", "time_limit", 7),
        ('job.time_limit = "7.9"', "time_limit", 7),
        ("job.time_limit = -5", "time_limit", NO_VAL),
        ("job.time_limit = 2^40", "time_limit", NO_VAL),
        ("job.time_limit = 1/0", "time_limit", NO_VAL),
        ("job.cpus_per_task = 2 job.cpus_per_task = slurm.NO_VAL", "cpus_per_task", NO_VAL16),
        ("job.cpus_per_task = 70000", "cpus_per_task", NO_VAL16),
        ("job.min_mem_per_cpu = 5 job.min_mem_per_cpu = slurm.NO_VAL64", "pn_min_memory", NO_VAL64),
        ("job.min_mem_per_node = -5", "pn_min_memory", NO_VAL64),
        ("job.site_factor = -5 job.site_factor = job.site_factor - 1", "site_factor", NICE_OFFSET - 6),
        ("job.site_factor = job.site_factor", "site_factor", NO_VAL),
        ("job.comment = 1.5", "comment", "1.5"),
        ("job.comment = 3", "comment", "3"),
        ("job.comment = {}", "comment", None),
        ('job.name = ""', "name", None),
        ("job.environment.SHARE = 0.5", "environment", ["SHARE=0.5"]),
    ],
)
def test_what_a_script_writes_is_something_that_clients_can_be_shown(run, line, field, value):
    run(line, record := JobDescription())
    assert getattr(record, field) == value


def test_the_arguments_of_a_job_that_exists_count_from_one(run):
    site = Site()
    job = site.job(site.submit())
    job = job.with_(script=job.script.with_(argv=("job.sh", "-v")))
    assert job_rec(site.context(ALICE), job)["argv"] == {1: "job.sh", 2: "-v"}
    assert run("say(rec.direct_set_prio, rec.resizing, rec.spank_job_env_size)", JobDescription(), job=1) == "0 0 0"


def test_what_plugins_have_set_is_a_list_of_variables(run):
    assert run("say(job.spank_job_env[0])", JobDescription(spank_job_env=["A=b"])) == "A=b"


def test_partitions_that_are_closed_to_a_user_are_not_offered():
    site = Site("PartitionName=admin Nodes=n1 RootOnly=YES", "PartitionName=users Nodes=n1 DisableRootJobs=YES")
    offered = {uid: part_list(site.context(uid), uid).keys() & {"admin", "users"} for uid in (ALICE, 0)}
    assert offered == {ALICE: {"users"}, 0: {"admin"}}


def test_what_is_no_time_has_no_minutes(run):
    body = 'for _, text in ipairs({30, "90:30", "x1", ""}) do say(slurm.time_str2mins(text)) end'
    assert run(body, JobDescription()) == "30 91 -2 -2"
