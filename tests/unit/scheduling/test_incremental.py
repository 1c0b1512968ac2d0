"""The quick pass and the backfill sweep: what they react to, and how much work they do."""

import pytest

from flurm.core import commands as c
from flurm.core.jobs.targets import ArrayRequest, Target
from flurm.core.records.enums import Reason
from flurm.core.records.tables import put_job
from flurm.sched.incremental import planner
from flurm.sched.policies import Backfill, Fifo, Policy
from tests.support.call_count import count_calls
from tests.support.scheduling.incremental import IncrementalDriver
from tests.support.scheduling.site import BOB, SchedulingSite, reconfigure

OTHER_PARTITION = "NodeName=x CPUs=1 RealMemory=1000", "PartitionName=x Nodes=x", "PartitionName=n Nodes=n[1-2]"


@pytest.fixture(autouse=True)
def slice_short_queues_too(monkeypatch):
    monkeypatch.setattr(planner, "SHORT_QUEUE", 0)


def settled(site, policy=None):
    """Return a driver that has finished all work, and whose clock stands still, so that no sweep becomes due."""
    driver = IncrementalDriver(site, policy)
    driver.settle()
    driver.step_s = 0
    return driver


def end_job(site, job_id):
    site.execute(c.BatchEnded(job_id, site.job(job_id).batch_host, 0, now_s=site.now_s))


@pytest.mark.parametrize("are_distinct", [False, True])
def test_event_costs_only_a_size_comparison_for_each_distinct_waiting_request(are_distinct):
    def measure_calls(queue_length):
        site = SchedulingSite("AccountingStorageEnforce=limits", "SchedulerParameters=bf_job_part_count_reserve=3")
        site.set_limits("physics", max_jobs=100)
        _, short = site.run(3, 600), site.run(1, 5)
        for n in range(queue_length):
            site.submit(2, 60, cpus_per_task=2, num_tasks=1, memory_per_node_mib=10 + n * are_distinct)
        driver = settled(site)
        end_job(site, short)
        newest = site.submit(1, 5)
        call_count = count_calls(driver.quick_passes)
        assert site.states(newest) == "RUNNING"
        return call_count

    assert measure_calls(220) - measure_calls(20) < 200 * (5 if are_distinct else 1)


def test_unrelated_change_evaluates_nothing_and_keeps_the_reservations():
    site = SchedulingSite()
    for minutes in range(10, 20):
        site.submit(4, minutes)
    driver = settled(site)
    claims = dict(driver.claims)
    site.submit(requested_priority=0)
    plan = driver.plan()
    assert (plan.considered, plan.progress.resume_in_s, driver.claims) == (0, None, claims)
    assert len(site.cluster.planned) == 9


def test_sweep_rewrites_no_record_whose_reservation_still_holds():
    site = SchedulingSite(nodes=4)
    for n in range(20):
        site.submit(1 + n % 5, 10 + n)
    driver, last = settled(site), site.submit(8)
    assert {update.job_id for plan in driver.settle() for update in plan.outlooks} == {last}


@pytest.mark.parametrize("policy", [Backfill, Fifo])
def test_quick_pass_starts_the_next_job_and_finds_the_new_head(policy):
    site = SchedulingSite()
    first, second, third, fourth = (site.submit(4, minutes) for minutes in range(10, 14))
    driver = settled(site, policy())
    end_job(site, first)
    driver.quick_passes()
    assert [site.job(each).reason for each in (second, third, fourth)] == [
        Reason.NONE,
        Reason.RESOURCES,
        Reason.PRIORITY,
    ]


@pytest.mark.parametrize("policy", [Backfill, Fifo])
def test_cancelling_a_blocked_job_lets_the_next_one_start(policy):
    site = SchedulingSite()
    _, wide, long = site.submit(1), site.submit(4), site.submit(1, 60)
    driver = settled(site, policy())
    site.execute(c.KillJob(0, Target(wide), now_s=site.now_s))
    assert [start.job_id for start in driver.plan().starts] == [long]


