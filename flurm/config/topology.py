"""topology.conf of a site with TopologyPlugin=topology/tree: switches with nodes below them, and switches above those.

As slurmctld reads it: a tree that is none is refused; nodes that are not configured, or that no switch or several leaf
switches reach, are odd and no more.

Under topology/block each block is a leaf, neighbours make the larger sizes of BlockSizes, and one switch is above all.
"""

from __future__ import annotations

from collections import Counter
from pathlib import Path

from flurm.config.errors import ConfigError
from flurm.config.slurmconf.companions import TOPOLOGY_CONF
from flurm.config.slurmconf.parser import Record, Setting, read
from flurm.core.records.nodes import Switch
from flurm.core.records.record import UNLIMITED
from protocol.hostlist import HostlistError, expand, fold, in_order

__all__ = ["FILE", "address_variables", "switches_beside"]

FILE = "topology.conf"
_TREE, _BLOCK = "topology/tree", "topology/block"


def switches_beside(slurm_conf: str, plugin: str | None, nodes: list[str], warnings: list[str]) -> tuple[Switch, ...]:
    """The switches in the topology.conf beside a slurm.conf, in file order; none without a plugin that has some.

    nodes: the names of all that are configured, in their order. Raises ConfigError.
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
    parsed = read(str(path), TOPOLOGY_CONF).checked()
    warnings += parsed.warnings
    if plugin.lower() == _BLOCK:
        named = {name for each in parsed.records["BlockName"] for name in _names(each.text("Nodes") or "", each)}
        if missing := [name for name in nodes if name not in named]:
            warnings.append(f"{FILE}: nodes that are not in any block: {fold(missing)}")
        return _blocks(
            parsed.records["BlockName"], next((each for each in parsed.settings if each.key == "BlockSizes"), None)
        )
    return _Tree(parsed.records["SwitchName"], nodes, warnings).switches()


def address_variables(switches: tuple[Switch, ...], node: str) -> dict[str, str]:
    """How tasks are told the way from the top of the tree to their node, or its block; empty where there is none."""
    above = [each for each in switches if not (each.block_size and each.level) and node in expand(each.nodes)]
    if not above:
        return {}
    levels = sorted({each.level for each in above}, reverse=True)
    names = [fold([each.name for each in above if each.level == level]) for level in levels]
    kinds = ["block" if above[0].block_size else "switch"] * len(names)
    return {"SLURM_TOPOLOGY_ADDR": ".".join([*names, node]), "SLURM_TOPOLOGY_ADDR_PATTERN": ".".join([*kinds, "node"])}


def _blocks(records: list[Record], given: Setting | None) -> tuple[Switch, ...]:
    members = {each.name.value: _names(each.text("Nodes") or "", each) for each in records}
    if not any(members.values()):
        return ()
    smallest = min(filter(None, map(len, members.values())))
    sizes = [smallest << power for power in range(len(members).bit_length())]
    if given is not None:
        sizes = sorted(int(each) if each.isdecimal() else 0 for each in given.value.split(","))
        if not 0 < sizes[0] <= smallest or any(each % sizes[0] for each in sizes):
            raise given.wrong(
                f"the smallest block size must be from 1 to {smallest} nodes, and the other sizes must be multiples "
                "of it"
            )
    found, names = [], list(members)
    for level, size in enumerate(sizes):
        for group in (names[first : first + size // sizes[0]] for first in range(0, len(names), size // sizes[0])):
            if len(group) > 1 or not level:
                found.append(
                    Switch(fold(group), level, fold([n for each in group for n in members[each]]), block_size=size)
                )
    return (*found, Switch("", len(sizes), fold([n for each in members.values() for n in each]), block_size=UNLIMITED))


class _Tree:
    """The records of one file; used once."""

    def __init__(self, records: list[Record], nodes: list[str], warnings: list[str]) -> None:
        self._records: dict[str, Record] = {}
        self._rank = {name: number for number, name in enumerate(nodes)}
        self._warnings = warnings
        self._reach: dict[str, tuple[int, set[str]]] = {}
        for record in records:
            if record.name.value in self._records:
                raise record.name.wrong("this switch is defined more than once")
            self._records[record.name.value] = record

    def switches(self) -> tuple[Switch, ...]:
        """All of them."""
        found = tuple(self._switch(name) for name in self._records)
        self._look_for_oddities(found)
        return found

    def _switch(self, name: str) -> Switch:
        record = self._records[name]
        level, reached = self._reached(name, ())
        nodes, children = record.text("Nodes"), record.text("Switches")
        speed = record.settings.get("LinkSpeed")
        return Switch(
            name=name,
            level=level,
            nodes=nodes if nodes is not None else fold(sorted(reached, key=self._rank.__getitem__)),
            switches=children,
            link_speed=1 if speed is None else int(speed.value),
        )

    def _reached(self, name: str, above: tuple[str, ...]) -> tuple[int, set[str]]:
        """The switch's level, 0 where nodes are, and the configured nodes below it."""
        if name in self._reach:
            return self._reach[name]
        record = self._records[name]
        nodes, children = record.settings.get("Nodes"), record.settings.get("Switches")
        if nodes is not None and children is not None:
            raise record.name.wrong("expected Nodes or Switches, found both")
        if nodes is not None:
            found = 0, {each for each in _names(nodes.value, record) if each in self._rank}
        elif children is not None:
            found = self._above(record, _names(children.value, record), (*above, name))
        else:
            raise record.name.wrong("expected Nodes or Switches")
        self._reach[name] = found
        return found

    def _above(self, record: Record, children: list[str], path: tuple[str, ...]) -> tuple[int, set[str]]:
        level, reached = 0, set[str]()
        for child in children:
            if child not in self._records:
                raise record.settings["Switches"].wrong(f"switch {child} is not defined")
            if child in path:
                raise record.settings["Switches"].wrong(
                    f"the switches must form a tree, but {child} is part of a cycle"
                )
            child_level, below = self._reached(child, path)
            level, reached = max(level, child_level + 1), reached | below
        return level, reached

    def _look_for_oddities(self, switches: tuple[Switch, ...]) -> None:
        leaves = [each for each in switches if each.level == 0]
        named = [name for each in leaves for name in dict.fromkeys(expand(each.nodes))]
        unknown = sorted({name for name in named if name not in self._rank})
        counts = Counter(named)
        twice = [name for name, count in counts.items() if count > 1 and name in self._rank]
        missing = [name for name in self._rank if name not in counts]
        for what, names in (
            ("not defined in slurm.conf", unknown),
            ("connected to more than one leaf switch", in_order(twice)),
            ("not connected to any switch", missing),
        ):
            if names:
                self._warnings.append(f"{FILE}: nodes {what}: {fold(names)}")


def _names(text: str, record: Record) -> list[str]:
    try:
        return expand(text)
    except HostlistError as error:
        raise ConfigError(
            str(error), file=record.name.file, line=record.name.line, key=record.name.key, value=text
        ) from error
