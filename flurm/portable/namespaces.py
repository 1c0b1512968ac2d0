"""Joining and creating Linux namespaces. Every function raises OSError."""

import fcntl
import os

from flurm.portable.syscalls import call_libc

USER = 0x10000000
_NS_GET_USERNS = 0xB701
_PR_SET_NO_NEW_PRIVS = 38


def join(fd: int) -> None:
    """Move this process, which must have one thread, into the namespace of a descriptor."""
    call_libc("setns", fd, 0)


def unshare(kind: int) -> None:
    """Move this process into a new namespace."""
    call_libc("unshare", kind)


def owner_of(fd: int) -> int:
    """Return a descriptor of the user namespace that owns another namespace."""
    return fcntl.ioctl(fd, _NS_GET_USERNS)


def is_own_user_namespace(fd: int) -> bool:
    """Return whether this process is in a user namespace."""
    return os.path.samestat(os.fstat(fd), os.stat("/proc/self/ns/user"))  # noqa: PTH116


def forbid_new_privileges() -> None:
    """Make set-user-ID bits and file capabilities ineffective for this process and its descendants."""
    call_libc("prctl", _PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
