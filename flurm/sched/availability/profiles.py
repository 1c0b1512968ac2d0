"""The profiles of all nodes, built on demand and reused across scheduling cycles.

Each cycle has its own `Profiles`, but few nodes differ from one cycle to the next. The profiles therefore live in a
`_ProfileCache` that is attached to the active job index. A cycle that needs the cache first compares its inputs with
those of the previous user, and discards the entries of the nodes that differ.

The cache also indexes free slots: for a class of similar needs, the intervals in which a node meets the smallest of
them, sorted by start. A search reads these in order and never visits the nodes that become free too late. Their
profiles are not even built, because a full node cannot become free before its first job ends.
"""

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Iterator
from itertools import chain, compress, count, islice
from operator import is_not, ne

from flurm.core.policy.active_job_index import ActiveJobIndex
from flurm.core.policy.quotas import PREEMPTIBLE_QOS
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Allocation
from flurm.core.records.nodes import Node
from flurm.core.select.free_resources import FreeResources, mask_of
from flurm.core.select.gres_request import GresRequest
from flurm.core.select.partition_cpu_limits import quota_of
from flurm.sched.availability.node_profile import (
    NEVER_S,
    BackfillReservation,
    Need,
    NodeProfile,
    NodeReservation,
    Sharing,
)
from flurm.sched.expected_ends import Release, release_of, running_releases, suspended_releases

MAX_UNINDEXED_NODES = 16
"""A search among this few nodes visits them all, which is faster than skipping the slots of the other nodes."""
MAX_SLOT_INDEXES = 32
"""The number of classes of needs whose free slots are kept. The least recently used one is dropped."""
INDEX_BATCH_NODES = 32
"""A search indexes deferred nodes in batches of this size, as it reaches them."""

Slot = tuple[int, int, int]
"""The start, the end and the node index of an interval with free resources."""


class _SlotIndex:
    """The free slots for one class of needs. Those of the nodes in the mask `stale` are out of date."""

    def __init__(self, node_count: int) -> None:
        self.slots: list[Slot] = []
        self.stale = -1
        self.unseen = -1
        """The mask of the nodes that no search has asked for yet."""
        self.deferred: list[tuple[int, int]] = []
        """Sorted (lower bound of the first slot, node) for the nodes whose first indexing was put off."""
        self._by_node: list[tuple[Slot, ...]] = [()] * node_count

    def replace(self, node: int, slots: tuple[Slot, ...]) -> None:
        """Replace the slots of one node."""
        if slots != self._by_node[node]:
            for slot in self._by_node[node]:
                del self.slots[bisect_left(self.slots, slot)]
            for slot in slots:
                insort(self.slots, slot)
            self._by_node[node] = slots

    def starting_in(self, from_s: int, stop_s: int) -> Iterable[Slot]:
        """Return the slots that start from `from_s` and before `stop_s`."""
        return islice(self.slots, bisect_left(self.slots, (from_s,)), bisect_left(self.slots, (stop_s,)))


class _ReservationsByNode:
    """The parts of a list of backfill reservations, by node. Successive cycles have mostly the same list."""

    def __init__(self) -> None:
        self.parts: dict[int, list[NodeReservation]] = defaultdict(list)
        self._listed: list[BackfillReservation] = []

    def follow(self, reservations: list[BackfillReservation], *, is_extension: bool) -> None:
        """Take over a list. `is_extension` promises that it begins with the previous one."""
        listed, parts = self._listed, self.parts
        if not is_extension:
            common = next(compress(count(), map(ne, listed, reservations)), min(len(listed), len(reservations)))
            if 2 * common < len(listed):
                listed.clear()
                parts.clear()
            while len(listed) > common:
                for node, _ in listed.pop().by_node:
                    parts[node].pop()
        added = reservations[len(listed) :]
        for reservation in added:
            for node, part in reservation.by_node:
                parts[node].append(part)
        listed += added


