"""The free cores, memory and GRES of all nodes, in a mutable structure that is cheap to copy.

The scheduler deducts what it allocates and adds what running jobs will release, so one instance describes one point in
time. Masks of the nodes with a minimum of free cores or memory are cached, so rejecting a job that fits nowhere takes
only a few integer operations.
"""

from collections.abc import Iterable
from copy import copy
from functools import lru_cache
from itertools import islice
from operator import attrgetter

from flurm.core.compat.dispatch import versioned
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import Devices, Grants, sum_grants
from flurm.core.records.jobs import Allocation
from flurm.core.records.nodes import Node
from flurm.core.select import gres_select
from flurm.core.select.gres_request import GresRequest
from flurm.core.select.oversubscription import SharedCores
from flurm.core.select.partition_cpu_limits import CpuQuota, held_allocation, quota_of
from flurm.core.select.topologies import as_switches, effective_topologies
from flurm.core.select.topology_block import hierarchies_of
from flurm.core.select.topology_tree import ResolvedSwitch, ResolvedTopology, find_islands, resolve_switches

MAX_MEMORY_MASKS, MAX_GRES_MASKS = 256, 64
"""The numbers of memory sizes and of GRES counts whose node masks are cached."""
_flipped_positions = lru_cache(512)(bit_indexes)


