"""A request for files still tries a node that is marked as down, but waits only briefly for the connection."""

from types import SimpleNamespace

import pytest

from flurm.client.steps import node_client
from flurm.net import rpc
from protocol.constants import MessageType, NodeState, NodeStateFlag
from protocol.messages import ForwardData
from protocol.messages.nodes import NodeInfo


@pytest.mark.parametrize(
    ("state", "msg_type", "connect_s"),
    [
        (NodeState.DOWN, MessageType.REQUEST_FORWARD_DATA, rpc.DOWN_NODE_CONNECT_S),
        (NodeState.IDLE | NodeStateFlag.NO_RESPOND, MessageType.REQUEST_FORWARD_DATA, rpc.DOWN_NODE_CONNECT_S),
        (NodeState.IDLE | NodeStateFlag.DRAIN, MessageType.REQUEST_FORWARD_DATA, 10),
        (NodeState.DOWN, MessageType.REQUEST_LAUNCH_TASKS, 10),
    ],
)
def test_only_a_request_for_files_gives_up_early_on_a_down_node(monkeypatch, state, msg_type, connect_s):
    calls, reply = [], ForwardData()
    monkeypatch.setattr(node_client, "fetch_node", lambda _, name: NodeInfo(name=name, node_state=state))
    monkeypatch.setattr(node_client, "resolve_node_address", lambda *_, **__: ("127.0.0.1", 0))
    monkeypatch.setattr(rpc, "call", lambda *_, **options: calls.append(options) or SimpleNamespace(body=reply))
    controller = SimpleNamespace(session=None, timeout_s=10, signer=None, check_server=None, transport=None)
    assert node_client.NodeClient(controller, ["n1"]).request("n1", msg_type, ForwardData()) is reply
    assert [(call["connect_s"], call["timeout_s"]) for call in calls] == [(connect_s, 10)]
