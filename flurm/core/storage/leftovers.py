"""The files that ended jobs have left in the nodes' /dev/shm, for `flurm status`."""

from immutables import Map

from flurm.core.commands import RecordLeftovers
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster


def record(cluster: Cluster, command: RecordLeftovers) -> Outcome:
    """Store what a node says, and forget the nodes that have left the cluster."""
    table = describe(cluster.with_(leftovers=cluster.leftovers.set(command.node, command.text)))
    return Outcome(cluster.with_(leftovers=Map(table)))


def describe(cluster: Cluster) -> dict[str, str]:
    """Return the text of each node that has one."""
    return {name: text for name, text in sorted(cluster.leftovers.items()) if text and name in cluster.nodes}
