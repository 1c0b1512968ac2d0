"""Requests over a unix socket or TCP, and their answers."""

from __future__ import annotations

import contextlib
import http.client
import json
import socket
from pathlib import Path
from typing import Any, NamedTuple


class Answer(NamedTuple):
    status: int
    text: str
    headers: Any

    @property
    def json(self) -> Any:
        return json.loads(self.text)


class Door(NamedTuple):
    """The path of a socket or a port of the loopback, and the token that is shown there."""

    where: Path | int
    token: str | None = None
    host: str = "127.0.0.1"

    def ask(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> Answer:
        """`body` is sent as JSON unless it is bytes."""
        sent = {"X-SLURM-USER-TOKEN": self.token} if self.token else {}
        if body is not None:
            sent["Content-Type"] = "application/json"
            body = body if isinstance(body, bytes) else json.dumps(body).encode()
        with contextlib.closing(self.connection()) as connection:
            connection.request(method, path, body, sent | (headers or {}))
            found = connection.getresponse()
            return Answer(found.status, found.read().decode(), found.headers)

    def connection(self) -> http.client.HTTPConnection:
        port = self.where if isinstance(self.where, int) else None
        connection = http.client.HTTPConnection(self.host, port, timeout=120)
        if port is None:
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.settimeout(120)
            connection.sock.connect(str(self.where))
        return connection
