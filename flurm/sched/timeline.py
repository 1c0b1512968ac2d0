"""Free resources over time: what is free now, what running jobs will release, what is promised to waiting ones.

Nothing frees resources but the ends of running jobs (`releases`), so that, promises aside, the earliest moment a demand
fits is found by bisection over these. A `Promise` is a place in the future that planning keeps for a job;
whoever runs into its time may not use its cores.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections.abc import Callable, Container, Iterator
from functools import reduce
from operator import or_
from typing import NamedTuple

from flurm.core.places.all_cores import AllCores, as_bits
from flurm.core.places.placement import Demand, Free, fits
from flurm.core.policy.holders import Holders
from flurm.core.records.bits import bits_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Allocation, Job, NodeShare
from flurm.core.records.record import UNLIMITED
from flurm.sched.releases import Releases, awaits_its_cores
from flurm.sched.reserved import OPEN, Fence

YEAR_S = 365 * 24 * 3600
"""What counts as the duration of a job without a time limit."""

MOST_PROBES = 100
"""Moments that are tried one by one after the first possible one; of the rest as many are picked."""


ClosedAt = Callable[[int], int]


def is_endless(job: Job) -> bool:
    """Whether the end of a job that has started is only the year that stands for none."""
    return job.time_limit_min == UNLIMITED and job.end_s >= job.start_s + YEAR_S


def _nothing(_: int) -> int:
    return 0


class Promise(NamedTuple):
    """Resources kept for a waiting job from `start_s` to `end_s`; `spare` is the memory then left on each node."""

    start_s: int
    end_s: int
    job_id: int
    allocation: Allocation
    spare: dict[int, int]
    nodes: int
    cores: int
    bits: int


class Timeline:
    """The free resources of now (`free`, which planning takes from) and of later."""

    def __init__(self, cluster: Cluster, now_s: int, free: Free, holders: Holders | None = None) -> None:
        self.now_s = now_s
        self.soon_s = (now_s // 60 + 1) * 60
        """When jobs are over that should have ended."""
        self.free = free
        self.promises: list[Promise] = []
        self._cluster = cluster
        self._releases: Releases | None = None
        self._started: list[tuple[int, Allocation]] = []
        self._shadows: dict[int, Free] = {}
        self._followers: list[Free] = []
        self.taken: dict[int, int] = {}
        """By node: the cores that this pass has given out."""
        self.contested: set[int] = set()
        """Nodes where suspended jobs wait for their cores, which are kept for them."""
        self.holders = holders or Holders(cluster)
        for job in self.holders.by(awaits_its_cores).get(True, {}).values():
            for share in job.allocation.shares if job.allocation else ():
                free.close(share.node, share.cores)
                self.contested.add(share.node)

    def follower(self, of: Free | None = None) -> Free:
        """A copy of what is free, from which all is taken too that starts from now on."""
        self._followers.append((of or self.free).copy())
        return self._followers[-1]

    def promised_before(self, end_s: int) -> int:
        """The nodes of promises that begin until then."""
        return reduce(or_, (promise.nodes for promise in self.promises if promise.start_s < end_s), 0)

    def start(self, allocation: Allocation, duration_s: int) -> None:
        """A job takes its place now."""
        self.free.take(allocation)
        for share in allocation.shares:
            self.taken[share.node] = self.taken.get(share.node, 0) | share.cores
        for shadow in (*self._shadows.values(), *self._followers):
            shadow.take(allocation)
        end_s = self.now_s + duration_s
        self._leave_less(allocation, self.now_s, end_s)
        if self._releases is None:
            self._started.append((end_s, allocation))
        else:
            self._releases.add(end_s, allocation)

    def promise(self, job_id: int, start_s: int, duration_s: int, allocation: Allocation, then: Free) -> None:
        """Keep a place that `earliest` found. `then` is what it found to be free at that moment.

        Its cores are shared with nobody: until then they may be a job's that shares none.
        """
        allocation = allocation.with_(shared_in=None)
        self._leave_less(allocation, start_s, start_s + duration_s)
        spare = {share.node: then.memory[share.node] - share.held.memory_mib for share in allocation.shares}
        cores = sum(share.cores.bit_count() for share in allocation.shares)
        bits = as_bits(allocation, then.layout)
        promised = Promise(start_s, start_s + duration_s, job_id, allocation, spare, allocation.node_mask, cores, bits)
        insort(self.promises, promised, key=lambda p: p[:3])
        self._shadows.clear()

    def _leave_less(self, allocation: Allocation, start_s: int, end_s: int) -> None:
        """Promises that begin meanwhile have so much less memory to spare."""
        for promise in self.promises:
            for share in allocation.shares if start_s <= promise.start_s < end_s else ():
                if share.node in promise.spare:
                    promise.spare[share.node] -= share.held.memory_mib

    def keep_planned(self, cluster: Cluster) -> None:
        """Keep the nodes that waiting jobs were promised by earlier passes, whole, from their expected start on."""
        for job_id in cluster.planned:
            job = cluster.jobs[job_id]
            if not job.start_s:
                continue
            nodes = [(index, self.free.layout.all_cores[index]) for index in bits_of(job.planned_nodes)]
            allocation = Allocation(tuple(NodeShare(index, cores) for index, cores in nodes))
            limit = job.spec.time_limit_min or cluster.partitions[job.partition].max_time_min
            start_s = max(job.start_s, self.now_s)
            self.promise(job_id, start_s, YEAR_S if limit >= UNLIMITED else limit * 60, allocation, self.free)

    def free_for(self, duration_s: int) -> Free:
        """What a job of this duration may use if it starts now: nothing promised to start before it ends."""
        end_s, met = self.now_s + duration_s, 0
        for promise in self.promises:
            if promise.start_s >= end_s:
                break
            met += 1
        if not met:
            return self.free
        shadow = self._shadows.get(met)
        if shadow is None:
            shadow = self.free.copy()
            for promise in self.promises[:met]:
                shadow.take(promise.allocation, promise.spare)
            self._shadows[met] = shadow
        return shadow

    def earliest(
        self, demand: Demand, candidates: int, duration_s: int, closed_at: ClosedAt | None = None, fence: Fence = OPEN,
        ignored: Container[int] = (),
    ) -> tuple[int, Allocation, Free] | None:  # fmt: skip
        """When and where the demand fits first, and what is free then; None where it never does. `closed_at` has the
        candidates that are out of the question at a moment; `ignored` are the ids of suspended jobs that it does
        not wait for."""
        chances = self.chances(demand, candidates, duration_s, closed_at or _nothing, fence, ignored)
        for moment, open_, then, window in chances:
            if (allocation := fence.place(demand, window, open_, moment, moment + duration_s)) is not None:
                return moment, allocation, then
        return None

    def chances(
        self, demand: Demand, candidates: int, duration_s: int, closed_at: ClosedAt = _nothing, fence: Fence = OPEN,
        ignored: Container[int] = (),
    ) -> Iterator[tuple[int, int, Free, Free]]:  # fmt: skip
        """The moments at which it may fit: with the open candidates, what is free then, and what stays so."""
        releases = self._release_times()
        free, passed = self._first_fit(demand, candidates, closed_at, ignored)
        room: AllCores | None = None
        for moment in self._probes(releases.moments, passed, fence):
            before, passed = passed, bisect_right(releases.moments, moment)
            releases.give(free, before, passed, ignored)
            if room is not None:
                room.note(free, (each for at_s in releases.moments[before:passed] for each in releases.at(at_s)))
            met = [each for each in self.promises if each.start_s < moment + duration_s and each.end_s > moment]
            if met and demand.most_on_a_core == 1:
                room = room or AllCores(free, candidates)
                if room.count_but(each.bits for each in met) * free.layout.most_threads < demand.cpus:
                    continue
            open_ = candidates & ~closed_at(moment)
            if not self._is_too_full(demand, free, open_, moment):
                yield moment, open_, *_window(free, met, moment)

    def _probes(self, moments: list[int], passed: int, fence: Fence) -> Iterator[int]:
        """The last moment that has passed, which mostly will do; then later ones at which something is given up."""
        yield (first_s := moments[passed - 1] if passed else self.now_s)
        probes = [first_s, *moments[bisect_right(moments, first_s) :]]
        for end_s in (promise.end_s for promise in self.promises if promise.end_s > first_s):
            if probes[(place := bisect_right(probes, end_s)) - 1] != end_s:
                probes.insert(place, end_s)
        if len(probes) > MOST_PROBES:
            step = -(-len(probes) // MOST_PROBES)
            probes = [*probes[:MOST_PROBES], *probes[MOST_PROBES::step], probes[-1]]
        if fence.others:
            probes = sorted({*probes, *(end_s for each in (first_s, probes[-1]) for _, end_s in fence.windows(each))})
        yield from probes[1:]

    def _first_fit(
        self, demand: Demand, candidates: int, closed_at: ClosedAt, ignored: Container[int]
    ) -> tuple[Free, int]:
        """What is free when the demand fits first, promises aside, and how many moments of release have passed then."""
        releases = self._release_times()
        free, moments = self.free.copy(), releases.moments
        if not moments or fits(demand, free, candidates & ~closed_at(self.now_s)):
            return free, 0
        low, high = 1, len(moments)
        while low < high:
            middle = min((low + high) // 2, 2 * low + 16)  # mostly it is among the first
            probe = free.copy()
            releases.give(probe, low - 1, middle, ignored)
            if fits(demand, probe, candidates & ~closed_at(moments[middle - 1])):
                high = middle
            else:
                free, low = probe, middle + 1
        releases.give(free, low - 1, low, ignored)
        return free, low

    def _is_too_full(self, demand: Demand, free: Free, candidates: int, moment: int) -> bool:
        """Whether, of the cores free at the moment, promises then in force leave too few: a bound, cheap to have."""
        if demand.most_on_a_core > 1:
            return False
        under_way = [promise for promise in self.promises if promise.start_s <= moment < promise.end_s]
        promised = sum([promise.cores for promise in under_way if not promise.nodes & ~candidates])
        left = free.cores_in(candidates & free.usable) - promised
        return left * free.layout.most_threads < demand.cpus

    def _release_times(self) -> Releases:
        if self._releases is None:
            self._releases = Releases(self._cluster, self.holders, self.now_s, self.soon_s)
            for end_s, allocation in self._started:
                self._releases.add(end_s, allocation)
        return self._releases


def _window(free: Free, met: list[Promise], start_s: int) -> tuple[Free, Free]:
    """What the promises that a run meets leave at its start, and what they leave all the time until its end."""
    if not met:
        return free, free
    then = free.copy()
    for promise in (each for each in met if each.start_s <= start_s):
        then.take(promise.allocation)
    window = then.copy()
    for promise in (each for each in met if each.start_s > start_s):
        window.take(promise.allocation, promise.spare)
    return then, window
