"""Warnings about settings that are valid but probably unintended. None prevents a controller's start."""

import re
from collections import defaultdict
from collections.abc import Iterator

from flurm.config.cpu_bind import parse_cpu_bind
from flurm.config.records import Config, NodeConfig, PartitionConfig
from flurm.config.slurmconf.value_types import parse_option_set
from protocol.hostlist import fold

_GRES = re.compile(r"(?!\d+(:|$))[^:=\s]+(:[^:=\s]+(:\d+[a-z]*)?)?|", re.IGNORECASE)
"""Matches `name[:type][:count]` or an empty string."""
_GRES_MODIFIERS = re.compile(r"\(.*?\)|:no_consume")
_STATES_WITHOUT_DAEMON = ("CLOUD", "FUTURE", "EXTERNAL")


def lint_config(config: Config) -> Iterator[str]:
    """Yield a warning for each suspicious setting, grouping nodes that have the same problem."""
    nodes_by_warning, nodes_by_address = defaultdict(list), defaultdict(list)
    for node in config.nodes:
        for warning in _lint_node(node):
            nodes_by_warning[warning].append(node.name)
        if node.state not in _STATES_WITHOUT_DAEMON:
            nodes_by_address[node.address, node.port].append(node.name)
    for (address, port), names in nodes_by_address.items():
        if len(names) > 1:
            nodes_by_warning[
                (f"these nodes share address {address} and port {port}, but only one node daemon can listen there")
            ] = names
    for warning, names in nodes_by_warning.items():
        yield f"{'nodes' if names[1:] else 'node'} {fold(names)}: {warning}"
    for partition in config.partitions:
        yield from (f"partition {partition.name}: {message}" for message in _lint_partition(partition, config))
    if parse_option_set(config.preempt_mode) - {"off", "gang"} and (config.preempt_type or "none").lower().endswith(
        "none"
    ):
        yield "preemption is disabled because PreemptMode (preempt_mode) is set without a PreemptType (preempt_type)"


def _lint_node(node: NodeConfig) -> Iterator[str]:
    """Yield warnings about a node's GRES, address and CPU binding."""
    if node.gres and not all(_GRES.fullmatch(spec.strip()) for spec in _GRES_MODIFIERS.sub("", node.gres).split(",")):
        yield f"gres {node.gres!r} does not have the format name[:type][:count], as in gpu:a100:4"
    if node.address.count(":") == 1:  # An IPv6 address has more than one colon.
        yield f"the address {node.address} includes a port number; set the port with the separate Port (port) key"
    yield from _lint_cpu_bind(node.cpu_bind)


def _lint_partition(partition: PartitionConfig, config: Config) -> Iterator[str]:
    """Yield warnings about a partition's alternate, limits and CPU binding."""
    if partition.alternate and config.partition(partition.alternate) is None:
        yield f"the alternate partition {partition.alternate} is not defined"
    if partition.max_nodes is not None and partition.min_nodes > partition.max_nodes:
        yield f"no job can start because MinNodes ({partition.min_nodes}) exceeds MaxNodes ({partition.max_nodes})"
    if partition.max_time == 0:
        yield 'no job can start because the maximum time limit is 0; use "unlimited" for no limit'
    yield from _lint_cpu_bind(partition.cpu_bind)


def _lint_cpu_bind(text: str | None) -> Iterator[str]:
    """Yield a warning if a CpuBind value is invalid."""
    if text and not parse_cpu_bind(text):
        yield f"the invalid CPU binding {text!r} is ignored; use a value such as core or socket"
