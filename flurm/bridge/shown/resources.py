"""Resources as clients read them: TRES text, CPU groups, and the `job_resources` part of a job's record.

TRES text lists what is counted, `cpu=2,mem=200M,node=1,billing=2`; memory stands in the largest unit
of which it is whole halves.
"""

from __future__ import annotations

from itertools import groupby
from math import prod
from typing import NamedTuple

from flurm.core.policy.tres import Amounts
from flurm.core.records import buffers
from flurm.core.records.bits import bits_of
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

__all__ = [
    "NodeSizes",
    "Sizes",
    "cpu_groups",
    "job_resources",
    "memory_text",
    "node_bits",
    "node_list",
    "sizes_of",
    "tres_text",
]


class NodeSizes(NamedTuple):
    """What single nodes of a mask have; 0 where it is empty."""

    most_cpus: int
    most_cores: int
    least_memory_mib: int
    most_memory_mib: int
    equipments: frozenset[Devices]


Sizes = dict[int, NodeSizes]
"""What `sizes_of` has found, by node mask; good for as long as the configured nodes are."""

_IN_MIB = ("mem", buffers.TRES)
_NAMES = dict(enumerate(STANDARD_TRES, 1))
_UNITS = "MGTPE"


def memory_text(mebibytes: int) -> str:
    """Memory as in `mem=4000M`, `mem=4G` or `mem=62.50G`: the largest unit of which it is whole halves."""
    unit, amount = 0, float(mebibytes)
    while amount >= 1024 and amount % 512 == 0 and unit < len(_UNITS) - 1:
        amount /= 1024
        unit += 1
    return f"{amount:.0f}{_UNITS[unit]}" if amount.is_integer() else f"{amount:.2f}{_UNITS[unit]}"


def tres_text(cluster: Cluster, amounts: Amounts, *without: int) -> str:
    """TRES as text, but for those that are 0."""
    names = _NAMES if max(amounts) <= BILLING else _NAMES | {e.id: name for name, e in cluster.registry.tres.items()}
    told = ((key, amount) for key, amount in amounts.items() if key in names and key not in without)
    return ",".join(f"{names[k]}={memory_text(n) if names[k] in _IN_MIB else n}" for k, n in told if n or k == CPU)


def node_bits(cluster: Cluster, mask: int) -> Bits:
    """A node mask as it travels: as many bits as there are nodes."""
    return Bits(len(cluster.node_order), mask & ((1 << len(cluster.node_order)) - 1))


def node_list(cluster: Cluster, mask: int) -> str | None:
    """The names of a mask's nodes, folded; None where there are none."""
    return fold(cluster.node_order[index] for index in bits_of(mask)) if mask else None


def sizes_of(cluster: Cluster, mask: int, known: Sizes) -> NodeSizes:
    """Those of the nodes of a mask."""
    found = known.get(mask)
    if found is None:
        nodes = cluster.nodes_in(mask)
        cpus = max((node.cpus for node in nodes), default=0)
        cores = max((node.cores for node in nodes), default=0)
        memory_mib = [node.real_memory_mib for node in nodes] or [0]
        equipments = frozenset(node.devices for node in nodes)
        found = known[mask] = NodeSizes(cpus, cores, min(memory_mib), max(memory_mib), equipments)
    return found


def cpu_groups(job: Job) -> tuple[list[int], list[int]]:
    """CPUs per node of an allocation, folded: values, and how many nodes in a row have each. Threads that the job
    pays for and may not use (--threads-per-core) are left out: programs start as many workers as they are told here."""
    if job.allocation is None:
        return [], []
    threads = job.spec.threads_per_core or UNLIMITED
    usable = (min(each.held.cpus, each.cores.bit_count() * threads or each.held.cpus) for each in job.allocation.shares)
    groups = [(cpus, len(list(run))) for cpus, run in groupby(usable)]
    return [cpus for cpus, _ in groups], [count for _, count in groups]


def job_resources(cluster: Cluster, job: Job, requested_cpus: int) -> JobResources:
    """What a job holds, node by node and core by core; the empty form where it holds nothing."""
    if job.allocation is None or not job.allocation.shares:
        return JobResources()
    shares = job.allocation.shares
    nodes = [cluster.node_at(share.node) for share in shares]
    values, reps = cpu_groups(job)
    shapes = [(shape, len(list(run))) for shape, run in groupby(map(_shape, nodes, shares))]
    cores, size = 0, 0
    for share, node in zip(shares, nodes, strict=True):
        cores |= share.cores << size
        size += max(prod(_shape(node, share)), node.cores)
    memory_counts = cluster.settings.memory_is_consumed
    whole = job.allocation.whole_nodes
    return JobResources(
        nhosts=len(shares),
        ncpus=requested_cpus if whole else job.allocation.held.cpus,
        node_req=1,
        nodes=fold(node.name for node in nodes),
        whole_node=int(whole),
        threads_per_core=job.spec.threads_per_core or NO_VAL16,
        cr_type=_selection(cluster.settings),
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


def _selection(settings: Settings) -> int:
    """SelectTypeParameters as it travels. Cores are the unit where no other is named."""
    told: int = sum(SelectFlag[word.removeprefix("cr_").upper()] for word in settings.selection)
    told |= 0 if told & (SelectFlag.CPU | SelectFlag.SOCKET) else SelectFlag.CORE
    return int(told | SelectFlag.MEMORY * settings.memory_is_consumed | SelectFlag.LLN * settings.least_loaded)


def _shape(node: Node, share: NodeShare) -> tuple[int, int]:
    """With further sockets for cores that the job holds and the node no longer has."""
    gone = share.cores.bit_length() if share.cores >> node.cores else 0
    return max(node.sockets, -(-gone // node.cores_per_socket)), node.cores_per_socket
