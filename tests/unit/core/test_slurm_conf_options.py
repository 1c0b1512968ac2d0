"""Tests for the effect of cluster-wide slurm.conf options on jobs and nodes, in virtual time."""

import pytest

from flurm.bridge import configure
from flurm.bridge.nodes import reports
from flurm.core import commands as c
from flurm.core.effects import Submitted
from flurm.core.records.enums import JobState, NodeState, Reason, Refusal
from flurm.core.records.record import UNLIMITED
from flurm.sched.partition_access import admit_queue, completing_partitions
from flurm.sched.plan import plan
from flurm.sched.queue import queue_order
from protocol.messages import nodes as wire
from tests.support.bridge.request_helpers import make_request_context
from tests.support.core.configured_site import ConfiguredSite, load_config
from tests.support.core.world import ROOT


@pytest.mark.keys("OverTimeLimit")
@pytest.mark.parametrize(
    ("lines", "killed_after"), [((), 5), (("OverTimeLimit=2",), 7), (("OverTimeLimit=UNLIMITED",), None)]
)
def test_over_time_limit_delays_timeout(lines, killed_after):
    site = ConfiguredSite(*lines)
    job = site.start(time_limit_min=5)
    killed = next((minute for minute in range(20) if site.due_after(minute).timed_out == (job,)), None)
    assert killed == killed_after


@pytest.mark.keys("PartitionName.OverTimeLimit")
def test_partition_overrides_over_time_limit():
    site = ConfiguredSite("OverTimeLimit=2", "PartitionName=strict Nodes=ALL OverTimeLimit=0")
    job = site.start(time_limit_min=5, partition="strict")
    assert (site.due_after(4.9).timed_out, site.due_after(5).timed_out) == ((), (job,))


@pytest.mark.keys("MinJobAge")
@pytest.mark.parametrize(("lines", "purged_after_s"), [((), 300), (("MinJobAge=20",), 20)])
def test_min_job_age_sets_purge_time(lines, purged_after_s):
    site = ConfiguredSite(*lines)
    job = site.start()
    site.end(job)
    assert site.due_after((purged_after_s - 1) / 60).purgeable == ()
    assert site.due_after(purged_after_s / 60).purgeable == (job,)


@pytest.mark.keys("ReturnToService")
@pytest.mark.parametrize(
    ("value", "after_timeout", "after_admin_down"),
    [(0, NodeState.DOWN, NodeState.DOWN), (1, NodeState.IDLE, NodeState.DOWN), (2, NodeState.IDLE, NodeState.IDLE)],
)
def test_return_to_service_controls_recovery_of_down_nodes(value, after_timeout, after_admin_down):
    site = ConfiguredSite(f"ReturnToService={value}")
    site.do(c.NodesMissing(now_s=site.now_s, names=("n1",), down=True))
    site.do(c.UpdateNode(now_s=site.now_s, user_id=ROOT, names="n2", state="down", reason="fan"))
    assert {site.node("n1").state, site.node("n2").state} == {NodeState.DOWN}
    site.register("n1")
    site.register("n2")
    assert (site.node("n1").state, site.node("n2").state) == (after_timeout, after_admin_down)


@pytest.mark.keys("BatchStartTimeout")
@pytest.mark.parametrize(("value", "keeps_running"), [(10, False), (60, True)])
def test_batch_start_timeout_allows_slow_launch(value, keeps_running):
    site = ConfiguredSite(f"BatchStartTimeout={value}")
    job = site.start()
    registration = wire.NodeRegistration(
        node_name=site.job(job).batch_host, timestamp=site.now_s + 30, cpus=2, real_memory=1000
    )
    site.do(reports.register(registration, make_request_context(ROOT, state=site.cluster, config=site.config)).command)
    assert (site.state(job) is JobState.RUNNING) is keeps_running


@pytest.mark.keys("MaxJobCount")
def test_max_job_count_includes_array_tasks():
    site = ConfiguredSite("MaxJobCount=4")
    site.submit(array="0-2")
    assert site.submit_rejected(array="0-2") is Refusal.MAX_JOBS
    site.submit()


@pytest.mark.keys("FirstJobId", "MaxJobId")
def test_job_ids_wrap_between_first_and_max_job_id():
    site = ConfiguredSite("FirstJobId=7", "MaxJobId=9")
    assert [site.submit() for _ in range(3)] == [7, 8, 9]
    assert site.submit_rejected() is Refusal.MAX_JOBS
    site.kill(8)
    site.do(c.PurgeJobs(now_s=site.now_s, ids=(8,)))
    assert site.submit_rejected(array="0-1") is Refusal.MAX_JOBS
    assert site.submit() == 8


