"""What `--conf` of a node daemon says of a node that no configuration names: a NodeName line without its beginning.

As with slurmd (seen with 22.05), who says anything about processors says all: what the line leaves out of them follows
from the rest as in slurm.conf, and the machine's own do not count. Memory and disk are what the node is to have; where
the machine has less, it is drained.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

import msgspec

from flurm.config.errors import ConfigError
from flurm.config.from_slurm import node_line
from flurm.config.records import NodeConfig
from flurm.config.slurmconf import parse_slurm_conf

__all__ = ["DynamicNode", "dynamic_node", "joining_defaults"]

_PROCESSORS = frozenset({"CPUs", "Procs", "Boards", "Sockets", "SocketsPerBoard", "CoresPerSocket", "ThreadsPerCore"})
_NAME = re.compile(r"(?i)(?:^|\s)nodename\s*=")
_SAID_ELSEWHERE = {
    "Port": "not allowed here: a dynamic node uses the port that its daemon listens on",
    "NodeHostname": "not allowed here: a dynamic node uses the host name of its machine",
    "NodeAddr": "not allowed here: controllers contact a dynamic node at the address from which it registers",
    "BcastAddr": "not allowed here: controllers contact a dynamic node at the address from which it registers",
}


class DynamicNode(msgspec.Struct, frozen=True):
    """A node as its line has it, and the keys that the line names, as Slurm spells them."""

    node: NodeConfig
    keys: frozenset[str]

    @property
    def has_processors(self) -> bool:
        """Whether the line says which processors the node has."""
        return bool(self.keys & _PROCESSORS)

    @property
    def settled(self) -> frozenset[str]:
        """The keys of which nothing but this line has a say."""
        return self.keys | _PROCESSORS if self.has_processors else self.keys


def joining_defaults(site: Mapping[str, str]) -> dict[str, str]:
    """What a node that joins takes of a site's NodeName=DEFAULT: its daemon tells its place and hardware."""
    own = {*_PROCESSORS, *_SAID_ELSEWHERE, "RealMemory", "State", "Reason"}
    return {key: text for key, text in site.items() if key not in own}


def dynamic_node(line: str) -> DynamicNode:
    """The node that a line describes, e.g. "CPUs=8 Feature=x". Raises ConfigError for what cannot be honoured."""
    if "\n" in line:
        raise ConfigError("expected a node definition on a single line", file="--conf", value=line)
    if _NAME.search(line):
        raise ConfigError("not allowed here: use -N to set the node name", file="--conf", key="NodeName")
    parsed = parse_slurm_conf(f"NodeName=unnamed {line}", "--conf").checked()
    records = parsed.records["NodeName"]
    if len(records) != 1 or parsed.settings:
        raise ConfigError("expected a node definition, e.g. CPUs=8 Feature=x", file="--conf", value=line)
    for key, why in _SAID_ELSEWHERE.items():
        if key in records[0].settings:
            raise ConfigError(why, file="--conf", key=key)
    try:
        (node,) = node_line(f"NodeName=unnamed {line}", 0)
    except ValueError as error:
        raise ConfigError(str(error), file="--conf", value=line) from error
    return DynamicNode(node, frozenset(records[0].settings))
