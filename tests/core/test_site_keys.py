"""What keys of slurm.conf change about jobs and nodes, from the line to the rule, on the tests' own clock."""

from __future__ import annotations

import pytest

from flurm.bridge import configure
from flurm.bridge.nodes import reports
from flurm.core import commands as c
from flurm.core.effects import Submitted
from flurm.core.records.enums import JobState, NodeState, Reason, Refusal
from flurm.core.records.record import UNLIMITED
from flurm.sched.admission import admitted, that_complete
from flurm.sched.plan import plan
from flurm.sched.queue import queue_order
from protocol.messages import nodes as wire
from tests.bridge.sent import context
from tests.core.site import Site, configured
from tests.core.world import ROOT


@pytest.mark.keys("OverTimeLimit")
@pytest.mark.parametrize(
    ("lines", "killed_after"), [((), 5), (("OverTimeLimit=2",), 7), (("OverTimeLimit=UNLIMITED",), None)]
)
def test_jobs_go_on_beyond_their_limit_as_long_as_the_site_lets_them(lines, killed_after):
    site = Site(*lines)
    job = site.start(time_limit_min=5)
    killed = next((minute for minute in range(20) if site.due_after(minute).timed_out == (job,)), None)
    assert killed == killed_after


@pytest.mark.keys("PartitionName.OverTimeLimit")
def test_a_partition_has_its_own_tolerance():
    site = Site("OverTimeLimit=2", "PartitionName=strict Nodes=ALL OverTimeLimit=0")
    job = site.start(time_limit_min=5, partition="strict")
    assert (site.due_after(4.9).timed_out, site.due_after(5).timed_out) == ((), (job,))


@pytest.mark.keys("MinJobAge")
@pytest.mark.parametrize(("lines", "gone_after_s"), [((), 300), (("MinJobAge=20",), 20)])
def test_jobs_are_remembered_as_long_as_the_site_wants(lines, gone_after_s):
    site = Site(*lines)
    job = site.start()
    site.end(job)
    assert site.due_after((gone_after_s - 1) / 60).purgeable == ()
    assert site.due_after(gone_after_s / 60).purgeable == (job,)


@pytest.mark.keys("ReturnToService")
@pytest.mark.parametrize(
    ("value", "after_silence", "after_an_administrator"),
    [(0, NodeState.DOWN, NodeState.DOWN), (1, NodeState.IDLE, NodeState.DOWN), (2, NodeState.IDLE, NodeState.IDLE)],
)
def test_a_node_that_was_down_comes_back_where_the_site_trusts_it(value, after_silence, after_an_administrator):
    site = Site(f"ReturnToService={value}")
    site.do(c.NodesMissing(now_s=site.now_s, names=("n1",), down=True))
    site.do(c.UpdateNode(now_s=site.now_s, user_id=ROOT, names="n2", state="down", reason="fan"))
    assert {site.node("n1").state, site.node("n2").state} == {NodeState.DOWN}
    site.register("n1")
    site.register("n2")
    assert (site.node("n1").state, site.node("n2").state) == (after_silence, after_an_administrator)


@pytest.mark.keys("BatchStartTimeout")
@pytest.mark.parametrize(("value", "kept"), [(10, False), (60, True)])
def test_a_launch_may_take_its_time_before_a_node_must_know_the_job(value, kept):
    site = Site(f"BatchStartTimeout={value}")
    job = site.start()
    said = wire.NodeRegistration(
        node_name=site.job(job).batch_host, timestamp=site.now_s + 30, cpus=2, real_memory=1000
    )
    site.do(reports.register(said, context(ROOT, state=site.cluster, config=site.config)).command)
    assert (site.state(job) is JobState.RUNNING) is kept


@pytest.mark.keys("MaxJobCount")
def test_a_site_has_no_more_jobs_than_it_wants_tasks_of_arrays_counted():
    site = Site("MaxJobCount=4")
    site.submit(array="0-2")
    assert site.refused(array="0-2") is Refusal.MAX_JOBS
    site.submit()


@pytest.mark.keys("FirstJobId", "MaxJobId")
def test_job_ids_begin_and_begin_anew_where_the_site_says():
    site = Site("FirstJobId=7", "MaxJobId=9")
    assert [site.submit() for _ in range(3)] == [7, 8, 9]
    assert site.refused() is Refusal.MAX_JOBS
    site.kill(8)
    site.do(c.PurgeJobs(now_s=site.now_s, ids=(8,)))
    assert site.refused(array="0-1") is Refusal.MAX_JOBS
    assert site.submit() == 8


