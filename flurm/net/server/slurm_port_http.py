"""HTTP requests on a daemon's Slurm port, which Kubernetes operators use for probes and metrics.

An HTTP method, read as a frame length, exceeds Slurm's limit of 1 GiB, so the two protocols cannot be confused. The
listener reads a request's head under the same limits as a frame. A connection carries one request.
"""

import contextlib
import socket
from collections.abc import Callable
from http import HTTPStatus

from protocol.errors import DecodeError
from protocol.frame import FrameReader

MAX_HEAD_BYTES = 32_768


class RequestBuffer(FrameReader):
    """A reader of one request, which is either a Slurm frame or the head of an HTTP request."""

    is_http = False

    def switch_to_http(self) -> bool:
        """Treat the buffered bytes as HTTP if they start like it and are within the limit. Return whether they do."""
        self.is_http = self._buffer.startswith((b"GET ", b"HEAD", b"POST")) and len(self._buffer) <= MAX_HEAD_BYTES
        return self.is_http

    def feed_request(self, data: bytes, http: ProbeService | None) -> None:
        """Buffer received bytes. Raises DecodeError if they are neither a frame nor HTTP that `http` serves."""
        try:
            self.feed(data)
        except DecodeError:
            if not (http and http.is_enabled() and self.switch_to_http()):
                raise

    def http_head(self) -> bytes | None:
        """Return the HTTP request line and headers, or None if they are incomplete."""
        return bytes(self._buffer) if b"\r\n\r\n" in self._buffer else None


class ProbeService:
    """Answers /livez, /healthz and /readyz without blocking, and passes requests for /metrics to `metrics`."""

    def __init__(
        self,
        is_enabled: Callable[[], bool],
        is_live: Callable[[], bool],
        metrics: Callable[[socket.socket, str, bytes], None] | None = None,
    ) -> None:
        """Set up the endpoints. `metrics` takes over a connection, with the request's path and headers."""
        self.is_enabled, self._is_live, self._metrics = is_enabled, is_live, metrics

    def serve(self, connection: socket.socket, head: bytes, *, is_ready: bool) -> None:
        """Answer one request and close its connection."""
        line, _, headers = head.partition(b"\r\n")
        method, _, target = line.decode("latin-1").partition(" ")
        path, _, query = (target.partition(" ")[0] if method == "GET" else "").partition("?")
        if path == "/readyz" and any(item.partition("=")[0] == "verbose" for item in query.split("&")):
            checks = {"live": self._is_live(), "accepting requests": is_ready}
            body = "".join(f"{name}: {'yes' if is_ok else 'no'}\n" for name, is_ok in checks.items())
            respond(
                connection, HTTPStatus.OK if all(checks.values()) else HTTPStatus.SERVICE_UNAVAILABLE, body.encode()
            )
        elif path in ("/livez", "/healthz", "/readyz"):
            is_ok = self._is_live() and (is_ready or path != "/readyz")
            respond(connection, HTTPStatus.NO_CONTENT if is_ok else HTTPStatus.SERVICE_UNAVAILABLE)
        elif path == "/":
            respond(
                connection, HTTPStatus.OK, b"/healthz\n/livez\n/readyz\n" + (b"/metrics\n" if self._metrics else b"")
            )
        elif self._metrics and path.startswith("/metrics"):
            self._metrics(connection, path, headers)
        else:
            respond(connection, HTTPStatus.NOT_FOUND)


def respond(
    connection: socket.socket, status: HTTPStatus, body: bytes = b"", location: str = "", timeout_s: float = 0.0
) -> None:
    """Send an HTTP response and close the connection. Without `timeout_s`, this never blocks."""
    lines = [f"HTTP/1.1 {status.value} {status.phrase}", "Connection: close"]
    if status is not HTTPStatus.NO_CONTENT:
        lines += ["Content-Type: text/plain", f"Content-Length: {len(body)}"]
    if location:
        lines.append(f"Location: {location}")
    with connection, contextlib.suppress(OSError):  # The client has disconnected or reads too slowly.
        connection.settimeout(timeout_s)
        connection.sendall("\r\n".join([*lines, "", ""]).encode() + body)
