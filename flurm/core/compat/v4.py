"""Rules of machine version 4 that version 5 changed. Earlier versions use them too."""

from flurm.core.effects import Effect
from flurm.core.records.cluster import Cluster
from flurm.core.records.fault_tolerance import RunCause
from flurm.core.records.jobs import Job
from flurm.core.records.step_usage import StepUsage


def record_run(
    cluster: Cluster, job: Job, cause: RunCause, failed_nodes: tuple[str, ...], now_s: int
) -> tuple[Cluster, Job]:
    """Keep no history of a job's runs."""
    return cluster, job


def handle_daemon_change(cluster: Cluster, name: str, now_s: int) -> tuple[Cluster, tuple[Effect, ...]]:
    """Do nothing, because no job depends on the kind of node daemon."""
    return cluster, ()


def is_requested(cluster: Cluster, job: Job) -> bool:
    """Ignore a job's request for expedited requeues."""
    return False


def record_peak_memory(cluster: Cluster, job_id: int, used: StepUsage) -> Cluster:
    """Do nothing, because jobs have no run history."""
    return cluster
