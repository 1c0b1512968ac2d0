"""Rules of machine version 1: node selection."""

from flurm.core.records.cluster import Cluster
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.select import placement
from flurm.core.select.memory import MemoryDemand
from flurm.core.select.partition_cpu_limits import CpuQuota
from flurm.core.select.request import ResourceRequest
from flurm.core.select.topology_tree import ResolvedSwitch


def sharing_limits(
    cluster: Cluster, request: ResourceRequest, partition: Partition, whole_nodes: bool
) -> tuple[int, CpuQuota | None]:
    """Return (1, None): one job per core, and no CPU quota shared by the partition's jobs.

    The partition's CPU limits apply to each job separately. This is the old rule of state machine version 1.
    """
    return 1, None


def check_node_memory_limit(
    cluster: Cluster, request: ResourceRequest, partition: Partition, memory: MemoryDemand, floor: int, cpus: int
) -> tuple[int, bool]:
    """Return (0, whether the job exceeds MaxMemPerNode with `floor`, its minimum CPUs per node).

    A request for all memory always exceeds it. This is the old rule of state machine version 1.
    """
    return 0, memory.max_mib is not None and (memory.all_of_node or memory.exceeds_limit(floor))


def relax_required_nodes(cluster: Cluster, request: ResourceRequest, required: int, excluded: int) -> tuple[int, int]:
    """Return the (required, excluded) node masks, cutting --nodelist to the maximum node count.

    The first of the listed nodes are required, instead of accepting any subset. This is the old rule of state machine
    version 1.
    """
    for _ in range(required.bit_count() - (request.max_nodes or UNLIMITED)):
        required ^= 1 << required.bit_length() - 1
    return required, excluded


def confining_switches(cluster: Cluster, switches: tuple[ResolvedSwitch, ...]) -> tuple[ResolvedSwitch, ...]:
    """Accept a job that needs nodes which no switch connects.

    This is the old rule of state machine version 1.
    """
    return ()


def is_memory_checked(cluster: Cluster, amount_mib: int | None) -> bool:
    """Ignore memory limits and node sizes unless memory is a consumable resource.

    This is the old rule of state machine version 1.
    """
    return cluster.settings.memory_is_consumed


def whole_node_memory_mib(cluster: Cluster, partition: Partition) -> int:
    """Return 0, so that a request for all of a node's memory adds no CPUs to the job.

    This is the old rule of state machine version 1.
    """
    return 0


def check_system_cpus(cluster: Cluster, partition: Partition, cpus: int) -> placement.Infeasibility | None:
    """Let a job that needs CPUs reserved for the system stay pending, instead of rejecting it.

    This is the old rule of state machine version 1.
    Always returns None.
    """
    return None
