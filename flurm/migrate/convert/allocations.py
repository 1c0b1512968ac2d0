"""Import of a job's allocation: its nodes, and the cores, CPUs, memory and GRES on each."""

import re
from collections.abc import Iterable

from msgspec.structs import replace

from flurm.core.jobs.targets import parse_tasks
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import NO_INDEX, Grant, Grants, parse_gres_count, parse_node_gres, sum_grants
from flurm.core.records.jobs import Allocation, NodeShare
from flurm.core.records.resources import Resources
from flurm.core.select.node_names import NodeListError, expand
from flurm.core.select.topologies import topology_of
from protocol.constants import NO_VAL, JobShared
from protocol.messages import JobInfo, JobResources
from protocol.wire import Bits


def job_node_names(info: JobInfo, allocation: Allocation | None, cluster: Cluster) -> tuple[str, ...]:
    """Return a job's node names, starting with the batch host, which reports the job's end."""
    names = cluster.names_in(allocation.node_mask) if allocation is not None else parse_node_list(info.nodes)
    if info.batch_host in names:
        return (info.batch_host, *(name for name in names if name != info.batch_host))
    return tuple(names)


def parse_node_list(text: str | None) -> list[str]:
    """Expand a node list in order. Return an empty list if it is missing or invalid."""
    try:
        return expand(text) if text and text != "(null)" else []
    except NodeListError:
        return []


def convert_allocation(info: JobInfo, cluster: Cluster) -> Allocation | None:
    """Return the job's current or last allocation on nodes of this cluster, or None if there are none.

    For a completing job, only the nodes that it has not left yet are included.
    """
    resources = info.job_resrcs
    gres = dict(zip(parse_node_list(resources.nodes), info.gres_detail_str, strict=False))
    remaining = set(parse_node_list(info.nodes))
    shares = [
        NodeShare(
            node=cluster.nodes[name].index,
            cores=cores,
            held=Resources(cpus, memory_mib),
            gres=_parse_gres_detail(gres.get(name)),
        )
        for name, cores, cpus, memory_mib in _iter_node_resources(resources, cluster)
        if name in cluster.nodes and name in remaining
    ]
    detailed = {share.node for share in shares}
    rest = (cluster.nodes[name].index for name in remaining if name in cluster.nodes)
    shares += [NodeShare(node=index, cores=0) for index in rest if index not in detailed]
    if not shares:
        return None
    partition = cluster.partitions.get(info.partition or "")
    shares_cores = info.shared == JobShared.OK and partition is not None and partition.allows_oversubscribe
    is_oversubscribed = shares_cores and partition is not None and partition.max_share > 1
    return Allocation(
        tuple(sorted(shares, key=lambda share: share.node)),
        whole_nodes=resources.whole_node == 1 and not is_oversubscribed,
        shared_in=info.partition if shares_cores else None,
        owner=info.user_id if info.shared == JobShared.USER else None,
        sluid=info.step_id.sluid,
        exclusive_in=topology_of(cluster, partition).name if info.shared == JobShared.TOPO else None,
    )


def cores_by_node(info: JobInfo, cores: Bits, cluster: Cluster) -> dict[str, int]:
    """Split a bitmap over all cores of a job's nodes into one core mask per node name."""
    return {
        name: mask for name, mask, _, _ in _iter_node_resources(replace(info.job_resrcs, core_bitmap=cores), cluster)
    }


def _parse_gres_detail(text: str | None) -> Grants:
    """Parse GRES details such as `gpu:a100:2(IDX:0,3)`, `scratch(CNT:5)` and `shard:3(0/4,3/4)`."""
    grants = []
    for label, detail in re.findall(r"([^,()]+)\(([^()]*)\)", text or ""):
        name, kind, count = next(((e.name, e.type, e.count) for e in parse_node_gres(label)), ("", "", 0))
        if detail.startswith("CNT:"):
            grants.append(Grant(name, NO_INDEX, kind, parse_gres_count(detail[4:]) or 0))
        elif detail.startswith("IDX:"):
            devices = bit_indexes(parse_tasks(detail[4:], 1 << 16) or 0)
            grants += [Grant(name, index, kind, max(1, count // len(devices))) for index in devices]
        else:
            parts = re.findall(r"([0-9]*)/", detail)  # 26.05 prints a dash for a device that is allocated whole.
            grants += [Grant(name, position, kind, int(part or 0)) for position, part in enumerate(parts)]
    return sum_grants(grants)


def _iter_node_resources(resources: JobResources, cluster: Cluster) -> Iterable[tuple[str, int, int, int]]:
    """Yield (name, core mask, CPUs, memory in MiB) for each node of a job, if details were reported."""
    if resources.nhosts == NO_VAL or not resources.nodes:
        return
    shapes = zip(resources.sockets_per_node, resources.cores_per_socket, resources.sock_core_rep_count, strict=False)
    sizes = [sockets * cores for sockets, cores, count in shapes for _ in range(count)]
    offset = 0
    for index, name in enumerate(parse_node_list(resources.nodes)):
        size = sizes[index] if index < len(sizes) else 0
        if resources.core_bitmap is not None:
            cores = resources.core_bitmap.mask >> offset & ((1 << size) - 1)
        else:
            cores = (1 << cluster.nodes[name].cores) - 1 if name in cluster.nodes else 0
        offset += size
        cpus = resources.cpus[index] if index < len(resources.cpus) else 0
        memory_mib = resources.memory_allocated[index] if index < len(resources.memory_allocated) else 0
        yield name, cores, cpus, memory_mib
