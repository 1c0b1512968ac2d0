"""Select the batch host: the first allocated node, or the first one that satisfies --batch."""

from itertools import compress

from flurm.core.compat.dispatch import versioned
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Allocation, JobSpec
from flurm.core.select.demand import features_of
from flurm.core.select.features import is_expression, which_match


def ordered_node_names(cluster: Cluster, spec: JobSpec, allocation: Allocation) -> tuple[str, ...]:
    """Return the names of the allocated nodes, with the batch host first."""
    names = cluster.names_in(allocation.node_mask)
    return tuple(batch_host_first(cluster, names, spec.batch_features) if spec.batch_features else names)


@versioned
def batch_host_first(cluster: Cluster, names: list[str], batch_features: str) -> list[str]:
    """Move the first node that satisfies --batch to the front of the list."""
    if not is_expression(batch_features, is_accepted=True):
        return names
    node_features = (features_of(cluster.nodes[name]) for name in names)
    matching = list(compress(names, which_match(batch_features, node_features)))
    return [*matching[:1], *(name for name in names if name not in matching[:1])]
