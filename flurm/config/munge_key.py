"""Locates, reads and creates the secret key for MUNGE credentials.

The order of preference is the `munge_key` setting, the system key if it is readable, and a key generated in the state
directory on first use. All hosts of a cluster need the same key.
"""

import contextlib
import os
import secrets
import stat
from collections.abc import Iterator
from pathlib import Path

from flurm.config.errors import ConfigError
from flurm.config.records import Config
from flurm.util.atomic_write import temp_path_for

SYSTEM_KEY = "/etc/munge/munge.key"
SYSTEM_SOCKET = "/run/munge/munge.socket.2"
KEY_FILE_NAME = "munge.key"
"""The name of the generated key in the state directory."""
loaded_keys: dict[str, bytes] = {}
"""The keys that this process has read, by path. It may since have switched to SlurmUser and lost access to them."""
inherited_keys: dict[str, bytes] = {}
"""The keys that stand in for inaccessible files during a restart in place, by path."""
DENY_GROUP_AND_OTHERS, DENY_OTHERS, DENY_NONE = 0o066, 0o006, 0
"""Forbidden permission bits of key files. munged applies the first to munge.key, slurmctld the second to slurm.key."""
MIN_KEY_BYTES, MAX_KEY_BYTES, GENERATED_KEY_BYTES = 32, 16 << 20, 128


def load_or_create_munge_key(config: Config) -> bytes:
    """Return the MUNGE key, generating one if there is no configured or readable system key.

    A generated key has 1024 random bits and mode 0600. Raises ConfigError if the key cannot be read or written, is
    shorter than 256 bits, or is accessible to other users.
    """
    path = munge_key_path(config)
    if config.munge_key is None and path != SYSTEM_KEY and not Path(path).exists():
        create_key(path, "munge_key")
    return read_key(path, "munge_key")


def munge_key_path(config: Config) -> str:
    """Return the path of the MUNGE key in use: the configured, system or generated one."""
    if config.munge_key is not None:
        return config.munge_key
    use_system_key = SYSTEM_KEY in loaded_keys | inherited_keys or os.access(SYSTEM_KEY, os.R_OK)
    return SYSTEM_KEY if use_system_key else f"{config.state_dir}/{KEY_FILE_NAME}"


def munge_socket_path(config: Config) -> str:
    """Return the socket where clients get credentials: munged's if FLURM uses its key, or else FLURM's."""
    if config.munge_socket is None and munge_key_path(config) == SYSTEM_KEY and is_socket(SYSTEM_SOCKET):
        return SYSTEM_SOCKET
    return builtin_munge_socket_path(config)


def is_munged_key_unreadable(config: Config) -> bool:
    """Return whether clients use a local munged whose key FLURM cannot read, with no other key configured."""
    ignores_munged = config.auth_type != "munge" or config.munge_key is not None or config.munge_socket is not None
    return not ignores_munged and is_socket(SYSTEM_SOCKET) and munge_key_path(config) != SYSTEM_KEY


def is_socket(path: str) -> bool:
    """Return whether `path` is a socket that is visible to the current user."""
    try:
        # Path.is_socket raises on an inaccessible directory
        return stat.S_ISSOCK(os.stat(path).st_mode)  # noqa: PTH116
    except OSError:
        return False


def builtin_munge_socket_path(config: Config) -> str:
    """Return the MUNGE socket that FLURM serves unless another process already serves it."""
    return config.munge_socket or f"{config.state_dir}/munge.socket.2"


def read_key(path: str, name: str, *, min_bytes: int = MIN_KEY_BYTES, forbidden: int = DENY_GROUP_AND_OTHERS) -> bytes:
    """Return the entire contents of the key file for the setting `name`.

    Raises ConfigError if the file is unreadable, has an invalid size, or has any of the `forbidden` permission bits.
    """
    try:
        with Path(path).open("rb") as file:
            mode = stat.S_IMODE(os.fstat(file.fileno()).st_mode)
            key = file.read(MAX_KEY_BYTES + 1)
    except OSError as error:
        if isinstance(error, PermissionError) and path in inherited_keys:
            return loaded_keys.setdefault(path, inherited_keys[path])
        hint = (
            "copy the key from another host of the cluster; for a new cluster, create a file of at least 32 random "
            f"bytes, or remove the {name} setting so that FLURM generates a key"
        )
        if isinstance(error, PermissionError):
            hint = "run as the owner of the key file, or configure a key that the current user can read"
        raise ConfigError(f"cannot read the key: {error.strerror}; {hint}", key=name, value=path) from error
    if mode & forbidden:
        allowed = "its owner" if forbidden == DENY_GROUP_AND_OTHERS else "its owner and group"
        expected = (
            f"the key file's permissions are too open (mode {mode:04o}): only {allowed} may have access, because "
            f"anyone with the key can impersonate any user; run `chmod {mode & ~forbidden:04o} {path}`"
        )
        raise ConfigError(expected, key=name, value=path)
    if len(key) < min_bytes:
        raise ConfigError(f"expected a key of {min_bytes} bytes or more, found {len(key)}", key=name, value=path)
    if len(key) > MAX_KEY_BYTES:
        raise ConfigError(f"expected a key of at most {MAX_KEY_BYTES >> 20} MiB", key=name, value=path)
    loaded_keys[path] = key
    return key


@contextlib.contextmanager
def reusing_loaded_keys() -> Iterator[None]:
    """Read keys during the block as this daemon would after a restart in place."""
    inherited_keys.update(loaded_keys)
    try:
        yield
    finally:
        inherited_keys.clear()


def create_key(path: str, name: str) -> None:
    """Atomically create a random key file. If another process creates it first, keep that key.

    `name` is the key's setting, such as "munge_key", for the ConfigError that is raised on failure.
    """
    try:
        Path(path).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with temp_path_for(Path(path)) as temp_path:
            with os.fdopen(os.open(temp_path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
                file.write(secrets.token_bytes(GENERATED_KEY_BYTES))
                file.flush()
                os.fsync(file.fileno())
            with contextlib.suppress(FileExistsError):
                os.link(temp_path, path)
    except OSError as error:
        raise ConfigError(f"cannot create the key: {error.strerror}", key=name, value=path) from error
