"""What a job of a slurmctld holds: nodes, and of each of them cores, CPUs and memory."""

from __future__ import annotations

import re
from collections.abc import Iterable

from msgspec.structs import replace

from flurm.core.jobs.targets import parse_tasks
from flurm.core.places.names import BadNodeList, expand
from flurm.core.records.bits import bits_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import COUNTED, Grant, Grants, count_in, declared, merged
from flurm.core.records.jobs import Allocation, NodeShare
from flurm.core.records.resources import Resources
from protocol.constants import NO_VAL, JobShared
from protocol.messages import JobInfo, JobResources
from protocol.wire import Bits

__all__ = ["allocation_of", "cores_by_node", "names_of", "node_names"]


def node_names(info: JobInfo, allocation: Allocation | None, cluster: Cluster) -> tuple[str, ...]:
    """The batch host first, which reports the end."""
    names = cluster.names_in(allocation.node_mask) if allocation is not None else names_of(info.nodes)
    if info.batch_host in names:
        return (info.batch_host, *(name for name in names if name != info.batch_host))
    return tuple(names)


def names_of(text: str | None) -> list[str]:
    """The nodes that a listing names, in its order; none where it has no list that can be read."""
    try:
        return expand(text) if text and text != "(null)" else []
    except BadNodeList:
        return []


def allocation_of(info: JobInfo, cluster: Cluster) -> Allocation | None:
    """What the job holds or held of nodes that the cluster has, of one that is ending on the nodes where it still is;
    None where there is no such node."""
    held = info.job_resrcs
    gres = dict(zip(names_of(held.nodes), info.gres_detail_str, strict=False))
    left = set(names_of(info.nodes))
    shares = [
        NodeShare(
            node=cluster.nodes[name].index, cores=cores, held=Resources(cpus, memory_mib), gres=_grants(gres.get(name))
        )
        for name, cores, cpus, memory_mib in _held(held, cluster)
        if name in cluster.nodes and name in left
    ]
    known = {share.node for share in shares}
    rest = (cluster.nodes[name].index for name in left if name in cluster.nodes)
    shares += [NodeShare(node=index, cores=0) for index in rest if index not in known]
    if not shares:
        return None
    partition = cluster.partitions.get(info.partition or "")
    shares_cores = info.shared == JobShared.OK and partition is not None and partition.lets_jobs_share
    is_open = shares_cores and partition is not None and partition.max_share > 1
    return Allocation(
        tuple(sorted(shares, key=lambda share: share.node)),
        whole_nodes=held.whole_node == 1 and not is_open,
        shared_in=info.partition if shares_cores else None,
        owner=info.user_id if info.shared == JobShared.USER else None,
        sluid=info.step_id.sluid,
    )


def cores_by_node(info: JobInfo, cores: Bits, cluster: Cluster) -> dict[str, int]:
    """Masks of cores by node name, of a bitmap over all cores of a job's nodes."""
    return {name: mask for name, mask, _, _ in _held(replace(info.job_resrcs, core_bitmap=cores), cluster)}


def _grants(text: str | None) -> Grants:
    """Of `gpu:a100:2(IDX:0,3)`, `scratch(CNT:5)` and `shard:3(0/4,3/4)`."""
    found = []
    for label, detail in re.findall(r"([^,()]+)\(([^()]*)\)", text or ""):
        name, kind, count = next(((e.name, e.type, e.count) for e in declared(label)), ("", "", 0))
        if detail.startswith("CNT:"):
            found.append(Grant(name, COUNTED, kind, count_in(detail[4:]) or 0))
        elif detail.startswith("IDX:"):
            cards = bits_of(parse_tasks(detail[4:], 1 << 16) or 0)
            found += [Grant(name, index, kind, max(1, count // len(cards))) for index in cards]
        else:
            parts = re.findall(r"([0-9]*)/", detail)  # 26.05 has a dash for a card that is given whole
            found += [Grant(name, at, kind, int(part or 0)) for at, part in enumerate(parts)]
    return merged(found)


def _held(held: JobResources, cluster: Cluster) -> Iterable[tuple[str, int, int, int]]:
    """Node name, cores as a mask, CPUs and MiB of each node of a job; nothing where no details are told."""
    if held.nhosts == NO_VAL or not held.nodes:
        return
    shapes = zip(held.sockets_per_node, held.cores_per_socket, held.sock_core_rep_count, strict=False)
    sizes = [sockets * cores for sockets, cores, count in shapes for _ in range(count)]
    place = 0
    for number, name in enumerate(names_of(held.nodes)):
        size = sizes[number] if number < len(sizes) else 0
        if held.core_bitmap is not None:
            cores = held.core_bitmap.mask >> place & ((1 << size) - 1)
        else:
            cores = (1 << cluster.nodes[name].cores) - 1 if name in cluster.nodes else 0
        place += size
        cpus = held.cpus[number] if number < len(held.cpus) else 0
        memory_mib = held.memory_allocated[number] if number < len(held.memory_allocated) else 0
        yield name, cores, cpus, memory_mib
