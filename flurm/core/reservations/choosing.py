"""The nodes and cores that a reservation gets: none that another has then, nor that a job is still on."""

from collections.abc import Iterator

from flurm.core.places import licenses
from flurm.core.places.asks import Ask
from flurm.core.places.devices import dealt, has_all
from flurm.core.places.free import mask_of
from flurm.core.places.placement import Demand, Free, Layout, eligible_for, place
from flurm.core.records.bits import as_mask, bits_of, lowest
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.gres import GPU
from flurm.core.records.jobs import NodeShare
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.records.reservations import Reservation
from flurm.core.reservations.access import cores_of, grants_of, gres_of, jobs_in, nodes_of

KEEP_THEIR_NODES = ("SPEC_NODES", "STATIC", "MAINT")
"""The flags under which a node is not replaced."""


def rivals(cluster: Cluster, wanted: Reservation, now_s: int) -> list[Reservation]:
    """The others that hold at the same time, and with which it may have nothing in common."""
    others = (each for each in cluster.reservations.values() if each.name != wanted.name)
    if wanted.has("MAINT", "OVERLAP"):
        return []
    return [each for each in others if not each.has("MAINT", "OVERLAP") and wanted.ever_meets(each.at(now_s))]


def has_its_licenses(cluster: Cluster, wanted: Reservation, was: Reservation, now_s: int) -> bool:
    """Whether there are so many beside those of others. Where the cluster has lost some, it keeps what it `was` given,
    as long as no more of them are promised than before."""
    try:
        own, had = licenses.parse(wanted.licenses), licenses.parse(was.licenses)
    except ValueError:
        return False
    there = licenses.parse(licenses.configured(cluster))
    now, before = (
        licenses.wanted(",".join(each.licenses or "" for each in (it, *rivals(cluster, it, now_s))))
        for it in (wanted, was)
    )
    return all(now.count(name) <= max(there.get(name, -1), before.count(name) if name in had else -1) for name in own)


def clash(cluster: Cluster, wanted: Reservation, now_s: int, had: int) -> Refusal | None:
    """Why it cannot have the nodes that it names; jobs do not count on those that it has `had`."""
    own = cores_of(cluster, wanted)
    reserved, busy = _reserved(cluster, wanted, now_s), _busy(cluster, wanted, now_s)
    if any(cores & reserved.get(node, 0) for node, cores in own.items()):
        return Refusal.RESERVATION_OVERLAP
    if wanted.grants:
        free = Free.empty(Layout(cluster))
        _take_devices(cluster, wanted, now_s, free, of_jobs=False)
        if not all(has_all(free.stock(node), grants) for node, grants in grants_of(cluster, wanted).items()):
            return Refusal.RESERVATION_OVERLAP
    is_busy = any(cores & busy.get(node, 0) for node, cores in own.items() if not had >> node & 1)
    return Refusal.NODES_BUSY if is_busy and not wanted.has("IGN_JOBS", "TIME_FLOAT") else None


def chosen(cluster: Cluster, wanted: Reservation, now_s: int, kept: int = 0, shunned: int = 0) -> Reservation | None:
    """The reservation with as many nodes or cores as it asks for, these `kept`; None where there are not so many.
    Nodes that it would share with another one, such as those under maintenance, are the last to be chosen."""
    shared = _shared(cluster, wanted, now_s) & ~kept if wanted.node_count or wanted.core_counts or wanted.gres else 0
    apart = _chosen(cluster, wanted, now_s, kept, shunned | shared) if shared else None
    return apart or _chosen(cluster, wanted, now_s, kept, shunned)


def is_without_a_spare(cluster: Cluster, wanted: Reservation, now_s: int, apart_from: int) -> bool:
    """Whether it is plain that no further whole node can be `chosen`; to find that out takes a fraction of the time."""
    if wanted.core_counts or wanted.gres or wanted.has("MAINT", "IGN_JOBS", "TIME_FLOAT"):
        return False
    reserved, busy = _reserved(cluster, wanted, now_s), _busy(cluster, wanted, now_s)
    among = cluster.partitions.get(wanted.partition or "") or _everywhere(cluster)
    return not any(
        node.is_schedulable and not node.job_cores & (reserved.get(node.index, 0) | busy.get(node.index, 0))
        for node in cluster.nodes_in(among.node_mask & ~apart_from)
    )


