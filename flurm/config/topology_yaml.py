"""Parses topology.yaml into the same records as topology.conf, each with its line number.

As in Slurm, every scalar is text, so a block can be named `no` or `010`, and unknown keys are ignored. They cause a
warning here. An alias is not copied, but counts against the limits each time that it is used.
"""

from pathlib import Path
from typing import NamedTuple

import yaml

from flurm.config.errors import ConfigError, closest_match
from flurm.config.slurmconf.parser import Record, Setting
from flurm.core.records.topology import BLOCK, FLAT, TREE
from protocol.hostlist import HostlistError, expand, fold

MAX_BYTES, MAX_DEPTH, MAX_VALUES, MAX_NAMES, MAX_TOPOLOGIES = 4 << 20, 16, 200_000, 1_000_000, 256
_MAX_NAME_CHARS = 255
_UNSUPPORTED_KINDS = ("ring", "torus3d")
_KINDS = (TREE, BLOCK, FLAT, *_UNSUPPORTED_KINDS)
_TRUE, _FALSE = ("true", "yes", "y", "on", "1"), ("false", "no", "n", "off", "0")
_HOSTLIST_KEYS = {"nodes": "Nodes", "children": "Switches"}
"""The corresponding keys of topology.conf."""
_LOADER = getattr(yaml, "CBaseLoader", yaml.BaseLoader)


class TopologyDefinition(NamedTuple):
    """One entry of topology.yaml, before its switches or blocks are checked against each other."""

    name: Setting
    kind: str
    is_default: bool
    units: list[Record]
    block_sizes: Setting | None


def parse_topology_yaml(text: str, file: str, warnings: list[str]) -> list[TopologyDefinition]:
    """Return the topologies in their order in `text`, naming `file` in errors. Raises ConfigError."""
    return _Parser(file, warnings).definitions(_compose(text, file))


def read_topology_yaml(path: Path) -> str:
    """Read a file in UTF-8. Comments may be in any 8-bit encoding."""
    try:
        with path.open("rb") as file:
            data = file.read(MAX_BYTES + 1)
    except OSError as error:
        raise ConfigError(f"cannot read the file: {error.strerror}", file=str(path)) from error
    if len(data) > MAX_BYTES:
        raise ConfigError(f"expected a file of at most {MAX_BYTES >> 20} MiB", file=str(path))
    return data.decode("utf-8-sig", "replace")


def _compose(text: str, file: str) -> yaml.Node:
    """Parse YAML into a graph of nodes. The depth is checked first, because libyaml's composer is recursive."""
    if match := yaml.reader.Reader.NON_PRINTABLE.search(text):
        line = text.count("\n", 0, match.start()) + 1
        raise ConfigError(f"invalid YAML: non-printable character {match[0]!r}; expected UTF-8", file=file, line=line)
    depth = 0
    try:
        for count, event in enumerate(yaml.parse(text, _LOADER)):
            depth += isinstance(event, yaml.CollectionStartEvent) - isinstance(event, yaml.CollectionEndEvent)
            if depth > MAX_DEPTH or count > MAX_VALUES:
                expected = f"expected at most {MAX_VALUES} values, nested at most {MAX_DEPTH} levels deep"
                raise ConfigError(expected, file=file, line=event.start_mark.line + 1 if event.start_mark else 1)
        root: yaml.Node | None = yaml.compose(text, _LOADER)
    except yaml.MarkedYAMLError as error:
        problem = ", ".join(filter(None, (error.context, error.problem)))
        line = error.problem_mark.line + 1 if error.problem_mark else 1
        if (index := text.find("\N{NO-BREAK SPACE}")) >= 0:
            problem += f"; note the no-break space in line {len(text[: index + 1].splitlines())}"
        raise ConfigError(f"invalid YAML: {problem}", file=file, line=line) from None
    if root is None or _is_empty(root):
        raise ConfigError("expected at least one topology; remove the file if there is none", file=file, line=1)
    return root


def _is_empty(node: yaml.Node) -> bool:
    """Return whether a value is null or empty. `scontrol show topoconf` prints such values for unused keys."""
    return not node.value or (isinstance(node, yaml.ScalarNode) and not node.style and node.value in ("~", "null"))


