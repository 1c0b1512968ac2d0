"""Rules of machine version 1: node selection."""

from flurm.core.records.cluster import Cluster
from flurm.core.records.nodes import Partition
from flurm.core.select.topology_tree import ResolvedSwitch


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
