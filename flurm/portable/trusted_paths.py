"""Opens files safely in directories that another user can write, such as SlurmUser's when running as root.

That user can replace any name with a link at any time, so a path is resolved one component at a time relative to open
directories. Symbolic links made by root or this process's user are followed and other users' are refused, as are hard
links to files that they do not own. A file is opened before it is inspected for a change of owner.
"""

import contextlib
import errno
import os
import stat
from collections.abc import Callable, Iterator
from pathlib import Path

from flurm.portable import files

_MAX_LOG_MODE = 0o640
"""The widest mode allowed on an existing log. A site may have made it group-readable."""
_MAX_SYMLINKS = 40

CreateCallback = Callable[[int], object]


def open_file(path: Path, flags: int, mode: int = 0o600) -> int:
    """Open a file, refusing symbolic and hard links that other users may have planted.

    Return its descriptor. Raises OSError.
    """
    with _errors_with_path(path):
        parent, name = _open_parent(path)
        try:
            fd = os.open(name, flags | os.O_CLOEXEC | _nofollow_flag(parent), mode, dir_fd=parent)
            if _is_untrusted_hard_link(os.fstat(parent), os.fstat(fd)):
                os.close(fd)
                raise PermissionError(errno.EPERM, "refusing to open a hard link to another user's file")
            return fd
        finally:
            os.close(parent)


def open_log(path: Path) -> int:
    """Open a log for appending, creating it with mode 0600 and tightening wider permissions. Raises OSError."""
    fd = open_file(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    info = os.fstat(fd)
    if stat.S_ISREG(info.st_mode) and stat.S_IMODE(info.st_mode) & ~_MAX_LOG_MODE:
        with contextlib.suppress(PermissionError):  # Another user owns it and lets us write to it.
            os.fchmod(fd, 0o600)
    return fd


def make_directory(path: Path, on_create: CreateCallback = lambda directory: None) -> int:
    """Open a directory for use as `dir_fd`, creating it and any missing parents. Raises OSError.

    `on_create` is called with the descriptor of each directory that is created.
    """
    with _errors_with_path(path):
        parent, name = _open_parent(path, on_create)
        try:
            return _open_subdirectory(parent, name, on_create)
        finally:
            os.close(parent)


def chown_tree(directory: int, uid: int, gid: int) -> None:
    """Recursively change the owner of an open directory, skipping files with several hard links.

    The new owner could have planted such a link to a file that they must not write.
    """
    for _, _, names, dir_fd in os.fwalk(".", dir_fd=directory):
        os.fchown(dir_fd, uid, gid)
        for name in names:
            with contextlib.suppress(OSError):  # It is a symlink or a socket, or was deleted.
                fd = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=dir_fd)
                try:
                    chown_file(fd, uid, gid)
                finally:
                    os.close(fd)


def chown_file(fd: int, uid: int, gid: int) -> None:
    """Change the owner of an open regular file, unless it has several hard links."""
    info = os.fstat(fd)
    if stat.S_ISREG(info.st_mode) and info.st_nlink == 1:
        os.fchown(fd, uid, gid)


def is_same_file(path: Path, fd: int) -> bool:
    """Return whether `path` still refers to the open file `fd`."""
    try:
        return os.path.samestat(path.stat(), os.fstat(fd))
    except FileNotFoundError:
        return False


@contextlib.contextmanager
def _errors_with_path(path: Path) -> Iterator[None]:
    """Put the full path in any OSError, because the system calls see only its last component."""
    try:
        yield
    except OSError as error:
        error.filename = str(path)
        raise


def _open_parent(path: Path, on_create: CreateCallback | None = None) -> tuple[int, str]:
    """Resolve a path, refusing other users' symlinks; return (parent directory descriptor, final name).

    If `on_create` is given, missing parents are created and it is called with the descriptor of each.
    """
    names, links = list(reversed(path.absolute().parts)), 0
    with contextlib.ExitStack() as cleanup:
        fd = -1
        while True:
            name = names.pop() if names else "."
            target = _read_trusted_link(fd, name, path) if fd >= 0 else None
            if target is not None:
                links += 1
                if links > _MAX_SYMLINKS:
                    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), str(path))
                names.extend(reversed(target.parts))
            elif names or fd < 0:
                fd = _open_subdirectory(fd, name, on_create)
                cleanup.callback(os.close, fd)
            else:
                return os.dup(fd), name


def _read_trusted_link(directory: int, name: str, path: Path) -> Path | None:
    """Return the target of the symlink `name` in an open directory, or None if it is none or in /proc.

    Raises PermissionError, naming `path`, if an untrusted user owns the link.
    """
    if not _nofollow_flag(directory) or (link := files.read_symlink(directory, name)) is None:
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
    """Return whether a symlink owned by `uid` in this directory may be followed. Root follows only its own."""
    if uid in (0, os.geteuid()):
        return True
    return os.geteuid() != 0 and uid == directory.st_uid and not directory.st_mode & stat.S_IWOTH


def _open_subdirectory(directory: int, name: str, on_create: CreateCallback | None) -> int:
    """Open a subdirectory, creating it if it is missing and `on_create` is given."""
    flags = files.O_LOOKUP | os.O_DIRECTORY | os.O_CLOEXEC
    if directory < 0 or name == "/":
        return os.open("/", flags)
    flags |= _nofollow_flag(directory)
    try:
        return os.open(name, flags, dir_fd=directory)
    except FileNotFoundError:
        if on_create is None:
            raise
    try:
        os.mkdir(name, 0o755, dir_fd=directory)
    except FileExistsError:  # Another process created it concurrently.
        return os.open(name, flags, dir_fd=directory)
    fd = os.open(name, flags, dir_fd=directory)
    on_create(fd)
    return fd


def _nofollow_flag(directory: int) -> int:
    """Return O_NOFOLLOW, or 0 inside /proc, whose links are the kernel's own. /dev/stdout leads there."""
    with contextlib.suppress(OSError):
        if os.fstat(directory).st_dev == os.stat("/proc/self").st_dev:  # noqa: PTH116
            return 0
    return os.O_NOFOLLOW


def _is_untrusted_hard_link(directory: os.stat_result, file: os.stat_result) -> bool:
    """Return whether a file has several hard links and another user could have created this one."""
    if not stat.S_ISREG(file.st_mode) or file.st_nlink < 2:
        return False
    return bool(directory.st_mode & stat.S_IWOTH) or directory.st_uid not in (0, os.geteuid(), file.st_uid)
