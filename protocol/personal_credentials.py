"""The requests that manage personal credentials, with which users outside the cluster reach its gateways.

The client chooses each secret, and the cluster stores only its digest, so no secret is in these requests, the Raft log
or a backup.
"""

import hashlib
from typing import Annotated

import msgspec

from protocol.request import Request

CODE_LIFETIME_S = 600
ID_LENGTH = 12
"""A credential's ID is the beginning of its digest."""

Digest = Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{64}\Z")]
Label = Annotated[str, msgspec.Meta(pattern=r"\A[ -~]{0,64}\Z")]
UserName = Annotated[str, msgspec.Meta(pattern=r"\A[^\x00-\x1f]{1,256}\Z")]


def digest_of(secret: str) -> str:
    """Return the digest of a code or credential. Both are random and long, so a slow hash would add nothing."""
    return hashlib.sha256(secret.encode(errors="replace")).hexdigest()


class IssueRequest(msgspec.Struct, Request[None], forbid_unknown_fields=True):
    """A request to accept a one-time code. Only root and SlurmUser may name another `user`."""

    digest: Digest
    user: UserName | None = None


class RedeemRequest(msgspec.Struct, Request[None], forbid_unknown_fields=True):
    """A controller's request to replace a code, whose secret it has seen, with a credential."""

    code_digest: Digest
    digest: Digest
    label: Label


class RevokeRequest(msgspec.Struct, Request[None], tag="revoke", forbid_unknown_fields=True):
    """A request to revoke credentials or codes by ID. Only an administrator may revoke another user's."""

    ids: Annotated[list[Label], msgspec.Meta(min_length=1, max_length=1000)]


class CredentialInfo(msgspec.Struct):
    """A credential, or a code that has not been used yet."""

    id: str
    user: str
    label: str
    created_s: int
    expires_s: int
    is_code: bool


class ListRequest(msgspec.Struct, Request[list[CredentialInfo]], tag="list", forbid_unknown_fields=True):
    """A request for a list of `CredentialInfo`. Only an administrator may name another `user`, or `everyone`."""

    user: UserName | None = None
    everyone: bool = False


ManageRequest = ListRequest | RevokeRequest
