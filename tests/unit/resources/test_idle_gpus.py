"""The warning and the end of jobs whose GPUs stay idle, from samples to the evidence."""

import pytest
from msgspec.structs import replace

from flurm.bridge.gpus.samples import sample_interval_s
from flurm.bridge.jobs.run_history import accounting_comment
from flurm.config import Config, values
from flurm.core import commands as c
from flurm.core.effects import NotifyJob, NotifySruns
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import JobState
from flurm.core.records.fault_tolerance import FaultTolerance, IdleGpus, RunCause
from flurm.core.records.tables import put_job
from flurm.sched.diagnostics.pending_reason import explain_pending
from flurm.slurm.run_records import decode_comment
from protocol.gpu_samples import GpuSample
from tests.support.resources.gpu_world import INTERVAL_S, TIMEOUT_S, GpuWorld, sample

IDLE = sample(0), sample(1)
UNTIL_WARNED_S, UNTIL_ENDED_S = TIMEOUT_S // 2 + INTERVAL_S, TIMEOUT_S + INTERVAL_S


def start(world, gpus=2, **options):
    return world.start(tres_per_node=f"gres/gpu:{gpus}", **options)


def test_idle_job_is_warned_halfway():
    world = GpuWorld()
    job_id = start(world)
    world.report(*IDLE, seconds=UNTIL_WARNED_S - INTERVAL_S)
    assert world.job(job_id).idle_gpus is None
    world.report(*IDLE)
    evidence = "its 2 GPUs were at 0% utilization in all 31 samples over 5 min, with 600 MiB of GPU memory in use"
    warning = f"This job will be ended in 5 min unless it uses a GPU (idle_gpu_timeout): {evidence}"
    assert world.effects == (NotifyJob(job_id, warning),)
    assert explain_pending(world.cluster, world.job(job_id), {}, world.now_s) == (
        f"Job 1 is running, but will be ended in 300 seconds unless it uses a GPU (idle_gpu_timeout): {evidence}."
    )


def test_idle_job_fails_with_the_evidence_and_is_not_retried():
    world = GpuWorld()
    job_id = start(world, fault_tolerance=FaultTolerance(retries=3))
    world.report(*IDLE, seconds=UNTIL_ENDED_S - INTERVAL_S)
    assert world.state(job_id) is JobState.RUNNING
    world.report(*IDLE)
    job = world.job(job_id)
    assert (job.state, job.reason_text, job.exit_status != 0) == (JobState.FAILED, "IdleGPUs", True)
    assert [(run.cause, run.idle_gpus) for run in job.runs] == [
        (RunCause.IDLE_GPUS, IdleGpus(1010, 1610, 2, 61, 600, 1610))
    ]
    assert not world.cluster.node_failures


def test_accounting_keeps_the_evidence():
    world = GpuWorld()
    job_id = start(world)
    world.report(*IDLE, seconds=UNTIL_ENDED_S)
    comment = decode_comment(accounting_comment(world.cluster, job_id, 0))
    assert (comment.cause, comment.idle_gpus) == (RunCause.IDLE_GPUS, world.job(job_id).runs[0].idle_gpus)


def test_samples_stay_out_of_the_log():
    world = GpuWorld()
    start(world)
    entries = len(world.log)
    world.report(*IDLE, seconds=2 * TIMEOUT_S)
    assert list(map(type, world.log[entries:])) == [c.SetIdleWarning, c.EndIdleJob]


def test_interactive_job_is_told_of_its_end():
    world = GpuWorld()
    start(world, response_host="login", notice_port=7000)
    world.report(*IDLE, seconds=UNTIL_ENDED_S)
    assert any(isinstance(effect, NotifySruns) for effect in world.effects)


@pytest.mark.parametrize(
    "samples",
    [(sample(0), sample(1, 1)), (sample(0), sample(1, None)), (sample(0),), (), (sample(0), GpuSample(1, 0, 80))],
    ids=["one works", "no utilization", "one is missing", "the driver fails", "a burst"],
)
def test_job_is_left_alone_unless_every_gpu_is_measured_as_idle(samples):
    world = GpuWorld()
    job_id = start(world)
    world.report(*samples, seconds=2 * TIMEOUT_S)
    assert (world.state(job_id), world.job(job_id).idle_gpus) == (JobState.RUNNING, None)


