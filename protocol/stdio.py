"""The task I/O protocol between srun and the step daemons.

srun listens, and the step daemon of each node connects and sends one init message. Then both sides exchange packets:

- Init: `u32 length | u16 version | u32 node | u32 stdout streams | u32 stderr streams | I/O key`.
- Packet: `u16 type | u16 global task | u16 local task | u32 length | up to 1024 bytes`.

The I/O key is the signature of the step's launch credential, which only srun and the node daemons know. It is a byte
string up to 23.02 and a string later. The daemon sends task output. srun sends input for one task (STDIN) or for all
(ALL_STDIN, with task ids 0xffff). An empty packet ends its stream, and the stream counts in the init message say how
many such packets srun must wait for.

srun sends an empty CONNECTION_TEST packet when slurmctld reports the step missing on a node, and aborts the step unless
the daemon echoes it.

`SrunStreams` and `StepStreams` implement the two ends without I/O. Pass received bytes to `receive_data` and call
`next_event` until it returns None; the other methods return the bytes to send. Invalid input raises DecodeError and
makes the connection unusable. Misuse by our own code raises StreamError.
"""

import hmac
from collections.abc import Iterable
from struct import Struct

import msgspec

from protocol import versions
from protocol.codec import pack, unpack
from protocol.errors import DecodeError, EncodeError, ProtocolError
from protocol.io_packets import ALL_TASKS, HEADER, MAX_PAYLOAD, PacketType
from protocol.schema import Field, Record, mem, string, u16, u32
from protocol.versions import Version

__all__ = [
    "ALL_TASKS",
    "MAX_PAYLOAD",
    "ConnectionTestReceived",
    "EndOfStream",
    "InputReceived",
    "IoInit",
    "OutputReceived",
    "Packet",
    "PacketType",
    "SrunStreams",
    "StepStreams",
    "StreamError",
    "decode_init",
    "decode_packet",
    "encode_init",
    "encode_packet",
]

MAX_INIT_BYTES = 1 << 16
_LENGTH = Struct(">I")


class IoInit(Record):
    """A step daemon's first I/O message: its node's index in the step, its stream counts and the I/O key."""

    version: int = versions.NEWEST
    nodeid: int = 0
    stdout_objs: int = 0
    stderr_objs: int = 0
    io_key: bytes | str | None = None

    WIRE = (
        Field("version", u16, means=Version),
        Field("nodeid", u32),
        Field("stdout_objs", u32),
        Field("stderr_objs", u32),
        Field("io_key", mem, until="23.02"),
        Field("io_key", string, since="23.11"),
    )


class Packet(msgspec.Struct, frozen=True):
    """One task I/O packet. Empty `data` marks the end of the stream.

    `gtaskid` is the task's index in the step, and `ltaskid` its index on the node.
    """

    type: int
    gtaskid: int
    ltaskid: int
    data: bytes = b""


class OutputReceived(msgspec.Struct, frozen=True):
    """Event: a task wrote `data` to `stream`, which is STDOUT or STDERR."""

    stream: PacketType
    gtaskid: int
    data: bytes


class InputReceived(msgspec.Struct, frozen=True):
    """Event: srun sent stdin data for one task, or for all tasks (ALL_TASKS)."""

    gtaskid: int
    data: bytes


class EndOfStream(msgspec.Struct, frozen=True):
    """Event: a stream of one task, or of all tasks (ALL_TASKS), reached end of file."""

    stream: PacketType
    gtaskid: int


class ConnectionTestReceived(msgspec.Struct, frozen=True):
    """Event: the peer sent a CONNECTION_TEST packet to check that this end is alive."""


IoEvent = IoInit | OutputReceived | InputReceived | EndOfStream | ConnectionTestReceived


class StreamError(ProtocolError):
    """A programming error: the operation is not allowed in the I/O connection's current state."""


def encode_init(init: IoInit) -> bytes:
    """Encode an I/O init message in its own `version`, with a length prefix. Raises EncodeError."""
    if not versions.is_supported(init.version):
        raise EncodeError("io_init", "version", f"unknown protocol version {versions.name(init.version)}")
    body = pack(init, init.version)
    return _LENGTH.pack(len(body)) + body


def decode_init(data: bytes) -> IoInit:
    """Decode exactly one length-prefixed I/O init message. Raises DecodeError."""
    if len(data) < 6:
        raise DecodeError("io_init", "length", 0, f"the I/O init message is truncated at {len(data)} bytes")
    (length,) = _LENGTH.unpack_from(data)
    if length != len(data) - 4:
        raise DecodeError("io_init", "length", 0, f"declared length is {length} bytes, found {len(data) - 4}")
    version = int.from_bytes(data[4:6], "big")
    if not versions.is_supported(version):
        raise DecodeError("io_init", "version", 4, f"unknown protocol version {versions.name(version)}")
    return unpack(IoInit, data[4:], version)