def test_changing_first_job_id_only_moves_ids_forward():
    site = ConfiguredSite("FirstJobId=7")
    job_ids = [site.submit()]
    for first in (1000, 7):
        site.do(
            configure.build_configure_command(load_config(f"FirstJobId={first}"), now_s=site.now_s, keep_changes=False)
        )
        job_ids.append(site.submit())
    assert job_ids == [7, 1000, 1001]


def test_array_tasks_start_after_max_job_id_is_lowered():
    site = ConfiguredSite("FirstJobId=7", "DefMemPerCPU=1")
    site.submit(array="0-3")
    config = load_config("FirstJobId=7", "DefMemPerCPU=1", "MaxJobId=8")
    site.do(configure.build_configure_command(config, now_s=site.now_s, keep_changes=False))
    assert site.schedule() == [7, 8, 9, 10]


@pytest.mark.keys("MaxArraySize")
def test_max_array_size_limits_task_ids():
    site = ConfiguredSite("MaxArraySize=11")
    assert site.submit_rejected(array="0-11") is Refusal.INVALID_ARRAY
    assert isinstance(site.try_submit(array="0-10"), Submitted)


@pytest.mark.keys("DefMemPerNode", "PartitionName.DefMemPerNode", "PartitionName.DefMemPerCPU", "DefMemPerCPU")
def test_default_memory_comes_from_partition_or_cluster():
    def allocated_mib(*lines, **options):
        site = ConfiguredSite(*lines)
        return (
            site.job(site.start(num_tasks=2, min_cpus=2, min_nodes=1, **options)).allocation.shares[0].held.memory_mib
        )

    partition_line = "PartitionName=own Nodes=ALL"
    assert allocated_mib("DefMemPerCPU=30") == 60
    assert allocated_mib("DefMemPerNode=70") == 70
    assert allocated_mib("DefMemPerCPU=30", f"{partition_line} DefMemPerCPU=40", partition="own") == 80
    assert allocated_mib("DefMemPerCPU=30", f"{partition_line} DefMemPerNode=50", partition="own") == 50


@pytest.mark.keys("SlurmdTimeout")
def test_slurmd_timeout_sets_missed_heartbeat_limit():
    assert [load_config(f"SlurmdTimeout={seconds}").max_missed_heartbeats for seconds in (60, 900)] == [3, 30]


@pytest.mark.keys("MaxBatchRequeue")
def test_max_batch_requeue_holds_job_after_repeated_launch_failures():
    site = ConfiguredSite("DefMemPerCPU=100", "MaxBatchRequeue=2")

    def fail_launch(job):
        assert site.schedule() == [job]
        restarts = site.job(job).restarts
        site.do(c.LaunchDone(now_s=site.now_s, job_id=job, restarts=restarts, error="no such host"))
        site.finish_epilogs(job)
        site.now_s += 200
        return site.job(job)

    job = site.submit()
    assert fail_launch(job).priority > 0
    held = fail_launch(job)
    assert (held.priority, held.reason, held.reason_text) == (
        0, Reason.HELD_USER, "launch failure limit exceeded requeued held"
    )  # fmt: skip
    site.update(job, priority=UNLIMITED)
    assert fail_launch(job).priority > 0


@pytest.mark.keys("CompleteWait")
@pytest.mark.parametrize(("lines", "starts_after_s"), [((), 0), (("CompleteWait=30",), 30)])
def test_complete_wait_delays_only_partitions_with_completing_nodes(lines, starts_after_s):
    site = ConfiguredSite("DefMemPerCPU=100", *lines, "PartitionName=other Nodes=n2", "NodeName=n3")
    job, waiting, elsewhere = site.start(num_tasks=2, min_cpus=2), site.submit(), site.submit(partition="other")
    site.do(c.BatchEnded(now_s=site.now_s, job_id=job, node="n1", exit_status=0))

    def planned_starts(after_s):
        now_s = site.now_s + after_s
        completing = completing_partitions(site.cluster, now_s, site.config.complete_wait)
        admission = admit_queue(site.cluster, queue_order(site.cluster, now_s), lambda uid: frozenset(), completing)
        return [start.job_id for start in plan(admission.cluster, admission.order, now_s).starts]

    assert planned_starts(starts_after_s) == [waiting, elsewhere]
    assert planned_starts(starts_after_s - 1) == ([elsewhere] if starts_after_s else [waiting, elsewhere])