def test_job_ids_go_on_at_a_first_one_that_was_raised_and_never_back():
    site = Site("FirstJobId=7")
    given = [site.submit()]
    for first in (1000, 7):
        site.do(configure.command(configured(f"FirstJobId={first}"), now_s=site.now_s, keep_changes=False))
        given.append(site.submit())
    assert given == [7, 1000, 1001]


def test_tasks_that_a_new_configuration_left_no_id_still_start():
    site = Site("FirstJobId=7", "DefMemPerCPU=1")
    site.submit(array="0-3")
    fewer = configured("FirstJobId=7", "DefMemPerCPU=1", "MaxJobId=8")
    site.do(configure.command(fewer, now_s=site.now_s, keep_changes=False))
    assert site.schedule() == [7, 8, 9, 10]


@pytest.mark.keys("MaxArraySize")
def test_arrays_end_below_the_size_of_the_site():
    site = Site("MaxArraySize=11")
    assert site.refused(array="0-11") is Refusal.INVALID_ARRAY
    assert isinstance(site.try_submit(array="0-10"), Submitted)


@pytest.mark.keys("DefMemPerNode", "PartitionName.DefMemPerNode", "PartitionName.DefMemPerCPU", "DefMemPerCPU")
def test_who_asks_for_no_memory_gets_what_site_or_partition_give():
    def memory(*lines, **asked):
        site = Site(*lines)
        return site.job(site.start(num_tasks=2, min_cpus=2, min_nodes=1, **asked)).allocation.shares[0].held.memory_mib

    own = "PartitionName=own Nodes=ALL"
    assert memory("DefMemPerCPU=30") == 60
    assert memory("DefMemPerNode=70") == 70
    assert memory("DefMemPerCPU=30", f"{own} DefMemPerCPU=40", partition="own") == 80
    assert memory("DefMemPerCPU=30", f"{own} DefMemPerNode=50", partition="own") == 50


@pytest.mark.keys("SlurmdTimeout")
def test_a_silent_node_is_given_up_after_the_time_of_the_site():
    assert [configured(f"SlurmdTimeout={seconds}").beats_until_down for seconds in (60, 900)] == [3, 30]


@pytest.mark.keys("MaxBatchRequeue")
def test_a_job_that_cannot_be_started_waits_for_its_user_after_so_many_tries():
    site = Site("DefMemPerCPU=100", "MaxBatchRequeue=2")

    def fails_to_start(job):
        assert site.schedule() == [job]
        restarts = site.job(job).restarts
        site.do(c.LaunchDone(now_s=site.now_s, job_id=job, restarts=restarts, error="no such host"))
        site.clean(job)
        site.now_s += 200
        return site.job(job)

    job = site.submit()
    assert fails_to_start(job).priority > 0
    held = fails_to_start(job)
    assert (held.priority, held.reason, held.reason_text) == (
        0, Reason.HELD_USER, "launch failure limit exceeded requeued held"
    )  # fmt: skip
    site.update(job, priority=UNLIMITED)
    assert fails_to_start(job).priority > 0


@pytest.mark.keys("CompleteWait")
@pytest.mark.parametrize(("lines", "starts_after_s"), [((), 0), (("CompleteWait=30",), 30)])
def test_partitions_wait_for_all_nodes_of_a_job_that_completes_but_not_for_long(lines, starts_after_s):
    site = Site("DefMemPerCPU=100", *lines, "PartitionName=other Nodes=n2", "NodeName=n3")
    job, waiting, elsewhere = site.start(num_tasks=2, min_cpus=2), site.submit(), site.submit(partition="other")
    site.do(c.BatchEnded(now_s=site.now_s, job_id=job, node="n1", exit_status=0))

    def starts(after_s):
        now_s = site.now_s + after_s
        completing = that_complete(site.cluster, now_s, site.config.complete_wait)
        found = admitted(site.cluster, queue_order(site.cluster, now_s), lambda uid: frozenset(), completing)
        return [start.job_id for start in plan(found.cluster, found.order, now_s).starts]

    assert starts(starts_after_s) == [waiting, elsewhere]
    assert starts(starts_after_s - 1) == ([elsewhere] if starts_after_s else [waiting, elsewhere])
