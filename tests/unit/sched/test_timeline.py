"""Tests of the backfill timeline against a brute-force oracle, and of how its work scales."""

from collections import Counter
from random import Random

import pytest

from flurm.core.policy.active_job_index import ActiveJobIndex
from flurm.core.records.jobs import Allocation, NodeShare
from flurm.core.records.resources import Resources
from flurm.core.select.gres_select import has_all
from flurm.core.select.partition_cpu_limits import held_allocation
from flurm.core.select.placement import Demand, FreeResources, resource_request_of, select_nodes
from flurm.sched.availability import earliest_start, profiles
from flurm.sched.job_shapes import build_shape
from flurm.sched.reservations import ReservationCalendar
from flurm.sched.timeline import Timeline
from tests.support.call_count import count_calls
from tests.support.resources.gpu_site import GpuSite
from tests.support.sched.builders import cluster_of
from tests.support.scheduling.site import make_spec
from tests.thorough import THOROUGH

CLUSTER_LINES = (
    "NodeName=m[1-3] CPUs=4 RealMemory=1000", "NodeName=t1 CPUs=8 CoresPerSocket=4 ThreadsPerCore=2 RealMemory=2000",
    "PartitionName=shared Nodes=m[2-3] OverSubscribe=FORCE:2", "PartitionName=limited Nodes=ALL MaxCPUsPerNode=2",
)  # fmt: skip
JOB_OPTIONS = (
    {}, {"exclusive": 0}, {"memory_per_cpu_mib": 400}, {"memory_per_node_mib": 700}, {"memory_per_node_mib": 330},
    {"tres_per_node": "gres/gpu:1"}, {"tres_per_node": "gres/gpu:3"}, {"tres_per_job": "gres/gpu:3"}, {"min_nodes": 2},
    {"max_nodes": 1}, {"min_nodes": 2, "max_nodes": 2}, {"contiguous": True}, {"required_nodes": "m2"},
    {"partition": "shared"}, {"partition": "shared"}, {"partition": "limited"},
)  # fmt: skip
FOUR_CPUS = Demand(cpus=4, min_node_cpus=4, max_nodes=1)


class Oracle:
    """A timeline that replays every job and reservation for every question."""

    def __init__(self, cluster, now_s, soon_s):
        self.now_s, self.free, self.reservations = now_s, FreeResources.from_cluster(cluster), []
        self.ends = [(max(job.end_s, soon_s), held_allocation(cluster, job)) for job in cluster.active_jobs()]

    def interval_of(self, reservation):
        start_s = max(reservation.start_s, self.now_s)
        return range(start_s, start_s + reservation.end_s - reservation.start_s)

    def free_at(self, time_s, reserved_until_s):
        free = self.free.copy()
        for end_s, allocation in self.ends:
            if end_s <= time_s:
                free.release(allocation)
        for item in self.reservations:
            if (interval := self.interval_of(item)).start < reserved_until_s and interval.stop > time_s:
                free.take(item.allocation)
        return free

    def window(self, start_s, duration_s):
        free = self.free_at(start_s, start_s + duration_s)
        times_s = {start_s, *(item.start_s for item in self.reservations if 0 < item.start_s - start_s < duration_s)}
        moments = [self.free_at(time_s, time_s + 1) for time_s in times_s]
        for node, cores in enumerate(free.cores):
            free.set_node(node, cores, min(moment.memory[node] for moment in moments))
        return free

    def place(self, shape, start_s, closed=0):
        free, end_s = self.window(start_s, shape.duration_s), start_s + shape.duration_s
        return shape.constraints.place(shape.demand, free, shape.eligible & ~closed, start_s, end_s)

    def earliest_start_s(self, shape, closed_at, from_s, until_s):
        times_s = {from_s, *(end_s for end_s, _ in self.ends), *(self.interval_of(e).stop for e in self.reservations)}
        times_s.update(end_s for _, end_s in shape.constraints.next_windows(from_s))
        allowed_s = sorted(time_s for time_s in times_s if from_s <= time_s <= until_s)
        return next((time_s for time_s in allowed_s if self.place(shape, time_s, closed_at(time_s))), None)

    def is_free(self, allocation, interval, jobs_per_core=1):
        free = self.window(interval.start, len(interval))
        if allocation.shared_in:
            free = free.with_shared_cores(allocation.shared_in, jobs_per_core)
        return all(
            not share.cores & ~free.cores[share.node]
            and share.held.memory_mib <= free.memory[share.node]
            and has_all(free.devices_on(share.node), share.gres)
            for share in allocation.shares
        )


