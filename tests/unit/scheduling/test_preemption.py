"""Tests for victim selection, preemption modes, suspension and gang scheduling."""

import signal

import pytest

from bench.sched_pass import build_cluster, with_all_policies
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.effects import SignalJob, SyncSuspendState
from flurm.core.jobs.targets import Target, parse_array
from flurm.core.records.registry import CPU
from flurm.core.recovery import outstanding_effects
from flurm.sched.diagnostics.will_run import will_run
from flurm.sched.plan import plan
from flurm.sched.queue import queue_order
from protocol.constants import MessageType
from tests.support.bridge.request_helpers import make_job_description
from tests.support.scheduling.site import ALICE, BOB, SchedulingSite, make_spec
from tests.thorough import thorough_only


def tiered_site(mode="CANCEL", *lines, **size):
    """Build a cluster with preempt/partition_prio and a higher-tier partition `high`."""
    high = "PartitionName=high Nodes=ALL PriorityTier=2"
    return SchedulingSite("PreemptType=preempt/partition_prio", f"PreemptMode={mode}", high, *lines, **size)


def suspend_or_resume(site, job, resumes=False):
    site.execute(c.SuspendJob(0, Target(job), resumes, now_s=site.now_s))


@pytest.mark.keys("PreemptType", "PreemptMode", "PartitionName.PreemptMode")
@pytest.mark.parametrize(
    ("mode", "states"),
    [("CANCEL", "PREEMPTED RUNNING"), ("REQUEUE", "PENDING RUNNING"), ("SUSPEND", "SUSPENDED RUNNING"),
     ("OFF", "RUNNING PENDING")],
)  # fmt: skip
def test_partition_preempt_mode_decides_victim_state(mode, states):
    site = tiered_site("CANCEL", f"PartitionName=low Nodes=ALL PreemptMode={mode}")
    assert site.states(site.run(4, partition="low"), site.run(partition="high")) == states


@pytest.mark.parametrize(
    ("keys", "begins_s", "waits_s", "preempts"),
    [("PreemptMode=CANCEL", 0, 0, True), ("PreemptMode=SUSPEND", 0, 0, True), ("GraceTime=90", 0, 90, True),
     ("PreemptMode=OFF", 0, 600, False), ("GraceTime=900", 0, 600, False), ("PreemptMode=CANCEL", 100, 100, True),
     ("GraceTime=90", 100, 190, True), ("PreemptMode=OFF", 100, 600, False), ("PreemptMode=CANCEL", 700, 700, False)],
)  # fmt: skip
def test_forecast_includes_preemption_and_lists_victims(keys, begins_s, waits_s, preempts):
    site = tiered_site("CANCEL", f"PartitionName=low Nodes=ALL {keys}")
    low = site.run(4, partition="low", minutes=10)
    request = make_spec(partition="high").with_(begin_s=begins_s and site.now_s + begins_s)
    forecast = will_run(site.cluster, request, site.now_s)
    assert (forecast.start_s - site.now_s, forecast.victims) == (waits_s, (low,) if preempts else ())


@pytest.mark.parametrize(
    ("earlier_jobs", "partition", "cpus", "waits_min"),
    [
        ([("debug", 4, 50), ("high", 2, 10)], "debug", 1, 60),
        ([("debug", 4, 50), ("high", 4, 10)], "debug", 4, 60),
        ([("debug", 4, 50), ("high", 4, 10)], "high", 4, 10),
        ([("debug", 4, 50), ("high", 2, 10), ("high", 2, 20)], "debug", 1, 70),
        ([("debug", 1, 50), ("high", 4, 10)], "debug", 3, 10),
        ([("debug", 1, 50), ("high", 4, 10)], "debug", 4, 60),
        ([("debug", 4, 50), ("high", 4, 10), ("top", 4, 5)], "debug", 1, 65),
        ([("debug", 4, 50), ("high", 4, 10), ("top", 4, 5)], "high", 1, 15),
        ([("debug", 4, 50), ("high", 4, 10), ("top", 4, 5)], "top", 1, 5),
    ],
)
def test_forecast_offers_suspended_cores_only_to_higher_tiers(earlier_jobs, partition, cpus, waits_min):
    site = tiered_site("SUSPEND", "PartitionName=top Nodes=ALL PriorityTier=3")
    for name, size, minutes in earlier_jobs:
        site.run(size, minutes, partition=name)
    forecast_s = will_run(site.cluster, make_spec(cpus, partition=partition), site.now_s).start_s
    job, expected_s = site.run(cpus, partition=partition), site.now_s + 60 * waits_min
    planned_s = site.plan.verdicts[job].start_s
    site.wait(60 * waits_min + 60)
    assert (forecast_s, planned_s, site.job(job).start_s) == (expected_s,) * 3


