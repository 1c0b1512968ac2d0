"""Which nodes and partitions share a line of sinfo: those that agree in what can't be summed up."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from flurm.bridge.states import node_state
from flurm.client.layout import Column
from protocol.constants import PartitionFlag
from protocol.messages import NodeInfo, PartitionInfo

__all__ = ["nodes_alike", "parts_alike"]


def nodes_alike(columns: Sequence[Column], *, by_node: bool, exact: bool) -> Callable[[NodeInfo], object]:
    """What nodes on a line have in common; `exact`: their numbers too."""
    if by_node:
        return lambda node: node.name
    return _together(_OF_NODES | _NUMBERS if exact else _OF_NODES, columns)


def parts_alike(columns: Sequence[Column], *, by_node: bool) -> Callable[[PartitionInfo], object]:
    """What partitions on a line have in common."""
    return (lambda part: part.name) if by_node else _together(_OF_PARTITIONS, columns)


def _together(tests: Mapping[str, Callable[[Any], object]], columns: Sequence[Column]) -> Callable[[Any], object]:
    headers = {each.field.header for each in columns if each.field}
    wanted = [test for header, test in tests.items() if header in headers]
    return lambda item: tuple(test(item) for test in wanted)


_OF_PARTITIONS: dict[str, Callable[[PartitionInfo], object]] = {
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
_OF_NODES: dict[str, Callable[[NodeInfo], object]] = {
    "STATE": lambda node: node_state(node.node_state),
    "STATECOMPLETE": lambda node: node_state(node.node_state),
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
_NUMBERS: dict[str, Callable[[NodeInfo], object]] = {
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
