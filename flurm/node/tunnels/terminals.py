"""Pseudo-terminals for an sshd without privileges.

sshd ends a session if it cannot give its terminal to the group tty. Most hosts mount devpts so that this is already so.
"""

import ctypes
import grp
import os

from flurm.node import private_dirs
from flurm.portable import IS_LINUX


def find_missing_group() -> int | None:
    """Return the ID of the group tty if new terminals do not belong to it, or else None."""
    try:
        gid, fds = grp.getgrnam("tty").gr_gid, os.openpty()
    except KeyError, OSError:
        return None
    actual = os.fstat(fds[1]).st_gid
    for fd in fds:
        os.close(fd)
    return None if actual == gid else gid


def mount_if_needed() -> None:
    """Give this process its own devpts if the host's is unsuitable. Without root, `describe_problem` remains."""
    if IS_LINUX and os.getuid() == 0 and (gid := find_missing_group()) is not None:
        try:
            private_dirs.enter_namespace({})
        except OSError:
            return
        options = b"newinstance,gid=%d,mode=600,ptmxmode=666" % gid
        ctypes.CDLL(None).mount(b"devpts", b"/dev/pts", b"devpts", ctypes.c_ulong(os.ST_NOSUID | os.ST_NOEXEC), options)


def describe_problem(node: str) -> str:
    """Return why this user's sshd cannot open a terminal, or ""."""
    if os.getuid() == 0 or (gid := find_missing_group()) is None or gid in os.getgroups():
        return ""
    return f"sshd cannot open a terminal on node {node}; ask root to run `mount -o remount,gid={gid} /dev/pts` there"
