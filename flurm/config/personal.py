"""Personal clusters, which an ordinary user starts: who owns one, and whose listeners its clients trust.

The ports of a personal cluster are unprivileged, so another user of the host can take them while it is stopped. Its
clients therefore ask the kernel who is listening before they send an environment or a token.
"""

import os
import pwd
import socket
from pathlib import Path

from flurm.config.machine import is_ordinary_user
from flurm.config.records import Config
from flurm.portable.socket_owners import server_uids


class ForeignListenerError(ConnectionError):
    """Another user's process listens on a port of a cluster that an ordinary user runs for themselves."""


def personal_owner(config: Config) -> int | None:
    """Return the ordinary user who runs the cluster that a client is configured for, or None if there is none."""
    if config.slurm_conf is not None:
        # The slurm.conf that a controller writes for its clients names the owner as SlurmUser.
        for uid in _resolve_uids(config.slurm_user):
            if os.geteuid() in (0, uid) and is_ordinary_user(uid):
                return uid
        if config.source is None:
            return None
    try:
        owner = Path(config.state_dir).stat().st_uid
    except OSError:
        return os.geteuid() if config.source is None and config.owner_only else None
    return owner if is_ordinary_user(owner) else None


def trusted_uids(config: Config, owner: int) -> set[int]:
    """Return the users who may listen on the ports of a cluster that `owner` runs."""
    return {0, os.geteuid(), owner, *_resolve_uids(config.slurm_user), *_resolve_uids(config.slurmd_user)}


def check_server(config: Config, connection: socket.socket) -> None:
    """Raise OSError if a client's new connection to a local port may lead to an untrusted user.

    Only clusters that an ordinary user runs are checked, because other users can take their unprivileged ports.
    """
    uids = server_uids(connection)
    if uids is None or uids in ({0}, {os.geteuid()}) or (owner := personal_owner(config)) is None:
        return
    if not uids:
        raise ConnectionRefusedError("the process that listens on this port cannot be identified")
    if foreign := uids - trusted_uids(config, owner):
        raise ForeignListenerError(
            f"the port is held by uid {min(foreign)}, but this cluster belongs to uid {owner}, so nothing was sent; "
            "start the cluster on other ports, or set slurm_user if that user runs it"
        )


def _resolve_uids(user: str) -> set[int]:
    """Return a set with the uid of a user name or number, or an empty set if the name is unknown."""
    try:
        return {int(user) if user.isdecimal() else pwd.getpwnam(user).pw_uid}
    except KeyError:
        return set()
