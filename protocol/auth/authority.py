"""Which credentials a daemon accepts, whose they are, and what its own are made with: one object per daemon.

A cluster has one main plugin (munge, slurm or none) and may take tokens of users (jwt) beside it. A frame says by its
plugin id which it was made with; anything but the configured ones is refused. auth/none proves nothing, so its frames
count only where they come from this host.

A reply that must be signed is signed with the plugin of its request: `signer_for`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from ipaddress import ip_address
from typing import Any

import msgspec

from protocol.auth.identity import (
    FrameSigner,
    Identity,
    NoCredential,
    Signer,
    UnsupportedPlugin,
    authenticate,
    check_body,
)
from protocol.auth.jwt import MAX_USER_NAME, JwtSigner, TokenId, claimed_user, lineage, user_in
from protocol.auth.munge import ANY, CredentialError, ExpiredCredential, MungeKey, RestrictedCredential
from protocol.auth.provider import ALGORITHM, ProviderKeys
from protocol.auth.replays import ReplayCache
from protocol.auth.slurm_token import AUTH_CONTEXTS, TokenSigner, check_token, claims_in
from protocol.auth.tokens import TokenKey, header_of, open_token
from protocol.constants import AUTH_PLUGIN_JWT, AUTH_PLUGIN_MUNGE, AUTH_PLUGIN_NONE, AUTH_PLUGIN_SLURM
from protocol.frame import AuthSection, Frame

__all__ = ["AccessDenied", "Authority", "NoneSigner", "UnknownUser", "UserIds", "identified"]

UserIds = Callable[[str], tuple[int, int] | None]
"""uid and gid of a login name, None where there is none."""


class UnknownUser(CredentialError):
    """The token names a user whom this host does not know."""


class AccessDenied(CredentialError):
    """The credential is valid, but this daemon does not serve its user."""


class NoneSigner(msgspec.Struct, frozen=True):
    """auth/none and cred/none: says who it is, proves nothing."""

    uid: int
    gid: int
    host: str

    def auth_section(
        self, msg_type: int, body: bytes, now_s: float, restrict_uid: int = ANY, version: int = 0
    ) -> AuthSection:
        """The same auth section for every frame."""
        return AuthSection(AUTH_PLUGIN_NONE, uid=self.uid, gid=self.gid, hostname=self.host)

    def seal(self, payload: bytes, now_s: float, restrict_uid: int = ANY) -> str:
        """What stands in a signature's place. slurmd 22.05 takes no other words."""
        return "fake signature"


