"""The Unix socket protocol between libmunge and munged, and munged's request handling.

Each connection has one request and one response. All integers are big-endian.

Header: magic u32, version u8 (4), type u8, retry u8, body length u32.

Encode request: cipher, mac, zip (u8 each), realm (u8 length), TTL, uid restriction, gid restriction (u32 each), payload
(u32 length).

Encode response: error u8, error text (u8 length, with NUL), credential (u32 length, with NUL).

Decode request: credential (u32 length).

Decode response: error, error text, cipher, mac, zip, realm, TTL, address (u8 length), encode time, decode time, uid,
gid, uid restriction, gid restriction (u32 each), payload.

A cipher, mac or zip of 1 and a TTL of 0 select the daemon's default. A TTL of 0xFFFFFFFF selects its maximum. The
client's identity comes from SO_PEERCRED, never from a message; the file descriptor authentication of other systems is
not supported.

`MungeReader` buffers a message, and `Munged.handle` computes the response without I/O.
"""

from collections.abc import Container
from enum import IntEnum
from struct import Struct
from typing import Protocol

import msgspec

import protocol.auth.munge as munge
from protocol.auth.identity import UserNameLookup
from protocol.auth.message_reader import SingleMessageReader
from protocol.auth.munge import ANY, DEFAULT_TTL_S, MAX_TTL_S, Credential, MungeKey
from protocol.auth.munge_algorithms import CipherType, MacType, ZipType
from protocol.auth.realm import LocalHost, Realm
from protocol.auth.replay_cache import ReplayCache, TooManyCredentials
from protocol.errors import DecodeError

MAX_BODY = 1 << 20
"""The largest message body that munged accepts, in bytes."""

_MAGIC, _VERSION = 0x00606D4B, 4
_HEADER = Struct(">IBBBI")
_U32 = Struct(">I")
_PADDING_CHARS = " \t\r\n\0"


class _MessageType(IntEnum):
    """Message types of the munged socket protocol."""

    ENCODE_REQUEST = 2
    ENCODE_RESPONSE = 3
    DECODE_REQUEST = 4
    DECODE_RESPONSE = 5


class MungeErrno(IntEnum):
    """The error numbers of munge.h."""

    SUCCESS = 0
    SNAFU = 1
    BAD_ARG = 2
    BAD_LENGTH = 3
    OVERFLOW = 4
    NO_MEMORY = 5
    SOCKET = 6
    TIMEOUT = 7
    BAD_CRED = 8
    BAD_VERSION = 9
    BAD_CIPHER = 10
    BAD_MAC = 11
    BAD_ZIP = 12
    BAD_REALM = 13
    CRED_INVALID = 14
    CRED_EXPIRED = 15
    CRED_REWOUND = 16
    CRED_REPLAYED = 17
    CRED_UNAUTHORIZED = 18


class EncodeRequest(msgspec.Struct, frozen=True):
    """A request to munged to create a credential for the calling user."""

    payload: bytes = b""
    cipher: int = CipherType.DEFAULT
    mac: int = MacType.DEFAULT
    compression: int = ZipType.DEFAULT
    realm: bytes = b""
    ttl_s: int = 0
    uid_restriction: int = ANY
    gid_restriction: int = ANY
    retry: int = 0


class DecodeRequest(msgspec.Struct, frozen=True):
    """A request to munged to decode and verify a credential for the calling user."""

    credential: bytes
    retry: int = 0


class EncodeResponse(msgspec.Struct, frozen=True):
    """munged's response to an encode request: a credential, or an error code and text."""

    error: int = MungeErrno.SUCCESS
    text: str = ""
    credential: bytes = b""


class DecodeResponse(msgspec.Struct, frozen=True):
    """munged's response to a decode request. `credential` is None if an error prevents disclosing it."""

    error: int = MungeErrno.SUCCESS
    text: str = ""
    credential: Credential | None = None
    decode_time_s: int = 0


class Peer(Protocol):
    """The kernel-reported identity of a socket client. `groups` is called only for gid restrictions."""

    @property
    def uid(self) -> int:
        """The process's effective user id."""
        ...

    @property
    def gid(self) -> int:
        """The process's effective group id."""
        ...

    def groups(self) -> Container[int]:
        """Return all groups of the process, including the supplementary ones."""
        ...