def random_request(rng):
    return (rng.choice((1, 2, 2, 4, 6, 12)), rng.randint(1, 30)), rng.choice(JOB_OPTIONS)


def advance_site(rng, site, index):
    """Start and end some jobs, and report the changes to the index."""
    for job_id in sorted(site.cluster.active)[::4]:
        site.cancel(job_id)
    for size, options in (random_request(rng) for _ in range(5)):
        site.submit(*size, **options)
    site.wait(rng.choice((0, 10, 200)))
    active = {job.id: job for job in site.cluster.active_jobs()}
    for job_id in [job_id for job_id, job in index.jobs.items() if active.get(job_id) is not job]:
        index.remove(job_id)
    for job_id in active.keys() - index.jobs.keys():
        index.add(active[job_id])


def check_immediate_start(timeline, oracle, shape):
    """Compare the answers about a start now, and return the allocation or None."""
    expected = select_nodes(shape.demand, oracle.window(oracle.now_s, shape.duration_s), shape.eligible)
    nodes = timeline.may_fit_now(shape.demand, shape.eligible, shape.duration_s)
    assert select_nodes(shape.demand, timeline.free_for(shape.duration_s, nodes), nodes) == expected
    assert select_nodes(shape.demand, timeline.free_for(shape.duration_s), shape.eligible) == expected
    return expected


def check_earliest_start(rng, timeline, oracle, shape):
    """Compare the earliest starts within random bounds, and return the timeline's."""
    from_s, until_s = oracle.now_s + rng.choice((0, 0, 0, 500)), oracle.now_s + rng.choice((900, 10**6, 10**6))
    closed_until_s, closed = rng.choice([*oracle.ends[:1], (0, None), (0, None)])

    def closed_at(time_s):
        return closed.node_mask if time_s < closed_until_s else 0

    start = timeline.earliest_start(
        shape.demand, shape.eligible, shape.duration_s, closed_at, shape.constraints, (), from_s, until_s
    )
    assert (start and start[0]) == oracle.earliest_start_s(shape, closed_at, from_s, until_s)
    if start:
        assert oracle.is_free(start[1], range(start[0], start[0] + shape.duration_s), shape.demand.jobs_per_core)
    return start


@pytest.mark.parametrize("seed", range(12 if THOROUGH else 3))
def test_successive_timelines_agree_with_brute_force(seed, monkeypatch):
    monkeypatch.setattr(profiles, "MAX_UNINDEXED_NODES", 1)
    if seed % 2:
        monkeypatch.setattr(profiles, "INDEX_BATCH_NODES", 1)
    if seed % 4 == 3:
        monkeypatch.setattr(earliest_start, "MAX_ATTEMPTS", 0)
    rng, site, earlier, outcomes = Random(seed), GpuSite(*CLUSTER_LINES), [], Counter()
    if seed % 3 == 0:
        site.reserve("r", 900, 20, nodes="m[1-2]")
    index = ActiveJobIndex(site.cluster)
    for cycle in range(6):
        if cycle % 3 != 2:
            advance_site(rng, site, index)
        cluster, now_s = site.cluster, site.now_s + rng.choice((0, 0, 300))
        timeline = Timeline(cluster, now_s, FreeResources.from_cluster(cluster), index)
        oracle = Oracle(cluster, now_s, timeline.soon_s)
        constraints = ReservationCalendar(cluster, now_s).constraints_for(None)
        for job_id in range(100 * cycle, 100 * cycle + 12):
            if earlier and rng.random() < 0.5:
                item = earlier.pop(0)
                assert timeline.is_available(item) == oracle.is_free(item.allocation, oracle.interval_of(item))
                timeline.restore([item])
                oracle.reservations.append(item)
            if oracle.reservations and rng.random() < 0.1:
                timeline.cancel([oracle.reservations.pop(0)])
            size, options = random_request(rng)
            spec = make_spec(*size, **options)
            partition = cluster.partitions[spec.partitions[0]]
            shape = build_shape(cluster, timeline.free.layout, resource_request_of(spec), partition, constraints)
            if allocation := check_immediate_start(timeline, oracle, shape):
                timeline.start(allocation, shape.duration_s)
                oracle.free.take(allocation)
                oracle.ends.append((now_s + shape.duration_s, allocation))
                outcomes["started"] += 1
            elif start := check_earliest_start(rng, timeline, oracle, shape):
                oracle.reservations.append(timeline.reserve(job_id, start[0], shape.duration_s, start[1]))
                outcomes["reserved"] += 1
        earlier = oracle.reservations
    assert outcomes["started"] and outcomes["reserved"]


