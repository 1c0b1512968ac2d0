"""Resources in info records: TRES strings, node lists, CPU groups and a job's `job_resources`.

A TRES string lists the tracked amounts, for example `cpu=2,mem=200M,node=1,billing=2`.
"""

from functools import lru_cache
from itertools import groupby
from math import prod
from typing import NamedTuple

from flurm.core.policy.tres import Amounts
from flurm.core.records import burst_buffer
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.gres import Devices
from flurm.core.records.jobs import Job, NodeShare
from flurm.core.records.nodes import Node
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import BILLING, CPU, STANDARD_TRES
from protocol.constants import NO_VAL16, SelectFlag
from protocol.hostlist import fold
from protocol.messages import JobResources
from protocol.wire import Bits


class NodeSizes(NamedTuple):
    """The extreme per-node sizes and the distinct device sets of a group of nodes. Sizes are 0 if empty."""

    max_cpus: int
    max_cores: int
    min_memory_mib: int
    max_memory_mib: int
    device_sets: frozenset[Devices]


NodeSizesCache = dict[int, NodeSizes]
"""Results of `node_sizes_for` by node mask. Valid while the node configuration is unchanged."""

_IN_MIB = ("mem", burst_buffer.TRES)
_NAMES = dict(enumerate(STANDARD_TRES, 1))
_UNITS = "MGTPE"


@lru_cache(1024)
def format_tres_memory(mebibytes: int) -> str:
    """Format memory as `4000M`, `4G` or `62.50G`, in the largest unit that gives a multiple of 0.5."""
    unit, amount = 0, float(mebibytes)
    while amount >= 1024 and amount % 512 == 0 and unit < len(_UNITS) - 1:
        amount /= 1024
        unit += 1
    return f"{amount:.0f}{_UNITS[unit]}" if amount.is_integer() else f"{amount:.2f}{_UNITS[unit]}"


def format_tres_amounts(cluster: Cluster, amounts: Amounts, *omitted: int) -> str:
    """Format TRES amounts as a string, skipping the `omitted` IDs and all zero amounts except CPUs."""
    names = _NAMES if max(amounts) <= BILLING else _NAMES | {e.id: name for name, e in cluster.registry.tres.items()}
    items = []
    for key, amount in amounts.items():
        if (amount or key == CPU) and key not in omitted and (name := names.get(key)) is not None:
            items.append(f"{name}={format_tres_memory(amount) if name in _IN_MIB else amount}")
    return ",".join(items)


def node_bits(cluster: Cluster, mask: int) -> Bits:
    """Convert a node mask to a wire bitmap with one bit per node of the cluster."""
    return Bits(len(cluster.node_order), mask & ((1 << len(cluster.node_order)) - 1))


def node_list(cluster: Cluster, mask: int) -> str | None:
    """Return the hostlist expression for a node mask, or None if the mask is empty."""
    return fold(cluster.node_order[index] for index in bit_indexes(mask)) if mask else None


def node_sizes_for(cluster: Cluster, mask: int, cache: NodeSizesCache) -> NodeSizes:
    """Return the sizes of the nodes in a mask, using and updating `cache`."""
    sizes = cache.get(mask)
    if sizes is None:
        nodes = cluster.nodes_in(mask)
        cpus = max((node.cpus for node in nodes), default=0)
        cores = max((node.cores for node in nodes), default=0)
        memory_mib = [node.real_memory_mib for node in nodes] or [0]
        device_sets = frozenset(node.devices for node in nodes)
        sizes = cache[mask] = NodeSizes(cpus, cores, min(memory_mib), max(memory_mib), device_sets)
    return sizes


def cpu_groups(job: Job, *, for_tasks: bool = False) -> tuple[list[int], list[int]]:
    """Return a job's CPUs per node, run-length encoded as (values, repetition counts).

    Threads that are allocated but unusable (--threads-per-core) are excluded, because programs start one worker per
    reported CPU. `for_tasks` also excludes the CPUs that a GPU job got by default, so that they add no tasks.
    """
    if job.allocation is None:
        return [], []
    threads = job.spec.threads_per_core or UNLIMITED
    usable = (
        (for_tasks and share.cpus_for_tasks)
        or min(share.held.cpus, share.cores.bit_count() * threads or share.held.cpus)
        for share in job.allocation.shares
    )
    groups = [(cpus, len(list(run))) for cpus, run in groupby(usable)]
    return [cpus for cpus, _ in groups], [count for _, count in groups]


def has_default_cpus(job: Job) -> bool:
    """Return whether a job got more CPUs than it requested, in proportion to its GPUs."""
    return job.allocation is not None and any(share.cpus_for_tasks for share in job.allocation.shares)


def job_resources(cluster: Cluster, job: Job, requested_cpus: int) -> JobResources:
    """Build a job's per-node and per-core allocation record, which is empty if it has no allocation."""
    if job.allocation is None or not job.allocation.shares:
        return JobResources()
    shares = job.allocation.shares
    nodes = [cluster.node_at(share.node) for share in shares]
    values, reps = cpu_groups(job)
    shapes = [(shape, len(list(run))) for shape, run in groupby(map(_socket_layout, nodes, shares))]
    cores, size = 0, 0
    for share, node in zip(shares, nodes, strict=True):
        cores |= share.cores << size
        size += max(prod(_socket_layout(node, share)), node.cores)
    memory_counts = cluster.settings.memory_is_consumed
    whole = job.allocation.whole_nodes
    return JobResources(
        nhosts=len(shares),
        ncpus=requested_cpus if whole else job.allocation.held.cpus,
        node_req=1,
        nodes=fold(node.name for node in nodes),
        whole_node=int(whole),
        threads_per_core=job.spec.threads_per_core or NO_VAL16,
        cr_type=_select_type_flags(cluster.settings),
        cpu_array_reps=reps,
        cpu_array_value=values,
        cpus=[share.held.cpus for share in shares],
        cpus_used=[0] * len(shares),
        # Clients index both arrays by node, even if memory is not a consumable resource.
        memory_allocated=[share.held.memory_mib if memory_counts else 0 for share in shares],
        memory_used=[0] * len(shares),
        sockets_per_node=[shape[0] for shape, _ in shapes],
        cores_per_socket=[shape[1] for shape, _ in shapes],
        sock_core_rep_count=[count for _, count in shapes],
        core_bitmap=Bits(size, cores),
        core_bitmap_used=Bits(size, 0),
        node_bitmap=node_bits(cluster, job.allocation.node_mask),
        node_ranks=[share.node for share in shares],
    )


def _select_type_flags(settings: Settings) -> int:
    """Encode SelectTypeParameters for the wire. The default unit is cores."""
    flags: int = sum(SelectFlag[name.removeprefix("cr_").upper()] for name in settings.selection)
    flags |= 0 if flags & (SelectFlag.CPU | SelectFlag.SOCKET) else SelectFlag.CORE
    return int(flags | SelectFlag.MEMORY * settings.memory_is_consumed | SelectFlag.LLN * settings.least_loaded)


def _socket_layout(node: Node, share: NodeShare) -> tuple[int, int]:
    """Return (sockets, cores per socket), adding sockets for allocated cores that the node no longer has."""
    needed_cores = share.cores.bit_length() if share.cores >> node.cores else 0
    return max(node.sockets, -(-needed_cores // node.cores_per_socket)), node.cores_per_socket
