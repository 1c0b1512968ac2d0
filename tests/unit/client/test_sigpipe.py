"""A disconnected daemon must not raise SIGPIPE, which a command may leave fatal to support `| head`."""

import signal
import socket

import pytest

from flurm.net import munge_client, persistent, rpc
from protocol.auth import NoneSigner
from protocol.auth.munged import DecodeRequest
from protocol.messages import PersistInit

SENDERS = {
    "controller": lambda: rpc.send(("127.0.0.1", 1), b"request"),
    "accounts": lambda: persistent.PersistentConnection(("127.0.0.1", 1), PersistInit(), NoneSigner(0, 0, "here")),
    "munged": lambda: munge_client.call_munged("/nowhere", DecodeRequest(b"credential")),
}


@pytest.mark.parametrize("peer", SENDERS)
def test_send_to_disconnected_peer_raises_no_sigpipe(peer, monkeypatch):
    # Sending on an unconnected socket fails like sending to a closed peer.
    monkeypatch.setattr(socket.socket, "connect", lambda *_: None)
    unix_socket, other = socket.socketpair()
    other.close()
    if peer == "munged":
        monkeypatch.setattr(socket, "socket", lambda _: unix_socket)
    signals, old_handler = [], signal.getsignal(signal.SIGPIPE)
    signal.signal(signal.SIGPIPE, lambda *_: signals.append(True))
    try:
        with unix_socket, pytest.raises((OSError, rpc.UnreachableError), match="Broken pipe"):
            SENDERS[peer]()
    finally:
        signal.signal(signal.SIGPIPE, old_handler)
    assert not signals
