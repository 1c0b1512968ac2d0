"""Reads the switch hierarchy from topology.conf, for topology/tree and topology/block.

As in slurmctld, switches that do not form a tree are an error. Unknown nodes, and nodes on no leaf switch or on
several, only cause warnings.
"""

from __future__ import annotations

from collections import Counter
from pathlib import Path

from flurm.config.errors import ConfigError
from flurm.config.slurmconf.companions import TOPOLOGY_CONF
from flurm.config.slurmconf.parser import Record, Setting, parse_file
from flurm.core.records import nodes as node_records
from flurm.core.records.record import UNLIMITED
from protocol.hostlist import HostlistError, expand, fold, sort_hostnames

__all__ = ["FILE", "load_switches", "topology_address_env"]

FILE = "topology.conf"
_TREE, _BLOCK = "topology/tree", "topology/block"


def load_switches(
    slurm_conf: str, plugin: str | None, nodes: list[str], warnings: list[str]
) -> tuple[node_records.Switch, ...]:
    """Return the switches of the topology.conf next to a slurm.conf, in file order.

    The result is empty unless `plugin` is topology/tree or topology/block. `nodes` lists all configured node names in
    order. Raises ConfigError if the file is invalid.
    """
    if plugin is None or plugin.lower() not in (_TREE, _BLOCK):
        return ()
    path = Path(slurm_conf).with_name(FILE)
    if not path.is_file():
        warnings.append(
            f"{path}: file not found, although TopologyPlugin={plugin} is set; jobs are placed without regard to "
            "network topology"
        )
        return ()
    parsed = parse_file(str(path), TOPOLOGY_CONF).require_valid()
    warnings += parsed.warnings
    if plugin.lower() == _BLOCK:
        block_nodes = {
            name for entry in parsed.records["BlockName"] for name in _expand_hostlist(entry.text("Nodes") or "", entry)
        }
        if missing := [name for name in nodes if name not in block_nodes]:
            warnings.append(f"{FILE}: nodes that are not in any block: {fold(missing)}")
        return _blocks_as_switches(
            parsed.records["BlockName"], next((entry for entry in parsed.settings if entry.key == "BlockSizes"), None)
        )
    return _SwitchTreeBuilder(parsed.records["SwitchName"], nodes, warnings).build()


def topology_address_env(switches: tuple[node_records.Switch, ...], node: str) -> dict[str, str]:
    """Return the SLURM_TOPOLOGY_ADDR variables for a node, or {} if it is not in the topology.

    They give the path from the top switch, or from the node's block, down to the node.
    """
    ancestors = [
        switch for switch in switches if not (switch.block_size and switch.level) and node in expand(switch.nodes)
    ]
    if not ancestors:
        return {}
    levels = sorted({switch.level for switch in ancestors}, reverse=True)
    names = [fold([switch.name for switch in ancestors if switch.level == level]) for level in levels]
    kinds = ["block" if ancestors[0].block_size else "switch"] * len(names)
    return {"SLURM_TOPOLOGY_ADDR": ".".join([*names, node]), "SLURM_TOPOLOGY_ADDR_PATTERN": ".".join([*kinds, "node"])}