def encode_packet(packet: Packet) -> bytes:
    """Encode an I/O packet with its header. Raises EncodeError."""
    if len(packet.data) > MAX_PAYLOAD:
        raise EncodeError("io", "length", f"a payload of {len(packet.data)} bytes exceeds the limit of {MAX_PAYLOAD}")
    for name in ("type", "gtaskid", "ltaskid"):
        if not 0 <= getattr(packet, name) <= 0xFFFF:
            raise EncodeError("io", name, f"{getattr(packet, name)} does not fit into 16 bits")
    return HEADER.pack(packet.type, packet.gtaskid, packet.ltaskid, len(packet.data)) + packet.data


def decode_packet(data: bytes) -> Packet:
    """Decode exactly one I/O packet. Raises DecodeError."""
    if len(data) < HEADER.size:
        raise DecodeError("io", "header", 0, f"the I/O packet header is truncated at {len(data)} bytes")
    packet_type, gtaskid, ltaskid, length = HEADER.unpack_from(data)
    _check_header(packet_type, length)
    if length != len(data) - HEADER.size:
        raise DecodeError("io", "length", 6, f"declared length is {length} bytes, found {len(data) - HEADER.size}")
    return Packet(packet_type, gtaskid, ltaskid, data[HEADER.size :])


def _check_header(packet_type: int, length: int) -> None:
    """Raise DecodeError if an I/O packet's type or length is invalid."""
    if packet_type > PacketType.CONNECTION_TEST:
        raise DecodeError("io", "type", 0, f"unknown packet type {packet_type}")
    if length > MAX_PAYLOAD:
        raise DecodeError("io", "length", 6, f"a payload of {length} bytes exceeds the limit of {MAX_PAYLOAD}")
    if length and packet_type == PacketType.CONNECTION_TEST:
        raise DecodeError("io", "length", 6, f"a connection test packet must be empty, found {length} bytes")


class _Streams:
    """Base class for both ends of a task I/O connection, which buffers input and tracks ended streams."""

    def __init__(self) -> None:
        """Start one end of a task I/O connection between srun and a node, with no data and no ended stream."""
        self._buffer = bytearray()
        self._ended: set[tuple[PacketType, int]] = set()
        self._failed = False

    def receive_data(self, data: bytes) -> None:
        """Buffer bytes received on a task I/O connection. Raises StreamError if it has already failed."""
        if self._failed:
            raise StreamError("the task I/O connection between srun and the node has failed")
        self._buffer += data

    def receive_eof(self) -> None:
        """Handle the peer closing the connection. Raises DecodeError if a packet is incomplete."""
        if self._buffer:
            self._failed = True
            raise DecodeError("io", "", None, f"the connection ends inside a packet, after {len(self._buffer)} bytes")

    @property
    def buffered_bytes(self) -> int:
        """The number of received bytes not yet consumed as packets."""
        return len(self._buffer)

    def send_connection_test(self) -> bytes:
        """Return an encoded CONNECTION_TEST packet, which checks that the peer is alive."""
        return encode_packet(Packet(PacketType.CONNECTION_TEST, 0, 0))

    def _next_packet(self) -> Packet | None:
        """Consume and return the next buffered task I/O packet, or None if it is incomplete."""
        if len(self._buffer) < HEADER.size:
            return None
        packet_type, gtaskid, ltaskid, length = HEADER.unpack_from(self._buffer)
        _check_header(packet_type, length)
        end = HEADER.size + length
        if len(self._buffer) < end:
            return None
        packet = Packet(packet_type, gtaskid, ltaskid, bytes(self._buffer[HEADER.size : end]))
        del self._buffer[:end]
        return packet

    def _mark_ended(self, stream: PacketType, gtaskid: int) -> None:
        """Record the end of a task's stream. Raises DecodeError if it has already ended."""
        if (stream, gtaskid) in self._ended:
            raise DecodeError("io", "type", 0, f"{stream.name} of task {gtaskid} has ended already")
        self._ended.add((stream, gtaskid))

    def _check_open(self, stream: PacketType, gtaskid: int) -> None:
        """Raise DecodeError if the task's stream has already ended."""
        if (stream, gtaskid) in self._ended:
            raise DecodeError("io", "gtaskid", 2, f"received data after the end of {stream.name} of task {gtaskid}")


