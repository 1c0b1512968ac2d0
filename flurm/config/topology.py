"""Builds the network topologies from topology.yaml, or the switch hierarchy from topology.conf.

As in slurmctld, switches that do not form a tree are an error. Unknown nodes, and nodes on no leaf switch or on
several, only cause warnings.
"""

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from flurm.config.errors import ConfigError, closest_match
from flurm.config.records import Config, NodeConfig
from flurm.config.slurmconf.companions import TOPOLOGY_CONF
from flurm.config.slurmconf.parser import ParsedFile, Record, Setting, parse_file
from flurm.core.records import nodes as node_records
from flurm.core.records.topology import BLOCK, TREE, Topology
from flurm.core.select.topologies import as_switches, configured_topologies
from flurm.core.select.topology_units import UnitAssignment
from protocol.hostlist import HostlistError, expand, fold, sort_hostnames

FILE, YAML_FILE = "topology.conf", "topology.yaml"
MAX_LEVELS = 64
_TREE, _BLOCK = "topology/tree", "topology/block"


def load_topology_settings(conf: ParsedFile, nodes: Sequence[NodeConfig], warnings: list[str]) -> dict[str, object]:
    """Return `Config.switches` and `Config.topologies` from the files next to a slurm.conf. Raises ConfigError."""
    path, names = Path(conf.path).with_name(YAML_FILE), [node.name for node in nodes]
    setting = conf.effective_settings().get("TopologyPlugin")
    plugin = setting.value if setting else None
    switches: tuple[node_records.Switch, ...] = ()
    topologies: tuple[Topology, ...] = ()
    if path.is_file():
        from flurm.config.topology_yaml import read_topology_yaml

        topologies = build_topologies(read_topology_yaml(path), str(path), names, warnings)
        # topology.conf then applies only during a rolling upgrade from a release that does not read topology.yaml.
        with suppress(ConfigError):
            switches = load_switches(conf.path, plugin, names, [])
    else:
        switches = load_switches(conf.path, plugin, names, warnings)
    errors = _find_invalid_references(conf, nodes, configured_topologies(topologies, switches))
    if errors and topologies:
        raise ConfigError.combine(errors)
    warnings += [f"{error}; the setting is ignored" for error in errors]
    return {"switches": switches, "topologies": topologies}


def build_topologies(text: str, file: str, nodes: list[str] | None, warnings: list[str]) -> tuple[Topology, ...]:
    """Return the topologies in the text of a topology.yaml, starting with the default. Raises ConfigError.

    `nodes` lists the configured nodes. It is None if nodes join without being configured, so that any name is valid.
    """
    from flurm.config.topology_yaml import parse_topology_yaml

    topologies = []
    for name, kind, is_default, records, sizes in parse_topology_yaml(text, file, warnings):
        topology, source = Topology(name.value, kind, is_default), f"{YAML_FILE}: topology {name.value}"
        named = dict.fromkeys(node for item in records for node in _expand_hostlist(item.text("Nodes") or "", item))
        known = list(named) if nodes is None else nodes
        if kind == TREE:
            switches = _SwitchTreeBuilder(records, known, warnings, source).build()
            topology = topology.with_(units=tuple(switch.with_(link_speed=0) for switch in switches))
        elif kind == BLOCK:
            members = _block_members(records, warnings)
            topology = _with_blocks(topology, members, _yaml_block_sizes(name, members, sizes))
            if unknown := named.keys() - known:
                warnings.append(f"{source}: nodes not defined in slurm.conf: {fold(sort_hostnames(list(unknown)))}")
        topologies.append(topology)
    return tuple(sorted(topologies, key=lambda topology: not topology.is_default))


def _block_members(records: list[Record], warnings: list[str]) -> dict[str, list[str]]:
    """Return the nodes of each block. Raises ConfigError for a repeated block."""
    members: dict[str, list[str]] = {}
    block_of: dict[str, str] = {}
    for record in records:
        if (name := record.name.value) in members:
            raise record.name.error("this block is defined more than once")
        members[name] = _expand_hostlist(record.text("Nodes") or "", record)
        if shared := [node for node in members[name] if block_of.setdefault(node, name) != name]:
            warnings.append(str(record.name.error(f"nodes that are also in an earlier block: {fold(shared)}")))
    return members