def test_oversubscribing_job_is_not_expected_to_wait_for_suspended_job():
    site = tiered_site("SUSPEND,GANG", "PartitionName=shared Nodes=ALL OverSubscribe=FORCE:2")
    site.run(4, 50, partition="shared"), site.run(4, 10, partition="high")
    job, expected_s = site.run(4, partition="shared"), site.now_s + 600
    assert site.plan.verdicts[job].start_s == expected_s
    site.wait(600)
    assert site.job(job).start_s == expected_s


def test_will_run_hides_private_victims():
    site = tiered_site("CANCEL", "PrivateData=jobs")
    low = site.run(4)
    for user, victims in ((ALICE, [low]), (BOB, None)):
        request = make_job_description(user_id=user, group_id=user, partition="high")
        assert site.send_rpc(MessageType.REQUEST_JOB_WILL_RUN, request, user)[1].preemptee_job_id == victims


@pytest.mark.keys("PreemptExemptTime")
@pytest.mark.parametrize(("text", "seconds"), [("5", 300), ("0:20", 20), ("00:01:30", 90), ("-1", 0)])
def test_preempt_exempt_time_is_exact(text, seconds):
    site = tiered_site("CANCEL", f"PreemptExemptTime={text}")
    low, _ = site.run(4), site.run(partition="high")
    site.wait(400)
    assert (site.states(low), site.job(low).end_s - site.job(low).start_s) == ("PREEMPTED", seconds)


@pytest.mark.keys(
    "PartitionName.GraceTime", "PreemptParameters.send_user_signal", "SlurmctldParameters.preempt_send_user_signal"
)
@pytest.mark.parametrize(
    ("line", "expected_signal"),
    [("", signal.SIGTERM), ("PreemptParameters=send_user_signal", signal.SIGUSR1),
     ("SlurmctldParameters=preempt_send_user_signal", signal.SIGUSR1)],
)  # fmt: skip
def test_grace_time_signals_victim_once_and_selects_no_other(line, expected_signal):
    site = tiered_site("CANCEL", "PartitionName=low Nodes=ALL GraceTime=90", line)
    survivor, victim = (site.run(2, partition="low", warn_signal=int(signal.SIGUSR1), warn_time_s=60) for _ in range(2))
    high = site.run(2, partition="high")
    site.execute(c.UpdateJob(0, Target(victim), {"time_limit_min": 99}, now_s=site.now_s))
    site.wait(89)
    assert [effect.signal for effect in site.effects if isinstance(effect, SignalJob)] == [
        signal.SIGCONT,
        expected_signal,
    ]
    assert site.explain(high).startswith(
        "Job 3 is waiting for 1 job to finish terminating on the nodes that it needs; it is expected"
    )
    assert site.explain(victim) == "Job 2 is being preempted and may run for another 1 second."
    site.wait(1)
    assert site.states(survivor, victim, high) == "RUNNING PREEMPTED RUNNING"


@pytest.mark.keys("PreemptParameters.youngest_first", "SchedulerParameters.preempt_youngest_first")
@pytest.mark.parametrize("line", ["", "PreemptParameters=youngest_first", "SchedulerParameters=preempt_youngest_first"])
def test_victim_is_smallest_job_or_optionally_youngest(line):
    site = tiered_site("CANCEL", line, nodes=3)
    small = site.run(2)
    site.wait(10)
    young, _ = site.run(4), site.run(partition="high")
    assert site.states(small, young) == ("RUNNING PREEMPTED" if line else "PREEMPTED RUNNING")


@pytest.mark.keys("PreemptParameters.reorder_count", "SchedulerParameters.preempt_reorder_count")
@pytest.mark.parametrize(("count", "state"), [(0, "PREEMPTED"), (1, "RUNNING")])
@pytest.mark.parametrize("key", ["PreemptParameters=", "SchedulerParameters=preempt_"])
def test_reordering_spares_the_small_job_where_the_large_ones_are_enough(key, count, state):
    site = tiered_site("CANCEL", f"{key}reorder_count={count}", nodes=5)
    small, *large = site.run(2), site.run(4), site.run(4)
    site.run(8, partition="high")
    assert site.states(small, *large) == f"{state} PREEMPTED PREEMPTED"


def test_each_array_task_preempts_own_victim_for_memory():
    site = tiered_site()
    lows = [site.run(memory_per_node_mib=1000) for _ in range(2)]
    array = site.submit(partition="high", memory_per_node_mib=600, array=parse_array("1-3"))
    assert {preemption.job_id for preemption in plan(site.cluster, [array], site.now_s).preemptions} == set(lows)


