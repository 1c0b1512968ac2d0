"""Free resources over time: those free now, those that jobs will release, and backfill reservations.

Job ends free resources (`expected_ends`). A job may not use the cores, memory or GRES of a backfill reservation that
its run overlaps. A `Timeline` is cheap to create and to fill with reservations: the work is done by the queries, for
the nodes that they concern, and is reused by later timelines with the same active job index (`availability`).
"""

from collections.abc import Container, Iterable, Iterator
from operator import attrgetter

from flurm.core.policy.active_job_index import ActiveJobIndex
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Allocation, Job, NodeShare
from flurm.core.records.record import UNLIMITED
from flurm.core.select.gres_select import available_devices, has_all
from flurm.core.select.node_share import NodeAvailability, select_share
from flurm.core.select.placement import Demand, FreeResources
from flurm.core.select.topology_block import union
from flurm.sched.availability.earliest_start import ClosedAt, Start, StartSearch, need_of
from flurm.sched.availability.immediate_fit import ImmediateFit
from flurm.sched.availability.node_profile import NEVER_S, BackfillReservation
from flurm.sched.availability.profiles import Profiles
from flurm.sched.block_use import BlockUse
from flurm.sched.expected_ends import is_suspended, is_waiting_to_resume, release_of
from flurm.sched.reservations import UNCONSTRAINED, ReservationConstraints

__all__ = ["YEAR_S", "BackfillReservation", "ClosedAt", "Start", "Timeline", "has_unlimited_time"]

YEAR_S = 365 * 24 * 3600
"""The assumed duration of a job without a time limit."""


def has_unlimited_time(job: Job) -> bool:
    """Return whether a started job has no time limit, so its end time is only the one-year placeholder."""
    return job.time_limit_min == UNLIMITED and job.end_s >= job.start_s + YEAR_S


def _no_closed_nodes(_: int) -> int:
    """Return an empty node mask for any time."""
    return 0


