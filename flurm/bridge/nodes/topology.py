"""Validation of the `Topology=` settings in administrators' requests and in node registrations."""

import re

from flurm.core.commands import RegisterNode
from flurm.core.effects import Rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, Refusal
from flurm.core.select.topologies import effective_topologies, unit_assignment
from flurm.core.select.topology_units import TopologyError

_SETTING = re.compile(r'(?i)(?:^|\s)topology\s*=\s*"?([^\s"]+)')


def check_partition_topology(cluster: Cluster, name: str | None) -> Rejected | None:
    """Reject a partition's `Topology=` unless it is absent, empty or the name of a topology."""
    if name and name not in effective_topologies(cluster):
        return Rejected(Refusal.REQUESTED_TOPO_CONFIG_UNAVAILABLE, f"topology {name[:64]} is not defined")
    return None


def resolve_node_topology(cluster: Cluster, setting: str | None) -> str | Rejected | None:
    """Return a node's `Topology=` in the form to store, None if it is absent, or a rejection."""
    if setting is None:
        return None
    try:
        return unit_assignment(cluster).normalize(setting)
    except TopologyError as error:
        return Rejected(Refusal.REQUESTED_TOPO_CONFIG_UNAVAILABLE, str(error))


def with_reported_topology(command: RegisterNode, conf: str | None, cluster: Cluster) -> RegisterNode:
    """Add the `Topology=` of a daemon's `--conf` option to its registration, or the fault if it is invalid.

    An administrator's change is kept until the daemon of a configured node restarts, or until the definition of a
    dynamic node changes.
    """
    node, definition = cluster.nodes.get(command.name), command.dynamic_node
    setting = next(reversed(_SETTING.findall(conf or "")), None)
    is_new = command.startup and node is not None and node.declared is None
    if definition is not None:
        is_new = node is None or node.declared != definition.declared
        setting = setting or (definition.topology if node is None else None)  # NodeName=DEFAULT may set it.
        command = command.with_(dynamic_node=definition.with_(topology=None, configured_topology=None))
    if setting is None:
        return command
    if node and not is_new and node.topology != node.configured_topology and not node.flags & NodeFlag.INVALID_REG:
        return command
    resolved = resolve_node_topology(cluster, setting)
    if isinstance(resolved, Rejected):
        return command.with_(topology_fault=f"Failed to set topology '{setting[:200]}'")
    return command.with_(topology=resolved)
