"""Splitting of captured connection traffic into classified messages.

The first bytes determine the type of a connection. An ordinary frame is an RPC request or its reply. After
REQUEST_PERSIST_INIT, all messages are of kind `persist`. After the `io_init` message that opens a task I/O connection
to srun, all are of kind `io`. Unrecognized bytes switch their direction to `stream` for the rest of the connection, and
are passed on as they arrive without loss or buffering.
"""

from struct import Struct
from typing import Literal

import msgspec

from protocol import versions
from protocol.codec import decode_body, message_name
from protocol.constants import MAX_MESSAGE_SIZE, MessageType
from protocol.errors import DecodeError
from protocol.frame import decode_frame
from protocol.io_records import packet_name
from protocol.messages import PersistReply
from protocol.recorded_messages import PERSIST_INIT_TYPES, guess_kind
from protocol.stdio import MAX_PAYLOAD, PacketType

Direction = Literal["c2s", "s2c"]

_U16 = Struct(">H")
_U32 = Struct(">I")
_IO_HEADER = Struct(">HHHI")
_IO_INIT = Struct(">IHIIII")
_IO_NAMES = {int(packet_type): packet_name(packet_type) for packet_type in PacketType}


class TrafficSegment(msgspec.Struct, frozen=True):
    """One captured message or chunk of unrecognized bytes. `data` includes the length prefix."""

    direction: Direction
    kind: str
    data: bytes
    name: str | None = None
    number: int | None = None
    version: int | None = None


class PersistVersionTracker:
    """Tracker of the protocol version negotiated on a captured persistent connection.

    `version` is None before the init message, then the version in its header, and finally the version in the server's
    reply.
    """

    def __init__(self) -> None:
        """Start with an unknown protocol version, before the connection's init message is seen."""
        self.version: int | None = None
        self._has_reply = False

    def observe(self, kind: str, data: bytes) -> None:
        """Update the tracked version from a message. Read `version` for that message before calling this."""
        if kind in ("dbd_init", "rpc"):
            start = 6 if kind == "dbd_init" else 4
            if len(data) >= start + 2:
                self.version, self._has_reply = max(_U16.unpack_from(data, start)[0], versions.OLDEST), False
        elif kind == "persist" and not self._has_reply and self.version is not None:
            self._has_reply = True
            if len(data) >= 6 and _U16.unpack_from(data, 4)[0] == MessageType.PERSIST_RC:
                self._apply_init_reply(data[6:])

    def _apply_init_reply(self, body: bytes) -> None:
        """Adopt the version in a PERSIST_RC body if it reports success and a supported version."""
        assert self.version is not None
        try:
            reply = decode_body(MessageType.PERSIST_RC, body, self.version)
        except DecodeError:
            return
        if isinstance(reply, PersistReply) and not reply.rc and versions.is_supported(reply.ret_info):
            self.version = reply.ret_info


class TrafficParser:
    """Incremental parser of both directions of one captured connection, from its first byte."""

    def __init__(self) -> None:
        """Start at the beginning of a captured Slurm connection, with an empty buffer for each direction."""
        self._buffers: dict[Direction, bytearray] = {"c2s": bytearray(), "s2c": bytearray()}
        self._raw_directions: set[Direction] = set()
        self._mode = "frames"
        self._persist = PersistVersionTracker()

    def feed(self, direction: Direction, data: bytes) -> list[TrafficSegment]:
        """Add captured bytes and return the segments that are now complete."""
        if direction in self._raw_directions:
            return [TrafficSegment(direction, "stream", data)] if data else []
        buffer = self._buffers[direction]
        buffer += data
        segments = []
        while (size := self._next_message_size(buffer)) is not None:
            if size < 0:
                self._raw_directions.add(direction)
                size = len(buffer)
            elif len(buffer) < size:
                break
            segment = self._classify(direction, bytes(buffer[:size]))
            del buffer[:size]
            segments.append(segment)
        return segments

    def finish(self) -> list[TrafficSegment]:
        """Return any incomplete messages as `stream` segments when the connection has closed."""
        segments = [
            TrafficSegment(direction, "stream", bytes(buffer)) for direction, buffer in self._buffers.items() if buffer
        ]
        for buffer in self._buffers.values():
            buffer.clear()
        return segments

    def _next_message_size(self, buffer: bytearray) -> int | None:
        """Return the size of the first buffered message, None if not yet known, or -1 if unrecognized."""
        if self._mode == "io":
            if len(buffer) < _IO_HEADER.size:
                return None
            kind, _, _, length = _IO_HEADER.unpack_from(buffer)
            return _IO_HEADER.size + length if kind in _IO_NAMES and length <= MAX_PAYLOAD else -1
        if len(buffer) < 8:
            return None
        (length,) = _U32.unpack_from(buffer)
        if not 2 <= length <= MAX_MESSAGE_SIZE:
            return -1
        guessed_kind = guess_kind(_U32.pack(4) + bytes(buffer[4:8]))
        return 4 + length if guessed_kind != "unknown" else -1

    def _classify(self, direction: Direction, data: bytes) -> TrafficSegment:
        """Determine the kind, name and version of one complete message."""
        if direction in self._raw_directions:
            return TrafficSegment(direction, "stream", data)
        if self._mode == "io":
            return TrafficSegment(
                direction, "io", data, _IO_NAMES[_U16.unpack_from(data)[0]], None, self._persist.version
            )
        kind = guess_kind(data)
        if kind == "rpc":
            return self._classify_frame(direction, data)
        if kind == "dbd_init":
            return self._handle_persist_init(direction, kind, data, *_U16.unpack_from(data, 4))
        (msg_type,) = _U16.unpack_from(data, 4)
        version = self._persist.version
        if kind == "unknown" or version is None:
            return TrafficSegment(direction, "stream", data)
        self._persist.observe("persist", data)
        return TrafficSegment(direction, "persist", data, message_name(msg_type, version), msg_type, version)

    def _classify_frame(self, direction: Direction, data: bytes) -> TrafficSegment:
        """Classify frame-like data as an I/O init, a persistent connection init, an RPC or raw bytes."""
        (version,) = _U16.unpack_from(data, 4)
        if _is_io_init(data):
            self._mode = "io"
            self._persist.observe("rpc", data)
            return TrafficSegment(direction, "io_init", data, "IO_INIT", None, version)
        try:
            frame = decode_frame(data[4:])
        except DecodeError:
            frame = None
        if frame is None or not versions.is_supported(version):
            return TrafficSegment(direction, "stream", data)
        if frame.msg_type in PERSIST_INIT_TYPES:
            return self._handle_persist_init(direction, "rpc", data, frame.msg_type)
        return TrafficSegment(direction, "rpc", data, message_name(frame.msg_type), frame.msg_type, version)

    def _handle_persist_init(self, direction: Direction, kind: str, data: bytes, msg_type: int) -> TrafficSegment:
        """Record the version of a persistent connection's init message and return its segment."""
        self._persist.observe(kind, data)
        return TrafficSegment(direction, kind, data, message_name(msg_type), msg_type, self._persist.version)


def _is_io_init(data: bytes) -> bool:
    """Return whether `data` is an I/O init message: its key ends the data and it is no valid frame."""
    if len(data) < _IO_INIT.size:
        return False
    *_, key_length = _IO_INIT.unpack_from(data)
    if len(data) != _IO_INIT.size + key_length:
        return False
    try:
        decode_frame(data[4:])
    except DecodeError:
        return True
    return False