class FreeResources:
    """Free cores, memory and GRES by node index. `usable` is the mask of nodes that may start jobs."""

    __slots__ = (
        "_memory_planes",
        "_with_cores",
        "_with_gres",
        "_with_memory",
        "core_counts",
        "cores",
        "granted",
        "layout",
        "memory",
        "quota_cores",
        "shared",
        "usable",
    )  # fmt: skip

    def __init__(
        self,
        layout: NodeLayout,
        cores: list[int],
        memory: list[int],
        usable: int,
        shared: SharedCores | None = None,
        quota_cores: SharedCores | None = None,
    ) -> None:
        """Take over each node's free core mask and free MiB, by node index, with all GRES free.

        `usable` is the mask of nodes that may start jobs. `shared` tracks the used cores that may be oversubscribed,
        and `quota_cores` those that count against a partition's CPU limits.
        """
        self.layout = layout
        self.cores = cores
        self.memory = memory
        self.usable = usable
        self.shared = shared or SharedCores()
        self.quota_cores = quota_cores or SharedCores()
        """The cores in use by each partition that has CPU limits, whether or not others share them."""
        self.core_counts = [bits.bit_count() for bits in cores]
        self._with_cores = _threshold_masks(self.core_counts, layout.max_cores)
        self._memory_planes = _bit_planes(memory)
        self._with_memory: dict[int, int] = {}
        self.granted: dict[int, Grants] = {}
        self._with_gres: dict[tuple[object, ...], tuple[int, int]] = {}
        """By what a GRES request asks of a node: the masks of the nodes that have it and of those to check again."""

    @classmethod
    def from_cluster(cls, cluster: Cluster, layout: NodeLayout | None = None) -> FreeResources:
        """Compute a cluster's currently free resources. A given `layout` must come from the same state."""
        layout = layout or NodeLayout(cluster)
        nodes = layout.nodes
        cores = [_free_cores(node, total) for node, total in zip(nodes, layout.all_cores, strict=True)]
        memory = [total - node.used.memory_mib for node, total in zip(nodes, layout.all_memory, strict=True)]
        usable = mask_of([node.index for node in nodes if node.is_schedulable])
        free = cls(layout, cores, memory, usable, _oversubscribed_cores(cluster, nodes), _quota_cores(cluster))
        for node in [n for n in nodes if n.used_gres or n.gres or n.reported_gres]:
            free._load_gres(node)
        return free

    def updated(self, cluster: Cluster, names: list[str]) -> FreeResources | None:
        """Return a copy updated for the named changed nodes, or None if it must be rebuilt.

        That is the case if a node's hardware, features, weight or power state has changed.
        """
        nodes = [cluster.nodes[name] for name in names]
        if any(_NODE_TYPE(node) != _NODE_TYPE(self.layout.nodes[node.index]) for node in nodes):
            return None
        free = self.copy()
        layout = free.layout = self.layout.with_nodes(nodes)
        for node in nodes:
            index = node.index
            free.set_node(
                index, _free_cores(node, layout.all_cores[index]), layout.all_memory[index] - node.used.memory_mib
            )
            free.usable = free.usable & ~(1 << index) | node.is_schedulable << index
            free._load_gres(node)
        if self.shared or any(node.shared_cores for node in nodes):
            free.shared = _oversubscribed_cores(cluster, layout.nodes)
        free.quota_cores = _quota_cores(cluster)
        return free

    def _load_gres(self, node: Node) -> None:
        """Record a node's used GRES. All of it counts as used until the node has reported it correctly."""
        if node.gres or node.reported_gres:
            self.set_granted(node.index, ())
        self.granted.pop(node.index, None)
        if unavailable := node.unavailable_gres:
            self.granted[node.index] = unavailable
        if (node.gres or node.reported_gres) and not node.has_valid_gres:
            self.grant(node.index, tuple(device.grant(device.count) for device in node.devices))

    @classmethod
    def all_idle(cls, layout: NodeLayout, usable: int | None = None) -> FreeResources:
        """Return the resources of an idle cluster. All nodes are usable unless `usable` is given."""
        all_nodes = (1 << len(layout.nodes)) - 1
        return cls(layout, list(layout.all_cores), list(layout.all_memory), all_nodes if usable is None else usable)

    def copy(self) -> FreeResources:
        """Return an independent copy."""
        clone = FreeResources.__new__(FreeResources)
        clone.layout, clone.usable = self.layout, self.usable
        clone.cores, clone.memory, clone.core_counts = self.cores[:], self.memory[:], self.core_counts[:]
        clone._with_cores, clone._with_memory = self._with_cores[:], {}
        clone._memory_planes = self._memory_planes[:]
        clone.granted, clone._with_gres = self.granted.copy(), self._with_gres.copy()
        clone.shared = self.shared.copy() if self.shared else SharedCores()
        clone.quota_cores = self.quota_cores.copy() if self.quota_cores else SharedCores()
        return clone

    def with_shared_cores(self, partition: str, jobs_per_core: int) -> FreeResources:
        """Return the free resources plus the used cores that a job of this partition may oversubscribe."""
        if not self.shared:
            return self
        extended = self.copy()
        for node in self.shared.nodes:
            cores = self.shared.available_to(node, partition, jobs_per_core) & self.layout.all_cores[node]
            extended.set_node(node, self.cores[node] | cores, self.memory[node])
        return extended

    def within_quota(self, quota: CpuQuota, nodes: int) -> FreeResources:
        """Return a copy in which these nodes have only the cores that a partition's CPU limits allow."""
        limited = self.copy()
        for index in bit_indexes(nodes & self.usable):
            used = self.quota_cores.used_in(index, quota.partition)
            limited.set_node(
                index, quota.allowed_cores(self.layout.nodes[index], self.cores[index], used), self.memory[index]
            )
        return limited

    def block_cores(self, node: int, cores: int) -> None:
        """Make these cores of a node unavailable, even for oversubscription."""
        self.set_node(node, self.cores[node] & ~cores, self.memory[node])
        self.shared.block(node, cores)

    def without(self, closed: Iterable[tuple[int, int]]) -> FreeResources:
        """Return a copy with the given (node index, core mask) pairs blocked."""
        remaining = self.copy()
        for node, cores in closed:
            remaining.block_cores(node, cores)
        return remaining

    def take(self, allocation: Allocation) -> None:
        """Mark an allocation's resources as used. Taking a core twice has no further effect."""
        set_node, free, memory = self.set_node, self.cores, self.memory
        for share in allocation.shares:
            node = share.node
            remaining_mib = memory[node] - share.held.memory_mib
            set_node(node, 0 if allocation.whole_nodes else free[node] & ~share.cores, remaining_mib)
            if share.gres:
                self.grant(node, share.gres)
            if allocation.counted_in is not None:
                self.quota_cores.add(node, allocation.counted_in, share.cores)
        if allocation.shared_in is not None or self.shared:
            self._record_sharing(allocation)

    def _record_sharing(self, allocation: Allocation) -> None:
        """Record an allocation's cores as oversubscribable or as exclusive."""
        for share in allocation.shares:
            if allocation.shared_in is not None:
                self.shared.add(share.node, allocation.shared_in, share.cores)
            else:
                self.shared.block(share.node, share.cores)

    def release(self, allocation: Allocation) -> None:
        """Mark an allocation's resources as free again."""
        set_node, free, memory, shared_in = self.set_node, self.cores, self.memory, allocation.shared_in
        for share in allocation.shares:
            node = share.node
            cores = self.layout.all_cores[node] & (-1 if allocation.whole_nodes else share.cores)
            if share.gres:
                self.grant(node, (), share.gres)
            if allocation.counted_in is not None:
                self.quota_cores.remove(node, allocation.counted_in, cores)
            if shared_in is not None:
                cores = self.shared.remove(node, shared_in, cores)
            set_node(node, free[node] | cores, memory[node] + share.held.memory_mib)

    def grant(self, node: int, added: Grants, removed: Grants = ()) -> None:
        """Mark the `added` GRES of a node as used and the `removed` GRES as free."""
        self.set_granted(node, sum_grants(self.granted.get(node, ()) + added, removed))

    def set_granted(self, node: int, grants: Grants) -> None:
        """Set the GRES that is in use on a node."""
        self.granted[node] = grants
        for key, (mask, stale) in self._with_gres.items():
            self._with_gres[key] = mask, stale | 1 << node

    def devices_on(self, node: int) -> Devices:
        """Return the GRES that is available on a node."""
        record = self.layout.nodes[node]
        all_devices = record.devices
        return all_devices and gres_select.available_devices(all_devices, self.granted.get(node, ()), record.used_gres)

    def nodes_with_gres(self, request: GresRequest, count: int, among: int = -1) -> int:
        """Return the nodes of the mask `among` that have at least `count` free units of a requested GRES."""
        key = request.name, request.type, count, gres_select.share_unit(request), request.gpu_memory_mib, request.owner
        if key not in self._with_gres:
            capable = sum(
                type_mask
                for node, type_mask in self.layout.node_types
                if gres_select.free_count(node.devices, (), (), request) >= count
            )
            self._with_gres[key] = capable, capable & mask_of(self.granted)
        mask, stale = self._with_gres[key]
        if stale & among:
            for index in bit_indexes(stale & among):
                node = self.layout.nodes[index]
                free_count = gres_select.free_count(node.devices, self.granted.get(index, ()), node.used_gres, request)
                mask = mask & ~(1 << index) | (free_count >= count) << index
            self._with_gres[key] = mask, stale & ~among
        return mask & among

    def prepare_gres(self, requests: Iterable[tuple[GresRequest, int]]) -> None:
        """Compute `nodes_with_gres` for the first few requests and counts now, so that later copies need not."""
        if len(self._with_gres) > MAX_GRES_MASKS:
            self._with_gres.clear()
        for request, count in islice(requests, MAX_GRES_MASKS // 4):
            self.nodes_with_gres(request, count)

    def nodes_with_cores(self, count: int) -> int:
        """Return the mask of nodes with at least `count` free cores."""
        return self._with_cores[count] if count < len(self._with_cores) else 0

    def cores_in(self, mask: int) -> int:
        """Return the total number of free cores on the nodes in a mask."""
        if mask.bit_count() < len(self._with_cores) // 4:
            return sum(map(self.core_counts.__getitem__, bit_indexes(mask & self._with_cores[0])))
        return sum([(mask & level).bit_count() for level in self._with_cores[1:]])

    def nodes_with_memory(self, mib: int) -> int:
        """Return the mask of nodes with at least `mib` of free memory, which must be positive."""
        mask = self._with_memory.get(mib)
        if mask is None:
            # Compare all nodes at once, from the lowest bit up: a higher bit that differs overrides the lower ones.
            mask, rest = self._with_cores[0], mib
            for plane in self._memory_planes:
                mask = mask & plane if rest & 1 else mask | plane
                rest >>= 1
            if len(self._with_memory) >= MAX_MEMORY_MASKS:
                self._with_memory.clear()
            mask = self._with_memory[mib] = 0 if rest else mask
        return mask

    def set_node(self, index: int, cores: int, memory: int) -> None:
        """Set one node's free core mask and memory, and update the cached node masks."""
        bit = 1 << index
        self.cores[index] = cores
        count, before = cores.bit_count(), self.core_counts[index]
        if count != before:
            self.core_counts[index] = count
            masks = self._with_cores
            for threshold in range(count + 1, before + 1) if count < before else range(before + 1, count + 1):
                masks[threshold] ^= bit
        old_memory = self.memory[index]
        if memory != old_memory:
            self.memory[index] = memory
            self._with_memory.clear()
            planes, flipped = self._memory_planes, max(memory, 0) ^ max(old_memory, 0)
            while flipped >> len(planes):
                planes.append(0)
            for position in _flipped_positions(flipped):
                planes[position] ^= bit


class NodeLayout:
    """Node data that does not depend on jobs: index order, cores, types, topology and weight order.

    `node_types` pairs one node of each configuration with the mask of all identical nodes, so that a configuration
    check runs once per type instead of once per node.
    """

    __slots__ = (
        "_by_size",
        "_topologies",
        "all_cores",
        "all_memory",
        "by_weight",
        "hierarchies",
        "max_core_memory_mib",
        "max_cores",
        "max_threads",
        "node_types",
        "nodes",
        "owned",
        "type_of",
        "without_memory",
    )  # fmt: skip

    def __init__(self, cluster: Cluster) -> None:
        """Index the cluster's nodes, group identical ones, order them by weight and resolve the topology."""
        self.nodes: tuple[Node, ...] = tuple([cluster.nodes[name] for name in cluster.node_order])
        self.owned = mask_of([node.index for node in self.nodes if node.owner is not None])
        """The mask of the nodes that one user holds exclusively."""
        self._topologies = _resolve_topologies(cluster)
        self.hierarchies = hierarchies_of(cluster)
        members: dict[tuple[object, ...], list[int]] = {}
        for index, node in enumerate(self.nodes):
            members.setdefault(_NODE_TYPE(node), []).append(index)
        self.node_types = tuple([(self.nodes[indexes[0]], mask_of(indexes)) for indexes in members.values()])
        self.max_cores = max([node.cores for node, _ in self.node_types], default=0)
        self.max_core_memory_mib = max(
            [-(-node.job_memory_mib // max(1, node.job_cores.bit_count())) for node, _ in self.node_types], default=0
        )
        self.max_threads = max([node.cpus_per_core for node, _ in self.node_types], default=1)
        self.type_of = {index: kind for kind, indexes in enumerate(members.values()) for index in indexes}
        kinds = [self.type_of[index] for index in range(len(self.nodes))]
        self.all_cores = tuple(map([node.job_cores for node, _ in self.node_types].__getitem__, kinds))
        self.all_memory = tuple(map([node.job_memory_mib for node, _ in self.node_types].__getitem__, kinds))
        self.without_memory = sum([type_mask for node, type_mask in self.node_types if not node.job_memory_mib])
        self._by_size = sorted([(node.job_cores.bit_count(), type_mask) for node, type_mask in self.node_types])
        masks: dict[int, int] = {}
        for node, mask in self.node_types:
            weight = node.sleep << 32 | node.weight  # Nodes that need powering up sort last.
            masks[weight] = masks.get(weight, 0) | mask
        self.by_weight = tuple([masks[weight] for weight in sorted(masks)])

    def topology(self, name: str | None) -> ResolvedTopology:
        """Return the named topology, or the cluster's default for None or an unknown name."""
        return self._topologies.get(name) or self._topologies[None]

    def with_nodes(self, changed: list[Node]) -> NodeLayout:
        """Return a copy with newer records for nodes whose configuration and power state are unchanged."""
        clone, nodes = copy(self), list(self.nodes)
        for node in changed:
            nodes[node.index] = node
            clone.owned = clone.owned & ~(1 << node.index) | (node.owner is not None) << node.index
        clone.nodes, clone.node_types = (
            tuple(nodes),
            tuple([(nodes[first.index], type_mask) for first, type_mask in self.node_types]),
        )
        return clone

    def fewest_cores(self, mask: int) -> int:
        """Return the number of cores that the smallest node in a mask has for jobs, or 0 if the mask is empty."""
        for count, type_mask in self._by_size:
            if type_mask & mask:
                return count
        return 0

    def names_in(self, mask: int) -> list[str]:
        """Return the names of the nodes in a mask, in index order."""
        return [self.nodes[index].name for index in bit_indexes(mask)]


def _resolve_topologies(cluster: Cluster) -> dict[str | None, ResolvedTopology]:
    """Resolve the topologies in effect to node masks. The default one is also listed under None."""
    resolved: dict[str | None, ResolvedTopology] = {}
    for name, topology in effective_topologies(cluster).items():
        switches = resolve_switches(as_switches(topology), cluster.node_order) if topology.units else ()
        resolved[name] = ResolvedTopology(topology, switches, find_islands(confining_switches(cluster, switches)))
        resolved.setdefault(None, resolved[name])
    return resolved


@versioned
def confining_switches(cluster: Cluster, switches: tuple[ResolvedSwitch, ...]) -> tuple[ResolvedSwitch, ...]:
    """Return the switches that confine jobs: a job cannot span nodes that none of them connects."""
    return switches


def _free_cores(node: Node, all_cores: int) -> int:
    """Return the unused cores among `all_cores` as a mask, or 0 if a job holds the whole node."""
    return 0 if node.exclusive_job else all_cores & ~node.used_cores


def _oversubscribed_cores(cluster: Cluster, nodes: tuple[Node, ...]) -> SharedCores:
    """Return the cores held by jobs that allow oversubscription, except those already released."""
    ids = {job_id for node in nodes if node.shared_cores for job_id in node.jobs}
    return SharedCores(
        [held for job_id in sorted(ids) if (held := held_allocation(cluster, cluster.jobs[job_id])) is not None]
    )


def _quota_cores(cluster: Cluster) -> SharedCores:
    """Return the cores held by jobs in partitions that have CPU limits."""
    limited = {name for name, partition in cluster.partitions.items() if quota_of(partition) is not None}
    usage = SharedCores()
    for job in map(cluster.jobs.__getitem__, cluster.active if limited else ()):
        if job.partition in limited and (held := held_allocation(cluster, job)) is not None:
            for share in held.shares:
                usage.add(share.node, held.counted_in or "", share.cores)
    return usage


def mask_of(indexes: Iterable[int]) -> int:
    """Return the mask with these bits set."""
    digits = bytearray()
    for index in indexes:
        byte = index >> 3
        if byte >= len(digits):
            digits.extend(bytes(byte + 1 - len(digits)))
        digits[byte] |= 1 << (index & 7)
    return int.from_bytes(digits, "little")


_NODE_TYPE = attrgetter(
    "cpus", "boards", "sockets", "cores_per_socket", "threads_per_core", "real_memory_mib", "tmp_disk_mib", "weight",
    "features", "active_features", "gres", "reported_gres", "system_cores", "system_memory_mib", "sleep",
    "lacks_supervision", "image_support",
)  # fmt: skip


def _bit_planes(amounts: list[int]) -> list[int]:
    """Return, for each bit position, the mask of indexes whose amount has that bit. Negative amounts count as 0."""
    width = max([1, *amounts]).bit_length()
    binary = {amount: f"{max(amount, 0):0{width}b}" for amount in set(amounts)}
    digits = "".join(map(binary.__getitem__, reversed(amounts)))
    return [int(digits[width - 1 - position :: width] or "0", 2) for position in range(width)]


def _threshold_masks(counts: list[int], highest: int) -> list[int]:
    """Return, for each n from 0 to `highest`, the mask of indexes whose count is at least n."""
    digits = [bytearray(b"0" * len(counts)) for _ in range(highest + 1)]
    last = len(counts) - 1
    for index, count in enumerate(counts):
        digits[count][last - index] = 49
    masks, mask = [], 0
    for row in reversed(digits):
        mask |= int(row or b"0", 2)
        masks.append(mask)
    masks.reverse()
    return masks