class _ProfileCache:
    """Profiles and free slots, with the inputs from which they were derived."""

    def __init__(self, nodes: tuple[Node, ...], limited: set[str], soon_s: int, yielding_qos: tuple[str, ...]) -> None:
        self.nodes, self.limited, self.soon_s, self.yielding_qos = nodes, limited, soon_s, yielding_qos
        self.user: object = None
        self.extra_releases: dict[int, list[Release]] = {}
        """The releases of suspended jobs and of jobs started in the current cycle."""
        self.unreserved: dict[Sharing, dict[int, NodeProfile]] = defaultdict(dict)
        self.reserved: dict[Sharing, dict[int, NodeProfile]] = defaultdict(dict)
        self.slot_indexes: dict[tuple[Need, Sharing], _SlotIndex] = {}
        self.by_node = _ReservationsByNode()
        self.indexed: dict[int, BackfillReservation] = {}
        """The reservations that the slot indexes reflect, by `id`."""

    def update(
        self, nodes: tuple[Node, ...], soon_s: int, extra_releases: dict[int, list[Release]], changed: set[int]
    ) -> None:
        """Take over new inputs. `changed` holds the indexes of the nodes whose jobs have changed."""
        if nodes is not self.nodes:
            changed.update(compress(count(), map(is_not, nodes, self.nodes)))
        if soon_s != self.soon_s:
            overdue_s = max(soon_s, self.soon_s)
            for profiles in self.unreserved.values():
                changed.update(node for node, profile in profiles.items() if profile.times_s[1] <= overdue_s)
        before = self.extra_releases
        changed.update(node for node in {*before, *extra_releases} if before.get(node) != extra_releases.get(node))
        self.nodes, self.soon_s, self.extra_releases = nodes, soon_s, extra_releases
        self.discard(changed)

    def discard(self, nodes: set[int]) -> None:
        """Discard everything that is cached about these nodes."""
        for profiles in (*self.unreserved.values(), *self.reserved.values()):
            for node in nodes:
                profiles.pop(node, None)
        self.invalidate_slots(mask_of(nodes))

    def invalidate_slots(self, nodes: int) -> None:
        """Mark the slots of the nodes in a mask as out of date."""
        for index in self.slot_indexes.values() if nodes else ():
            index.stale |= nodes


