"""A daemon's authentication policy: the credentials that it accepts and creates.

A cluster has one primary plugin (munge, slurm or none) and may also accept user tokens (jwt). Each frame carries its
plugin's id, and plugins that are not configured are rejected. auth/none proves nothing, so it is accepted only from the
local host. A signed reply uses the plugin of its request.
"""

import socket
from collections.abc import Callable, Collection
from ipaddress import ip_address
from typing import Any

import msgspec

from flurm.util.user_names import describe_conflict, is_ordinary_uid, is_same_user
from protocol.auth.identity import (
    FrameSigner,
    Identity,
    NoCredential,
    Origin,
    Signer,
    UnsupportedPlugin,
    UserNameLookup,
    authenticate,
    check_body_hash,
)
from protocol.auth.jwks import ALGORITHM, ProviderKeys
from protocol.auth.jwt import (
    MAX_USER_NAME,
    JwtSigner,
    TokenId,
    get_claimed_user_name,
    parse_token_lineage,
    resolve_effective_user_name,
)
from protocol.auth.munge import (
    ANY,
    CredentialError,
    ExpiredCredential,
    MungeKey,
    RestrictedCredential,
    inspect_credential,
)
from protocol.auth.realm import LocalHost, Realm
from protocol.auth.replay_cache import ReplayCache
from protocol.auth.slurm_token import AUTH_CONTEXTS, TokenSigner, parse_unverified_claims, verify_slurm_token
from protocol.auth.tokens import TokenKey, read_unverified_header, verify_jwt
from protocol.chunked_body import Body
from protocol.constants import AUTH_PLUGIN_JWT, AUTH_PLUGIN_MUNGE, AUTH_PLUGIN_NONE, AUTH_PLUGIN_SLURM
from protocol.frame import AuthSection, Frame

UserIdLookup = Callable[[str], tuple[int, int] | None]
"""Function that returns (uid, gid) for a user name, or None if the user is unknown."""


class UnknownUser(CredentialError):
    """The token names a user who does not exist on this host."""


class AccessDenied(CredentialError):
    """The credential is valid, but this daemon does not serve its user."""


class UserNameConflict(AccessDenied):
    """The credential's user has no valid account here. The message says why, and is meant for the sender."""


class NoneSigner(msgspec.Struct, frozen=True):
    """Signer for auth/none and cred/none, which states an identity without proving it."""

    uid: int
    gid: int
    host: str

    def auth_section(
        self, msg_type: int, body: Body, now_s: float, restrict_uid: int = ANY, version: int = 0
    ) -> AuthSection:
        """Return an unsigned auth section with this signer's uid, gid and host, regardless of the frame."""
        return AuthSection(AUTH_PLUGIN_NONE, uid=self.uid, gid=self.gid, hostname=self.host)

    def seal(self, payload: bytes, now_s: float, restrict_uid: int = ANY) -> str:
        """Return the placeholder signature of cred/none. slurmd 22.05 accepts only this exact text."""
        return "fake signature"


