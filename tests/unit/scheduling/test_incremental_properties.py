"""Seeded property tests of scheduling in short cycles, with events between the slices of a sweep."""

from random import Random

import pytest

from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.sched.cache import queue_entries
from flurm.sched.incremental import planner, quick_pass
from flurm.sched.policies import Backfill, Fairshare, Fifo
from flurm.sched.queue import queue_order
from tests.support.scheduling.incremental import IncrementalDriver
from tests.support.scheduling.random_workload import RandomWorkload
from tests.support.scheduling.site import ALICE, BOB, SchedulingSite
from tests.thorough import THOROUGH

SEEDS = range(60 if THOROUGH else 4)
NODE_MEMORY_MIB = 1000


@pytest.fixture(autouse=True)
def slice_short_queues_too(monkeypatch):
    monkeypatch.setattr(planner, "SHORT_QUEUE", 0)


def submit_random_job(site, rng, **options):
    size = rng.choice((1, 1, 1, 2, 3, 4, 7, 12)), rng.choice((2, 5, 10, 30, 60)), rng.choice((ALICE, BOB))
    return site.submit(*size, memory_per_cpu_mib=rng.choice((10, 100, 330)), **options)


def end_job(site, job_id):
    site.execute(c.BatchEnded(job_id, site.job(job_id).batch_host, 0, now_s=site.now_s))


def can_be_kept(site, reservation):
    """Return whether the running jobs leave a reservation's cores and memory free at its start."""
    start_s = max(reservation.start_s, site.now_s)
    held = [share for job in site.cluster.active_jobs() if job.end_s > start_s for share in job.allocation.shares]
    for share in reservation.allocation.shares:
        others = [other for other in held if other.node == share.node]
        if any(other.cores & share.cores for other in others):
            return False
        if sum(each.held.memory_mib for each in (share, *others)) > NODE_MEMORY_MIB:
            return False
    return True


@pytest.mark.parametrize("seed", SEEDS)
def test_no_backfilled_job_delays_a_protected_one(seed):
    rng, site, checked = Random(seed), SchedulingSite(nodes=5, cpus=4), 0
    driver = IncrementalDriver(site)
    for _ in range(150):
        for _ in range(rng.choice((0, 0, 1, 2)) if len(site.cluster.pending) < 25 else 0):
            submit_random_job(site, rng, nice=rng.choice((0, 0, 10, 1000)))
        if site.cluster.active and rng.random() < 0.4:
            end_job(site, rng.choice(sorted(site.cluster.active)))
        if site.cluster.pending and rng.random() < 0.05:
            site.execute(c.KillJob(0, Target(rng.choice(sorted(site.cluster.pending))), now_s=site.now_s))
        site.now_s += rng.choice((0, 1, 20))
        driver.clock_s += rng.choice((0, 0.1, 1))
        order, plan = queue_order(site.cluster, site.now_s), driver.plan()
        reserved = {entry.job.id: claim.reservations for entry, claim in driver.claims.items()}
        for start in plan.starts:
            ahead = [job_id for job_id in order[: order.index(start.job_id)] if job_id in site.cluster.pending]
            assert all(map(reserved.get, ahead)), "every overtaken job must have a reservation"
            intact = [each for job_id in ahead for each in reserved[job_id] if can_be_kept(site, each)]
            site.execute(c.ApplyPlan((start,), now_s=site.now_s))
            assert site.states(start.job_id) == "RUNNING"
            assert all(can_be_kept(site, each) for each in intact)
            checked += len(intact)
    assert checked > 20


@pytest.mark.parametrize("seed", SEEDS)
def test_later_submissions_delay_no_job_if_time_limits_are_exact(seed):
    def start_times(later_count):
        rng, site = Random(seed), SchedulingSite(nodes=1, cpus=8)
        driver = IncrementalDriver(site, step_s=0.0001)
        first = [site.submit(rng.choice((5, 6, 8)), rng.randrange(2, 30)) for _ in range(10)]
        later = [site.submit(rng.randint(1, 3), rng.randrange(2, 60)) for _ in range(later_count)]
        while driver.quick_passes() and any(job_id in site.cluster.pending for job_id in first):
            site.now_s = min(job.end_s for job in site.cluster.active_jobs())
            site._apply_due_events()
        return [site.job(job_id).start_s for job_id in first], site.states(*later)

    alone, (with_later, states) = start_times(0)[0], start_times(40)
    assert with_later == alone
    assert set(states.split()) != {"PENDING"}


@pytest.mark.parametrize("seed", SEEDS)
def test_job_that_can_start_does_so_within_one_sweep_at_any_depth(seed, monkeypatch):
    monkeypatch.setattr(quick_pass, "MAX_SCANNED_GROUPS", 3)
    monkeypatch.setattr("flurm.sched.backfill.MAX_RESERVED_JOBS", 5)
    rng, site = Random(seed), SchedulingSite("NodeName=x CPUs=1 RealMemory=1000", nodes=3, cpus=4)
    driver, occupant = IncrementalDriver(site), site.submit(required_nodes="x")

    def submit_other():
        return site.submit(rng.randint(1, 12), rng.randrange(5, 500), excluded_nodes="x", nice=rng.randrange(100))

    for _ in range(rng.randrange(30, 90)):
        submit_other()
    deep = site.submit(required_nodes="x", nice=10_000)
    driver.settle()
    end_job(site, occupant)
    assert driver.quick_passes() and site.states(deep) == "PENDING"
    for _ in range(500):
        driver.clock_s += 30
        if driver.apply(driver.plan()).progress.finished_sweep:
            break
        if rng.random() < 0.5:
            submit_other()
        elif others := sorted({*site.cluster.active} - {deep}):
            end_job(site, rng.choice(others))
    assert site.plan.progress.finished_sweep and site.states(deep) == "RUNNING"


@pytest.mark.parametrize("seed", SEEDS)
def test_settled_planner_agrees_with_a_complete_cycle_after_any_events(seed, monkeypatch):
    monkeypatch.setattr(queue_entries, "_MAX_SINGLE_MOVES", (1, 64)[seed % 2])
    monkeypatch.setattr(planner, "MAX_REPORTED_JOBS", (3, 2000, 2000)[seed % 3])
    # A kept reservation may be on other nodes than a new one for the same time.
    monkeypatch.setattr("flurm.sched.reservation_search.ReservationSearch._is_valid", lambda *_: False)
    workload, policy = RandomWorkload(seed), (Backfill, Backfill, Fairshare, Fifo)[seed % 4]
    site, rng, driver = workload.site, workload.rng, IncrementalDriver(workload.site, policy())
    for _ in range(8):
        for _ in range(20):
            for _ in range(rng.choice((0, 1, 1, 3))):
                workload.apply_random_event()
            driver.clock_s += rng.choice((0, 0.1, 5))
            if (plan := driver.plan()) and rng.random() < 0.8:
                driver.apply(plan)
        site.submit()  # Time alone does not cause a sweep.
        driver.settle()
        (reference := policy()).use_controller_defaults()
        complete = reference.plan(site.cluster, queue_order(site.cluster, site.now_s), site.now_s)
        assert (complete.starts, complete.preemptions, complete.outlooks) == ((), (), ())
