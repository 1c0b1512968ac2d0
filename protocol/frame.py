"""Encoding and decoding of Slurm frames: `u32 length | header | auth section | body`.

A connection carries one request frame and one reply frame. `FrameReader` splits a byte stream into frames and rejects
an oversized frame as soon as its length is known. `decode_frame` leaves the body as bytes, so that a server can verify
the credential (`protocol.auth`) before decoding it (`protocol.codec`).

The header's `forward` section lists nodes to which the receiver must relay the frame, and `ret_list` carries their
replies. Nearly all frames have neither, have no origin address, and use MUNGE or no credential. A fast path handles
these in one step.
"""

from collections.abc import Callable, Iterator
from io import BytesIO
from struct import Struct
from struct import error as StructError

import msgspec

from protocol import versions
from protocol.codec import decode_body_at, encode_body
from protocol.constants import (
    AUTH_PLUGIN_JWT,
    AUTH_PLUGIN_MUNGE,
    AUTH_PLUGIN_NONE,
    AUTH_PLUGIN_SLURM,
    MAX_MESSAGE_SIZE,
    HeaderFlag,
)
from protocol.encode_cache import encode_string
from protocol.errors import DecodeError, EncodeError, UnknownVersionError
from protocol.schema import Record
from protocol.versions import Version
from protocol.wire import Address, read_address, write_address

_LENGTH = Struct(">I")
_HEADER = Struct(">HHHIH")
_OLD_HEADER = Struct(">HHHHIH")
_FAST_HEADER = Struct(">HHHI10sI")
_FAST_HEADER_OUT = Struct(">IHHHI10sI")
_FAST_HEADER_UNSIGNED = Struct(">IHHHI6x")
_PLAIN_MUNGE_BYTES = bytes(6) + AUTH_PLUGIN_MUNGE.to_bytes(4, "big")
"""Header bytes for no forwarding, no `ret_list` and no origin address, followed by the MUNGE plugin id."""
_NO_ADDRESS = Address()
_FORWARD = Struct(">IH")
_RET = Struct(">IH")
_U16 = Struct(">H")
_U32 = Struct(">I")
_UID_GID = Struct(">II")
_NO_AUTH = int(HeaderFlag.NO_AUTH_CRED)
_PACK_ADDRS = int(HeaderFlag.PACK_ADDRS)
_LARGE_FRAME_BYTES = 1 << 20


class Forward(msgspec.Struct):
    """The forwarding section of a header: the nodes to relay the message to, and the timeout."""

    nodes: str | None = None
    timeout_ms: int = 0
    tree_width: int = 0
    net_cred: str | None = None
    tree_depth: int = 0
    count: int = 0


class RetItem(msgspec.Struct):
    """The reply of one node to a forwarded message."""

    node_name: str | None = None
    msg_type: int = 0
    error: int = 0
    body: Record | None = None


class AuthSection(msgspec.Struct):
    """The unverified credential of a frame. `token` is a MUNGE credential or a JWT, depending on the plugin."""

    plugin_id: int = AUTH_PLUGIN_MUNGE
    token: str | None = None
    user_name: str | None = None
    uid: int = 0
    gid: int = 0
    hostname: str | None = None


class Frame(msgspec.Struct):
    """One Slurm message with its header fields, credential and undecoded body."""

    msg_type: int
    version: int = versions.NEWEST
    flags: int = 0
    body: bytes = b""
    auth: AuthSection | None = None
    forward: Forward | None = None
    ret_list: list[RetItem] = []
    orig_addr: Address = Address()
    sender_uid: int = 0xFFFFFFFF
    """The authenticated sender, to whom reply credentials are restricted. Not sent on the wire."""


