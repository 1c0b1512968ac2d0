"""Tests that a process on one of a PMIx fence hub's ports cannot relay a node's handshake to the hub."""

import contextlib
import os
import queue
import socket

from flurm.node.pmix.fences import FenceClient, FenceHub, hub_ports


def occupy_first_port():
    """Return a random secret and a socket that listens on the first hub port derived from it."""
    while True:
        secret = os.urandom(16)
        with contextlib.suppress(OSError):
            return secret, socket.create_server(("127.0.0.1", hub_ports(secret)[0]))


def test_hub_rejects_proof_relayed_from_another_port():
    secret, relay = occupy_first_port()
    hub, results = FenceHub(secret, "127.0.0.1"), queue.SimpleQueue()
    FenceClient("127.0.0.1", secret, results.put).enter([0], 1, b"data", results.put)
    with relay, relay.accept()[0] as node, socket.create_connection(hub._listener.getsockname()) as hub_connection:
        node.sendall(hub_connection.recv(32, socket.MSG_WAITALL))
        hub_connection.sendall(node.recv(64, socket.MSG_WAITALL))
        assert hub_connection.recv(32) == b""
    assert results.get(timeout=30) == b"data"
