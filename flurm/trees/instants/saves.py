"""The record of which files are being saved, and the two decisions that follow from it. Pure code.

A file is *being saved* from its creation or its first write until it is closed, unless it has another `Role`.
"""

import math
from collections.abc import Collection, Container, Iterable
from dataclasses import dataclass, field
from pathlib import PurePosixPath
from typing import NamedTuple

from flurm.trees.instants.events import Event, Kind
from flurm.trees.instants.open_files import SQLITE_SUFFIXES, Access, Role, Timing
from flurm.trees.listing import is_within

LARGE_BYTES, MIN_SAVE_BYTES_PER_S = 256 << 10, 10 << 20
FAILURE_S, SIGNAL_S, MIN_OPEN_S = 1.0, 0.25, 0.2
"""How soon after a write a failure counts as its end, how long a signal takes, and how long is more than a moment."""
MAX_FINISHED = 1000


@dataclass
class Writing:
    """The writes to a file between two closes."""

    since_s: float
    written_s: float
    is_new: bool = False
    access: Access = Access.WRITE
    role: Role = Role.SAVE
    closed_s: float = math.inf


class Stop(NamedTuple):
    """How a run that has not succeeded came to its end. Times are on the clock of the events."""

    exited_s: float
    is_signaled: bool = False
    """Whether a signal has ended its program."""
    terminated_s: float | None = None
    """When it was asked to end with SIGTERM."""
    killed_s: float | None = None
    """When its remaining processes got SIGKILL."""


@dataclass
class Series:
    """Large files that have followed each other closely, and may be the parts of one save."""

    since_s: float = -math.inf
    closed_s: float = -math.inf
    size: int = 0
    paths: set[str] = field(default_factory=set)
    """Its files and their directories."""
    latest: str = ""
    """Its last file, or "" if that is on its way to another name."""
    has_several_saves: bool = False
    """Whether one of its files has been replaced or deleted, which a single save does not do."""

    def add(self, path: str) -> None:
        """Note the name of its last file."""
        self.has_several_saves |= path in self.paths
        self.latest = path
        if not self.has_several_saves:
            self.paths |= {path, *map(str, PurePosixPath(path).parents)}

    def follow(self, event: Event) -> None:
        """Take in what happens to its files after they were closed."""
        if event == (Kind.REMOVED, self.latest):
            self.paths.discard(self.latest)
            self.latest = ""
        elif event.kind is Kind.REMOVED:
            self.has_several_saves |= event.path in self.paths
        elif event.kind is Kind.CHANGED and not self.latest:
            self.add(event.path)