class Profiles:
    """The node profiles of one scheduling cycle. Call `prepare` before each series of queries."""

    def __init__(self, cluster: Cluster, now_s: int, soon_s: int, free: FreeResources, jobs: ActiveJobIndex) -> None:
        """Start with no reservations. Overdue jobs are taken to end at `soon_s`."""
        self.free, self.now_s = free, now_s
        self.reservations: list[BackfillReservation] = []
        """The backfill reservations in the order of their addition. The owner may append to the list."""
        self._cluster, self._soon_s, self._jobs = cluster, soon_s, jobs
        self._started: list[tuple[Allocation, int]] = []
        self._is_by_node_current = False
        """Whether reservations have only been appended since the cache's `by_node` last followed them."""
        self._started_count = self._indexed_count = 0
        """How many of the starts and reservations have been processed."""
        self._token: tuple[Container[int]] | None = None
        """Identifies this object, and the ignored jobs, as the cache's user without a reference cycle."""
        self._cache: _ProfileCache

    def add_start(self, allocation: Allocation, end_s: int) -> None:
        """Record the end of a job that has just been deducted from `free`."""
        self._started.append((allocation, end_s))

    def replace_reservations(self, reservations: list[BackfillReservation]) -> None:
        """Replace all reservations."""
        self.reservations, self._is_by_node_current, self._indexed_count = reservations, False, 0

    def prepare(self, ignored: Container[int] = ()) -> None:
        """Catch up with all changes. `ignored` contains the IDs of suspended jobs that need not be waited for."""
        if self._token is None or self._cache.user is not self._token or self._token[0] != ignored:
            self._acquire_cache(ignored)
        elif self._started_count < len(self._started):
            self._cache.discard(self._add_started(self._cache.extra_releases))
        self._cache.by_node.follow(self.reservations, is_extension=self._is_by_node_current)
        self._is_by_node_current = True

    def _acquire_cache(self, ignored: Container[int]) -> None:
        nodes, cache = self.free.layout.nodes, self._jobs.node_cache
        limited = {name for name, partition in self._cluster.partitions.items() if quota_of(partition) is not None}
        yielding_qos = (PREEMPTIBLE_QOS,) if self._cluster.settings.fair_sharing else ()
        inputs = len(nodes), limited, yielding_qos
        if not isinstance(cache, _ProfileCache) or (len(cache.nodes), cache.limited, cache.yielding_qos) != inputs:
            cache = self._jobs.node_cache = _ProfileCache(nodes, limited, self._soon_s, yielding_qos)
        self._cache, self._started_count, self._indexed_count, self._is_by_node_current = cache, 0, 0, False
        cache.user = self._token = (ignored,)
        releases = suspended_releases(self._cluster, self._jobs, self.now_s, self._soon_s, limited, ignored)
        self._add_started(releases)
        cache.update(nodes, self._soon_s, releases, self._jobs.pop_changed_nodes())

    def _add_started(self, releases: dict[int, list[Release]]) -> set[int]:
        """Add the releases of newly started jobs, and return the indexes of their nodes."""
        nodes = set()
        for allocation, end_s in self._started[self._started_count :]:
            for share in allocation.shares:
                releases.setdefault(share.node, []).append(release_of(allocation, share, end_s, allocation.counted_in))
                nodes.add(share.node)
        self._started_count = len(self._started)
        return nodes

    def unreserved(self, node: int, sharing: Sharing = None) -> NodeProfile:
        """Return a node's profile without backfill reservations."""
        cache = self._cache
        if (profile := cache.unreserved[sharing].get(node)) is None:
            releases = running_releases(self._jobs, node, self._soon_s, cache.limited, cache.yielding_qos)
            releases += cache.extra_releases.get(node, ())
            profile = cache.unreserved[sharing][node] = NodeProfile.from_releases(self.free, node, releases, sharing)
        return profile

    def get(self, node: int, sharing: Sharing = None) -> NodeProfile:
        """Return a node's profile."""
        if not (wanted := self._cache.by_node.parts.get(node)):
            return self.unreserved(node, sharing)
        cached = self._cache.reserved[sharing]
        if (profile := cached.get(node)) is not None and profile.reservations == wanted:
            return profile
        if profile is None or profile.reservations != wanted[: len(profile.reservations)]:
            profile = self.unreserved(node, sharing)
        profile = cached[node] = profile.with_reservations(wanted[len(profile.reservations) :])
        return profile

    def slots(self, need: Need, sharing: Sharing, nodes: int, stop_s: int) -> Iterable[Slot]:
        """Return slots in order of their start that cover all times at which a node in the mask meets a need.

        Slots that start at or after `stop_s` are left out. The result may also have slots of other nodes.
        """
        if nodes.bit_count() <= MAX_UNINDEXED_NODES:
            return [(-NEVER_S, NEVER_S, node) for node in bit_indexes(nodes)]
        self._index_reservations()
        indexes, need = self._cache.slot_indexes, _class_of(need)
        cached = indexes.pop((need, sharing), None)
        index = indexes[need, sharing] = cached or _SlotIndex(len(self.free.cores))
        if len(indexes) > MAX_SLOT_INDEXES:
            del indexes[next(iter(indexes))]
        if (unseen := index.unseen & nodes) and sharing is None:
            index.deferred += [(self._lower_bound_s(node, need[0]), node) for node in bit_indexes(unseen)]
            index.deferred.sort()
            index.unseen, index.stale = index.unseen & ~unseen, index.stale & ~unseen
        # This includes deferred nodes that have changed, because their bounds may no longer hold.
        for node in bit_indexes(index.stale & nodes):
            index.replace(node, self.get(node, sharing).slots(need, node))
        index.stale &= ~nodes
        return chain.from_iterable(self._slot_batches(index, need, stop_s))

    def _slot_batches(self, index: _SlotIndex, need: Need, stop_s: int) -> Iterator[Iterable[Slot]]:
        """Yield the slots that no deferred node can precede, index the next batch of these nodes, and so on."""
        from_s, deferred = -NEVER_S, index.deferred
        while deferred and (until_s := deferred[0][0]) < stop_s:
            yield index.starting_in(from_s, until_s)
            for _, node in deferred[:INDEX_BATCH_NODES]:
                index.replace(node, self.get(node).slots(need, node))
            del deferred[:INDEX_BATCH_NODES]
            from_s = until_s
        yield index.starting_in(from_s, stop_s)

    def _lower_bound_s(self, node: int, cores: int) -> int:
        """Return a time before which a node lacks this many free cores, or -NEVER_S to have it indexed at once."""
        cache, jobs, first_s = self._cache, self._jobs.jobs, NEVER_S
        if node in cache.unreserved[None] or node in cache.extra_releases or self.free.core_counts[node] >= cores:
            return -NEVER_S
        for job_id in self._jobs.shares_on(node):
            if cache.yielding_qos and jobs[job_id].spec.qos in cache.yielding_qos:
                return -NEVER_S
            if (end_s := jobs[job_id].end_s) < first_s:
                first_s = end_s
        return first_s

    def _index_reservations(self) -> None:
        """Invalidate the slots of the nodes whose reservations have changed since the last search."""
        cache, changed, nodes = self._cache, self.reservations[self._indexed_count :], 0
        added = dict(zip(map(id, changed), changed, strict=True))
        if self._indexed_count:
            cache.indexed |= added
        else:
            changed = [added.get(key) or cache.indexed[key] for key in added.keys() ^ cache.indexed.keys()]
            cache.indexed = added
        for reservation in changed:
            nodes |= reservation.nodes
        cache.invalidate_slots(nodes)
        self._indexed_count = len(self.reservations)


