"""Parses the `--conf` option of a dynamic node: a NodeName line without the leading `NodeName=`.

As in slurmd (observed with 22.05), any CPU key replaces the whole detected topology, and omitted counts are derived by
the slurm.conf rules. Memory and disk are requirements: a node that has less is drained.
"""

import re
from collections.abc import Mapping

import msgspec

from flurm.config.errors import ConfigError
from flurm.config.from_slurm import parse_node_line
from flurm.config.records import NodeConfig
from flurm.config.slurmconf import parse_slurm_conf

_CPU_KEYS = frozenset({"CPUs", "Procs", "Boards", "Sockets", "SocketsPerBoard", "CoresPerSocket", "ThreadsPerCore"})
_NODE_NAME_KEY = re.compile(r"(?i)(?:^|\s)nodename\s*=")
_EMPTY_TOPOLOGY = re.compile(r'(?i)(?:^|\s)topology=(?:"")?\s*$')
_FORBIDDEN_KEYS = {
    "Port": "not allowed here: a dynamic node uses the port that its daemon listens on",
    "NodeHostname": "not allowed here: a dynamic node uses the host name of its machine",
    "NodeAddr": "not allowed here: controllers contact a dynamic node at the address from which it registers",
    "BcastAddr": "not allowed here: controllers contact a dynamic node at the address from which it registers",
}


class DynamicNode(msgspec.Struct, frozen=True):
    """A dynamic node's definition and the keys that its `--conf` line sets, in Slurm's spelling."""

    node: NodeConfig
    keys: frozenset[str]

    @property
    def has_cpu_topology(self) -> bool:
        """Whether the line sets any CPU, board, socket, core or thread count."""
        return bool(self.keys & _CPU_KEYS)

    @property
    def explicit_keys(self) -> frozenset[str]:
        """The keys that only the `--conf` line determines. Setting one CPU key determines all of them."""
        return self.keys | _CPU_KEYS if self.has_cpu_topology else self.keys


def dynamic_node_defaults(defaults: Mapping[str, str]) -> dict[str, str]:
    """Return the NodeName=DEFAULT settings that a joining node inherits.

    Its address, CPUs, memory and state are excluded because they come from its daemon.
    """
    excluded = {*_CPU_KEYS, *_FORBIDDEN_KEYS, "RealMemory", "State", "Reason"}
    return {key: text for key, text in defaults.items() if key not in excluded}


def without_empty_topology(line: str) -> str:
    """Remove a final `Topology=` that has no value, which Slinky passes for a pod without a topology."""
    return _EMPTY_TOPOLOGY.sub("", line)


def parse_dynamic_node(line: str) -> DynamicNode:
    """Parse a `--conf` line such as "CPUs=8 Feature=x". Raises ConfigError if it is invalid."""
    if "\n" in line:
        raise ConfigError("expected a node definition on a single line", file="--conf", value=line)
    if _NODE_NAME_KEY.search(line):
        raise ConfigError("not allowed here: use -N to set the node name", file="--conf", key="NodeName")
    line = without_empty_topology(line)
    parsed = parse_slurm_conf(f"NodeName=unnamed {line}", "--conf").require_valid()
    records = parsed.records["NodeName"]
    if len(records) != 1 or parsed.settings:
        raise ConfigError("expected a node definition, e.g. CPUs=8 Feature=x", file="--conf", value=line)
    for key, message in _FORBIDDEN_KEYS.items():
        if key in records[0].settings:
            raise ConfigError(message, file="--conf", key=key)
    try:
        (node,) = parse_node_line(f"NodeName=unnamed {line}", 0)
    except ValueError as error:
        raise ConfigError(str(error), file="--conf", value=line) from error
    return DynamicNode(node, frozenset(records[0].settings))