class FrameReader:
    """Incremental splitter of a byte stream into length-prefixed frames.

    At most one incomplete frame is buffered. `limit` is the maximum frame length (Slurm's own limit is 1 GiB).
    """

    def __init__(self, limit: int = MAX_MESSAGE_SIZE) -> None:
        """Start with an empty receive buffer. `limit` is the maximum length of one message in bytes."""
        self.limit = limit
        self._buffer = bytearray()

    def feed(self, data: bytes | memoryview) -> None:
        """Buffer received bytes. Raises DecodeError as soon as a frame length exceeds the limit."""
        self._buffer += data
        self._check_length()

    def __iter__(self) -> Iterator[bytes]:
        """Consume and yield the complete frames, without their length prefixes."""
        while (frame := self.next_frame()) is not None:
            yield frame

    def next_frame(self) -> bytes | None:
        """Consume and return the next frame without its length prefix, or None if it is incomplete."""
        if len(self._buffer) < 4:
            return None
        (length,) = _LENGTH.unpack_from(self._buffer)
        if len(self._buffer) < 4 + length:
            return None
        with memoryview(self._buffer) as view:
            frame = bytes(view[4 : 4 + length])
        del self._buffer[: 4 + length]
        self._check_length()
        return frame

    def read_frame(self, receive: Callable[[int], bytes]) -> bytes | None:
        """Return the next frame, or None if the stream ends first. `receive(size)` returns up to `size` more bytes."""
        while (frame := self.next_frame()) is None:
            if self.missing_bytes > _LARGE_FRAME_BYTES:
                return self._read_large_frame(receive)
            if not (data := receive(max(self.missing_bytes, 65_536))):
                return None
            self.feed(data)
        return frame

    def _read_large_frame(self, receive: Callable[[int], bytes]) -> bytes | None:
        """Complete the current frame in a BytesIO, which unlike a bytearray becomes bytes without a copy."""
        frame, missing = BytesIO(), self.missing_bytes
        frame.write(self._buffer[4:])
        self._buffer.clear()
        while missing:
            if not (data := receive(min(missing, _LARGE_FRAME_BYTES))):
                return None
            missing -= frame.write(data)
        return frame.getvalue()

    @property
    def missing_bytes(self) -> int:
        """The number of bytes needed to complete the current frame, or its length prefix if that is partial."""
        if len(self._buffer) < 4:
            return 4 - len(self._buffer)
        (length,) = _LENGTH.unpack_from(self._buffer)
        return max(4 + length - len(self._buffer), 0)

    @property
    def buffered_bytes(self) -> int:
        """The number of buffered bytes not yet returned as frames."""
        return len(self._buffer)

    def _check_length(self) -> None:
        """Raise DecodeError if the next frame's declared length exceeds the limit."""
        if len(self._buffer) >= 4:
            (length,) = _LENGTH.unpack_from(self._buffer)
            if length > self.limit:
                raise DecodeError(
                    "frame", "length", 0, f"the message size of {length} bytes exceeds the limit of {self.limit}"
                )


def encode_frame(frame: Frame) -> bytes:
    """Encode a frame, including its length prefix. Raises EncodeError."""
    return encode_frame_head(frame, len(frame.body)) + frame.body


def encode_frame_head(frame: Frame, body_size: int) -> bytes:
    """Encode what precedes a body of this size, so that a large body need not be copied. Raises EncodeError."""
    if not versions.is_supported(frame.version):
        raise EncodeError("frame", "version", f"unknown protocol version {versions.name(frame.version)}")
    if (frame.auth is None) != bool(frame.flags & _NO_AUTH):
        raise EncodeError(
            "frame", "auth", "a frame must have either a credential or the no-authentication flag, but not both"
        )
    out = bytearray(4)
    try:
        if (head := _encode_header_fast(frame, body_size)) is not None:
            return head
        _write_header(out, frame, body_size)
        if frame.auth is not None:
            _write_auth(out, frame.auth)
        _LENGTH.pack_into(out, 0, len(out) - 4 + body_size)
    except (StructError, ValueError, TypeError, AttributeError) as error:
        raise EncodeError("frame", "header", str(error)) from error
    return bytes(out)


def decode_frame(data: bytes | memoryview, *, is_request: bool = False) -> Frame:
    """Decode exactly one frame, given without its length prefix. Raises DecodeError.

    With `is_request`, a `ret_list` is rejected, so an unauthenticated peer cannot make us decode thousands of replies.
    """
    data = bytes(data)
    if (frame := _decode_frame_fast(data)) is not None:
        return frame
    frame, offset = locate_body(data, is_request=is_request)
    frame.body = data[offset:]
    return frame


