"""Slurm's persistent connections, to the accounting daemon and between controllers.

A connection is authenticated once and then carries many messages:

- Init message to the accounting daemon: `u32 length | u16 6500 | ordinary frame`.
- Init message to a controller: `u32 length | ordinary frame`.
- All later messages in both directions: `u32 length | u16 type | body`.

The init frame (REQUEST_PERSIST_INIT) carries the only credential, and its body holds the client's newest protocol
version. On first contact, its header may use an older version. The server replies with PERSIST_RC: either an error, or
return code 0 and the older of the two versions. An accounting daemon must be at least as new as its clients, because
24.11 clients were observed to ignore that version. Later messages use `DbdMessageType` on connections to the accounting
daemon, and `MessageType` on connections to a controller.

Requests are answered in order, with one reply each. Changes to the accounting database take effect only after a
DBD_FINI that commits:

- `close_conn=0, commit=1` commits.
- `close_conn=0, commit=0` rolls back. Clients send this first.
- `close_conn=1` closes the connection and needs no reply. If slurmdbd sends one, the client discards it.

`PersistClient` and `PersistServer` do no I/O. Pass received bytes to `receive_data` and call `next_event` until it
returns None; the other methods return the bytes to send. Invalid input raises DecodeError. A framing error leaves the
connection FAILED, but after an undecodable body the server can still call `reply_rc` and continue. Misuse by our own
code raises PersistError.
"""

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from struct import Struct

import msgspec

from protocol import versions
from protocol.auth.identity import FrameSigner
from protocol.auth.munge import ANY
from protocol.codec import decode_body, encode_body, message_name
from protocol.constants import MAX_MESSAGE_SIZE, DbdMessageType, HeaderFlag, MessageType
from protocol.errors import DecodeError, ProtocolError
from protocol.exchange import make_request
from protocol.frame import Frame, FrameReader, decode_frame
from protocol.messages.dbd_messages import DbdFini
from protocol.messages.replies import PersistInit, PersistReply
from protocol.persist_events import (
    CloseReceived,
    FiniAction,
    InitAccepted,
    InitReceived,
    InitRefused,
    PersistEvent,
    PersistState,
    PersistTarget,
    ReplyReceived,
    RequestReceived,
    negotiate_version,
)
from protocol.schema import Record
from protocol.versions import Version

__all__ = [
    "MAX_INIT_BYTES",
    "CloseReceived",
    "FiniAction",
    "InitAccepted",
    "InitReceived",
    "InitRefused",
    "PersistClient",
    "PersistError",
    "PersistEvent",
    "PersistServer",
    "PersistState",
    "PersistTarget",
    "ReplyReceived",
    "RequestReceived",
    "detect_persist_target",
    "negotiate_version",
]

MAX_INIT_BYTES = 1 << 16
"""Maximum size of an init message, which the server reads before the peer is authenticated."""

_U16 = Struct(">H")
_PREFIX = Struct(">IH")
_INIT_TYPES = frozenset({MessageType.REQUEST_PERSIST_INIT, MessageType.REQUEST_PERSIST_INIT_TLS})
_INIT_BYTES = tuple(map(_U16.pack, _INIT_TYPES))
_DBD_TYPES = frozenset(map(int, DbdMessageType)) | {int(MessageType.PERSIST_RC)}
_FLAGS = int(HeaderFlag.GLOBAL_AUTH_KEY)
_DBD_FLAGS = _FLAGS | int(HeaderFlag.CONNECTION)


def detect_persist_target(data: bytes) -> PersistTarget | None:
    """Return the kind of persistent connection that a first frame opens, or None for an ordinary RPC."""
    if data[:2] in _INIT_BYTES:
        return PersistTarget.ACCOUNTING
    return PersistTarget.CONTROLLER if data[4:6] in _INIT_BYTES else None


class PersistError(ProtocolError):
    """A programming error: the operation is not allowed in the persistent connection's current state."""


