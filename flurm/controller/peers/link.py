"""The outbound connection to one controller on one lane, with reconnection and a send queue.

Each controller sends messages only on connections that it opened, so it needs to maintain only those. Responses to
calls return on the same connection.
"""

import contextlib
import random
import socket
import ssl
import threading
import time

import msgspec

import flurm.controller.peers.wire as wire
from flurm.controller.peers.calls import CallTracker, PeerUnreachableError, TimeoutExtender
from flurm.controller.peers.connection import LaneCounters, PeerConnection
from flurm.controller.peers.frames import (
    OLDEST,
    VERSION,
    CallFailure,
    CallResponse,
    Frame,
    FrameDecoder,
    FrameError,
    Hello,
    Lane,
    Welcome,
)
from flurm.controller.peers.identity import TlsIdentity, UntrustedPeerError
from flurm.controller.peers.outbox import Outbox, QueuedFrame
from flurm.controller.peers.rate_limited_log import RateLimitedLog
from flurm.util.supervised_threads import ServiceThread

MIN_BACKOFF_S, MAX_BACKOFF_S = 0.05, 1.0
"""Bounds of the reconnect delay. It doubles after each failure, and jitter reduces it by up to half."""
EAGER_RETRY_S = 0.2
"""With data to send, a reconnect is attempted this soon after the last failure."""
STABLE_AFTER_S = 1.0
"""A connection that lasts this long resets the backoff."""
MAX_QUEUED_OFFLINE = 16
"""The queue limit while the peer is disconnected. Older Raft messages are obsolete."""


class PeerContext(msgspec.Struct, frozen=True):
    """The TLS identity and rate-limited log shared by all of a controller's peer connections."""

    tls: TlsIdentity
    warnings: RateLimitedLog


