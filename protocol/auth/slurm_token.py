"""auth/slurm, Slurm's replacement for MUNGE (since 23.11). Every credential is a JWT signed with slurm.key.

The common claims are:

- `iat`, `exp`: issue and expiry time.
- `ver`: the issuer's protocol version.
- `context`: the token's purpose (see below).
- `cluster`, `host`: where it was issued.
- `uid`, `gid`: the issuing user, or the job's user in "launch" and "sbcast" tokens.
- `ruid`: the only uid that may use the token, or ANY.
- `payload`: base64 of the equivalent MUNGE payload (body hash, launch credential body or node addresses).

The context "auth" marks a frame from a process that can read the key, and "sack" one that a local daemon (sackd, slurmd
or slurmctld) signed for a user. "launch", "sbcast" and "net" mark the credentials of those names.

Launch and sbcast tokens also carry the user's identity in `id`, as does a user's own token with
AuthInfo=use_client_ids. An sbcast token has `sbcast` instead of a payload. A net token has `netcred` and `net` (see
`net_claims`).
"""

import base64
import binascii
from collections.abc import Collection
from typing import Annotated, Any

import msgspec

from protocol.auth.identity import TokenIdentity, check_uid_restriction
from protocol.auth.k12 import body_digest
from protocol.auth.munge import ANY, MalformedCredential, RestrictedCredential
from protocol.auth.net_claims import LegacyNetClaim, NetClaim
from protocol.auth.tokens import TokenKey, read_unverified_payload, sign_jwt, verify_jwt
from protocol.chunked_body import Body
from protocol.constants import AUTH_PLUGIN_SLURM, HASH_K12
from protocol.frame import AuthSection
from protocol.versions import NEWEST

__all__ = [
    "AUTH_CONTEXTS",
    "MAX_AUTH_TOKEN",
    "MAX_LAUNCH_TOKEN",
    "TOKEN_TTL_S",
    "Claims",
    "SbcastClaims",
    "TokenIdentity",
    "TokenSigner",
    "make_token",
    "parse_unverified_claims",
    "verify_slurm_token",
]

TOKEN_TTL_S = 60
"""How long a token is valid."""
MAX_AUTH_TOKEN = 256 << 10
"""Maximum length of a frame's token, which is enough for several thousand group names."""
MAX_LAUNCH_TOKEN = 16 << 20
AUTH_CONTEXTS = frozenset(("auth", "sack"))
"""Contexts of tokens that a frame may carry."""

_U16 = Annotated[int, msgspec.Meta(ge=0, le=0xFFFF)]
_U32 = Annotated[int, msgspec.Meta(ge=0, le=0xFFFFFFFF)]


class SbcastClaims(msgspec.Struct, frozen=True, omit_defaults=True):
    """The job, step and nodes that an sbcast token covers. `sluid` is the formatted SLUID (since 25.11)."""

    nodes: str
    job_id: _U32
    step_id: _U32
    het_job_id: _U32
    sluid: str | None = None


class Claims(msgspec.Struct, frozen=True, omit_defaults=True):
    """The claims of an auth/slurm token. Fields with defaults are optional."""

    context: str
    cluster: str
    host: str
    uid: _U32
    gid: _U32
    ruid: _U32
    ver: _U16
    iat: int
    exp: int
    payload: str | None = None
    id: TokenIdentity | None = None
    sbcast: SbcastClaims | None = None
    netcred: NetClaim | None = None
    net: LegacyNetClaim | None = None

    @property
    def payload_bytes(self) -> bytes:
        """The base64-decoded payload. Raises MalformedCredential."""
        try:
            return base64.b64decode(self.payload or "", validate=True)
        except binascii.Error as error:
            raise MalformedCredential(f"the token's payload is not valid base64: {error}") from error


class TokenSigner(msgspec.Struct, frozen=True):
    """Creator of auth/slurm tokens for a given user, cluster and host, using the cluster's key."""

    key: TokenKey
    uid: int
    gid: int
    cluster: str
    host: str
    ttl_s: int = TOKEN_TTL_S

    def auth_section(
        self, msg_type: int, body: Body, now_s: float, restrict_uid: int = ANY, version: int = NEWEST
    ) -> AuthSection:
        """Return an auth/slurm auth section for a frame with this body. Only `restrict_uid` may use it."""
        payload = bytes((HASH_K12,)) + body_digest(msg_type, body)
        return AuthSection(
            AUTH_PLUGIN_SLURM, self.issue_token("auth", payload, version, now_s, restrict_uid=restrict_uid)
        )

    def issue_token(
        self,
        context: str,
        payload: bytes | None,
        version: int,
        now_s: float,
        *,
        restrict_uid: int = ANY,
        **extra_claims: Any,
    ) -> str:
        """Create a signed auth/slurm token with this signer's identity.

        `context` is its purpose: "auth", "sack", "launch", "sbcast" or "net". `extra_claims` adds or overrides claims,
        such as a job user's `uid` and `gid`, `id` or `sbcast`.
        """
        issued_s = int(now_s)
        claims = {
            "context": context, "cluster": self.cluster, "host": self.host, "uid": self.uid, "gid": self.gid,
            "ruid": restrict_uid, "ver": int(version), "iat": issued_s, "exp": issued_s + self.ttl_s,
            "payload": None if payload is None else base64.b64encode(payload).decode(),
        }  # fmt: skip
        return make_token(self.key, Claims(**{**claims, **extra_claims}))


def make_token(key: TokenKey, claims: Claims) -> str:
    """Sign `claims` and return a token that is byte-identical to Slurm's."""
    return sign_jwt(key, msgspec.to_builtins(claims, order="sorted"))


def parse_unverified_claims(text: str) -> Claims:
    """Parse the claims of an auth/slurm token that was verified elsewhere. Raises MalformedCredential."""
    return _convert_claims(read_unverified_payload(text))


def verify_slurm_token(
    key: TokenKey,
    text: str | None,
    now_s: float,
    *,
    contexts: Collection[str],
    reader_uids: Collection[int] = (),
    limit: int = MAX_AUTH_TOKEN,
) -> Claims:
    """Verify an auth/slurm token's signature, expiry, context and uid restriction, and return its claims.

    An empty `reader_uids` skips the restriction check. Raises a CredentialError subclass.
    """
    claims = _convert_claims(verify_jwt(key, text, now_s, limit=limit))
    if claims.context not in contexts:
        raise RestrictedCredential(
            f"the token has context {claims.context!r}, expected {' or '.join(sorted(contexts))}"
        )
    check_uid_restriction(claims.uid, claims.ruid, reader_uids)
    return claims


def _convert_claims(raw_claims: object) -> Claims:
    """Validate decoded JSON and convert it to `Claims`. Raises MalformedCredential."""
    try:
        return msgspec.convert(raw_claims, Claims)
    except msgspec.ValidationError as error:
        raise MalformedCredential(f"the token has invalid claims: {error}") from error
