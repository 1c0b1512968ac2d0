"""Builds credential signers and the message authenticator from the configured plugins and keys.

`auth_type` selects the main plugin: munge, slurm (tokens signed with slurm.key or a key from slurm.jwks) or none
(claimed identities are trusted, but only from this host). `auth_alt_types` may add jwt: user tokens signed with
`jwt_key`.

An explicitly configured key must exist. Otherwise the key is read from Slurm's usual location, or created in the state
directory on first use.
"""

import hmac
import os
import pwd
import socket
from pathlib import Path

from flurm.config.addresses import is_loopback
from flurm.config.errors import ConfigError
from flurm.config.jwks import JWKS_SUFFIX, KeySet, ProviderKeyFile
from flurm.config.jwt_key import SUPPLIED, FollowingTokenKey, bind_generated_key, read_origin
from flurm.config.key_file import MungeKeyFile
from flurm.config.munge_key import (
    DENY_NONE,
    DENY_OTHERS,
    GENERATED_KEY_BYTES,
    create_key,
    load_or_create_munge_key,
    munge_key_path,
    read_key,
)
from flurm.config.named_users import directory_host_name
from flurm.config.records import Config
from protocol.auth import Authenticator, MungeKey, NoneSigner, ReplayCache, Signer, TokenKey, TokenSigner
from protocol.auth.authenticator import UserIdLookup
from protocol.auth.identity import UserNameLookup
from protocol.auth.realm import Realm
from protocol.credential import LaunchSigner

SYSTEM_SLURM_KEY = "/etc/slurm/slurm.key"
JWT_KEY_FILE = "jwt_hs256.key"
_UNKNOWN_UID = 0xFFFFFFFE


def create_signer(config: Config, ids: tuple[int, int] | None = None) -> Signer | TokenSigner | NoneSigner:
    """Create the signer for this process's credentials. Raises ConfigError if the key is unavailable.

    `ids` is the (uid, gid) to sign as if the process is about to switch users.
    """
    (uid, gid), host = ids or (os.getuid(), os.getgid()), socket.gethostname().partition(".")[0]
    match config.auth_type:
        case "slurm":
            path = slurm_key_path(config)
            may_create = config.slurm_key is None and path == _generated_slurm_key_path(config)
            key = (
                KeySet(path)
                if path.endswith(JWKS_SUFFIX)
                else _load_token_key(path, "slurm_key", may_create=may_create)
            )
            return TokenSigner(key, uid, gid, config.cluster_name, host)
        case "none":
            return NoneSigner(uid, gid, host)
    secret = load_or_create_munge_key(config)
    munge_key = MungeKeyFile(munge_key_path(config)) if config.host_role else MungeKey(secret)
    return Signer(munge_key, uid, gid, config.munge_ttl, Realm(directory_host_name(config)))


def reload_keys(authority: Authenticator) -> None:
    """Reload the authenticator's JWKS files. If one is invalid, keep its old keys and raise ConfigError."""
    if isinstance(authority.signer, TokenSigner) and isinstance(authority.signer.key, KeySet):
        authority.signer.key.reload()
    if isinstance(authority.provider, ProviderKeyFile):
        authority.provider.reload()


def create_authenticator(
    config: Config,
    *,
    user_ids: UserIdLookup,
    user_names: UserNameLookup | None = None,
    replay_cache: ReplayCache | None = None,
    ids: tuple[int, int] | None = None,
    serves_users: bool = False,
    is_node: bool = False,
) -> Authenticator:
    """Create the object with which a daemon authenticates the senders of messages.

    Args:
        user_names: Finds the name of a uid on this host. Under a slurm.conf, a user is only a uid, as in Slurm.
        ids: The future (uid, gid) of this process, if it is about to switch users.
        serves_users: Whether users present tokens to this daemon, as they do to a controller.
        is_node: Accept user tokens only if the JWT key is readable. Sites keep that key off their nodes.

    Raises:
        ConfigError: A key is unavailable or the authentication settings are invalid.
    """
    slurm_user_uid = _resolve_uid(config.slurm_user)
    own_uid = os.getuid() if ids is None else ids[0]
    if config.auth_type == "none" and os.getuid() == 0:
        _check_auth_none_is_local(config)
    signer = create_signer(config, ids)

    def load_token_key() -> TokenKey | None:
        """Return the key that verifies user tokens, from the files as they are now."""
        key = _load_jwt_key_if_readable(config) if is_node else load_jwt_key(config)
        return key or (_derive_jwt_key(config, signer) if serves_users else None)

    jwt_key, provider = load_token_key(), None if is_node else load_provider_keys(config)
    if jwt_key and isinstance(signer, Signer) and isinstance(signer.key, MungeKeyFile):
        jwt_key = FollowingTokenKey(jwt_key, signer.key, load_token_key)
    # Peers address a daemon by its configured account, even if it runs as another user.
    reader_uids = {slurm_user_uid, _resolve_uid(config.slurmd_user)} if is_node else {slurm_user_uid}
    return Authenticator(
        signer,
        launch_signer=_select_launch_signer(config, signer),
        reader_uids=reader_uids - {_UNKNOWN_UID},
        jwt_key=jwt_key,
        provider=provider,
        user_claim=config.jwt_user_claim,
        user_ids=user_ids,
        user_names=user_names if config.slurm_conf is None else None,
        privileged_uids=frozenset((0, own_uid, slurm_user_uid)),
        privileged_only=config.owner_only,
        replay_cache=replay_cache,
    )