class _Connection:
    """Base class for both ends of a persistent connection: framing, state and unanswered requests."""

    def __init__(self, target: PersistTarget, version: int, limit: int, init_limit: int) -> None:
        """Set up one end of a persistent connection to slurmdbd or a controller, in the IDLE state.

        `version` is the newest protocol version to use. The maximum message size in bytes is `init_limit` until the
        connection is open, and `limit` afterwards.
        """
        self.target, self.max_version, self.limit = target, version, limit
        self.state = PersistState.IDLE
        self.version: Version | None = None
        self.pending_requests: deque[int] = deque()
        self.has_sent_close = False
        """Whether this end has announced the close. Data received afterwards is discarded."""
        self._reader = FrameReader(init_limit)

    def receive_data(self, data: bytes | memoryview) -> None:
        """Buffer bytes from the peer. Raises DecodeError as soon as a message length exceeds the limit."""
        if self.has_sent_close:
            return
        if self.state in (PersistState.CLOSED, PersistState.FAILED) and data:
            raise DecodeError("persist", "", None, f"received {len(data)} bytes after the connection was closed")
        with self._fail_on_decode_error():
            self._reader.feed(data)

    def receive_eof(self) -> None:
        """Handle the peer closing the connection. Call this after `next_event` has returned None.

        Raises DecodeError if the stream ends within a message.
        """
        missing = self._reader.missing_bytes if self._reader.buffered_bytes and not self.has_sent_close else 0
        self.state = PersistState.FAILED if missing else PersistState.CLOSED
        if missing:
            raise DecodeError("persist", "length", 0, f"the stream is truncated: {missing} bytes are missing")

    @contextmanager
    def _fail_on_decode_error(self) -> Iterator[None]:
        """Mark the connection FAILED if the `with` block raises DecodeError, and re-raise it."""
        try:
            yield
        except DecodeError:
            self.state = PersistState.FAILED
            raise

    def _mark_open(self, version: Version) -> None:
        """Enter the OPEN state with the negotiated version and the full message size limit."""
        self.state, self.version = PersistState.OPEN, version
        self._reader.limit = self.limit

    def _require_state(self, *states: PersistState) -> None:
        """Raise PersistError unless the connection is in one of `states`."""
        if self.state not in states:
            raise PersistError(f"the connection is {self.state.name}, not {' or '.join(s.name for s in states)}")

    def _next_message(self) -> tuple[int, bytes] | None:
        """Consume the next message and return (type, body bytes), or None if it is incomplete."""
        with self._fail_on_decode_error():
            data = self._reader.next_frame()
            if data is None:
                return None
            if len(data) < 2:
                raise DecodeError("persist", "number", 0, "the message type is missing")
            (msg_type,) = _U16.unpack_from(data)
            if (
                self.target is PersistTarget.ACCOUNTING
                and msg_type not in _DBD_TYPES
                and self.state is PersistState.OPEN
            ):
                raise DecodeError("persist", "number", 0, f"{message_name(msg_type)} is not an accounting message")
            return msg_type, data[2:]

    def _encode_message(self, msg_type: int, record: Record | bytearray | None, version: int) -> bytes:
        """Encode a message as `u32 length | u16 type | body`. `record` may be a pre-encoded body."""
        body = record if isinstance(record, bytearray) else encode_body(msg_type, record, version)
        return _PREFIX.pack(len(body) + 2, msg_type) + body


