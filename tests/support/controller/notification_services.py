"""Mocks of the notification services on loopback. Each answers as its service does, and records what it receives."""

import asyncio
import contextlib
import email
import email.policy
import json
import ssl
import subprocess
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple

from tests.support.ports import free_ports
from tests.support.waiting import wait_until

TIMEOUT_S = 90
TOKEN = "s3cr3tT0ken"
PATHS = {
    "slack": f"/services/T0001/B0002/{TOKEN}",
    "discord": f"/api/webhooks/1234/{TOKEN}",
    "teams": "/powerautomate/automations/direct/workflows/0a1b/triggers/manual/paths/invoke"
    f"?api-version=1&sp=%2Ftriggers%2Fmanual%2Frun&sv=1.0&sig={TOKEN}",
    "ntfy": f"/{TOKEN}",
}
_SUCCESS = {"services": (200, b"ok"), "api": (204, b""), "powerautomate": (202, b""), "workflows": (202, b"")}


class Received(NamedTuple):
    path: str
    headers: dict[str, str]
    body: dict


class HttpService(ThreadingHTTPServer):
    """Slack, Discord, Teams and ntfy in one server. A `status` replaces success, and a cleared `is_open` hangs."""

    def __init__(self, port: int = 0) -> None:
        super().__init__(("127.0.0.1", port), _Handler)
        self.scheme, self.status, self.location = "http", 0, "/elsewhere"
        self.attempts: list[Received] = []
        self.accepted: list[Received] = []
        self.is_open = threading.Event()
        self.is_open.set()

    @property
    def origin(self) -> str:
        return f"{self.scheme}://127.0.0.1:{self.server_port}"

    def url(self, service: str) -> str:
        return self.origin + PATHS[service]

    def wait_for(self, count: int) -> list[dict]:
        """Return the bodies of the accepted requests, once there are enough."""
        wait_until(lambda: len(self.accepted) >= count, TIMEOUT_S)
        return [request.body for request in self.accepted]

    def titles(self, count: int) -> list[str]:
        """Return the titles of the accepted ntfy messages, once there are enough."""
        return [body["title"] for body in self.wait_for(count)]


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"] or 0)) or "{}")
        request, failure = Received(self.path, dict(self.headers), body), self.server.status
        self.server.attempts.append(request)
        self.server.is_open.wait()
        status, content = (failure, b"") if failure else _SUCCESS.get(self.path.split("/")[1], (200, b"{}"))
        if not failure:
            self.server.accepted.append(request)
        with contextlib.suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Location", self.server.location)
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

    do_GET = do_POST

    def log_message(self, *_) -> None:
        pass


def make_certificate(directory: Path) -> ssl.SSLContext:
    """Write a self-signed certificate for 127.0.0.1 to `directory/cert`, and return a server's context with it."""
    command = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1"
    subprocess.run([*command.split(), "-keyout", "key", "-out", "cert"], cwd=directory, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "cert", directory / "key")
    return context


@contextlib.contextmanager
def http_service(tls: ssl.SSLContext | None = None) -> Iterator[HttpService]:
    with HttpService() as server:
        if tls is not None:
            server.scheme, server.socket = "https", tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield server
        finally:
            server.is_open.set()
            server.shutdown()


class Mailbox:
    """What an SMTP server has accepted: the envelope's sender and recipients, and the parsed message."""

    def __init__(self, port: int) -> None:
        self.port, self.reply, self.mails = port, "250 OK", []
        self.delay_s, self.answers_quit = 0.0, True

    async def handle_DATA(self, server, session, envelope) -> str:
        message = email.message_from_bytes(envelope.content, policy=email.policy.default)
        self.mails.append((envelope.mail_from, envelope.rcpt_tos, message))
        await asyncio.sleep(self.delay_s)
        return self.reply

    async def handle_QUIT(self, server, session, envelope) -> str:
        await asyncio.sleep(0 if self.answers_quit else 3600)
        return "221 Bye"


@contextlib.contextmanager
def mail_service(**options: object) -> Iterator[Mailbox]:
    from aiosmtpd.controller import Controller

    mailbox = Mailbox(*free_ports(1))
    server = Controller(mailbox, hostname="127.0.0.1", port=mailbox.port, server_hostname="test", **options)
    server.start()
    try:
        yield mailbox
    finally:
        server.stop()


if __name__ == "__main__":  # For a host in a network namespace: print the body of each request.
    import sys

    class _Printer(list):
        def append(self, request: Received) -> None:
            print(json.dumps(request.body), flush=True)

    service = HttpService(int(sys.argv[1]))
    service.accepted = _Printer()
    service.serve_forever()
