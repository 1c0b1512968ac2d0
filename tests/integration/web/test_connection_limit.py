"""Idle clients cannot use up the HTTP server's connections."""

import socket
from contextlib import ExitStack

from flurm.net.server import http_servers
from tests.support.web.harness import TIMEOUT_S


def test_connection_beyond_the_limit_evicts_the_oldest(fresh_web_ui, monkeypatch):
    monkeypatch.setattr(http_servers, "MAX_CONNECTIONS", 2)
    with ExitStack() as stack:
        address = ("127.0.0.1", fresh_web_ui.port)
        oldest, *others = (stack.enter_context(socket.create_connection(address, TIMEOUT_S)) for _ in range(3))
        assert oldest.recv(1) == b""
        for connection in others:
            connection.sendall(b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert connection.recv(9) == b"HTTP/1.1 "
