"""File locks that only the file's owner can take.

`flock` works on any open descriptor, so a user who can read a daemon's lock file could keep the daemon from starting.
Lock files are therefore created with mode 0600. A file with wider permissions, as the first release created, is
replaced before use, because another user may still have it open.

A daemon of that release may be running on the old file. Unlike other users, it has the file open for writing. That is
detected with a read lease (F_SETLEASE in fcntl(2)), which the kernel grants only if there is no writer.
"""

import contextlib
import fcntl
import os
import signal
from pathlib import Path

from flurm.portable import trusted_paths
from flurm.portable.files import try_lock
from flurm.util import inherited_fds

_GROUP_OTHER_BITS = 0o077


def acquire(path: Path) -> int:
    """Lock a file, creating it if needed, and return a read-write descriptor that holds the lock.

    Raises BlockingIOError if another daemon holds it, or OSError.
    """
    if (inherited := inherited_fds.take_file(path)) is not None:
        return inherited
    while True:
        with contextlib.ExitStack() as cleanup:
            fd = _open(path, cleanup)
            if os.fstat(fd).st_mode & _GROUP_OTHER_BITS:
                fd = _replace(path, fd, cleanup)
            else:
                fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if trusted_paths.is_same_file(path, fd):
                return os.dup(fd)


def _open(path: Path, cleanup: contextlib.ExitStack) -> int:
    """Open or create a private lock file. Root gives it to the directory's owner, who may be the daemon's user."""
    fd = trusted_paths.open_file(path, os.O_RDWR | os.O_CREAT)
    cleanup.callback(os.close, fd)
    owner = path.parent.stat()
    if owner.st_uid and os.geteuid() == 0 == os.fstat(fd).st_uid:
        trusted_paths.chown_file(fd, owner.st_uid, owner.st_gid)
    return fd


def _replace(path: Path, old_fd: int, cleanup: contextlib.ExitStack) -> int:
    """Replace a lock file that others can open with a new, already locked one, and return its descriptor.

    Only the holder of the new file's lock replaces the old file.
    """
    new_path = path.with_name(f"{path.name}.new")
    new_fd = _open(new_path, cleanup)
    fcntl.flock(new_fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    if trusted_paths.is_same_file(new_path, new_fd) and trusted_paths.is_same_file(path, old_fd):
        if _is_held_by_daemon(old_fd):
            new_path.unlink()
            raise BlockingIOError
        new_path.rename(path)
    return new_fd


def _is_held_by_daemon(fd: int) -> bool:
    """Return whether a daemon holds the file's lock. If not, none can take it until `fd` is closed."""
    if try_lock(fd):
        return False
    reader = os.open(f"/proc/self/fd/{fd}", os.O_RDONLY | os.O_CLOEXEC)
    os.dup2(reader, fd, inheritable=False)  # This process must not count as a writer.
    os.close(reader)
    try:  # A lease break sends a signal, so choose one that is ignored.
        fcntl.fcntl(fd, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_RDLCK)
    except OSError:  # A daemon has it open, or the file system does not support leases.
        return True
    return False
