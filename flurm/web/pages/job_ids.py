"""Parsing of the job IDs in URLs, at a cost that is bounded by the cluster's array size."""

from flurm.core.jobs.arrays import task_id_limit
from flurm.core.jobs.targets import Target, parse_target
from flurm.core.records.cluster import Cluster


def parse_job_id(text: str, cluster: Cluster) -> Target | None:
    """Parse a job ID expression. Return None if it is invalid, or has a range that exceeds MaxArraySize."""
    job_id, _, tasks = text.partition("_")
    # A single task may be in accounting from a time when larger arrays were allowed.
    if "-" not in tasks or (base := parse_target(job_id)) is None:
        return parse_target(text)
    return parse_target(text, task_id_limit(cluster, base.job_id))
