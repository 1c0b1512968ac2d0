"""What flurm.toml or slurm.conf may say, and is hardly what was meant. None of it keeps a controller from starting."""

import re
from collections import defaultdict
from collections.abc import Iterator

from flurm.config.cpu_binds import bits_of_binding
from flurm.config.records import Config, NodeConfig, PartitionConfig
from flurm.config.slurmconf.kinds import lower_words
from protocol.hostlist import fold

__all__ = ["oddities_of"]

_GRES = re.compile(r"(?!\d+(:|$))[^:=\s]+(:[^:=\s]+(:\d+[a-z]*)?)?|", re.IGNORECASE)
"""`name[:type][:count]`, or nothing."""
_BESIDE_GRES = re.compile(r"\(.*?\)|:no_consume")
_YET_TO_COME = ("CLOUD", "FUTURE", "EXTERNAL")


def oddities_of(config: Config) -> Iterator[str]:
    """A line for each; nodes that have the same one share it."""
    having, at = defaultdict(list), defaultdict(list)
    for node in config.nodes:
        for oddity in _of_node(node):
            having[oddity].append(node.name)
        if node.state not in _YET_TO_COME:
            at[node.address, node.port].append(node.name)
    for (address, port), names in at.items():
        if len(names) > 1:
            having[
                (f"these nodes share address {address} and port {port}, but only one node daemon can listen there")
            ] = names
    for oddity, names in having.items():
        yield f"{'nodes' if names[1:] else 'node'} {fold(names)}: {oddity}"
    for partition in config.partitions:
        yield from (f"partition {partition.name}: {each}" for each in _of_partition(partition, config))
    if lower_words(config.preempt_mode) - {"off", "gang"} and (config.preempt_type or "none").lower().endswith("none"):
        yield "preemption is disabled because PreemptMode (preempt_mode) is set without a PreemptType (preempt_type)"


def _of_node(node: NodeConfig) -> Iterator[str]:
    if node.gres and not all(_GRES.fullmatch(each.strip()) for each in _BESIDE_GRES.sub("", node.gres).split(",")):
        yield f"gres {node.gres!r} does not have the format name[:type][:count], as in gpu:a100:4"
    if node.address.count(":") == 1:  # IPv6 has more
        yield f"the address {node.address} includes a port number; set the port with the separate Port (port) key"
    yield from _of_binding(node.cpu_bind)


def _of_partition(partition: PartitionConfig, config: Config) -> Iterator[str]:
    if partition.alternate and config.partition(partition.alternate) is None:
        yield f"the alternate partition {partition.alternate} is not defined"
    if partition.max_nodes is not None and partition.min_nodes > partition.max_nodes:
        yield f"no job can start because MinNodes ({partition.min_nodes}) exceeds MaxNodes ({partition.max_nodes})"
    if partition.max_time == 0:
        yield 'no job can start because the maximum time limit is 0; use "unlimited" for no limit'
    yield from _of_binding(partition.cpu_bind)


def _of_binding(text: str | None) -> Iterator[str]:
    if text and not bits_of_binding(text):
        yield f"the invalid CPU binding {text!r} is ignored; use a value such as core or socket"