@pytest.mark.parametrize("options", [{"user": BOB}, {"licenses": "sim"}])
def test_released_limit_or_license_starts_a_job_on_other_nodes(options):
    site = SchedulingSite(*OTHER_PARTITION, "AccountingStorageEnforce=limits", "Licenses=sim:1")
    site.set_limits("arts", max_jobs=1)
    first, second = site.submit(partition="n", **options), site.submit(partition="x", **options)
    driver = settled(site)
    end_job(site, first)
    assert [start.job_id for start in driver.plan().starts] == [second]


def test_throttled_array_continues_without_a_sweep():
    site = SchedulingSite()
    site.submit(array=ArrayRequest(0b111, 1))
    driver = settled(site)
    end_job(site, *site.cluster.active)
    assert [start.task_id for start in driver.plan().starts] == [1]


def test_flood_in_one_partition_does_not_delay_a_job_on_other_nodes():
    site = SchedulingSite(*OTHER_PARTITION)
    site.run(4, partition="n")
    for minutes in range(10, 110):
        site.submit(4, minutes, partition="n")
    last, plan = site.submit(partition="x"), IncrementalDriver(site).plan()
    assert last in [start.job_id for start in plan.starts]
    assert plan.considered < 20 and plan.progress.resume_in_s == 0


def test_decided_start_does_not_wait_for_the_rest_of_the_budget():
    site = SchedulingSite()
    for minutes in range(10, 110):
        site.submit(4, minutes)
    driver = IncrementalDriver(site, step_s=0.0003)
    *early, complete = plans = [driver.plan() for _ in range(planner.MAX_EARLY_ENDS + 1)]
    assert {len(plan.starts) for plan in plans} == {1}
    assert max(plan.considered for plan in early) < 5 and complete.considered > 20


def test_decided_start_waits_for_no_evaluation_in_other_partitions():
    site = SchedulingSite(*OTHER_PARTITION)
    driver = settled(site)
    first = site.submit(partition="x")
    site.submit(4, partition="n")
    plan = driver.plan()
    assert ([start.job_id for start in plan.starts], plan.considered) == ([first], 1)


def test_cycle_gives_way_to_a_submission_but_not_to_a_stream_of_them():
    site = SchedulingSite()
    site.run(4, 600)
    for minutes in range(10, 110):
        site.submit(4, minutes)
    driver = IncrementalDriver(site, step_s=0.0003)
    driver.policy.give_way_to_events(lambda: site.submit(requested_priority=0) and site.cluster)
    *interrupted, complete = [driver.plan() for _ in range(planner.MAX_EARLY_ENDS + 1)]
    assert {(plan.considered, plan.progress.budget_s) for plan in interrupted} == {(1, 0)}
    assert complete.considered > 20


def test_new_jobs_are_protected_before_the_next_sweep():
    site = SchedulingSite()
    site.run(2, 600, required_nodes="n1"), site.run(1, 5, required_nodes="n2")
    driver = settled(site)
    site.submit(2, required_nodes="n1")
    second = site.submit(2, required_nodes="n2")
    assert driver.quick_passes() and not site.job(second).start_s, "no other job wants its nodes yet"
    long = site.submit(1, 1200)
    driver.quick_passes()
    assert (site.states(long), site.job(second).start_s) == ("PENDING", site.now_s + 300)


def partition_time_limit(site, is_in_force):
    site.execute(c.UpdatePartition(0, "debug", changes={"max_time_min": 1 if is_in_force else 600}, now_s=site.now_s))


def account_job_limit(site, is_in_force):
    row = site.cluster.registry.association("here", "physics", "").with_(limits={"max_jobs": 0 if is_in_force else 9})
    site.execute(c.ChangeRegistry(site.cluster.registry.version, (row,), now_s=site.now_s))


def reservation_of_all_nodes(site, is_in_force):
    if is_in_force:
        site.reserve(minutes=600, nodes="n[1-2]", lists={"users": ("root",)}, uids={"root": 0})
    else:
        site.execute(c.DeleteReservation(0, "r", now_s=site.now_s))


