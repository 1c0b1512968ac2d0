"""The leader's handlers of the requests in `protocol.gpu_samples`."""

from __future__ import annotations

import errno

import msgspec

from flurm.bridge.context import Context
from flurm.bridge.gpus.listing import list_gpus
from flurm.bridge.gpus.samples import sample_interval_s
from flurm.bridge.handler_results import RpcResponse
from flurm.bridge.replies import rc_response
from flurm.util.threads import hand_off_dispatcher
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.gpu_samples import MAX_REPORT_BYTES, GpuReport, NextReport
from protocol.messages import BatchScript, ForwardData


def handle_report(request: ForwardData, context: Context) -> RpcResponse:
    """Store a node's samples, and tell it when to send the next."""
    if len(request.data) > MAX_REPORT_BYTES:
        return rc_response(errno.EMSGSIZE)
    try:
        report = msgspec.json.decode(request.data, type=GpuReport)
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        return rc_response(errno.EBADMSG)
    if report.node not in context.cluster.nodes:
        return rc_response(Errno.ESLURM_INVALID_NODE_NAME)
    interval_s = sample_interval_s(context.config)
    context.gpu_samples.record(report, context.now_s, interval_s)
    return _json_response(NextReport(interval_s))


def handle_listing(request: ForwardData, context: Context) -> RpcResponse:
    """Return the GPUs that the caller may see."""
    hand_off_dispatcher()  # Unlike the other extensions, this takes longer on a larger cluster.
    return _json_response(list_gpus(context))


def _json_response(value: object) -> RpcResponse:
    return MessageType.RESPONSE_BATCH_SCRIPT, BatchScript(msgspec.json.encode(value).decode())