class _Parser:
    """A single-use converter from YAML nodes to topology definitions."""

    def __init__(self, file: str, warnings: list[str]) -> None:
        self._file, self._warnings = file, warnings
        self._values = self._chars = self._names = 0

    def definitions(self, root: yaml.Node) -> list[TopologyDefinition]:
        """Convert the top-level list of topologies."""
        by_name: dict[str, TopologyDefinition] = {}
        for node in self._items(root, "topologies"):
            definition = self._definition(node)
            if by_name.setdefault(definition.name.value, definition) is not definition:
                raise definition.name.error("this topology is defined more than once")
            if len(by_name) > MAX_TOPOLOGIES:
                raise self._error(node, f"expected at most {MAX_TOPOLOGIES} topologies")
        return list(by_name.values())

    def _definition(self, node: yaml.Node) -> TopologyDefinition:
        fields = self._fields(node, "topology", "cluster_default", *_KINDS)
        name = self._name(node, fields, "topology")
        if isinstance(fields.get(FLAT), yaml.ScalarNode) and not self._flag(fields, FLAT):
            del fields[FLAT]
        kinds = [kind for kind in _KINDS if kind in fields]
        if len(kinds) != 1:
            raise name.error(f"expected exactly one of tree, block and flat, found {' and '.join(kinds) or 'none'}")
        kind, body = kinds[0], fields[kinds[0]]
        units: list[Record] = []
        sizes = None
        if kind == TREE:
            switches = self._items(self._fields(body, "switches").get("switches", body), "switches")
            units = [self._unit(item, "switch", "nodes", "children") for item in switches]
        elif kind == BLOCK:
            options = self._fields(body, "blocks", "block_sizes")
            units = [self._unit(item, "block", "nodes") for item in self._items(options.get("blocks", body), "blocks")]
            sizes = self._joined(options["block_sizes"], "block_sizes") if "block_sizes" in options else None
        elif kind in _UNSUPPORTED_KINDS:
            self._warn(node, f"FLURM does not support {kind} topologies, and treats {name.value} as a flat network")
        elif not isinstance(body, yaml.ScalarNode) and self._flag(
            self._fields(body, "alpha_step_rank"), "alpha_step_rank"
        ):
            self._warn(body, "FLURM ignores alpha_step_rank, so tasks are laid out in the order of the node table")
        return TopologyDefinition(name, kind, self._flag(fields, "cluster_default"), units, sizes)

    def _unit(self, node: yaml.Node, name_key: str, *keys: str) -> Record:
        """Convert a switch or a block."""
        fields = self._fields(node, name_key, *keys)
        hostlists = {_HOSTLIST_KEYS[key]: self._hostlist(fields[key], key) for key in keys if key in fields}
        return Record(self._name(node, fields, name_key), hostlists)

    def _name(self, node: yaml.Node, fields: dict[str, yaml.Node], key: str) -> Setting:
        if key not in fields:
            raise self._error(node, f"expected the key {key} with a name")
        name = self._scalar(fields[key], key)
        if not 0 < len(name.value) <= _MAX_NAME_CHARS:
            raise name.error(f"expected a name of 1 to {_MAX_NAME_CHARS} characters")
        return name

    def _hostlist(self, node: yaml.Node, key: str) -> Setting:
        setting = self._joined(node, key)
        try:
            names = expand(setting.value)
        except HostlistError as error:
            raise setting.error(str(error)) from error
        self._names += len(names)
        if self._names > MAX_NAMES:
            raise setting.error(f"expected at most {MAX_NAMES} node and switch names in the file")
        return Setting(key, fold(names), setting.file, setting.line)

    def _flag(self, fields: dict[str, yaml.Node], key: str) -> bool:
        if key not in fields:
            return False
        setting = self._scalar(fields[key], key)
        if setting.value.lower() not in _TRUE + _FALSE:
            raise setting.error("expected true or false")
        return setting.value.lower() in _TRUE

    def _joined(self, node: yaml.Node, key: str) -> Setting:
        """Convert a scalar or a list of scalars to comma-separated text."""
        items = node.value if isinstance(node, yaml.SequenceNode) else [node]
        text = ",".join(self._scalar(item, key).value for item in items)
        return Setting(key, text, self._file, node.start_mark.line + 1)

    def _scalar(self, node: yaml.Node, key: str) -> Setting:
        if not isinstance(node, yaml.ScalarNode):
            raise self._error(node, f"{key}: expected a single value")
        self._values, self._chars = self._values + 1, self._chars + len(node.value)
        if self._values > MAX_VALUES or self._chars > MAX_BYTES:
            raise self._error(node, f"aliases expand to more than {MAX_VALUES} values or {MAX_BYTES >> 20} MiB")
        if "\N{REPLACEMENT CHARACTER}" in node.value:
            raise self._error(node, f"{key}: expected text in UTF-8")
        return Setting(key, node.value.strip(), self._file, node.start_mark.line + 1)

    def _items(self, node: yaml.Node, what: str) -> list[yaml.Node]:
        if not isinstance(node, yaml.SequenceNode):
            raise self._error(node, f"expected a list of {what}")
        return list(node.value)

    def _fields(self, node: yaml.Node, *keys: str) -> dict[str, yaml.Node]:
        """Return the non-empty values of a mapping, and warn about the first key that is not among `keys`."""
        if not isinstance(node, yaml.MappingNode):
            raise self._error(node, f"expected a mapping with the key {keys[0]}")
        fields: dict[str, yaml.Node] = {}
        for key_node, value in node.value:
            key = self._scalar(key_node, "key").value
            if key in fields:
                raise self._error(key_node, f"{key[:64]}: this key is repeated; a new list item starts with '-'")
            if key == "<<":
                raise self._error(key_node, "merge keys are not supported; repeat the values")
            if key not in keys and fields.keys() <= set(keys):
                hint = f"; did you mean {match}?" if (match := closest_match(key[:64], keys)) else ""
                self._warn(key_node, f"{key[:64]}: unknown key, ignored{hint}")
            fields[key] = value
        return {key: value for key, value in fields.items() if not _is_empty(value)}

    def _error(self, node: yaml.Node, expected: str) -> ConfigError:
        return ConfigError(expected, file=self._file, line=node.start_mark.line + 1)

    def _warn(self, node: yaml.Node, text: str) -> None:
        self._warnings.append(str(self._error(node, text)))
