"""The check that no other user can modify a release before or while a daemon runs it.

The manifest's digests only detect accidents, because a user who can edit the code can also edit the manifest.
"""

from __future__ import annotations

import contextlib
import grp
import os
import pwd
import stat
from pathlib import Path

from flurm.otp.upgrade import UpgradeError

MAX_FILES = 500_000
MAX_SYMLINKS = 40


def resolve_trusted(directory: Path, installed: Path) -> Path:
    """Resolve `directory`. Raise UpgradeError unless only trusted users can change its path and its contents.

    These are root, this process's user and the owner of the `installed` package, whose code the daemon runs anyway.
    """
    owners = {0, os.geteuid()}
    with contextlib.suppress(OSError):
        owners.add((installed / "flurm").stat().st_uid)
    directory = _resolve(directory, owners)
    pending, seen = [directory], set()
    while pending:
        if (path := pending.pop()) in seen:
            continue
        seen.add(path)
        if len(seen) > MAX_FILES:
            raise UpgradeError(f"{directory} has more than {MAX_FILES} files; give the release a directory of its own")
        info = path.lstat()
        if stat.S_ISLNK(info.st_mode):
            pending.append(_resolve(path, owners))
            continue
        _check_writers(path, info, owners)
        if stat.S_ISDIR(info.st_mode):  # Python imports nothing from hidden directories, such as .git.
            pending += (child for child in path.iterdir() if not child.name.startswith("."))
    return directory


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
    elif info.st_mode & stat.S_IWOTH or (info.st_mode & stat.S_IWGRP and not _has_private_group(info)):
        problem = "is writable by other users; run `chmod go-w` on it"
    else:
        return
    raise UpgradeError(f"refusing to run code that another user can modify: {path} {problem}")


def _has_private_group(info: os.stat_result) -> bool:
    """Return whether a file's group consists of its owner alone, as is usual with umask 002."""
    try:
        user, group = pwd.getpwuid(info.st_uid).pw_name, grp.getgrgid(info.st_gid)
    except KeyError:
        return False
    return group.gr_name == user and set(group.gr_mem) <= {user}
