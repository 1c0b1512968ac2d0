"""Opening files in directories that somebody else may write in, such as those that root's daemon gave to SlurmUser.

Who may write in a directory may put a link in the place of any name there, at any moment. So a path is walked one name
at a time below open directories. A symbolic link is followed where root or this process's user has put it there, and
refused where somebody else has; so is a hard link to a file that is none of theirs. What is given to another user is
first opened, and only then looked at. Standard library only.
"""

from __future__ import annotations

import contextlib
import errno
import os
import stat
from collections.abc import Callable, Iterator
from pathlib import Path

from flurm.portable import files

__all__ = ["give", "give_all", "is_at", "make_directory", "open_file", "open_log"]

_LOG_MODES = 0o640
"""The most that may be allowed on a log that is there: a site may have let a group read it."""
_MOST_LINKS = 40

Made = Callable[[int], object]


def open_file(path: Path, flags: int, mode: int = 0o600) -> int:
    """Open a file, whose name nobody else has made another one's. Raises OSError."""
    with _named(path):
        parent, name = _parent(path)
        try:
            handle = os.open(name, flags | os.O_CLOEXEC | _no_link(parent), mode, dir_fd=parent)
            if _is_planted(os.fstat(parent), os.fstat(handle)):
                os.close(handle)
                raise PermissionError(errno.EPERM, "refusing to open a hard link to another user's file")
            return handle
        finally:
            os.close(parent)


def open_log(path: Path) -> int:
    """Open a file to add to, made for its owner only; one that all may read is so no longer. Raises OSError."""
    handle = open_file(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    found = os.fstat(handle)
    if stat.S_ISREG(found.st_mode) and stat.S_IMODE(found.st_mode) & ~_LOG_MODES:
        with contextlib.suppress(PermissionError):  # it belongs to somebody else, who lets us write
            os.fchmod(handle, 0o600)
    return handle


def make_directory(path: Path, made: Made = lambda directory: None) -> int:
    """Open a directory (for `dir_fd`), made with all above it where missing. Raises OSError.

    `made` is called with each directory that was made, open.
    """
    with _named(path):
        parent, name = _parent(path, made)
        try:
            return _entered(parent, name, made)
        finally:
            os.close(parent)


def give_all(directory: int, uid: int, gid: int) -> None:
    """Give an open directory to a user with the files and directories in it.

    But for what has a second name: that may lie where the user must not write, who has put the link here.
    """
    for _, _, names, handle in os.fwalk(".", dir_fd=directory):
        os.fchown(handle, uid, gid)
        for name in names:
            with contextlib.suppress(OSError):  # a link, a socket, or gone
                file = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=handle)
                try:
                    give(file, uid, gid)
                finally:
                    os.close(file)


def give(file: int, uid: int, gid: int) -> None:
    """Give an open file to a user, unless it has a second name."""
    found = os.fstat(file)
    if stat.S_ISREG(found.st_mode) and found.st_nlink == 1:
        os.fchown(file, uid, gid)


def is_at(path: Path, file: int) -> bool:
    """Whether a path still leads to an open file."""
    try:
        return os.path.samestat(path.stat(), os.fstat(file))
    except FileNotFoundError:
        return False


@contextlib.contextmanager
def _named(path: Path) -> Iterator[None]:
    """Have errors name the whole path: the system is told but the last name of it."""
    try:
        yield
    except OSError as error:
        error.filename = str(path)
        raise


def _parent(path: Path, made: Made | None = None) -> tuple[int, str]:
    """The directory that a path ends in, open, and the last name, which is no link that is to be followed."""
    names, links = list(reversed(path.absolute().parts)), 0
    with contextlib.ExitStack() as opened:
        handle = -1
        while True:
            name = names.pop() if names else "."
            target = _link(handle, name, path) if handle >= 0 else None
            if target is not None:
                links += 1
                if links > _MOST_LINKS:
                    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), str(path))
                names.extend(reversed(target.parts))
            elif names or handle < 0:
                handle = _entered(handle, name, made)
                opened.callback(os.close, handle)
            else:
                return os.dup(handle), name


def _link(directory: int, name: str, path: Path) -> Path | None:
    """Where a symbolic link leads; None for what is none. Raises PermissionError for one of somebody else."""
    if not _no_link(directory) or (link := files.link_in(directory, name)) is None:
        return None
    uid, target = link
    if not _is_trusted(os.fstat(directory), uid):
        raise PermissionError(
            errno.EPERM,
            f"refusing to follow the symbolic link {name}, which is owned by untrusted user {uid}",
            str(path),
        )
    return Path(target)


def _is_trusted(directory: os.stat_result, uid: int) -> bool:
    """Whether a link that this user has put into a directory is followed. Root follows none of another user."""
    if uid in (0, os.geteuid()):
        return True
    return os.geteuid() != 0 and uid == directory.st_uid and not directory.st_mode & stat.S_IWOTH


def _entered(directory: int, name: str, made: Made | None) -> int:
    """The directory of that name, open; it is made where it is missing and there is `made`."""
    flags = files.HOLD | os.O_DIRECTORY | os.O_CLOEXEC
    if directory < 0 or name == "/":
        return os.open("/", flags)
    flags |= _no_link(directory)
    try:
        return os.open(name, flags, dir_fd=directory)
    except FileNotFoundError:
        if made is None:
            raise
    try:
        os.mkdir(name, 0o755, dir_fd=directory)
    except FileExistsError:  # made by somebody else meanwhile
        return os.open(name, flags, dir_fd=directory)
    handle = os.open(name, flags, dir_fd=directory)
    made(handle)
    return handle


def _no_link(directory: int) -> int:
    """The flag that has no link followed. In /proc they are the kernel's own: /dev/stdout leads there."""
    with contextlib.suppress(OSError):
        if os.fstat(directory).st_dev == os.stat("/proc/self").st_dev:  # noqa: PTH116
            return 0
    return os.O_NOFOLLOW


def _is_planted(directory: os.stat_result, file: os.stat_result) -> bool:
    """Whether somebody else may have given a file its name here: one that has several, where others may write."""
    if not stat.S_ISREG(file.st_mode) or file.st_nlink < 2:
        return False
    return bool(directory.st_mode & stat.S_IWOTH) or directory.st_uid not in (0, os.geteuid(), file.st_uid)