class PersistClient(_Connection):
    """The client end of a persistent connection, without I/O.

    `version` is the newest protocol version to offer. `limit` is the maximum reply size (Slurm's own is 1 GiB).
    """

    def __init__(
        self,
        form: PersistTarget = PersistTarget.ACCOUNTING,
        version: int = versions.NEWEST,
        *,
        limit: int = MAX_MESSAGE_SIZE,
    ) -> None:
        """Set up an unopened persistent connection to the kind of daemon that `form` names.

        `version` is the newest protocol version to offer. `limit` is the maximum reply size in bytes.
        """
        super().__init__(form, version, limit, limit)
        self._init_version = version

    def initiate(
        self,
        init: PersistInit,
        signer: FrameSigner,
        now_s: float,
        *,
        header_version: int | None = None,
        restrict_uid: int = ANY,
    ) -> bytes:
        """Return the signed init message that opens the connection. Raises EncodeError.

        `header_version` selects an older header for a peer that may not know our version. If `init.version` is 0, our
        newest version is offered.
        """
        self._require_state(PersistState.IDLE)
        is_accounting = self.target is PersistTarget.ACCOUNTING
        init = msgspec.structs.replace(init, version=init.version or self.max_version)
        self._init_version = header_version or self.max_version
        msg_type = MessageType.REQUEST_PERSIST_INIT
        flags = _DBD_FLAGS if is_accounting else _FLAGS
        data = make_request(msg_type, init, self._init_version, signer, now_s, restrict_uid=restrict_uid, flags=flags)
        self.state = PersistState.OPENING
        return _PREFIX.pack(len(data) - 2, msg_type) + data[4:] if is_accounting else data

    def send(self, number: int, record: Record | None = None) -> bytes:
        """Encode a request of message type `number` and record that its reply is pending.

        A closing DBD_FINI has no reply and closes the connection instead. Raises EncodeError.
        """
        self._require_state(PersistState.OPEN)
        assert self.version is not None
        data = self._encode_message(number, record, self.version)
        if isinstance(record, DbdFini) and FiniAction.from_message(record) is FiniAction.CLOSE:
            self.state, self.has_sent_close = PersistState.CLOSED, True
        else:
            self.pending_requests.append(int(number))
        return data

    def commit(self) -> bytes:
        """Return the DBD_FINI request that commits this connection's changes."""
        return self.send(DbdMessageType.DBD_FINI, DbdFini(commit=1))

    def rollback(self) -> bytes:
        """Return the DBD_FINI request that rolls back this connection's changes."""
        return self.send(DbdMessageType.DBD_FINI, DbdFini())

    def close(self) -> bytes:
        """Mark the connection closed and return the DBD_FINI request that announces it."""
        return self.send(DbdMessageType.DBD_FINI, DbdFini(close_conn=1))

    def next_event(self) -> InitAccepted | InitRefused | ReplyReceived | None:
        """Return the next event from the server, or None if no message is complete. Raises DecodeError."""
        if self.state not in (PersistState.OPENING, PersistState.OPEN):
            return None
        if self.state is PersistState.OPENING:
            message = self._next_message()
            return None if message is None else self._handle_init_reply(*message)
        if (reply := self.next_packed_reply()) is None:
            return None
        assert self.version is not None
        request, msg_type, body = reply
        return ReplyReceived(request, msg_type, decode_body(msg_type, body, self.version))

    def next_packed_reply(self) -> tuple[int, int, bytes] | None:
        """Return the next (request type, reply type, undecoded body), or None if incomplete. Raises DecodeError."""
        self._require_state(PersistState.OPEN)
        if (message := self._next_message()) is None:
            return None
        msg_type, body = message
        if not self.pending_requests:
            with self._fail_on_decode_error():
                raise DecodeError(
                    "persist", "number", 0, f"unexpected reply {message_name(msg_type)}: no request is outstanding"
                )
        return self.pending_requests.popleft(), msg_type, body

    def _handle_init_reply(self, msg_type: int, body: bytes) -> InitAccepted | InitRefused:
        """Open or close the connection according to the server's reply to the init message."""
        with self._fail_on_decode_error():
            if msg_type != MessageType.PERSIST_RC:
                raise DecodeError("persist", "number", 0, f"expected PERSIST_RC, received {message_name(msg_type)}")
            reply = decode_body(msg_type, body, self._init_version)
            assert isinstance(reply, PersistReply)
            if reply.rc:
                self.state = PersistState.CLOSED
                return InitRefused(reply)
            if not versions.is_supported(reply.ret_info) or reply.ret_info > self.max_version:
                reason = f"the server chose protocol version {versions.name(reply.ret_info)}, which was not offered"
                raise DecodeError("PERSIST_RC", "ret_info", len(body) - 2, reason)
            version = Version(reply.ret_info)
            self._mark_open(version)
            return InitAccepted(version, reply)


