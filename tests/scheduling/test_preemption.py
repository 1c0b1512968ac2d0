"""Who gives way, and what becomes of him; suspension and turns."""

import signal

import pytest

from bench.sched_pass import cluster, with_everything
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.effects import PauseJob, SignalJob
from flurm.core.jobs.targets import Target, parse_array
from flurm.core.records.registry import CPU
from flurm.core.recovery import outstanding
from flurm.sched.forecast import will_run
from flurm.sched.plan import plan
from flurm.sched.queue import queue_order
from protocol.constants import MessageType
from tests.bridge.sent import description
from tests.scheduling.site import ALICE, BOB, Site, spec_of
from tests.thorough import thorough_only


def tiers(mode="CANCEL", *lines, **size):
    high = "PartitionName=high Nodes=ALL PriorityTier=2"
    return Site("PreemptType=preempt/partition_prio", f"PreemptMode={mode}", high, *lines, **size)


def pause(site, job, resumes=False):
    site.do(c.SuspendJob(0, Target(job), resumes, now_s=site.now_s))


@pytest.mark.keys("PreemptType", "PreemptMode", "PartitionName.PreemptMode")
@pytest.mark.parametrize(
    ("mode", "states"),
    [("CANCEL", "PREEMPTED RUNNING"), ("REQUEUE", "PENDING RUNNING"), ("SUSPEND", "SUSPENDED RUNNING"),
     ("OFF", "RUNNING PENDING")],
)  # fmt: skip
def test_the_mode_of_its_partition_says_what_becomes_of_a_job(mode, states):
    site = tiers("CANCEL", f"PartitionName=low Nodes=ALL PreemptMode={mode}")
    assert site.states(site.run(4, partition="low"), site.run(partition="high")) == states


@pytest.mark.parametrize(
    ("keys", "begins_s", "waits_s", "preempts"),
    [("PreemptMode=CANCEL", 0, 0, True), ("PreemptMode=SUSPEND", 0, 0, True), ("GraceTime=90", 0, 90, True),
     ("PreemptMode=OFF", 0, 600, False), ("GraceTime=900", 0, 600, False), ("PreemptMode=CANCEL", 100, 100, True),
     ("GraceTime=90", 100, 190, True), ("PreemptMode=OFF", 100, 600, False), ("PreemptMode=CANCEL", 700, 700, False)],
)  # fmt: skip
def test_a_forecast_counts_on_preemption_and_names_who_would_give_way(keys, begins_s, waits_s, preempts):
    site = tiers("CANCEL", f"PartitionName=low Nodes=ALL {keys}")
    low = site.run(4, partition="low", minutes=10)
    asked = spec_of(partition="high").with_(begin_s=begins_s and site.now_s + begins_s)
    found = will_run(site.cluster, asked, site.now_s)
    assert (found.start_s - site.now_s, found.victims) == (waits_s, (low,) if preempts else ())