def locate_body(data: bytes, *, is_request: bool = False) -> tuple[Frame, int]:
    """Decode a frame as `decode_frame` does, but return the offset of its body instead of a copy."""
    try:
        frame, offset, body_length = _read_header(data, 0 if is_request else 0xFFFF)
        if not frame.flags & _NO_AUTH:
            frame.auth, offset = _read_auth(data, offset)
    except StructError as error:
        raise DecodeError("frame", "header", len(data), "the frame is truncated") from error
    if body_length != len(data) - offset:
        reason = f"declared length is {body_length} bytes, but only {len(data) - offset} remain"
        raise DecodeError("frame", "body_length", offset, reason)
    return frame, offset


def decode_frame_head(head: bytes) -> Frame:
    """Decode the header that `encode_frame_head` produced into a frame without credential or body."""
    return _read_header(head[_LENGTH.size :], 0xFFFF)[0]


def _decode_frame_fast(data: bytes) -> Frame | None:
    """Decode a well-formed MUNGE frame without forwarding data. Return None for any other frame."""
    if len(data) < _FAST_HEADER.size:
        return None
    version, flags, msg_type, body_length, middle, token_length = _FAST_HEADER.unpack_from(data)
    end = _FAST_HEADER.size + token_length
    if middle != _PLAIN_MUNGE_BYTES or flags & _NO_AUTH or not token_length or end + body_length != len(data):
        return None
    if data[end - 1] or not versions.is_supported(version):
        return None
    token = data[_FAST_HEADER.size : end - 1].decode("utf-8", "surrogateescape")
    return Frame(msg_type, version, flags, data[end:], AuthSection(AUTH_PLUGIN_MUNGE, token))


def _encode_header_fast(frame: Frame, size: int) -> bytes | None:
    """Encode everything before the body of a plain MUNGE or unsigned frame. Return None for others."""
    if frame.forward is not None or frame.ret_list or frame.orig_addr != _NO_ADDRESS:
        return None
    auth = frame.auth
    if auth is None:
        return _FAST_HEADER_UNSIGNED.pack(
            _FAST_HEADER_UNSIGNED.size - 4 + size, frame.version, frame.flags, frame.msg_type, size
        )
    if auth.plugin_id != AUTH_PLUGIN_MUNGE or auth.token is None:
        return None
    token = auth.token.encode("utf-8", "surrogateescape") + b"\0"
    length = _FAST_HEADER.size + len(token) + size
    return (
        _FAST_HEADER_OUT.pack(length, frame.version, frame.flags, frame.msg_type, size, _PLAIN_MUNGE_BYTES, len(token))
        + token
    )


def _read_header(data: bytes, max_ret_items: int) -> tuple[Frame, int, int]:
    """Decode a header and return (frame without credential or body, end offset, body length)."""
    (version,) = _U16.unpack_from(data)
    # Versions before 22.05 have an extra u16 after the flags. Their bodies cannot be decoded.
    if version < versions.OLDEST:
        _, flags, _, msg_type, body_length, forward_count = _OLD_HEADER.unpack_from(data)
        offset = _OLD_HEADER.size
    else:
        _, flags, msg_type, body_length, forward_count = _HEADER.unpack_from(data)
        offset = _HEADER.size
    if not Version.V22_05 - 0x200 <= version <= versions.NEWEST or version & 0xFF:
        reason = f"unknown protocol version {versions.name(version)} ({versions.describe_unsupported(version)})"
        raise UnknownVersionError(version, reason)
    frame = Frame(msg_type, version, flags)
    if forward_count:
        frame.forward, offset = _read_forward(data, offset, version, flags, forward_count)
    (count,) = _U16.unpack_from(data, offset)
    offset += 2
    if count > max_ret_items:
        raise DecodeError(
            "frame", "ret_list", offset - 2, f"a request must not contain forwarded replies, found {count}"
        )
    for index in range(count):
        item, offset = _read_ret_item(data, offset, version, f"ret_list[{index}].node_name")
        frame.ret_list.append(item)
    try:
        frame.orig_addr, offset = read_address(data, offset)
    except ValueError as error:
        raise DecodeError("frame", "orig_addr", offset, str(error)) from error
    return frame, offset, body_length


