"""Federation info for clients, which also use it to find the clusters to query with `--federation`."""

from flurm.bridge.context import Context
from flurm.bridge.federation.sibling_status import SiblingStatus
from flurm.bridge.handler_results import RpcResponse
from flurm.core.federation.outbox import federation_of
from flurm.core.records.registry import ClusterRecord
from protocol import messages as wire
from protocol.constants import SELECT_CONS_TRES, MessageType


def federation_info(request: None, context: Context) -> RpcResponse:
    """Handle REQUEST_FED_INFO (`scontrol show federation`)."""
    federation = context.cluster.federation
    if federation is None:
        return MessageType.RESPONSE_FED_INFO, wire.DbFederation()
    clusters = [cluster_record(cluster_id, context) for cluster_id in sorted(federation.members)]
    return MessageType.RESPONSE_FED_INFO, wire.DbFederation(1, federation.name, 0, clusters)


def cluster_record(cluster_id: int, context: Context) -> wire.DbCluster:
    """Build the record of a federation member, with the newest protocol version it shares with the caller."""
    federation = federation_of(context.cluster)
    member, status = federation.members[cluster_id], context.sibling_status.get(cluster_id) or SiblingStatus()
    site = context.cluster.registry.sites.get(member.name) or ClusterRecord(member.name)
    host, port = (site.host, site.port) if site.host and site.port else status.address or ("", 0)
    return wire.DbCluster(
        name=member.name,
        control_host=host,
        control_port=port,
        rpc_version=min(site.version or status.version or context.version, context.version),
        dimensions=1,
        flags=site.flags,
        plugin_id_select=SELECT_CONS_TRES,
        fed_name=federation.name,
        fed_id=cluster_id,
        fed_state=member.state,
        fed_feature_list=list(member.features) or None,
        fed_send_open=status.is_open,
        fed_recv_open=status.inbound is not None,
        fed_sync_sent=status.sync_sent,
        fed_sync_recvd=status.sync_received,
    )