def test_memory_masks_agree_with_the_amounts():
    rng, free = Random(0), FreeResources.from_cluster(cluster_of(nodes=9).state)
    for _ in range(300):
        free.set_node(rng.randrange(9), 1, rng.randint(-500, 9000))
        for mib in (1, 1 << 20, max(1, rng.choice(free.memory) + rng.randint(-1, 1))):
            assert free.nodes_with_memory(mib) == sum((left >= mib) << node for node, left in enumerate(free.memory))


def test_prefer_busy_leaves_idle_nodes_alone():
    cluster = cluster_of(nodes=2)
    cluster.run("n2", minutes=10)
    timeline = Timeline(cluster.state, 0, FreeResources.from_cluster(cluster.state))
    starts = [timeline.earliest_start(FOUR_CPUS, 0b11, 60, not_before_s=600, prefer_busy=on) for on in (False, True)]
    assert [allocation.node_mask for _, allocation, _ in starts] == [0b01, 0b10]


def test_search_ends_if_a_recurring_reservation_never_leaves_enough_time():
    site = GpuSite(*CLUSTER_LINES)
    site.reserve("r", 900, 20, "HOURLY", nodes="m1")
    timeline = Timeline(site.cluster, site.now_s, FreeResources.from_cluster(site.cluster))
    constraints = ReservationCalendar(site.cluster, site.now_s).constraints_for(None)
    assert timeline.earliest_start(FOUR_CPUS, site.cluster.mask_of(["m1"]), 7200, constraints=constraints) is None


def cost_of_a_later_cycle(nodes):
    cluster = cluster_of(nodes=nodes)
    for number in range(1, nodes + 1):
        cluster.run(f"n{number}", cores=4, minutes=10 + number)
    free, index = FreeResources.from_cluster(cluster.state), ActiveJobIndex(cluster.state)

    def cycle():
        timeline = Timeline(cluster.state, 0, free.copy(), index)
        for job_id in range(10):
            start_s, allocation, _ = timeline.earliest_start(FOUR_CPUS, -1, 86400)
            timeline.reserve(job_id, start_s, 86400, allocation)

    cycle()
    return count_calls(cycle)


def test_search_does_not_visit_nodes_that_become_free_later():
    assert cost_of_a_later_cycle(400) < 1.2 * cost_of_a_later_cycle(20)


def test_first_search_builds_only_the_profiles_that_it_reaches():
    cluster = cluster_of(nodes=200)
    for number in range(1, 201):
        cluster.run(f"n{number}", cores=4, minutes=300 - number)
    timeline = Timeline(cluster.state, 0, FreeResources.from_cluster(cluster.state))
    assert timeline.earliest_start(FOUR_CPUS, -1, 60)[0] == 100 * 60
    assert len(timeline.active_jobs.node_cache.unreserved[None]) == profiles.INDEX_BATCH_NODES


@pytest.mark.parametrize("seed", range(3))
def test_indexing_in_batches_changes_no_placement(seed, monkeypatch):
    def reservations(batch_nodes):
        monkeypatch.setattr(profiles, "INDEX_BATCH_NODES", batch_nodes)
        rng, cluster = Random(seed), cluster_of(nodes=120)
        for number in range(1, 121):
            cluster.run(f"n{number}", cores=rng.choice((3, 4, 4)), minutes=rng.randint(1, 3))
        timeline = Timeline(cluster.state, 0, FreeResources.from_cluster(cluster.state))
        for job_id in range(20):
            demand = rng.choice((FOUR_CPUS, Demand(cpus=rng.randint(1, 200), max_nodes=120)))
            start_s, allocation, _ = timeline.earliest_start(demand, -1, 90)
            timeline.reserve(job_id, start_s, 90, allocation)
        return timeline.reservations

    assert reservations(batch_nodes=3) == reservations(batch_nodes=120)


def test_known_shortages_are_not_looked_up_again():
    state = cluster_of(nodes=200).state
    timeline = Timeline(state, 0, FreeResources.from_cluster(state))
    timeline.reserve(1, 60, 60, Allocation(tuple(NodeShare(node, 1, Resources(1)) for node in range(200))))
    assert not timeline.may_fit_now(FOUR_CPUS, -1, 600)
    assert count_calls(lambda: timeline.may_fit_now(FOUR_CPUS, -1, 300)) < 50
