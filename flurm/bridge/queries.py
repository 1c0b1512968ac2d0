"""Handlers for read-only RPCs about the cluster and the controller.

Each handler is a non-blocking function of an immutable cluster snapshot. Job and step queries are in
`flurm.bridge.jobs.queries`.
"""

from collections.abc import Callable

from flurm.bridge import authorization, cluster_config, host_accounts, host_addresses
from flurm.bridge import config_files as files
from flurm.bridge.context import Context
from flurm.bridge.handler_results import RpcResponse
from flurm.bridge.info import config as show_config
from flurm.bridge.info import licenses as show_licenses
from flurm.bridge.info import nodes as show_nodes
from flurm.bridge.info import partitions as show_partitions
from flurm.bridge.info import stats as show_stats
from flurm.bridge.info import topology as show_topology
from flurm.bridge.nodes.power_saving import effective_config
from flurm.bridge.replies import NO_CHANGE, is_unchanged, rc_response
from flurm.core.nodes.host_credentials import is_rotating
from flurm.core.outcome import is_operator
from flurm.core.select.topologies import effective_topologies
from protocol import messages as wire
from protocol.constants import ConfigRequestFlag, MessageType
from protocol.errno import Errno
from protocol.hostlist import HostlistError, expand_untrusted
from protocol.schema import Record