def test_job_blocked_by_limit_or_reservation_does_not_preempt():
    site = tiered_site("CANCEL", "AccountingStorageEnforce=limits")
    site.set_limits("physics", max_tres_pn={CPU: 1})
    low = site.run(4, user=BOB)
    site.reserve(in_s=1200, nodes="ALL")
    assert site.states(low, site.run(4, partition="high"), site.run(1, 60, BOB, "high")) == "RUNNING PENDING PENDING"


def test_job_cancelled_after_planning_does_not_preempt():
    site = tiered_site()
    low, high = site.run(4), site.submit(partition="high")
    command = plan(site.cluster, [high], site.now_s).command(site.cluster, site.now_s)
    site.cancel(high)
    site.execute(command)
    assert command.preemptions and site.states(low) == "RUNNING"


def test_another_victim_is_selected_if_first_does_not_exit():
    site = tiered_site()
    other, stuck, high = site.run(2), site.run(2), site.submit(2, partition="high")
    site.cluster = apply(site.cluster, plan(site.cluster, [high], site.now_s).command(site.cluster, site.now_s)).cluster
    site.wait(60)
    assert site.states(other, high) == "RUNNING PENDING"
    site.wait(60)
    assert site.job(stuck).is_completing and site.job(high).node_names == site.job(other).node_names


def test_freed_resources_go_to_preemptor_regardless_of_priority():
    site = SchedulingSite("PreemptType=preempt/qos", "PreemptMode=CANCEL")
    site.add_qos("high", preempts=(1,))
    assert site.states(site.run(4), site.run(4), site.run(4, qos="high")) == "PREEMPTED PENDING RUNNING"


def test_preemption_within_qos_requires_higher_priority():
    site = SchedulingSite("PreemptType=preempt/qos", "PreemptMode=CANCEL,WITHIN")
    low = site.run(4, nice=50)
    assert site.states(low, site.run(4, nice=99)) == "RUNNING PENDING"
    assert site.states(low, site.run(4)) == "PREEMPTED RUNNING"


def test_suspended_job_keeps_time_and_cores_and_is_not_charged():
    site = tiered_site("SUSPEND,GANG", "PriorityDecayHalfLife=0")
    low = site.run(4, 10)
    site.wait(60)
    site.run(1, 30, BOB, "high")
    assert site.states(low, site.run(user=BOB)) == "SUSPENDED PENDING"
    site.wait(3600)
    assert (site.job(low).end_s - site.job(low).start_s, site.cluster.usage[5][CPU]) == (2400, 2400)


def test_manually_resumed_job_waits_for_its_cores():
    site = SchedulingSite()
    first = site.run(4)
    suspend_or_resume(site, first)
    second = site.run(4)
    suspend_or_resume(site, first, resumes=True)
    site.wait(599)
    assert site.states(first, second) == "SUSPENDED RUNNING"
    site.wait(1)
    assert site.states(first, second) == "RUNNING COMPLETED"


def test_suspend_state_is_resent_until_latest_is_acknowledged():
    site = SchedulingSite()
    job = site.run()
    suspend_or_resume(site, job)
    suspend_or_resume(site, job, resumes=True)
    site.execute(c.SuspendAcked(job, "n1", 1, now_s=site.now_s))
    assert outstanding_effects(site.cluster) == (SyncSuspendState(job, ("n1",)),)
    site.execute(c.SuspendAcked(job, "n1", 2, now_s=site.now_s))
    assert outstanding_effects(site.cluster) == ()


@pytest.mark.keys("SchedulerTimeSlice")
def test_gang_scheduling_rotates_jobs():
    site = SchedulingSite(
        "PreemptMode=GANG", "SchedulerTimeSlice=20", "PartitionName=turns Nodes=n1 OverSubscribe=FORCE:3"
    )
    jobs, run_order = [site.run(2, partition="turns") for _ in range(3)], []
    for _ in range(5):
        run_order += [job for job in jobs if site.states(job) == "RUNNING"]
        site.wait(20)
    assert run_order == [1, 2, 3, 1, 2]


@thorough_only
def test_victims_per_cycle_are_bounded():
    state = with_all_policies(build_cluster(busy=True))
    first = plan(state, queue_order(state, 0), 0)
    state = apply(state, first.command(state, 0)).cluster
    second = plan(state, queue_order(state, 0), 0)
    assert 200 <= len(first.preemptions) < 300
    assert first.wake_s == 1
    assert second.preemptions
    assert not {preemption.job_id for preemption in first.preemptions} & {
        preemption.job_id for preemption in second.preemptions
    }


def test_preemptor_is_expected_to_start_after_grace_time():
    site = tiered_site("CANCEL", "PartitionName=low Nodes=ALL GraceTime=300")
    site.run(4, 60, partition="low")
    preemptor, preempted_s = site.run(4, partition="high"), site.now_s
    site.wait(100)
    assert (site.states(preemptor), site.plan.verdicts[preemptor].start_s) == ("PENDING", preempted_s + 300)
