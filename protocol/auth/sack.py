"""The socket of auth/slurm: where users, who may not read slurm.key, have tokens made and checked.

Slurm's daemons and sackd serve one each, and its commands take the first of `SOCKETS` that answers. A connection has
one request. Numbers are big-endian:

    request      u16 protocol version, u32 length (itself and all that follows), u32 kind, and then
    create       u32 the only uid that may use it, u32 length, payload      answer: u32 length, token
    verify       u32 length, token with a closing zero                      answer: u32, 0 where it is genuine

Whom a token is for and what it covers is left to the client, which can read it.
"""

from __future__ import annotations

from struct import Struct

from protocol.auth.collecting import Collector
from protocol.auth.identity import Identity
from protocol.auth.munge import CredentialError
from protocol.auth.slurm_token import AUTH_CONTEXTS, MAX_AUTH_TOKEN, TokenSigner, check_token
from protocol.errors import DecodeError
from protocol.versions import NEWEST

__all__ = ["GENUINE", "OF_CONTROLLER", "OF_NODE", "SOCKETS", "Reader", "answer", "create", "token_in", "verify"]

OF_NODE, OF_CONTROLLER, _OF_ACCOUNTING = SOCKETS = (
    "/run/slurm/sack.socket", "/run/slurmctld/sack.socket", "/run/slurmdbd/sack.socket",
)  # fmt: skip
GENUINE = bytes(4)
"""The answer to `verify` for a token that holds."""

_HEAD, _U32 = Struct(">HII"), Struct(">I")
_CREATE, _VERIFY = 64001, 64002
_REFUSED = _U32.pack(0xFFFFFFFF)
_VERSION_BYTES = 2


class Reader(Collector):
    """Collects one request."""

    def __init__(self) -> None:
        super().__init__(_HEAD.size, _end_of)


def create(payload: bytes, restrict_uid: int, version: int) -> bytes:
    """The request for a token of who sends it."""
    return _request(version, _CREATE, _U32.pack(restrict_uid) + _counted(payload))


def verify(token: str, version: int) -> bytes:
    """The request to check a token."""
    return _request(version, _VERIFY, _counted(token.encode(errors="replace") + b"\0"))


def token_in(answered: bytes) -> str:
    """Of the answer to `create`; empty where there is none. Raises DecodeError."""
    return _text(answered)


def answer(request: bytes, signer: TokenSigner, asker: Identity, now_s: float) -> bytes:
    """What is said to a request that a `Reader` has collected. Raises DecodeError."""
    (version, _, kind), body = _HEAD.unpack_from(request), request[_HEAD.size :]
    if kind == _CREATE:
        payload, (reader_uid,) = _uncounted(body[_U32.size :]), _U32.unpack_from(body)
        token = signer.token(
            "sack", payload or None, min(version, NEWEST), now_s, restrict_uid=reader_uid, uid=asker.uid, gid=asker.gid,
            id=asker.told,
        )  # fmt: skip
        return _counted(token.encode() + b"\0")
    if kind != _VERIFY:
        raise DecodeError("sack request", reason=f"unknown request type {kind}")
    try:
        check_token(signer.key, _text(body), now_s, contexts=AUTH_CONTEXTS, reader_uids=(asker.uid,))
    except CredentialError:
        return _REFUSED
    return GENUINE


def _end_of(head: bytearray) -> int:
    end: int = _VERSION_BYTES + _HEAD.unpack_from(head)[1]
    if not _HEAD.size <= end <= 2 * MAX_AUTH_TOKEN:
        raise DecodeError("sack request", reason=f"invalid length of {end} bytes")
    return end


def _request(version: int, kind: int, body: bytes) -> bytes:
    return _HEAD.pack(version, _HEAD.size - _VERSION_BYTES + len(body), kind) + body


def _counted(data: bytes) -> bytes:
    return _U32.pack(len(data)) + data


def _uncounted(data: bytes) -> bytes:
    if len(data) < _U32.size or len(data) < (end := _U32.size + _U32.unpack_from(data)[0]):
        raise DecodeError("sack message", reason="the message is truncated")
    return data[_U32.size : end]


def _text(data: bytes) -> str:
    return _uncounted(data).rstrip(b"\0").decode(errors="replace")
