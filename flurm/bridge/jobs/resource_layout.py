"""REQUEST_RESOURCE_LAYOUT: the cores, memory and GRES that a running job has on each of its nodes."""

from itertools import groupby

from flurm.bridge.context import Context
from flurm.bridge.handler_results import RpcResponse
from flurm.bridge.replies import rc_response
from flurm.core.outcome import is_operator
from flurm.core.records.enums import JobState
from flurm.core.records.gres import NO_INDEX, Grants
from flurm.core.records.nodes import Node
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType
from protocol.errno import Errno
from protocol.wire import Bits


def get_resource_layout(request: wire.JobIdRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_RESOURCE_LAYOUT from the job's owner or an operator."""
    cluster = context.cluster
    if (job := cluster.jobs.get(request.job_id or request.step_id.job_id)) is None:
        return rc_response(Errno.ESLURM_INVALID_JOB_ID)
    if not context.owns(job) and not is_operator(cluster, context.uid):
        return rc_response(Errno.ESLURM_USER_ID_MISSING)
    if job.state is not JobState.RUNNING or job.allocation is None:
        return rc_response(Errno.ESLURM_JOB_NOT_RUNNING)
    nodes = []
    for share in job.allocation.shares:
        node = cluster.node_at(share.node)
        cores = f"0x{share.cores:0{(node.sockets * node.cores_per_socket + 3) // 4}X}"
        fields = (
            share.held.memory_mib,
            node.sockets,
            node.cores_per_socket,
            NO_VAL,
            cores,
            _gres_layout(node, share.gres),
        )
        nodes.append(wire.NodeLayout(node.name, *fields))
    return MessageType.RESPONSE_RESOURCE_LAYOUT, wire.ResourceLayout(nodes)


def _gres_layout(node: Node, grants: Grants) -> list[wire.NodeGresLayout]:
    """List a job's GRES on one node, with the count and device indices for each name and type."""
    layouts = []
    for (name, kind), run in groupby(sorted(grants, key=lambda e: (e.name, e.type)), lambda e: (e.name, e.type)):
        group = list(run)
        mask = sum({1 << item.index for item in group if item.index != NO_INDEX})
        size = max(mask.bit_length(), sum(item.name == name for item in node.devices))
        indices = Bits(size, mask) if mask else None
        layouts.append(wire.NodeGresLayout(name, kind or None, sum(item.count for item in group), bool(mask), indices))
    return layouts
