"""Tests of the tables and fields exposed to job_submit.lua, with values observed from slurmctld 24.11."""

import pytest

from flurm.bridge.jobs.job_submit_fields import JobView
from flurm.bridge.jobs.job_submit_targets import join_plugin_messages
from flurm.bridge.jobs.lua_records import job_rec, part_list
from flurm.controller.job_submit.lua_script import LuaScript
from flurm.controller.job_submit.plugins import SubmitRequest
from flurm.core.commands import ArrayRequest
from flurm.core.select.gres_request import valid_gres_requests_of
from protocol.constants import INFINITE, NICE_OFFSET, NO_VAL, NO_VAL16, NO_VAL64
from protocol.messages import JobDescription, JobDescriptionList
from tests.support.core.world import ALICE, BOB
from tests.support.scheduling.site import SchedulingSite, make_spec


@pytest.fixture(scope="module")
def site():
    site = SchedulingSite("PartitionName=small Nodes=n1 MaxNodes=1 DefMemPerCPU=200")
    fast = site.add_qos("fast", priority=7)
    alice_association = site.cluster.registry.association("here", "physics", "alice")
    site.put_rows(alice_association.with_(qos=("1", str(fast)), limits={"def_qos_id": fast}, comment="pi"))
    site.run(2, memory_per_node_mib=300)
    site.submit(array=ArrayRequest(0b1110), begin_s=site.now_s + 999)
    site.reserve("repair", in_s=3600, flags="MAINT", nodes="ALL")
    return site


@pytest.fixture
def run_lua(site, tmp_path):
    """Return a function that runs a Lua snippet as the hook's body and returns its user messages."""

    def run(body, record, uid=ALICE, job=None):
        path = tmp_path / "job_submit.lua"
        path.write_text(f"""
            local function say(...) for i = 1, select("#", ...) do slurm.log_user("%s", (select(i, ...))) end end
            function slurm_job_submit(job, parts) {body} return 0 end
            function slurm_job_modify(job, rec, parts) {body} return 0 end""")
        context = site.context(uid)
        case = SubmitRequest(JobView(record, context), context, job and site.job(job))
        assert (LuaScript(path, context.config).run(case, lambda: False), case.failure) == (0, None)
        return " ".join(case.messages)

    return run


def test_script_sees_submitters_default_account_and_qos(run_lua):
    body = "say(job.default_account, job.default_qos, job.assoc_qos, job.assoc_comment)"
    assert run_lua(body, JobDescription()) == "physics fast fast,normal pi"
    assert run_lua(body, JobDescription(), BOB) == "arts nil fast,normal nil"
    assert run_lua(body, JobDescription(account="arts")) == "physics nil nil nil"
    assert run_lua(body, JobDescription(), 4711) == "nil nil nil nil"


def test_job_desc_argv_is_zero_based(run_lua):
    assert run_lua("say(job.argc, job.argv[0], job.argv[1])", JobDescription(argv=["bash", "-l"])) == "2 bash -l"
    assert run_lua("say(job.argv, job.cron_job, job.het_job_offset)", JobDescription()) == "nil false 4294967294"


@pytest.mark.parametrize("text", ["gpu:2", "gres:gpu:2", "gres/gpu=2"])
def test_script_can_set_gres_in_any_syntax(run_lua, text):
    run_lua(f'job.gres = "{text}"', record := JobDescription())
    assert [
        (request.name, request.per_node)
        for request in valid_gres_requests_of(make_spec(tres_per_node=record.tres_per_node))
    ] == [("gpu", 2)]


def test_empty_partition_selects_default(run_lua):
    run_lua('job.partition = ""', record := JobDescription(partition="small"))
    assert record.partition is None


def test_partition_memory_fields_are_mib_per_cpu_or_per_node(run_lua):
    body = "local p = parts.small say(p.def_mem_per_cpu, p.def_mem_per_node, p.max_mem_per_node, p.max_nodes_orig)"
    assert run_lua(body, JobDescription()) == "200 nil 0 1"


def test_jobs_table_is_keyed_by_string_ids(run_lua):
    body = 'for id, rec in pairs(slurm.jobs) do say(type(id), rec.array_task_cnt) end say(slurm.jobs["1"].total_cpus)'
    assert run_lua(f"{body} say(slurm.jobs[1].job_id, slurm.jobs.x)", JobDescription()) == "string nil string 3 2 1 nil"


