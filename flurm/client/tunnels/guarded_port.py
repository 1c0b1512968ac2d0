"""The local port of `flurm ui` or `flurm tensorboard`, which only its user's browser can use.

What is behind the port asks for no login, so any client would act as the user or read their values. Each request must
therefore come from the user's own process, name this port as its host, be started by no other website, and carry the
cookie that the printed link sets. A connection serves one request, so that each is checked.
"""

import asyncio
import contextlib
import hmac
import http.client
import io
import secrets
import socket
from collections.abc import Awaitable, Callable
from http import HTTPStatus
from typing import NamedTuple

from flurm.client.errors import CommandError
from flurm.client.tunnels.forwarding import require_own_user

MAX_HEAD_BYTES, HEAD_TIMEOUT_S = 32 << 10, 30.0
MAX_CONNECTIONS = 64
RETRY_DELAY_S = 5
_KEY_PARAMETER = "?key="
_FORWARDED_HEADERS = (
    "Host", "Accept", "Origin", "Sec-Fetch-Site", "Content-Type", "Content-Length", "Transfer-Encoding",
)  # fmt: skip
"""Not the cookies, because a browser also sends those of the other programs on 127.0.0.1."""
Relay = Callable[[asyncio.StreamReader, asyncio.StreamWriter, bytes], Awaitable[None]]
"""Passes on a request, given its checked line and headers, and returns the response. Raises CommandError."""


class Answer(NamedTuple):
    """A response that the port gives by itself."""

    status: HTTPStatus
    text: str
    headers: tuple[str, ...] = ()

    def encode(self) -> bytes:
        """Return the response as HTTP."""
        body = f"{self.text}\n".encode(errors="replace")
        lines = (
            f"HTTP/1.1 {self.status} {self.status.phrase}", "Content-Type: text/plain; charset=utf-8",
            "X-Content-Type-Options: nosniff", "Cache-Control: no-store", "Connection: close",
            f"Content-Length: {len(body)}", *self.headers,
        )  # fmt: skip
        return "\r\n".join([*lines, "", ""]).encode("latin-1") + body


class RequestGuard:
    """The checks of the requests to one port."""

    def __init__(self, port: int) -> None:
        """Choose a new key."""
        self._host, self._key = f"127.0.0.1:{port}", secrets.token_urlsafe(24)
        self._cookie = f"flurm-ui-{port}={self._key}"

    def link(self, path: str) -> str:
        """Return the URL that logs a browser in and then opens `path`."""
        return f"http://{self._host}{path}{_KEY_PARAMETER}{self._key}"

    def check(self, head: bytes) -> bytes | Answer:
        """Return the request line and headers to pass on, or else the answer."""
        line, _, rest = head.partition(b"\r\n")
        try:
            method, target, _ = line.decode("ascii").split(" ")
            headers = http.client.parse_headers(io.BytesIO(rest))
        except ValueError, http.client.HTTPException:
            return Answer(HTTPStatus.BAD_REQUEST, "The request is malformed.")
        if headers.get("Host") != self._host:  # Another site can point its own name at 127.0.0.1.
            return Answer(HTTPStatus.FORBIDDEN, f"This port answers only as {self._host}.")
        # A page on another port of this computer counts as the same site, and gets the cookie too.
        is_foreign = headers.get("Sec-Fetch-Site", "none") not in ("none", "same-origin")
        if is_foreign or headers.get("Origin", f"http://{self._host}") != f"http://{self._host}":
            return Answer(HTTPStatus.FORBIDDEN, "Another website sent this request. Type or paste the address instead.")
        path, _, key = target.partition(_KEY_PARAMETER)
        if _is_equal(key, self._key):
            cookie = f"Set-Cookie: {self._cookie}; Path=/; HttpOnly; SameSite=Strict"
            location = f"Location: http://{self._host}/{path.lstrip('/') if path.isprintable() else ''}"
            return Answer(HTTPStatus.SEE_OTHER, "You are logged in.", (cookie, location))
        if not any(_is_equal(item.strip(), self._cookie) for item in headers.get("Cookie", "").split(";")):
            return Answer(HTTPStatus.FORBIDDEN, "Open the link that the `flurm` command has printed.")
        kept = (f"{name}: {headers[name]}" for name in _FORWARDED_HEADERS if name in headers)
        lines = f"{method} {target} HTTP/1.1", *kept, "Connection: close", "", ""
        return "\r\n".join(lines).encode("latin-1", errors="replace")


def answer_unavailable(head: bytes, text: str) -> bytes:
    """Return the response to a request that cannot be passed on. A browser asks for a page again by itself."""
    retry = (f"Refresh: {RETRY_DELAY_S}",) if head.startswith(b"GET ") else ()
    return Answer(HTTPStatus.SERVICE_UNAVAILABLE, text, retry).encode()


def _is_equal(given: str, secret: str) -> bool:
    return hmac.compare_digest(given.encode(errors="replace"), secret.encode())


async def serve(listener: socket.socket, guard: RequestGuard, relay: Relay, log: Callable[[str], None]) -> None:
    """Serve requests until cancelled. `log` reports each new problem."""
    slots, last_problem = asyncio.Semaphore(MAX_CONNECTIONS), ""

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal last_problem
        ignored = OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError, asyncio.CancelledError
        with contextlib.closing(writer), contextlib.suppress(*ignored):
            try:
                require_own_user(writer)
                async with slots:
                    await _serve_request(reader, writer, guard, relay)
            except CommandError as error:
                if str(error) != last_problem:
                    log(last_problem := str(error))

    async with await asyncio.start_server(handle, sock=listener, limit=MAX_HEAD_BYTES) as server:
        try:
            await asyncio.Future()
        finally:
            server.abort_clients()


async def _serve_request(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, guard: RequestGuard, relay: Relay
) -> None:
    head = guard.check(await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), HEAD_TIMEOUT_S))
    if isinstance(head, Answer):
        writer.write(head.encode())
    else:
        await relay(reader, writer, head)
