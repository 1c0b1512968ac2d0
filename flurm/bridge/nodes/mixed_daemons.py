"""Support for jobs that span both slurmd and flurmd nodes."""

from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job

_MIN_TREE_WIDTH = 2


def pmi2_variables(job: Job, cluster: Cluster) -> dict[str, str]:
    """Return the environment that makes PMI2 work in a job with both slurmd and flurmd nodes.

    slurmd gathers PMI2 data along a tree of the step's nodes, which flurmd does not join. If the tree is as wide as the
    job, each node sends its data directly to srun.
    """
    names = [
        name for member in (cluster.components_of(job) if job.het_components else [job]) for name in member.node_names
    ]
    daemons = {node.facts.is_flurm for node in map(cluster.nodes.get, names) if node and node.facts}
    return {"SLURM_PMI2_TREE_WIDTH": str(len(names))} if len(daemons) > 1 and len(names) > _MIN_TREE_WIDTH else {}
