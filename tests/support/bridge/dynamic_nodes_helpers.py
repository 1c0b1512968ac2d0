"""Helpers that `unit/bridge/test_dynamic_nodes.py` shares with other test modules."""

from protocol import messages as wire
from protocol.constants import DynamicNode, MessageType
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
