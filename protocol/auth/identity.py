"""Signing and authentication of frames with MUNGE.

A frame is authentic if its credential was created with the cluster's key, is neither expired nor dated in the future,
has not been used before, may be decoded by this reader, and matches the body. The credential's payload is a hash type
and a digest of the body: K12, or SHA-3 with HashPlugin=hash/sha3 (since 24.05).

A credential without a digest could be copied to another message. All supported releases send one, so FLURM always
behaves like Slurm with CommunicationParameters=block_null_hash.

`protocol.auth.authenticator` chooses between MUNGE and the other plugins.
"""

import hashlib
import hmac
from collections.abc import Callable, Collection
from typing import Annotated, Literal, Protocol

import msgspec

from protocol.auth.k12 import body_digest
from protocol.auth.munge import (
    ANY,
    DEFAULT_TTL_S,
    CredentialError,
    MungeKey,
    RestrictedCredential,
    get_credential_serial,
    seal,
    unseal,
)
from protocol.auth.realm import Realm
from protocol.auth.replay_cache import ReplayCache
from protocol.chunked_body import Body
from protocol.constants import AUTH_PLUGIN_MUNGE, AUTH_PLUGIN_NONE, HASH_K12, HASH_NONE, HASH_SHA3
from protocol.frame import AuthSection, Frame
from protocol.versions import OLDEST

_K12_PREFIX = bytes((HASH_K12,))
_NO_NAMES = Realm()
_U32 = Annotated[int, msgspec.Meta(ge=0, le=0xFFFFFFFF)]

UserNameLookup = Callable[[int], str | None]
"""Function that returns the login name of a uid, or None if it is unknown."""


class NoCredential(CredentialError):
    """The frame has no credential."""


class UnsupportedPlugin(CredentialError):
    """The frame uses an authentication plugin that this daemon does not accept."""


class BodyMismatch(CredentialError):
    """The credential is authentic, but its hash does not match the message body."""


class TokenIdentity(msgspec.Struct, frozen=True, omit_defaults=True):
    """A user's passwd and group data in an auth/slurm token. The uid and gid are separate claims."""

    name: str | None = None
    gecos: str | None = None
    dir: str | None = None
    shell: str | None = None
    gids: list[_U32] = []
    groups: dict[str, _U32] = {}
    """Gids by group name, sent when nss_slurm needs the names."""


class Origin(msgspec.Struct, frozen=True):
    """The host of a joined cluster from which a request comes, and the sender's ids and chosen group there."""

    host: str
    uid: int
    gid: int
    group: str | None = None


class Identity(msgspec.Struct, frozen=True):
    """The authenticated sender of a frame."""

    uid: int
    gid: int
    token_identity: TokenIdentity | None = None
    """The user's passwd and group data on the host that issued the token, if the token includes it."""
    name: str | None = None
    """The user's login name, on a cluster that compares names (`flurm.util.user_names`)."""
    origin: Origin | None = None
    """Set if the sender's host has its own ids, which `uid` and `gid` are translated from."""

    @property
    def stated_uid(self) -> int:
        """The uid in the sender's credential, to which a reply is restricted."""
        return self.uid if self.origin is None else self.origin.uid


class FrameSigner(Protocol):
    """Interface for creating a frame's credential on behalf of this process or its user."""

    def auth_section(
        self, msg_type: int, body: Body, now_s: float, restrict_uid: int = ANY, version: int = 0
    ) -> AuthSection:
        """Return the auth section for a frame with this type and body, usable only by `restrict_uid`."""


class Signer(msgspec.Struct, frozen=True):
    """Creator of MUNGE credentials for a given uid and gid, using the cluster's key."""

    key: MungeKey
    uid: int
    gid: int
    ttl_s: int = DEFAULT_TTL_S
    realm: Realm = _NO_NAMES
    """The names that auth sections state."""

    def auth_section(
        self, msg_type: int, body: Body, now_s: float, restrict_uid: int = ANY, version: int = 0
    ) -> AuthSection:
        """Return a MUNGE auth section for a frame with this body. Only `restrict_uid` may decode it."""
        return sign(
            msg_type, body, self.key, self.uid, self.gid, now_s,
            restrict_uid=restrict_uid, ttl_s=self.ttl_s, realm=self.realm,
        )  # fmt: skip

    def seal(self, payload: bytes, now_s: float, restrict_uid: int = ANY) -> str:
        """Return a MUNGE credential string that carries `payload`."""
        return seal(
            self.key,
            payload,
            uid=self.uid,
            gid=self.gid,
            now_s=now_s,
            ttl_s=self.ttl_s,
            uid_restriction=restrict_uid,
        )


