"""What a job needs whose nodes have both kinds of daemon."""

from __future__ import annotations

from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job

__all__ = ["variables"]

_NARROWEST_TREE = 2


def variables(job: Job, cluster: Cluster) -> dict[str, str]:
    """For its steps. slurmd gathers PMI2's data up a tree of a step's nodes, in which flurmd takes no part; in one that
    is as wide as the job, each sends its own to srun."""
    names = [name for part in (cluster.parts_of(job) if job.parts else [job]) for name in part.node_names]
    daemons = {node.facts.is_flurm for node in map(cluster.nodes.get, names) if node and node.facts}
    return {"SLURM_PMI2_TREE_WIDTH": str(len(names))} if len(daemons) > 1 and len(names) > _NARROWEST_TREE else {}