def _blocks_as_switches(records: list[Record], block_sizes: Setting | None) -> tuple[node_records.Switch, ...]:
    """Convert BlockName records into a switch hierarchy.

    Each block is a leaf, adjacent blocks combine into the larger BlockSizes, and one root switch covers all of them.
    """
    members = {item.name.value: _expand_hostlist(item.text("Nodes") or "", item) for item in records}
    if not any(members.values()):
        return ()
    smallest = min(filter(None, map(len, members.values())))
    sizes = [smallest << power for power in range(len(members).bit_length())]
    if block_sizes is not None:
        sizes = sorted(int(item) if item.isdecimal() else 0 for item in block_sizes.value.split(","))
        if not 0 < sizes[0] <= smallest or any(item % sizes[0] for item in sizes):
            raise block_sizes.error(
                f"the smallest block size must be from 1 to {smallest} nodes, and the other sizes must be multiples "
                "of it"
            )
    switches, names = [], list(members)
    for level, size in enumerate(sizes):
        for group in (names[first : first + size // sizes[0]] for first in range(0, len(names), size // sizes[0])):
            if len(group) > 1 or not level:
                switches.append(
                    node_records.Switch(
                        fold(group), level, fold([n for item in group for n in members[item]]), block_size=size
                    )
                )
    return (
        *switches,
        node_records.Switch("", len(sizes), fold([n for item in members.values() for n in item]), block_size=UNLIMITED),
    )


class _SwitchTreeBuilder:
    """A single-use builder that validates SwitchName records and converts them to switches."""

    def __init__(self, records: list[Record], nodes: list[str], warnings: list[str]) -> None:
        """Index topology.conf's SwitchName records by name. Raises ConfigError for a duplicate.

        `nodes` lists all configured node names in order. Later problems that are not fatal are appended to `warnings`.
        """
        self._records: dict[str, Record] = {}
        self._node_order = {name: index for index, name in enumerate(nodes)}
        self._warnings = warnings
        self._subtrees: dict[str, tuple[int, set[str]]] = {}
        for record in records:
            if record.name.value in self._records:
                raise record.name.error("this switch is defined more than once")
            self._records[record.name.value] = record

    def build(self) -> tuple[node_records.Switch, ...]:
        """Return all switches in file order, and warn about unknown or badly connected nodes."""
        switches = tuple(self._build_switch(name) for name in self._records)
        self._warn_about_nodes(switches)
        return switches

    def _build_switch(self, name: str) -> node_records.Switch:
        """Convert the named SwitchName record to a `Switch` with its level and all nodes below it."""
        record = self._records[name]
        level, descendants = self._resolve_subtree(name, ())
        nodes, children = record.text("Nodes"), record.text("Switches")
        speed = record.settings.get("LinkSpeed")
        return node_records.Switch(
            name=name,
            level=level,
            nodes=nodes if nodes is not None else fold(sorted(descendants, key=self._node_order.__getitem__)),
            switches=children,
            link_speed=1 if speed is None else int(speed.value),
        )

    def _resolve_subtree(self, name: str, ancestors: tuple[str, ...]) -> tuple[int, set[str]]:
        """Return a switch's level (0 for a leaf) and the configured nodes below it."""
        if name in self._subtrees:
            return self._subtrees[name]
        record = self._records[name]
        nodes, children = record.settings.get("Nodes"), record.settings.get("Switches")
        if nodes is not None and children is not None:
            raise record.name.error("expected Nodes or Switches, found both")
        if nodes is not None:
            subtree = 0, {node for node in _expand_hostlist(nodes.value, record) if node in self._node_order}
        elif children is not None:
            subtree = self._merge_children(record, _expand_hostlist(children.value, record), (*ancestors, name))
        else:
            raise record.name.error("expected Nodes or Switches")
        self._subtrees[name] = subtree
        return subtree

    def _merge_children(self, record: Record, children: list[str], path: tuple[str, ...]) -> tuple[int, set[str]]:
        """Return a switch's level and nodes from its children. Raises ConfigError for a cycle or unknown child."""
        level, nodes = 0, set[str]()
        for child in children:
            if child not in self._records:
                raise record.settings["Switches"].error(f"switch {child} is not defined")
            if child in path:
                raise record.settings["Switches"].error(
                    f"the switches must form a tree, but {child} is part of a cycle"
                )
            child_level, child_nodes = self._resolve_subtree(child, path)
            level, nodes = max(level, child_level + 1), nodes | child_nodes
        return level, nodes

    def _warn_about_nodes(self, switches: tuple[node_records.Switch, ...]) -> None:
        """Warn about nodes that are unknown, on several leaf switches or on none."""
        leaves = [switch for switch in switches if switch.level == 0]
        connected = [name for switch in leaves for name in dict.fromkeys(expand(switch.nodes))]
        unknown = sorted({name for name in connected if name not in self._node_order})
        counts = Counter(connected)
        duplicates = [name for name, count in counts.items() if count > 1 and name in self._node_order]
        missing = [name for name in self._node_order if name not in counts]
        for problem, names in (
            ("not defined in slurm.conf", unknown),
            ("connected to more than one leaf switch", sort_hostnames(duplicates)),
            ("not connected to any switch", missing),
        ):
            if names:
                self._warnings.append(f"{FILE}: nodes {problem}: {fold(names)}")


def _expand_hostlist(text: str, record: Record) -> list[str]:
    """Expand a host list of a topology.conf record. Raises ConfigError with the record's location."""
    try:
        return expand(text)
    except HostlistError as error:
        raise ConfigError(
            str(error), file=record.name.file, line=record.name.line, key=record.name.key, value=text
        ) from error