def _write_header(out: bytearray, frame: Frame, body_size: int) -> None:
    """Append a Slurm message header with its forwarding section, node replies and origin address."""
    forward_count = frame.forward.count if frame.forward is not None else 0
    out += _HEADER.pack(frame.version, frame.flags, frame.msg_type, body_size, forward_count)
    if frame.forward is not None and forward_count:
        _write_forward(out, frame.forward, frame.version, frame.flags)
    out += _U16.pack(len(frame.ret_list))
    for item in frame.ret_list:
        out += _RET.pack(item.error, item.msg_type)
        out += encode_string(item.node_name)
        out += encode_body(item.msg_type, item.body, frame.version)
    write_address(out, frame.orig_addr)


def _read_forward(data: bytes, offset: int, version: int, flags: int, count: int) -> tuple[Forward, int]:
    """Decode a message header's forwarding section for `count` nodes. Return (section, end offset)."""
    nodes, offset = _read_string(data, offset, "forward.nodes")
    timeout_ms, tree_width = _FORWARD.unpack_from(data, offset)
    offset += _FORWARD.size
    forward = Forward(nodes, timeout_ms, tree_width, count=count)
    if version >= Version.V23_11 and flags & _PACK_ADDRS:
        forward.net_cred, offset = _read_string(data, offset, "forward.net_cred")
    if version >= Version.V24_11:
        (forward.tree_depth,) = _U16.unpack_from(data, offset)
        offset += 2
    return forward, offset


def _write_forward(out: bytearray, forward: Forward, version: int, flags: int) -> None:
    """Append a message header's forwarding section, except for the node count that precedes it."""
    out += encode_string(forward.nodes)
    out += _FORWARD.pack(forward.timeout_ms, forward.tree_width)
    if version >= Version.V23_11 and flags & _PACK_ADDRS:
        out += encode_string(forward.net_cred)
    if version >= Version.V24_11:
        out += _U16.pack(forward.tree_depth)


def _read_ret_item(data: bytes, offset: int, version: int, field: str) -> tuple[RetItem, int]:
    """Decode one forwarded node's reply from a header's `ret_list` and return (item, end offset)."""
    error, msg_type = _RET.unpack_from(data, offset)
    node_name, offset = _read_string(data, offset + _RET.size, field)
    body, offset = decode_body_at(msg_type, data, offset, version)
    return RetItem(node_name, msg_type, error, body), offset


def _read_auth(data: bytes, offset: int) -> tuple[AuthSection, int]:
    """Decode a message's credential without verifying it, and return (auth section, end offset).

    Raises DecodeError for an unknown authentication plugin.
    """
    (plugin_id,) = _U32.unpack_from(data, offset)
    offset += 4
    auth = AuthSection(plugin_id)
    if plugin_id == AUTH_PLUGIN_NONE:
        auth.uid, auth.gid = _UID_GID.unpack_from(data, offset)
        auth.hostname, offset = _read_string(data, offset + 8, "auth.hostname")
    elif plugin_id in (AUTH_PLUGIN_MUNGE, AUTH_PLUGIN_JWT, AUTH_PLUGIN_SLURM):
        auth.token, offset = _read_string(data, offset, "auth.token")
        if plugin_id == AUTH_PLUGIN_JWT:
            auth.user_name, offset = _read_string(data, offset, "auth.user_name")
    else:
        raise DecodeError("frame", "auth.plugin_id", offset - 4, f"unknown authentication plugin {plugin_id}")
    return auth, offset


def _write_auth(out: bytearray, auth: AuthSection) -> None:
    """Append a message's authentication plugin ID and that plugin's credential fields."""
    out += _U32.pack(auth.plugin_id)
    if auth.plugin_id == AUTH_PLUGIN_NONE:
        out += _UID_GID.pack(auth.uid, auth.gid)
        out += encode_string(auth.hostname)
        return
    out += encode_string(auth.token)
    if auth.plugin_id == AUTH_PLUGIN_JWT:
        out += encode_string(auth.user_name)


def _read_string(data: bytes, offset: int, field: str) -> tuple[str | None, int]:
    """Decode a length-prefixed string and return (string or None, end offset). `field` labels errors."""
    (length,) = _U32.unpack_from(data, offset)
    offset += 4
    if not length:
        return None, offset
    end = offset + length
    if end > len(data):
        raise DecodeError(
            "frame", field, offset, f"declared length is {length} bytes, but only {len(data) - offset} remain"
        )
    if data[end - 1]:
        raise DecodeError("frame", field, offset, "the string is not NUL-terminated")
    return data[offset : end - 1].decode("utf-8", "surrogateescape"), end