@pytest.mark.parametrize(
    ("before", "partition", "cpus", "waits_min"),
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
def test_the_cores_of_a_suspended_job_are_foretold_only_to_who_outranks_it(before, partition, cpus, waits_min):
    site = tiers("SUSPEND", "PartitionName=top Nodes=ALL PriorityTier=3")
    for name, size, minutes in before:
        site.run(size, minutes, partition=name)
    tested_s = will_run(site.cluster, spec_of(cpus, partition=partition), site.now_s).start_s
    job, expected_s = site.run(cpus, partition=partition), site.now_s + 60 * waits_min
    promised_s = site.plan.verdicts[job].start_s
    site.wait(60 * waits_min + 60)
    assert (tested_s, promised_s, site.job(job).start_s) == (expected_s,) * 3


def test_a_job_that_would_share_the_cores_of_a_suspended_one_is_not_told_to_wait_for_its_end():
    site = tiers("SUSPEND,GANG", "PartitionName=shared Nodes=ALL OverSubscribe=FORCE:2")
    site.run(4, 50, partition="shared"), site.run(4, 10, partition="high")
    job, expected_s = site.run(4, partition="shared"), site.now_s + 600
    assert site.plan.verdicts[job].start_s == expected_s
    site.wait(600)
    assert site.job(job).start_s == expected_s


def test_it_names_no_job_that_is_private():
    site = tiers("CANCEL", "PrivateData=jobs")
    low = site.run(4)
    for user, named in ((ALICE, [low]), (BOB, None)):
        asked = description(user_id=user, group_id=user, partition="high")
        assert site.ask(MessageType.REQUEST_JOB_WILL_RUN, asked, user)[1].preemptee_job_id == named


@pytest.mark.keys("PreemptExemptTime")
@pytest.mark.parametrize(("text", "seconds"), [("5", 300), ("0:20", 20), ("00:01:30", 90), ("-1", 0)])
def test_a_job_has_its_exempt_time_to_the_second(text, seconds):
    site = tiers("CANCEL", f"PreemptExemptTime={text}")
    low, _ = site.run(4), site.run(partition="high")
    site.wait(400)
    assert (site.states(low), site.job(low).end_s - site.job(low).start_s) == ("PREEMPTED", seconds)


@pytest.mark.keys(
    "PartitionName.GraceTime", "PreemptParameters.send_user_signal", "SlurmctldParameters.preempt_send_user_signal"
)
@pytest.mark.parametrize(
    ("line", "told"),
    [("", signal.SIGTERM), ("PreemptParameters=send_user_signal", signal.SIGUSR1),
     ("SlurmctldParameters=preempt_send_user_signal", signal.SIGUSR1)],
)  # fmt: skip
def test_in_its_grace_time_a_job_is_told_once_and_no_further_one_is_picked(line, told):
    site = tiers("CANCEL", "PartitionName=low Nodes=ALL GraceTime=90", line)
    stays, goes = (site.run(2, partition="low", warn_signal=int(signal.SIGUSR1), warn_time_s=60) for _ in range(2))
    high = site.run(2, partition="high")
    site.do(c.UpdateJob(0, Target(goes), {"time_limit_min": 99}, now_s=site.now_s))
    site.wait(89)
    assert [each.signal for each in site.effects if isinstance(each, SignalJob)] == [signal.SIGCONT, told]
    assert site.why(high).startswith(
        "Job 3 is waiting for 1 job to finish terminating on the nodes that it needs; it is expected"
    )
    assert site.why(goes) == "Job 2 is being preempted and may run for another 1 second."
    site.wait(1)
    assert site.states(stays, goes, high) == "RUNNING PREEMPTED RUNNING"


@pytest.mark.keys("PreemptParameters.youngest_first", "SchedulerParameters.preempt_youngest_first")
@pytest.mark.parametrize("line", ["", "PreemptParameters=youngest_first", "SchedulerParameters=preempt_youngest_first"])
def test_the_smallest_goes_first_or_the_youngest(line):
    site = tiers("CANCEL", line, nodes=3)
    small = site.run(2)
    site.wait(10)
    young, _ = site.run(4), site.run(partition="high")
    assert site.states(small, young) == ("RUNNING PREEMPTED" if line else "PREEMPTED RUNNING")


@pytest.mark.keys("PreemptParameters.reorder_count", "SchedulerParameters.preempt_reorder_count")
@pytest.mark.parametrize(("count", "state"), [(0, "PREEMPTED"), (1, "RUNNING")])
@pytest.mark.parametrize("key", ["PreemptParameters=", "SchedulerParameters=preempt_"])
def test_reordering_spares_the_small_job_where_the_large_ones_are_enough(key, count, state):
    site = tiers("CANCEL", f"{key}reorder_count={count}", nodes=5)
    small, *large = site.run(2), site.run(4), site.run(4)
    site.run(8, partition="high")
    assert site.states(small, *large) == f"{state} PREEMPTED PREEMPTED"


def test_a_job_gives_way_for_its_memory_alone_and_each_task_of_an_array_has_its_own_victim():
    site = tiers()
    lows = [site.run(memory_per_node_mib=1000) for _ in range(2)]
    array = site.submit(partition="high", memory_per_node_mib=600, array=parse_array("1-3"))
    assert {each.job_id for each in plan(site.cluster, [array], site.now_s).preemptions} == set(lows)


def test_nobody_gives_way_to_a_job_that_a_limit_or_a_reservation_keeps_back():
    site = tiers("CANCEL", "AccountingStorageEnforce=limits")
    site.limit("physics", max_tres_pn={CPU: 1})
    low = site.run(4, user=BOB)
    site.reserve(in_s=1200, nodes="ALL")
    assert site.states(low, site.run(4, partition="high"), site.run(1, 60, BOB, "high")) == "RUNNING PENDING PENDING"


def test_nor_to_one_that_was_cancelled_while_the_plan_was_under_way():
    site = tiers()
    low, high = site.run(4), site.submit(partition="high")
    command = plan(site.cluster, [high], site.now_s).command(site.cluster, site.now_s)
    site.cancel(high)
    site.do(command)
    assert command.preemptions and site.states(low) == "RUNNING"


def test_for_a_job_that_refuses_to_die_another_is_picked_and_nothing_starts_on_its_cores():
    site = tiers()
    other, deaf, high = site.run(2), site.run(2), site.submit(2, partition="high")
    site.cluster = apply(site.cluster, plan(site.cluster, [high], site.now_s).command(site.cluster, site.now_s)).cluster
    site.wait(60)
    assert site.states(other, high) == "RUNNING PENDING"
    site.wait(60)
    assert site.job(deaf).is_completing and site.job(high).node_names == site.job(other).node_names


def test_the_room_is_for_the_qos_that_made_it_whatever_the_priorities():
    site = Site("PreemptType=preempt/qos", "PreemptMode=CANCEL")
    site.qos("high", preempts=(1,))
    assert site.states(site.run(4), site.run(4), site.run(4, qos="high")) == "PREEMPTED PENDING RUNNING"


def test_within_a_qos_it_takes_the_higher_priority():
    site = Site("PreemptType=preempt/qos", "PreemptMode=CANCEL,WITHIN")
    low = site.run(4, nice=50)
    assert site.states(low, site.run(4, nice=99)) == "RUNNING PENDING"
    assert site.states(low, site.run(4)) == "PREEMPTED RUNNING"


def test_a_suspended_job_loses_no_time_pays_for_none_and_has_its_cores_kept():
    site = tiers("SUSPEND,GANG", "PriorityDecayHalfLife=0")
    low = site.run(4, 10)
    site.wait(60)
    site.run(1, 30, BOB, "high")
    assert site.states(low, site.run(user=BOB)) == "SUSPENDED PENDING"
    site.wait(3600)
    assert (site.job(low).end_s - site.job(low).start_s, site.cluster.usage[5][CPU]) == (2400, 2400)


def test_a_job_that_is_resumed_by_hand_waits_for_its_cores():
    site = Site()
    first = site.run(4)
    pause(site, first)
    second = site.run(4)
    pause(site, first, resumes=True)
    site.wait(599)
    assert site.states(first, second) == "SUSPENDED RUNNING"
    site.wait(1)
    assert site.states(first, second) == "RUNNING COMPLETED"


def test_a_node_is_told_until_it_has_heard_the_last_word_also_by_a_new_leader():
    site = Site()
    job = site.run()
    pause(site, job)
    pause(site, job, resumes=True)
    site.do(c.PauseTold(job, "n1", 1, now_s=site.now_s))
    assert outstanding(site.cluster) == (PauseJob(job, ("n1",)),)
    site.do(c.PauseTold(job, "n1", 2, now_s=site.now_s))
    assert outstanding(site.cluster) == ()


@pytest.mark.keys("SchedulerTimeSlice")
def test_three_jobs_on_the_same_cores_take_turns():
    site = Site("PreemptMode=GANG", "SchedulerTimeSlice=20", "PartitionName=turns Nodes=n1 OverSubscribe=FORCE:3")
    jobs, seen = [site.run(2, partition="turns") for _ in range(3)], []
    for _ in range(5):
        seen += [job for job in jobs if site.states(job) == "RUNNING"]
        site.wait(20)
    assert seen == [1, 2, 3, 1, 2]


@thorough_only
def test_a_pass_picks_200_victims_and_the_next_one_the_rest():
    state = with_everything(cluster(busy=True))
    first = plan(state, queue_order(state, 0), 0)
    state = apply(state, first.command(state, 0)).cluster
    second = plan(state, queue_order(state, 0), 0)
    assert 200 <= len(first.preemptions) < 300
    assert first.wake_s == 1
    assert second.preemptions
    assert not {each.job_id for each in first.preemptions} & {each.job_id for each in second.preemptions}


def test_a_job_is_expected_to_start_when_the_grace_time_of_those_that_give_way_is_over():
    site = tiers("CANCEL", "PartitionName=low Nodes=ALL GraceTime=300")
    site.run(4, 60, partition="low")
    heir, told_s = site.run(4, partition="high"), site.now_s
    site.wait(100)
    assert (site.states(heir), site.plan.verdicts[heir].start_s) == ("PENDING", told_s + 300)
