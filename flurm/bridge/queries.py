"""What clients read of the cluster and its controller; of jobs and steps see `flurm.bridge.jobs.queries`.

For each request there is a small function over an immutable cluster. Nothing here waits.
"""

from __future__ import annotations

from collections.abc import Callable

from flurm.bridge import config_files as files
from flurm.bridge import rights
from flurm.bridge.calls import Answer
from flurm.bridge.context import Context
from flurm.bridge.nodes.power_saving import config_in_force
from flurm.bridge.replies import NO_CHANGE, is_unchanged, number
from flurm.bridge.shown import config as show_config
from flurm.bridge.shown import licenses as show_licenses
from flurm.bridge.shown import nodes as show_nodes
from flurm.bridge.shown import partitions as show_partitions
from flurm.bridge.shown import stats as show_stats
from flurm.bridge.shown import topology as show_topology
from flurm.core.outcome import is_operator
from protocol import messages as wire
from protocol.constants import ConfigRequestFlag, MessageType
from protocol.errno import Errno
from protocol.hostlist import HostlistError, expand_untrusted
from protocol.schema import Record

__all__ = [
    "build_info",
    "burst_buffer_status",
    "config_files",
    "control_status",
    "front_end_info",
    "hostlist",
    "license_info",
    "node_info",
    "node_info_single",
    "partition_info",
    "ping",
    "stats_info",
    "topology_config",
    "topology_info",
]


def node_info(request: wire.NodeInfoRequest, context: Context) -> Answer:
    """REQUEST_NODE_INFO: sinfo, scontrol show nodes."""
    changed_s = context.kept.node_news.changed_s(context.cluster, context.now_s)
    if is_unchanged(request.last_update, changed_s, context.now_s):
        return NO_CHANGE
    hidden = rights.unlisted_nodes(context, request.show_flags)
    shown = show_nodes.nodes_response(
        context.cluster, context.version, request.show_flags, context.now_s, context.loads, hidden
    )
    return MessageType.RESPONSE_NODE_INFO, shown


def node_info_single(request: wire.NodeInfoSingleRequest, context: Context) -> Answer:
    """REQUEST_NODE_INFO_SINGLE: scontrol show node NAME."""
    hidden = rights.unlisted_nodes(context, request.show_flags)
    shown = show_nodes.one_node_response(
        context.cluster, request.node_name, context.version, context.now_s, context.loads, request.show_flags, hidden
    )
    return MessageType.RESPONSE_NODE_INFO, shown


def partition_info(request: wire.PartitionInfoRequest, context: Context) -> Answer:
    """REQUEST_PARTITION_INFO: sinfo, scontrol show partitions."""
    changed_s = context.kept.partition_news.changed_s(context.cluster, context.now_s)
    if is_unchanged(request.last_update, changed_s, context.now_s):
        return NO_CHANGE
    order = (partition.name for partition in context.config.partitions)
    shown = show_partitions.partitions_response(
        context.cluster,
        order,
        rights.shown(context, request.show_flags),
        context.now_s,
        closed=rights.closed_partitions(context),
        version=context.version,
    )
    return MessageType.RESPONSE_PARTITION_INFO, shown


def build_info(request: wire.LastUpdate, context: Context) -> Answer:
    """REQUEST_BUILD_INFO: scontrol show config."""
    if is_unchanged(request.last_update, context.started_s, context.now_s):
        return NO_CHANGE
    shown = show_config.build_info(
        config_in_force(context),
        context.version,
        context.now_s,
        started_s=context.started_s,
        next_job_id=context.cluster.next_job_id,
    )
    return MessageType.RESPONSE_BUILD_INFO, shown


def stats_info(request: wire.StatsRequest, context: Context) -> Answer:
    """The counters; only operators may set them back, and then the answer has none (sdiag --reset)."""
    if request.command_id != _STATS_RESET:
        return MessageType.RESPONSE_STATS_INFO, show_stats.stats_response(
            context.counters, context.cluster, context.now_s, context.reports_waiting()
        )
    if not is_operator(context.cluster, context.uid):
        return number(Errno.ESLURM_ACCESS_DENIED)
    context.counters.reset(context.now_s)
    return MessageType.RESPONSE_STATS_INFO, wire.StatsResponse()


_STATS_RESET = 0


def control_status(request: None, context: Context) -> Answer:
    """REQUEST_CONTROL_STATUS: which controller this is."""
    return MessageType.RESPONSE_CONTROL_STATUS, wire.ControlStatus(context.controller_index, context.started_s)


def ping(request: None, context: Context) -> Answer:
    """REQUEST_PING: scontrol ping."""
    return number(Errno.SLURM_SUCCESS)


def config_files(request: wire.ConfigRequest, context: Context) -> Answer:
    """The files, for anybody but those of node daemons; who only says that he is a sackd is not told of new ones."""
    if context.config_files is None:
        return number(Errno.ESLURM_CONFIGLESS_DISABLED)
    if request.flags & ConfigRequestFlag.SLURMD and not rights.is_daemon(context):
        return number(Errno.ESLURM_USER_ID_MISSING)
    if request.flags & ConfigRequestFlag.SACKD and rights.is_daemon(context) and context.peer[0]:
        context.sackds.note(context.peer[0], request, context.version, context.config.slurmd_port, context.uid)
    return MessageType.RESPONSE_CONFIG, files.response(context.config_files, context.version, request.flags)


def license_info(request: wire.LicenseInfoRequest, context: Context) -> Answer:
    """REQUEST_LICENSE_INFO: scontrol show licenses."""
    return MessageType.RESPONSE_LICENSE_INFO, show_licenses.response(context.cluster, context.now_s)


def topology_info(request: wire.TopologyInfoRequest, context: Context) -> Answer:
    """REQUEST_TOPO_INFO: scontrol show topology."""
    return MessageType.RESPONSE_TOPO_INFO, show_topology.response(context.cluster, context.config.topology_plugin)


def hostlist(request: wire.HostlistExpansionRequest, context: Context) -> Answer:
    """REQUEST_HOSTLIST_EXPANSION: the names that a hostlist stands for."""
    try:
        names = expand_untrusted(request.data)
    except HostlistError:
        return number(Errno.ESLURM_INVALID_NODE_NAME)
    return MessageType.RESPONSE_HOSTLIST_EXPANSION, wire.HostlistExpansionResponse(",".join(names))


def _empty(msg_type: MessageType, make: Callable[[int], Record]) -> Callable[[object, Context], Answer]:
    """A query about something that this cluster has none of; `make` builds the answer of a moment."""
    return lambda request, context: (msg_type, make(context.now_s))


front_end_info = _empty(MessageType.RESPONSE_FRONT_END_INFO, lambda now_s: wire.FrontEndInfoResponse(0, now_s, []))
topology_config = _empty(MessageType.RESPONSE_TOPO_CONFIG, lambda now_s: wire.TopoConfig())
burst_buffer_status = _empty(MessageType.RESPONSE_BURST_BUFFER_STATUS, lambda now_s: wire.BurstBufferStatusResponse())
