"""Fuzz targets for the decoders of untrusted input.

Each decoder must return a value or raise one of `protocol`'s own errors, and must behave the same with and without the
native extension.

The first byte of an input selects the target, which receives the rest. `run_input` raises `InvariantError`, or
propagates an unexpected exception, when a decoder misbehaves. `seed_inputs` supplies the initial corpus: recorded
frames, random bodies, credentials and hostlists.
"""

from binascii import b2a_base64
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache, partial
from hmac import digest
from json import dumps
from random import Random
from typing import Any

from protocol import versions
from protocol.auth import CredentialError, Signer, authenticate, munged, seal, unseal
from protocol.auth.munge import get_credential_serial, inspect_credential
from protocol.auth.munge_algorithms import CIPHERS, CipherType
from protocol.auth.slurm_token import verify_slurm_token
from protocol.auth.tokens import sign_jwt
from protocol.codec import decode_body, decode_body_at, encode_body, message_name
from protocol.compiler import resolve_layout
from protocol.constants import DbdMessageType, MessageType
from protocol.dbd_nested import unpack_messages, unpack_relay
from protocol.errors import DecodeError
from protocol.frame import FrameReader, decode_frame, encode_frame
from protocol.hostlist import HostlistError, contains, count, difference, expand, fold, fold_sorted, intersect
from protocol.messages import DbdMessages, DbdRelay, PersistInit, PersistReply
from protocol.persist import PersistClient, PersistServer
from protocol.persist_events import InitReceived, PersistTarget
from protocol.schema import BODIES, Field, If, Record, Scalar, Switch
from protocol.stdio import IoInit, Packet, PacketType, SrunStreams, StepStreams, encode_init, encode_packet
from protocol.versions import Version
from tests.support.fuzz.tokens import JWT_HEADERS, token_variants, token_verifiers
from tests.support.protocol.native_parity import call_both_implementations
from tests.support.protocol.wire_data import (
    KEY,
    RECORDED_VERSIONS,
    TOKEN_KEY,
    RandomRecordBuilder,
    message_types_with_body,
    recorded_frames,
)

__all__ = ["TARGETS", "InvariantError", "native_seeds", "run_input", "seed_inputs", "target_name"]

ALL_VERSIONS = tuple(Version)
_MAX_HOSTS = 2000
_NOW_S = 1_700_000_000


class InvariantError(AssertionError):
    """A decoder violated an invariant that a fuzz target checks."""


def run_input(data: bytes) -> None:
    """Pass an input to the target that its first byte selects."""
    if data:
        _TARGETS_BY_INDEX[data[0] % len(_TARGETS_BY_INDEX)](data[1:])


def target_name(data: bytes) -> str:
    """Return the name of the target that an input selects."""
    return list(TARGETS)[data[0] % len(TARGETS)] if data else "nothing"


def seed_inputs(random: Random, bodies_per_type: int = 1) -> Iterator[bytes]:
    """Yield the initial corpus for all targets."""
    for version in RECORDED_VERSIONS:
        for data in recorded_frames(version):
            if len(data) < 4000:
                yield _make_input("frame", data)
                frame = decode_frame(data)
                yield _make_input("body", _body_input(frame.msg_type, frame.version, frame.body))
        yield _make_input("stream", b"".join(len(f).to_bytes(4, "big") + f for f in recorded_frames(version)[:5]))
    for number in message_types_with_body():
        for _ in range(bodies_per_type):
            version = random.choice(ALL_VERSIONS)
            body = _random_body(number, version, random)
            if body is not None:
                yield _make_input("body", _body_input(number, version, body))
                if number in set(DbdMessageType):
                    yield _make_input(
                        "persist", bytes((version >> 8, random.getrandbits(2))) + _persist_message(number, body)
                    )
    yield from map(_persist_init_seed, ALL_VERSIONS)
    for number, version in enumerate(ALL_VERSIONS):
        packets = b"".join(encode_packet(Packet(kind, 0, 0, b"text")) for kind in PacketType if kind != 4)
        yield _make_input("stdio", bytes((number | 0x80,)) + packets)
        yield _make_input("stdio", bytes((number | 0x40,)) + packets)
        yield _make_input(
            "stdio", bytes((number,)) + encode_init(IoInit(version=version, io_key=_io_key(version))) + packets
        )
    yield _make_input("munged", munged.encode_request(munged.EncodeRequest()))
    yield _make_input("munged", munged.encode_request(munged.DecodeRequest(b"MUNGE:abcd:")))
    yield from _credential_seeds()
    times = {"exp": _NOW_S + 60, "iat": _NOW_S}
    for claims in (
        {"sun": "alice"},
        {"name": "alice", "nbf": _NOW_S},
        {"context": "auth", "ver": 1, "uid": 0, "gid": 0, "payload": "AQ=="},
    ):
        yield _make_input("token", sign_jwt(TOKEN_KEY, {**times, **claims}).encode())
        yield _make_input("token", dumps({**times, **claims}).encode())
    for header in JWT_HEADERS:
        yield _make_input("token", header)
    for text in ("n[1-3,07-09],login", "a[1-2]b[3-4]", "n1,n2,n03", "[1-3]", "x[001-100]-ib"):
        yield _make_input("hosts", text.encode())