def _class_of(need: Need) -> Need:
    """Round a need down, so that similar needs share a slot index."""
    cores, _, gres = need
    if gres:
        return 1, -NEVER_S, tuple((GresRequest(item.name, item.type), _round_down(amount)) for item, amount in gres)
    return _round_down(cores), -NEVER_S, ()


def _round_down(amount: int) -> int:
    """Round down to a power of two."""
    return 1 << amount.bit_length() >> 1


class RunWindow:
    """The resources that are free throughout a run of a given length, in the form that node selection takes."""

    def __init__(self, free: FreeResources, profile_of: Callable[[int], NodeProfile], duration_s: int) -> None:
        """Start from `free`, a copy of the resources that are free now, which is modified in place."""
        self._free, self._profile_of, self._duration_s = free, profile_of, duration_s
        self._valid_for: dict[int, range] = {}

    def at(self, start_s: int, nodes: int) -> FreeResources:
        """Return the resources for a start time. They are right only on `nodes`, and only until the next call."""
        free, valid_for = self._free, self._valid_for
        for node in bit_indexes(nodes):
            if start_s in valid_for.get(node, ()):
                continue
            profile = self._profile_of(node)
            (cores, memory, grants), until_s = profile.window(start_s, self._duration_s)
            valid_for[node] = range(start_s, until_s)
            free.set_node(node, cores, memory)
            if profile.devices:
                free.set_granted(node, grants)
            if profile.releases or profile.has_counted_reservation:
                self._load_core_uses(profile, node, start_s)
        return free

    def _load_core_uses(self, profile: NodeProfile, node: int, start_s: int) -> None:
        """Set a node's shared cores and the cores that count against the CPU limits of partitions."""
        free, end_s = self._free, start_s + self._duration_s
        profile.load_shared_cores(free.shared, node, start_s, end_s)
        free.quota_cores.clear(node)
        for held in profile.holders(start_s, end_s):
            if held.counted_in is not None:
                free.quota_cores.add(node, held.counted_in, held.cores & free.layout.all_cores[node])
