"""The SACK socket protocol, which creates and verifies auth/slurm tokens for users who cannot read slurm.key.

Each Slurm daemon and sackd serves one socket, and commands use the first of `SOCKETS` that responds. A connection has
one request. Integers are big-endian:

- Header: u16 protocol version, u32 length (of itself and all that follows), u32 request type.
- Create: u32 uid restriction, u32 length, payload. The response is a u32 length and the token.
- Verify: u32 length, NUL-terminated token. The response is a u32, which is 0 for a valid token.

The client reads the token's identity and payload from the token itself.
"""

from struct import Struct

from protocol.auth.identity import Identity
from protocol.auth.message_reader import SingleMessageReader
from protocol.auth.munge import CredentialError
from protocol.auth.slurm_token import AUTH_CONTEXTS, MAX_AUTH_TOKEN, TokenSigner, verify_slurm_token
from protocol.errors import DecodeError
from protocol.versions import NEWEST

SLURMD_SOCKET, SLURMCTLD_SOCKET, _SLURMDBD_SOCKET = SOCKETS = (
    "/run/slurm/sack.socket", "/run/slurmctld/sack.socket", "/run/slurmdbd/sack.socket",
)  # fmt: skip
VERIFY_OK = bytes(4)
"""The response to a verify request for a valid token."""

_HEADER, _U32 = Struct(">HII"), Struct(">I")
_CREATE, _VERIFY = 64001, 64002
_VERIFY_FAILED = _U32.pack(0xFFFFFFFF)
_VERSION_BYTES = 2


class SackReader(SingleMessageReader):
    """A buffer for one request on the SACK socket, which creates and verifies auth/slurm tokens."""

    def __init__(self) -> None:
        """Start an empty buffer for one SACK socket request, whose header gives its length."""
        super().__init__(_HEADER.size, _request_length)


def encode_create_request(payload: bytes, restrict_uid: int, version: int) -> bytes:
    """Encode a SACK request to create a token for the calling user."""
    return _pack_request(version, _CREATE, _U32.pack(restrict_uid) + _pack_bytes(payload))


def encode_verify_request(token: str, version: int) -> bytes:
    """Encode a SACK request to verify a token."""
    return _pack_request(version, _VERIFY, _pack_bytes(token.encode(errors="replace") + b"\0"))


def decode_create_response(response: bytes) -> str:
    """Return the token in a SACK create response, or "" if it has none. Raises DecodeError."""
    return _unpack_string(response)


def handle_request(request: bytes, signer: TokenSigner, client: Identity, now_s: float) -> bytes:
    """Process a complete SACK create or verify request and return the response. Raises DecodeError."""
    (version, _, request_type), body = _HEADER.unpack_from(request), request[_HEADER.size :]
    if request_type == _CREATE:
        payload, (reader_uid,) = _unpack_bytes(body[_U32.size :]), _U32.unpack_from(body)
        token = signer.issue_token(
            "sack",
            payload or None,
            min(version, NEWEST),
            now_s,
            restrict_uid=reader_uid,
            uid=client.uid,
            gid=client.gid,
            id=client.token_identity,
        )
        return _pack_bytes(token.encode() + b"\0")
    if request_type != _VERIFY:
        raise DecodeError("sack request", reason=f"unknown request type {request_type}")
    try:
        verify_slurm_token(signer.key, _unpack_string(body), now_s, contexts=AUTH_CONTEXTS, reader_uids=(client.uid,))
    except CredentialError:
        return _VERIFY_FAILED
    return VERIFY_OK


def _request_length(header: bytearray) -> int:
    """Return a SACK request's total length from its header. Raises DecodeError if it is out of range."""
    end: int = _VERSION_BYTES + _HEADER.unpack_from(header)[1]
    if not _HEADER.size <= end <= 2 * MAX_AUTH_TOKEN:
        raise DecodeError("sack request", reason=f"invalid length of {end} bytes")
    return end


def _pack_request(version: int, request_type: int, body: bytes) -> bytes:
    """Prepend the SACK socket header to `body`: protocol version, length and request type."""
    return _HEADER.pack(version, _HEADER.size - _VERSION_BYTES + len(body), request_type) + body


def _pack_bytes(data: bytes) -> bytes:
    """Prefix `data` with its length as a u32."""
    return _U32.pack(len(data)) + data


def _unpack_bytes(data: bytes) -> bytes:
    """Return the length-prefixed byte string at the start of `data`. Raises DecodeError."""
    if len(data) < _U32.size or len(data) < (end := _U32.size + _U32.unpack_from(data)[0]):
        raise DecodeError("sack message", reason="the message is truncated")
    return data[_U32.size : end]


def _unpack_string(data: bytes) -> str:
    """Decode a length-prefixed string without its trailing NULs."""
    return _unpack_bytes(data).rstrip(b"\0").decode(errors="replace")
