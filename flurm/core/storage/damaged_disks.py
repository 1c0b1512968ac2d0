"""The disks on which nodes have found stored files damaged, for `flurm status`."""

from immutables import Map

from flurm.core.commands import RecordDamagedDisk
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster


def record(cluster: Cluster, command: RecordDamagedDisk) -> Outcome:
    """Store what a node says about its disk, and forget the nodes that have left the cluster."""
    table = cluster.damaged_disks.set(command.node, command.text)
    return Outcome(
        cluster.with_(damaged_disks=Map({name: text for name, text in table.items() if text and name in cluster.nodes}))
    )


def describe(cluster: Cluster) -> dict[str, str]:
    """Return what was found on each node."""
    return {name: text for name, text in sorted(cluster.damaged_disks.items()) if name in cluster.nodes}
