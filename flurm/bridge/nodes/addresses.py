"""Where srun finds nodes that its slurm.conf does not have, such as those that have joined by themselves.

Until 23.02 its credential tells it (`shown.nodes.aliases`); later ones ask, and hand the signed answer on to the nodes
that forward.
"""

from __future__ import annotations

import socket

from flurm.bridge import rights
from flurm.bridge.calls import Answer
from flurm.bridge.context import Context
from flurm.bridge.replies import number
from flurm.core.records.nodes import Node
from flurm.threads import waiting
from protocol import messages as wire
from protocol.auth import NoneSigner
from protocol.constants import MessageType, PrivateData
from protocol.credential import net_credential
from protocol.errno import Errno
from protocol.hostlist import HostlistError, count, expand, fold
from protocol.wire import Address

__all__ = ["address_of", "answer"]


def answer(request: wire.NodeAliasAddrs, context: Context) -> Answer:
    """REQUEST_NODE_ALIAS_ADDRS; under PrivateData=nodes, of those on which whoever asks has a job."""
    cluster, signer = context.cluster, context.authority.launch_signer if context.authority is not None else None
    if signer is None or isinstance(signer, NoneSigner):
        return number(Errno.ESLURM_NOT_SUPPORTED)
    try:
        names = expand(request.node_list or "") if count(request.node_list or "") <= len(cluster.nodes) else []
        nodes = [cluster.nodes[name] for name in names]
    except (HostlistError, KeyError):
        nodes = []
    if not nodes:
        return number(Errno.ESLURM_INVALID_NODE_NAME)
    if rights.hides(context, PrivateData.NODES) and not all(_has_a_job_on(node, context) for node in nodes):
        return number(Errno.ESLURM_ACCESS_DENIED)
    told = wire.NodeAliasAddrs([*map(address_of, nodes)], len(nodes), fold(names))
    signed = net_credential(told, context.version, signer, context.now_s)
    return MessageType.RESPONSE_NODE_ALIAS_ADDRS, wire.NodeAliasAddrsResponse(signed)


def _has_a_job_on(node: Node, context: Context) -> bool:
    return any(context.cluster.jobs[job_id].spec.user_id == context.uid for job_id in node.jobs)


def address_of(node: Node) -> Address:
    """No address for a name that nobody knows: the other nodes are reached all the same."""
    try:
        with waiting():
            found = socket.getaddrinfo(node.address or node.hostname or node.name, node.port, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        return Address()
    return Address(str(min(found, key=lambda each: each[0] != socket.AF_INET)[4][0]), node.port)
