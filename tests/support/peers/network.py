"""In-process controller transports on loopback addresses, with their own certificates."""

import contextlib
import socket
import ssl
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from flurm import tls
from flurm.config import TlsFiles
from flurm.controller.peers import Peers, Responder, wire
from flurm.controller.peers.frames import Frame, Hello, Lane, Welcome
from flurm.raft.messages import AppendEntries, InstallSnapshot, Message
from flurm.raft.records import Configuration

TIMEOUT_S = 20.0
HOSTS = {"a": "127.0.0.1", "b": "127.0.0.2", "c": "127.0.0.3"}


def wait_until(condition: Callable[[], Any], description: str = "it happened") -> Any:
    """Poll `condition` until it returns a true value, and return that value."""
    deadline_s = time.monotonic() + TIMEOUT_S
    while not (result := condition()):
        assert time.monotonic() < deadline_s, f"waited {TIMEOUT_S:g} s until {description}"
        time.sleep(0.005)
    return result


def make_heartbeat(sender: str, number: int = 0) -> AppendEntries:
    return AppendEntries(sender, 1, 0, 0, round=number)


def make_snapshot_chunk(sender: str, number: int = 0, size: int = 1 << 20) -> InstallSnapshot:
    return InstallSnapshot(sender, 1, 1, 1, Configuration(), number, b"x" * size, False)


class PeerEndpoint:
    """One controller's peer transport, which records received messages.

    It responds to a call with the reversed payload unless `serve` is replaced.
    """

    def __init__(self, name: str, cluster: str, files: TlsFiles, host: str, port: int = 0) -> None:
        self.name = name
        self.received: list[Message] = []
        self.senders: list[str] = []
        self.deliver: Callable[[str, Message], None] = self._record_message
        self.serve: Callable[[str, str, bytes, Responder], None] = lambda sender, kind, payload, respond: respond(
            payload[::-1]
        )
        self.peers = Peers(
            name, cluster, files, host, port,
            deliver=lambda sender, message: self.deliver(sender, message),
            serve=lambda *request: self.serve(*request),
        )  # fmt: skip
        self.address = self.peers.address

    def _record_message(self, sender: str, message: Message) -> None:
        self.senders.append(sender)
        self.received.append(message)

    def heartbeat_rounds(self) -> list[int]:
        """Return the round numbers of the received heartbeats."""
        return [message.round for message in self.received if isinstance(message, AppendEntries)]

    def is_connected_to(self, name: str) -> bool:
        """Return whether all channels to the named peer are connected."""
        return all(lane.connected for lane in self.peers.status()[name].lanes.values())


class PeerNetwork:
    """A test certificate authority and factory of peer endpoints, which it closes on context exit."""

    def __init__(self, directory: Path, cluster: str = "test") -> None:
        self.directory, self.cluster = directory, cluster
        self.authority = self._new_authority(directory / "ca", cluster)
        self.exit_stack: contextlib.ExitStack = contextlib.ExitStack()

    def __enter__(self) -> PeerNetwork:
        return self

    def __exit__(self, *_: object) -> None:
        self.exit_stack.close()

    def _new_authority(self, directory: Path, cluster: str) -> tls.CertificateAuthority:
        tls.write_bundle(
            directory, tls.CertificateBundle.for_authority(tls.new_authority(cluster, now_s=time.time(), days=100))
        )
        return tls.read_authority(directory)

    def issue_certificate(
        self, name: str, *, authority: tls.CertificateAuthority | None = None, now_s: float = 0, days: int = 90
    ) -> TlsFiles:
        """Issue a controller certificate, replacing any existing one, and return its files."""
        authority = authority or self.authority
        issued = tls.issue(authority, name, now_s=now_s or time.time(), days=days)
        directory = self.directory / name
        tls.write_bundle(directory, tls.CertificateBundle.for_controller(authority, issued), force=True)
        return TlsFiles(*(str(directory / filename) for filename in ("ca.pem", "cert.pem", "key.pem")))

    def add_member(
        self, name: str, files: TlsFiles | None = None, port: int = 0, cluster: str | None = None
    ) -> PeerEndpoint:
        """Create a listening endpoint that has no peers yet."""
        member = PeerEndpoint(name, cluster or self.cluster, files or self.issue_certificate(name), HOSTS[name], port)
        self.exit_stack.callback(member.peers.close)
        return member

    def start_members(self, *members: PeerEndpoint, extra_addresses: dict[str, str] | None = None) -> None:
        """Give each member the addresses of the others and start it."""
        addresses = {member.name: "{}:{}".format(*member.address) for member in members} | (extra_addresses or {})
        for member in members:
            member.peers.set_members(addresses)
            member.peers.start()

    def connected_pair(self) -> tuple[PeerEndpoint, PeerEndpoint]:
        """Return two endpoints, a and b, once they are connected to each other."""
        a, b = self.add_member("a"), self.add_member("b")
        self.start_members(a, b)
        wait_until(lambda: a.is_connected_to("b") and b.is_connected_to("a"), "they are connected")
        return a, b

    def connect_tls(self, address: tuple[str, int], files: TlsFiles | None) -> ssl.SSLSocket:
        """Open a raw TLS connection with the given client certificate, or without one if `files` is None."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        if files is not None:
            context.load_cert_chain(files.certificate, files.key)
        plain = self.exit_stack.enter_context(socket.create_connection(address, timeout=TIMEOUT_S))
        return self.exit_stack.enter_context(context.wrap_socket(plain))


def is_closed_without_data(connection: socket.socket) -> bool:
    """Return whether the peer closes the connection without sending a byte."""
    connection.settimeout(TIMEOUT_S)
    try:
        return connection.recv(1) == b""
    except OSError as error:
        return not isinstance(error, TimeoutError)


def send_hello(connection: ssl.SSLSocket, hello: Frame) -> None:
    wire.write_frame(connection, hello, time.monotonic() + TIMEOUT_S)


class UnresponsivePeer:
    """A fake controller that completes the handshake and then never reads."""

    def __init__(self, network: PeerNetwork, name: str) -> None:
        files = network.issue_certificate(name)
        self._name = name
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._context.load_cert_chain(files.certificate, files.key)
        self._context.load_verify_locations(files.ca)
        self._context.verify_mode = ssl.CERT_REQUIRED
        self._listener = network.exit_stack.enter_context(socket.create_server((HOSTS[name], 0)))
        self.address = "{}:{}".format(*self._listener.getsockname())
        self.accepted_channels: list[Lane] = []
        self._connections: list[ssl.SSLSocket] = []
        threading.Thread(target=self._run, daemon=True).start()

    def _run(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                plain, _ = self._listener.accept()
                deadline_s = time.monotonic() + TIMEOUT_S
                connection = self._context.wrap_socket(plain, server_side=True)
                hello = wire.read_frame(connection, deadline_s)
                assert isinstance(hello, Hello)
                wire.write_frame(connection, Welcome(2, self._name), deadline_s)
                self._connections.append(connection)
                self.accepted_channels.append(hello.lane)
