"""Who is at the other end of a unix socket: the kernel noted it when they connected, whatever they say themselves."""

from __future__ import annotations

from typing import NamedTuple

from flurm.portable.sockets import UnixSocket, peer_of


class Credentials(NamedTuple):
    """The process that connected, and as whom."""

    pid: int
    uid: int
    gid: int


def peer_credentials(connection: UnixSocket) -> Credentials:
    """The credentials of the peer of a unix socket. Raises OSError for another kind of socket."""
    return Credentials(*peer_of(connection))
