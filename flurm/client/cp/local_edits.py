"""The decision whether a job's file may replace a local one.

It compares three versions: the job's, the local one, and the original in the job's snapshot.

    the job's file   the local file                                   result
    the original     any                                              kept
    changed or new   the original, the same, or an unedited fetch     replaced
    new              never fetched, and empty or older than the job   replaced
    changed or new   any other                                        kept as a conflict, or replaced with --force
"""

from __future__ import annotations

import hashlib
import os
import stat
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple

from flurm.client.cp.fetched_files import FetchedFiles, stamp_of
from flurm.client.cp.originals import Originals, OriginalsReader, Version
from flurm.util.file_copy.pages import FAILED, KEPT, Entry
from protocol.code_snapshots import CHUNK_BYTES


class Origin(NamedTuple):
    """Where the files of one copy come from."""

    submit_s: int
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

    def check(self, origin: Origin, entry: Entry, arrived: Path, local: Path) -> Entry | None:
        """Return why the `local` file stays, or None if `arrived` takes its place. Raises CommandError or OSError."""
        key = f"{self._resolve(str(local.parent))}/{local.name}"
        if os.path.lexists(local) and (refusal := self._refuse(origin, entry, _File(arrived), _File(local), key)):
            return refusal
        self._fetched.add(key, arrived.lstat())
        return None

    def _refuse(self, origin: Origin, entry: Entry, theirs: _File, ours: _File, key: str) -> Entry | None:
        originals, fetched_stamp = origin.load_originals(), self._fetched.find(key)
        original = (originals or {}).get(origin.locate(entry.path))
        if original and original.target and "/" not in entry.path and theirs.matches(original.target.version):
            original = original.target  # A source that is a link arrives as the file to which it leads.
        is_unedited_fetch = fetched_stamp == stamp_of(ours.status)
        if original and theirs.matches(original.version):
            if ours.matches(original.version):
                return Entry(KEPT, entry.path)
            if is_unedited_fetch and original.mtime_ns not in (None, theirs.status.st_mtime_ns):
                return None  # The job has written a result that equals the original.
            if entry.path == origin.named_path:  # Success would pass off another file as the job's.
                return self._conflict(entry, ours, "differs")
            return Entry(KEPT, entry.path, f"the job has not changed it, so the local {ours.path} stays")
        if is_unedited_fetch or (original and ours.matches(original.version)) or ours.equals(theirs):
            return None
        is_unrelated = originals is not None and original is None and fetched_stamp is None
        if is_unrelated and (ours.status.st_mtime < origin.submit_s or not ours.status.st_size):  # Scripts use mktemp.
            return None
        return self._conflict(entry, ours, "has changes of its own")

    def _conflict(self, entry: Entry, ours: _File, problem: str) -> Entry | None:
        text = f"the local {ours.path} {problem}, so it stays; --force replaces it"
        return None if self._is_forced else Entry(FAILED, entry.path, text)


class _File:
    """A local file or link, which is read only if its size leaves a doubt."""

    def __init__(self, path: Path) -> None:
        self.path, self.status, self._content = path, path.lstat(), cache(self._read)

    def matches(self, version: Version) -> bool:
        return self.status.st_size == version.size and self._content() == version.content

    def equals(self, other: _File) -> bool:
        return self.status.st_size == other.status.st_size and self._content() == other._content()

    def _read(self) -> tuple[bytes, ...] | bytes:
        if stat.S_ISLNK(self.status.st_mode):
            return os.readlink(os.fsencode(self.path))  # noqa: PTH115
        with self.path.open("rb") as file:
            return tuple(hashlib.sha256(chunk).digest() for chunk in iter(partial(file.read, CHUNK_BYTES), b""))