class SrunStreams(_Streams):
    """srun's end of the I/O connection to one node. `tasks` maps node index to ordered global task ids."""

    def __init__(self, io_key: bytes | str, tasks: dict[int, tuple[int, ...]]) -> None:
        """Set up srun's end of a task I/O connection, before the node has identified itself.

        The node must present `io_key`, the signature or token of the step's launch credential. `tasks` maps each node
        index to its global task ids, in order.
        """
        super().__init__()
        self._key, self._tasks = _normalize_key(io_key), tasks
        self.init: IoInit | None = None
        """The node's init message, or None until it is received."""

    @property
    def open_stream_count(self) -> int:
        """The number of this node's output streams still open. Raises StreamError before the init message."""
        if self.init is None:
            raise StreamError("the node has not reported its number of I/O streams yet")
        return self.init.stdout_objs + self.init.stderr_objs - len(self._ended)

    def next_event(self) -> IoEvent | None:
        """Return the next event from the node, or None if more data is needed. Raises DecodeError.

        The first event is IoInit. Later ones are OutputReceived, EndOfStream or ConnectionTestReceived.
        """
        try:
            if self.init is None:
                return self._next_init()
            packet = self._next_packet()
            return self._packet_to_event(packet) if packet is not None else None
        except DecodeError:
            self._failed = True
            raise

    def send_input(self, data: bytes, gtaskid: int = ALL_TASKS) -> bytes:
        """Encode `data` as stdin packets for one task, or for all tasks on the node."""
        if not data:
            raise StreamError("cannot send empty input; use `end_input` to signal end of file")
        packet_type = self._input_packet_type(gtaskid)
        chunks = (data[start : start + MAX_PAYLOAD] for start in range(0, len(data), MAX_PAYLOAD))
        return b"".join(encode_packet(Packet(packet_type, gtaskid, ALL_TASKS, chunk)) for chunk in chunks)

    def end_input(self, gtaskid: int = ALL_TASKS) -> bytes:
        """Encode the packet that closes stdin for one task, or for all tasks on the node."""
        return encode_packet(Packet(self._input_packet_type(gtaskid), gtaskid, ALL_TASKS))

    def _input_packet_type(self, gtaskid: int) -> PacketType:
        """Return STDIN or ALL_STDIN for `gtaskid`. Raises StreamError if the task cannot receive input."""
        if self.init is None:
            raise StreamError("the node has not sent its I/O init message yet, so srun cannot send input to its tasks")
        if gtaskid == ALL_TASKS:
            return PacketType.ALL_STDIN
        if gtaskid not in self._tasks[self.init.nodeid]:
            raise StreamError(f"task {gtaskid} is not on node {self.init.nodeid}")
        return PacketType.STDIN

    def _next_init(self) -> IoInit | None:
        """Consume and validate the node's init message and I/O key. Return None if it is incomplete."""
        if len(self._buffer) < 4:
            return None
        (length,) = _LENGTH.unpack_from(self._buffer)
        max_length = MAX_INIT_BYTES + len(self._key)  # A token lists all of its user's groups.
        if length > max_length:
            raise DecodeError(
                "io_init", "length", 0, f"an I/O init message of {length} bytes exceeds the limit of {max_length}"
            )
        if len(self._buffer) < 4 + length:
            return None
        init = decode_init(bytes(self._buffer[: 4 + length]))
        del self._buffer[: 4 + length]
        if not hmac.compare_digest(_normalize_key(init.io_key), self._key):
            raise DecodeError("io_init", "io_key", None, "the I/O key does not match this step")
        if init.nodeid not in self._tasks:
            raise DecodeError("io_init", "nodeid", 6, f"the step has no node {init.nodeid}")
        task_count = len(self._tasks[init.nodeid])
        if init.stdout_objs > task_count or init.stderr_objs > task_count:
            raise DecodeError(
                "io_init", "stdout_objs", 10, f"the node declared more streams than its {task_count} tasks can have"
            )
        self.init = init
        return init

    def _packet_to_event(self, packet: Packet) -> IoEvent:
        """Validate a packet from the node and convert it to an event."""
        stream = PacketType(packet.type)
        if stream is PacketType.CONNECTION_TEST:
            return ConnectionTestReceived()
        if stream not in (PacketType.STDOUT, PacketType.STDERR):
            raise DecodeError("io", "type", 0, f"unexpected {stream.name} packet from a node")
        assert self.init is not None
        tasks = self._tasks[self.init.nodeid]
        if packet.ltaskid >= len(tasks) or tasks[packet.ltaskid] != packet.gtaskid:
            task_label = f"task {packet.gtaskid} with local task id {packet.ltaskid}"
            raise DecodeError("io", "gtaskid", 2, f"node {self.init.nodeid} has no {task_label}")
        if not packet.data:
            self._mark_ended(stream, packet.gtaskid)
            return EndOfStream(stream, packet.gtaskid)
        self._check_open(stream, packet.gtaskid)
        return OutputReceived(stream, packet.gtaskid, packet.data)


