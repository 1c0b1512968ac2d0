"""Rules of machine version 1: reconfiguration and partitions."""

from collections.abc import Mapping

from flurm.core import configuration
from flurm.core.commands import Configure
from flurm.core.compat.dispatch import as_of
from flurm.core.effects import Effect, Rejected
from flurm.core.nodes import numbering, partitions
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.record import restore_tuples
from flurm.core.records.tables import put_node


def check_cluster_name(cluster: Cluster, command: Configure) -> Rejected | None:
    """Accept a configuration that renames the cluster.

    This is the old rule of state machine version 1.
    Always returns None.
    """
    return None


def check_truncation(cluster: Cluster, after: Cluster, command: Configure) -> Rejected | None:
    """Accept a configuration without nodes or partitions, even if it ends jobs.

    This is the old rule of state machine version 1.
    Always returns None.
    """
    return None


def apply_job_id_range(cluster: Cluster, settings: Settings) -> Cluster:
    """Apply FirstJobId and MaxJobId to the next job id only in a new cluster.

    This is the old rule of state machine version 1.
    """
    if cluster.nodes or cluster.jobs:
        return cluster
    return as_of(2, configuration.apply_job_id_range)(cluster, settings)


def allocate_running_memory(cluster: Cluster) -> Cluster:
    """Allocate no memory to running jobs when memory becomes a consumable resource.

    This is the old rule of state machine version 1.
    Returns `cluster` unchanged.
    """
    return cluster


def with_cores_renumbered(cluster: Cluster, name: str, threads_before: int) -> Cluster:
    """Leave the cores of a node's jobs unchanged when its thread count changes.

    This is the old rule of state machine version 1.
    """
    return cluster


def enter_configured_state(
    cluster: Cluster, configured: Node, state_name: str | None, now_s: int
) -> tuple[Cluster, tuple[Effect, ...]]:
    """Record a changed State= without changing the node's state.

    This is the old rule of state machine version 1.
    """
    return put_node(cluster, cluster.nodes[configured.name].with_(configured_state=state_name)), ()


def remap_job(cluster: Cluster, job: Job, index_map: Mapping[int, int]) -> Job:
    """Keep no record of a finished job's resources on deleted nodes.

    This is the old rule of state machine version 1.
    """
    remapped = as_of(2, numbering.remap_job)(cluster, job, index_map)
    if job.allocation is None or remapped.allocation is None:
        return remapped
    return remapped.with_(allocation=remapped.allocation.with_(deleted_shares=job.allocation.deleted_shares))


def with_partition_changes(cluster: Cluster, partition: Partition, changes: dict[str, object]) -> Partition | None:
    """Update a partition with the fields exactly as given.

    DefaultTime may exceed MaxTime, and `+` and `-` do not edit the node list. This is the old rule of state machine
    version 1.
    """
    return partition.with_(**restore_tuples(changes))


def is_partition_needed(cluster: Cluster, name: str, jobs: list[Job]) -> bool:
    """Return whether any job lists the partition to be deleted, even if it runs in another one.

    This is the old rule of state machine version 1.
    """
    return bool(jobs)


def apply_changed_limits(cluster: Cluster, now_s: int) -> Cluster:
    """Leave scheduling plans and pending jobs unchanged when a partition changes.

    This is the old rule of state machine version 1.
    """
    return cluster


def check_partition(cluster: Cluster, existing: Partition, new: Partition) -> Rejected | None:
    """Reject a partition only if its node list, even if unchanged, names an unknown or deleted node.

    This is the old rule of state machine version 1.
    """
    return Rejected(Refusal.INVALID_NODE_NAME) if partitions.resolve_nodes(cluster, new.nodes) is None else None
