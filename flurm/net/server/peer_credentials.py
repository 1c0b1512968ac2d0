"""The identity of a Unix socket's peer, as recorded by the kernel at connect time."""

from typing import NamedTuple

from flurm.portable.sockets import UnixSocket, get_peer_ids


class PeerCredentials(NamedTuple):
    """The PID, UID and GID of the process that connected."""

    pid: int
    uid: int
    gid: int


def peer_credentials(connection: UnixSocket) -> PeerCredentials:
    """Return the credentials of a Unix socket's peer. Raises OSError for other socket types."""
    return PeerCredentials(*get_peer_ids(connection))
