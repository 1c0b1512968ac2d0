"""Keys and plugins of authentication: from the configuration to the one object that says who sent a frame.

`auth_type` is the main plugin: munge, slurm (tokens signed with slurm.key, or a key of slurm.jwks) or none (believed of
this host alone). `auth_alt_types` may add jwt: tokens of users, signed with jwt_key. A key that is named must be there;
one that is not is found where Slurm keeps it, or made below the state directory on first use. Both keys are a file's
bytes as they are, however many, be it a PEM file or a line of text: sites have such. Without a slurm.conf a controller
gives and takes tokens anyway, so that page and REST work from the first start: their key is then derived from the main
plugin's.

With none everybody is believed to be who he says he is. A daemon that is root would run his jobs as whoever that is,
root too: it does not start unless that is meant, and nobody but the users of this host can reach it.
"""

import hmac
import os
import pwd
import socket
from pathlib import Path

from flurm.config.addresses import is_loopback
from flurm.config.errors import ConfigError
from flurm.config.key_set import SUFFIX, KeySet, ProviderFile
from flurm.config.munge_key import (
    ANYBODYS,
    NOT_FOR_OTHERS,
    OWN_BYTES,
    create_key,
    load_or_create_munge_key,
    munge_key_path,
    read_key,
)
from flurm.config.records import Config
from protocol.auth import Authority, MungeKey, NoneSigner, ReplayCache, Signer, TokenKey, TokenSigner
from protocol.auth.authority import UserIds
from protocol.credential import LaunchSigner

__all__ = [
    "authority_of",
    "jwt_key_of",
    "provider_of",
    "read_keys_again",
    "signer_of",
    "slurm_key_path",
    "system_slurm_key",
]

SYSTEM_SLURM_KEY = "/etc/slurm/slurm.key"
_UNKNOWN_UID = 0xFFFFFFFE


def signer_of(config: Config, ids: tuple[int, int] | None = None) -> Signer | TokenSigner | NoneSigner:
    """What this process makes its own credentials with. Raises ConfigError where the key cannot be had.

    ids: uid and gid that it will have, where it is about to become somebody else.
    """
    (uid, gid), host = ids or (os.getuid(), os.getgid()), socket.gethostname().partition(".")[0]
    match config.auth_type:
        case "slurm":
            path = slurm_key_path(config)
            may_create = config.slurm_key is None and path == _own_slurm_key(config)
            key = KeySet(path) if path.endswith(SUFFIX) else _key_of(path, "slurm_key", may_create=may_create)
            return TokenSigner(key, uid, gid, config.cluster_name, host)
        case "none":
            return NoneSigner(uid, gid, host)
    return Signer(MungeKey(load_or_create_munge_key(config)), uid, gid, config.munge_ttl)


def read_keys_again(authority: Authority) -> None:
    """Have it go by its sets of keys as their files are now. Raises ConfigError, and then it keeps what it had."""
    if isinstance(authority.signer, TokenSigner) and isinstance(authority.signer.key, KeySet):
        authority.signer.key.read_again()
    if isinstance(authority.provider, ProviderFile):
        authority.provider.read_again()


def authority_of(
    config: Config,
    *,
    user_ids: UserIds,
    replay_cache: ReplayCache | None = None,
    ids: tuple[int, int] | None = None,
    serves_users: bool = False,
    is_a_node: bool = False,
) -> Authority:
    """Who decides for a daemon of this configuration whom a frame is from. Raises ConfigError.

    ids: uid and gid that this process will have, where it is about to become somebody else.
    serves_users: users come to it with tokens, as to a controller.
    is_a_node: it takes their tokens only if it has their key, which sites keep off their nodes.
    """
    slurm_user_uid = _uid_of(config.slurm_user)
    own_uid = os.getuid() if ids is None else ids[0]
    if config.auth_type == "none" and os.getuid() == 0:
        _check_that_root_may_believe_everybody(config)
    signer = signer_of(config, ids)
    jwt_key, provider = (_jwt_key_at_hand(config), None) if is_a_node else (jwt_key_of(config), provider_of(config))
    # Peers address a daemon by its configured account, even if it runs as another user.
    reader_uids = {slurm_user_uid, _uid_of(config.slurmd_user)} if is_a_node else {slurm_user_uid}
    return Authority(
        signer,
        launch_signer=_launch_signer(config, signer),
        reader_uids=reader_uids - {_UNKNOWN_UID},
        jwt_key=jwt_key or (_derived_jwt_key(config, signer) if serves_users else None),
        provider=provider,
        user_claim=config.jwt_user_claim,
        user_ids=user_ids,
        privileged_uids=frozenset((0, own_uid, slurm_user_uid)),
        privileged_only=config.owner_only,
        replay_cache=replay_cache,
    )


