"""Linux calls with a ctypes fallback for Python builds that target old systems, such as conda's."""

import errno
import functools
import os
import signal

EPOLLEXCLUSIVE = 1 << 28
_PIDFD_SEND_SIGNAL, _PIDFD_OPEN, _PIDFD_GETFD = 424, 434, 438  # On all architectures except Alpha and MIPS.
_MFD_CLOEXEC = 1


@functools.cache
def has_pidfd() -> bool:
    """Return whether pidfds are available. They need Linux 5.3, and some sandboxes block them."""
    try:
        os.close(pidfd_open(os.getpid()))
    except OSError as error:
        return error.errno not in (errno.ENOSYS, errno.EPERM)
    return True


def pidfd_open(pid: int) -> int:
    """Return a pidfd for a process. Raises OSError."""
    return os.pidfd_open(pid) if hasattr(os, "pidfd_open") else call_libc("syscall", _PIDFD_OPEN, pid, 0)


def pidfd_send_signal(pidfd: int, signum: int) -> None:
    """Send a signal to the process of a pidfd. Raises OSError."""
    if hasattr(signal, "pidfd_send_signal"):
        signal.pidfd_send_signal(pidfd, signum)
    else:
        call_libc("syscall", _PIDFD_SEND_SIGNAL, pidfd, signum, 0, 0)


def pidfd_getfd(pidfd: int, fd: int) -> int:
    """Return a close-on-exec duplicate of another process's descriptor. It needs Linux 5.6. Raises OSError."""
    return call_libc("syscall", _PIDFD_GETFD, pidfd, fd, 0)


def memfd_create(name: str) -> int:
    """Create a close-on-exec in-memory file and return its descriptor. Raises OSError."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name)
    return call_libc("memfd_create", name.encode(), _MFD_CLOEXEC)


def call_libc(function: str, *arguments: int | bytes) -> int:
    """Call a libc function by name and return its result. Raises OSError if that is negative."""
    import ctypes

    c_args = (ctypes.c_long(arg) if isinstance(arg, int) else arg for arg in arguments)
    result: int = getattr(ctypes.CDLL(None, use_errno=True), function)(*c_args)
    if result < 0:
        raise OSError(error_number := ctypes.get_errno(), os.strerror(error_number))
    return result
