"""The search for the earliest time at which a job fits.

Node selection is expensive, so a sweep over the free slots first finds the times at which enough nodes meet the job's
per-node minimums for its whole run. For most jobs, selection succeeds at the first such time.

The sweep does not know every constraint (switches, --contiguous, exclusive users and so on). If it proposes too many
unusable times, the search falls back to probing. Without backfill reservations resources only grow, so bisection gives
a lower bound. A bounded number of times from that bound on are then tried.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import cached_property
from heapq import heappop, heappush

from flurm.core.records.bits import bit_indexes
from flurm.core.records.jobs import Allocation
from flurm.core.select.exponential_search import first_sufficient
from flurm.core.select.free_resources import mask_of
from flurm.core.select.gres_select import free_count
from flurm.core.select.placement import Demand, FreeResources, NodeLayout, fits
from flurm.sched.availability.node_profile import NEVER_S, Need, NodeProfile, Step, sharing_of
from flurm.sched.availability.profiles import Profiles, RunWindow
from flurm.sched.reservations import ReservationConstraints

MAX_ATTEMPTS = 32
"""The search falls back to probing after this many failed selections, or periods between advance reservations."""
MAX_PROBES = 100
"""This many start times are probed consecutively. Up to as many more are sampled from the rest."""
ENOUGH_CHOICES = 32
"""A one-node job is placed as soon as this many nodes of equal weight are known to be free at the same time."""

ClosedAt = Callable[[int], int]
Start = tuple[int, Allocation, FreeResources]


def need_of(demand: Demand, layout: NodeLayout, candidates: int) -> Need:
    """Return what each node of a job must provide, even if its other nodes provide all that they can."""
    threads = min(demand.threads, layout.max_threads)
    cpus = max(demand.min_node_cpus, demand.cpus - (demand.max_nodes - 1) * layout.max_cores * threads)
    cores = layout.fewest_cores(candidates) if demand.whole_nodes else 1
    gres = []
    for request in demand.gres:
        needs_total = demand.max_nodes == 1 and request.is_job_level
        gres.append((request, request.per_job if needs_total else request.min_per_node(1, demand.sockets)))
    memory_mib = demand.memory_per_node_mib or demand.memory_per_cpu_mib * cpus
    return cores if demand.overrides_system_cores else max(cores, -(-cpus // threads)), memory_mib, tuple(gres)


class StartSearch:
    """One search for the start of a job on the nodes in the mask `candidates`."""

    def __init__(
        self,
        profiles: Profiles,
        demand: Demand,
        candidates: int,
        duration_s: int,
        closed_at: ClosedAt,
        constraints: ReservationConstraints,
        prefer_busy: bool = False,
        openings_s: Sequence[int] = (),
    ) -> None:
        """Set up the search. `profiles` must be prepared, and must not change while the search is in use.

        `openings_s` lists the times at which closed nodes may open although their own resources do not change.
        """
        self._openings_s = openings_s
        self._profiles, self._demand, self._duration_s = profiles, demand, duration_s
        self._closed_at, self._constraints, self._prefer_busy = closed_at, constraints, prefer_busy
        self._candidates, self._layout = candidates & profiles.free.usable, profiles.free.layout
        if demand.required.bit_count() >= demand.max_nodes:
            self._candidates &= demand.required
        self._need, self._sharing = need_of(demand, self._layout, self._candidates), sharing_of(demand)

    @cached_property
    def window(self) -> RunWindow:
        """The resources that are free throughout the job's run."""
        return RunWindow(self._profiles.free.copy(), self._profiles.get, self._duration_s)

    def find(self, from_s: int, stop_s: int) -> Start | None:
        """Return the earliest start from `from_s` and before `stop_s`, or None."""
        for node in bit_indexes(self._demand.required):
            from_s = self._profiles.get(node, self._sharing).next_start_s(self._need, from_s, self._duration_s)
        for attempt, (time_s, nodes) in enumerate(self._proposals(from_s, stop_s)):
            if attempt == MAX_ATTEMPTS:
                times_s = self.probe_times(self._first_unreserved_fit_s(time_s, stop_s), stop_s, self._candidates)
                return next(filter(None, (self._place(at_s, self._candidates) for at_s in times_s)), None)
            if nodes and (start := self._place(time_s, nodes)):
                return start
        return None

    def _place(self, time_s: int, nodes: int) -> Start | None:
        nodes &= ~self._closed_at(time_s) & ~self._reserved_in_advance(time_s)
        if not self._are_enough(nodes):
            return None
        free, choices = self.window.at(time_s, nodes), [nodes]
        if self._prefer_busy:
            free_now, all_cores = self._profiles.free.cores, self._layout.all_cores
            choices.insert(0, mask_of(node for node in bit_indexes(nodes) if free_now[node] != all_cores[node]))
        for choice in choices:
            if allocation := self._constraints.place(self._demand, free, choice, time_s, time_s + self._duration_s):
                return time_s, allocation, free
        return None

    def _are_enough(self, nodes: int) -> bool:
        return nodes.bit_count() >= self._demand.min_nodes and not self._demand.required & ~nodes

    def _reserved_in_advance(self, start_s: int) -> int:
        """Return the mask of the nodes that advance reservations close entirely to a run."""
        if not self._constraints.others:
            return 0
        nodes = 0
        for other in self._constraints.overlapping(start_s, start_s + self._duration_s):
            nodes |= 0 if other.cores else other.nodes
        return nodes

    def _proposals(self, from_s: int, stop_s: int) -> Iterator[tuple[int, int]]:
        """Yield promising (time, node mask) pairs, for one period between advance reservations after another."""
        while from_s < stop_s:
            until_s = min([stop_s, *(at_s for at_s in self._openings_s if at_s > from_s)])
            for start_s, end_s in self._constraints.next_windows(from_s):
                until_s = min([until_s, *(at_s for at_s in (start_s - self._duration_s + 1, end_s) if at_s > from_s)])
            if self._are_enough(nodes := self._candidates & ~self._reserved_in_advance(from_s)):
                yield from self._sweep(nodes, from_s, until_s)
            if (from_s := until_s) < stop_s:
                yield from_s, 0  # This counts as an attempt, because reservations may recur without end.

    def _sweep(self, nodes: int, from_s: int, stop_s: int) -> Iterator[tuple[int, int]]:
        """Yield each time at which the nodes that meet the minimums may have become sufficient, and their mask."""
        demand, capacities = self._demand, dict[int, int]()
        viable = total = 0
        time_s, is_promising, may_stop_early = from_s, False, self._has_no_preference(nodes)
        for event_s, node, cpus, has_grown in self._events(nodes, from_s, stop_s):
            has_choice = may_stop_early and len(capacities) >= ENOUGH_CHOICES
            if is_promising and (event_s > time_s or has_choice):
                if total >= demand.cpus and self._are_enough(viable) and self._meets_totals(capacities, time_s):
                    yield time_s, viable
                is_promising, may_stop_early = False, may_stop_early and not has_choice
            before = capacities.pop(node, 0)
            if cpus:
                capacities[node] = cpus
            if bool(cpus) != bool(before):
                viable ^= 1 << node
            time_s, total, is_promising = event_s, total + cpus - before, is_promising or has_grown

    def _events(self, nodes: int, from_s: int, stop_s: int) -> Iterator[tuple[int, int, int, bool]]:
        """Yield (time, node, most CPUs for the job, whether it may have gained resources) in order of time.

        An event for node -1 marks each advance of the time, so that the consumer can stop before further work is done.
        """
        duration_s, need, sharing, profile_of = self._duration_s, self._need, self._sharing, self._profiles.get
        slots, first_end_s = self._profiles.slots(need, sharing, nodes, stop_s), from_s + duration_s
        arrivals = (
            (start_s if start_s > from_s else from_s, node)
            for start_s, end_s, node in slots
            if end_s >= first_end_s and end_s - start_s >= duration_s and nodes >> node & 1
        )
        last = (stop_s, -1)
        arrival, queue, time_s = next(arrivals, last), [last], from_s
        seen: dict[
            int, tuple[NodeProfile, int]
        ] = {}  # By node: its profile, and the last start found to meet the need.
        while time_s < stop_s:
            if queue[0][0] == time_s:
                profile, met_s = seen[node := heappop(queue)[1]]
                if met_s != time_s and (next_s := profile.next_start_s(need, time_s, duration_s)) > time_s:
                    seen[node] = profile, next_s
                    yield time_s, node, 0, False
                else:
                    step, next_s = profile.window(time_s, duration_s)
                    cpus = self._max_cpus(node, profile, step, time_s)
                    yield time_s, node, cpus, cpus > 0 and (time_s == from_s or time_s in profile.times_s)
                heappush(queue, (next_s, node))
            elif arrival[0] == time_s:
                if (node := arrival[1]) not in seen:
                    profile = profile_of(node, sharing)
                    seen[node] = profile, (next_s := profile.next_start_s(need, time_s, duration_s))
                    heappush(queue, (next_s, node))
                arrival = next(arrivals, last)
            else:
                time_s = min(queue[0], arrival)[0]
                yield time_s, -1, 0, False

    def _has_no_preference(self, nodes: int) -> bool:
        """Return whether the job takes one node, and any of these is about as good as another."""
        demand = self._demand
        is_single = demand.max_nodes == 1 or (demand.target_nodes == 1 and demand.cpus <= demand.min_node_cpus)
        if not is_single or self._prefer_busy or demand.least_loaded or self._sharing or self._constraints.own:
            return False
        return any(not nodes & ~group for group in self._layout.by_weight)

    def _max_cpus(self, node: int, profile: NodeProfile, step: Step, time_s: int) -> int:
        """Return an upper bound for the CPUs that a node can give to the job."""
        demand, layout, (cores, memory, _) = self._demand, self._layout, step
        if demand.quota is not None:
            used = 0
            for held in profile.holders(time_s, time_s + self._duration_s):
                used |= held.cores if held.counted_in == demand.quota.partition else 0
            cores = demand.quota.allowed_cores(layout.nodes[node], cores, used & layout.all_cores[node])
        if (demand.whole_nodes or demand.boot_nodes >> node & 1) and cores != layout.all_cores[node]:
            return 0
        if demand.overrides_system_cores:
            cores |= layout.nodes[node].system_cores
        if demand.all_memory and memory < layout.all_memory[node]:
            return 0
        threads = min(demand.threads, layout.nodes[node].cpus_per_core) if layout.max_threads > 1 else 1
        cpus = min(cores.bit_count() * threads, demand.max_node_cpus)
        if demand.memory_per_cpu_mib:
            cpus = min(cpus, memory // demand.memory_per_cpu_mib)
        elif demand.proportional is not None:
            cpus = min(cpus, demand.proportional.max_cores(layout.nodes[node], memory) * threads)
        return cpus - cpus % demand.task_cpus if cpus >= demand.min_node_cpus else 0

    def _meets_totals(self, capacities: dict[int, int], time_s: int) -> bool:
        """Return whether the best nodes, as many as the job may use, have its total CPUs and GRES.

        All nodes together must be known to have the CPUs.
        """
        demand = self._demand
        if len(capacities) > demand.max_nodes and sum(sorted(capacities.values())[-demand.max_nodes :]) < demand.cpus:
            return False
        for request in demand.gres:
            if not request.is_job_level:
                continue
            counts = [
                free_count(profile.devices, profile.window(time_s, self._duration_s)[0][2], profile.held_gres, request)
                for profile in map(self._profiles.get, capacities)
            ]
            if sum(sorted(counts)[-demand.max_nodes :]) < request.per_job:
                return False
        return True

    def _first_unreserved_fit_s(self, from_s: int, stop_s: int) -> int:
        """Return the first time at which the job would fit if there were no reservations, or NEVER_S."""
        window = RunWindow(self._profiles.free.copy(), self._profiles.unreserved, self._duration_s)

        def attempt(time_s: int) -> int | None:
            """Return the time if the job fits then."""
            nodes = self._candidates & ~self._closed_at(time_s)
            return time_s if fits(self._demand, window.at(time_s, nodes), nodes) else None

        first_s = first_sufficient(self._step_times(from_s, stop_s, self._candidates), attempt)
        return NEVER_S if first_s is None else first_s

    def _step_times(self, from_s: int, stop_s: int, nodes: int) -> list[int]:
        """Return `from_s` and the later times before `stop_s` at which jobs or reservations end on these nodes."""
        times_s = {from_s, *self._openings_s}.union(
            *[self._profiles.unreserved(node).times_s for node in bit_indexes(nodes)]
        )
        times_s.update(item.end_s for item in self._profiles.reservations if item.nodes & nodes)
        return sorted(time_s for time_s in times_s if from_s <= time_s < stop_s)

    def probe_times(self, from_s: int, stop_s: int, nodes: int) -> list[int]:
        """Return a bounded number of start times to try: `from_s`, then ends of jobs and reservations."""
        probes = self._step_times(from_s, stop_s, nodes)
        if len(probes) > MAX_PROBES:
            probes = [*probes[:MAX_PROBES], *probes[MAX_PROBES :: -(-len(probes) // MAX_PROBES)], probes[-1]]
        ends_s = (end_s for time_s in probes[:1] + probes[-1:] for _, end_s in self._constraints.next_windows(time_s))
        return sorted({*probes, *(end_s for end_s in ends_s if end_s < stop_s)})