def resized(cluster: Cluster, wanted: Reservation, now_s: int) -> Reservation | None:
    """One of whole nodes with another count of them. Those that are out of service go first, and those with its jobs
    last. Where its nodes are meant, they may stay though they are not in its partition."""
    layout, jobs = Layout(cluster), {job.id for job in jobs_in(cluster, wanted.name)}
    partition = cluster.partitions.get(wanted.partition or "") or _everywhere(cluster)
    unfit = ~eligible_for(layout, Demand(features=wanted.features), partition)
    own = sorted(
        cluster.nodes_in(nodes_of(cluster, wanted)),
        key=lambda node: (node.is_out and not wanted.has("MAINT"), jobs.isdisjoint(node.jobs), unfit >> node.index & 1),
    )
    kept = mask_of(node.index for node in own[: wanted.node_count])
    among = eligible_for(layout, Demand(), partition) | (kept if wanted.has(*KEEP_THEIR_NODES) else 0)
    found = chosen(cluster, wanted.with_(partition=None), now_s, kept, _everywhere(cluster).node_mask & ~among)
    return found and found.with_(partition=wanted.partition)


def with_its_devices(cluster: Cluster, known: Reservation, now_s: int) -> Reservation:
    """One that was imported, with devices on the nodes that it has, once these have told theirs. Those that no job of
    others is on come first."""
    total = sum(gres_of(known).values())
    wanted = known.with_(node_count=min(len(known.nodes), total), core_counts=(), features=None)
    for of_jobs in (True, False):
        free = Free.empty(Layout(cluster))
        _take_devices(cluster, known, now_s, free, of_jobs=of_jobs)
        if found := _with_devices(cluster, wanted, free, nodes_of(cluster, known)):
            return known.with_(grants=found.grants)
    return known


def _everywhere(cluster: Cluster) -> Partition:
    return Partition("", node_mask=as_mask((1 << len(cluster.node_order)) - 1))


def _shared(cluster: Cluster, wanted: Reservation, now_s: int) -> int:
    """The nodes of those that hold at the same time and are no `rivals`."""
    found = 0
    for each in cluster.reservations.values():
        may_overlap = wanted.has("MAINT", "OVERLAP") or each.has("MAINT", "OVERLAP")
        if may_overlap and each.name != wanted.name and wanted.ever_meets(each.at(now_s)):
            found |= nodes_of(cluster, each)
    return found


def _chosen(cluster: Cluster, wanted: Reservation, now_s: int, kept: int, shunned: int) -> Reservation | None:
    layout = Layout(cluster)
    reserved, busy = _reserved(cluster, wanted, now_s), _busy(cluster, wanted, now_s)
    among = cluster.partitions.get(wanted.partition or "") or _everywhere(cluster)
    candidates = eligible_for(layout, Demand(features=wanted.features), among) & ~shunned
    if (wanted.core_counts or wanted.gres) and wanted.has("SPEC_NODES"):
        candidates = kept = nodes_of(cluster, wanted)
    candidates &= kept | sum(1 << node.index for node in layout.nodes if node.is_schedulable or wanted.has("MAINT"))
    for in_the_way in (busy, {}) if wanted.has("IGN_JOBS", "TIME_FLOAT") else (busy,):
        free = Free.empty(layout)
        for node in reserved.keys() | in_the_way.keys():
            on_it = 0 if kept >> node & 1 and not (wanted.core_counts or wanted.gres) else in_the_way.get(node, 0)
            free.put(node, free.cores[node] & ~reserved.get(node, 0) & ~on_it, free.memory[node])
        if wanted.gres:
            _take_devices(cluster, wanted, now_s, free, of_jobs=bool(in_the_way))
            if found := _with_devices(cluster, wanted, free, candidates):
                return found
        elif cores := (_cores if wanted.core_counts else _nodes)(wanted, free, candidates, kept & candidates):
            by_name = {cluster.node_order[node]: as_mask(cores[node]) for node in sorted(cores)}
            return wanted.with_(nodes=tuple(by_name), cores=by_name if wanted.core_counts else {})
    return None


def _take_devices(cluster: Cluster, wanted: Reservation, now_s: int, free: Free, *, of_jobs: bool) -> None:
    for other in rivals(cluster, wanted, now_s):
        for node, grants in grants_of(cluster, other).items():
            free.grant(node, grants)
    for share in _staying(cluster, wanted, now_s) if of_jobs else ():
        free.grant(share.node, share.gres)