@pytest.mark.parametrize("is_sweeping", [False, True])
@pytest.mark.parametrize("restrict", [partition_time_limit, account_job_limit, reservation_of_all_nodes])
def test_new_job_does_not_pass_the_jobs_that_a_lifted_restriction_has_held_back(restrict, is_sweeping):
    site = SchedulingSite("AccountingStorageEnforce=limits")
    restrict(site, True)
    waiting = [site.submit(1, minutes) for minutes in range(10, 60)]
    driver = IncrementalDriver(site)
    driver.settle()
    if is_sweeping:
        site.set_limits("arts", max_jobs=9)  # Any change of the rules starts a sweep.
        driver.clock_s += 1
        assert driver.apply(driver.plan()).progress.is_sweeping
    restrict(site, False)
    site.submit(1, 60, user=BOB)
    driver.settle()
    assert sorted(site.cluster.active) == waiting[:4]


def test_first_blocked_job_moves_forward_when_a_job_ends_early():
    site = SchedulingSite(nodes=3)
    *_, early = (site.run(2, minutes, required_nodes=f"n{n}") for n, minutes in enumerate((5, 500, 900), 1))
    wide, small = site.submit(4), site.submit(2, 800)
    driver = settled(site)
    end_job(site, early)
    driver.quick_passes()
    assert (site.job(wide).start_s, site.states(small)) == (site.now_s + 300, "PENDING")


def test_job_whose_reserved_node_is_drained_stays_protected():
    site = SchedulingSite(nodes=3)
    site.run(2, 600, required_nodes="n1"), site.run(1, 5, required_nodes="n2"), site.run(1, 6, required_nodes="n3")
    _, second = site.submit(2, required_nodes="n1"), site.submit(2, max_nodes=1)
    driver = settled(site)
    site.execute(c.UpdateNode(0, "n2", state="drain", reason="repair", now_s=site.now_s))
    long = site.submit(1, 500)
    driver.quick_passes()
    assert (site.job(second).start_s, site.states(long)) == (site.now_s + 360, "PENDING")


def test_partly_planned_array_is_completed_behind_an_equivalent_job():
    site = SchedulingSite()
    site.run(3, 60)
    driver = settled(site)
    site.submit(4, nice=100, array=ArrayRequest(0b111))
    driver.quick_passes()
    _, short = site.submit(4), site.submit(1, 5, nice=1000)
    driver.quick_passes()
    assert site.states(short) == "RUNNING"


def test_plan_that_was_not_applied_is_proposed_again():
    site = SchedulingSite()
    driver = settled(site)
    for minutes in (10, 10, 20):
        site.submit(4, minutes)
    first, second = driver.plan(), driver.plan()
    assert (len(first.starts), len(first.outlooks)) == (1, 2)
    assert (second.starts, second.outlooks) == (first.starts, first.outlooks)


def test_reservations_are_planned_again_after_nodes_are_renumbered():
    site = SchedulingSite("NodeName=a CPUs=1 RealMemory=1000", "NodeName=z CPUs=1 RealMemory=1000")
    waiting = [site.submit(required_nodes="z") for _ in range(4)][1:]
    driver = settled(site)
    reconfigure(site, "NodeName=z CPUs=1 RealMemory=1000")
    driver.settle()
    assert [site.cluster.names_in(site.job(each).planned_nodes) for each in waiting] == [["z"]] * 3


@pytest.mark.keys("SchedulerParameters.bf_interval")
@pytest.mark.parametrize(("option", "pause_s"), [("bf_continue", 30), ("bf_interval=7", 7)])
def test_pause_between_slow_sweeps_is_bf_interval(option, pause_s):
    site = SchedulingSite(f"SchedulerParameters={option}")
    site.submit(4), site.submit(4)
    driver = IncrementalDriver(site, step_s=1)
    driver.finish_sweep()
    driver.step_s = 0
    site.submit(4)
    assert driver.quick_passes()[-1].progress.resume_in_s == pause_s


