"""The keys by which sinfo groups nodes and partitions into lines.

They share a line if they agree in every displayed field that cannot be summarized.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from flurm.client.format_strings import Column
from flurm.slurm.state_names import format_node_state
from protocol.constants import PartitionFlag
from protocol.messages.nodes import NodeInfo
from protocol.messages.partitions import PartitionInfo


def node_group_key(columns: Sequence[Column], *, by_node: bool, exact: bool) -> Callable[[NodeInfo], object]:
    """Return a key function that is equal for nodes that may share a line of sinfo's output.

    `by_node` (-N) keeps all nodes apart. `exact` also compares the numeric fields that are shown.
    """
    if by_node:
        return lambda node: node.name
    return _key_for_columns(_NODE_KEYS | _EXACT_NODE_KEYS if exact else _NODE_KEYS, columns)


def partition_group_key(columns: Sequence[Column], *, by_node: bool) -> Callable[[PartitionInfo], object]:
    """Return a key function that is equal for partitions that may share a line of sinfo's output.

    `by_node` (-N) keeps all partitions apart.
    """
    return (lambda part: part.name) if by_node else _key_for_columns(_PARTITION_KEYS, columns)


def _key_for_columns(
    getters: Mapping[str, Callable[[Any], object]], columns: Sequence[Column]
) -> Callable[[Any], object]:
    """Return a key function that combines the `getters`, keyed by header, of the columns shown."""
    headers = {column.field.header for column in columns if column.field}
    selected = [getter for header, getter in getters.items() if header in headers]
    return lambda item: tuple(getter(item) for getter in selected)


_PARTITION_KEYS: dict[str, Callable[[PartitionInfo], object]] = {
    "PARTITION": lambda part: part.name,
    "AVAIL": lambda part: part.state_up,
    "ALLOCNODES": lambda part: part.allow_alloc_nodes,
    "DEFAULTTIME": lambda part: part.default_time,
    "GROUPS": lambda part: part.allow_groups,
    "JOB_SIZE": lambda part: (part.min_nodes, part.max_nodes),
    "MAX_CPUS_PER_NODE": lambda part: part.max_cpus_per_node,
    "OVERSUBSCRIBE": lambda part: part.max_share,
    "PREEMPT_MODE": lambda part: part.preempt_mode,
    "PRIO_JOB_FACTOR": lambda part: part.priority_job_factor,
    "PRIO_TIER": lambda part: part.priority_tier,
    "ROOT": lambda part: part.flags & PartitionFlag.ROOT_ONLY,
    "TIMELIMIT": lambda part: part.max_time,
}
_NODE_KEYS: dict[str, Callable[[NodeInfo], object]] = {
    "STATE": lambda node: format_node_state(node.node_state),
    "STATECOMPLETE": lambda node: format_node_state(node.node_state),
    "REASON": lambda node: node.reason,
    "RESERVATION": lambda node: node.resv_name,
    "TIMESTAMP": lambda node: node.reason_time,
    "USER": lambda node: node.reason_uid if node.reason_time else None,
    "AVAIL_FEATURES": lambda node: node.features,
    "ACTIVE_FEATURES": lambda node: node.features_act,
    "ALLOCMEM": lambda node: node.select_nodeinfo.alloc_memory,
    "GRES": lambda node: node.gres,
    "GRES_USED": lambda node: node.gres_used,
    "HOSTNAMES": lambda node: node.node_hostname,
    "NODE_ADDR": lambda node: node.node_addr,
    "COMMENT": lambda node: node.comment,
    "EXTRA": lambda node: node.extra,
}
_EXACT_NODE_KEYS: dict[str, Callable[[NodeInfo], object]] = {
    "CORES": lambda node: node.cores,
    "CPUS": lambda node: node.cpus,
    "CPU_LOAD": lambda node: node.cpu_load,
    "FREE_MEM": lambda node: node.free_mem,
    "MEMORY": lambda node: node.real_memory,
    "PORT": lambda node: node.port,
    "S:C:T": lambda node: (node.sockets, node.cores, node.threads),
    "SOCKETS": lambda node: node.sockets,
    "THREADS": lambda node: node.threads,
    "TMP_DISK": lambda node: node.tmp_disk,
    "VERSION": lambda node: node.version,
    "WEIGHT": lambda node: node.weight,
}
