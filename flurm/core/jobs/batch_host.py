"""Which node of an allocation runs the batch script: the first, or the first with what --batch asks for."""

from itertools import compress

from flurm.core.places.demand import features_of
from flurm.core.places.features import is_expression, which_match
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Allocation, JobSpec

__all__ = ["names_of"]


def names_of(cluster: Cluster, spec: JobSpec, allocation: Allocation) -> tuple[str, ...]:
    """The allocation's nodes, the batch host first."""
    names = cluster.names_in(allocation.node_mask)
    if spec.batch_features and cluster.machine_version >= 2 and is_expression(spec.batch_features, is_accepted=True):
        node_features = (features_of(cluster.nodes[name]) for name in names)
        able = list(compress(names, which_match(spec.batch_features, node_features)))
        names = [*able[:1], *(name for name in names if name not in able[:1])]
    return tuple(names)