@pytest.mark.keys("SchedulerParameters.bf_max_time")
@pytest.mark.parametrize(("option", "is_complete"), [("bf_continue", True), ("bf_max_time=1", False)])
def test_sweep_ends_at_bf_max_time(option, is_complete):
    site = SchedulingSite(f"SchedulerParameters={option}")
    for minutes in range(10, 30):
        site.submit(4, minutes)
    report = IncrementalDriver(site, step_s=0.1).finish_sweep()[-1].progress.finished_sweep
    assert (report.evaluated == 20) is is_complete


class Reversed(Backfill):
    def decide(self, cluster, order, now_s):
        return super().decide(cluster, order[::-1], now_s)


class IncrementalReversed(Reversed):
    incremental = True


class Delegating(Policy):
    def decide(self, cluster, order, now_s):
        return Backfill().decide(cluster, order[::-1], now_s)


@pytest.mark.parametrize("policy", [Reversed, Delegating])
def test_plugin_with_its_own_logic_gets_complete_plans(policy):
    site = SchedulingSite()
    jobs = [site.submit(4, minutes) for minutes in range(10, 50)]
    plan = IncrementalDriver(site, policy()).plan()
    assert (plan.progress, [*plan.verdicts]) == (None, jobs[-2::-1])
    assert sum(bool(update.start_s) for update in plan.outlooks) == 1


def test_plugin_can_ask_for_short_cycles_in_its_own_order():
    site = SchedulingSite()
    jobs = [site.submit(4, minutes) for minutes in range(10, 50)]
    assert len(IncrementalDriver(site, IncrementalReversed()).settle()) > 5
    assert sorted(jobs, key=lambda job_id: site.job(job_id).start_s) == jobs[::-1]


def test_site_policy_gets_the_order_as_a_tuple():
    class Recording(Backfill):
        incremental = True

        def decide(self, cluster, order, now_s):
            self.order = order
            return super().decide(cluster, order, now_s)

    site, policy = SchedulingSite(), Recording()
    ids = site.submit(1, 5), site.submit(1, 5)
    IncrementalDriver(site, policy).plan()
    assert policy.order == ids


def test_job_that_a_recalculation_promotes_starts_after_its_last_batch():
    site = SchedulingSite()
    site.run(3, 60)
    site.submit(4, 60)
    promoted = site.submit(1, 600)
    driver = settled(site)
    finished = site.cluster.priority_state
    site.cluster = put_job(site.cluster, site.job(promoted).with_(priority=site.job(promoted).priority + 100))
    site.cluster = site.cluster.with_(priority_state=finished.with_(calculated_through=promoted))
    assert [plan.considered for plan in driver.quick_passes()] == [0]
    site.cluster = site.cluster.with_(priority_state=finished)
    driver.quick_passes()
    assert site.states(promoted) == "RUNNING"


def test_stream_of_starts_defers_sweeps_for_a_bounded_time(monkeypatch):
    monkeypatch.setattr(planner, "SHORT_QUEUE", 16)
    site = SchedulingSite()
    running, driver, sweeps = site.run(4, 5), settled(site), 0
    for _ in range(100):
        end_job(site, running)
        running = site.submit(4, 5)
        driver.clock_s += planner.MAX_DEFERRAL_S / 40
        sweeps += bool(driver.apply(driver.plan()).progress.finished_sweep)
        assert site.states(running) == "RUNNING"
    assert sweeps == planner.START_STREAK + 2


def test_stream_of_starts_on_a_full_cluster_plans_waiting_jobs_after_a_pause():
    site = SchedulingSite()
    jobs = [site.submit(4, 5) for _ in range(planner.START_STREAK + 4)]
    driver = settled(site)
    for job in jobs[:-2]:
        end_job(site, job)
        last = driver.apply(driver.plan())
    assert (len(last.starts), last.considered) == (1, 1)
    assert last.progress.resume_in_s == pytest.approx(planner.STREAK_PAUSE_S)
    driver.clock_s += planner.STREAK_PAUSE_S
    driver.apply(driver.plan())
    assert site.cluster.jobs[jobs[-1]].reason == "Resources"
