"""The check that no other user can modify a release or an installation before or while a daemon runs it.

The manifest's digests only detect accidents, because a user who can edit the code can also edit the manifest.
"""

import contextlib
import errno
import grp
import os
import pwd
import stat
import struct
import sys
from collections.abc import Iterable
from pathlib import Path

from flurm.otp.upgrade import UpgradeError

MAX_FILES = 500_000
MAX_SYMLINKS = 40
_ACL_USER, _ACL_GROUP = 0x02, 0x08
"""The tags of ACL entries that name a user or a group (linux/posix_acl.h)."""


def resolve_trusted(directory: Path, installed: Path) -> Path:
    """Resolve `directory`. Raise UpgradeError unless only trusted users can change its path and its contents.

    These are root, this process's user and the owner of the `installed` package, whose code the daemon runs anyway.
    """
    owners = {0, os.geteuid()}
    with contextlib.suppress(OSError):
        owners.add((installed / "flurm").stat().st_uid)
    directory = _resolve(directory, owners)
    _check_trees([directory], owners)
    return directory


def check_code(paths: Iterable[Path], owners: set[int]) -> None:
    """Raise UpgradeError unless only `owners` can change these files and trees, or create the missing ones."""
    existing = []
    for path in paths:
        try:
            existing.append(_resolve(path, owners))
        except (FileNotFoundError, NotADirectoryError) as error:
            _check_parent(Path(error.filename), owners)
    _check_trees(existing, owners)


def _check_trees(roots: list[Path], owners: set[int]) -> None:
    pending, seen = roots[::-1], set()
    while pending:
        if (path := pending.pop()) in seen:
            continue
        seen.add(path)
        if len(seen) > MAX_FILES:
            raise UpgradeError(f"more than {MAX_FILES} files surround {path}; give the release a directory of its own")
        try:
            info = path.lstat()
            if stat.S_ISLNK(info.st_mode):
                pending.append(_resolve(path, owners))
                continue
            _check_writers(path, info, owners)
            if stat.S_ISDIR(info.st_mode):  # Python imports nothing from hidden directories, such as .git.
                pending += (child for child in path.iterdir() if not child.name.startswith("."))
        except FileNotFoundError as error:  # A link is dangling, or a temporary file has gone.
            _check_parent(Path(error.filename), owners)


def _check_parent(missing: Path, owners: set[int]) -> None:
    """Raise UpgradeError if an untrusted user could create a file, which even a sticky directory allows."""
    with contextlib.suppress(FileNotFoundError):
        _check_writers(missing.parent, missing.parent.lstat(), owners)


def _resolve(path: Path, owners: set[int]) -> Path:
    """Resolve a path, and raise UpgradeError if an untrusted user controls any directory or link on the way."""
    resolved, names, links = Path("/"), list(reversed(path.absolute().parts)), 0
    while names:
        name = names.pop()
        step = resolved.parent if name == ".." else resolved / name
        info = step.lstat()
        is_link = stat.S_ISLNK(info.st_mode)
        # A link's mode means nothing. In a sticky directory, such as /tmp, users can replace only their own entries.
        if info.st_uid not in owners or not (is_link or info.st_mode & stat.S_ISVTX):
            _check_writers(step, info, owners)
        if not is_link:
            resolved = step
        elif (links := links + 1) > MAX_SYMLINKS:
            raise UpgradeError(f"{path} has too many levels of symbolic links")
        else:
            names += reversed(step.readlink().parts)
    return resolved


def _check_writers(path: Path, info: os.stat_result, owners: set[int]) -> None:
    """Raise UpgradeError if an untrusted user owns a file or may write to it."""
    if info.st_uid not in owners:
        problem = f"belongs to user {info.st_uid}; make root or the daemon's user its owner"
    elif info.st_mode & stat.S_IWOTH or (info.st_mode & stat.S_IWGRP and not _is_trusted_group(info.st_gid, owners)):
        problem = "is writable by other users; run `chmod go-w` on it"
    elif info.st_mode & stat.S_IWGRP and _has_untrusted_acl(path, owners):  # These mode bits are the ACL's mask.
        problem = "has an ACL that lets other users write to it; run `setfacl -b` on it"
    else:
        return
    raise UpgradeError(f"refusing to run code that another user can modify: {path} {problem}")


def _has_untrusted_acl(path: Path, owners: set[int]) -> bool:
    """Return whether a file's access ACL grants write permission to an untrusted user or group."""
    try:
        acl = os.getxattr(path, "system.posix_acl_access") if sys.platform == "linux" else b""
    except OSError as error:
        if error.errno in (errno.ENODATA, errno.ENOTSUP):
            return False
        raise
    writers = [(tag, number) for tag, rights, number in struct.iter_unpack("<HHI", acl[4:]) if rights & os.W_OK]
    return any(
        (tag == _ACL_USER and number not in owners) or (tag == _ACL_GROUP and not _is_trusted_group(number, owners))
        for tag, number in writers
    )


def _is_trusted_group(gid: int, owners: set[int]) -> bool:
    """Return whether a group is a trusted user's own, as is usual with umask 002, and has no other members."""
    try:
        group = grp.getgrgid(gid)
        return all(pwd.getpwnam(name).pw_uid in owners for name in (group.gr_name, *group.gr_mem))
    except KeyError:
        return False
