"""The check of who has connected to a warm process, by what the kernel says about it.

Any process in the network namespace can connect to an abstract socket. The user ID alone is not enough, because a
process in a container, a sandbox or a job could otherwise act with the wider rights of the warm process.
"""

import os
import socket
import struct

_LINKS = ("ns/cgroup", "ns/ipc", "ns/mnt", "ns/net", "ns/pid", "ns/time", "ns/user", "ns/uts", "root")
_FILES = ("cgroup", "attr/current", "loginuid")
_STATUS_LINES = (b"Uid:", b"Gid:", b"Groups:", b"Cap", b"NoNewPrivs:", b"Seccomp")
_CREDENTIALS = struct.Struct("iII")


def own_user_pid(connection: socket.socket) -> int:
    """Return the PID of the peer, or 0 if it has another user or group or is outside this PID namespace."""
    pid, uid, gid = _CREDENTIALS.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
    return int(pid) if (uid, gid) == (os.getuid(), os.getgid()) else 0


def describe_process(pid: int) -> list[object]:
    """Return the identity and the confinement of a process, for comparison. Raises OSError."""
    process = os.open(f"/proc/{pid}", os.O_PATH)
    try:
        status = [line for line in _read(process, "status").split(b"\n") if line.startswith(_STATUS_LINES)]
        return [
            status,
            _describe_root(process),
            *(_identify(process, name) for name in _LINKS),
            *(_read(process, name) for name in _FILES),
        ]
    finally:
        os.close(process)


def _identify(process: int, name: str) -> tuple[int, int] | None:
    try:
        target = os.stat(name, dir_fd=process)
    except FileNotFoundError:  # Older kernels have fewer namespaces.
        return None
    return target.st_dev, target.st_ino


def _describe_root(process: int) -> bytes:
    """Return the mount ID of the root directory, which tells it from a bind mount of itself, with other details."""
    root = os.open("root", os.O_PATH, dir_fd=process)
    try:
        return _read(process, f"/proc/self/fdinfo/{root}")
    finally:
        os.close(root)


def _read(process: int, name: str) -> bytes:
    """Return a file of a process, or nothing if the kernel lacks the feature that it describes."""
    content = b""
    try:
        fd = os.open(name, os.O_RDONLY, dir_fd=process)
        try:
            while data := os.read(fd, 1 << 14):
                content += data
        finally:
            os.close(fd)
    except OSError:
        return b""
    return content