def test_job_record_has_slurms_field_names(run_lua):
    body = "say(rec.min_nodes, rec.min_mem_per_node, rec.site_factor, rec.tres_alloc_str, rec.tres_fmt_alloc_str)"
    assert run_lua(body, JobDescription(), job=1) == "1 300 0 1=2,2=300,4=1,5=2 cpu=2,mem=300M,node=1,billing=2"


def test_script_sees_future_reservations(run_lua):
    body = "for name, r in pairs(slurm.reservations) do say(name, r.flags, r.duration, r.node_list, r.full_nodes) end"
    assert run_lua(body, JobDescription()) == "repair 557057 60 n[1-2] true"


def test_slurm_table_provides_qos_priority_and_unlimited_time(run_lua):
    body = 'say(slurm.get_qos_priority("fast"), slurm.get_qos_priority("no"), slurm.time_str2mins("UNLIMITED"))'
    assert run_lua(f"{body} say(slurm.SLURM_ERROR)", JobDescription()) == "7 nil -1 -1"


def test_hetjob_messages_are_prefixed_with_component_index():
    assert join_plugin_messages(JobDescriptionList([]), ["a\nb", None, "c"]) == "0: a\n0: b\n2: c"
    assert join_plugin_messages(JobDescription(), ["a\nb"]) == "a\nb"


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
def test_assigned_values_are_coerced_to_valid_wire_values(run_lua, line, field, value):
    run_lua(line, record := JobDescription())
    assert getattr(record, field) == value


def test_job_record_argv_is_one_based(run_lua):
    site = SchedulingSite()
    job = site.job(site.submit())
    job = job.with_(script=job.script.with_(argv=("job.sh", "-v")))
    assert job_rec(site.context(ALICE), job)["argv"] == {1: "job.sh", 2: "-v"}
    assert run_lua("say(rec.direct_set_prio, rec.resizing, rec.spank_job_env_size)", JobDescription(), job=1) == "0 0 0"


def test_spank_job_env_is_a_list_of_variables(run_lua):
    assert run_lua("say(job.spank_job_env[0])", JobDescription(spank_job_env=["A=b"])) == "A=b"


def test_part_list_omits_partitions_denied_to_user():
    site = SchedulingSite(
        "PartitionName=admin Nodes=n1 RootOnly=YES", "PartitionName=users Nodes=n1 DisableRootJobs=YES"
    )
    offered = {uid: part_list(site.context(uid), uid).keys() & {"admin", "users"} for uid in (ALICE, 0)}
    assert offered == {ALICE: {"users"}, 0: {"admin"}}


def test_time_str2mins_returns_error_value_for_invalid_input(run_lua):
    body = 'for _, text in ipairs({30, "90:30", "x1", ""}) do say(slurm.time_str2mins(text)) end'
    assert run_lua(body, JobDescription()) == "30 91 -2 -2"


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ('slurm.to_json({a = {1, 2.5, "é"}, b = false})', '{"a":[1,2.5,"é"],"b":false}'),
        ("slurm.from_json('{\"a\": [1, null, 7]}').a[3]", "7"),
        ("slurm.to_yaml({a = {1}})", "a:\n- 1\n"),
        ('slurm.from_yaml("a: [yes, 1:30]").a[2]', "1:30"),
        ("slurm.SPREAD_SEGMENTS, slurm.MAIL_JOB_TIME890, slurm.EINPROGRESS", "8796093022208 32 115"),
        ("#rec.sluid, rec.sluid == rec.original_sluid, rec.best_switch, rec.wait4switch_start", "14 true 1 0"),
    ],
)
def test_script_has_helpers_and_fields_of_26_05(run_lua, expression, expected):
    assert run_lua(f"say({expression})", JobDescription(), job=1) == expected


@pytest.mark.parametrize(
    "call",
    ['from_json, "{x"', "from_json, nil", 'from_yaml, "a: ["', "to_json, print", "to_yaml, loop", "to_json, wide"],
)
def test_failed_conversion_raises_lua_error(run_lua, call):
    tables = "local loop, wide = {}, {} loop[1] = loop for _ = 1, 40 do wide = {wide, wide} end"
    assert run_lua(f"{tables} say(pcall(slurm.{call}))", JobDescription()).startswith("false slurm.")


def test_job_record_tells_when_wait_for_switches_began():
    site = SchedulingSite()
    job = site.job(site.submit(req_switch=1, wait_for_switch_s=60))
    record = job_rec(site.context(ALICE), job)
    assert (record["best_switch"], record["wait4switch_start"]) == (0, site.now_s)
