"""auth/jwt: authentication by user tokens from `scontrol token` or an identity provider.

A token names its owner in the `sun` claim, or else in `username`, and expires at `exp`. The frame may also name a user
to act as; only SlurmUser and root may name someone else. A token does not cover the frame's body and is not a shared
secret, so replies carry an empty token, as in Slurm.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

import msgspec

from protocol.auth.munge import ANY, MalformedCredential, RestrictedCredential
from protocol.auth.tokens import TokenKey, sign_jwt, verify_jwt
from protocol.chunked_body import Body
from protocol.constants import AUTH_PLUGIN_JWT
from protocol.frame import AuthSection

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
    """Signer that attaches a user's JWT to frames, or an empty token to a daemon's replies."""

    token: str | None = None
    user_name: str | None = None

    def auth_section(
        self, msg_type: int, body: Body, now_s: float, restrict_uid: int = ANY, version: int = 0
    ) -> AuthSection:
        """Return an auth section with the token, regardless of the frame's content."""
        return AuthSection(AUTH_PLUGIN_JWT, self.token, self.user_name)


def make_user_token(
    key: TokenKey, user_name: str, now_s: float, lifespan_s: int = DEFAULT_LIFESPAN_S, ancestors: Sequence[TokenId] = ()
) -> str:
    """Return a JWT for `user_name` that is valid for `lifespan_s`, but no longer than any ancestor.

    `ancestors` identifies the chain of tokens through which this one was requested, oldest first.
    """
    expires_s = min([int(now_s) + lifespan_s, *(ancestor.expires_s for ancestor in ancestors)])
    claims: dict[str, Any] = {"exp": expires_s, "iat": int(now_s), "sun": user_name}
    if ancestors:
        claims[_ANCESTORS_CLAIM] = ancestors[:_MAX_ANCESTORS]
    return sign_jwt(key, claims)


def parse_token_lineage(claims: dict[str, Any], uid: int) -> list[TokenId]:
    """Return the IDs of the tokens through which a verified JWT was obtained, followed by its own.

    The oldest comes first. `uid` is the JWT's owner. Raises MalformedCredential.
    """
    try:
        return [
            *msgspec.convert(claims.get(_ANCESTORS_CLAIM, []), list[TokenId]),
            TokenId(uid, *token_times(claims)),
        ]
    except (msgspec.ValidationError, ValueError, TypeError, OverflowError) as error:
        raise MalformedCredential(f"the token has an invalid iat or {_ANCESTORS_CLAIM} claim") from error


def token_times(claims: dict[str, Any]) -> tuple[int, int]:
    """Return the issue time (0 if there is none) and expiry time, which identify a token among those of its user."""
    return int(claims.get("iat") or 0), int(claims["exp"])


def verify_user_token(key: TokenKey, text: str | None, now_s: float) -> str:
    """Verify a user's JWT and return its user name. Raises a CredentialError subclass."""
    return get_claimed_user_name(verify_jwt(key, text, now_s))


def get_claimed_user_name(claims: dict[str, Any], user_claim: str | None = None) -> str:
    """Return the user name in the first of the claims `sun`, `username` and `user_claim` that exists.

    Raises MalformedCredential.
    """
    claim_names = ["sun", "username", *filter(None, [user_claim])]
    user_name = next((claims[claim] for claim in claim_names if claim in claims), None)
    if not isinstance(user_name, str) or not 0 < len(user_name) <= MAX_USER_NAME:
        raise MalformedCredential(f"the token has no user name claim ({', '.join(claim_names)})")
    return user_name


def resolve_effective_user_name(auth: AuthSection, holder: str, *, privileged: bool) -> str:
    """Return the user that a JWT frame acts as: the user it names, or else the token's holder.

    Raises RestrictedCredential if an unprivileged holder names another user.
    """
    claimed = auth.user_name
    if not claimed or claimed == holder:
        return holder
    if not privileged:
        raise RestrictedCredential(f"the token of {holder} does not permit acting as user {claimed[:MAX_USER_NAME]!r}")
    return claimed
