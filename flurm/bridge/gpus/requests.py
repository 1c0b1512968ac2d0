"""The leader's handlers of the requests in `protocol.gpu_samples`."""

from flurm.bridge.context import Context
from flurm.bridge.gpus.listing import list_gpus
from flurm.bridge.gpus.overdraft import find_overdrafts
from flurm.bridge.gpus.samples import sample_interval_s
from flurm.bridge.handler_results import RpcResponse
from flurm.bridge.replies import rc_response
from flurm.core.records.gres import MILLIGPU
from flurm.util.threads import hand_off_dispatcher
from protocol.errno import Errno
from protocol.extensions import ListGpus, encode_reply
from protocol.gpu_samples import GpuReport, NextReport


def handle_report(report: GpuReport, context: Context) -> RpcResponse:
    """Store a node's samples, and tell it when to send the next."""
    if (node := context.cluster.nodes.get(report.node)) is None:
        return rc_response(Errno.ESLURM_INVALID_NODE_NAME)
    interval_s = sample_interval_s(context.config)
    latest = context.gpu_samples.record(report, context.now_s, interval_s)
    context.gpu_samples.record_overdrafts(node.name, find_overdrafts(context.cluster, node, latest), context.now_s)
    devices = node.reported_gres or ()
    lacks_parts = bool(report.samples) and not any(device.name == MILLIGPU for device in devices)
    should_register = lacks_parts and context.cluster.settings.has_lab_defaults
    return encode_reply(NextReport(interval_s, should_register, withheld=node.occupied_gpus))


def handle_listing(request: ListGpus, context: Context) -> RpcResponse:
    """Return the GPUs that the caller may see."""
    hand_off_dispatcher()  # Unlike the other extensions, this takes longer on a larger cluster.
    return encode_reply(list_gpus(context))