class Link:
    """A thread that maintains one outbound connection to a controller. `send` and `call` are thread-safe."""

    def __init__(self, context: PeerContext, name: str, address: str, lane: Lane, counters: LaneCounters) -> None:
        """Prepare an outbound connection to the controller `name` at "host:port", which `start` opens.

        `lane` is its class of traffic (Raft, snapshots or calls), which determines the queue limits.
        """
        self.name, self.address, self.lane, self.counters = name, address, lane, counters
        self.last_error = ""
        self.is_refused = False
        """Whether the last connection attempt found the peer's port closed."""
        self.certificate_expires_s = 0
        self._context = context
        self._limits = wire.LIMITS[lane]
        self.outbox = Outbox(self._offline_queue_limit, self._limits.max_bytes, drop_oldest=lane is not Lane.CALL)
        self.calls = CallTracker(name, self.outbox, self.flush)
        self._connection: PeerConnection | None = None
        self._closed = False
        self._in_backoff = False
        self._certificate_error = ""
        self._failures = 0
        self._failed_s = 0.0
        self._retry_now = threading.Event()
        self._thread = ServiceThread(f"maintains the {lane.value} connection to controller {name}", self._run)

    def start(self) -> None:
        """Start the thread that connects to the peer."""
        self._thread.start()

    def close(self) -> None:
        """Close the connection to the other controller for good. Use `join` to wait for its thread."""
        self._closed = True
        self._retry_now.set()
        if (connection := self._connection) is not None:
            connection.close("this controller closed the connection")

    def join(self, timeout_s: float) -> None:
        """Wait up to `timeout_s` for the thread to exit. A connection attempt may delay it."""
        if self._thread.is_alive():
            self._thread.join(timeout_s)

    @property
    def is_connected(self) -> bool:
        """Whether a connection to the peer is established."""
        return self._connection is not None

    @property
    def certificate_error(self) -> str:
        """The last connection error if either side rejected the other's certificate, otherwise an empty string."""
        return "" if self.is_connected else self._certificate_error

    def send(self, data: bytes) -> None:
        """Send an encoded frame to the other controller on a best-effort basis, without blocking."""
        self.outbox.put(QueuedFrame(data))
        self.flush()

    def call(self, kind: str, payload: bytes, timeout_s: float, extend_timeout: TimeoutExtender | None = None) -> bytes:
        """Send a request to the other controller and wait for its response.

        On each timeout, `extend_timeout` may return more seconds to wait. Raises PeerError or FrameError.
        """
        if self._in_backoff and time.monotonic() - self._failed_s < EAGER_RETRY_S:
            raise PeerUnreachableError(f"{self.name}: {self.last_error}", sent=False)
        return self.calls.call(kind, payload, timeout_s, extend_timeout)

    def flush(self) -> None:
        """Send the queued frames if connected, otherwise trigger an early reconnect."""
        connection = self._connection
        if connection is None:
            if self._in_backoff and time.monotonic() - self._failed_s >= EAGER_RETRY_S:
                self._retry_now.set()
        elif self._limits.is_urgent:
            connection.flush()
        else:
            connection.wake()

    def reconnect_now(self) -> None:
        """Skip the current backoff because the peer is known to be up."""
        if self._in_backoff:
            self._retry_now.set()

    @property
    def _offline_queue_limit(self) -> int:
        """The number of frames that may be queued while the other controller is disconnected."""
        return self._limits.max_frames if self.lane is Lane.CALL else MAX_QUEUED_OFFLINE

    def _run(self) -> None:
        """Keep a connection to the other controller open, reconnecting with backoff until closed."""
        while not self._closed:
            self._in_backoff = False
            try:
                tls = self._connect()
            except (OSError, FrameError, UntrustedPeerError, ValueError) as error:
                self.is_refused = isinstance(error, ConnectionRefusedError)
                self._on_failure(f"{type(error).__name__}: {error}", is_certificate_error=_is_certificate_error(error))
            else:
                self.is_refused = False
                self._serve(tls)
            if not self._closed:
                self._back_off()
        self.outbox.clear()
        self.calls.close("the other controller is no longer a member of the cluster")

    def _serve(self, tls: ssl.SSLSocket) -> None:
        """Run an established connection to the other controller until it ends, and record the reason."""
        start_s = time.monotonic()
        self.counters.connects += 1
        connection = PeerConnection(tls, self.outbox, self.counters, self._limits.keepalive, FrameDecoder())
        self.outbox.max_frames = self._limits.max_frames
        self._connection = connection
        if self._closed:
            connection.close("this controller closed the connection")
        reason = "the connection's thread failed"
        try:
            reason = connection.run(self._receive)
        finally:
            self._connection = None
            self.outbox.max_frames = self._offline_queue_limit
            if time.monotonic() - start_s >= STABLE_AFTER_S:
                self._failures = 0
            self._on_failure(reason)

    def _on_failure(self, reason: str, *, is_certificate_error: bool = False) -> None:
        """Record a connection failure, drop queued frames, and fail pending calls immediately."""
        self.last_error = reason
        self._certificate_error = reason if is_certificate_error else ""
        self._failed_s = time.monotonic()
        self._failures += 1
        self._in_backoff = True
        self.outbox.clear()
        self.calls.fail(reason)
        if not self._closed:
            self._context.warnings.warn(
                "cannot reach another controller",
                self.name,
                reason,
                peer=self.name,
                address=self.address,
                lane=self.lane.value,
                reason=reason,
            )

    def _back_off(self) -> None:
        """Wait before reconnecting, with exponential backoff and jitter, unless an early retry is requested."""
        delay_s = min(MIN_BACKOFF_S * 2 ** min(self._failures - 1, 10), MAX_BACKOFF_S)
        self._retry_now.wait(delay_s * random.uniform(0.5, 1.0))  # noqa: S311  # Jitter spreads the retries.
        self._retry_now.clear()

    def _connect(self) -> ssl.SSLSocket:
        """Connect to the other controller and authenticate it.

        Raises OSError, FrameError or UntrustedPeerError.
        """
        host, _, port = self.address.rpartition(":")
        sock = socket.create_connection((host.strip("[]"), int(port)), timeout=wire.CONNECT_TIMEOUT_S)
        deadline_s = time.monotonic() + wire.HANDSHAKE_TIMEOUT_S  # Starts now, because DNS alone may have taken longer.
        try:
            wire.configure_socket(sock, self.lane)
            contexts = self._context.tls.contexts()
            sock.settimeout(wire.remaining_s(deadline_s))
            tls = contexts.client.wrap_socket(sock)
        except BaseException:
            sock.close()
            raise
        try:
            self._handshake(tls, deadline_s)
        except BaseException:
            tls.close()
            raise
        return tls

    def _handshake(self, tls: ssl.SSLSocket, deadline_s: float) -> None:
        """Verify the peer's certificate, then exchange Hello and Welcome."""
        name, self.certificate_expires_s = self._context.tls.identify_peer(tls)
        if name != self.name:
            raise UntrustedPeerError(f"the peer's certificate is for controller {name!r}, expected {self.name!r}")
        self._context.warnings.warn_if_expiring(name, self.certificate_expires_s, time.time())
        identity = self._context.tls
        # If the peer rejected our certificate, go on to read its alert.
        with contextlib.suppress(ssl.SSLEOFError, ConnectionError):
            wire.write_frame(
                tls, Hello(OLDEST, VERSION, identity.cluster, identity.member, self.name, self.lane), deadline_s
            )
        welcome = wire.read_frame(tls, deadline_s)
        if not isinstance(welcome, Welcome) or welcome.member != self.name:
            raise FrameError(f"controller handshake: expected Welcome, received {type(welcome).__name__}")
        if not OLDEST <= welcome.version <= VERSION:
            raise FrameError(f"the peer chose protocol version {welcome.version}, which was not offered")

    def _receive(self, frame: Frame) -> None:
        """Pass the other controller's response to its pending call. Raises FrameError for any other frame."""
        if self.lane is not Lane.CALL or not isinstance(frame, CallResponse | CallFailure):
            raise FrameError(f"unexpected {type(frame).__name__} frame on this controller connection")
        self.calls.on_response(frame)


def _is_certificate_error(error: Exception) -> bool:
    """Return whether we rejected the peer's certificate, or the peer rejected ours with a TLS alert."""
    if isinstance(error, UntrustedPeerError | ssl.SSLCertVerificationError):
        return True
    return isinstance(error, ssl.SSLError) and "_ALERT_" in (getattr(error, "reason", None) or "")
