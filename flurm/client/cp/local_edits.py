"""The decision whether a job's file may replace a local one.

Without --force, `flurm cp` replaces only a file that it could bring back. It compares three versions: the job's, the
local one, and the original in the job's snapshot. `ACTIONS` is the table in the manual.
"""

import enum
import hashlib
import os
import stat
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple

from flurm.client.cp.fetched_files import FetchedFiles, origin_of, stamp_of
from flurm.client.cp.originals import OriginalsReader
from flurm.trees.listing import FAILED, SKIPPED, Entry
from flurm.unpacking.originals import Original, Originals, Version
from protocol.code_snapshots import CHUNK_BYTES


class Theirs(enum.Enum):
    """The job's change to its file."""

    UNCHANGED = "Unchanged from the snapshot"
    CHANGED = "Changed or new"


class Ours(enum.Enum):
    """Whether the local file could be brought back after it has been replaced."""

    RECOVERABLE = "Empty, equal, as in the snapshot, or as you fetched it"
    UNIQUE = "Any other"


class Action(enum.Enum):
    """The outcome for the local file."""

    KEEP = "Yours stays, even with `--force`. The command names it if it differs."
    REPLACE = "It is replaced."
    CONFLICT = "Yours stays and is named, and the exit status is 1. `--force` replaces it."


ACTIONS = {
    (Theirs.UNCHANGED, Ours.RECOVERABLE): Action.KEEP,
    (Theirs.UNCHANGED, Ours.UNIQUE): Action.KEEP,
    (Theirs.CHANGED, Ours.RECOVERABLE): Action.REPLACE,
    (Theirs.CHANGED, Ours.UNIQUE): Action.CONFLICT,
}


class Origin(NamedTuple):
    """Where the files of one copy come from."""

    load_originals: Callable[[], Originals | None]
    """Returns the job's snapshot, which is empty if it had none, or None if it is unknown."""
    locate: Callable[[str], str]
    """Converts the path of an entry to one in the snapshot."""
    named_path: str
    """The entry that the user has asked for by its name."""


class EditGuard:
    """Keeps the local edits during the downloads of one command."""

    def __init__(self, fetched: FetchedFiles, *, is_forced: bool) -> None:
        """Prepare to decide. With `is_forced`, the job's version wins a conflict."""
        self._fetched, self._is_forced, self._resolve = fetched, is_forced, cache(os.path.realpath)
        self.manifests = OriginalsReader()

    def check(self, origin: Origin, entry: Entry, arrived: str, local: str) -> Entry | None:
        """Return why the `local` file stays, or None if `arrived` takes its place. Raises CommandError or OSError."""
        key = self._key_of(local)
        if os.path.lexists(local) and (refusal := self._refuse(origin, entry, _File(arrived), _File(local), key)):
            return refusal
        self._fetched.add(key, os.lstat(arrived), origin_of(entry))
        return None

    def is_current(self, entry: Entry, local: str) -> bool:
        """Return whether a file was fetched from this very version of an entry, and has not been edited."""
        try:
            stamp = stamp_of(os.lstat(local))
        except OSError:
            return False
        origin = origin_of(entry)
        return bool(origin) and not self._is_forced and self._fetched.find(self._key_of(local)) == (stamp, origin)

    def _key_of(self, local: str) -> str:
        directory, _, name = local.rpartition("/")
        return f"{self._resolve(directory)}/{name}"

    def _refuse(self, origin: Origin, entry: Entry, theirs: _File, ours: _File, key: str) -> Entry | None:
        original, is_as_fetched = (
            _find_original(origin, entry, theirs),
            self._fetched.find(key)[0] == stamp_of(ours.status),
        )
        is_original = original is not None and ours.matches(original.version)
        is_recoverable = not ours.status.st_size or is_as_fetched or is_original or ours.equals(theirs)
        is_unchanged = original is not None and theirs.matches(original.version)
        if original and is_unchanged and not is_original:
            # A later result can equal the original. And success must not pass off another file as the named one.
            is_rewritten = is_as_fetched and original.mtime_ns not in (None, theirs.status.st_mtime_ns)
            is_unchanged = not (is_rewritten or entry.path == origin.named_path)
        row = Theirs.UNCHANGED if is_unchanged else Theirs.CHANGED, Ours.RECOVERABLE if is_recoverable else Ours.UNIQUE
        match ACTIONS[row]:
            case Action.KEEP if is_original:
                return Entry(SKIPPED, entry.path)
            case Action.KEEP:
                return Entry(SKIPPED, entry.path, target=f"the job has not changed it, so the local {ours.path} stays")
            case Action.CONFLICT if not self._is_forced:
                text = f"the local {ours.path} differs and may be the only copy, so it stays; --force replaces it"
                return Entry(FAILED, entry.path, target=text)
        return None


def _find_original(origin: Origin, entry: Entry, theirs: _File) -> Original | None:
    original = (origin.load_originals() or {}).get(origin.locate(entry.path))
    if original and original.target and "/" not in entry.path and theirs.matches(original.target.version):
        return original.target  # A source that is a link arrives as the file to which it leads.
    return original


class _File:
    """A local file or link, which is read only if its size leaves a doubt."""

    def __init__(self, path: str) -> None:
        self.path, self.status, self._content = Path(path), os.lstat(path), cache(self._read)

    def matches(self, version: Version) -> bool:
        return self.status.st_size == version.size and self._content() == version.content

    def equals(self, other: _File) -> bool:
        return self.status.st_size == other.status.st_size and self._content() == other._content()

    def _read(self) -> tuple[bytes, ...] | bytes:
        if stat.S_ISLNK(self.status.st_mode):
            return os.readlink(os.fsencode(self.path))  # noqa: PTH115
        with self.path.open("rb") as file:
            return tuple(hashlib.sha256(chunk).digest() for chunk in iter(partial(file.read, CHUNK_BYTES), b""))
