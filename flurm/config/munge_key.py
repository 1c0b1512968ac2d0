"""The secret that MUNGE credentials are sealed with: found, or made where there is none.

Order: `munge_key` where configured, the system's key where we may read it, else a key of our own below the state
directory, made on first use. Every machine of a cluster needs the same key.
"""

import contextlib
import os
import secrets
import stat
from pathlib import Path

from flurm.config.errors import ConfigError
from flurm.config.records import Config
from flurm.drafts import draft_of

SYSTEM_KEY = "/etc/munge/munge.key"
SYSTEM_SOCKET = "/run/munge/munge.socket.2"
OWN_KEY = "munge.key"
"""In the state directory."""
_has_read: set[str] = set()
"""Paths of keys that this process has read. It may have become SlurmUser since, who may not."""
OWNERS_ALONE, NOT_FOR_OTHERS, ANYBODYS = 0o066, 0o006, 0
"""What a key's file may not permit: munged wants the first of munge.key, slurmctld the second of slurm.key."""
LOWEST_BYTES, HIGHEST_BYTES, OWN_BYTES = 32, 16 << 20, 128


def load_or_create_munge_key(config: Config) -> bytes:
    """Return the key, creating one (1024 random bits, mode 0600) where none is configured and the system has none.

    Raises ConfigError where the key cannot be read, written, is shorter than 256 bits, or others have it too.
    """
    path = munge_key_path(config)
    if config.munge_key is None and path != SYSTEM_KEY and not Path(path).exists():
        create_key(path, "munge_key")
    return read_key(path, "munge_key")


def munge_key_path(config: Config) -> str:
    """Return the path of the key that is used."""
    if config.munge_key is not None:
        return config.munge_key
    is_ours = SYSTEM_KEY in _has_read or os.access(SYSTEM_KEY, os.R_OK)
    return SYSTEM_KEY if is_ours else f"{config.state_dir}/{OWN_KEY}"


def munge_socket_path(config: Config) -> str:
    """Return the socket where clients get their credentials: a running munged's where its key is ours, else our own."""
    if config.munge_socket is None and munge_key_path(config) == SYSTEM_KEY and is_socket(SYSTEM_SOCKET):
        return SYSTEM_SOCKET
    return own_munge_socket_path(config)


def is_key_withheld(config: Config) -> bool:
    """Whether a munged runs here that clients go to, and has a key that we may not read and were not given."""
    ours = config.auth_type != "munge" or config.munge_key is not None or config.munge_socket is not None
    return not ours and is_socket(SYSTEM_SOCKET) and munge_key_path(config) != SYSTEM_KEY


def is_socket(path: str) -> bool:
    """Whether there is a socket, as far as this user may see."""
    try:
        return stat.S_ISSOCK(os.stat(path).st_mode)  # noqa: PTH116 Path.is_socket raises where a directory is closed
    except OSError:
        return False


def own_munge_socket_path(config: Config) -> str:
    """Return the socket that FLURM serves, unless somebody else does."""
    return config.munge_socket or f"{config.state_dir}/munge.socket.2"


def read_key(path: str, name: str, *, lowest_bytes: int = LOWEST_BYTES, forbidden: int = OWNERS_ALONE) -> bytes:
    """The secret in a file that the configuration calls `name`, all of it. Raises ConfigError.

    forbidden: permissions that would give it away.
    """
    try:
        with Path(path).open("rb") as file:
            mode = stat.S_IMODE(os.fstat(file.fileno()).st_mode)
            key = file.read(HIGHEST_BYTES + 1)
    except OSError as error:
        hint = (
            "copy the key from another host of the cluster; for a new cluster, create a file of at least 32 random "
            f"bytes, or remove the {name} setting so that FLURM generates a key"
        )
        if isinstance(error, PermissionError):
            hint = "run as the owner of the key file, or configure a key that the current user can read"
        raise ConfigError(f"cannot read the key: {error.strerror}; {hint}", key=name, value=path) from error
    if mode & forbidden:
        whom = "its owner" if forbidden == OWNERS_ALONE else "its owner and group"
        expected = (
            f"the key file's permissions are too open (mode {mode:04o}): only {whom} may have access, because "
            f"anyone with the key can impersonate any user; run `chmod {mode & ~forbidden:04o} {path}`"
        )
        raise ConfigError(expected, key=name, value=path)
    if len(key) < lowest_bytes:
        raise ConfigError(f"expected a key of {lowest_bytes} bytes or more, found {len(key)}", key=name, value=path)
    if len(key) > HIGHEST_BYTES:
        raise ConfigError(f"expected a key of at most {HIGHEST_BYTES >> 20} MiB", key=name, value=path)
    _has_read.add(path)
    return key


def create_key(path: str, name: str) -> None:
    """Write a new key so that it is whole or absent; one that somebody else made meanwhile stays."""
    try:
        Path(path).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with draft_of(Path(path)) as draft:
            with os.fdopen(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
                file.write(secrets.token_bytes(OWN_BYTES))
                file.flush()
                os.fsync(file.fileno())
            with contextlib.suppress(FileExistsError):
                os.link(draft, path)
    except OSError as error:
        raise ConfigError(f"cannot create the key: {error.strerror}", key=name, value=path) from error
