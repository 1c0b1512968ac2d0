"""The port at which the ranks of a run meet (MASTER_PORT). No two jobs on a node have the same one.

The port follows from the job's ID. Only if another job has that one does the run record how far it has moved on.
"""

from flurm.core.compat.dispatch import versioned
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job

PORTS = range(20000, 29500)
"""Below Linux's ephemeral ports, which any connection may take, and below torchrun's default."""


def master_port(job: Job) -> int:
    """Return the port of a job's current run."""
    return _port_at(job.id + job.port_offset)


@versioned
def choose_offset(cluster: Cluster, job_id: int, node_names: tuple[str, ...]) -> int:
    """Return the `port_offset` of a job that starts on these nodes. Any of them may be the first node of a step."""
    if not cluster.settings.has_lab_defaults:
        return 0
    nodes = map(cluster.nodes.__getitem__, node_names)
    others = {other for node in nodes for other in (*node.jobs, *node.completing_jobs)} - {job_id}
    taken = {master_port(cluster.jobs[other]) for other in others if other in cluster.jobs}
    return next((offset for offset in range(len(PORTS)) if _port_at(job_id + offset) not in taken), 0)


def _port_at(position: int) -> int:
    return PORTS[position % len(PORTS)]