class PersistServer(_Connection):
    """The server end of a persistent connection, without I/O.

    `version` is the newest supported protocol version. `limit` is the maximum message size after authentication. No
    input is processed between an `InitReceived` event and `accept` or `refuse`, so do not read from the socket during
    that time.
    """

    def __init__(
        self,
        form: PersistTarget = PersistTarget.ACCOUNTING,
        version: int = versions.NEWEST,
        *,
        limit: int = MAX_MESSAGE_SIZE,
    ) -> None:
        """Prepare to receive the init message of a persistent connection, as the kind of daemon in `form`.

        `version` is the newest supported protocol version. `limit` is the maximum message size in bytes after
        authentication.
        """
        super().__init__(form, version, limit, min(limit, MAX_INIT_BYTES))
        self._init_type = int(MessageType.REQUEST_PERSIST_INIT)

    def receive_init(self, frame: Frame) -> InitReceived:
        """Process an already decoded init frame, such as one received on the RPC port. Raises DecodeError."""
        self._require_state(PersistState.IDLE)
        with self._fail_on_decode_error():
            if frame.msg_type not in _INIT_TYPES:
                raise DecodeError(
                    "persist", "number", 0, f"{message_name(frame.msg_type)} cannot open a persistent connection"
                )
            self._init_type = frame.msg_type
            body_version = max(frame.version, versions.OLDEST)
            init = decode_body(frame.msg_type, frame.body, body_version, trailing=True)
            assert isinstance(init, PersistInit)
        self.state = PersistState.OPENING
        return InitReceived(frame, init, negotiate_version(init.version, self.max_version))

    def accept(self, version: Version, *, flags: int = 0, comment: str | None = None) -> bytes:
        """Accept the connection in the version from `InitReceived` and return the reply to send."""
        self._require_state(PersistState.OPENING)
        self._mark_open(version)
        return self._encode_init_reply(PersistReply(comment, flags, 0, version))

    def refuse(self, rc: int, comment: str | None = None, *, flags: int = 0, version: int | None = None) -> bytes:
        """Refuse the connection and return the error reply to send. Also valid after a malformed init.

        Pass `version` for a federation sibling: a 22.05 controller retries with whichever version the reply contains.
        """
        if self.version is not None:
            raise PersistError("the persistent connection was already accepted")
        self._require_state(PersistState.OPENING, PersistState.FAILED)
        self.state = PersistState.CLOSED
        return self._encode_init_reply(PersistReply(comment, flags, rc, version or self._init_type))

    def respond(self, msg_type: int, record: Record | bytearray | None = None) -> bytes:
        """Encode a record or pre-encoded body as the reply to the oldest pending request. Raises EncodeError."""
        self._require_state(PersistState.OPEN, PersistState.CLOSED)
        if not self.pending_requests or self.version is None:
            raise PersistError(f"unexpected reply {message_name(msg_type)}: no request is outstanding")
        data = self._encode_message(msg_type, record, self.version)
        self.pending_requests.popleft()
        return data

    def reply_rc(self, rc: int = 0, comment: str | None = None, *, flags: int = 0) -> bytes:
        """Encode a PERSIST_RC with return code `rc` as the reply to the oldest pending request."""
        self._require_state(PersistState.OPEN, PersistState.CLOSED)
        msg_type = self.pending_requests[0] if self.pending_requests else 0
        return self.respond(MessageType.PERSIST_RC, PersistReply(comment, flags, rc, msg_type))

    def next_event(self) -> InitReceived | RequestReceived | CloseReceived | None:
        """Return the next event from the client, or None if there is none yet.

        Also returns None until an init message has been accepted or refused. Raises DecodeError; a request with an
        undecodable body still needs a reply.
        """
        if self.state is PersistState.IDLE:
            return self._read_init()
        if self.state is not PersistState.OPEN:
            return None
        message = self._next_message()
        if message is None:
            return None
        msg_type, body = message
        assert self.version is not None
        self.pending_requests.append(msg_type)
        record = decode_body(msg_type, body, self.version, trailing=True)
        if isinstance(record, DbdFini) and FiniAction.from_message(record) is FiniAction.CLOSE:
            self.pending_requests.pop()
            self.state = PersistState.CLOSED
            return CloseReceived()
        return RequestReceived(msg_type, record)

    def _read_init(self) -> InitReceived | None:
        """Consume and decode the client's init message, or return None if it is incomplete."""
        if self.target is PersistTarget.CONTROLLER:
            with self._fail_on_decode_error():
                data = self._reader.next_frame()
                return None if data is None else self.receive_init(decode_frame(data))
        message = self._next_message()
        if message is None:
            return None
        msg_type, frame_bytes = message
        with self._fail_on_decode_error():
            if msg_type not in _INIT_TYPES:
                raise DecodeError(
                    "persist", "number", 0, f"{message_name(msg_type)} cannot open a persistent connection"
                )
            event = self.receive_init(decode_frame(frame_bytes))
            if event.frame.msg_type != msg_type:
                raise DecodeError(
                    "persist", "number", 0, f"the enclosed frame has a different message type, {event.frame.msg_type}"
                )
            return event

    def _encode_init_reply(self, reply: PersistReply) -> bytes:
        """Encode the PERSIST_RC reply to an init message, in the negotiated version or else the oldest."""
        return self._encode_message(MessageType.PERSIST_RC, reply, self.version or versions.OLDEST)
