"""Tests of the placement of jobs that need a current flurmd, and of what the controller and nodes say about runs."""

import errno

import pytest

from flurm.bridge.configure import build_configure_command
from flurm.bridge.context import Context
from flurm.bridge.extensions import forward_data
from flurm.bridge.jobs.run_history import accounting_comment
from flurm.bridge.nodes.credentials import job_credential
from flurm.bridge.nodes.launch import batch_launch
from flurm.config.records import Config
from flurm.core import commands as c
from flurm.core.effects import Done, Rejected, SendTimeLimit
from flurm.core.jobs.overdue import MAX_SYNC_S
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.fault_tolerance import FaultTolerance
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.registry import MEMORY
from flurm.core.records.step_usage import StepUsage, TresUsage
from flurm.core.records.steps import StepSpec
from flurm.core.select.placement import NEEDS_SUPERVISION
from flurm.slurm.launch.run_options import load_run_options
from protocol.constants import OpenMode
from protocol.extensions import decode_reply, encode_request
from protocol.messages.launch import ForwardData
from protocol.run_messages import OutputOpened, RunTimedOut, ScriptExited, TimeLeftQuery
from protocol.versions import NEWEST
from tests.support.core.world import ALICE, World, start_on_first_core

WATCHED = FaultTolerance(stall_timeout_s=60)


def upgrade(world, name="n2"):
    facts = NodeFacts(cpus=2, real_memory_mib=1000, is_flurm=True, supervises_runs=True)
    world.do(c.RegisterNode(name, facts, (), now_s=world.now_s))
    return world


def send(world, record, uid=0):
    return forward_data(record, Context(world.cluster, NEWEST, uid, uid, world.now_s))


def launch_options(world, job_id):
    job = world.job(job_id)
    return load_run_options(job_credential(job, world.cluster, world.now_s, version=NEWEST, step_nodes=job.batch_host))


def memory(peak):
    return StepUsage(gauges=(TresUsage(MEMORY, "in", peak, (peak, 0, 0), (peak, 0, 0)),))


@pytest.mark.parametrize("options", [WATCHED, FaultTolerance(fence=True)])
def test_job_is_refused_until_a_node_can_supervise_it_and_then_runs_there(options):
    world = World()
    assert world.try_submit(fault_tolerance=options).text == NEEDS_SUPERVISION
    upgrade(world)
    assert world.try_submit(fault_tolerance=options, min_nodes=2).text == NEEDS_SUPERVISION
    assert world.job(world.start(fault_tolerance=options)).node_names == ("n2",)


def test_job_leaves_a_node_whose_daemon_was_downgraded():
    world = upgrade(World())
    job_id = world.start(fault_tolerance=WATCHED)
    world.register("n2", jobs=(job_id,))
    assert world.state(job_id) is JobState.PENDING


def test_outdated_plan_cannot_start_a_job_on_slurmd():
    world = upgrade(World())
    job_id = world.submit(fault_tolerance=WATCHED)
    world.do(c.ApplyPlan(now_s=world.now_s, starts=(start_on_first_core(job_id),)))
    assert world.state(job_id) is JobState.PENDING


@pytest.mark.parametrize(("retries", "open_mode"), [(None, 0), (1, OpenMode.APPEND)])
def test_with_a_slurm_conf_only_a_job_with_retries_appends(retries, open_mode):
    world = World()
    job = world.job(world.start(digest="script", fault_tolerance=FaultTolerance(retries=retries))).with_(restarts=1)
    config, blobs = Config(slurm_conf="slurm.conf"), {"script": b""}
    record = batch_launch(job, world.cluster, version=NEWEST, blobs=blobs, config=config, signer=None, now_s=0)
    assert record.open_mode == open_mode


def test_launch_has_options_only_on_request_and_never_for_slurmd():
    world = upgrade(World(over_time_limit_min=2))
    assert launch_options(world, world.start(required_nodes="n2")) == {}
    assert launch_options(world, world.start(required_nodes="n1", fault_tolerance=FaultTolerance(retries=1))) == {}
    options = launch_options(world, world.start(fault_tolerance=WATCHED, time_limit_min=1))
    assert options == {"number": 0, "stall_timeout_s": 60, "time_left_s": 180}


