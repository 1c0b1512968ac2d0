"""The response for `scontrol show topology`."""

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

__all__ = ["topology_response"]

_PLUGINS = {
    "topology/tree": TopologyPlugin.TREE,
    "topology/block": TopologyPlugin.BLOCK,
    "topology/3d_torus": TopologyPlugin.TORUS3D,
}


def topology_response(cluster: Cluster, configured: str | None = None) -> TopologyInfoResponse:
    """List all switches in both formats: the one up to 23.02, and the one with a plugin ID from 23.11 on.

    `configured` is the site's TopologyPlugin. It is reported even without switches, because scontrol crashes on any
    other plugin.
    """
    switches = cluster.settings.switches
    old = [TopologyOldSwitch(e.level, e.link_speed, e.name, e.nodes, e.switches) for e in switches if e.name]
    if switches and switches[0].block_size:
        blocks = [
            TopologyBlock(e.level > 0, index, e.name, e.nodes, e.block_size)
            for index, e in enumerate(switches)
            if e.name
        ]
        return TopologyInfoResponse(TopologyTree(switches=old), Topology(plugin_id=TopologyPlugin.BLOCK, blocks=blocks))
    new = [TopologySwitch(item.level, item.link_speed, item.name, item.nodes, item.switches) for item in switches]
    plugin = TopologyPlugin.TREE if switches else _PLUGINS.get((configured or "").lower(), TopologyPlugin.FLAT)
    return TopologyInfoResponse(TopologyTree(switches=old), Topology(plugin_id=plugin, switches=new))
