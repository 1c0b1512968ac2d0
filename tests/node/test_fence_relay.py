"""Somebody who holds one of a hub's ports, and passes on what he is told."""

import contextlib
import os
import queue
import socket

from flurm.node.pmix.fences import Hub, Line, ports_of


def with_its_first_port():
    while True:
        secret = os.urandom(16)
        with contextlib.suppress(OSError):
            return secret, socket.create_server(("127.0.0.1", ports_of(secret)[0]))


def test_a_proof_given_at_another_port_opens_no_hub():
    secret, held = with_its_first_port()
    hub, came = Hub(secret, "127.0.0.1"), queue.SimpleQueue()
    Line("127.0.0.1", secret, came.put).enter([0], 1, b"data", came.put)
    with held, held.accept()[0] as node, socket.create_connection(hub._listener.getsockname()) as real:
        node.sendall(real.recv(32, socket.MSG_WAITALL))
        real.sendall(node.recv(64, socket.MSG_WAITALL))
        assert real.recv(32) == b""
    assert came.get(timeout=30) == b"data"
