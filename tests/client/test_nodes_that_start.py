"""A node daemon that is being started again refuses connections for a moment."""

from types import SimpleNamespace

import pytest

from flurm.client.errors import Refused
from flurm.client.steps import nodes
from flurm.net import rpc
from protocol import messages as wire
from protocol.constants import MessageType


@pytest.mark.parametrize(
    ("msg_type", "failure", "timeout_s", "gets_through"),
    [
        (MessageType.REQUEST_LAUNCH_TASKS, rpc.NobodyListens, 60, True),
        (MessageType.REQUEST_FILE_BCAST, rpc.NobodyListens, 60, True),
        (MessageType.REQUEST_LAUNCH_TASKS, rpc.NobodyListens, -1, False),
        (MessageType.REQUEST_LAUNCH_TASKS, rpc.NoAnswer, 60, False),
        (MessageType.REQUEST_SIGNAL_TASKS, rpc.NobodyListens, 60, False),
    ],
    ids=["a launch", "a file", "not for ever", "not what may have arrived", "no signal"],
)
def test_what_a_job_needs_is_sent_again(monkeypatch, msg_type, failure, timeout_s, gets_through):
    failures = [failure()]

    def call(*_, **__):
        if failures:
            raise failures.pop()
        return SimpleNamespace(body=wire.ReturnCode(0))

    monkeypatch.setattr(rpc, "call", call)
    monkeypatch.setattr(nodes, "address_of", lambda *_, **__: ("n1", 1))
    monkeypatch.setattr(nodes.Nodes, "version", nodes.NEWEST)
    asked = nodes.Nodes(SimpleNamespace(timeout_s=timeout_s, signer=None, check_server=None), ["n1"])
    assert isinstance(asked.ask("n1", msg_type, wire.ReturnCode(0), 3600), Refused) is not gets_through
