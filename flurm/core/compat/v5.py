"""Rules of machine version 5 that version 6 changed. Earlier versions use them too."""

from collections.abc import Collection

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.select.gres_request import GresPolicy


def is_partition_needed(cluster: Cluster, name: str, jobs: list[Job]) -> bool:
    """Let completing jobs, too, prevent the deletion of their partition."""
    return any(job.state is JobState.PENDING or job.partition == name for job in jobs)


def gres_policy(cluster: Cluster) -> GresPolicy:
    """Count only the requested sockets, and give a whole-node job all of an `explicit` GRES that it requests."""
    return GresPolicy()


def recompute_totals(cluster: Cluster, old: JobSpec, spec: JobSpec, changed: Collection[str]) -> JobSpec:
    """Ignore the licenses in --tres-per-task when a job is updated."""
    return spec