def _check_that_root_may_believe_everybody(config: Config) -> None:
    """Raises ConfigError where auth_type none would give root to the network, and not to users of this host alone."""
    addresses = (config.slurmctld_host, *(each.host for each in config.controllers), *(n.address for n in config.nodes))
    beyond = next((each for each in addresses if not (each == "localhost" or is_loopback(each))), None)
    if beyond is None:
        return
    why = (
        "authentication is disabled, so anyone who can connect could run jobs as root. A daemon that runs as root "
        f"allows this only on loopback addresses, but the configuration uses {beyond or 'every address'}; set "
        "auth_type to munge (which needs no munged) or slurm"
    )
    raise ConfigError(why, file=config.source or "defaults", key="auth_type", value=config.auth_type)


def _launch_signer(config: Config, signer: Signer | TokenSigner | NoneSigner) -> LaunchSigner | None:
    """What launches are signed with: tokens need auth/slurm, all else MUNGE's key. None where that cannot be had."""
    if config.has_launch_tokens and not isinstance(signer, TokenSigner):
        expected = "expected munge or none, because cred_type = slurm requires auth_type = slurm"
        raise ConfigError(expected, file=config.source or "defaults", key="cred_type", value=config.cred_type)
    if config.has_launch_tokens or config.has_unsigned_launches or isinstance(signer, Signer):
        return signer
    try:
        key = read_key(munge_key_path(config), "munge_key")
    except ConfigError:  # batch jobs need none
        return None
    return Signer(MungeKey(key), signer.uid, signer.gid, config.munge_ttl)


def jwt_key_of(config: Config) -> TokenKey | None:
    """The key of users' tokens; None where they are not taken, or only a provider's. Raises ConfigError."""
    if "jwt" not in config.auth_alt_types or (config.jwks and not config.jwt_key):
        return None
    path = config.jwt_key or _usual_jwt_key(config)
    return _key_of(path, "jwt_key", may_create=config.jwt_key is None)


def _jwt_key_at_hand(config: Config) -> TokenKey | None:
    """As `jwt_key_of`, where that needs no file but one that is there to be read."""
    return jwt_key_of(config) if os.access(config.jwt_key or _usual_jwt_key(config), os.R_OK) else None


def provider_of(config: Config) -> ProviderFile | None:
    """The keys of who signs users' tokens elsewhere, if anybody does. Raises ConfigError."""
    return ProviderFile(config.jwks) if config.jwks and "jwt" in config.auth_alt_types else None


def _derived_jwt_key(config: Config, signer: Signer | TokenSigner | NoneSigner) -> TokenKey | None:
    """A key that all controllers have without a file of its own, and that tells nothing of the one it is made of."""
    if config.slurm_conf is not None:
        return None
    if isinstance(signer, NoneSigner):
        return TokenKey(os.urandom(OWN_BYTES))
    secret = signer.key.secret if isinstance(signer, TokenSigner) else load_or_create_munge_key(config)
    return TokenKey(hmac.digest(secret, f"tokens of the users of {config.cluster_name}".encode(), "sha256"))


def _usual_jwt_key(config: Config) -> str:
    """A key that FLURM has made here stays; else the one in StateSaveLocation, where Slurm keeps its own."""
    ours = f"{config.state_dir}/jwt_hs256.key"
    slurms = f"{config.state_save_location}/jwt_hs256.key"
    is_slurms = config.state_save_location and os.access(slurms, os.F_OK) and not os.access(ours, os.F_OK)
    return slurms if is_slurms else ours


def slurm_key_path(config: Config) -> str:
    """The key of auth/slurm: the one named, the one beside the site's slurm.conf, the system's, else our own."""
    if config.slurm_key is not None:
        return config.slurm_key
    if not config.slurm_conf:
        return SYSTEM_SLURM_KEY if os.access(SYSTEM_SLURM_KEY, os.R_OK) else _own_slurm_key(config)
    beside = _key_or_set(Path(config.slurm_conf).with_name("slurm.key"))  # a controller sends none with its files
    return next((each for each in (beside, system_slurm_key()) if os.access(each, os.F_OK)), beside)


def system_slurm_key() -> str:
    """Where Slurm's programs look that know of no other folder."""
    return _key_or_set(Path(SYSTEM_SLURM_KEY))


def _key_or_set(key: Path) -> str:
    """As with Slurm's programs, a set counts before the key beside it."""
    return str(key.with_suffix(SUFFIX) if os.access(key.with_suffix(SUFFIX), os.F_OK) else key)


def _own_slurm_key(config: Config) -> str:
    return f"{config.state_dir}/slurm.key"


def _key_of(path: str, name: str, *, may_create: bool) -> TokenKey:
    if may_create and not Path(path).exists():
        create_key(path, name)
    return TokenKey(read_key(path, name, lowest_bytes=1, forbidden=NOT_FOR_OTHERS if name == "slurm_key" else ANYBODYS))


def _uid_of(user: str) -> int:
    try:
        return int(user) if user.isdecimal() else pwd.getpwnam(user).pw_uid
    except KeyError:
        return _UNKNOWN_UID