def native_seeds() -> Iterator[bytes]:
    """Yield a small corpus that exercises the native extension while compiling few Python codecs."""
    yield from _credential_seeds()
    frames = {frame.msg_type: frame for frame in map(decode_frame, recorded_frames("26.05")) if len(frame.body) < 4000}
    for msg_type in (MessageType.REQUEST_SUBMIT_BATCH_JOB, MessageType.RESPONSE_NODE_INFO):
        yield _make_input("frame", encode_frame(frames[msg_type])[4:])
        yield _make_input("body", _body_input(msg_type, frames[msg_type].version, frames[msg_type].body))


def _credential_seeds() -> Iterator[bytes]:
    for payload in (b"", b"x" * 33, b"\2" + b"y" * 32):
        yield _make_input("munge", seal(KEY, payload, uid=1001, gid=1001, now_s=_NOW_S, random=bytes).encode())
        named = seal(KEY, payload, uid=1001, gid=1001, now_s=_NOW_S, random=bytes, realm=b"user=alice")
        yield _make_input("munge", named.encode())
        inner = bytes(8) + b"\4\x7f\0\0\1" + bytes(24) + len(payload).to_bytes(4, "big") + payload
        yield _make_input("sealed", inner)
        yield _make_input("enciphered", b"\0" + inner)


def _make_input(target: str, data: bytes) -> bytes:
    return bytes((list(TARGETS).index(target),)) + data


def _body_input(msg_type: int, version: int, body: bytes) -> bytes:
    return bytes((version >> 8,)) + msg_type.to_bytes(2, "big") + body


def _persist_message(msg_type: int, data: bytes) -> bytes:
    return (len(data) + 2).to_bytes(4, "big") + msg_type.to_bytes(2, "big") + data


def _persist_init_seed(version: Version) -> bytes:
    client = PersistClient(version=version)
    return _make_input("persist", bytes((0, 4)) + client.initiate(PersistInit(), Signer(KEY, 0, 0), _NOW_S))


def _random_body(msg_type: int, version: Version, random: Random) -> bytes | None:
    """Return a random encoded body, or None if the message cannot be encoded in this version."""
    try:
        return encode_body(msg_type, RandomRecordBuilder(random.getrandbits(64), version).body(msg_type), version)
    except Exception:
        return None


def _fuzz_frame(data: bytes) -> None:
    try:
        frame = decode_frame(data)
    except DecodeError as error:
        _check_error_location(error)
        return
    if frame.version >= versions.OLDEST and not frame.ret_list and encode_frame(frame)[4:] != data:
        raise InvariantError("a frame is written differently from how it was read")
    try:
        call_both_implementations(authenticate, frame, KEY, _NOW_S)
    except CredentialError:
        pass
    _check_body(frame.msg_type, frame.body, frame.version)


def _fuzz_body(data: bytes) -> None:
    if len(data) >= 3:
        msg_type = int.from_bytes(data[1:3], "big")
        if msg_type not in BODIES:
            msg_type = message_types_with_body()[msg_type % len(message_types_with_body())]
        version = data[0] << 8
        _check_body(
            msg_type, data[3:], version if versions.is_supported(version) else ALL_VERSIONS[data[0] % len(ALL_VERSIONS)]
        )


def _check_body(msg_type: int, body: bytes, version: int) -> None:
    """Check that a body either raises a DecodeError with a location or decodes and round-trips."""
    try:
        record, end = call_both_implementations(decode_body_at, msg_type, body, 0, version)
    except DecodeError as error:
        _check_error_location(error)
        return
    if not 0 <= end <= len(body):
        raise InvariantError(f"{message_name(msg_type)} ends at {end} of {len(body)}")
    _check_nested_messages(record, version)
    reencoded = call_both_implementations(encode_body, msg_type, record, version)
    if len(reencoded) != end:
        raise InvariantError(f"{message_name(msg_type)}: {end} bytes read, {len(reencoded)} written")
    record_class = BODIES[msg_type]
    if reencoded != body[:end] and (record_class is None or _is_lossless(record_class, version)):
        raise InvariantError(f"{message_name(msg_type)} is written differently from how it was read")
    if encode_body(msg_type, decode_body(msg_type, reencoded, version), version) != reencoded:
        raise InvariantError(f"{message_name(msg_type)} changes each time that it is written")