def node_info(request: wire.NodeInfoRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_NODE_INFO (`sinfo`, `scontrol show nodes`)."""
    changed_s = context.response_cache.node_changes.changed_s(context.cluster, context.now_s)
    if is_unchanged(request.last_update, changed_s, context.now_s):
        return NO_CHANGE
    hidden = authorization.nodes_hidden_from_caller(context, request.show_flags)
    cache = context.response_cache.nodes
    response = show_nodes.nodes_response(
        context.cluster, context.version, request.show_flags, context.now_s, context.loads, hidden, cache
    )
    return MessageType.RESPONSE_NODE_INFO, response


def node_info_single(request: wire.NodeInfoSingleRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_NODE_INFO_SINGLE (`scontrol show node NAME`)."""
    hidden = authorization.nodes_hidden_from_caller(context, request.show_flags)
    response = show_nodes.one_node_response(
        context.cluster, request.node_name, context.version, context.now_s, context.loads, request.show_flags, hidden
    )
    return MessageType.RESPONSE_NODE_INFO, response


def partition_info(request: wire.PartitionInfoRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_PARTITION_INFO (`sinfo`, `scontrol show partitions`)."""
    changed_s = context.response_cache.partition_changes.changed_s(context.cluster, context.now_s)
    if is_unchanged(request.last_update, changed_s, context.now_s):
        return NO_CHANGE
    order = (partition.name for partition in context.config.partitions)
    response = show_partitions.partitions_response(
        context.cluster,
        order,
        authorization.effective_show_flags(context, request.show_flags),
        context.now_s,
        denied=authorization.partitions_denied_to_caller(context),
        version=context.version,
        cache=context.response_cache.partitions,
    )
    return MessageType.RESPONSE_PARTITION_INFO, response


def build_info(request: wire.LastUpdate, context: Context) -> RpcResponse:
    """Handle REQUEST_BUILD_INFO (`scontrol show config`)."""
    if is_unchanged(request.last_update, context.started_s, context.now_s):
        return NO_CHANGE
    response = show_config.build_info(
        effective_config(context),
        context.version,
        context.now_s,
        started_s=context.started_s,
        next_job_id=context.cluster.next_job_id,
    )
    return MessageType.RESPONSE_BUILD_INFO, response


def stats_info(request: wire.StatsRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_STATS_INFO (`sdiag`): return the counters, or reset them.

    Only operators may reset them. The response to a reset is empty.
    """
    if request.command_id != _STATS_RESET:
        return MessageType.RESPONSE_STATS_INFO, show_stats.stats_response(
            context.counters, context.cluster, context.now_s, context.accounting_queue_size()
        )
    if not is_operator(context.cluster, context.uid):
        return rc_response(Errno.ESLURM_ACCESS_DENIED)
    context.counters.reset(context.now_s)
    return MessageType.RESPONSE_STATS_INFO, wire.StatsResponse()


_STATS_RESET = 0


def control_status(request: None, context: Context) -> RpcResponse:
    """Handle REQUEST_CONTROL_STATUS: return this controller's index and the time it became the leader."""
    return MessageType.RESPONSE_CONTROL_STATUS, wire.ControlStatus(context.controller_index, context.started_s)


def ping(request: None, context: Context) -> RpcResponse:
    """Handle REQUEST_PING (`scontrol ping`)."""
    return rc_response(Errno.SLURM_SUCCESS)


def config_files(request: wire.ConfigRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_CONFIG: return the configuration files in configless mode.

    Only root and SlurmUser may fetch the node daemon's files or register as a sackd for change notifications.
    """
    if request.flags & cluster_config.MANAGED_HOST_FLAG:
        return _managed_config(context, request.flags)
    if context.config_files is None:
        return rc_response(Errno.ESLURM_CONFIGLESS_DISABLED)
    if request.flags & ConfigRequestFlag.SLURMD and not authorization.is_daemon(context):
        return rc_response(Errno.ESLURM_USER_ID_MISSING)
    if request.flags & ConfigRequestFlag.SACKD and authorization.is_daemon(context) and context.peer[0]:
        context.sackds.register(context.peer[0], request, context.version, context.config.slurmd_port, context.uid)
    return MessageType.RESPONSE_CONFIG, files.build_config_response(
        context.config_files, context.version, request.flags
    )


def _managed_config(context: Context, flags: int) -> RpcResponse:
    """Return the cluster settings and the controller list to the daemon of a managed host."""
    if not authorization.is_daemon(context):
        return rc_response(Errno.ESLURM_USER_ID_MISSING)
    if not context.config.host_role or context.members is None or context.authority is None:
        return rc_response(Errno.ESLURM_CONFIGLESS_DISABLED)
    current = cluster_config.current_cluster_config(context.config, context.cluster, context.members)
    table = host_addresses.current_table(context.cluster, current.controllers, context.now_s)
    table = table if flags & cluster_config.HOSTS_FLAG else table._replace(hosts=())
    return MessageType.RESPONSE_CONFIG, cluster_config.encode_update(
        current,
        len(context.cluster.nodes),
        context.now_s,
        context.authority.signer,
        table,
        has_new_keys=is_rotating(context.cluster, context.now_s),
        rollout_id=context.cluster.rollout.id if context.cluster.rollout else "",
        user_status=host_accounts.status_for(context.cluster, context.origin.host) if context.origin else None,
        user_list=host_accounts.list_users(context.cluster) if flags & cluster_config.USERS_FLAG else None,
    )


def license_info(request: wire.LicenseInfoRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_LICENSE_INFO (`scontrol show licenses`)."""
    return MessageType.RESPONSE_LICENSE_INFO, show_licenses.licenses_response(context.cluster, context.now_s)


def topology_info(request: wire.TopologyInfoRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_TOPO_INFO (`scontrol show topology`)."""
    if request.request and request.request not in effective_topologies(context.cluster):
        return rc_response(Errno.ESLURM_REQUESTED_TOPO_CONFIG_UNAVAILABLE)
    return MessageType.RESPONSE_TOPO_INFO, show_topology.topology_response(
        context.cluster, context.config.topology_plugin, request.request, context.version
    )


def topology_config(request: object, context: Context) -> RpcResponse:
    """Handle REQUEST_TOPO_CONFIG (`scontrol show topoconf`)."""
    return MessageType.RESPONSE_TOPO_CONFIG, wire.TopoConfig(show_topology.format_topology_yaml(context.cluster))


def expand_hostlist(request: wire.HostlistExpansionRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_HOSTLIST_EXPANSION: expand a hostlist expression to host names."""
    try:
        names = expand_untrusted(request.data)
    except HostlistError:
        return rc_response(Errno.ESLURM_INVALID_NODE_NAME)
    return MessageType.RESPONSE_HOSTLIST_EXPANSION, wire.HostlistExpansionResponse(",".join(names))


def _make_empty_handler(
    msg_type: MessageType, build_response: Callable[[int], Record]
) -> Callable[[object, Context], RpcResponse]:
    """Return a handler that always sends an empty response, which it builds from the current time."""
    return lambda request, context: (msg_type, build_response(context.now_s))


front_end_info = _make_empty_handler(
    MessageType.RESPONSE_FRONT_END_INFO, lambda now_s: wire.FrontEndInfoResponse(0, now_s, [])
)
burst_buffer_status = _make_empty_handler(
    MessageType.RESPONSE_BURST_BUFFER_STATUS, lambda now_s: wire.BurstBufferStatusResponse()
)