def _check_auth_none_is_local(config: Config) -> None:
    """Raise ConfigError unless all controllers and nodes use loopback addresses.

    With auth_type none, a daemon that runs as root lets any client run jobs as any user, including root.
    """
    addresses = (
        config.slurmctld_host,
        *(entry.host for entry in config.controllers),
        *(node.address for node in config.nodes),
    )
    external = next((entry for entry in addresses if not (entry == "localhost" or is_loopback(entry))), None)
    if external is None:
        return
    message = (
        "authentication is disabled, so anyone who can connect could run jobs as root. A daemon that runs as root "
        f"allows this only on loopback addresses, but the configuration uses {external or 'every address'}; set "
        "auth_type to munge (which needs no munged) or slurm"
    )
    raise ConfigError(message, file=config.source or "defaults", key="auth_type", value=config.auth_type)


def _select_launch_signer(config: Config, signer: Signer | TokenSigner | NoneSigner) -> LaunchSigner | None:
    """Return the signer for launch credentials, or None if the MUNGE key that it needs is unavailable.

    Token credentials require auth/slurm. Other signed credentials use the MUNGE key.
    """
    if config.has_launch_tokens and not isinstance(signer, TokenSigner):
        expected = "expected munge or none, because cred_type = slurm requires auth_type = slurm"
        raise ConfigError(expected, file=config.source or "defaults", key="cred_type", value=config.cred_type)
    if config.has_launch_tokens or config.has_unsigned_launches or isinstance(signer, Signer):
        return signer
    try:
        key = read_key(munge_key_path(config), "munge_key")
    except ConfigError:  # Batch jobs do not need a launch credential.
        return None
    return Signer(MungeKey(key), signer.uid, signer.gid, config.munge_ttl)


def load_jwt_key(config: Config) -> TokenKey | None:
    """Load or create the key that signs user tokens. Raises ConfigError on failure.

    Return None if JWT is disabled or only an identity provider's tokens are accepted. A managed host never creates the
    key, because each controller would get a different one; without a file, they all derive it from the MUNGE key.
    """
    if "jwt" in config.auth_alt_types and config.host_role is not None:
        return load_existing_jwt_key(config)
    if "jwt" not in config.auth_alt_types or (config.jwks and not config.jwt_key):
        return None
    path = config.jwt_key or _default_jwt_key_path(config)
    is_new = config.jwt_key is None and not Path(path).exists()
    key = _load_token_key(path, "jwt_key", may_create=is_new)
    return _bind_to_munge_key(config, path, key) if is_new or _is_generated(config, path, key) else key


def load_existing_jwt_key(config: Config) -> TokenKey | None:
    """Load `jwt_key`, or else the default key file if there is one, even if JWT is disabled. Raises ConfigError."""
    path = config.jwt_key or _default_jwt_key_path(config)
    if not (config.jwt_key or os.access(path, os.F_OK)):
        return None
    key = _load_token_key(path, "jwt_key", may_create=False)
    return _bind_to_munge_key(config, path, key) if _is_generated(config, path, key) else key


def supplied_jwt_key_path(config: Config) -> str | None:
    """Return the JWT key file, unless there is none or FLURM has generated it. Raises ConfigError."""
    path, key = config.jwt_key or _default_jwt_key_path(config), load_existing_jwt_key(config)
    return None if key is None or _is_generated(config, path, key) else path