class MungeReader(SingleMessageReader):
    """A buffer for one munged message with a body of at most MAX_BODY bytes."""

    def __init__(self) -> None:
        """Start an empty buffer for one munged socket message, whose header gives its length."""
        super().__init__(_HEADER.size, lambda head: _HEADER.size + _read_header(head)[2])


def encode_request(request: EncodeRequest | DecodeRequest) -> bytes:
    """Serialize a client's request to munged."""
    if isinstance(request, DecodeRequest):
        return _pack_message(_MessageType.DECODE_REQUEST, request.retry, _pack_bytes32(request.credential))
    algorithms = bytes((request.cipher, request.mac, request.compression))
    numbers = (request.ttl_s, request.uid_restriction, request.gid_restriction)
    body = algorithms + _pack_bytes8(request.realm) + b"".join(map(_U32.pack, numbers)) + _pack_bytes32(request.payload)
    return _pack_message(_MessageType.ENCODE_REQUEST, request.retry, body)


def decode_request(message: bytes) -> EncodeRequest | DecodeRequest:
    """Parse a client's request to munged, ignoring trailing bytes as munged does. Raises DecodeError."""
    msg_type, retry, length = _read_header(message)
    body = _BodyReader(message, length)
    if msg_type == _MessageType.DECODE_REQUEST:
        return DecodeRequest(body.read_bytes32("credential"), retry)
    if msg_type != _MessageType.ENCODE_REQUEST:
        raise DecodeError("munge request", "type", 5, f"message type {msg_type} is not a request")
    cipher, mac, compression = body.read_u8("cipher"), body.read_u8("mac"), body.read_u8("zip")
    realm = body.read_bytes8("realm")
    ttl_s, uid, gid = body.read_u32("ttl"), body.read_u32("uid restriction"), body.read_u32("gid restriction")
    return EncodeRequest(body.read_bytes32("payload"), cipher, mac, compression, realm, ttl_s, uid, gid, retry)


def decode_response(message: bytes) -> EncodeResponse | DecodeResponse:
    """Parse a response from munged. Raises DecodeError."""
    msg_type, _, length = _read_header(message, limit=2 * MAX_BODY)
    body = _BodyReader(message, length)
    error, text = body.read_u8("error"), body.read_bytes8("text").rstrip(b"\0").decode(errors="replace")
    if msg_type == _MessageType.ENCODE_RESPONSE:
        return EncodeResponse(error, text, body.read_bytes32("credential").rstrip(b"\0"))
    if msg_type != _MessageType.DECODE_RESPONSE:
        raise DecodeError("munge answer", "type", 5, f"message type {msg_type} is not a response")
    algorithms = (body.read_u8("cipher"), body.read_u8("mac"), body.read_u8("zip"))
    realm, ttl_s, addr = body.read_bytes8("realm"), body.read_u32("ttl"), body.read_bytes8("address")
    encoded_s, decoded_s = body.read_u32("encode time"), body.read_u32("decode time")
    uid, gid, for_uid, for_gid = (
        body.read_u32("uid"),
        body.read_u32("gid"),
        body.read_u32("for uid"),
        body.read_u32("for gid"),
    )
    payload = body.read_bytes32("payload")
    if not encoded_s:
        return DecodeResponse(error, text, None, decoded_s)
    credential = Credential(uid, gid, payload, encoded_s, ttl_s, for_uid, for_gid, addr, realm, b"", algorithms)
    return DecodeResponse(error, text, credential, decoded_s)


def to_munge_errno(error: munge.CredentialError) -> MungeErrno:
    """Return the munged error code that corresponds to a credential exception."""
    match error:
        case munge.UnsupportedMeans(part=part):
            return MungeErrno[f"BAD_{part.upper()}"]
        case munge.ForgedCredential():
            return MungeErrno.CRED_INVALID
        case munge.ExpiredCredential():
            return MungeErrno.CRED_EXPIRED
        case munge.RewoundCredential():
            return MungeErrno.CRED_REWOUND
        case munge.ReplayedCredential():
            return MungeErrno.CRED_REPLAYED
        case munge.RestrictedCredential():
            return MungeErrno.CRED_UNAUTHORIZED
        case TooManyCredentials():
            return MungeErrno.NO_MEMORY
    return MungeErrno.BAD_CRED


