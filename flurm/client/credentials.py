"""Who a user's commands are believed to come from: a token, the cluster's key, or a daemon of this machine.

Where nothing of this can be had, the text says what was looked for, where, and what to do.
"""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from flurm.client.errors import NotSetUp
from flurm.config import Config, munge_key_path, munge_socket_path, signer_of
from flurm.config.auth import slurm_key_path
from flurm.config.load import MACHINE_STATE
from flurm.config.munge_key import SYSTEM_KEY, SYSTEM_SOCKET, is_socket, read_key
from protocol.auth import Authority, FrameSigner, JwtSigner, MungeKey, NoneSigner, Signer, TokenSigner
from protocol.frame import Frame

__all__ = ["Credentials", "own_credentials", "sender_of"]


class Credentials(NamedTuple):
    """What makes them, and how people know it."""

    signer: FrameSigner
    made_with: str


def own_credentials(config: Config) -> Credentials:
    """Those of the user who runs this. Raises NotSetUp, ConfigError."""
    if token := os.environ.get("SLURM_JWT"):
        return Credentials(JwtSigner(token), "the token in SLURM_JWT")
    if config.auth_type == "slurm" and config.slurm_conf is not None and not os.access(slurm_key_path(config), os.R_OK):
        return _of_sack(config)
    if config.auth_type != "munge":
        return Credentials(signer_of(config), f"auth_type {config.auth_type}")
    return _of_munge(config, os.getuid(), os.getgid())


def sender_of(frame: Frame, signer: FrameSigner, peer: str) -> int:
    """The uid that a frame is from, checked with what makes the own credentials. Raises CredentialError, NotSetUp."""
    from flurm.client.munge_socket import SocketSigner
    from flurm.client.sack_socket import SackSigner

    if isinstance(signer, SocketSigner | SackSigner):
        return signer.sender_of(frame, peer)
    assert isinstance(signer, Signer | TokenSigner | NoneSigner)
    return Authority(signer).identify(frame, time.time(), peer).uid


def _of_sack(config: Config) -> Credentials:
    """Tokens of auth/slurm for who may not read the key. Raises NotSetUp."""
    from flurm.client.sack_socket import SackSigner, sockets_of

    key, sockets = slurm_key_path(config), sockets_of(config.cluster_name)
    if served := [each for each in sockets if is_socket(each)]:
        return Credentials(SackSigner.at(served), f"the daemon at {served[0]}")
    raise NotSetUp(
        f"cannot create a token for cluster {config.cluster_name} of {config.slurm_conf}: the key {key} cannot "
        f"be read ({_why_unread(key)}), and no daemon is listening on {' or '.join(sockets)}. Start a "
        "controller, a node daemon or Slurm's sackd on this host"
    )


def _of_munge(config: Config, uid: int, gid: int) -> Credentials:
    """Sealed with the key where this user may read it, else by the munged that has it.

    A socket that the configuration names goes before a key that merely lies on this machine: that may be another's.
    """
    key, sockets = munge_key_path(config), [munge_socket_path(config)]
    if config.munge_socket is None and sockets != [SYSTEM_SOCKET]:
        sockets.append(SYSTEM_SOCKET)
    served = next((each for each in sockets if is_socket(each)), None)
    is_certain = config.munge_key is not None or config.munge_socket is None
    if os.access(key, os.R_OK) and (is_certain or served is None):
        return Credentials(Signer(MungeKey(read_key(key, "munge_key")), uid, gid), f"the key {key}")
    if served is not None:
        from flurm.client.munge_socket import SocketSigner

        return Credentials(SocketSigner.at(served, uid, gid), f"munged at {served}")
    raise NotSetUp(_none(config, key, sockets))


def _none(config: Config, key: str, sockets: Sequence[str]) -> str:
    described = config.slurm_conf or config.source
    if described is None:
        places = dict.fromkeys((config.state_dir, MACHINE_STATE))
        return (
            f"no cluster found: there is none in {' or '.join(places)}, and /etc/slurm/slurm.conf does not exist. "
            "Start one with `flurm start`, or set FLURM_CONF to a flurm.toml or SLURM_CONF to a slurm.conf"
        )
    if config.slurm_conf is not None and config.munge_key is None:
        key = SYSTEM_KEY
    return (
        f"cannot create a credential for cluster {config.cluster_name} of {described}: no daemon is listening on "
        f"{' or '.join(sockets)}, and the key {key} cannot be read ({_why_unread(key)}). Check that the controller "
        "is running. On a host without a controller, run munged with the cluster's key, or set munge_key in "
        "flurm.toml to a copy of the key"
    )


def _why_unread(path: str) -> str:
    try:
        Path(path).open("rb").close()
    except OSError as error:
        return error.strerror or str(error)
    return "it has just become readable; try again"
