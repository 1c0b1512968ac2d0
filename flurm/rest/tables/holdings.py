"""Which cores, how much memory and which GPUs a job has on each of its nodes."""

from __future__ import annotations

from typing import Any

from flurm.bridge.shown.cores import OnNode, on_nodes
from flurm.core.jobs.targets import describe
from flurm.rest.kinds import BOOL, LIMIT16, LIMIT32, NO_LIST, TEXT, U32, U64
from flurm.rest.scene import Scene
from flurm.rest.shapes import Many, Row, Shape
from flurm.rest.tables import words
from protocol.constants import SelectFlag
from protocol.messages import JobResources

__all__ = ["HOLDINGS", "HOLDINGS_V40", "LAYOUT"]

_WHOLE_NODE = 1


def _sockets(node: OnNode) -> list[tuple[int, list[tuple[int, int]]]]:
    """Each socket's number, and its cores with their status."""
    held, used, width = set(node.cores), set(node.cores_used), node.cores_per_socket
    status = [(core in held) + 2 * (core in used) for core in range(node.sockets * width)]
    return [(each, list(enumerate(status[each * width : (each + 1) * width]))) for each in range(node.sockets)]


def _nodes_v40(held: JobResources, scene: Scene) -> list[dict[str, Any]]:
    return [node.document() for node in on_nodes(held)]


def _by_core(held: JobResources) -> bool:
    return bool(held.cr_type & (SelectFlag.CORE | SelectFlag.SOCKET))


_CORE = Shape(
    "job_core", Row("index", U32, lambda pair: pair[0]), Row("status", words.CORE_STATUS, lambda pair: pair[1])
)
_SOCKET = Shape("job_socket", Row("index", U32, lambda pair: pair[0]), Row("cores", Many(_CORE), lambda pair: pair[1]))
_NODE = Shape(
    "job_node",
    Row("index", U32, "place"),
    Row("name", TEXT),
    Row("cpus.count", U32, "cpus"),
    Row("cpus.used", U32, "cpus_used"),
    Row("memory.used", U64, "memory_used"),
    Row("memory.allocated", U64, "memory_allocated"),
    Row("sockets", Many(_SOCKET), _sockets),
)
HOLDINGS = Shape(
    "job_resources",
    Row("select_type", words.SELECT, "cr_type"),
    Row("nodes.count", U32, "nhosts"),
    Row("nodes.select_type", words.NODE_SHARING, "node_req"),
    Row("nodes.list", TEXT, "nodes"),
    Row("nodes.whole", BOOL, lambda held: held.whole_node & _WHOLE_NODE),
    Row("nodes.allocation", Many(_NODE), on_nodes),
    Row("cpus", U32, "ncpus"),
    Row("threads_per_core", LIMIT16),
    optional=True,
)
HOLDINGS_V40 = Shape(
    "job_resources",
    Row("nodes", TEXT),
    Row("allocated_cores", U32, lambda held: held.ncpus * _by_core(held)),
    Row("allocated_cpus", U32, lambda held: held.ncpus * (not _by_core(held))),
    Row("allocated_hosts", U32, "nhosts"),
    Row("allocated_nodes", NO_LIST._replace(write=_nodes_v40), lambda held: held),
)
_GRES = Shape(
    "node_gres_layout",
    Row("name", TEXT),
    Row("type", TEXT),
    Row("count", U64),
    Row("index", TEXT, lambda gres: gres.index and describe(gres.index.mask)),
)
LAYOUT = Shape(
    "node_resource_layout",
    Row("node", TEXT),
    Row("sockets_per_node", U32),
    Row("cores_per_socket", U32),
    Row("mem_alloc", U64),
    Row("core_bitmap", TEXT),
    Row("channel", LIMIT32),
    Row("gres", Many(_GRES)),
)
