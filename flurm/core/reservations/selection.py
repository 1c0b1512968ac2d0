"""Select the nodes, cores and devices of a reservation, avoiding other reservations and running jobs."""

from collections.abc import Iterator

from flurm.core.records.bits import as_mask, bit_indexes, lowest_bits
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.gres import GPU
from flurm.core.records.jobs import NodeShare
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.records.reservations import Reservation
from flurm.core.reservations.access import (
    jobs_in_reservation,
    reservation_gres,
    reserved_cores,
    reserved_devices,
    reserved_node_mask,
)
from flurm.core.select import licenses
from flurm.core.select.free_resources import mask_of
from flurm.core.select.gres_request import GresRequest
from flurm.core.select.gres_select import distribute_count, has_all
from flurm.core.select.placement import Demand, FreeResources, NodeLayout, eligible_for, select_nodes

FIXED_NODE_FLAGS = ("SPEC_NODES", "STATIC", "MAINT")
"""The flags that prevent a reservation's nodes from being replaced."""


def competing_reservations(cluster: Cluster, reservation: Reservation, now_s: int) -> list[Reservation]:
    """Return the other reservations that overlap this one in time and may not share its resources."""
    others = (other for other in cluster.reservations.values() if other.name != reservation.name)
    if reservation.has_flag("MAINT", "OVERLAP"):
        return []
    return [
        other
        for other in others
        if not other.has_flag("MAINT", "OVERLAP") and reservation.ever_overlaps(other.as_of(now_s))
    ]


def are_licenses_available(cluster: Cluster, reservation: Reservation, old: Reservation, now_s: int) -> bool:
    """Return whether enough licenses exist for this reservation and the concurrent ones.

    `old` is the reservation before the update. If the cluster has lost licenses, the reservation keeps those of `old`
    as long as the reserved total does not grow.
    """
    try:
        requested, previous = licenses.parse(reservation.licenses), licenses.parse(old.licenses)
    except ValueError:
        return False
    configured = licenses.parse(licenses.configured(cluster))
    after, before = (
        licenses.requested(
            ",".join(other.licenses or "" for other in (version, *competing_reservations(cluster, version, now_s)))
        )
        for version in (reservation, old)
    )
    return all(
        after.count(name) <= max(configured.get(name, -1), before.count(name) if name in previous else -1)
        for name in requested
    )


def check_conflicts(cluster: Cluster, reservation: Reservation, now_s: int, previous_nodes: int) -> Refusal | None:
    """Return an error code if the reservation's resources are reserved or busy, otherwise None.

    Jobs on `previous_nodes`, which it already had, are ignored.
    """
    requested = reserved_cores(cluster, reservation)
    reserved, busy = _competing_cores(cluster, reservation, now_s), _busy_cores(cluster, reservation, now_s)
    if any(cores & reserved.get(node, 0) for node, cores in requested.items()):
        return Refusal.RESERVATION_OVERLAP
    if reservation.grants:
        free = FreeResources.all_idle(NodeLayout(cluster))
        _mark_devices_used(cluster, reservation, now_s, free, include_jobs=False)
        if not all(
            has_all(free.devices_on(node), grants) for node, grants in reserved_devices(cluster, reservation).items()
        ):
            return Refusal.RESERVATION_OVERLAP
    is_busy = any(cores & busy.get(node, 0) for node, cores in requested.items() if not previous_nodes >> node & 1)
    return Refusal.NODES_BUSY if is_busy and not reservation.has_flag("IGN_JOBS", "TIME_FLOAT") else None


def select_resources(
    cluster: Cluster, reservation: Reservation, now_s: int, keep: int = 0, excluded: int = 0
) -> Reservation | None:
    """Return the reservation with its nodes or cores selected, or None if too few are available.

    Nodes in the mask `keep` are retained, and those in `excluded` are not used. Nodes shared with another reservation,
    such as a maintenance one, are selected last.
    """
    shared = (
        _shareable_node_mask(cluster, reservation, now_s) & ~keep
        if reservation.node_count or reservation.core_counts or reservation.gres
        else 0
    )
    unshared = _try_select(cluster, reservation, now_s, keep, excluded | shared) if shared else None
    return unshared or _try_select(cluster, reservation, now_s, keep, excluded)


