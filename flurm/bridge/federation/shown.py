"""The federation as clients read it; by it they find the clusters that `--federation` has them ask."""

from __future__ import annotations

from flurm.bridge.calls import Answer
from flurm.bridge.context import Context
from flurm.bridge.federation.contacts import Contact
from flurm.core.federation.post import federation_of
from flurm.core.records.registry import Site
from protocol import messages as wire
from protocol.constants import SELECT_CONS_TRES, MessageType

__all__ = ["cluster_record", "federation_info"]


def federation_info(request: None, context: Context) -> Answer:
    """REQUEST_FED_INFO: scontrol show federation."""
    federation = context.cluster.federation
    if federation is None:
        return MessageType.RESPONSE_FED_INFO, wire.DbFederation()
    clusters = [cluster_record(each, context) for each in sorted(federation.members)]
    return MessageType.RESPONSE_FED_INFO, wire.DbFederation(1, federation.name, 0, clusters)


def cluster_record(number: int, context: Context) -> wire.DbCluster:
    """A member, and the newest release in which whoever asks can talk to it."""
    federation = federation_of(context.cluster)
    member, contact = federation.members[number], context.contacts.get(number) or Contact()
    site = context.cluster.registry.sites.get(member.name) or Site(member.name)
    host, port = (site.host, site.port) if site.host and site.port else contact.came_from or ("", 0)
    return wire.DbCluster(
        name=member.name,
        control_host=host,
        control_port=port,
        rpc_version=min(site.version or contact.version or context.version, context.version),
        dimensions=1,
        flags=site.flags,
        plugin_id_select=SELECT_CONS_TRES,
        fed_name=federation.name,
        fed_id=number,
        fed_state=member.state,
        fed_feature_list=list(member.features) or None,
        fed_send_open=contact.is_open,
        fed_recv_open=contact.visit is not None,
        fed_sync_sent=contact.has_told,
        fed_sync_recvd=contact.has_heard,
    )
