"""Commands that get credentials from the controller's MUNGE socket while it is stopped or killed."""

import socket
import time
from pathlib import Path

import pytest

from flurm.client.connection import ControllerClient
from flurm.client.credentials import authenticate_sender
from flurm.client.errors import NotConfiguredError, RpcError
from flurm.client.munge_socket import MungeSocketSigner
from flurm.client.version_negotiation import NegotiatingClient
from protocol.auth import MungeKey, Signer
from protocol.constants import MessageType
from protocol.exchange import make_request
from protocol.frame import decode_frame
from protocol.versions import Version
from tests.support.ports import free_ports

KEY = bytes(range(64))


@pytest.fixture(params=["stopped", "killed"])
def signer(request, tmp_path_factory) -> MungeSocketSigner:
    path = tmp_path_factory.mktemp("s") / "munge.socket.2"
    path.with_name("raft").mkdir()
    if request.param == "killed":
        with socket.socket(socket.AF_UNIX) as stale:
            stale.bind(str(path))
    return MungeSocketSigner.from_socket(str(path), 7, 8)


@pytest.mark.parametrize("wrap", [lambda plain: plain, NegotiatingClient], ids=["plain", "any release"])
def test_missing_controller_socket_is_a_transient_error(signer, wrap):
    with pytest.raises(RpcError) as refusal:
        wrap(ControllerClient([("127.0.0.1", free_ports(1)[0])], signer)).request(MessageType.REQUEST_PING)
    assert (refusal.value.is_transient, refusal.value.may_have_executed) == (True, False)


def test_key_owner_can_still_authenticate_with_nodes(signer):
    key = Path(signer.path).with_name("munge.key")
    key.touch(0o600)
    key.write_bytes(KEY)
    node = Signer(MungeKey(KEY), 9, 9)
    for sender, reader in ((signer, node), (node, signer)):
        request = make_request(MessageType.REQUEST_PING, None, Version.V22_05, sender, time.time())
        assert authenticate_sender(decode_frame(request[4:], is_request=True), reader, "127.0.0.1") == sender.uid


def test_error_names_unavailable_munged(signer):
    Path(signer.path).with_name("raft").rmdir()
    with pytest.raises(NotConfiguredError, match="cannot get a credential from munged at"):
        ControllerClient([("127.0.0.1", 1)], signer).request(MessageType.REQUEST_PING)
