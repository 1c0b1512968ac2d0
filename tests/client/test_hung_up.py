"""A program may have SIGPIPE end it, for the sake of `| head`: a daemon that has hung up must not."""

import signal
import socket

import pytest

from flurm.net import munge_client, persistent, rpc
from protocol.auth import NoneSigner
from protocol.auth.munged import DecodeRequest
from protocol.messages import PersistInit

ASKING = {
    "controller": lambda: rpc.send(("127.0.0.1", 1), b"request"),
    "accounts": lambda: persistent.Connection(("127.0.0.1", 1), PersistInit(), NoneSigner(0, 0, "here")),
    "munged": lambda: munge_client.ask("/nowhere", DecodeRequest(b"credential")),
}


@pytest.mark.parametrize("whom", ASKING)
def test_whoever_has_hung_up_sends_no_sigpipe(whom, monkeypatch):
    monkeypatch.setattr(socket.socket, "connect", lambda *_: None)  # to send without a peer is to send to one that left
    unix_socket, other = socket.socketpair()
    other.close()
    if whom == "munged":
        monkeypatch.setattr(socket, "socket", lambda _: unix_socket)
    got, before = [], signal.getsignal(signal.SIGPIPE)
    signal.signal(signal.SIGPIPE, lambda *_: got.append(True))
    try:
        with unix_socket, pytest.raises((OSError, rpc.Unreachable), match="Broken pipe"):
            ASKING[whom]()
    finally:
        signal.signal(signal.SIGPIPE, before)
    assert not got
