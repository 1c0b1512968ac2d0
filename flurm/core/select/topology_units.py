"""Assignment of nodes to switches and blocks by their `Topology=` setting.

A setting such as "fabric:spine:leaf7,racks:b2" replaces all of a node's entries in the topology file, so the node is in
no unit of a topology that the setting omits. A switch path starts at an existing switch and creates the missing ones
below it. Such a switch exists for as long as a node's setting names it. Blocks are never created.
"""

import re
from collections.abc import Container, Mapping
from functools import lru_cache
from itertools import pairwise

from flurm.core.records.nodes import Switch
from flurm.core.records.topology import BLOCK, TREE, Topology
from flurm.core.select.node_names import NodeListError, compress, expand

MAX_SETTING_CHARS, MAX_PATH_LENGTH = 4096, 16
_SWITCH_NAME = re.compile(r"[^\s\[\]]{1,64}")


class TopologyError(ValueError):
    """A `Topology=` setting that does not fit the configured topologies."""


class UnitAssignment:
    """The units of all topologies, after nodes have been moved to the units that their settings name."""

    def __init__(self, topologies: tuple[Topology, ...], settings: Mapping[str, str]) -> None:
        """Apply the `Topology=` settings, which are given by node name, and note the invalid ones in `errors`."""
        self._tables = {topology.name: _UnitTable(topology, settings) for topology in topologies}
        self.errors: dict[str, str] = {}
        """The reason why each invalid setting was not applied."""
        nodes_by_setting: dict[str, list[str]] = {}
        for node, setting in settings.items():
            nodes_by_setting.setdefault(setting, []).append(node)
        for setting, nodes in nodes_by_setting.items():
            self._assign(setting, nodes)
        for setting in list(self.errors):  # A later node may have created the switch.
            del self.errors[setting]
            self._assign(setting, nodes_by_setting[setting])

    def normalize(self, setting: str) -> str:
        """Return a setting in a form that relies on no switch created by another node. Raises TopologyError."""
        return ",".join(":".join([name, *path]) for name, path in self._resolve(setting).items())

    def topologies(self, nodes: Container[str]) -> tuple[Topology, ...]:
        """Return the resulting topologies, limited to the given nodes."""
        return tuple(table.to_topology(nodes) for table in self._tables.values())

    def _assign(self, setting: str, nodes: list[str]) -> None:
        try:
            paths = self._resolve(setting)
        except TopologyError as error:
            self.errors[setting] = str(error)
            return
        for name, path in paths.items():
            self._tables[name].add(path, nodes)

    def _resolve(self, setting: str) -> dict[str, list[str]]:
        """Return the path of units that a setting names in each topology. Raises TopologyError."""
        if len(setting) > MAX_SETTING_CHARS:
            raise TopologyError(f"expected at most {MAX_SETTING_CHARS} characters")
        paths = {}
        for item in filter(None, setting.split(",")):
            name, *path = item.rstrip(":").split(":")
            if name not in self._tables:
                raise TopologyError(f"topology {name} is not defined")
            paths[name] = self._tables[name].resolve(path)
        return paths


class _UnitTable:
    """The child switches and the nodes of each unit of one topology."""

    def __init__(self, topology: Topology, moved: Mapping[str, str]) -> None:
        """Start with a configured topology, without the `moved` nodes."""
        self._topology = topology
        self._children = {unit.name: _names_in(unit.switches or "") for unit in topology.units}
        self._nodes = {
            unit.name: [] if unit.level else [node for node in _names_in(unit.nodes) if node not in moved]
            for unit in topology.units
        }
        self._created: dict[str, list[str]] = {}
        """The path from a configured switch to each created one."""

    def resolve(self, path: list[str]) -> list[str]:
        """Validate a path to a block or leaf switch, and return one that starts at a configured unit."""
        name, kind = self._topology.name, self._topology.kind
        if not path or kind not in (TREE, BLOCK):
            return path
        if kind == BLOCK and (len(path) > 1 or path[0] not in self._nodes):
            raise TopologyError(f"topology {name} has no block {':'.join(path)}")
        if path[0] not in self._nodes:
            raise TopologyError(f"topology {name} has no switch {path[0]}")
        if self._children.get(path[-1]):
            raise TopologyError(f"{path[-1]} is not a leaf switch")
        # As in Slurm, a switch that exists keeps its parent, whatever the path says.
        last = max(index for index, unit in enumerate(path) if unit in self._nodes)
        parent, new = path[last], path[last + 1 :]
        if new and self._nodes[parent]:
            raise TopologyError(f"switch {parent} has nodes, so it cannot have child switches")
        full = [*self._created.get(parent, [parent]), *new]
        if len(full) > MAX_PATH_LENGTH or len(set(full)) < len(full) or not all(map(_SWITCH_NAME.fullmatch, new)):
            raise TopologyError(f"expected up to {MAX_PATH_LENGTH} distinct switch names of up to 64 characters")
        return path if path[-len(full) :] == full and path[0] not in self._created else full

    def add(self, path: list[str], nodes: list[str]) -> None:
        """Add nodes to the last unit of a path from `resolve`, creating the switches that are missing."""
        if not path or not self._nodes:
            return
        last = max(index for index, unit in enumerate(path) if unit in self._nodes)
        for parent, child in pairwise(path[last:]):
            self._children[parent] += (child,)
            self._children[child], self._nodes[child] = (), []
            self._created[child] = [*self._created.get(parent, [parent]), child]
        self._nodes[path[-1]] += nodes

    def to_topology(self, existing: Container[str]) -> Topology:
        """Return the topology with each unit's level, children and `existing` nodes."""
        subtrees: dict[str, tuple[int, set[str]]] = {}

        def subtree(name: str) -> tuple[int, set[str]]:
            if name not in subtrees:
                below = [subtree(child) for child in self._children[name] if child in self._nodes]
                nodes = {node for node in self._nodes[name] if node in existing}.union(*(item[1] for item in below))
                subtrees[name] = max((level + 1 for level, _ in below), default=0), nodes
            return subtrees[name]

        units = []
        for unit in (*self._topology.units, *(Switch(name, link_speed=0) for name in self._created)):
            level, nodes = subtree(unit.name)
            created = [child for child in self._children[unit.name] if child in self._created]
            children = ",".join(filter(None, [unit.switches, *created])) or None
            units.append(unit.with_(level=level, nodes=compress(sorted(nodes, key=_name_order)), switches=children))
        return self._topology.with_(units=tuple(units))


@lru_cache(maxsize=4096)
def _names_in(hostlist: str) -> tuple[str, ...]:
    """Expand a hostlist. As in node selection, a malformed one is empty."""
    try:
        return tuple(expand(hostlist))
    except NodeListError:
        return ()


def _name_order(name: str) -> tuple[str, int, str]:
    return name.rstrip("0123456789"), len(name), name