def _is_generated(config: Config, path: str, key: TokenKey) -> bool:
    """Return whether FLURM has generated a JWT key. Up to 0.2.0, only the key's place and size show that."""
    if config.jwt_key or len(key.secret) != GENERATED_KEY_BYTES:
        return False
    if origin := read_origin(path):
        return origin != SUPPLIED
    return not config.state_save_location or Path(path).parent != Path(config.state_save_location)


def _bind_to_munge_key(config: Config, path: str, key: TokenKey) -> TokenKey:
    if config.auth_type != "munge":
        return key
    return TokenKey(bind_generated_key(path, key.secret, load_or_create_munge_key(config)))


def _load_jwt_key_if_readable(config: Config) -> TokenKey | None:
    """Load the JWT key without creating it. Return None if it is unused, missing or unreadable."""
    return load_jwt_key(config) if os.access(config.jwt_key or _default_jwt_key_path(config), os.R_OK) else None


def load_provider_keys(config: Config) -> ProviderKeyFile | None:
    """Load the identity provider's public keys, or return None if there is none. Raises ConfigError."""
    return ProviderKeyFile(config.jwks) if config.jwks and "jwt" in config.auth_alt_types else None


def _derive_jwt_key(config: Config, signer: Signer | TokenSigner | NoneSigner) -> TokenKey | None:
    """Derive a JWT key from the MUNGE or auth/slurm key. Return None if the cluster has a slurm.conf.

    This lets the web UI and REST API work from the first start. All controllers derive the same key without an extra
    file, and it reveals nothing about the original key. With auth_type none, the key is random.
    """
    if config.slurm_conf is not None:
        return None
    if isinstance(signer, NoneSigner):
        return TokenKey(os.urandom(GENERATED_KEY_BYTES))
    secret = signer.key.secret if isinstance(signer, TokenSigner) else load_or_create_munge_key(config)
    return TokenKey(hmac.digest(secret, f"tokens of the users of {config.cluster_name}".encode(), "sha256"))


def _default_jwt_key_path(config: Config) -> str:
    """Return the JWT key path in the state directory, or in StateSaveLocation if only that key exists."""
    flurm_path = f"{config.state_dir}/{JWT_KEY_FILE}"
    slurm_path = f"{config.state_save_location}/{JWT_KEY_FILE}"
    use_slurm_key = config.state_save_location and os.access(slurm_path, os.F_OK) and not os.access(flurm_path, os.F_OK)
    return slurm_path if use_slurm_key else flurm_path


def slurm_key_path(config: Config) -> str:
    """Return the path of the auth/slurm key.

    The order of preference is the configured key, the key next to the site's slurm.conf, the system key and finally,
    without a slurm.conf, a key in the state directory.
    """
    if config.slurm_key is not None:
        return config.slurm_key
    if not config.slurm_conf:
        return SYSTEM_SLURM_KEY if os.access(SYSTEM_SLURM_KEY, os.R_OK) else _generated_slurm_key_path(config)
    site_key = _prefer_jwks(Path(config.slurm_conf).with_name("slurm.key"))  # Configless mode does not send the key.
    return next((path for path in (site_key, system_slurm_key_path()) if os.access(path, os.F_OK)), site_key)


def system_slurm_key_path() -> str:
    """Return the path of the auth/slurm key in /etc/slurm, where Slurm's programs look by default."""
    return _prefer_jwks(Path(SYSTEM_SLURM_KEY))


def _prefer_jwks(key: Path) -> str:
    """Return the path of the .jwks file next to `key` if it exists, as Slurm does, or else of `key`."""
    return str(key.with_suffix(JWKS_SUFFIX) if os.access(key.with_suffix(JWKS_SUFFIX), os.F_OK) else key)


def _generated_slurm_key_path(config: Config) -> str:
    """Return the path in the state directory where FLURM creates an auth/slurm key if it needs one."""
    return f"{config.state_dir}/slurm.key"


def _load_token_key(path: str, name: str, *, may_create: bool) -> TokenKey:
    """Load the key file of the setting `name`, first creating it if it is missing and `may_create` is set."""
    if may_create and not Path(path).exists():
        create_key(path, name)
    # The key is the file's raw bytes, of any length, because sites use both PEM files and lines of text.
    return TokenKey(read_key(path, name, min_bytes=1, forbidden=DENY_OTHERS if name == "slurm_key" else DENY_NONE))


def _resolve_uid(user: str) -> int:
    """Return the uid for a user name or number, or `_UNKNOWN_UID` if the name is unknown."""
    try:
        return int(user) if user.isdecimal() else pwd.getpwnam(user).pw_uid
    except KeyError:
        return _UNKNOWN_UID
