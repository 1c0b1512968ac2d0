"""What job_submit.lua finds beside the request itself; the values are those that slurmctld 24.11 gave."""

import pytest

from actors.net.job_submit.lua_script import LuaScript
from actors.net.job_submit.plugins import Case
from flurm.bridge.jobs.hooked import in_one
from flurm.bridge.jobs.hooks import JobView
from flurm.core.commands import ArrayRequest
from flurm.core.places.asks import valid_asks_of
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
        assert (LuaScript(path).look(case, lambda: False), case.failure) == (0, None)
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
