"""REQUEST_RESOURCE_LAYOUT: the cores, memory and GRES that a running job has on each of its nodes."""

from __future__ import annotations

from itertools import groupby

from flurm.bridge.calls import Answer
from flurm.bridge.context import Context
from flurm.bridge.replies import number
from flurm.core.outcome import is_operator
from flurm.core.records.enums import JobState
from flurm.core.records.gres import COUNTED, Grants
from flurm.core.records.nodes import Node
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType
from protocol.errno import Errno
from protocol.wire import Bits

__all__ = ["answer"]


def answer(request: wire.JobIdRequest, context: Context) -> Answer:
    """For its owner and operators."""
    cluster = context.cluster
    if (job := cluster.jobs.get(request.job_id or request.step_id.job_id)) is None:
        return number(Errno.ESLURM_INVALID_JOB_ID)
    if context.uid != job.spec.user_id and not is_operator(cluster, context.uid):
        return number(Errno.ESLURM_USER_ID_MISSING)
    if job.state is not JobState.RUNNING or job.allocation is None:
        return number(Errno.ESLURM_JOB_NOT_RUNNING)
    nodes = []
    for share in job.allocation.shares:
        node = cluster.node_at(share.node)
        cores = f"0x{share.cores:0{(node.sockets * node.cores_per_socket + 3) // 4}X}"
        held = share.held.memory_mib, node.sockets, node.cores_per_socket, NO_VAL, cores, _gres(node, share.gres)
        nodes.append(wire.NodeLayout(node.name, *held))
    return MessageType.RESPONSE_RESOURCE_LAYOUT, wire.ResourceLayout(nodes)


def _gres(node: Node, grants: Grants) -> list[wire.NodeGresLayout]:
    found = []
    for (name, kind), run in groupby(sorted(grants, key=lambda e: (e.name, e.type)), lambda e: (e.name, e.type)):
        alike = list(run)
        mask = sum({1 << each.index for each in alike if each.index != COUNTED})
        size = max(mask.bit_length(), sum(each.name == name for each in node.devices))
        which = Bits(size, mask) if mask else None
        found.append(wire.NodeGresLayout(name, kind or None, sum(each.count for each in alike), bool(mask), which))
    return found
