"""The rules of machine version 8 that version 9 changed."""

from flurm.core.commands import RegisterNode
from flurm.core.records.cluster import Cluster


def min_tmp_disk_percent(cluster: Cluster, command: RegisterNode) -> float:
    """Require all of the configured TmpDisk, also without a slurm.conf."""
    return 100