def _with_devices(cluster: Cluster, wanted: Reservation, free: Free, candidates: int) -> Reservation | None:
    """What a job would get that asks for as much; a GPU comes with a CPU at least."""
    cpus, nodes, is_even = sum(wanted.core_counts), wanted.node_count or 1, wanted.has_gres_per_node
    cards = sum(count for (name, _), count in gres_of(wanted).items() if name == GPU)
    asks = tuple(
        Ask(*key, count, count // nodes * is_even, cpus_each=max(1, cpus // cards) if key[0] == GPU else 0)
        for key, count in gres_of(wanted).items()
    )
    demand = Demand(
        max(cpus, nodes), min_nodes=nodes, max_nodes=wanted.node_count or UNLIMITED, target_nodes=nodes, gres=asks,
        features=wanted.features, floor=max(1, cpus // nodes * is_even, sum(e.per_node * e.cpus_each for e in asks)),
    )  # fmt: skip
    known = mask_of(node.index for node in free.layout.nodes if node.found)
    if (found := place(demand, free, candidates & known)) is None:
        return None
    shares = {cluster.node_order[share.node]: share for share in found.shares}
    cores, grants = ({name: getattr(each, what) for name, each in shares.items()} for what in ("cores", "gres"))
    return wanted.with_(nodes=tuple(shares), cores=cores, grants=grants)


def _nodes(wanted: Reservation, free: Free, candidates: int, kept: int) -> dict[int, int]:
    count = wanted.node_count or candidates.bit_count()
    demand = Demand(
        count, min_nodes=count, max_nodes=count, target_nodes=count, whole_nodes=True, features=wanted.features,
        required=lowest(kept, count),
    )  # fmt: skip
    found = place(demand, free, candidates) if count else None
    return {share.node: share.cores for share in found.shares} if found else {}


def _cores(wanted: Reservation, free: Free, candidates: int, kept: int) -> dict[int, int]:
    """With a count of nodes equally many on each, if that can be; else all that each has, until there are enough."""
    counts, nodes, found = list(wanted.core_counts), wanted.node_count, {}
    if len(counts) == 1 and nodes:
        counts = [counts[0] // nodes + (place < counts[0] % nodes) for place in range(min(nodes, counts[0]))]
    fills = len(wanted.core_counts) == 1 and not nodes
    for node in (*bits_of(kept), *bits_of(candidates & ~kept)):
        cores = lowest(free.cores[node], counts[0])
        if wanted.has("FIRST_CORES") and cores & cores + 1:
            continue
        if cores and (fills or cores.bit_count() == counts[0]):
            found[node] = cores
            counts[:1] = filter(None, [counts[0] - cores.bit_count()])
        if not counts:
            return found
    is_total = len(wanted.core_counts) == 1 and nodes and not (wanted.has_gres_per_node or wanted.has("FIRST_CORES"))
    return _uneven_cores(wanted, free, candidates, kept) if is_total else {}


def _uneven_cores(wanted: Reservation, free: Free, candidates: int, kept: int) -> dict[int, int]:
    """Where not all nodes have an equal part, those with most make up for it."""
    total = wanted.core_counts[0]
    count, rooms = min(wanted.node_count, total), {node: free.cores[node].bit_count() for node in bits_of(candidates)}
    nodes = sorted(filter(rooms.get, rooms), key=lambda node: (not kept >> node & 1, -rooms[node]))[:count]
    counts = dealt(total, [rooms[node] for node in nodes])
    if len(nodes) < count or sum(counts) < total:
        return {}
    return {node: lowest(free.cores[node], each) for node, each in zip(nodes, counts, strict=True)}


def _reserved(cluster: Cluster, wanted: Reservation, now_s: int) -> dict[int, int]:
    found: dict[int, int] = {}
    for other in rivals(cluster, wanted, now_s):
        found |= {node: found.get(node, 0) | cores for node, cores in cores_of(cluster, other).items()}
    return found


def _busy(cluster: Cluster, wanted: Reservation, now_s: int) -> dict[int, int]:
    found: dict[int, int] = {}
    for share in _staying(cluster, wanted, now_s):
        found[share.node] = found.get(share.node, 0) | share.cores
    return found


def _staying(cluster: Cluster, wanted: Reservation, now_s: int) -> Iterator[NodeShare]:
    for job in map(cluster.jobs.__getitem__, cluster.active):
        stays = not job.is_completing and job.expected_end_s(now_s) > wanted.start_s
        yield from job.allocation.shares if stays and job.allocation and job.spec.reservation != wanted.name else ()