def has_no_spare_node(cluster: Cluster, reservation: Reservation, now_s: int, excluded: int) -> bool:
    """Return True if no further whole node can be selected. This is a cheap check; False is inconclusive."""
    if reservation.core_counts or reservation.gres or reservation.has_flag("MAINT", "IGN_JOBS", "TIME_FLOAT"):
        return False
    reserved, busy = _competing_cores(cluster, reservation, now_s), _busy_cores(cluster, reservation, now_s)
    partition = cluster.partitions.get(reservation.partition or "") or _all_nodes_partition(cluster)
    return not any(
        node.is_schedulable and not node.job_cores & (reserved.get(node.index, 0) | busy.get(node.index, 0))
        for node in cluster.nodes_in(partition.node_mask & ~excluded)
    )


def resize_reservation(cluster: Cluster, reservation: Reservation, now_s: int) -> Reservation | None:
    """Change the node count of a whole-node reservation. Return None if too few nodes are available.

    Out-of-service nodes are dropped first, and nodes with the reservation's jobs last. Fixed nodes may stay even if
    they are outside its partition.
    """
    layout, jobs = NodeLayout(cluster), {job.id for job in jobs_in_reservation(cluster, reservation.name)}
    partition = cluster.partitions.get(reservation.partition or "") or _all_nodes_partition(cluster)
    unfit = ~eligible_for(layout, Demand(features=reservation.features), partition)
    current = sorted(
        cluster.nodes_in(reserved_node_mask(cluster, reservation)),
        key=lambda node: (
            node.is_out_of_service and not reservation.has_flag("MAINT"),
            jobs.isdisjoint(node.jobs),
            unfit >> node.index & 1,
        ),
    )
    keep = mask_of(node.index for node in current[: reservation.node_count])
    allowed = eligible_for(layout, Demand(), partition) | (keep if reservation.has_flag(*FIXED_NODE_FLAGS) else 0)
    selected = select_resources(
        cluster, reservation.with_(partition=None), now_s, keep, _all_nodes_partition(cluster).node_mask & ~allowed
    )
    return selected and selected.with_(partition=reservation.partition)


def assign_devices(cluster: Cluster, imported: Reservation, now_s: int) -> Reservation:
    """Assign GRES devices to a reservation imported from slurmctld, once its nodes have reported them.

    Devices that no job uses are preferred.
    """
    total = sum(reservation_gres(imported).values())
    request = imported.with_(node_count=min(len(imported.nodes), total), core_counts=(), features=None)
    for include_jobs in (True, False):
        free = FreeResources.all_idle(NodeLayout(cluster))
        _mark_devices_used(cluster, imported, now_s, free, include_jobs=include_jobs)
        if selected := _select_with_gres(cluster, request, free, reserved_node_mask(cluster, imported)):
            return imported.with_(grants=selected.grants)
    return imported


def _all_nodes_partition(cluster: Cluster) -> Partition:
    """Return a synthetic partition that contains every node."""
    return Partition("", node_mask=as_mask((1 << len(cluster.node_order)) - 1))


def _shareable_node_mask(cluster: Cluster, reservation: Reservation, now_s: int) -> int:
    """Return the nodes of concurrent reservations that may overlap this one (MAINT or OVERLAP)."""
    mask = 0
    for other in cluster.reservations.values():
        may_overlap = reservation.has_flag("MAINT", "OVERLAP") or other.has_flag("MAINT", "OVERLAP")
        if may_overlap and other.name != reservation.name and reservation.ever_overlaps(other.as_of(now_s)):
            mask |= reserved_node_mask(cluster, other)
    return mask


