"""Retries while a restarting node daemon briefly refuses connections."""

from types import SimpleNamespace

import pytest

from flurm.client.errors import RpcError
from flurm.client.steps import node_client
from flurm.net import rpc
from protocol import messages as wire
from protocol.constants import MessageType


@pytest.mark.parametrize(
    ("msg_type", "failure", "timeout_s", "succeeds"),
    [
        (MessageType.REQUEST_LAUNCH_TASKS, rpc.PortClosedError, 60, True),
        (MessageType.REQUEST_FILE_BCAST, rpc.PortClosedError, 60, True),
        (MessageType.REQUEST_LAUNCH_TASKS, rpc.PortClosedError, -1, False),
        (MessageType.REQUEST_LAUNCH_TASKS, rpc.NoResponseError, 60, False),
        (MessageType.REQUEST_SIGNAL_TASKS, rpc.PortClosedError, 60, False),
    ],
    ids=["a launch", "a file", "not for ever", "not what may have arrived", "no signal"],
)
def test_launch_and_bcast_are_retried_after_connection_refused(monkeypatch, msg_type, failure, timeout_s, succeeds):
    failures = [failure()]

    def call(*_, **__):
        if failures:
            raise failures.pop()
        return SimpleNamespace(body=wire.ReturnCode(0))

    monkeypatch.setattr(rpc, "call", call)
    monkeypatch.setattr(node_client, "resolve_node_address", lambda *_, **__: ("n1", 1))
    monkeypatch.setattr(node_client.NodeClient, "version", node_client.MAX_VERSION)
    client = node_client.NodeClient(
        SimpleNamespace(timeout_s=timeout_s, signer=None, check_server=None, session=None, transport=None), ["n1"]
    )
    assert isinstance(client.request("n1", msg_type, wire.ReturnCode(0), 3600), RpcError) is not succeeds