def _check_error_location(error: DecodeError) -> None:
    if not error.message or (error.field and error.offset is None):
        raise InvariantError(f"an error that does not say where: {error!r}") from error


@cache
def _is_lossless(record: type[Record], version: int) -> bool:
    """Return whether a record round-trips bit for bit.

    Booleans do not, since any non-zero byte is true, and neither do scaled floats, which are rounded.
    """
    return not any(_is_lossy_type(field_type, version) for field_type in _field_types(resolve_layout(record, version)))


def _field_types(entries: Any) -> Iterator[Any]:
    for entry in entries:
        match entry:
            case Field(_, field_type):
                yield field_type
            case If(_, branch, otherwise):
                yield from _field_types((*branch, *otherwise))
            case Switch(_, cases):
                for _, branch in cases:
                    yield from _field_types(branch)


def _is_lossy_type(field_type: Any, version: int) -> bool:
    if isinstance(field_type, Scalar):
        return field_type.name in ("boolean", "double")
    if hasattr(field_type, "record"):
        return not _is_lossless(field_type.record, version)
    return _is_lossy_type(field_type.of, version) if hasattr(field_type, "of") else hasattr(field_type, "type_field")


def _check_nested_messages(record: Record | None, version: int) -> None:
    """Decode any accounting messages nested in the record, and check that errors have a location."""
    try:
        if isinstance(record, DbdMessages):
            unpack_messages(record, version)
        if isinstance(record, DbdRelay):
            unpack_relay(record, version)
    except DecodeError as error:
        _check_error_location(error)


def _fuzz_persist(data: bytes) -> None:
    """Fuzz either end of a persistent connection, before or after the handshake."""
    if len(data) < 2:
        return
    version = ALL_VERSIONS[data[0] % len(ALL_VERSIONS)]
    form = PersistTarget.CONTROLLER if data[1] & 1 else PersistTarget.ACCOUNTING
    endpoint: PersistClient | PersistServer = PersistClient(form) if data[1] & 2 else PersistServer(form)
    if isinstance(endpoint, PersistClient):
        endpoint.initiate(PersistInit(), Signer(KEY, 0, 0), _NOW_S)
        if not data[1] & 4:
            response = encode_body(MessageType.PERSIST_RC, PersistReply(ret_info=version), versions.NEWEST)
            endpoint.receive_data(_persist_message(MessageType.PERSIST_RC, response))
            endpoint.next_event()
            endpoint.send(
                DbdMessageType.DBD_GET_USERS,
                None if BODIES[DbdMessageType.DBD_GET_USERS] is None else _get_users_request(),
            )
    elif not data[1] & 4:
        client = PersistClient(form, version)
        endpoint.receive_data(client.initiate(PersistInit(), Signer(KEY, 0, 0), _NOW_S))
        endpoint.next_event()
        endpoint.accept(version)
    try:
        endpoint.receive_data(data[2:])
        while (event := endpoint.next_event()) is not None:
            if isinstance(event, InitReceived):
                endpoint.accept(version)  # type: ignore[union-attr]
            _check_nested_messages(getattr(event, "record", None), version)
        endpoint.receive_eof()
    except DecodeError as error:
        _check_error_location(error)


def _fuzz_stdio(data: bytes) -> None:
    """Fuzz either end of a step's I/O connection, feeding the input in chunks."""
    version = ALL_VERSIONS[data[0] % len(ALL_VERSIONS)] if data else ALL_VERSIONS[0]
    init = IoInit(version=version, nodeid=0, stdout_objs=2, stderr_objs=2, io_key=_io_key(version))
    endpoint: SrunStreams | StepStreams
    if data and data[0] & 0x80:
        endpoint = StepStreams(init, (0, 1))
        endpoint.open()
    else:
        endpoint = SrunStreams(_io_key(version), {0: (0, 1)})
        if data and data[0] & 0x40:
            endpoint.receive_data(encode_init(init))
    try:
        for start in range(1, len(data), 97):
            endpoint.receive_data(data[start : start + 97])
            while endpoint.next_event() is not None:
                pass
        endpoint.receive_eof()
    except DecodeError as error:
        if not error.message:
            raise InvariantError(f"an error that does not say where: {error!r}") from error


def _io_key(version: int) -> bytes | str:
    return b"key\0" if version <= Version.V23_02 else "key"


def _fuzz_munged(data: bytes) -> None:
    """Fuzz the request and response decoders of the MUNGE socket protocol."""
    reader = munged.MungeReader()
    try:
        message = reader.feed(data)
        if message is not None:
            munged.decode_request(message)
    except DecodeError as error:
        _check_error_location(error)
    try:
        munged.decode_response(data)
    except DecodeError as error:
        _check_error_location(error)


