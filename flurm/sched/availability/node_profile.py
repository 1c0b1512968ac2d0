"""One node's free resources as a step function of time.

Job ends raise the function and backfill reservations lower it for an interval. A job needs the same cores and devices
for its whole run, so it can use the intersection of the steps that its run covers.
"""

from bisect import bisect_left, bisect_right
from dataclasses import dataclass
from functools import lru_cache
from operator import itemgetter
from typing import NamedTuple

from flurm.core.records.gres import Devices, Grants, sum_grants
from flurm.core.records.jobs import Allocation
from flurm.core.select.gres_request import GresRequest
from flurm.core.select.gres_select import free_count
from flurm.core.select.oversubscription import SharedCores
from flurm.core.select.placement import Demand, FreeResources
from flurm.sched.expected_ends import Release

NEVER_S = 1 << 59
"""A time after all others."""
_END = itemgetter(0)

Step = tuple[int, int, Grants]
"""The mask of free cores, the free memory in MiB, and the GRES in use."""
Sharing = tuple[str, int] | None
"""The partition and the jobs per core of a job that may oversubscribe cores."""
GresNeed = tuple[tuple[GresRequest, int], ...]
Need = tuple[int, int, GresNeed]
"""The number of cores, the memory in MiB and the GRES counts without which a node is of no use to a job."""
NodeReservation = tuple[int, Release]
"""The start of a backfill reservation, and what it holds on one node."""


class BackfillReservation(NamedTuple):
    """Resources set aside for a pending job from `start_s` to `end_s`. It is valid while the node layout is."""

    start_s: int
    end_s: int
    job_id: int
    allocation: Allocation
    nodes: int
    full_nodes: int
    """The mask of the nodes on which it takes all cores."""
    by_node: tuple[tuple[int, NodeReservation], ...]


def sharing_of(demand: Demand) -> Sharing:
    """Return how a demand may oversubscribe cores, or None if it may not."""
    return None if demand.shared_in is None else (demand.shared_in, demand.jobs_per_core)


