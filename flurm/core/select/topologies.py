"""The topologies in effect: the configured ones, with nodes moved to the units that their `Topology=` names."""

from functools import lru_cache

from flurm.core.records.cluster import Cluster
from flurm.core.records.nodes import Partition, Switch
from flurm.core.records.record import UNLIMITED
from flurm.core.records.state_cache import StateCache
from flurm.core.records.topology import BLOCK, TREE, Topology
from flurm.core.select.node_names import compress, expand
from flurm.core.select.topology_units import UnitAssignment

_CACHE: StateCache[None, dict[str, Topology]] = StateCache("settings node_order shape_version")
_ASSIGNMENTS: StateCache[None, UnitAssignment] = StateCache("settings node_order shape_version")


def topology_of(cluster: Cluster, partition: Partition | None) -> Topology:
    """Return the topology in effect for a partition, or the cluster's default topology for None."""
    topologies = effective_topologies(cluster)
    return topologies.get((partition and partition.topology) or "") or next(iter(topologies.values()))


def effective_topologies(cluster: Cluster) -> dict[str, Topology]:
    """Return the topologies in effect by name. The first is the default, and there is always one."""
    cache = _CACHE.for_state(cluster)
    if None not in cache:
        configured = configured_topologies(cluster.settings.topologies, cluster.settings.switches)
        if cluster.settings.topologies or (cluster.settings.switches and _node_settings(cluster)):
            configured = unit_assignment(cluster).topologies(cluster.nodes)
        cache[None] = {topology.name: topology for topology in configured}
    return cache[None]


def unit_assignment(cluster: Cluster) -> UnitAssignment:
    """Return the nodes' units. A node whose `Topology=` has become invalid stays where the topology file puts it."""
    cache = _ASSIGNMENTS.for_state(cluster)
    if None not in cache:
        configured = configured_topologies(cluster.settings.topologies, cluster.settings.switches)
        settings = _node_settings(cluster)
        assignment = UnitAssignment(configured, settings)
        if assignment.errors:
            valid = {node: setting for node, setting in settings.items() if setting not in assignment.errors}
            assignment = UnitAssignment(configured, valid)
        cache[None] = assignment
    return cache[None]


def _node_settings(cluster: Cluster) -> dict[str, str]:
    """Return the `Topology=` of each node that has one, in index order."""
    nodes = map(cluster.nodes.__getitem__, cluster.node_order)
    return {node.name: node.topology for node in nodes if node.topology is not None}


def configured_topologies(topologies: tuple[Topology, ...], switches: tuple[Switch, ...]) -> tuple[Topology, ...]:
    """Return the named topologies if there are any, or else the one that the switches of topology.conf describe."""
    if topologies:
        return topologies
    if not switches:
        return (Topology(),)
    if not switches[0].block_size:
        return (Topology(kind=TREE, units=switches),)
    blocks = tuple(switch for switch in switches if not switch.level)
    sizes = tuple(sorted({switch.block_size for switch in switches} - {UNLIMITED}))
    return (Topology(kind=BLOCK, units=blocks, block_sizes=sizes),)


@lru_cache(maxsize=64)
def as_switches(topology: Topology) -> tuple[Switch, ...]:
    """Return a topology as a switch hierarchy.

    Each block is a leaf, adjacent blocks combine into the larger block sizes, and a nameless root covers all of them.
    """
    if topology.kind != BLOCK:
        return topology.units
    members = {block.name: expand(block.nodes) for block in topology.units}
    switches, names, sizes = [], list(members), topology.block_sizes
    for level, size in enumerate(sizes):
        for group in (names[first : first + size // sizes[0]] for first in range(0, len(names), size // sizes[0])):
            if len(group) > 1 or not level:
                nodes = compress([node for name in group for node in members[name]])
                switches.append(Switch(compress(group), level, nodes, block_size=size))
    all_nodes = compress([node for nodes_of_block in members.values() for node in nodes_of_block])
    return (*switches, Switch("", len(sizes), all_nodes, block_size=UNLIMITED))