class Munged:
    """munged's request handling, without I/O. `addr` is the packed IPv4 origin of its credentials."""

    def __init__(
        self,
        key: MungeKey,
        *,
        addr: bytes = b"\x7f\0\0\1",
        user_names: UserNameLookup | None = None,
        host: LocalHost | None = None,
    ) -> None:
        """Set up munged's request handling with the cluster's key and an empty replay cache.

        `addr` is the packed IPv4 address that new credentials name as their origin. With `user_names`, they state their
        user's login name in place of the realm that the client asks for. With `host` too, they name this host.
        """
        self._key = key
        self._addr = addr
        self._user_names, self._host = user_names, host
        self._replay_cache = ReplayCache()

    def handle(
        self, request: EncodeRequest | DecodeRequest, peer: Peer, now_s: float
    ) -> EncodeResponse | DecodeResponse:
        """Process an encode or decode request from `peer`. Errors are reported in the response, not raised."""
        if isinstance(request, DecodeRequest):
            return self._handle_decode(request, peer, now_s)
        return self._handle_encode(request, peer, now_s)

    def _handle_encode(self, request: EncodeRequest, peer: Peer, now_s: float) -> EncodeResponse:
        """Create a credential with the peer's uid and gid."""
        ttl_s = DEFAULT_TTL_S if request.ttl_s == 0 else min(request.ttl_s, MAX_TTL_S)
        try:
            text = munge.seal(
                self._key,
                request.payload,
                uid=peer.uid,
                gid=peer.gid,
                now_s=now_s,
                ttl_s=ttl_s,
                uid_restriction=request.uid_restriction,
                gid_restriction=request.gid_restriction,
                addr=self._addr,
                realm=self._realm_of(peer, request, now_s),
                cipher=_resolve_algorithm(request.cipher, CipherType.AES128),
                mac=_resolve_algorithm(request.mac, MacType.SHA256),
                compression=_resolve_algorithm(request.compression, ZipType.NONE),
            )
        except munge.CredentialError as error:
            return EncodeResponse(to_munge_errno(error), str(error))
        return EncodeResponse(credential=text.encode())

    def _realm_of(self, peer: Peer, request: EncodeRequest, now_s: float) -> bytes:
        """Return the realm of a new credential. Where names count, the client has no say in it."""
        if self._user_names is None:
            return request.realm
        if (host := self._host) is None:
            return Realm(user=self._user_names(peer.uid)).encode(self._key, peer.uid, now_s, request.payload)
        realm = Realm(host.name, self._user_names(peer.uid), host.secondary_group(peer.uid, peer.gid))
        return realm.encode(self._key, peer.uid, now_s, request.payload)

    def _with_local_reader(self, credential: Credential, peer: Peer) -> Credential:
        """Return a credential for a named reader as one for the peer's uid. Raises RestrictedCredential for others."""
        if self._host is None or (reader := Realm.decode(self._key, credential).reader) is None:
            return credential
        if reader != self._host.user_name(peer.uid):
            raise munge.RestrictedCredential(f"the credential is restricted to {reader}")
        return msgspec.structs.replace(credential, uid_restriction=peer.uid)

    def _handle_decode(self, request: DecodeRequest, peer: Peer, now_s: float) -> DecodeResponse:
        """Decode a credential and check its restrictions, its age and the replay cache."""
        text = request.credential.decode(errors="replace").strip(_PADDING_CHARS)
        if not text:
            return DecodeResponse(MungeErrno.SNAFU, "there is no credential in the request")
        try:
            credential = self._with_local_reader(munge.inspect_credential(self._key, text), peer)
            munge.check_restrictions(credential, peer.uid, None if credential.gid_restriction == ANY else peer.groups())
        except munge.RestrictedCredential:
            return DecodeResponse(MungeErrno.CRED_UNAUTHORIZED, f"credential is not for uid {peer.uid}, gid {peer.gid}")
        except munge.CredentialError as error:
            return DecodeResponse(to_munge_errno(error), str(error))
        try:
            munge.check_age(credential, int(now_s))
            # A retry follows a broken connection, so an already decoded credential is not a replay.
            if request.retry == 0 or not self._replay_cache.has_seen(credential):
                self._replay_cache.check(credential, now_s)
        except munge.CredentialError as error:
            # An expired, rewound or replayed credential is returned with the error, and the client decides.
            return DecodeResponse(to_munge_errno(error), str(error), credential, int(now_s))
        return DecodeResponse(credential=credential, decode_time_s=int(now_s))


