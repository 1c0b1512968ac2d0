"""Addresses of nodes that are not in srun's slurm.conf, such as dynamic nodes.

Up to 23.02, srun gets them from its credential (see `node_alias_list`). Later versions request them and pass the signed
response to the nodes that forward messages.
"""

import socket

from flurm.bridge import authorization
from flurm.bridge.context import Context
from flurm.bridge.handler_results import RpcResponse
from flurm.bridge.replies import rc_response
from flurm.core.records.nodes import Node
from flurm.util.threads import blocking_section
from protocol import messages as wire
from protocol.auth import NoneSigner
from protocol.constants import MessageType, PrivateData
from protocol.credential import sign_net_credential
from protocol.errno import Errno
from protocol.hostlist import HostlistError, count, expand, fold
from protocol.wire import Address


def node_alias_addrs(request: wire.NodeAliasAddrs, context: Context) -> RpcResponse:
    """Handle REQUEST_NODE_ALIAS_ADDRS. With PrivateData=nodes, the caller needs a job on every node."""
    cluster, signer = context.cluster, context.authority.launch_signer if context.authority is not None else None
    if signer is None or isinstance(signer, NoneSigner):
        return rc_response(Errno.ESLURM_NOT_SUPPORTED)
    try:
        names = expand(request.node_list or "") if count(request.node_list or "") <= len(cluster.nodes) else []
        nodes = [cluster.nodes[name] for name in names]
    except HostlistError, KeyError:
        nodes = []
    if not nodes:
        return rc_response(Errno.ESLURM_INVALID_NODE_NAME)
    if authorization.is_hidden_from_caller(context, PrivateData.NODES) and not all(
        _caller_has_job_on(node, context) for node in nodes
    ):
        return rc_response(Errno.ESLURM_ACCESS_DENIED)
    body = wire.NodeAliasAddrs([*map(resolve_node_address, nodes)], len(nodes), fold(names))
    signed = sign_net_credential(body, context.version, signer, context.now_s)
    return MessageType.RESPONSE_NODE_ALIAS_ADDRS, wire.NodeAliasAddrsResponse(signed)


def _caller_has_job_on(node: Node, context: Context) -> bool:
    return any(context.owns(context.cluster.jobs[job_id]) for job_id in node.jobs)


def resolve_node_address(node: Node) -> Address:
    """Resolve a node's address, preferring IPv4.

    An unknown name gives an empty address, so that the other nodes can still be reached.
    """
    try:
        with blocking_section():
            results = socket.getaddrinfo(node.address or node.hostname or node.name, node.port, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:
        return Address()
    return Address(str(min(results, key=lambda info: info[0] != socket.AF_INET)[4][0]), node.port)
