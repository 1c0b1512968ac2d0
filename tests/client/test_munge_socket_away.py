"""Commands whose credentials come from a controller's own socket, while that controller is stopped or was killed."""

from __future__ import annotations

import socket
import time
from pathlib import Path

import pytest

from flurm.client.any_release import AnyRelease
from flurm.client.connection import Controller
from flurm.client.credentials import sender_of
from flurm.client.errors import NotSetUp, Refused
from flurm.client.munge_socket import SocketSigner
from protocol.auth import MungeKey, Signer
from protocol.constants import MessageType
from protocol.exchange import make_request
from protocol.frame import decode_frame
from protocol.versions import Version
from tests.ports import free_ports

KEY = bytes(range(64))


@pytest.fixture(params=["stopped", "killed"])
def signer(request, tmp_path_factory) -> SocketSigner:
    path = tmp_path_factory.mktemp("s") / "munge.socket.2"
    path.with_name("raft").mkdir()
    if request.param == "killed":
        with socket.socket(socket.AF_UNIX) as left:
            left.bind(str(path))
    return SocketSigner.at(str(path), 7, 8)


@pytest.mark.parametrize("kind", [lambda plain: plain, AnyRelease], ids=["plain", "any release"])
def test_who_waits_may_go_on_waiting(signer, kind):
    with pytest.raises(Refused) as refusal:
        kind(Controller([("127.0.0.1", free_ports(1)[0])], signer)).ask(MessageType.REQUEST_PING)
    assert (refusal.value.passes, refusal.value.may_be_done) == (True, False)


def test_the_owner_of_the_key_goes_on_talking_with_nodes(signer):
    key = Path(signer.path).with_name("munge.key")
    key.touch(0o600)
    key.write_bytes(KEY)
    node = Signer(MungeKey(KEY), 9, 9)
    for sender, reader in ((signer, node), (node, signer)):
        request = make_request(MessageType.REQUEST_PING, None, Version.V22_05, sender, time.time())
        assert sender_of(decode_frame(request[4:], is_request=True), reader, "127.0.0.1") == sender.uid


def test_a_munged_that_is_away_is_named(signer):
    Path(signer.path).with_name("raft").rmdir()
    with pytest.raises(NotSetUp, match="cannot get a credential from munged at"):
        Controller([("127.0.0.1", 1)], signer).ask(MessageType.REQUEST_PING)
