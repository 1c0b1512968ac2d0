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
            having[f"all at {address}, port {port}, where only one of them can have its daemon"] = names
    for oddity, names in having.items():
        yield f"{'nodes' if names[1:] else 'node'} {fold(names)}: {oddity}"
    for partition in config.partitions:
        yield from (f"partition {partition.name}: {each}" for each in _of_partition(partition, config))
    if lower_words(config.preempt_mode) - {"off", "gang"} and (config.preempt_type or "none").lower().endswith("none"):
        yield "no job is preempted: PreemptMode (preempt_mode) takes a PreemptType (preempt_type) beside it"


def _of_node(node: NodeConfig) -> Iterator[str]:
    if node.gres and not all(_GRES.fullmatch(each.strip()) for each in _BESIDE_GRES.sub("", node.gres).split(",")):
        yield f"gres {node.gres!r} is not name[:type][:count], as in gpu:a100:4"
    if node.address.count(":") == 1:  # IPv6 has more
        yield f"the address {node.address} has a port in it, which takes a key of its own"
    yield from _of_binding(node.cpu_bind)


def _of_partition(partition: PartitionConfig, config: Config) -> Iterator[str]:
    if partition.alternate and config.partition(partition.alternate) is None:
        yield f"its alternate, {partition.alternate}, is no partition of this configuration"
    if partition.max_nodes is not None and partition.min_nodes > partition.max_nodes:
        yield f"no job has at least {partition.min_nodes} nodes and at most {partition.max_nodes}"
    if partition.max_time == 0:
        yield 'no job starts within a time limit of 0; none is written "unlimited"'
    yield from _of_binding(partition.cpu_bind)


def _of_binding(text: str | None) -> Iterator[str]:
    if text and not bits_of_binding(text):
        yield f"{text!r} is no way to bind tasks, such as core or socket; ignored"
