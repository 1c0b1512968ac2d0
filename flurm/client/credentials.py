"""Client authentication with a JWT, the cluster's key, or a local daemon (munged or sackd).

If none is available, the error lists what was searched and how to fix the problem.
"""

import os
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import flurm.config.auth as auth
import protocol.auth.authenticator as authenticator
import protocol.auth.jwt as jwt
import protocol.auth.slurm_token as slurm_token
from flurm.client.errors import NotConfiguredError
from flurm.config.key_file import MungeKeyFile
from flurm.config.load import SYSTEM_STATE_DIR
from flurm.config.munge_key import SYSTEM_KEY, SYSTEM_SOCKET, is_socket, munge_key_path, munge_socket_path
from flurm.config.named_users import directory_host_name
from flurm.config.records import Config
from protocol.auth.identity import FrameSigner, Signer
from protocol.auth.realm import Realm
from protocol.frame import Frame


class Credentials(NamedTuple):
    """A credential signer and a description of its source for error messages."""

    signer: FrameSigner
    source: str


def current_user_credentials(config: Config) -> Credentials:
    """Find credentials for the current user. Raises NotConfiguredError or ConfigError."""
    if token := os.environ.get("SLURM_JWT"):
        return Credentials(jwt.JwtSigner(token), "the token in SLURM_JWT")
    if (
        config.auth_type == "slurm"
        and config.slurm_conf is not None
        and not os.access(auth.slurm_key_path(config), os.R_OK)
    ):
        return _sack_credentials(config)
    if config.auth_type != "munge":
        return Credentials(auth.create_signer(config), f"auth_type {config.auth_type}")
    return _munge_credentials(config, os.getuid(), os.getgid())


def authenticate_sender(frame: Frame, signer: FrameSigner, peer: str) -> int:
    """Verify a frame with the key or daemon behind `signer`, and return the sender's uid.

    Raises CredentialError or NotConfiguredError.
    """
    from flurm.client.munge_socket import MungeSocketSigner
    from flurm.client.sack_socket import SackSigner

    if isinstance(signer, MungeSocketSigner | SackSigner):
        return signer.authenticate(frame, peer)
    assert isinstance(signer, Signer | slurm_token.TokenSigner | authenticator.NoneSigner)
    return authenticator.Authenticator(signer).identify(frame, time.time(), peer).uid


def _sack_credentials(config: Config) -> Credentials:
    """Return auth/slurm credentials from a SACK socket, for a user who cannot read the key.

    Raises NotConfiguredError.
    """
    from flurm.client.sack_socket import SackSigner, sack_socket_paths

    key, sockets = auth.slurm_key_path(config), sack_socket_paths(config.cluster_name)
    if listening := [path for path in sockets if is_socket(path)]:
        return Credentials(SackSigner.from_sockets(listening), f"the daemon at {listening[0]}")
    raise NotConfiguredError(
        f"cannot create a token for cluster {config.cluster_name} of {config.slurm_conf}: the key {key} cannot "
        f"be read ({_unreadable_reason(key)}), and no daemon is listening on {' or '.join(sockets)}. Start a "
        "controller, a node daemon or Slurm's sackd on this host"
    )


def _munge_credentials(config: Config, uid: int, gid: int) -> Credentials:
    """Return MUNGE credentials that use the key if the user can read it, and munged otherwise."""
    key, sockets = munge_key_path(config), [munge_socket_path(config)]
    if config.munge_socket is None and sockets != [SYSTEM_SOCKET]:
        sockets.append(SYSTEM_SOCKET)
    listening = next((path for path in sockets if is_socket(path)), None)
    # A configured socket takes precedence over a key found on this host, which may be another cluster's.
    prefers_key = config.munge_key is not None or config.munge_socket is None
    if os.access(key, os.R_OK) and (prefers_key or listening is None):
        # An srun may run for longer than the key lasts.
        return Credentials(
            Signer(MungeKeyFile(key), uid, gid, realm=Realm(directory_host_name(config))), f"the key {key}"
        )
    if listening is not None:
        from flurm.client.munge_socket import MungeSocketSigner

        return Credentials(MungeSocketSigner.from_socket(listening, uid, gid), f"munged at {listening}")
    raise NotConfiguredError(_no_credentials_message(config, key, sockets))


def _no_credentials_message(config: Config, key: str, sockets: Sequence[str]) -> str:
    """Explain that neither the MUNGE key file `key` nor a munged on `sockets` is usable.

    If there is no configuration file, the message says instead that no cluster was found.
    """
    config_path = config.slurm_conf or config.source
    if config_path is None:
        directories = dict.fromkeys((config.state_dir, SYSTEM_STATE_DIR))
        return (
            f"no cluster found: there is none in {' or '.join(directories)}, and /etc/slurm/slurm.conf does not exist. "
            "Start one with `flurm start`, connect to one with `flurm login URL`, or set FLURM_CONF to a flurm.toml or "
            "SLURM_CONF to a slurm.conf"
        )
    if config.host_role:
        daemon = "the controller" if config.host_role == "controller" else "flurmd"
        return (
            f"cannot create a credential for cluster {config.cluster_name}: no daemon is listening on {sockets[0]}. "
            f"Ask an administrator to start {daemon} on this host"
        )
    if config.slurm_conf is not None and config.munge_key is None:
        key = SYSTEM_KEY
    return (
        f"cannot create a credential for cluster {config.cluster_name} of {config_path}: no daemon is listening on "
        f"{' or '.join(sockets)}, and the key {key} cannot be read ({_unreadable_reason(key)}). Check that "
        "the controller "
        "is running. On a host without a controller, run munged with the cluster's key, or set munge_key in "
        "flurm.toml to a copy of the key"
    )


def _unreadable_reason(path: str) -> str:
    """Try to open a file that was found unreadable, and return the reason for an error message."""
    try:
        Path(path).open("rb").close()
    except OSError as error:
        return error.strerror or str(error)
    return "it has just become readable; try again"
