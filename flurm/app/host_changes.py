"""The record of whether FLURM may change this host outside its own directories, and of what it has created there.

`flurm.cli.cluster.hosts.preparation` writes it, and the daemon reads it before it touches /etc/hosts. A host
that joined under 0.2.0 has no record, and is left alone.
"""

import contextlib
import fcntl
import os
from collections.abc import Iterator
from pathlib import Path

import msgspec

from flurm.portable import trusted_paths
from flurm.storage.files import write_atomically

RECORD_FILE, LOCK_FILE = "host-changes.json", "host-changes.lock"


class HostChanges(msgspec.Struct, frozen=True):
    """The administrator's choice, and the files and directories that FLURM has created, oldest first."""

    is_enabled: bool
    created: tuple[str, ...] = ()


def read(state_dir: str) -> HostChanges | None:
    """Return the record, or None if there is none. Raises OSError."""
    path = Path(state_dir, RECORD_FILE)
    try:
        return msgspec.json.decode(path.read_bytes(), type=HostChanges)
    except FileNotFoundError:
        return None
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise OSError(f"{path} is corrupt ({error}); delete it and run `flurm prepare-host`") from error


def is_enabled(state_dir: str) -> bool:
    """Return whether FLURM may change this host. Raises OSError."""
    return (record := read(state_dir)) is not None and record.is_enabled


def write(state_dir: str, record: HostChanges) -> None:
    """Durably replace the record. Raises StorageError."""
    write_atomically(Path(state_dir, RECORD_FILE), [msgspec.json.encode(record), b"\n"], 0o644)


@contextlib.contextmanager
def locked(state_dir: str) -> Iterator[None]:
    """Keep the daemon and commands from editing /etc/hosts at the same time. Raises OSError."""
    fd = trusted_paths.open_file(Path(state_dir, LOCK_FILE), os.O_RDWR | os.O_CREAT)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX)
        yield
    finally:
        os.close(fd)