class Saves:
    """The files that are being written, and those that were written last."""

    def __init__(self, timing: Timing, logs: Container[str] = ()) -> None:
        """Know of no writes. The paths in `logs` never count."""
        self._timing, self._logs = timing, logs
        self.open: dict[str, Writing] = {}
        self.finished: dict[str, Writing] = {}
        self.reopened_logs: set[str] = set()
        """The files to which the last write has only appended. They delay an instant only while they are open."""
        self._series = Series()
        self._active_s = self._closed_s = self._saving_since_s = -math.inf
        """When a save may last have been written to, when one last ended, and since when there has been no gap."""

    def note(self, event: Event, now_s: float, size: int = 0) -> None:
        """Take in an event. `size` is that of a file which has been closed."""
        kind, path = event
        if path in self._logs:
            return
        self._series.follow(event)
        writing = self.open.get(path)
        may_be_save = not path.endswith(SQLITE_SUFFIXES) and path not in self.reopened_logs
        if may_be_save and (writing is None or writing.role is Role.SAVE):
            self._active_s = now_s
        if kind is Kind.CREATED or (kind is Kind.WRITTEN and writing is None):
            self.begin(path, now_s, is_new=kind is Kind.CREATED)
        elif kind is Kind.WRITTEN and writing:
            writing.written_s = now_s
        elif kind is Kind.CLOSED and writing:
            writing.closed_s, self.finished[path] = now_s, self.open.pop(path)
            if len(self.finished) > MAX_FINISHED:
                del self.finished[next(iter(self.finished))]
            if writing.role is Role.SAVE and may_be_save:
                self._note_saved(path, writing, size)
        elif kind is Kind.REMOVED and not (self.finished.pop(path, None) or self.open.pop(path, None)):
            # The writer of this directory's files was still alive to rename or delete it.
            for table in (self.open, self.finished):
                for inner in [inner for inner in table if is_within(inner, path)]:
                    del table[inner]

    def begin(self, path: str, now_s: float, *, is_new: bool = False) -> Writing:
        """Note that a file has begun to be written."""
        if now_s - self._closed_s >= self._timing.gap_s and not self.list_saves():
            self._saving_since_s = now_s
        self.finished.pop(path, None)
        self.open[path] = writing = Writing(now_s, now_s, is_new)
        return writing

    def _note_saved(self, path: str, writing: Writing, size: int) -> None:
        self._closed_s = writing.closed_s
        if size < LARGE_BYTES:
            return
        if writing.since_s - self._series.closed_s > self._timing.quiet_s:
            self._series = Series(writing.since_s)
        self._series.closed_s, self._series.size = writing.closed_s, self._series.size + size
        self._series.add(path)

    def list_saves(self) -> dict[str, Writing]:
        """Return the files that are being saved."""
        return {path: writing for path, writing in self.open.items() if writing.role is Role.SAVE}

    def choose_instant(self, waited_s: float, now_s: float) -> Collection[str] | None:
        """Return the unfinished files to leave out if this is a good instant for a change that has waited, or None."""
        timing, saves, series = self._timing, self.list_saves(), self._series
        is_in_series = not series.has_several_saves and (bool(saves) or now_s - series.closed_s < timing.quiet_s)
        series_s = now_s - series.since_s
        if is_in_series and series_s < timing.long_save_s and series.size >= MIN_SAVE_BYTES_PER_S * series_s:
            return None
        has_no_gap = min(waited_s, now_s - self._saving_since_s) >= timing.overlap_s
        if saves:
            are_short = all(each.is_new and now_s - each.since_s < timing.overlap_s for each in saves.values())
            return saves.keys() if are_short and has_no_gap else None
        if waited_s < timing.impatience_s:
            is_quiet = now_s - self._active_s >= timing.quiet_s
        elif waited_s < timing.deadline_s:
            is_quiet = now_s - self._active_s >= timing.gap_s
        else:  # The next file of a save may be about to be opened.
            is_quiet = now_s - self._closed_s >= timing.gap_s or has_no_gap
        return () if is_quiet else None

    def list_recent(self) -> Iterable[tuple[str, Writing]]:
        """Return the last writes, with the latest first."""
        finished = (pair for pair in self.finished.items() if pair[0] not in self.reopened_logs)
        return reversed([*finished, *self.open.items()])


def is_cut(writing: Writing, size: int, stop: Stop) -> bool:
    """Return whether the end of a run has probably interrupted a save, of which the larger version has this size.

    The kernel closes a dying program's files, so a file that was open then looks as if it was closed just afterwards.
    """
    # Just after a large file, the next of its save may have been about to be opened.
    ended_s = writing.closed_s + (SIGNAL_S if size >= LARGE_BYTES else 0)
    if stop.killed_s is not None and writing.since_s <= stop.killed_s <= ended_s:
        return True
    if stop.terminated_s is not None:  # A program that handles the signal goes on writing.
        was_open = writing.since_s <= stop.terminated_s <= writing.closed_s
        return was_open and writing.written_s <= stop.terminated_s + SIGNAL_S
    was_killed_in_it = stop.is_signaled and writing.closed_s - writing.since_s >= MIN_OPEN_S
    return writing.closed_s >= stop.exited_s - FAILURE_S and (size >= LARGE_BYTES or was_killed_in_it)
