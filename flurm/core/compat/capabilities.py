"""Checks of which commands the leader may propose under the active machine version.

During a rolling upgrade, controllers of the previous release cannot decode or execute newer commands and fields. The
bridge, the scheduler and the actors ask these predicates before they use one. Rules of the state machine never do: they
are replaced as a whole (`flurm.core.compat.dispatch`). What `versions.OLDEST_LIVE_VERSION` has needs no predicate.
"""

from flurm.core.records.cluster import Cluster

AUTOMATIC_HOSTS_VERSION = 8


def supports_user_names(cluster: Cluster) -> bool:
    """Return whether the cluster can have a user directory, and crontabs and destinations their owner's name."""
    return cluster.machine_version >= 8


def supports_rollouts(cluster: Cluster) -> bool:
    """Return whether the state can hold an upgrade of all hosts."""
    return cluster.machine_version >= 8


def supports_tls(cluster: Cluster) -> bool:
    """Return whether all controllers accept TLS on their Slurm port, and can record which other programs do."""
    return cluster.machine_version >= 8


def supports_inputs(cluster: Cluster) -> bool:
    """Return whether the cluster has data sets, inputs of jobs, and a record of full disks."""
    return cluster.settings.has_lab_defaults


def supports_coordinator_limits(cluster: Cluster) -> bool:
    """Return whether an association can record which of its limits a coordinator set."""
    return cluster.machine_version >= 8


def supports_reported_end_times(cluster: Cluster) -> bool:
    """Return whether the report of a script's or step's end can say when that was."""
    return cluster.machine_version >= 8


def supports_venvs(cluster: Cluster) -> bool:
    """Return whether a job can have a Python environment."""
    return cluster.machine_version >= 8


def supports_output_start(cluster: Cluster) -> bool:
    """Return whether a job can record where the output of its first run begins."""
    return cluster.machine_version >= 8


def supports_lost_runs(cluster: Cluster) -> bool:
    """Return whether a job can wait for the nodes that it has lost, and its owner can end that wait."""
    return cluster.machine_version >= 8


def supports_automatic_hosts(cluster: Cluster) -> bool:
    """Return whether a host can be recorded as one that becomes a controller when it is needed."""
    return cluster.machine_version >= AUTOMATIC_HOSTS_VERSION


def supports_gpu_parts(cluster: Cluster) -> bool:
    """Return whether GPUs can have milligpus, and the keys `share_gpus_between_users` and `room_for_cpu_jobs` exist."""
    return cluster.machine_version >= 8
