"""Rules of machine version 5 that version 6 changed. Earlier versions use them too."""

from collections.abc import Collection

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.nodes import Partition
from flurm.core.select.gres_request import GresPolicy
from flurm.core.select.request import ResourceRequest
from flurm.core.select.topology_block import BlockRequest


def block_request_of(cluster: Cluster, request: ResourceRequest, partition: Partition) -> BlockRequest | None:
    """Treat blocks as strict switches, without segments or exclusive blocks."""
    return None


def frees_system_cores(cluster: Cluster, count: int) -> bool:
    """Return False: --core-spec could only add to the cores that a node reserves for the system."""
    return False


def is_partition_needed(cluster: Cluster, name: str, jobs: list[Job]) -> bool:
    """Let completing jobs, too, prevent the deletion of their partition."""
    return any(job.state is JobState.PENDING or job.partition == name for job in jobs)


def gres_policy(cluster: Cluster) -> GresPolicy:
    """Count only the requested sockets, and give a whole-node job all of an `explicit` GRES that it requests."""
    return GresPolicy()


def recompute_totals(cluster: Cluster, old: JobSpec, spec: JobSpec, changed: Collection[str]) -> JobSpec:
    """Ignore the licenses in --tres-per-task when a job is updated."""
    return spec
