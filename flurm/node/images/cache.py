"""One user's images and named containers on a node. Only that user's processes touch it.

    CACHE/UID/RUNTIME/
        lock                held by the one step that adds or removes something
        entries/KEY         an image or a named container; locked shared while in use, and touched at each use
        roots/ID/           an unpacked root file system
        store/              Podman's image store
        steps/NAME/         the files of one step's container, locked while its keeper lives

An entry is written after its content and deleted before it, so an interrupted change leaves only content without an
entry, which the next eviction removes.
"""

import contextlib
import fcntl
import json
import os
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, NotRequired, TypedDict

from flurm.node import spool
from flurm.portable.files import try_lock
from flurm.portable.syscalls import call_libc

_POLL_S = 0.1
_REPLACED = "replaced-"
NAMED = "name-"
"""The start of a named container's key."""
_NEW_STEP_S = 60.0
"""A younger step directory may not have been locked yet."""


class Entry(TypedDict):
    """An image or a named container."""

    id: str
    """The name of a directory in roots/, or else Podman's ID of the image."""
    bytes: int
    """The size in Podman's store. Directories are measured, because a named container can grow."""
    environment: dict[str, str]
    user: NotRequired[str]
    """The name of the user who created a named container (`flurm.util.user_names`)."""


class Cache:
    """The cache of one user and runtime."""

    def __init__(self, directory: Path, limit_mib: int) -> None:
        """Create the cache's directories. A limit of 0 means none. Raises OSError."""
        self.directory, self._limit_bytes = directory, limit_mib << 20
        self.roots, self.steps, self._entries = directory / "roots", directory / "steps", directory / "entries"
        for path in (directory, self.roots, self.steps, self._entries):
            path.mkdir(0o700, exist_ok=True)

    def use(self, key: str) -> Entry | None:
        """Return an entry, if it exists, and protect it from eviction for the life of this process."""
        try:
            fd = os.open(self._entries / key, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            return None
        fcntl.flock(fd, fcntl.LOCK_SH)
        if os.fstat(fd).st_nlink and (entry := _parse(fd)):
            os.utime(fd)
            return entry
        os.close(fd)
        return None

    def added_since(self, key: str, time_s: float) -> bool:
        """Return whether an entry was written after a time."""
        return bool((spool.read_record(self._entries, key) or {}).get("added_s", 0) >= time_s)

    def add(self, key: str, entry: Entry) -> None:
        """Store and use an entry, under `locked`. One that it replaces stays until no step uses it."""
        with (self.directory / "lock").open() as file:  # After a power failure, an entry must have its content.
            call_libc("syncfs", file.fileno())
        with contextlib.suppress(FileNotFoundError):
            (self._entries / key).rename(self._entries / f"{_REPLACED}{os.urandom(8).hex()}")
        spool.write_record(self._entries, key, {**entry, "added_s": time.time()})
        self.use(key)

    @contextlib.contextmanager
    def locked(self, on_wait: Callable[[], None]) -> Iterator[None]:
        """Keep the user's other steps from changing the cache. `on_wait` is called until they are done."""
        with (self.directory / "lock").open("w") as file:
            while not try_lock(file.fileno()):
                on_wait()
                time.sleep(_POLL_S)
            yield

    def evict(self) -> set[str]:
        """Delete the least recently used images beyond the limit, under `locked`. Return the IDs that remain.

        Named containers stay, because they hold the user's work.
        """
        paths = sorted(self._entries.iterdir(), key=lambda path: path.stat().st_mtime_ns)
        entries = {path: spool.read_record(self._entries, path.name) or {} for path in paths}
        sizes = {entry["id"]: self._size(entry) for entry in entries.values() if entry}

        def remaining() -> set[str]:
            return {entry["id"] for entry in entries.values() if entry}

        evictable = (path for path in paths if not path.name.startswith(NAMED))
        for path in sorted(evictable, key=lambda path: not path.name.startswith(_REPLACED)):
            if path.name.startswith(_REPLACED) or 0 < self._limit_bytes < sum(sizes[id_] for id_ in remaining()):
                with path.open() as file:
                    if try_lock(file.fileno()):
                        path.unlink()
                        del entries[path]
        return remaining()

    def named_entries_over_limit(self) -> list[Path]:
        """Return the entries of the named containers if they alone fill the cache, and otherwise nothing."""
        paths = sorted(self._entries.glob(f"{NAMED}*"))
        entries = filter(None, (spool.read_record(self._entries, path.name) for path in paths))
        return paths if 0 < self._limit_bytes <= sum(map(self._size, entries)) else []

    def _size(self, entry: Mapping[str, Any]) -> int:
        return int(entry["bytes"] or _disk_usage(self.roots / entry["id"]))

    def claim_step_directory(self, name: str) -> Path:
        """Create a directory that belongs to this process until it ends."""
        (path := self.steps / name).mkdir(0o700)
        fcntl.flock(os.open(path, os.O_RDONLY | os.O_CLOEXEC), fcntl.LOCK_EX)
        return path

    def abandoned_step_directories(self) -> Iterator[Path]:
        """Yield the directories that steps have left behind, as they do when the node loses power."""
        for path in self.steps.iterdir():
            with contextlib.suppress(FileNotFoundError):
                fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
                try:
                    if os.fstat(fd).st_mtime < time.time() - _NEW_STEP_S and try_lock(fd):
                        yield path
                finally:
                    os.close(fd)


def _parse(fd: int) -> Entry | None:
    with contextlib.suppress(ValueError), open(fd, closefd=False) as file:  # A power failure can truncate it.
        entry: Entry = json.load(file)
        return entry
    return None


def _disk_usage(directory: Path) -> int:
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(OSError):
                total += os.lstat(f"{parent}/{name}").st_blocks * 512
    return total