class Timeline:
    """A scheduling cycle's view of current and future free resources; it allocates from `free`."""

    def __init__(
        self,
        cluster: Cluster,
        now_s: int,
        free: FreeResources,
        active_jobs: ActiveJobIndex | None = None,
        soon_s: int | None = None,
    ) -> None:
        """Start from the resources in `free`, which is modified in place, with no backfill reservations.

        The cores of suspended jobs that will resume automatically are blocked. `active_jobs` is built if not given.
        """
        self.now_s = now_s
        self.soon_s = (now_s // 60 + 1) * 60 if soon_s is None else soon_s
        """The time at which overdue jobs are assumed to end, by default the next full minute."""
        self.free = free
        self._tracking_copies: list[FreeResources] = []
        self.taken: dict[int, int] = {}
        """The cores allocated in this cycle, by node index."""
        self.contested: set[int] = set()
        """Nodes on which cores are reserved for suspended jobs."""
        self.active_jobs = active_jobs or ActiveJobIndex(cluster)
        for job in filter(is_waiting_to_resume, self.active_jobs.group_by(is_suspended).get(True, {}).values()):
            for share in job.allocation.shares if job.allocation else ():
                free.block_cores(share.node, share.cores)
                self.contested.add(share.node)
        self._profiles = Profiles(cluster, now_s, self.soon_s, free, self.active_jobs)
        self._immediate = ImmediateFit(self._profiles)
        self.blocks = BlockUse(cluster, self.active_jobs, now_s, self.soon_s)

    @property
    def reservations(self) -> list[BackfillReservation]:
        """The backfill reservations in order of their start."""
        return sorted(self._profiles.reservations, key=attrgetter("start_s"))

    def prepare_next_cycle(self, source: FreeResources) -> None:
        """Have `source`, from which each cycle copies its free resources, cache the GRES masks that this one used."""
        source.prepare_gres(self._immediate.gres_needs)

    def tracking_copy(self, source: FreeResources | None = None) -> FreeResources:
        """Return a copy of the free resources from which all later job starts are also deducted."""
        self._tracking_copies.append((source or self.free).copy())
        return self._tracking_copies[-1]

    def nodes_reserved_before(self, end_s: int) -> int:
        """Return the mask of nodes with a backfill reservation that starts before `end_s`."""
        return self._immediate.reserved_before(end_s)

    def closed_blocks(self, demand: Demand, start_s: int, duration_s: int) -> int:
        """Return the mask of the nodes that exclusive base blocks, its own or those of others, close to a run."""
        closed = self.blocks.closed_at(topology := demand.exclusive_in, start_s)
        if topology is None:
            return closed
        end_s = start_s + duration_s
        reserved = (each.nodes for each in self._profiles.reservations if each.start_s < end_s and start_s < each.end_s)
        return closed | self.blocks.widen(topology, union(reserved))

    def start(self, allocation: Allocation, duration_s: int) -> None:
        """Deduct the allocation of a job that starts now, and schedule its release."""
        self.free.take(allocation)
        for share in allocation.shares:
            self.taken[share.node] = self.taken.get(share.node, 0) | share.cores
        for view in self._tracking_copies:
            view.take(allocation)
        self._immediate.take(allocation)
        self.blocks.start(allocation, self.now_s + duration_s)
        self._profiles.add_start(allocation, self.now_s + duration_s)

    def reserve(self, job_id: int, start_s: int, duration_s: int, allocation: Allocation) -> BackfillReservation:
        """Add and return a backfill reservation that sets `allocation` aside for a pending job from `start_s`."""
        if allocation.exclusive_in is not None:
            nodes, cores = bit_indexes(self.blocks.footprint(allocation)), self.free.layout.all_cores
            allocation = allocation.with_(shares=tuple(NodeShare(node, cores[node]) for node in nodes))
        # Reserve the cores exclusively: until the start, they may belong to a job that does not share.
        reservation = self._new_reservation(job_id, start_s, duration_s, allocation.with_(shared_in=None))
        self.restore([reservation])
        return reservation

    def _new_reservation(self, job_id: int, start_s: int, duration_s: int, held: Allocation) -> BackfillReservation:
        end_s, all_cores = start_s + duration_s, self.free.layout.all_cores
        parts = [(share.node, (start_s, release_of(held, share, end_s, held.counted_in))) for share in held.shares]
        full_nodes = sum([1 << node for node, (_, release) in parts if not all_cores[node] & ~release.cores])
        return BackfillReservation(start_s, end_s, job_id, held, held.node_mask, full_nodes, tuple(parts))

    def _from_now(self, item: BackfillReservation) -> BackfillReservation:
        """Return a reservation, moved to the present if its start has passed."""
        if item.start_s >= self.now_s:
            return item
        return self._new_reservation(item.job_id, self.now_s, item.end_s - item.start_s, item.allocation)

    def restore(self, reservations: Iterable[BackfillReservation]) -> None:
        """Add reservations of an earlier cycle. They may overlap anything. One whose start has passed starts now."""
        self._profiles.reservations.extend(map(self._from_now, reservations))

    def cancel(self, reservations: Iterable[BackfillReservation]) -> None:
        """Remove reservations. Those that were never added are ignored."""
        cancelled: dict[int, list[BackfillReservation]] = {}
        for item in reservations:
            cancelled.setdefault(item.job_id, []).append(self._from_now(item))
        if cancelled:
            kept = [item for item in self._profiles.reservations if item not in cancelled.get(item.job_id, ())]
            self._profiles.replace_reservations(kept)
            self._immediate = ImmediateFit(self._profiles)

    def is_available(self, reservation: BackfillReservation, ignored: Container[int] = ()) -> bool:
        """Return whether a reservation's nodes are usable and its resources are free throughout its interval.

        `ignored` contains the IDs of suspended jobs that need not be waited for.
        """
        if reservation.nodes & (~self.free.usable | self.blocks.closed_at(None, reservation.start_s)):
            return False
        self._profiles.prepare(ignored or ())
        start_s, duration_s = max(reservation.start_s, self.now_s), reservation.end_s - reservation.start_s
        for node, (_, held) in reservation.by_node:
            profile = self._profiles.get(node)
            (cores, memory_mib, grants), _ = profile.window(start_s, duration_s)
            if held.cores & self.free.layout.all_cores[node] & ~cores or held.memory_mib > memory_mib:
                return False
            if held.gres and not has_all(available_devices(profile.devices, grants, profile.held_gres), held.gres):
                return False
        return True

    def reserve_planned_nodes(self, job: Job, demand: Demand, duration_s: int, nodes: int) -> None:
        """Reconstruct, on the nodes in a mask, the reservation behind a pending job's expected start.

        The record names only the planned nodes, so the job is assumed to take an equal share of each, as soon after its
        expected start as that is free. It takes the whole node if no such share can be selected.
        """
        layout, count = self.free.layout, job.planned_nodes.bit_count()
        cpus = max(demand.min_node_cpus, -(-demand.cpus // (count * demand.task_cpus)) * demand.task_cpus)
        gres_counts = [-(-request.per_job // count) if request.is_job_level else 0 for request in demand.gres]
        need, planned_s = need_of(demand, layout, job.planned_nodes), max(job.start_s, self.now_s)
        shares: dict[int, list[NodeShare]] = {}
        self._profiles.prepare()
        for node in bit_indexes(job.planned_nodes & nodes):
            start_s, share = planned_s, None
            if need[0] < layout.all_cores[node].bit_count():
                profile = self._profiles.get(node)
                if (free_s := profile.next_start_s(need, planned_s, duration_s)) < NEVER_S:
                    start_s, (cores, memory_mib, grants) = free_s, profile.window(free_s, duration_s)[0]
                    devices = available_devices(profile.devices, grants, profile.held_gres)
                    free = NodeAvailability(layout.nodes[node], cores, memory_mib, devices)
                    share = select_share(demand, free, cpus, gres_counts)
            shares.setdefault(start_s, []).append(share or NodeShare(node, layout.all_cores[node]))
        counted_in = demand.quota.partition if demand.quota else None
        for start_s, group in shares.items():
            self.reserve(job.id, start_s, duration_s, Allocation(tuple(group), counted_in=counted_in))

    def may_fit_now(self, demand: Demand, candidates: int, duration_s: int) -> int:
        """Return the mask of the candidates that meet a demand's per-node minimums now and delay no reservation.

        The result is 0 if they are clearly too few. A job cannot start on any other node.
        """
        return self._immediate.viable_nodes(demand, candidates, duration_s)

    def free_for(self, duration_s: int, nodes: int = -1) -> FreeResources:
        """Return the resources that a job starting now can use without delaying a backfill reservation.

        The result is right only on the nodes in the mask `nodes`, and must not be modified.
        """
        return self._immediate.free_for(duration_s, nodes)

    def earliest_start(
        self,
        demand: Demand,
        candidates: int,
        duration_s: int,
        closed_at: ClosedAt | None = None,
        constraints: ReservationConstraints = UNCONSTRAINED,
        ignored: Container[int] = (),
        not_before_s: int = 0,
        not_after_s: int | None = None,
        prefer_busy: bool = False,
    ) -> Start | None:
        """Return (start time, allocation, resources free on its nodes) for the earliest fit in the bounds, or None.

        `closed_at` gives the nodes that are unavailable at a time. `ignored` contains the IDs of suspended jobs that
        need not be waited for. With `prefer_busy`, nodes that are in use now are chosen if they suffice at that time.
        """
        self._profiles.prepare(ignored or ())
        closed_at = closed_at or _no_closed_nodes
        search = self._search(demand, candidates, duration_s, closed_at, constraints, prefer_busy)
        return search.find(max(self.now_s, not_before_s), NEVER_S if not_after_s is None else not_after_s + 1)

    def _search(
        self,
        demand: Demand,
        candidates: int,
        duration_s: int,
        closed_at: ClosedAt,
        constraints: ReservationConstraints,
        prefer_busy: bool = False,
    ) -> StartSearch:
        """Set up the search for a start, with the restrictions of exclusive blocks if there are any."""
        if not self.blocks.restricts(demand.exclusive_in):
            return StartSearch(self._profiles, demand, candidates, duration_s, closed_at, constraints, prefer_busy)

        def all_closed_at(time_s: int) -> int:
            """Return the mask of the nodes that the caller or exclusive blocks rule out at this time."""
            return closed_at(time_s) | self.closed_blocks(demand, time_s, duration_s)

        openings_s = self.blocks.opening_times_s(demand.exclusive_in)
        openings_s += [each.end_s for each in self._profiles.reservations if demand.exclusive_in]
        return StartSearch(
            self._profiles, demand, candidates, duration_s, all_closed_at, constraints, prefer_busy, openings_s
        )

    def candidate_starts(
        self,
        demand: Demand,
        candidates: int,
        duration_s: int,
        closed_at: ClosedAt = _no_closed_nodes,
        constraints: ReservationConstraints = UNCONSTRAINED,
        ignored: Container[int] = (),
        not_before_s: int = 0,
        other_nodes: int = -1,
    ) -> Iterator[tuple[int, FreeResources]]:
        """Yield start times to try for a heterogeneous job, from the earliest start of one of its components.

        Each item is (time, free resources). The resources are those free for the whole run on `candidates` and on
        `other_nodes`, the mask of the nodes that the other components may use.
        """
        self._profiles.prepare(ignored or ())
        search = self._search(demand, candidates, duration_s, closed_at, constraints)
        if first := search.find(max(self.now_s, not_before_s), NEVER_S):
            nodes = (candidates | other_nodes) & self.free.usable
            for time_s in search.probe_times(first[0], NEVER_S, nodes):
                yield time_s, search.window.at(time_s, nodes)