@pytest.mark.parametrize(("run", "left_s"), [(0, 50), (1, 0)])
def test_only_the_current_run_has_time_left(run, left_s):
    world = World()
    job_id = world.start(time_limit_min=1)
    world.now_s += 10
    query = TimeLeftQuery(job_id, run)
    assert decode_reply(query, send(world, encode_request(query))[1]).left_s == left_s


def test_allocation_times_out_on_the_report_of_a_step():
    world = World()
    job_id = world.start(digest=None, response_port=1, notice_port=1)
    assert send(world, encode_request(RunTimedOut(job_id, 1))) == Done()
    world.do(send(world, encode_request(RunTimedOut(job_id, 0))).command)
    assert world.state(job_id) is JobState.TIMEOUT


def test_run_messages_from_users_and_malformed_ones_are_refused():
    world = World()
    assert send(world, encode_request(RunTimedOut(world.start(), 0)), ALICE) == Rejected(Refusal.USER_ID_MISSING)
    assert send(world, ForwardData("/dev/null/flurm-run", 1, b"{"))[1].return_code == errno.EBADMSG


def test_next_run_marks_the_end_of_earlier_output_in_shared_files():
    world = World()
    job_id = world.start(std_err="err-%r")
    world.requeue(job_id)
    world.do(send(world, encode_request(OutputOpened(job_id, 1, 80, 0))).command)
    assert [(run.stdout_end, run.stderr_end) for run in world.job(job_id).runs] == [(80, None)]
    assert world.do(c.RecordOutputEnd(99, 0, 1, 1, now_s=world.now_s)) == Done()


def test_only_a_first_run_that_appends_reports_where_its_output_begins():
    world = upgrade(upgrade(World(), "n1"))
    job_id = world.start(open_mode=OpenMode.APPEND)
    assert launch_options(world, job_id)["reports_output"]
    assert "reports_output" not in launch_options(world, world.start())
    world.do(send(world, encode_request(OutputOpened(job_id, 0, 80, 5))).command)
    assert world.job(job_id).output_start == (80, 5)
    assert world.do(c.RecordOutputStart(99, 1, 1, now_s=world.now_s)) == Done()


def test_clock_stops_while_the_node_syncs_the_files_of_a_script_that_has_exited():
    world = World()
    job_id = world.start(time_limit_min=1)
    world.do(send(world, encode_request(ScriptExited(job_id, 0))).command)
    for waited_s, state in ((600, JobState.RUNNING), (MAX_SYNC_S, JobState.TIMEOUT)):
        world.do(c.ExpireJobs(now_s=world.now_s + waited_s, ids=(job_id,), recheck_expiry=True))
        assert world.job(job_id).state is state


@pytest.mark.parametrize(("step_peak", "script_peak"), [(9, 5), (5, 9)])
def test_peak_memory_of_a_run_is_that_of_its_largest_step(step_peak, script_peak):
    world = World()
    job_id = world.start()
    world.do(c.CreateStep(now_s=world.now_s, user_id=ALICE, job_id=job_id, spec=StepSpec()))
    world.do(c.StepEnded(now_s=world.now_s, job_id=job_id, step_id=0, first=0, last=0, used=memory(step_peak)))
    world.do(c.BatchEnded(job_id, "n1", 256, used=memory(script_peak), now_s=world.now_s))
    assert [run.peak_memory_bytes for run in world.job(job_id).runs] == [9]


def site(slurm_conf):
    return World(settings=build_configure_command(Config(slurm_conf=slurm_conf), now_s=0, keep_changes=False).settings)


@pytest.mark.parametrize("slurm_conf", [None, "slurm.conf"])
def test_new_time_limit_is_sent_only_to_nodes_that_enforce_it(slurm_conf):
    world = site(slurm_conf)
    world.update(job_id := world.start(), time_limit_min=5)
    assert (SendTimeLimit(job_id) in world.effects) == (slurm_conf is None)


@pytest.mark.parametrize("slurm_conf", [None, "slurm.conf"])
def test_requeued_job_without_options_has_no_system_comment_with_a_slurm_conf(slurm_conf):
    world = site(slurm_conf)
    world.requeue(job_id := world.start())
    world.finish_epilogs(job_id)
    world.update(job_id, begin_s=0)
    world.schedule()
    world.do(c.RecordOutputEnd(job_id, 0, 80, 80, now_s=world.now_s))
    world.end(job_id)
    assert (accounting_comment(world.cluster, job_id, 1) is None) == bool(slurm_conf)
