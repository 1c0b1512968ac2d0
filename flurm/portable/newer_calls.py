"""Calls of Linux that a Python lacks where it was built to run on old systems too, as conda's is. The kernel is then
asked without it."""

from __future__ import annotations

import errno
import functools
import os
import signal

__all__ = ["EPOLLEXCLUSIVE", "has_pidfd", "memfd_create", "pidfd_open", "pidfd_send_signal"]

EPOLLEXCLUSIVE = 1 << 28
_PIDFD_SEND_SIGNAL, _PIDFD_OPEN = 424, 434  # on all processors but Alpha and MIPS
_MFD_CLOEXEC = 1


@functools.cache
def has_pidfd() -> bool:
    """Whether the kernel gives handles on processes: none before 5.3 does, nor does every sandbox."""
    try:
        os.close(pidfd_open(os.getpid()))
    except OSError as error:
        return error.errno not in (errno.ENOSYS, errno.EPERM)
    return True


def pidfd_open(pid: int) -> int:
    """A handle on a process. Raises OSError."""
    return os.pidfd_open(pid) if hasattr(os, "pidfd_open") else _of_libc("syscall", _PIDFD_OPEN, pid, 0)


def pidfd_send_signal(handle: int, signum: int) -> None:
    """Signals the process of a handle. Raises OSError."""
    if hasattr(signal, "pidfd_send_signal"):
        signal.pidfd_send_signal(handle, signum)
    else:
        _of_libc("syscall", _PIDFD_SEND_SIGNAL, handle, signum, 0, 0)


def memfd_create(name: str) -> int:
    """A file in memory, which programs do not inherit. Raises OSError."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name)
    return _of_libc("memfd_create", name.encode(), _MFD_CLOEXEC)


def _of_libc(function: str, *arguments: int | bytes) -> int:
    import ctypes

    words = (ctypes.c_long(each) if isinstance(each, int) else each for each in arguments)
    result: int = getattr(ctypes.CDLL(None, use_errno=True), function)(*words)
    if result < 0:
        raise OSError(number := ctypes.get_errno(), os.strerror(number))
    return result
