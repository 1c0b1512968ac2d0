"""auth/jwt: users who hold a token of the controller's (`scontrol token`) or of a provider's, and no host's credential.

A token says in `sun`, or in `username` where it has no `sun`, who its holder is, and ends at `exp`. The frame may name
another user beside it: SlurmUser and root may speak for anyone, everybody else only for himself. The token does not
cover the frame's body and it is no secret between two parties: who answers such a request signs with an empty token, as
Slurm's daemons do.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import msgspec

from protocol.auth.munge import ANY, MalformedCredential, RestrictedCredential
from protocol.auth.tokens import TokenKey, open_token, seal_token
from protocol.constants import AUTH_PLUGIN_JWT
from protocol.frame import AuthSection
from protocol.logout import Logout

__all__ = [
    "DEFAULT_LIFESPAN_S",
    "MAX_USER_NAME",
    "JwtSigner",
    "TokenId",
    "claimed_user",
    "lineage",
    "make_user_token",
    "token_user",
    "user_in",
]

DEFAULT_LIFESPAN_S = 1800
MAX_USER_NAME = 256
_ANCESTORS_CLAIM = "flurm_ancestors"
_MAX_ANCESTORS = 8
"""A token lists only its oldest ancestors, so that a long chain of tokens cannot push out the original login."""


class TokenId(NamedTuple):
    """The values by which a logout identifies a token."""

    uid: int
    issued_s: int
    expires_s: int


class JwtSigner(msgspec.Struct, frozen=True):
    """Signs with a user's token, or (a daemon's replies) with none."""

    token: str | None = None
    user_name: str | None = None

    def auth_section(
        self, msg_type: int, body: bytes, now_s: float, restrict_uid: int = ANY, version: int = 0
    ) -> AuthSection:
        """The auth section of any frame: the token is the same for all."""
        return AuthSection(AUTH_PLUGIN_JWT, self.token, self.user_name)


def make_user_token(
    key: TokenKey, user_name: str, now_s: float, lifespan_s: int = DEFAULT_LIFESPAN_S, ancestors: Sequence[TokenId] = ()
) -> str:
    """Return a token for `user_name` that is valid for `lifespan_s`, but no longer than any of its `ancestors`."""
    expires_s = min([int(now_s) + lifespan_s, *(each.expires_s for each in ancestors)])
    claims: dict[str, Any] = {"exp": expires_s, "iat": int(now_s), "sun": user_name}
    if ancestors:
        claims[_ANCESTORS_CLAIM] = ancestors[:_MAX_ANCESTORS]
    return seal_token(key, claims)


def lineage(claims: dict[str, Any], uid: int) -> list[TokenId]:
    """Return a verified token's ancestors, oldest first, and then the token itself. Raises MalformedCredential."""
    try:
        return [*msgspec.convert(claims.get(_ANCESTORS_CLAIM, []), list[TokenId]), TokenId(uid, *Logout.of(claims))]
    except (msgspec.ValidationError, ValueError, TypeError, OverflowError) as error:
        raise MalformedCredential(f"the token has an invalid iat or {_ANCESTORS_CLAIM} claim") from error


def token_user(key: TokenKey, text: str | None, now_s: float) -> str:
    """Whom a token was made for. Raises the subclass of CredentialError that says what is wrong."""
    return user_in(open_token(key, text, now_s))


def user_in(claims: dict[str, Any], user_claim: str | None = None) -> str:
    """Whom the claims of a token name, with the site's own claim as the last resort. Raises MalformedCredential."""
    names = ["sun", "username", *filter(None, [user_claim])]
    user_name = next((claims[each] for each in names if each in claims), None)
    if not isinstance(user_name, str) or not 0 < len(user_name) <= MAX_USER_NAME:
        raise MalformedCredential(f"the token has no user name claim ({', '.join(names)})")
    return user_name


def claimed_user(auth: AuthSection, holder: str, *, privileged: bool) -> str:
    """Whom a frame is from: the token's holder, or the user that a privileged holder speaks for.

    Raises RestrictedCredential where the holder is not privileged and names somebody else.
    """
    claimed = auth.user_name
    if not claimed or claimed == holder:
        return holder
    if not privileged:
        raise RestrictedCredential(f"the token of {holder} does not permit acting as user {claimed[:MAX_USER_NAME]!r}")
    return claimed