def _try_select(cluster: Cluster, reservation: Reservation, now_s: int, keep: int, excluded: int) -> Reservation | None:
    """Return the reservation with resources selected, or None if too few are available.

    Nodes in the mask `keep` are retained, and those in `excluded` are not used. Busy resources are used only if the
    reservation's flags allow it.
    """
    layout = NodeLayout(cluster)
    reserved, busy = _competing_cores(cluster, reservation, now_s), _busy_cores(cluster, reservation, now_s)
    partition = cluster.partitions.get(reservation.partition or "") or _all_nodes_partition(cluster)
    candidates = eligible_for(layout, Demand(features=reservation.features), partition) & ~excluded
    if (reservation.core_counts or reservation.gres) and reservation.has_flag("SPEC_NODES"):
        candidates = keep = reserved_node_mask(cluster, reservation)
    candidates &= keep | sum(
        1 << node.index for node in layout.nodes if node.is_schedulable or reservation.has_flag("MAINT")
    )
    for occupied in (busy, {}) if reservation.has_flag("IGN_JOBS", "TIME_FLOAT") else (busy,):
        free = _free_resources(layout, reservation, reserved, occupied, keep)
        if reservation.gres:
            _mark_devices_used(cluster, reservation, now_s, free, include_jobs=bool(occupied))
            if selected := _select_with_gres(cluster, reservation, free, candidates, partition.topology):
                return selected
        elif cores := (
            _select_cores(reservation, free, candidates, keep & candidates)
            if reservation.core_counts
            else _select_whole_nodes(reservation, free, candidates, keep & candidates, partition.topology)
        ):
            by_name = {cluster.node_order[node]: as_mask(cores[node]) for node in sorted(cores)}
            return reservation.with_(nodes=tuple(by_name), cores=by_name if reservation.core_counts else {})
    return None


def _free_resources(
    layout: NodeLayout, reservation: Reservation, reserved: dict[int, int], occupied: dict[int, int], keep: int
) -> FreeResources:
    """Return the resources open to a reservation: all but the `reserved` and `occupied` cores.

    Both are core masks by node index. A whole-node reservation ignores jobs on the nodes in the mask `keep`.
    """
    free = FreeResources.all_idle(layout)
    for node in reserved.keys() | occupied.keys():
        busy_cores = (
            0 if keep >> node & 1 and not (reservation.core_counts or reservation.gres) else occupied.get(node, 0)
        )
        free.set_node(node, free.cores[node] & ~reserved.get(node, 0) & ~busy_cores, free.memory[node])
    return free


def _mark_devices_used(
    cluster: Cluster, reservation: Reservation, now_s: int, free: FreeResources, *, include_jobs: bool
) -> None:
    """Remove from `free` the devices of competing reservations and, optionally, of running jobs."""
    for other in competing_reservations(cluster, reservation, now_s):
        for node, grants in reserved_devices(cluster, other).items():
            free.grant(node, grants)
    for share in _overlapping_job_shares(cluster, reservation, now_s) if include_jobs else ():
        free.grant(share.node, share.gres)


