"""A minimal HTTP client for Unix sockets and TCP."""

import contextlib
import http.client
import json
import socket
from pathlib import Path
from typing import Any, NamedTuple


class HttpResponse(NamedTuple):
    """The status, body and headers of an HTTP response."""

    status: int
    text: str
    headers: Any

    @property
    def json(self) -> Any:
        return json.loads(self.text)


class RestClient(NamedTuple):
    """An HTTP client that sends a Slurm token. `address` is a Unix socket path or a TCP port on `host`."""

    address: Path | int
    token: str | None = None
    host: str = "127.0.0.1"

    def request(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> HttpResponse:
        """Send one request and return the response. `body` is encoded as JSON unless it is bytes."""
        base_headers = {"X-SLURM-USER-TOKEN": self.token} if self.token else {}
        if body is not None:
            base_headers["Content-Type"] = "application/json"
            body = body if isinstance(body, bytes) else json.dumps(body).encode()
        with contextlib.closing(self.connection()) as connection:
            connection.request(method, path, body, base_headers | (headers or {}))
            response = connection.getresponse()
            return HttpResponse(response.status, response.read().decode(), response.headers)

    def connection(self) -> http.client.HTTPConnection:
        """Return a new HTTP connection to the server."""
        port = self.address if isinstance(self.address, int) else None
        connection = http.client.HTTPConnection(self.host, port, timeout=120)
        if port is None:
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.settimeout(120)
            connection.sock.connect(str(self.address))
        return connection
