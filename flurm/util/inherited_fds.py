"""The listening sockets, locks and log that a daemon keeps open through a restart in place.

Descriptors have no names. The code that would bind an address or lock a file first looks here for a descriptor that
already refers to it, and gets a duplicate. The originals stay open for a rollback until the handover ends.
"""

import contextlib
import fcntl
import os
import socket
from collections.abc import Iterable
from pathlib import Path

_held: list[int] = []
_log_fds: list[int] = []
_successor_fds: list[int] = []
_SOCKET_VARIABLE = "FLURM_SOCKET_FD"


def hold(fds: Iterable[int]) -> None:
    """Record the descriptors that are being handed over. An empty list ends the handover."""
    _held[:] = fds


def keep_log(fd: int) -> None:
    """Include the daemon's log in later handovers, because the next release may not be allowed to open it."""
    _log_fds[:] = [fd]


def keep_for_successor(sock: socket.socket) -> None:
    """Keep one listening Unix socket open for another kind of daemon, which is about to replace this process."""
    _successor_fds[:] = [os.dup(sock.fileno())]


def successor_environment() -> dict[str, str]:
    """Let the socket of `keep_for_successor` survive an exec, and return the variable that announces it."""
    if not _successor_fds:
        return {}
    os.set_inheritable(_successor_fds[0], True)
    return {_SOCKET_VARIABLE: str(_successor_fds[0])}


def take_log() -> int:
    """Return a duplicate of the inherited log, which is the only append-only descriptor, or else of stderr."""
    flags = os.O_WRONLY | os.O_APPEND
    return os.dup(next((fd for fd in _held if fcntl.fcntl(fd, fcntl.F_GETFL) & flags == flags), 2))


def is_handing_over() -> bool:
    """Return whether another release may need the sockets, which must then not be shut down or unlinked."""
    return bool(_held)


def duplicate_open(locks: Iterable[Path]) -> list[int]:
    """Return duplicates of this process's listening sockets, its log and its descriptors for the files `locks`."""
    lock_stats, duplicates = [path.stat() for path in locks], {}
    for fd in [int(path.name) for path in Path("/proc/self/fd").iterdir()]:
        try:
            info = os.fstat(fd)
        except OSError:  # Another thread has closed it.
            continue
        key = info.st_dev, info.st_ino
        if key not in duplicates and (any(os.path.samestat(info, lock) for lock in lock_stats) or _address_of(fd)):
            duplicates[key] = os.dup(fd)
    return [*duplicates.values(), *map(os.dup, _log_fds)]


def take_tcp_socket(family: socket.AddressFamily, host: str, port: int) -> socket.socket | None:
    """Return the inherited socket that listens on a TCP address, or None. Raises OSError for an unknown host."""
    if not _held:
        return None
    found = socket.getaddrinfo(host or None, port, family, socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    return _take_socket([entry[4] for entry in found])


def take_unix_socket(path: str) -> socket.socket | None:
    """Return the inherited socket that listens at `path`, or None if there is none or its file was removed."""
    if (text := os.environ.get(_SOCKET_VARIABLE, "")).isdecimal() and _address_of(int(text)) == path:
        del os.environ[_SOCKET_VARIABLE]
        os.set_inheritable(int(text), False)
        return socket.socket(fileno=int(text))
    return _take_socket([path]) if _held and Path(path).is_socket() else None


def take_file(path: Path) -> int | None:
    """Return an inherited descriptor for a file, which shares the original's flock, or None."""
    for fd in _held:
        with contextlib.suppress(FileNotFoundError):
            if os.path.samestat(os.fstat(fd), path.stat()):
                return os.dup(fd)
    return None


def _take_socket(addresses: list[object]) -> socket.socket | None:
    """Return a blocking duplicate of the inherited socket that listens on one of `addresses`, or None."""
    for fd in _held:
        if _address_of(fd) in addresses:
            sock = socket.socket(fileno=os.dup(fd))
            sock.setblocking(True)
            return sock
    return None


def _address_of(fd: int) -> object:
    """Return the address on which a descriptor listens, or None if it is not a listening socket."""
    with contextlib.suppress(OSError):
        sock = socket.socket(fileno=fd)
        try:
            return sock.getsockname() if sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN) else None
        finally:
            sock.detach()
    return None
