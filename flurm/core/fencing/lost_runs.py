"""Runs without a lease that may still execute on a node that the job has lost.

Nothing stops such a run while its node is silent. The node lists the job in `Node.lost` until it has confirmed its
cleanup, which it also does after a reboot, or until it is powered down or deleted. `Job.lost_nodes` says where to look.
A requeued job stays COMPLETING for that long. A finished one does not, but waits in the same way if it is requeued.
"""

from flurm.core.jobs import retries
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node


def with_lost_node(cluster: Cluster, job: Job, node: Node) -> Job:
    """Return a job that leaves `node` without its cleanup, with a note of that node if the next run must wait for it.

    With --fence the lease decides instead, and --no-fence accepts an overlap.
    """
    if not cluster.settings.has_lab_defaults or node.sleep or retries.options_of(cluster, job).fence is not None:
        return job
    return job if node.name in job.lost_nodes else job.with_(lost_nodes=(*job.lost_nodes, node.name))


def unconfirmed_nodes(cluster: Cluster, job: Job) -> tuple[str, ...]:
    """Return the nodes on which the job's latest run may still execute, although it no longer holds them."""
    return tuple(name for name in job.lost_nodes if name in cluster.nodes and job.id in cluster.nodes[name].lost)


def nodes_to_terminate(cluster: Cluster, job: Job) -> tuple[str, ...]:
    """Return the nodes whose cleanup a COMPLETING job is waiting for."""
    return (*cluster.names_in(job.completing), *unconfirmed_nodes(cluster, job))
