"""The responses for `scontrol show topology` and `scontrol show topoconf`."""

from functools import lru_cache

from flurm.core.records import topology as records
from flurm.core.records.cluster import Cluster
from flurm.core.select.topologies import as_switches, effective_topologies, topology_of
from protocol.constants import TopologyPlugin
from protocol.hostlist import expand, fold, sort_hostnames
from protocol.messages import (
    Topology,
    TopologyBlock,
    TopologyInfoResponse,
    TopologyOldSwitch,
    TopologySwitch,
    TopologyTree,
)
from protocol.versions import Version

_PLUGINS = {
    "topology/tree": TopologyPlugin.TREE,
    "topology/block": TopologyPlugin.BLOCK,
    "topology/3d_torus": TopologyPlugin.TORUS3D,
    "topology/torus3d": TopologyPlugin.TORUS3D,
    "topology/ring": TopologyPlugin.RING,
}


def topology_response(
    cluster: Cluster, configured: str | None = None, name: str | None = None, version: int = Version.V25_05
) -> TopologyInfoResponse:
    """List the units of the named or default topology, in the format up to 23.02 and in the one with a plugin ID.

    scontrol crashes on a plugin that it has not loaded. Unless it has read topology.yaml, which it does from 25.05 on,
    it has loaded only `configured`, the site's TopologyPlugin.
    """
    topology = effective_topologies(cluster)[name] if name else topology_of(cluster, None)
    switches = [switch for switch in as_switches(topology) if switch.name]
    is_loaded = version >= Version.V25_05 if cluster.settings.topologies else bool(switches)
    plugin = f"topology/{topology.kind}" if is_loaded else (configured or "").lower()
    info = Topology(plugin_id=_PLUGINS.get(plugin, TopologyPlugin.FLAT))
    if topology.kind == records.BLOCK:
        switches = [e.with_(nodes=fold(sort_hostnames(expand(e.nodes)))) if e.level else e for e in switches]
        info.blocks = [TopologyBlock(e.level > 0, i, e.name, e.nodes, e.block_size) for i, e in enumerate(switches)]
    else:
        info.switches = [TopologySwitch(e.level, e.link_speed, e.name, e.nodes, e.switches) for e in switches]
    old = [TopologyOldSwitch(e.level, e.link_speed, e.name, e.nodes, e.switches) for e in switches]
    return TopologyInfoResponse(TopologyTree(switches=old), info)


def format_topology_yaml(cluster: Cluster) -> str:
    """Return the topologies in effect as a topology.yaml."""
    return _dump(tuple(effective_topologies(cluster).values()))


@lru_cache(maxsize=1)
def _dump(topologies: tuple[records.Topology, ...]) -> str:
    import yaml

    class Dumper(yaml.SafeDumper):
        """A YAML writer that leaves null values blank, as Slurm does."""

    Dumper.add_representer(type(None), lambda dumper, _: dumper.represent_scalar("tag:yaml.org,2002:null", ""))
    entries = [_yaml_entry(topology) for topology in topologies]
    return yaml.dump(entries, Dumper=Dumper, sort_keys=False, version=(1, 1), explicit_end=True)


def _yaml_entry(topology: records.Topology) -> dict[str, object]:
    entry: dict[str, object] = {"topology": topology.name, "cluster_default": topology.is_default}
    entry |= {kind: {} for kind in ("block", "flat", "ring", "torus3d", "tree")}
    if topology.kind == records.BLOCK:
        blocks = [{"block": unit.name, "nodes": unit.nodes or None} for unit in topology.units]
        return entry | {"block": {"block_sizes": list(topology.block_sizes), "blocks": blocks}}
    if topology.kind == records.TREE:
        switches = [
            {"switch": unit.name, "children": unit.switches, "nodes": None if unit.level else unit.nodes or None}
            for unit in topology.units
        ]
        return entry | {"tree": {"switches": switches}}
    return entry | {"flat": True}