class Authenticator:
    """A daemon's verifier of incoming credentials, together with the signers for its own.

    `signer` creates the daemon's credentials, and its type selects the primary plugin. `launch_signer` creates launch
    credentials, which may be tokens or MUNGE-signed under auth/slurm.

    User tokens are accepted if `jwt_key` or `provider` is set. `user_claim` is an additional claim that may hold the
    user name, and `user_ids` resolves names. Users in `privileged_uids` may act as other users.

    A credential that is restricted to a reader must be for the signer's uid or one of `reader_uids`. Root is no
    exception: a user could otherwise replay to a root daemon any message that was signed for that user.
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
        user_ids: UserIdLookup = lambda name: None,
        user_names: UserNameLookup | None = None,
        privileged_uids: frozenset[int] = frozenset((0,)),
        privileged_only: bool = False,
        replay_cache: ReplayCache | None = None,
    ) -> None:
        """Configure which credentials a daemon accepts and how it signs its own.

        `signer` signs messages, and its type selects the primary auth plugin. `launch_signer` signs launch credentials.
        A credential that is restricted to a reader must be for the signer's uid or one of `reader_uids`. `replay_cache`
        rejects reused MUNGE credentials.

        User tokens are verified with `jwt_key` or the identity `provider`'s public keys. `user_claim` is an additional
        claim that may hold the user name, which `user_ids` resolves to (uid, gid). Users in `privileged_uids` may act
        as others; with `privileged_only`, nobody else is served. With `user_names`, neither is a user whose uid
        has another name here.
        """
        self.signer = signer
        self.launch_signer = launch_signer
        self.jwt_key = jwt_key
        self.provider = provider
        self._user_claim = user_claim
        self.reader_uids = frozenset((signer.uid, *reader_uids))
        self._lookup_user_ids = user_ids
        self._user_names = user_names
        self._privileged_uids = privileged_uids
        self._privileged_only = privileged_only
        self._replay_cache = replay_cache
        self.is_revoked: Callable[[TokenId], bool] = lambda token: False
        """Returns whether a logout has revoked a token. Only a controller has this data and replaces the default."""
        self.privileged_user_name: UserNameLookup = lambda uid: None
        """Returns the operator or coordinator to whom accounting assigns a uid. Only a controller has this data too."""
        self.host: LocalHost | None = None
        """This host, if its cluster translates users by name. The daemon then also replaces the next defaults."""
        self.translate: Callable[[Identity], Identity] = lambda sender: sender
        """Returns the sender of a MUNGE credential with the ids that this daemon uses. Raises UserNameConflict."""
        self.locate: Callable[[Identity, str], Identity] = lambda holder, peer: holder
        """Returns the holder of a token with the origin of the address from which it came, if that is a known host."""
        self.check_user: Callable[[int], None] = lambda uid: None
        """Raises UserNameConflict for a user who was removed from the cluster."""

    @property
    def launch_key(self) -> MungeKey | TokenKey | None:
        """The key that verifies launch credentials, or None if they are not signed."""
        return self.launch_signer.key if isinstance(self.launch_signer, Signer | TokenSigner) else None

    @property
    def trusts_unsigned_launches(self) -> bool:
        """Whether launch credentials are accepted unverified, which requires auth/none and cred/none."""
        return isinstance(self.signer, NoneSigner) and isinstance(self.launch_signer, NoneSigner)

    def is_privileged(self, uid: int) -> bool:
        """Return whether this user may act as other users and request tokens for them."""
        return uid in self._privileged_uids

    def is_user_allowed(self, uid: int) -> bool:
        """Return whether this daemon serves a user. With `privileged_only`, it serves only privileged users."""
        return not self._privileged_only or self.is_privileged(uid)

    def check_access(self, identity: Identity) -> Identity:
        """Return the identity, with its name, if this daemon serves its user. Raises AccessDenied."""
        if not self.is_user_allowed(identity.uid):
            raise AccessDenied(f"this cluster serves only its owner (owner_only), not uid {identity.uid}")
        return self.check_user_name(identity)

    def check_user_name(self, identity: Identity) -> Identity:
        """Return the identity with its name, unless its uid is someone else's here. Raises UserNameConflict."""
        uid = identity.uid
        if self._user_names is None or uid == 0:  # Root is root on every host.
            return identity if identity.name is None else msgspec.structs.replace(identity, name=None)
        self.check_user(uid)
        local_name = self._user_names(uid)
        name = identity.name or local_name
        if not is_same_user(name, local_name):
            raise UserNameConflict(describe_conflict(uid, name, local_name, f"on {socket.gethostname()}"))
        if not is_same_user(name, privileged_name := self.privileged_user_name(uid)):
            raise UserNameConflict(describe_conflict(uid, name, privileged_name, "in accounting"))
        return identity if identity.name == name else msgspec.structs.replace(identity, name=name)

    def user_name(self, uid: int) -> str | None:
        """Return this host's name for a uid, or None if it has none or the cluster does not compare names."""
        return self._user_names(uid) if self._user_names and uid else None

    def signer_as(self, identity: Identity) -> Signer | TokenSigner | NoneSigner:
        """Return a signer for requests that this daemon makes to another one on behalf of a user."""
        signer = msgspec.structs.replace(self.signer, uid=identity.uid, gid=identity.gid)
        return (
            msgspec.structs.replace(signer, realm=Realm(user=identity.name)) if isinstance(signer, Signer) else signer
        )

    def signer_for(self, reader_uid: int) -> Signer | TokenSigner | NoneSigner:
        """Return the signer for a message to a user's program, such as srun, on a host that may have other uids."""
        signer = self.signer
        if self.host is None or not (is_ordinary_uid(reader_uid) and isinstance(signer, Signer)):
            return signer
        return msgspec.structs.replace(signer, realm=Realm(reader=self.user_name(reader_uid)))

    def identify_local(self, uid: int, gid: int) -> Identity:
        """Return the user of a process on this host, whose ids the kernel has reported. Raises UserNameConflict."""
        if (host := self.host) is None:
            return Identity(uid, gid)
        origin = Origin(host.name, uid, gid, host.secondary_group(uid, gid))
        return self.translate(Identity(uid, gid, name=host.user_name(uid), origin=origin))

    def identify(self, frame: Frame, now_s: float, peer: str = "") -> Identity:
        """Authenticate a frame received from address `peer` and return its sender.

        Raises a CredentialError subclass if the credential is invalid or the user is not allowed.
        """
        return self.check_access(self._authenticate(frame, now_s, peer))

    def _authenticate(self, frame: Frame, now_s: float, peer: str) -> Identity:
        """Verify a frame's credential with the plugin that it names, and return the sender."""
        auth = frame.auth
        if auth is None:
            raise NoCredential("the message has no authentication credential")
        plugin = auth.plugin_id
        if plugin == AUTH_PLUGIN_JWT and (self.jwt_key or self.provider):
            return self.locate(self._authenticate_jwt(auth, now_s), peer)
        signer = self.signer
        if plugin == AUTH_PLUGIN_MUNGE and isinstance(signer, Signer):
            sender = authenticate(
                frame, signer.key, now_s, self._replay_cache, reader_uids=self.reader_uids, reader_gid=signer.gid
            )
            return self.translate(sender)
        if plugin == AUTH_PLUGIN_SLURM and isinstance(signer, TokenSigner):
            return self._authenticate_slurm_token(frame, auth, signer.key, now_s)
        if plugin == AUTH_PLUGIN_NONE and isinstance(signer, NoneSigner):
            return _authenticate_loopback(auth, peer)
        raise UnsupportedPlugin(f"authentication plugin {auth.plugin_id} is not accepted by this cluster")

    def is_key_still_accepted(self, frame: Frame) -> bool:
        """Return False if the MUNGE key that authenticated a frame has been replaced since."""
        if isinstance(self.signer, Signer) and frame.auth is not None and frame.auth.plugin_id == AUTH_PLUGIN_MUNGE:
            try:
                inspect_credential(self.signer.key, frame.auth.token)
            except CredentialError:
                return False
        return True

    def reply_signer(self, request: Frame) -> FrameSigner:
        """Return the signer for the reply to `request`, matching the request's auth plugin."""
        if request.auth is not None and request.auth.plugin_id == AUTH_PLUGIN_JWT:
            return JwtSigner()
        return self.signer

    def authenticate_token(self, token: str, now_s: float) -> Identity:
        """Verify a user's JWT and return the identity of its owner. Raises CredentialError."""
        return self._verify_token(token, now_s)[1]

    def get_token_lineage(self, token: str, now_s: float) -> list[TokenId]:
        """Return the IDs of the tokens through which this JWT was obtained, oldest first, then its own.

        A new token that is requested with this one lists them, so that their logout revokes it too. Raises
        CredentialError.
        """
        return self._verify_token(token, now_s)[2]

    def _verify_token(self, token: str, now_s: float) -> tuple[str, Identity, list[TokenId]]:
        """Verify a user's JWT and check for revocation. Return (user name, identity, token IDs).

        The IDs are those of the tokens through which it was obtained, followed by its own. None of them may be revoked.
        """
        claims = self.verify_claims(token, now_s)
        name = get_claimed_user_name(claims, self._user_claim)
        holder = self._lookup_user(name)
        tokens = parse_token_lineage(claims, holder.uid)
        if any(map(self.is_revoked, tokens)):
            raise ExpiredCredential("this token was revoked by a logout")
        return name, holder, tokens

    def verify_claims(self, token: str, now_s: float) -> dict[str, Any]:
        """Verify a user JWT's signature and validity period, and return its claims. Raises CredentialError."""
        if self.provider is not None and read_unverified_header(token).get("alg") == ALGORITHM:
            return self.provider.verify(token, now_s)
        if self.jwt_key is not None:
            return verify_jwt(self.jwt_key, token, now_s)
        if self.provider is not None:
            raise UnsupportedPlugin(
                f"this cluster accepts only tokens from its identity provider ({ALGORITHM}) because "
                "no jwt_key is configured"
            )
        raise UnsupportedPlugin(
            "token authentication is disabled on this cluster; its slurm.conf needs AuthAltTypes=auth/jwt"
        )

    def resolve_effective_user(self, holder: Identity, user_name: str | None) -> Identity:
        """Return the identity that `holder` acts as when a request names `user_name`.

        Only a privileged holder may name another user. Raises CredentialError.
        """
        if not user_name:
            return holder
        if self.is_privileged(holder.uid):
            return self._lookup_user(user_name)
        if (self._lookup_user_ids(user_name) or (None,))[0] != holder.uid:
            raise RestrictedCredential(f"only root and SlurmUser may act as user {user_name[:MAX_USER_NAME]!r}")
        return holder

    def _authenticate_slurm_token(self, frame: Frame, auth: AuthSection, key: TokenKey, now_s: float) -> Identity:
        """Verify a frame's auth/slurm token and body hash, and return the sender."""
        claims = verify_slurm_token(key, auth.token, now_s, contexts=AUTH_CONTEXTS, reader_uids=self.reader_uids)
        check_body_hash(frame, claims.payload_bytes)
        return Identity(claims.uid, claims.gid, claims.id, claims.id.name if claims.id else None)

    def _authenticate_jwt(self, auth: AuthSection, now_s: float) -> Identity:
        """Verify an auth/jwt credential and return its owner, or the user that a privileged owner acts as."""
        holder, identity, _ = self._verify_token(auth.token or "", now_s)
        user = resolve_effective_user_name(auth, holder, privileged=self.is_privileged(identity.uid))
        return identity if user == holder else self._lookup_user(user)

    def _lookup_user(self, name: str) -> Identity:
        """Return the identity for a user name. Raises UnknownUser."""
        ids = self._lookup_user_ids(name)
        if ids is None:
            raise UnknownUser(f"the token's user {name!r} does not exist on this host")
        return Identity(*ids)


def get_forwarded_identity(
    frame: Frame, uid: int, gid: int, name: str | None = None, origin: Origin | None = None
) -> Identity:
    """Return the sender of a frame that another controller has authenticated as `uid`, `gid` and `name`.

    The user details in an auth/slurm token are included without verifying the token again.
    """
    auth = frame.auth
    if auth is None or auth.plugin_id != AUTH_PLUGIN_SLURM or not auth.token:
        return Identity(uid, gid, name=name, origin=origin)
    claims = parse_unverified_claims(auth.token)
    return Identity(uid, gid, claims.id if claims.uid == uid else None, name)


def _authenticate_loopback(auth: AuthSection, peer: str) -> Identity:
    """Return the identity in an auth/none credential, or raise if `peer` is not a loopback address."""
    try:
        address = ip_address(peer.partition("%")[0])
        is_loopback = (getattr(address, "ipv4_mapped", None) or address).is_loopback
    except ValueError:
        is_loopback = False
    if not is_loopback:
        raise UnsupportedPlugin(f"auth/none is accepted only from the local host, not from {peer or 'an unknown peer'}")
    return Identity(auth.uid, auth.gid)
