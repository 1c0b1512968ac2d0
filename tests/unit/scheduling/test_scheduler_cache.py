"""Caches kept between scheduling cycles save time and never change a decision."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from immutables import Map

from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import Done
from flurm.core.jobs.targets import Target
from flurm.core.records import state_diff
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.state_diff import changed_jobs
from flurm.sched import queue as queues
from flurm.sched.cache import equivalence_keys, queue_entries
from flurm.sched.plan import SchedulingCycle, plan
from flurm.sched.policies import Backfill
from flurm.sched.queue import PendingQueue, queue_order
from tests.support.scheduling.properties import deterministic_settings
from tests.support.scheduling.random_workload import RandomWorkload
from tests.support.scheduling.site import ALICE, BOB, SchedulingSite, make_spec
from tests.thorough import THOROUGH


def update(site, command, name, **changes):
    assert site.execute(command(0, name, changes=changes, now_s=site.now_s)) == Done()


EVENTS = {
    "a job": lambda site, n: site.submit(n, 10 * n, ALICE),
    "a job of another": lambda site, n: site.submit(2 * n, 30, BOB, qos="thin"),
    "a job with a feature": lambda site, n: site.submit(n, 20, BOB, features="fast"),
    "a job with no limit": lambda site, n: site.submit(n, None, ALICE),
    "time": lambda site, n: site.wait(600 * n),
    "a limit": lambda site, n: site.set_limits("physics", max_jobs=n),
    "a limit of nodes": lambda site, n: site.set_limits("arts", max_tres_pj={4: n}),
    "a partition's time": lambda site, n: update(site, c.UpdatePartition, "debug", max_time_min=15 * n),
    "a partition's QOS": lambda site, n: update(site, c.UpdatePartition, "debug", deny_qos="thin" * (n % 2)),
    "a feature": lambda site, n: update(site, c.UpdateNode, f"n{n}", features=("fast",)),
    "a reservation": lambda site, n: site.reserve(f"r{n}", in_s=300 * n, minutes=10, nodes=f"n{n}"),
}


@deterministic_settings
@given(st.lists(st.tuples(st.sampled_from(sorted(EVENTS)), st.integers(1, 3)), min_size=10, max_size=30))
def test_cached_cycle_equals_cold_cycle(events):
    site, cycles = SchedulingSite("AccountingStorageEnforce=limits", "NodeName=n4 Features=fast", nodes=3), []
    site.add_qos("thin", usage_thres=0.4)
    for name, n in events:
        EVENTS[name](site, n)
        cycles.append((site.cluster, site.now_s, plan(site.cluster, queue_order(site.cluster, site.now_s), site.now_s)))
    for cluster, now_s, result in cycles:
        restored = snapshot.load(snapshot.dump(cluster))
        equivalence_keys.get_key_cache(pending_count=0)
        assert plan(restored, queue_order(restored, now_s), now_s) == result


@pytest.mark.parametrize("seed", range(40 if THOROUGH else 1))
def test_cached_order_and_plan_match_fresh_ones_for_random_workload(seed, monkeypatch):
    monkeypatch.setattr(queue_entries, "_MAX_SINGLE_MOVES", (1, 64)[seed % 2])
    monkeypatch.setattr(queues, "_MAX_SINGLE_MOVES", (0, 100, 2)[seed % 3])
    workload = RandomWorkload(seed)
    site, policy, queue = workload.site, workload.policy(), PendingQueue(workload.site.cluster, workload.site.now_s)
    for _ in range(200):
        for _ in range(workload.rng.choice((0, 1, 1, 1, 3))):
            workload.apply_random_event()
        cluster, now_s = site.cluster, site.now_s
        queue = queue.advance(cluster, now_s)
        assert queue.order == queue_order(cluster, now_s)
        result, uncached = (scheduler.decide(cluster, queue.order, now_s) for scheduler in (policy, workload.policy()))
        assert result == uncached and [*result.verdicts] == [*uncached.verdicts]
        if workload.rng.random() < 0.8:
            site.execute(result.command(cluster, now_s))


def test_running_jobs_count_towards_new_partition_qos():
    site = SchedulingSite("AccountingStorageEnforce=limits", nodes=3)
    site.add_qos("few", grp_jobs=2)
    site.set_limits("physics", max_jobs=2)
    last = [site.run() for _ in range(3)][-1]
    assert site.reason(last) == "AssocMaxJobsLimit"
    update(site, c.UpdatePartition, "debug", qos="few")
    site.wait()
    assert site.reason(last) == "QOSGrpJobsLimit"


def test_hetjob_starts_when_last_component_enters_queue():
    site, policy = SchedulingSite(), Backfill()
    site.execute(
        c.SubmitJob(make_spec(), other_components=(c.SubmitJob(make_spec(), now_s=site.now_s),), now_s=site.now_s)
    )
    order = queue_order(site.cluster, site.now_s)
    assert not policy.decide(site.cluster, order[:1], site.now_s).starts
    assert len(policy.decide(site.cluster, order, site.now_s).starts) == 2


def spy_on(monkeypatch, owner, name):
    """Wrap a function and return a list that collects the positional arguments of each call."""
    calls, original = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *args, **kwargs: calls.append(args) or original(*args, **kwargs))
    return calls


@pytest.mark.parametrize(
    ("depth", "parameter"), [(0, "bf_window=9"), (1, "bf_max_job_test=1"), (1, "bf_max_job_part=1"), (1, "")]
)
def test_jobs_are_not_all_tested_without_backfill_or_usable_nodes(depth, parameter, monkeypatch):
    site = SchedulingSite(f"SchedulerParameters={parameter}" * bool(parameter))
    for name in () if parameter else site.cluster.node_order:
        site.execute(c.UpdateNode(0, name, state="down", reason="so", now_s=site.now_s))
    for n in range(60):
        site.submit(4, 10 + n % 3)
    selections = spy_on(monkeypatch, SchedulingCycle, "_start_or_preempt")
    result = plan(site.cluster, queue_order(site.cluster, site.now_s), site.now_s, depth=depth)
    assert len(result.verdicts) > 40 and len(selections) <= len(result.starts) + 4


def test_policy_order_may_contain_duplicates_and_non_pending_jobs():
    rng, site, policy = Random(1), SchedulingSite(), Backfill(depth=1)
    order = [site.submit(rng.choice((1, 4)), begin_s=site.now_s + 40 * (n % 20 == 9)) for n in range(60)]
    for _ in range(80):
        first, destination = rng.randrange(len(order)), rng.randrange(len(order))
        moved = order[first : first + rng.randrange(8)]
        if rng.random() < 0.7:
            del order[first : first + len(moved)]
        order[destination:destination] = moved
        site.now_s += rng.choice((0, 1, 2))
        result, uncached = (
            policy.decide(site.cluster, order, site.now_s),
            plan(site.cluster, dict.fromkeys(order), site.now_s),
        )
        assert result == uncached and [*result.verdicts] == [*uncached.verdicts]
        site.execute(result.command(site.cluster, site.now_s))


def test_consecutive_queue_changes_share_one_search(monkeypatch):
    monkeypatch.setattr(queues, "_MAX_SINGLE_MOVES", 10)
    site, searches = SchedulingSite(), spy_on(monkeypatch, queues, "bisect_left")
    ids = [site.submit() for _ in range(60)]
    queue = PendingQueue(site.cluster, site.now_s)
    for job_id in ids[5:25]:
        site.execute(c.KillJob(0, Target(job_id), now_s=site.now_s))
        ids.append(site.submit())
    assert queue.advance(site.cluster, site.now_s).order == (*ids[:5], *ids[25:])
    assert len(searches) == 2


def test_changed_jobs_are_found_for_any_table_size():
    rng, after = Random(1), Cluster()
    for count in (1, 3, 40, 2000, 1, 5, 300, 0, 4000, 2):
        before, ids = after, sorted(rng.sample(range(1, 5000), count))
        jobs = before.jobs.mutate()
        for job_id in ids:
            if jobs.pop(job_id, None) is None or rng.random() < 0.3:
                jobs[job_id] = Job(job_id, make_spec())
        after = before.with_(jobs=jobs.finish())
        assert changed_jobs(before, after) == changed_jobs(after, before) == ids


def test_table_diff_is_cached_and_visits_few_branches(monkeypatch):
    spec, visits = make_spec(), spy_on(monkeypatch, state_diff, "get_referents")
    before = Cluster(jobs=Map({job_id: Job(job_id, spec) for job_id in range(20_000)}))
    after = before.with_(jobs=before.jobs.set(7, Job(7, spec)).set(20_000, Job(20_000, spec)).delete(1234))
    assert changed_jobs(before, after) == [7, 1234, 20_000]
    assert 0 < sum(map(len, visits)) < 40
    visits.clear()
    assert (changed_jobs(before, after), visits) == ([7, 1234, 20_000], [])


def test_spec_cache_is_cleared_when_queue_shrinks():
    cache = equivalence_keys.get_key_cache(pending_count=0)
    assert len({cache[make_spec(cpus)].request for cpus in range(1, 11)}) == 10
    assert len(equivalence_keys.get_key_cache(pending_count=5)) == 10
    assert len(equivalence_keys.get_key_cache(pending_count=4)) == 0
