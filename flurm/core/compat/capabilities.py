"""Checks of which commands the leader may propose under the active machine version.

During a rolling upgrade, controllers of the previous release cannot decode or execute newer commands and fields. The
bridge, the scheduler and the actors ask these predicates before they use one. Rules of the state machine never do: they
are replaced as a whole (`flurm.core.compat.dispatch`). What `versions.OLDEST_LIVE_VERSION` has needs no predicate.
"""

from flurm.core.records.cluster import Cluster


def supports_leaving_default(cluster: Cluster) -> bool:
    """Return whether the jobs and usage of a user who leaves the account `default` move to the new one."""
    return cluster.machine_version >= 9


def supports_gpu_handover(cluster: Cluster) -> bool:
    """Return whether a node can record unreleased GPUs, and a run the job that overdrew its GPU."""
    return cluster.machine_version >= 9


def supports_file_conversions(cluster: Cluster) -> bool:
    """Return whether the cluster can no longer return to release 0.4.0, which needs the nodes' files as they are."""
    return cluster.machine_version >= 9


def supports_venv_selection(cluster: Cluster) -> bool:
    """Return whether a job can record its extras and groups, and what the submitter's uv has resolved."""
    return cluster.machine_version >= 9


def supports_damaged_disks(cluster: Cluster) -> bool:
    """Return whether the state can record that a node has found stored files damaged."""
    return cluster.machine_version >= 9


def supports_pauses(cluster: Cluster) -> bool:
    """Return whether jobs can be paused, and nodes drained with `flurm drain`."""
    return cluster.machine_version >= 9


def supports_input_places(cluster: Cluster) -> bool:
    """Return whether a job can continue another, and have --from with a target, an array or --now."""
    return cluster.machine_version >= 9


def supports_directory_nodes(cluster: Cluster) -> bool:
    """Return whether a job can be restricted to the nodes with its working directory. A sibling could not check it."""
    return cluster.machine_version >= 9 and cluster.settings.has_lab_defaults and cluster.federation is None


def supports_naming_single_copies(cluster: Cluster) -> bool:
    """Return whether the state can record which jobs have their files on only one machine."""
    return cluster.machine_version >= 9