@pytest.mark.parametrize(
    "interrupt",
    [
        lambda world: world.report(sample(0), sample(1, 90)),
        lambda world: world.report(),
        lambda world: world.report(is_lost=True),
        lambda world: setattr(world, "now_s", world.now_s + TIMEOUT_S),
        GpuWorld.change_leader,
    ],
    ids=["work", "no measurement", "a lost report", "silence", "a new leader"],
)
def test_interruption_withdraws_the_warning_and_restarts_the_timeout(interrupt):
    world = GpuWorld()
    job_id = start(world)
    world.report(*IDLE, seconds=UNTIL_ENDED_S - 2 * INTERVAL_S)
    interrupt(world)
    world.report(*IDLE)
    assert world.job(job_id).idle_gpus is None
    world.report(*IDLE, seconds=TIMEOUT_S - INTERVAL_S)
    assert world.state(job_id) is JobState.RUNNING
    world.report(*IDLE)
    assert world.state(job_id) is JobState.FAILED


def test_idle_time_before_the_start_does_not_count():
    world = GpuWorld()
    world.report(*IDLE, seconds=2 * TIMEOUT_S)
    job_id = start(world)
    world.report(*IDLE, seconds=UNTIL_WARNED_S)
    assert (world.state(job_id), world.job(job_id).idle_gpus.samples) == (JobState.RUNNING, 31)


def test_suspended_job_is_not_idle():
    world = GpuWorld()
    job_id = start(world)
    world.report(*IDLE, seconds=UNTIL_WARNED_S)
    world.do(c.SuspendJob(now_s=world.now_s, user_id=0, target=Target(job_id)))
    world.report(*IDLE, seconds=2 * TIMEOUT_S)
    assert (world.state(job_id), world.job(job_id).idle_gpus) == (JobState.SUSPENDED, None)


def test_only_the_job_on_the_idle_gpu_is_ended():
    world = GpuWorld()
    jobs = start(world, 1), start(world, 1), world.start()
    world.report(sample(0, 95), sample(1), seconds=UNTIL_ENDED_S)
    assert list(map(world.state, jobs)) == [JobState.RUNNING, JobState.FAILED, JobState.RUNNING]


@pytest.mark.parametrize(("percent", "state"), [(0, JobState.FAILED), (50, JobState.RUNNING)])
def test_job_on_two_nodes_is_idle_only_if_both_are(percent, state):
    world = GpuWorld(nodes=2)
    job_id = start(world, min_nodes=2)
    for _ in range(TIMEOUT_S // INTERVAL_S + 3):
        world.send(sample(0), sample(1, percent), node="n2")
        world.report(*IDLE)
    assert world.state(job_id) is state


@pytest.mark.parametrize(("percent", "state"), [(0, JobState.FAILED), (50, JobState.RUNNING)])
def test_heterogeneous_job_is_judged_as_a_whole(percent, state):
    world = GpuWorld()
    components = start(world, 1), start(world, 1)
    for job_id in components:
        world.cluster = put_job(world.cluster, world.job(job_id).with_(het_components=components))
    world.report(sample(0), sample(1, percent), seconds=UNTIL_ENDED_S)
    assert list(map(world.state, components)) == [state, state]


def test_no_job_is_ended_by_default():
    world = GpuWorld(idle_gpu_timeout=Config().idle_gpu_timeout)
    job_id = start(world)
    world.report(*IDLE, seconds=2 * TIMEOUT_S)
    assert (world.state(job_id), world.job(job_id).idle_gpus) == (JobState.RUNNING, None)


def test_shorter_timeout_still_leaves_a_warning_period():
    world = GpuWorld(idle_gpu_timeout="1d")
    job_id = start(world)
    world.report(*IDLE, seconds=2 * TIMEOUT_S)
    world.config = replace(world.config, idle_gpu_timeout="10m")
    world.report(*IDLE, seconds=TIMEOUT_S // 2)
    assert world.state(job_id) is JobState.RUNNING
    world.report(*IDLE)
    assert world.state(job_id) is JobState.FAILED


def test_decision_about_an_earlier_run_changes_nothing():
    world = GpuWorld()
    job_id = start(world)
    world.report(*IDLE, seconds=UNTIL_WARNED_S)
    evidence = world.job(job_id).idle_gpus
    world.requeue(job_id)
    requeued = world.job(job_id)
    world.do(c.SetIdleWarning(job_id, 0, evidence, now_s=world.now_s))
    world.do(c.EndIdleJob(job_id, 0, evidence, now_s=world.now_s))
    assert (world.job(job_id), requeued.idle_gpus) == (requeued, None)


@pytest.mark.parametrize(("text", "interval_s"), [("0", 10), ("off", 10), ("30", 10), ("1:00", 6), ("5s", 1)])
def test_short_timeout_shortens_the_sample_interval(text, interval_s):
    assert sample_interval_s(Config(idle_gpu_timeout=values.time_span(text))) == interval_s


@pytest.mark.parametrize("value", ["soon", -5, True, 1.5, ""])
def test_invalid_timeout_is_refused(value):
    with pytest.raises(ValueError, match="expected minutes, or a time"):
        values.time_span(value)
