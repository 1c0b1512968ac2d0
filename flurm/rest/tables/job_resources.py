"""JSON tables for the cores, memory and GRES allocated to a job on each node."""

from typing import Any

from flurm.core.jobs.targets import format_tasks
from flurm.rest.codecs import BOOL, EMPTY_LIST, LIMIT16, LIMIT32, TEXT, U32, U64
from flurm.rest.record_codec import ListOf, RecordCodec, Row
from flurm.rest.request_context import RequestContext
from flurm.rest.tables import enums
from flurm.slurm.cores import JobNodeResources, iter_job_nodes
from protocol.constants import SelectFlag
from protocol.messages import JobResources

_WHOLE_NODE = 1


def _cores_by_socket(node: JobNodeResources) -> list[tuple[int, list[tuple[int, int]]]]:
    """Return (socket index, [(core index, status)]) for each socket. Status bits are 1 allocated, 2 in use."""
    allocated, used, width = set(node.cores), set(node.cores_used), node.cores_per_socket
    status = [(core in allocated) + 2 * (core in used) for core in range(node.sockets * width)]
    return [(socket, list(enumerate(status[socket * width : (socket + 1) * width]))) for socket in range(node.sockets)]


def _write_nodes_v40(resources: JobResources, context: RequestContext) -> list[dict[str, Any]]:
    """List a job's allocation on each node in the `allocated_nodes` format of REST API v0.0.40."""
    return [node.to_json() for node in iter_job_nodes(resources)]


def _is_allocated_by_core(resources: JobResources) -> bool:
    """Return whether the allocation unit is a core or socket rather than a CPU."""
    return bool(resources.cr_type & (SelectFlag.CORE | SelectFlag.SOCKET))


_CORE = RecordCodec(
    "job_core", Row("index", U32, lambda pair: pair[0]), Row("status", enums.CORE_STATUS, lambda pair: pair[1])
)
_SOCKET = RecordCodec(
    "job_socket", Row("index", U32, lambda pair: pair[0]), Row("cores", ListOf(_CORE), lambda pair: pair[1])
)
_NODE = RecordCodec(
    "job_node",
    Row("index", U32, "position"),
    Row("name", TEXT),
    Row("cpus.count", U32, "cpus"),
    Row("cpus.used", U32, "cpus_used"),
    Row("memory.used", U64, "memory_used"),
    Row("memory.allocated", U64, "memory_allocated"),
    Row("sockets", ListOf(_SOCKET), _cores_by_socket),
)
JOB_RESOURCES = RecordCodec(
    "job_resources",
    Row("select_type", enums.SELECT, "cr_type"),
    Row("nodes.count", U32, "nhosts"),
    Row("nodes.select_type", enums.NODE_SHARING, "node_req"),
    Row("nodes.list", TEXT, "nodes"),
    Row("nodes.whole", BOOL, lambda resources: resources.whole_node & _WHOLE_NODE),
    Row("nodes.allocation", ListOf(_NODE), iter_job_nodes),
    Row("cpus", U32, "ncpus"),
    Row("threads_per_core", LIMIT16),
    optional=True,
)
JOB_RESOURCES_V40 = RecordCodec(
    "job_resources",
    Row("nodes", TEXT),
    Row("allocated_cores", U32, lambda resources: resources.ncpus * _is_allocated_by_core(resources)),
    Row("allocated_cpus", U32, lambda resources: resources.ncpus * (not _is_allocated_by_core(resources))),
    Row("allocated_hosts", U32, "nhosts"),
    Row("allocated_nodes", EMPTY_LIST._replace(write=_write_nodes_v40), lambda resources: resources),
)
_GRES = RecordCodec(
    "node_gres_layout",
    Row("name", TEXT),
    Row("type", TEXT),
    Row("count", U64),
    Row("index", TEXT, lambda gres: gres.index and format_tasks(gres.index.mask)),
)
NODE_LAYOUT = RecordCodec(
    "node_resource_layout",
    Row("node", TEXT),
    Row("sockets_per_node", U32),
    Row("cores_per_socket", U32),
    Row("mem_alloc", U64),
    Row("core_bitmap", TEXT),
    Row("channel", LIMIT32),
    Row("gres", ListOf(_GRES)),
)