@dataclass(slots=True, eq=False)
class NodeProfile:
    """A node's free resources over time. `steps[i]` applies from `times_s[i]` to `times_s[i + 1]`.

    The times begin with -NEVER_S and end with NEVER_S. A profile is not modified once it is built.
    """

    times_s: list[int]
    steps: list[Step]
    devices: Devices
    held_gres: Grants
    releases: list[Release]
    """The resources of the active jobs, if any of them shares cores or counts against a partition's CPU limits."""
    reservations: list[NodeReservation]
    has_counted_reservation: bool = False
    """Whether any reservation counts against a partition's CPU limits."""

    @classmethod
    def from_releases(cls, free: FreeResources, node: int, releases: list[Release], sharing: Sharing) -> NodeProfile:
        """Build a profile from what is free now. With `sharing`, cores that can be oversubscribed count as free."""
        releases.sort(key=_END)
        still_held, is_plain = [0], True
        for release in reversed(releases):
            still_held.append(still_held[-1] | release.cores)
            if release.shared_in or release.counted_in:
                is_plain = False
        record, all_cores = free.layout.nodes[node], free.layout.all_cores[node]
        memory, grants = free.memory[node], free.granted.get(node, ())
        cores = (free.cores[node] | still_held.pop()) & all_cores
        times_s, steps = [-NEVER_S], [(free.cores[node], memory, grants)]
        for end_s, _, memory_mib, gres, _, _ in releases:
            memory += memory_mib
            if gres:
                grants = _sum_grants(grants, gres)
            if end_s == times_s[-1]:
                steps.pop()
            else:
                times_s.append(end_s)
            steps.append((cores & ~still_held.pop(), memory, grants))
        times_s.append(NEVER_S)
        profile = cls(times_s, steps, record.devices, record.used_gres, [] if is_plain else releases, [])
        if sharing is not None and not is_plain:
            for index, (cores, memory, grants) in enumerate(steps):
                profile.load_shared_cores(shared := SharedCores(), node, times_s[index], NEVER_S)
                steps[index] = cores | shared.available_to(node, *sharing) & all_cores, memory, grants
        return profile

    def with_reservations(self, added: list[NodeReservation]) -> NodeProfile:
        """Return a profile from which further reservations are deducted. They may overlap anything."""
        times_s, steps, is_counted = self.times_s[:], self.steps[:], self.has_counted_reservation
        for start_s, (end_s, taken, memory_mib, gres, _, counted_in) in added:
            is_counted = is_counted or counted_in is not None
            for index in range(_split_at(times_s, steps, start_s), _split_at(times_s, steps, end_s)):
                cores, memory, grants = steps[index]
                steps[index] = cores & ~taken, memory - memory_mib, _sum_grants(grants + gres) if gres else grants
        return NodeProfile(
            times_s, steps, self.devices, self.held_gres, self.releases, self.reservations + added, is_counted
        )

    def window(self, start_s: int, duration_s: int) -> tuple[Step, int]:
        """Return what is free throughout a run, and the next start time for which that may differ."""
        times_s = self.times_s
        following = bisect_right(times_s, start_s)
        if not self.reservations:
            return self.steps[following - 1], times_s[following]
        stop = bisect_left(times_s, start_s + duration_s, following)
        cores, memory, grants = self.steps[following - 1]
        for step_cores, step_memory, step_grants in self.steps[following:stop]:
            cores &= step_cores
            memory = step_memory if step_memory < memory else memory
            if step_grants and step_grants is not grants:
                grants = _max_grants(grants, step_grants)
        if stop == len(self.steps):
            return (cores, memory, grants), times_s[following]
        return (cores, memory, grants), min(times_s[following], times_s[stop] - duration_s + 1)

    def next_start_s(self, need: Need, start_s: int, duration_s: int) -> int:
        """Return the first time from `start_s` at which a need is met throughout a run, or NEVER_S."""
        times_s, steps, (min_cores, min_memory, gres) = self.times_s, self.steps, need
        first = bisect_right(times_s, start_s) - 1
        while start_s < NEVER_S:
            # Scan backwards from the end of the run: a failure then rules out all starts up to the failing step.
            index = bisect_left(times_s, start_s + duration_s, first + 1) - 1 if self.reservations else first
            cores, _, grants = steps[index]
            while index >= first:
                step_cores, memory, step_grants = steps[index]
                cores &= step_cores
                if cores.bit_count() < min_cores or memory < min_memory:
                    break
                if gres and not self.has_gres(gres, grants := _max_grants(grants, step_grants)):
                    break
                index -= 1
            else:
                break
            first = index + 1
            start_s = times_s[first]
        return start_s

    def first_shortage(self, need: Need, start_s: int, end_s: int) -> tuple[int, Step] | None:
        """Return when a run first lacks what it needs and what is left for it then, or None if it lacks nothing."""
        times_s, steps, (min_cores, min_memory, gres) = self.times_s, self.steps, need
        index = bisect_right(times_s, start_s) - 1
        cores, _, grants = steps[index]
        while times_s[index] < end_s:
            step_cores, memory, step_grants = steps[index]
            cores &= step_cores
            if gres:
                grants = _max_grants(grants, step_grants)
            if cores.bit_count() < min_cores or memory < min_memory or (gres and not self.has_gres(gres, grants)):
                return times_s[index], (cores, memory, grants)
            index += 1
        return None

    def slots(self, need: Need, node: int) -> tuple[tuple[int, int, int], ...]:
        """Return (start, end, `node`) for each maximal interval in which every single step meets a need."""
        slots, since_s, (min_cores, min_memory, gres) = [], None, need
        for index, (cores, memory, grants) in enumerate(self.steps):
            if cores.bit_count() >= min_cores and memory >= min_memory and (not gres or self.has_gres(gres, grants)):
                if since_s is None:
                    since_s = self.times_s[index]
                    if not self.reservations:
                        break
            elif since_s is not None:
                slots.append((since_s, self.times_s[index], node))
                since_s = None
        return tuple(slots) if since_s is None else (*slots, (since_s, NEVER_S, node))

    def has_gres(self, need: GresNeed, grants: Grants) -> bool:
        """Return whether enough GRES is free while `grants` are in use."""
        for request, count in need:  # noqa: SIM110 (a generator would double the cost of this inner loop)
            if free_count(self.devices, grants, self.held_gres, request) < count:
                return False
        return True

    def holders(self, start_s: int, end_s: int) -> list[Release]:
        """Return the `releases` and reservations that hold resources at some time in an interval."""
        reserved = [held for from_s, held in self.reservations if from_s < end_s and held.end_s > start_s]
        return [held for held in self.releases if held.end_s > start_s] + reserved

    def load_shared_cores(self, shared: SharedCores, node: int, start_s: int, end_s: int) -> None:
        """Replace the node's entry in `shared` with the cores that may be oversubscribed throughout an interval."""
        shared.clear(node)
        exclusive = 0
        for held in self.holders(start_s, end_s) if self.releases else ():
            if held.shared_in is None:
                exclusive |= held.cores
            else:
                shared.add(node, held.shared_in, held.cores)
        shared.block(node, exclusive)


def _split_at(times_s: list[int], steps: list[Step], time_s: int) -> int:
    """Make a step begin at this time, and return its index."""
    index = bisect_left(times_s, time_s)
    if times_s[index] != time_s:
        times_s.insert(index, time_s)
        steps.insert(index, steps[index - 1])
    return index


_sum_grants = lru_cache(2048)(sum_grants)


@lru_cache(2048)
def _max_grants(first: Grants, second: Grants) -> Grants:
    """Return the larger amount of each device."""
    largest = {(grant.name, grant.index, grant.type, grant.owner): grant for grant in sorted(first + second)}
    return tuple(largest.values())
