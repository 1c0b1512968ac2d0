"""Checks of which commands the leader may propose under the active machine version.

During a rolling upgrade, controllers of the previous release cannot decode or execute newer commands and fields. The
bridge, the scheduler and the actors ask these predicates before they use one. Rules of the state machine never do: they
are replaced as a whole (`flurm.core.compat.dispatch`). What `versions.OLDEST_LIVE_VERSION` has needs no predicate.

A predicate is a function `supports_NAME(cluster)` that compares `cluster.machine_version` with the newest version.
"""

from flurm.core.records.cluster import Cluster


def supports_script_exits(cluster: Cluster) -> bool:
    """Return whether the state can record that a job's script has exited while its files are being synced."""
    return cluster.machine_version >= 10


def supports_leftovers(cluster: Cluster) -> bool:
    """Return whether the state can record what ended jobs have left in /dev/shm."""
    return cluster.machine_version >= 10
