"""Helpers that send node registrations and updates through the bridge and inspect the result."""

from flurm.core.records.enums import NodeFlag
from protocol import messages as wire
from protocol.constants import DynamicNode, MessageType, NodeStateFlag
from protocol.constants import MessageType as M
from tests.support.bridge.request_helpers import (
    ROOT,
    dispatch_request,
    make_request_context,
)

NODE_DEFINITION = (
    "NodeName=d1 CPUs=2 Boards=1 SocketsPerBoard=1 CoresPerSocket=2 RealMemory=500 Feature=x,y Weight=7 Gres=gpu:2"
)


def dispatch(message, record, uid=ROOT, **context_args):
    return dispatch_request(MessageType[message], record, make_request_context(uid, **context_args))


def registration_command(line=NODE_DEFINITION, kind=DynamicNode.NORM, feature=None, **context_args):
    """Return the core command for a registration of d1 with the node definition `line`."""
    record = wire.NodeRegistration(
        node_name="d1", hostname="host", cpus=4, boards=1, sockets=1, cores=4, threads=1, real_memory=9000,
        dynamic_type=kind, dynamic_conf=line, dynamic_feature=feature,
    )  # fmt: skip
    return dispatch("MESSAGE_NODE_REGISTRATION_STATUS", record, **context_args).command


def update(site, names="n1", **fields):
    return site.send_rpc(M.REQUEST_UPDATE_NODE, wire.NodeUpdate(node_names=names, **fields), 0)


def drain(site, names="n1", **fields):
    return update(site, names, node_state=NodeStateFlag.DRAIN, reason="test", **fields)


def nodes_with_flag(site, flag=NodeFlag.DRAIN):
    return sorted(name for name, node in site.cluster.nodes.items() if node.flags & flag)


def partition_nodes(site, name):
    return site.cluster.names_in(site.cluster.partitions[name].node_mask)
