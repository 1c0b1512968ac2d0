"""Finds the moments at which a tree that a program writes to can be copied without tearing a checkpoint.

A checkpoint may be several files, which are overwritten, renamed or deleted in any order. Nothing says when a save is
complete, so a generation is the state of the whole tree in a *pause*: no file is open for writing, and nothing has
changed for `PAUSE_S`.

Logs, heartbeats and databases would never allow a pause. A path that has been busy for `RESTLESS_S`, or open for twice
as long, is therefore *restless*, and is copied on its own. A program that keeps creating files has no pause either, so
after `MAX_WAIT_S` its closed files are copied without one. Neither applies while data is written as fast as a save
does, for up to `MAX_SAVE_S`.

`PauseFinder` is pure. `look` reads the disk for it.
"""

import os
from collections.abc import Collection, Container, Iterable
from dataclasses import dataclass
from typing import NamedTuple

from flurm.util.tree_copy import listing
from flurm.util.tree_copy.listing import FILE, VANISHED, Entry
from flurm.util.tree_copy.sending import Moment, is_open_for_writing, open_file

PAUSE_S, RESTLESS_S, MAX_WAIT_S, MAX_SAVE_S = 3.0, 10.0, 22.0, 600.0
MIN_RESTLESS_LOOKS = 4
MIN_SAVE_BYTES_PER_S = 1 << 20
MAX_BUSY, MAX_FAILURES = 10_000, 5


class Sighting(NamedTuple):
    """An entry that has changed since the last look or is open for writing."""

    entry: Entry
    is_open: bool = False


class Look(NamedTuple):
    """The result of one pass over a tree."""

    time_s: float
    digest: int
    """A number that changes with any entry, and when a file is closed."""
    sightings: list[Sighting]


def look(root: str, left_out: Container[str], since_s: float, watched: Container[str], now_s: float) -> Look:
    """Find the entries that have changed since a time, and the state of the `watched` ones. Raises OSError."""
    digest, sightings, since_ns = 0, list[Sighting](), int(since_s * 1e9)
    for entry in listing.walk(root, left_out):
        digest ^= hash(entry)
        is_recent = entry.ctime_ns >= since_ns or entry.kind == VANISHED
        if (is_recent and len(sightings) < MAX_BUSY) or entry.path in watched:
            sightings.append(Sighting(entry, entry.kind == FILE and _is_open(root, entry.path)))
    return Look(now_s, hash((digest, *(entry.path for entry, is_open in sightings if is_open))), sightings)


def _is_open(root: str, path: str) -> bool:
    try:
        fd = open_file(root, path)
    except OSError:
        return False
    try:
        return is_open_for_writing(fd)
    finally:
        os.close(fd)


@dataclass
class _Activity:
    entry: Entry
    since_s: float
    until_s: float
    """The time of the last change, or of the last look that found the file open."""
    is_open: bool
    only_grows: bool
    """Whether it has been open and has not shrunk in every look."""
    written: int = 0
    looks: int = 0
    is_restless: bool = False

    def update(self, entry: Entry, until_s: float, is_open: bool) -> int:
        """Take in a further sighting, and return about how many bytes were written since the last."""
        has_grown = entry.inode == self.entry.inode and entry.size >= self.entry.size
        written = entry.size - self.entry.size if has_grown else entry.size
        self.only_grows &= is_open and has_grown
        self.entry, self.until_s, self.is_open = entry, until_s, is_open
        self.written, self.looks = self.written + written, self.looks + 1
        busy_s = until_s - self.since_s
        is_long = self.looks >= MIN_RESTLESS_LOOKS and busy_s >= RESTLESS_S * (2 if is_open else 1)
        self.is_restless |= is_long and not (self.only_grows and _is_save(self.written, busy_s))
        return written


class PauseFinder:
    """The recent activity in a tree, and the decision when to copy it."""

    def __init__(self, logs: Collection[str] = ()) -> None:
        """Start without knowledge of the tree. The files with the paths in `logs` are restless from the start."""
        self._logs = logs
        self._busy: dict[str, _Activity] = {}
        self._looked_s: float | None = None
        self._waiting_since_s: float | None = None
        self._written = self._failures = 0
        self._suspects: set[str] = set()

    def watched(self) -> set[str]:
        """Return the paths that the next look must report on."""
        return {*self._busy, *self._suspects}

    def since_s(self, now_s: float) -> float:
        """Return the time from which the next look must report changes."""
        return min(now_s - PAUSE_S, now_s if self._looked_s is None else self._looked_s - 0.1)

    def observe(self, found: Look) -> None:
        """Take in a look."""
        now_s, earlier, self._busy = found.time_s, self._busy, {}
        for entry, is_open in found.sightings:
            known = earlier.get(entry.path)
            until_s = now_s if is_open or entry.kind == VANISHED else min(entry.ctime_ns / 1e9, now_s)
            until_s = max(until_s, known.until_s) if known else until_s
            if now_s - until_s < PAUSE_S and entry.path not in self._logs:
                busy = known or _Activity(entry._replace(size=0), until_s, until_s, is_open, is_open)
                written = busy.update(entry, until_s, is_open)
                self._written += 0 if busy.is_restless else written
                self._busy[entry.path] = busy
        self._looked_s = now_s
        self._suspects.clear()

    def moment(self) -> Moment | None:
        """Return how to copy the tree, which has changed, as of the last look. Return None to wait."""
        assert self._looked_s is not None
        now_s = self._looked_s
        if self._waiting_since_s is None:
            self._waiting_since_s, self._written = now_s, 0
        if not self._unsettled(now_s) and self._failures < MAX_FAILURES:
            return self._moment(now_s, (path for path, busy in self._busy.items() if busy.is_restless))
        waited_s = now_s - self._waiting_since_s
        if waited_s < MAX_WAIT_S or _is_save(self._written, waited_s):
            return None
        own_way = (path for path, busy in self._busy.items() if busy.is_restless or busy.is_open)
        return self._moment(now_s - PAUSE_S, own_way)._replace(skips_changes=True)

    def moment_after_kill(self) -> Moment | None:
        """Return how to copy the tree if its writers were killed at the last look, or None if that was in a save."""
        assert self._looked_s is not None
        if self._unsettled(self._looked_s):
            return None
        return self._moment(self._looked_s, self._busy)._replace(is_after_kill=True)

    def note_copied(self) -> None:
        """Note that a generation was made."""
        self._waiting_since_s, self._failures = None, 0

    def note_changed(self, path: str) -> None:
        """Note that a change of this path has prevented a generation."""
        self._suspects.add(path)
        self._failures += 1

    def _unsettled(self, now_s: float) -> bool:
        return any(not busy.is_restless and now_s - busy.until_s < PAUSE_S for busy in self._busy.values())

    def _moment(self, time_s: float, restless: Iterable[str]) -> Moment:
        paths = {path: self._busy[path].only_grows and self._busy[path].is_restless for path in restless}
        # A slow save may have deleted the checkpoint that it replaces.
        may_be_saving = any(busy.is_open and time_s - busy.since_s < MAX_SAVE_S for busy in self._busy.values())
        return Moment(int(time_s * 1e9), paths | dict.fromkeys(self._logs, True), keeps_deleted=may_be_saving)


def _is_save(written: int, duration_s: float) -> bool:
    return duration_s < MAX_SAVE_S and written >= MIN_SAVE_BYTES_PER_S * duration_s