class Authority:
    """Decides who sent a frame. `signer` makes this daemon's own credentials and thereby names the main plugin.

    `launch_signer` makes launch credentials; a cluster with auth/slurm may have them as tokens or signed by MUNGE.
    `jwt_key` or a `provider` is there where tokens of users are taken too, which may name them in `user_claim`;
    `user_ids` looks the names up, and holders whose uid is in `privileged_uids` may speak for others. A credential
    that is restricted to a reader must be for the signer's uid or one of `reader_uids`. Root is no exception: a user
    could otherwise replay to a root daemon any message that was signed for that user.
    """

    def __init__(
        self,
        signer: Signer | TokenSigner | NoneSigner,
        *,
        launch_signer: Signer | TokenSigner | NoneSigner | None = None,
        reader_uids: Collection[int] = (),
        jwt_key: TokenKey | None = None,
        provider: ProviderKeys | None = None,
        user_claim: str | None = None,
        user_ids: UserIds = lambda name: None,
        privileged_uids: frozenset[int] = frozenset((0,)),
        privileged_only: bool = False,
        replay_cache: ReplayCache | None = None,
    ) -> None:
        self.signer = signer
        self.launch_signer = launch_signer
        self.jwt_key = jwt_key
        self.provider = provider
        self._user_claim = user_claim
        self.reader_uids = frozenset((signer.uid, *reader_uids))
        self._user_ids = user_ids
        self._privileged_uids = privileged_uids
        self._privileged_only = privileged_only
        self._replays = replay_cache
        self.is_revoked: Callable[[TokenId], bool] = lambda token: False
        """Whether a logout has ended a token. Only a controller knows, and replaces this function."""

    @property
    def launch_key(self) -> MungeKey | TokenKey | None:
        """What launch credentials are checked with; None where nobody signs them."""
        return self.launch_signer.key if isinstance(self.launch_signer, Signer | TokenSigner) else None

    @property
    def believes_launches(self) -> bool:
        """Whether launch credentials count unchecked: only where everybody is believed anyway."""
        return isinstance(self.signer, NoneSigner) and isinstance(self.launch_signer, NoneSigner)

    def is_privileged(self, uid: int) -> bool:
        """Whether this user may speak, and have tokens made, for others."""
        return uid in self._privileged_uids

    def serves(self, uid: int) -> bool:
        """Return whether this daemon serves a user. With `privileged_only`, it serves only privileged users."""
        return not self._privileged_only or self.is_privileged(uid)

    def admit(self, identity: Identity) -> Identity:
        """Return the identity if this daemon serves its user. Raises AccessDenied."""
        if not self.serves(identity.uid):
            raise AccessDenied(f"this cluster serves only its owner (owner_only), not uid {identity.uid}")
        return identity

    def identify(self, frame: Frame, now_s: float, peer: str = "") -> Identity:
        """Whom a frame from the address `peer` comes from. Raises the subclass of CredentialError that says what is
        wrong."""
        return self.admit(self._sender(frame, now_s, peer))

    def _sender(self, frame: Frame, now_s: float, peer: str) -> Identity:
        auth = frame.auth
        if auth is None:
            raise NoCredential("the message has no authentication credential")
        plugin = auth.plugin_id
        if plugin == AUTH_PLUGIN_JWT and (self.jwt_key or self.provider):
            return self._holder(auth, now_s)
        signer = self.signer
        if plugin == AUTH_PLUGIN_MUNGE and isinstance(signer, Signer):
            return authenticate(
                frame, signer.key, now_s, self._replays, reader_uids=self.reader_uids, reader_gid=signer.gid
            )
        if plugin == AUTH_PLUGIN_SLURM and isinstance(signer, TokenSigner):
            return self._bearer(frame, auth, signer.key, now_s)
        if plugin == AUTH_PLUGIN_NONE and isinstance(signer, NoneSigner):
            return _neighbour(auth, peer)
        raise UnsupportedPlugin(f"authentication plugin {auth.plugin_id} is not accepted by this cluster")

    def signer_for(self, request: Frame) -> FrameSigner:
        """What the reply to a request is signed with, where it is signed at all."""
        if request.auth is not None and request.auth.plugin_id == AUTH_PLUGIN_JWT:
            return JwtSigner()
        return self.signer

    def holder_of(self, token: str, now_s: float) -> Identity:
        """Whom a user's token was made for. Raises the subclass of CredentialError that says what is wrong."""
        return self._verify_token(token, now_s)[1]

    def lineage_of(self, token: str, now_s: float) -> list[TokenId]:
        """Return the ancestors for a new token that is requested with this one. Raises CredentialError."""
        return self._verify_token(token, now_s)[2]

    def _verify_token(self, token: str, now_s: float) -> tuple[str, Identity, list[TokenId]]:
        claims = self.claims_of(token, now_s)
        name = user_in(claims, self._user_claim)
        holder = self._known(name)
        tokens = lineage(claims, holder.uid)
        if any(map(self.is_revoked, tokens)):
            raise ExpiredCredential("this token was revoked by a logout")
        return name, holder, tokens

    def claims_of(self, token: str, now_s: float) -> dict[str, Any]:
        """What a user's token says, if it is genuine and valid now. Raises CredentialError."""
        if self.provider is not None and header_of(token).get("alg") == ALGORITHM:
            return self.provider.open(token, now_s)
        if self.jwt_key is not None:
            return open_token(self.jwt_key, token, now_s)
        if self.provider is not None:
            raise UnsupportedPlugin(
                f"this cluster accepts only tokens from its identity provider ({ALGORITHM}) because "
                "no jwt_key is configured"
            )
        raise UnsupportedPlugin(
            "token authentication is disabled on this cluster; its slurm.conf needs AuthAltTypes=auth/jwt"
        )

    def speaker(self, holder: Identity, named: str | None) -> Identity:
        """Whom somebody speaks for who names a user: himself, or anybody if he is privileged. Raises
        CredentialError."""
        if not named:
            return holder
        if self.is_privileged(holder.uid):
            return self._known(named)
        if (self._user_ids(named) or (None,))[0] != holder.uid:
            raise RestrictedCredential(f"only root and SlurmUser may act as user {named[:MAX_USER_NAME]!r}")
        return holder

    def _bearer(self, frame: Frame, auth: AuthSection, key: TokenKey, now_s: float) -> Identity:
        claims = check_token(key, auth.token, now_s, contexts=AUTH_CONTEXTS, reader_uids=self.reader_uids)
        check_body(frame, claims.data)
        return Identity(claims.uid, claims.gid, claims.id)

    def _holder(self, auth: AuthSection, now_s: float) -> Identity:
        holder, ids, _ = self._verify_token(auth.token or "", now_s)
        user = claimed_user(auth, holder, privileged=self.is_privileged(ids.uid))
        return ids if user == holder else self._known(user)

    def _known(self, name: str) -> Identity:
        ids = self._user_ids(name)
        if ids is None:
            raise UnknownUser(f"the token's user {name!r} does not exist on this host")
        return Identity(*ids)


def identified(frame: Frame, uid: int, gid: int) -> Identity:
    """The sender of a frame that another controller has identified by these numbers."""
    auth = frame.auth
    if auth is None or auth.plugin_id != AUTH_PLUGIN_SLURM or not auth.token:
        return Identity(uid, gid)
    claims = claims_in(auth.token)
    return Identity(uid, gid, claims.id if claims.uid == uid else None)


def _neighbour(auth: AuthSection, peer: str) -> Identity:
    try:
        address = ip_address(peer.partition("%")[0])
        local = (getattr(address, "ipv4_mapped", None) or address).is_loopback
    except ValueError:
        local = False
    if not local:
        raise UnsupportedPlugin(f"auth/none is accepted only from the local host, not from {peer or 'an unknown peer'}")
    return Identity(auth.uid, auth.gid)
