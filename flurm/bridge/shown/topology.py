"""The network as clients see it: `scontrol show topology`."""

from __future__ import annotations

from flurm.core.records.cluster import Cluster
from protocol.constants import TopologyPlugin
from protocol.messages import (
    Topology,
    TopologyBlock,
    TopologyInfoResponse,
    TopologyOldSwitch,
    TopologySwitch,
    TopologyTree,
)

__all__ = ["response"]

_PLUGINS = {
    "topology/tree": TopologyPlugin.TREE,
    "topology/block": TopologyPlugin.BLOCK,
    "topology/3d_torus": TopologyPlugin.TORUS3D,
}


def response(cluster: Cluster, configured: str | None = None) -> TopologyInfoResponse:
    """Every switch, in both layouts: that of releases until 23.02 and that with a plugin's number from 23.11 on.

    configured: the site's TopologyPlugin. Without switches it is named all the same: scontrol dies of any other.
    """
    switches = cluster.settings.switches
    old = [TopologyOldSwitch(e.level, e.link_speed, e.name, e.nodes, e.switches) for e in switches if e.name]
    if switches and switches[0].block_size:
        blocks = [
            TopologyBlock(e.level > 0, place, e.name, e.nodes, e.block_size)
            for place, e in enumerate(switches)
            if e.name
        ]
        return TopologyInfoResponse(TopologyTree(switches=old), Topology(plugin_id=TopologyPlugin.BLOCK, blocks=blocks))
    new = [TopologySwitch(each.level, each.link_speed, each.name, each.nodes, each.switches) for each in switches]
    plugin = TopologyPlugin.TREE if switches else _PLUGINS.get((configured or "").lower(), TopologyPlugin.FLAT)
    return TopologyInfoResponse(TopologyTree(switches=old), Topology(plugin_id=plugin, switches=new))