def encode_response(response: EncodeResponse | DecodeResponse, retry: int = 0) -> bytes:
    """Serialize a response from munged."""
    text = response.text.encode()[:254] + b"\0" if response.text else b""
    body = bytes((response.error,)) + _pack_bytes8(text)
    if isinstance(response, EncodeResponse):
        credential = response.credential + b"\0" if response.credential else b""
        return _pack_message(_MessageType.ENCODE_RESPONSE, retry, body + _pack_bytes32(credential))
    decoded = response.credential or Credential(ANY, ANY, b"", 0, 0, algorithms=(0, 0, 0))
    times = _U32.pack(decoded.encode_time_s) + _U32.pack(response.decode_time_s)
    ids = (decoded.uid, decoded.gid, decoded.uid_restriction, decoded.gid_restriction)
    body += (
        bytes(decoded.algorithms)
        + _pack_bytes8(decoded.realm)
        + _U32.pack(decoded.ttl_s)
        + _pack_bytes8(decoded.addr)
        + times
    )
    return _pack_message(
        _MessageType.DECODE_RESPONSE, retry, body + b"".join(map(_U32.pack, ids)) + _pack_bytes32(decoded.payload)
    )


class _BodyReader:
    """A bounds-checked sequential reader for the body of a munged message."""

    def __init__(self, message: bytes, length: int) -> None:
        """Start reading after a munged message's header. `length` is the declared size of the body.

        Raises DecodeError if `message` is shorter than that.
        """
        if len(message) < _HEADER.size + length:
            raise DecodeError("munge message", "", len(message), f"truncated: expected {length} bytes")
        self._data = message[: _HEADER.size + length]
        self._offset = _HEADER.size

    def read(self, size: int, field: str) -> bytes:
        """Consume `size` bytes. Raises DecodeError for `field` if too few remain."""
        start, self._offset = self._offset, self._offset + size
        if self._offset > len(self._data):
            raise DecodeError(
                "munge message",
                field,
                start,
                f"declared length is {size} bytes, but only {len(self._data) - start} remain",
            )
        return self._data[start : self._offset]

    def read_u8(self, field: str) -> int:
        """Consume one byte of a munged message as an integer. `field` names it in a DecodeError."""
        return self.read(1, field)[0]

    def read_u32(self, field: str) -> int:
        """Consume a big-endian 32-bit integer of a munged message. `field` names it in a DecodeError."""
        return int.from_bytes(self.read(4, field), "big")

    def read_bytes8(self, field: str) -> bytes:
        """Read a byte string with a u8 length prefix."""
        return self.read(self.read_u8(field), field)

    def read_bytes32(self, field: str) -> bytes:
        """Read a byte string with a u32 length prefix."""
        return self.read(self.read_u32(field), field)


def _read_header(data: bytes | bytearray, limit: int = MAX_BODY) -> tuple[int, int, int]:
    """Validate a munged header and return (message type, retry count, body length). Raises DecodeError."""
    if len(data) < _HEADER.size:
        raise DecodeError("munge message", "header", len(data), "the header is truncated")
    magic, version, msg_type, retry, length = _HEADER.unpack_from(data)
    if magic != _MAGIC:
        raise DecodeError("munge message", "magic", 0, f"expected {_MAGIC:#x}, found {magic:#x}")
    if version != _VERSION:
        raise DecodeError("munge message", "version", 4, f"expected {_VERSION}, found {version}")
    if length > limit:
        raise DecodeError("munge message", "length", 7, f"{length} bytes exceed the limit of {limit}")
    return msg_type, retry, length


def _pack_message(msg_type: int, retry: int, body: bytes) -> bytes:
    """Prepend the munged protocol header to `body`."""
    return _HEADER.pack(_MAGIC, _VERSION, msg_type, retry, len(body)) + body


def _pack_bytes8(data: bytes) -> bytes:
    """Prefix `data` with its length as a u8."""
    return bytes((len(data),)) + data


def _pack_bytes32(data: bytes) -> bytes:
    """Prefix `data` with its length as a u32."""
    return _U32.pack(len(data)) + data


def _resolve_algorithm(requested: int, default: int) -> int:
    """Return the requested algorithm id, or `default` if the request says DEFAULT (1)."""
    return default if requested == 1 else requested
