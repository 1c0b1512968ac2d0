"""Rendering of a complete message (header, credential and body) as a display tree.

This extends `protocol.describe` to frames. Given the cluster's key, it decodes the credential regardless of its age and
shows the signer, the creation time, the permitted reader and whether the hash matches the body. The output is for
diagnostics only; `protocol.auth` decides whether a message is trusted.
"""

import base64
import hashlib
import hmac
import json
from collections.abc import Iterator

from protocol import versions
from protocol.auth.k12 import body_digest
from protocol.auth.munge import ANY, CredentialError, MungeKey, inspect_credential
from protocol.codec import message_name
from protocol.constants import (
    AUTH_PLUGIN_JWT,
    AUTH_PLUGIN_MUNGE,
    AUTH_PLUGIN_NONE,
    AUTH_PLUGIN_SLURM,
    HASH_K12,
    HASH_NONE,
    HeaderFlag,
)
from protocol.describe import DisplayNode, describe, describe_partial
from protocol.describe_values import format_enum_value, format_epoch
from protocol.frame import AuthSection, Frame
from protocol.recorded_messages import MalformedMessageError, RecordedMessage

_AUTH_PLUGIN_NAMES = {
    AUTH_PLUGIN_NONE: "none",
    AUTH_PLUGIN_MUNGE: "munge",
    AUTH_PLUGIN_JWT: "jwt",
    AUTH_PLUGIN_SLURM: "slurm",
}


def format_title(message: RecordedMessage) -> str:
    """Return a one-line heading with a message's name, type number, version and kind."""
    parts = [message.name or message.kind]
    if message.number is not None:
        parts.append(f"({int(message.number)})")
    if message.version:
        parts.append(versions.name(message.version))
    return " ".join([*parts, message.kind])


def describe_message(message: RecordedMessage, key: bytes | None = None) -> list[DisplayNode]:
    """Return display nodes for a message's header, credential and body, where present.

    `key` is the content of munge.key or slurm.key.
    """
    nodes = _describe_envelope(message, key)
    nodes.append(describe(message.record, message.version))
    return nodes


def describe_failure(failure: MalformedMessageError, key: bytes | None = None) -> list[DisplayNode]:
    """Return display nodes for the decodable parts of a malformed message."""
    nodes = _describe_envelope(failure.message, key)
    if failure.message.record is not None:
        return [*nodes, describe(failure.message.record, failure.message.version)]
    body = describe_partial(failure.error, failure.message.version)
    return nodes if body is None else [*nodes, body]


def hexdump(data: bytes, mark_offset: int | None = None, *, context: int = 48) -> Iterator[str]:
    """Yield a hex dump with 16 bytes per line. With `mark_offset`, show only nearby lines and mark it."""
    start, end = 0, len(data)
    if mark_offset is not None:
        start, end = max(mark_offset - context, 0) & ~15, min(mark_offset + context, len(data))
    for offset in range(start, max(end, start + 1), 16):
        chunk = data[offset : offset + 16]
        text = "".join(chr(byte) if 32 <= byte < 127 else "." for byte in chunk)
        yield f"{offset:08x}  {chunk.hex(' '):47}  {text}"
        if mark_offset is not None and offset <= mark_offset < offset + 16:
            yield f"{' ' * (10 + 3 * (mark_offset - offset))}^^ byte {mark_offset}"


def _describe_envelope(message: RecordedMessage, key: bytes | None) -> list[DisplayNode]:
    """Return display nodes for a message's header and credential, if it has a frame."""
    if message.frame is None:
        return []
    frame = message.frame
    nodes = [_describe_header(frame)]
    if frame.auth is not None:
        nodes.append(
            DisplayNode(
                "credential",
                _AUTH_PLUGIN_NAMES[frame.auth.plugin_id],
                None,
                list(_describe_credential(frame, frame.auth, key)),
            )
        )
    return nodes


def _describe_header(frame: Frame) -> DisplayNode:
    """Return a display tree of a Slurm message header, including forwarding data and node replies."""
    flags = format_enum_value(HeaderFlag, frame.flags)
    children = [
        DisplayNode("version", f"{versions.name(frame.version)} ({frame.version:#06x})", frame.version),
        DisplayNode("flags", f"{flags or 'none'} ({frame.flags:#06x})", {"value": frame.flags, "name": flags}),
        DisplayNode("msg_type", f"{message_name(frame.msg_type, frame.version)} ({frame.msg_type})", frame.msg_type),
        DisplayNode("body_length", f"{len(frame.body)} bytes", len(frame.body)),
    ]
    if frame.forward is not None:
        forward = frame.forward
        value = {name: getattr(forward, name) for name in forward.__struct_fields__}
        text = f"{forward.count} nodes ({forward.nodes}), timeout {forward.timeout_ms} ms, width {forward.tree_width}"
        children.append(DisplayNode("forward", text, value))
    for item in frame.ret_list:
        name = f"reply from {item.node_name}"
        node = describe(item.body, frame.version, name)
        node.text = f"{message_name(item.msg_type)}, error {item.error}"
        children.append(node)
    if frame.orig_addr.host:
        children.append(
            DisplayNode("orig_addr", f"{frame.orig_addr.host}:{frame.orig_addr.port}", frame.orig_addr.host)
        )
    return DisplayNode("header", "", None, children)


