"""What a node daemon sends to one controller after the other."""

import pytest

from actors.node_daemon.controllers import Controllers, refusal
from flurm.net import rpc
from protocol.auth import MungeKey, Signer
from protocol.constants import MessageType
from protocol.messages import BatchComplete


@pytest.mark.parametrize(("failure", "different"), [(rpc.Unreachable, 1), (rpc.NotConnected, 3)])
def test_a_report_that_a_controller_may_yet_read_goes_on_under_its_name(monkeypatch, failure, different):
    sent = []

    def send(address, request, **times):
        sent.append(request)
        raise failure

    monkeypatch.setattr(rpc, "send", send)
    controllers = Controllers([("c1", 1), ("c2", 1), ("c3", 1)], Signer(MungeKey(bytes(64)), 0, 0))
    with pytest.raises(rpc.Unreachable):
        controllers.call(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT, BatchComplete(job_id=7))
    assert (len(sent), len(set(sent))) == (3, different)


def test_a_refusal_is_logged_in_words():
    assert refusal(1007).endswith("1007: Protocol authentication error; compare the clocks and the keys")
    assert refusal(2).endswith("2: no such node; it was deleted, is not configured, or MaxNodeCount leaves no room")
    assert refusal(2018).endswith("2018: Invalid node name specified")