class StepStreams(_Streams):
    """A step daemon's end of the I/O connection to srun. `tasks` lists its global task ids in order."""

    def __init__(self, init: IoInit, tasks: Iterable[int]) -> None:
        """Set up a step daemon's end of the task I/O connection to srun, without sending anything.

        `init` is the first message, which `open` encodes. `tasks` lists this node's global task ids in order.
        """
        super().__init__()
        self.init, self._tasks = init, tuple(tasks)
        self._sent_ends: set[tuple[PacketType, int]] = set()
        self._opened = False

    def open(self) -> bytes:
        """Return the encoded message that identifies this node to srun. Call it once, before any output."""
        if self._opened:
            raise StreamError("the I/O init message was already sent to srun; it opens a task I/O connection only once")
        self._opened = True
        return encode_init(self.init)

    def send_output(self, stream: PacketType, gtaskid: int, data: bytes) -> bytes:
        """Encode a task's STDOUT or STDERR data as packets."""
        if not data:
            raise StreamError("cannot send empty output; use `end_output` to signal end of file")
        ltaskid = self._local_task_id(stream, gtaskid)
        chunks = (data[start : start + MAX_PAYLOAD] for start in range(0, len(data), MAX_PAYLOAD))
        return b"".join(encode_packet(Packet(stream, gtaskid, ltaskid, chunk)) for chunk in chunks)

    def end_output(self, stream: PacketType, gtaskid: int) -> bytes:
        """Encode the packet that ends one of a task's output streams."""
        packet = encode_packet(Packet(stream, gtaskid, self._local_task_id(stream, gtaskid)))
        self._sent_ends.add((stream, gtaskid))
        return packet

    def next_event(self) -> IoEvent | None:
        """Return the next event from srun, or None if more data is needed. Raises DecodeError.

        The events are InputReceived, EndOfStream and ConnectionTestReceived.
        """
        try:
            packet = self._next_packet()
            return self._packet_to_event(packet) if packet is not None else None
        except DecodeError:
            self._failed = True
            raise

    def _local_task_id(self, stream: PacketType, gtaskid: int) -> int:
        """Return a task's index on this node. Raises StreamError if `stream` is not open for its output."""
        if not self._opened:
            raise StreamError(
                "the I/O init message must be sent first, to identify the node to srun before any task output"
            )
        if stream not in (PacketType.STDOUT, PacketType.STDERR):
            raise StreamError(f"a step daemon does not send {stream.name}")
        if (stream, gtaskid) in self._sent_ends:
            raise StreamError(f"{stream.name} of task {gtaskid} has ended")
        if gtaskid not in self._tasks:
            raise StreamError(f"task {gtaskid} does not run on this node")
        return self._tasks.index(gtaskid)

    def _packet_to_event(self, packet: Packet) -> IoEvent:
        """Validate a packet from srun and convert it to an event."""
        stream = PacketType(packet.type)
        if stream is PacketType.CONNECTION_TEST:
            return ConnectionTestReceived()
        if stream not in (PacketType.STDIN, PacketType.ALL_STDIN):
            raise DecodeError("io", "type", 0, f"unexpected {stream.name} packet from srun")
        gtaskid = ALL_TASKS if stream is PacketType.ALL_STDIN else packet.gtaskid
        if gtaskid != ALL_TASKS and gtaskid not in self._tasks:
            raise DecodeError("io", "gtaskid", 2, f"task {gtaskid} does not run on this node")
        if not packet.data:
            self._mark_ended(PacketType.STDIN, gtaskid)
            return EndOfStream(PacketType.STDIN, gtaskid)
        self._check_open(PacketType.STDIN, gtaskid)
        return InputReceived(gtaskid, packet.data)


def _normalize_key(key: bytes | str | None) -> bytes:
    """Return the secret of a step's I/O connections as bytes without trailing NULs, for comparison."""
    if key is None:
        return b""
    return (key.encode("utf-8", "surrogateescape") if isinstance(key, str) else key).rstrip(b"\0")
