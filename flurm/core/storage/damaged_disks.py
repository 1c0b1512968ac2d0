"""The disks on which nodes and controllers have found stored files damaged, for `flurm status`."""

from immutables import Map

from flurm.core.commands import RecordDamagedDisk
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster


def record(cluster: Cluster, command: RecordDamagedDisk) -> Outcome:
    """Store what a node says about its disk, and forget the nodes that have left the cluster."""
    if command.until_s:
        recent = Map({name: each for name, each in cluster.damaged_controllers.items() if each[1] > command.now_s})
        return Outcome(cluster.with_(damaged_controllers=recent.set(command.node, (command.text, command.until_s))))
    table = cluster.damaged_disks.set(command.node, command.text)
    return Outcome(
        cluster.with_(damaged_disks=Map({name: text for name, text in table.items() if text and name in cluster.nodes}))
    )


def describe(cluster: Cluster, now_s: float) -> dict[str, str]:
    """Return what was found on each node and controller."""
    controllers = sorted(cluster.damaged_controllers.items())
    nodes = {name: text for name, text in sorted(cluster.damaged_disks.items()) if name in cluster.nodes}
    return {f"controller {name}": text for name, (text, until_s) in controllers if now_s < until_s} | nodes