def _select_with_gres(
    cluster: Cluster, reservation: Reservation, free: FreeResources, candidates: int, topology: str | None = None
) -> Reservation | None:
    """Select resources as for a job with the same GRES and at least one CPU per GPU, or return None."""
    cpus, nodes, is_per_node = sum(reservation.core_counts), reservation.node_count or 1, reservation.has_gres_per_node
    gpus = sum(count for (name, _), count in reservation_gres(reservation).items() if name == GPU)
    requests = tuple(
        GresRequest(
            *key, count, count // nodes * is_per_node, cpus_per_gres=max(1, cpus // gpus) if key[0] == GPU else 0
        )
        for key, count in reservation_gres(reservation).items()
    )
    demand = Demand(
        max(cpus, nodes),
        min_nodes=nodes,
        max_nodes=reservation.node_count or UNLIMITED,
        target_nodes=nodes,
        gres=requests,
        topology=topology,
        features=reservation.features,
        min_node_cpus=max(1, cpus // nodes * is_per_node, sum(e.per_node * e.cpus_per_gres for e in requests)),
    )
    reported = mask_of(node.index for node in free.layout.nodes if node.reported_gres)
    if (selected := select_nodes(demand, free, candidates & reported)) is None:
        return None
    shares = {cluster.node_order[share.node]: share for share in selected.shares}
    cores, grants = (
        {name: getattr(node_share, field) for name, node_share in shares.items()} for field in ("cores", "gres")
    )
    return reservation.with_(nodes=tuple(shares), cores=cores, grants=grants)


def _select_whole_nodes(
    reservation: Reservation, free: FreeResources, candidates: int, keep: int, topology: str | None
) -> dict[int, int]:
    """Select a reservation's whole nodes from the mask `candidates`, retaining those in `keep`.

    Return their core masks by node index, or an empty dict on failure.
    """
    count = reservation.node_count or candidates.bit_count()
    demand = Demand(
        count, min_nodes=count, max_nodes=count, target_nodes=count, whole_nodes=True, features=reservation.features,
        required=lowest_bits(keep, count), topology=topology,
    )  # fmt: skip
    selected = select_nodes(demand, free, candidates) if count else None
    return {share.node: share.cores for share in selected.shares} if selected else {}


def _select_cores(reservation: Reservation, free: FreeResources, candidates: int, keep: int) -> dict[int, int]:
    """Select a reservation's cores on the nodes in the mask `candidates`, trying those in `keep` first.

    Return the core masks by node index, or an empty dict on failure. With a node count, the cores are spread evenly if
    possible. Without one, nodes are filled in turn.
    """
    counts, nodes, selected = list(reservation.core_counts), reservation.node_count, {}
    if len(counts) == 1 and nodes:
        counts = [counts[0] // nodes + (index < counts[0] % nodes) for index in range(min(nodes, counts[0]))]
    fills = len(reservation.core_counts) == 1 and not nodes
    for node in (*bit_indexes(keep), *bit_indexes(candidates & ~keep)):
        cores = lowest_bits(free.cores[node], counts[0])
        if reservation.has_flag("FIRST_CORES") and cores & cores + 1:
            continue
        if cores and (fills or cores.bit_count() == counts[0]):
            selected[node] = cores
            counts[:1] = filter(None, [counts[0] - cores.bit_count()])
        if not counts:
            return selected
    is_total = (
        len(reservation.core_counts) == 1
        and nodes
        and not (reservation.has_gres_per_node or reservation.has_flag("FIRST_CORES"))
    )
    return _select_uneven_cores(reservation, free, candidates, keep) if is_total else {}


def _select_uneven_cores(reservation: Reservation, free: FreeResources, candidates: int, keep: int) -> dict[int, int]:
    """Spread a total core count over nodes unevenly, taking more from those with more free cores."""
    total = reservation.core_counts[0]
    count, capacities = (
        min(reservation.node_count, total),
        {node: free.cores[node].bit_count() for node in bit_indexes(candidates)},
    )
    nodes = sorted(filter(capacities.get, capacities), key=lambda node: (not keep >> node & 1, -capacities[node]))[
        :count
    ]
    counts = distribute_count(total, [capacities[node] for node in nodes])
    if len(nodes) < count or sum(counts) < total:
        return {}
    return {node: lowest_bits(free.cores[node], core_count) for node, core_count in zip(nodes, counts, strict=True)}


def _competing_cores(cluster: Cluster, reservation: Reservation, now_s: int) -> dict[int, int]:
    """Return, by node index, the cores of concurrent reservations that this one may not share."""
    masks: dict[int, int] = {}
    for other in competing_reservations(cluster, reservation, now_s):
        masks |= {node: masks.get(node, 0) | cores for node, cores in reserved_cores(cluster, other).items()}
    return masks


def _busy_cores(cluster: Cluster, reservation: Reservation, now_s: int) -> dict[int, int]:
    """Return, by node index, the cores of outside jobs that will still run when the reservation starts."""
    masks: dict[int, int] = {}
    for share in _overlapping_job_shares(cluster, reservation, now_s):
        masks[share.node] = masks.get(share.node, 0) | share.cores
    return masks


def _overlapping_job_shares(cluster: Cluster, reservation: Reservation, now_s: int) -> Iterator[NodeShare]:
    """Yield the node shares of outside jobs that are expected to run past the reservation's start."""
    for job in map(cluster.jobs.__getitem__, cluster.active):
        overlaps = not job.is_completing and job.expected_end_s(now_s) > reservation.start_s
        yield from (
            job.allocation.shares if overlaps and job.allocation and job.spec.reservation != reservation.name else ()
        )
