"""Lane limits, socket options and handshake I/O shared by both ends of a peer connection."""

import contextlib
import socket
import ssl
import time

import msgspec

from flurm.controller.peers.connection import KeepaliveSettings
from flurm.controller.peers.frames import (
    HEADER_BYTES,
    MAX_HANDSHAKE_BYTES,
    Frame,
    FrameDecoder,
    FrameError,
    Lane,
    encode,
)

CONNECT_TIMEOUT_S = 0.5
HANDSHAKE_TIMEOUT_S = 5.0
BULK_BYTES_PER_S = 64 << 20
"""The rate limit for snapshots, which leaves bandwidth for other traffic."""

_SO_MAX_PACING_RATE = 47
_IPTOS_LOWDELAY, _IPTOS_THROUGHPUT = 0x10, 0x08


class LaneLimits(msgspec.Struct, frozen=True):
    """The queue limits and keepalive settings of one class of traffic between controllers.

    With `is_urgent`, senders write to the socket directly.
    """

    max_frames: int
    max_bytes: int
    keepalive: KeepaliveSettings
    is_urgent: bool
    ack_timeout_s: float = 5.0
    """How long the peer's kernel may take to acknowledge data. It does so even for a process that gets no CPU."""


LIMITS = {
    Lane.RAFT: LaneLimits(4096, 32 << 20, KeepaliveSettings(0.4, 5.0), is_urgent=True, ack_timeout_s=1.5),
    Lane.BULK: LaneLimits(64, 32 << 20, KeepaliveSettings(2.0, 5.0), is_urgent=False),
    Lane.CALL: LaneLimits(8192, 64 << 20, KeepaliveSettings(1.0, 5.0), is_urgent=True),
}


def configure_socket(sock: socket.socket, lane: Lane) -> None:
    """Set the options of a socket between controllers for its class of traffic, `lane`.

    They are no delay, a TCP user timeout, the type of service, and pacing for snapshots.
    """
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    timeout_ms = int(LIMITS[lane].ack_timeout_s * 1000)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, timeout_ms)
    if sock.family == socket.AF_INET:
        tos = _IPTOS_THROUGHPUT if lane is Lane.BULK else _IPTOS_LOWDELAY
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_TOS, tos)
    if lane is Lane.BULK:
        with contextlib.suppress(OSError):  # Without kernel support, snapshots are sent at full speed.
            sock.setsockopt(socket.SOL_SOCKET, _SO_MAX_PACING_RATE, BULK_BYTES_PER_S)


def remaining_s(deadline_s: float) -> float:
    """Return the seconds until a handshake deadline. Raises TimeoutError if it has passed."""
    remaining = deadline_s - time.monotonic()
    if remaining <= 0:
        raise TimeoutError("the handshake with the other controller timed out")
    return remaining


def write_frame(tls: ssl.SSLSocket, frame: Frame, deadline_s: float) -> None:
    """Send one handshake frame to another controller by a monotonic deadline. Raises OSError."""
    tls.settimeout(remaining_s(deadline_s))
    tls.sendall(encode(frame))


def read_frame(tls: ssl.SSLSocket, deadline_s: float) -> Frame:
    """Receive exactly one handshake frame, without reading past it. Raises OSError or FrameError."""
    reader = FrameDecoder(MAX_HANDSHAKE_BYTES)
    header = _read_exactly(tls, HEADER_BYTES, deadline_s)
    reader.feed(header)
    (frame,) = reader.feed(_read_exactly(tls, int.from_bytes(header, "big"), deadline_s))
    return frame


def _read_exactly(tls: ssl.SSLSocket, size: int, deadline_s: float) -> bytes:
    """Read `size` bytes of a controller's handshake by a monotonic deadline.

    Raises FrameError if the connection closes first, or OSError.
    """
    data = b""
    while len(data) < size:
        tls.settimeout(remaining_s(deadline_s))
        chunk = tls.recv(size - len(data))
        if not chunk:
            raise FrameError(
                "the other controller closed the connection during the handshake; see its log for the reason"
            )
        data += chunk
    return data
