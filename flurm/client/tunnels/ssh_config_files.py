"""The installation of a cluster's entry in the user's SSH configuration.

Each entry has a file of its own, which is replaced as a whole. The first line of the user's file includes them all,
because ssh keeps the first value of each setting. ssh refuses every host if others can write to any of these files.
"""

import contextlib
import os
import pwd
import stat
from pathlib import Path

from flurm.client.errors import CommandError
from flurm.util.atomic_write import replace_file

INCLUDE = b"Include flurm/*.conf"
_WRITABLE_BY_OTHERS = stat.S_IWGRP | stat.S_IWOTH


def user_config() -> Path:
    """Return the file that ssh reads, which does not depend on $HOME. Raises CommandError."""
    try:
        return Path(pwd.getpwuid(os.getuid()).pw_dir, ".ssh/config")
    except KeyError:
        raise CommandError(f"ssh needs an account for your user ID {os.getuid()} on this computer") from None


def install(config: Path, domain: str, entry: str) -> None:
    """Write a domain's entry, and make `config` include it. Raises CommandError."""
    entries, target = config.with_name("flurm"), Path(os.path.realpath(config))  # It may be a link into a repository.
    try:
        for directory in (config.parent, entries):
            directory.mkdir(0o700, exist_ok=True)
        replace_file(entries / f"{domain}.conf", os.fsencode(entry), 0o600)
        old, mode = (target.read_bytes(), stat.S_IMODE(target.stat().st_mode)) if target.exists() else (b"", 0o600)
        if INCLUDE not in map(bytes.strip, old.splitlines()):
            replace_file(target, b"%b\n\n%b" % (INCLUDE, old), mode & ~_WRITABLE_BY_OTHERS)
        elif mode & _WRITABLE_BY_OTHERS:
            target.chmod(mode & ~_WRITABLE_BY_OTHERS)
    except OSError as error:
        raise CommandError(
            f"cannot install the entry in {config}: {error.strerror}; without --install, the command prints it"
        ) from error


def protect_if_redirected(fd: int) -> None:
    """Keep others from writing to the user's configuration, if a shell has opened or created it as `fd`."""
    with contextlib.suppress(OSError, CommandError):  # There is no such file.
        if os.path.samestat(status := os.fstat(fd), user_config().stat()):
            os.fchmod(fd, stat.S_IMODE(status.st_mode) & ~_WRITABLE_BY_OTHERS)