def _yaml_block_sizes(name: Setting, members: dict[str, list[str]], setting: Setting | None) -> list[int]:
    """Return the given block sizes, or else the first block's size, doubled until it covers all blocks."""
    if setting is None:
        if not (base := next(filter(None, map(len, members.values())), 0)):
            raise name.error("expected block_sizes, because no block has nodes")
        return [base << power for power in range((len(members) - 1).bit_length() + 1)]
    sizes = _parse_block_sizes(setting)
    if any((size // sizes[0]).bit_count() != 1 for size in sizes):
        raise setting.error("each block size must be the smallest one times a power of two")
    return sorted(set(sizes))


def _parse_block_sizes(setting: Setting) -> list[int]:
    sizes = sorted(int(item) if item.isdecimal() and len(item) < 10 else 0 for item in setting.value.split(","))
    if not sizes[0] or any(size % sizes[0] for size in sizes):
        raise setting.error("the block sizes must be positive numbers, and multiples of the smallest one")
    return sizes


def _with_blocks(topology: Topology, members: dict[str, list[str]], sizes: list[int]) -> Topology:
    blocks = tuple(node_records.Switch(name, 0, fold(nodes), block_size=sizes[0]) for name, nodes in members.items())
    return topology.with_(units=blocks, block_sizes=tuple(sizes))


def _find_invalid_references(
    conf: ParsedFile, nodes: Sequence[NodeConfig], topologies: tuple[Topology, ...]
) -> list[ConfigError]:
    """Return an error for each `Topology=` of a node or partition that does not fit the topologies."""
    settings = {node.name: node.topology for node in nodes if node.topology}
    problems = UnitAssignment(topologies, settings).errors if settings else {}
    names = [topology.name for topology in topologies]
    errors = []
    for record in conf.records["NodeName"]:
        if (setting := record.settings.get("Topology")) and setting.value in problems:
            errors.append(setting.error(problems[setting.value]))
    for record in conf.records["PartitionName"]:
        if (setting := record.settings.get("Topology")) and setting.value not in ("", *names):
            errors.append(setting.error(f"{YAML_FILE} defines no such topology", closest_match(setting.value, names)))
    return errors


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


def node_topology_env(config: Config, name: str, setting: str | None) -> dict[str, str]:
    """Return a node's SLURM_TOPOLOGY_ADDR variables in the default topology. `setting` is from its `--conf`."""
    settings = {node.name: node.topology for node in config.nodes if node.topology}
    settings |= {name: setting} if setting else {}
    assignment = UnitAssignment(configured_topologies(config.topologies, config.switches), settings)
    return topology_address_env(as_switches(assignment.topologies({name})[0]), name)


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
    """Convert the BlockName records of topology.conf into a switch hierarchy."""
    members = {item.name.value: _expand_hostlist(item.text("Nodes") or "", item) for item in records}
    smallest = min(filter(None, map(len, members.values())), default=0)
    if not members or not (smallest or block_sizes):
        return ()
    doubled = [smallest << power for power in range(len(members).bit_length())]
    sizes = doubled if block_sizes is None else _parse_block_sizes(block_sizes)
    return as_switches(_with_blocks(Topology(kind=BLOCK), members, sizes))


class _SwitchTreeBuilder:
    """A single-use builder that validates SwitchName records and converts them to switches."""

    def __init__(self, records: list[Record], nodes: list[str], warnings: list[str], source: str = FILE) -> None:
        """Index topology.conf's SwitchName records by name. Raises ConfigError for a duplicate.

        `nodes` lists all configured node names in order. Later problems that are not fatal are appended to `warnings`.
        """
        self._records: dict[str, Record] = {}
        self._node_order = {name: index for index, name in enumerate(nodes)}
        self._warnings, self._source = warnings, source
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
            raise record.name.error(f"expected {nodes.key} or {children.key}, found both")
        if nodes is not None:
            subtree = 0, {node for node in _expand_hostlist(nodes.value, record) if node in self._node_order}
        elif children is not None:
            subtree = self._merge_children(record, _expand_hostlist(children.value, record), (*ancestors, name))
        else:
            subtree = 0, set()  # Nodes can join it with Topology=.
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
            if len(path) + self._subtrees.get(child, (0,))[0] >= MAX_LEVELS:
                raise record.settings["Switches"].error(f"expected at most {MAX_LEVELS} levels of switches")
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
                self._warnings.append(f"{self._source}: nodes {problem}: {fold(names)}")


def _expand_hostlist(text: str, record: Record) -> list[str]:
    """Expand a host list of a topology.conf record. Raises ConfigError with the record's location."""
    try:
        return expand(text)
    except HostlistError as error:
        raise ConfigError(
            str(error), file=record.name.file, line=record.name.line, key=record.name.key, value=text
        ) from error
