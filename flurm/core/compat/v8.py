"""The rules of machine version 8 that version 9 changed."""

from collections.abc import Sequence

from flurm.core.commands import RegisterNode
from flurm.core.records.cluster import Cluster
from flurm.core.records.fault_tolerance import JobRun
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.registry import Row


def min_tmp_disk_percent(cluster: Cluster, command: RegisterNode) -> float:
    """Require all of the configured TmpDisk, also without a slurm.conf."""
    return 100


def move_usage_and_jobs(cluster: Cluster, rows: Sequence[Row], now_s: int) -> Cluster:
    """Leave the usage and the jobs of a user who is removed from `default` with that account."""
    return cluster


def in_present_account(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """Requeue a job in `default` even if its user has left that account."""
    return spec


def remember_last_number(cluster: Cluster, owner: str, name: str, number: int) -> Cluster:
    """Forget a removed data set, so that a new one of its name starts again at version 1."""
    return cluster


def lacked_directory(cluster: Cluster, job: Job, run: JobRun) -> bool:
    """Count a run that could not enter its working directory against its nodes, like any other failure."""
    return False