def _describe_credential(frame: Frame, auth: AuthSection, key: bytes | None) -> Iterator[DisplayNode]:
    """Yield display nodes for a message's auth/none, MUNGE, JWT or auth/slurm credential.

    With the cluster's `key`, a MUNGE credential is decrypted and a token's signature is checked.
    """
    if auth.plugin_id == AUTH_PLUGIN_NONE:
        yield DisplayNode("uid", str(auth.uid), auth.uid)
        yield DisplayNode("gid", str(auth.gid), auth.gid)
        yield DisplayNode("hostname", str(auth.hostname), auth.hostname)
        return
    yield DisplayNode("token", str(auth.token), auth.token)
    if auth.plugin_id == AUTH_PLUGIN_MUNGE:
        if key is not None:
            yield from _describe_munge(frame, auth, key)
        return
    if auth.plugin_id == AUTH_PLUGIN_JWT:
        yield DisplayNode("user_name", str(auth.user_name), auth.user_name)
    yield from _describe_token(frame, auth.token or "", key)


def _describe_munge(frame: Frame, auth: AuthSection, key: bytes) -> Iterator[DisplayNode]:
    """Yield display nodes for the contents of a MUNGE credential, ignoring its expiry."""
    try:
        credential = inspect_credential(MungeKey(key), auth.token)
    except (CredentialError, ValueError) as error:
        yield DisplayNode("opened", f"no: {error}", False)
        return
    yield DisplayNode("uid", str(credential.uid), credential.uid)
    yield DisplayNode("gid", str(credential.gid), credential.gid)
    yield DisplayNode("made", format_epoch(credential.encode_time_s), credential.encode_time_s)
    yield DisplayNode("ttl", f"{credential.ttl_s} s", credential.ttl_s)
    reader = "anybody" if credential.uid_restriction == ANY else f"uid {credential.uid_restriction}"
    yield DisplayNode("readable_by", reader, credential.uid_restriction)
    yield _describe_body_hash(frame, credential.payload)


def _describe_token(frame: Frame, token: str, key: bytes | None) -> Iterator[DisplayNode]:
    """Yield display nodes for a token's claims and, if `key` is given, the validity of its signature."""
    try:
        signed, _, signature = token.rpartition(".")
        claims = json.loads(_decode_base64url(signed.split(".")[1]))
        for name, value in claims.items():
            text = format_epoch(value) if name in ("iat", "exp") and isinstance(value, int) else json.dumps(value)
            yield DisplayNode(str(name), text, value)
        if isinstance(claims.get("payload"), str):
            yield _describe_body_hash(frame, base64.b64decode(claims["payload"]))
        if key is not None:
            is_valid = hmac.compare_digest(
                _decode_base64url(signature), hmac.digest(key, signed.encode(), hashlib.sha256)
            )
            yield DisplayNode("signature", "ok" if is_valid else "made with another key", is_valid)
    except (ValueError, IndexError, AttributeError) as error:
        yield DisplayNode("opened", f"no: {error}", False)


def _describe_body_hash(frame: Frame, payload: bytes) -> DisplayNode:
    """Return a display node that shows whether the hash in a credential's payload matches the frame."""
    msg_type = frame.msg_type
    if not payload:
        return DisplayNode("body_hash", "none", None)
    if payload[0] == HASH_NONE:
        is_valid = payload[1:] in (msg_type.to_bytes(2, "big"), msg_type.to_bytes(2, "little"))
        return DisplayNode(
            "body_hash", f"message type only, {'ok' if is_valid else 'does not match the message'}", is_valid
        )
    if payload[0] != HASH_K12:
        return DisplayNode("body_hash", f"unknown hash type {payload[0]}", None)
    is_valid = hmac.compare_digest(payload[1:], body_digest(msg_type, frame.body))
    return DisplayNode("body_hash", f"k12, {'ok' if is_valid else 'does not match the body'}", is_valid)


def _decode_base64url(text: str) -> bytes:
    """Decode URL-safe base64 whose padding may be omitted, as in a JWT."""
    return base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))
