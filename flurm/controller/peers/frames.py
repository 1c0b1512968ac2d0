"""The frame format of connections between controllers.

A frame is a four-byte big-endian length followed by a msgpack array that starts with a type tag. `Hello` and `Welcome`
open a connection, which then carries its lane's frames, or `Keepalive` when idle.

Tags and field order are part of the wire format. A new field goes at the end with a default, and a new frame type needs
a new `VERSION`. A controller supports every version that the previous release supports.
"""

import enum

import msgspec

from flurm.raft.messages import AnyMessage

OLDEST = VERSION = 2
"""Version 1 belongs to the first release, which cannot read node sets encoded as bytes (`flurm.core.records.encoding`).

Not offering it keeps such controllers from receiving data that they would fail on.
"""
HEADER_BYTES = 4
MAX_FRAME_BYTES = 20 << 20
"""The frame size limit. Snapshot chunks are far smaller."""
MAX_HANDSHAKE_BYTES = 4096
"""The frame size limit until both sides are authenticated."""


class Lane(enum.Enum):
    """A class of traffic between controllers: Raft messages, snapshots or calls.

    Each has its own connection, so that bulk data never delays urgent messages.
    """

    RAFT = "raft"
    BULK = "bulk"
    CALL = "call"


class Hello(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The first frame that a controller sends after connecting to another.

    It has the sender's protocol versions and identity, the intended receiver, and the connection's class of traffic
    (`lane`).
    """

    oldest: int
    newest: int
    cluster: str
    sender: str
    receiver: str
    lane: Lane


class Welcome(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A controller's reply to a peer's `Hello`, with the negotiated protocol version and its own name."""

    version: int
    member: str


class Keepalive(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """An empty frame that shows that an idle peer is still alive."""


class RaftFrame(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """A frame that carries a Raft message."""

    message: AnyMessage


class CallRequest(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """A request from one controller to another. Its `id` is unique on the connection."""

    id: int
    kind: str
    payload: bytes


class CallResponse(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """A controller's response to another controller's request `id`."""

    id: int
    payload: bytes


class CallFailure(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """A controller's error response to another's request `id`, with a human-readable reason."""

    id: int
    reason: str


type Frame = Hello | Welcome | Keepalive | RaftFrame | CallRequest | CallResponse | CallFailure


class FrameError(Exception):
    """A frame on a connection between controllers is malformed, too large or unexpected."""


_ENCODER = msgspec.msgpack.Encoder()
_DECODER = msgspec.msgpack.Decoder(Frame)


def encode(frame: Frame) -> bytes:
    """Encode a frame for another controller as length-prefixed msgpack. Raises FrameError if too long."""
    body = _ENCODER.encode(frame)
    if len(body) > MAX_FRAME_BYTES:
        raise FrameError(
            f"cannot send a frame of {len(body)} bytes to another controller; the limit is {MAX_FRAME_BYTES}"
        )
    return len(body).to_bytes(HEADER_BYTES, "big") + body


class FrameDecoder:
    """An incremental decoder of the length-prefixed frames that controllers exchange.

    It buffers at most one frame and the bytes that arrived with it.
    """

    def __init__(self, max_bytes: int = MAX_FRAME_BYTES) -> None:
        """Start with an empty buffer. Frames longer than `max_bytes` will be rejected."""
        self.max_bytes = max_bytes
        self._buffer = bytearray()

    @property
    def has_partial_frame(self) -> bool:
        """Whether an incomplete frame is buffered."""
        return bool(self._buffer)

    def feed(self, data: bytes) -> list[Frame]:
        """Buffer `data` and return the frames that it completes. Raises FrameError."""
        self._buffer += data
        frames: list[Frame] = []
        offset = 0
        while len(self._buffer) - offset >= HEADER_BYTES:
            length = int.from_bytes(self._buffer[offset : offset + HEADER_BYTES], "big")
            if length > self.max_bytes:
                raise FrameError(f"the peer sent a frame of {length} bytes; the limit is {self.max_bytes}")
            if len(self._buffer) - offset < HEADER_BYTES + length:
                break
            frames.append(self._decode(offset + HEADER_BYTES, length))
            offset += HEADER_BYTES + length
        if offset:
            del self._buffer[:offset]
        return frames

    def _decode(self, offset: int, length: int) -> Frame:
        """Decode the msgpack frame body of `length` bytes at `offset` in the buffer. Raises FrameError."""
        try:
            with memoryview(self._buffer) as view, view[offset : offset + length] as body:
                return _DECODER.decode(body)
        except (msgspec.DecodeError, ValueError) as error:
            raise FrameError(f"cannot decode a frame from another controller: {error}") from error