def _get_users_request() -> Record:
    record = BODIES[DbdMessageType.DBD_GET_USERS]
    assert record is not None
    return record()


def _fuzz_stream(data: bytes) -> None:
    """Check that a stream yields the same frames regardless of how it is chunked."""
    whole, chunked = FrameReader(limit=1 << 20), FrameReader(limit=1 << 20)
    if (frames := _read_frames(whole, [data])) is None:
        return
    size = data[-1] % 7 + 1 if data else 1
    chunked_frames = _read_frames(chunked, [data[start : start + size] for start in range(0, len(data), size)])
    if (
        chunked_frames != frames
        or chunked.buffered_bytes != whole.buffered_bytes
        or chunked.missing_bytes != whole.missing_bytes
    ):
        raise InvariantError("frames depend on how the stream is cut")


def _read_frames(reader: FrameReader, chunks: list[bytes]) -> list[bytes] | None:
    """Feed chunks to a reader and return the frames, or None after a DecodeError."""
    frames: list[bytes] = []
    try:
        for chunk in chunks:
            reader.feed(chunk)
            frames.extend(reader)
    except DecodeError as error:
        _check_error_location(error)
        return None
    return frames


def _fuzz_munge(data: bytes) -> None:
    text = data.decode("utf-8", "surrogateescape")
    try:
        call_both_implementations(get_credential_serial, text)
        call_both_implementations(unseal, KEY, text, now_s=_NOW_S)
    except CredentialError:
        pass


def _fuzz_token(data: bytes) -> None:
    """Fuzz the daemons' verification of auth/slurm tokens and user JWTs."""
    authority, key_set = token_verifiers()
    checks = [partial(verify_slurm_token, key, now_s=_NOW_S, contexts=("auth",)) for key in (TOKEN_KEY, key_set)]
    for text in token_variants(data):
        for check in (*checks, partial(authority.authenticate_token, now_s=_NOW_S)):
            with suppress(CredentialError):
                check(text)


def _fuzz_authenticated_credential(data: bytes) -> None:
    """Fuzz the contents of a MUNGE credential with a valid MAC, which only a key holder could send."""
    zip_ = (0, 2, 3)[data[0] % 3] if data else 0
    outer = bytes((3, 0, 5, zip_, 0))
    raw = outer + digest(KEY.mac_key, outer + data[1:], "sha256") + data[1:]
    try:
        unseal(KEY, f"MUNGE:{b2a_base64(raw, newline=False).decode()}:", now_s=_NOW_S)
    except CredentialError:
        pass


def _fuzz_encrypted_credential(data: bytes) -> None:
    """Fuzz the contents of a valid credential with the default algorithms, which the native extension handles.

    The first byte may corrupt the padding.
    """
    outer, inner, pad = bytes((3, 4, 5, 0, 0)) + bytes(16), data[1:], 16 - len(data[1:]) % 16
    mac = digest(KEY.mac_key, outer + inner, "sha256")
    padding = bytes((pad ^ (data[0] if data else 0),)) + bytes((pad,)) * (pad - 1)
    ciphertext = CIPHERS[CipherType.AES128].encrypt(
        digest(KEY.cipher_key, mac, "sha256")[:16], bytes(16), inner + padding
    )
    try:
        call_both_implementations(
            inspect_credential, KEY, f"MUNGE:{b2a_base64(outer + mac + ciphertext, newline=False).decode()}:"
        )
    except CredentialError:
        pass


def _fuzz_hostlist(data: bytes) -> None:
    text = data.decode("utf-8", "surrogateescape")
    try:
        if count(text) > _MAX_HOSTS:
            return
        names = expand(text)
    except HostlistError:
        return
    if len(names) != count(text):
        raise InvariantError(f"{len(names)} names, but {count(text)} were counted")
    if expand(fold(names)) != names or sorted(expand(fold_sorted(names))) != sorted(names):
        raise InvariantError("a folded host list is another one")
    if any(not contains(text, name) for name in names[:20]) or intersect(text, text) != names or difference(text, text):
        raise InvariantError("a host list does not have its own names")


TARGETS: dict[str, Callable[[bytes], None]] = {
    "frame": _fuzz_frame,
    "body": _fuzz_body,
    "stream": _fuzz_stream,
    "persist": _fuzz_persist,
    "stdio": _fuzz_stdio,
    "munged": _fuzz_munged,
    "munge": _fuzz_munge,
    "sealed": _fuzz_authenticated_credential,
    "token": _fuzz_token,
    "hosts": _fuzz_hostlist,
    "enciphered": _fuzz_encrypted_credential,
}
"""Fuzz targets by name. The first byte of an input is an index into this table."""
_TARGETS_BY_INDEX = tuple(TARGETS.values())