def sign(
    msg_type: int,
    body: Body,
    key: MungeKey,
    uid: int,
    gid: int,
    now_s: float,
    *,
    restrict_uid: int = ANY,
    ttl_s: int = DEFAULT_TTL_S,
    realm: Realm = _NO_NAMES,
) -> AuthSection:
    """Return a MUNGE auth section from `uid` that is bound to the body's hash. It suits all versions."""
    payload = _K12_PREFIX + body_digest(msg_type, body)
    names = realm.encode(key, uid, now_s, payload)
    token = seal(key, payload, uid=uid, gid=gid, now_s=now_s, ttl_s=ttl_s, uid_restriction=restrict_uid, realm=names)
    return AuthSection(AUTH_PLUGIN_MUNGE, token)


def authenticate(
    frame: Frame,
    key: MungeKey,
    now_s: float,
    replay_cache: ReplayCache | None = None,
    *,
    reader_uids: Collection[int] = (),
    reader_gid: int | None = None,
    allow_none: bool = False,
) -> Identity:
    """Verify a frame's MUNGE credential and return its sender. Raises a CredentialError subclass.

    A restricted credential must be for one of `reader_uids` and for `reader_gid`. Omit them only to examine recorded
    traffic; servers use `Authenticator`, which always passes both. `allow_none` accepts the unverified identity in
    auth/none frames.
    """
    auth = frame.auth
    if auth is None:
        raise NoCredential("the message has no authentication credential")
    if auth.plugin_id == AUTH_PLUGIN_NONE and allow_none:
        return Identity(auth.uid, auth.gid)
    if auth.plugin_id != AUTH_PLUGIN_MUNGE:
        raise UnsupportedPlugin(f"authentication plugin {auth.plugin_id} is not accepted")
    credential = unseal(key, auth.token, now_s=now_s, reader_gid=reader_gid)
    check_uid_restriction(credential.uid, credential.uid_restriction, reader_uids)
    check_body_hash(frame, credential.payload)
    if replay_cache is not None:
        replay_cache.check(credential, now_s)
    if not credential.realm:
        return Identity(credential.uid, credential.gid)
    realm = Realm.decode(key, credential)
    origin = Origin(realm.host, credential.uid, credential.gid, realm.group) if realm.host else None
    return Identity(credential.uid, credential.gid, name=realm.user, origin=origin)


def credential_id(frame: Frame) -> str:
    """Return a unique id of an authenticated frame's MUNGE credential, to detect repeats on any controller.

    Returns "" for other plugins, because equal requests made in the same second have the same token.
    """
    auth = frame.auth
    return get_credential_serial(auth.token) if auth is not None and auth.plugin_id == AUTH_PLUGIN_MUNGE else ""


def check_uid_restriction(sender_uid: int, restriction_uid: int, reader_uids: Collection[int]) -> None:
    """Raise RestrictedCredential if a credential is restricted to a uid outside `reader_uids`.

    An empty `reader_uids` allows any restriction.
    """
    if reader_uids and restriction_uid != ANY and restriction_uid not in reader_uids:
        raise RestrictedCredential(f"credential of uid {sender_uid} is restricted to uid {restriction_uid}")


def check_body_hash(frame: Frame, payload: bytes) -> None:
    """Verify a frame's body against the hash type and digest in `payload`. Raises BodyMismatch."""
    # HASH_NONE covers only the message type. It is allowed only in the 20.11 format, in which a 22.05 controller first
    # contacts nodes. Such bodies are never decoded.
    if not payload or (payload[0] == HASH_NONE and frame.version >= OLDEST):
        raise BodyMismatch("the credential contains no hash of the message body")
    if payload[0] == HASH_NONE:
        expected = frame.msg_type.to_bytes(2, _detect_byte_order(payload, frame.msg_type))
    elif payload[0] == HASH_K12:
        expected = body_digest(frame.msg_type, frame.body)
    elif payload[0] == HASH_SHA3:
        expected = hashlib.sha3_256(frame.body + frame.msg_type.to_bytes(2, "big")).digest()
    else:
        raise BodyMismatch(f"hash type {payload[0]} is not supported")
    if not hmac.compare_digest(payload[1:], expected):
        raise BodyMismatch("the hash in the credential does not match the message body")


def _detect_byte_order(payload: bytes, msg_type: int) -> Literal["big", "little"]:
    """Return the byte order of the message type in a HASH_NONE payload, which is the sender's native one."""
    return "little" if payload[1:] == msg_type.to_bytes(2, "little") else "big"
