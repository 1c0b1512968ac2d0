"""Which files are being saved, and when the directory is at a good instant for a copy. Pure code.

A file is *being saved* from its creation or its first write until it is closed, unless it has another `Role`. From the
saves follows the directory's `Phase`. The longer a change has waited for its copy, the less rest it asks for:

    SAVING --file closed--> JUST_CLOSED --gap_s--> BUSY --no write for gap_s--> SETTLING --quiet_s--> QUIET
       |                         |
       |                         +--> BETWEEN_FILES, while the save is likely to have more files
       +--no gap for overlap_s--> OVERLAPPING

`WAITS_S` is the rule.
"""

import enum
import math
from collections.abc import Collection, Container
from dataclasses import dataclass

from flurm.trees.instants.checkpoints import looks_like_checkpoint
from flurm.trees.instants.events import Event, Kind
from flurm.trees.instants.open_files import LARGE_BYTES, SQLITE_SUFFIXES, Access, Role, Timing
from flurm.trees.instants.series import Rounds, Series
from flurm.trees.listing import is_within

MAX_FINISHED = 1000
MAX_TRACE_BYTES_PER_S = 1 << 20


class Phase(enum.Enum):
    """The state of the writes to a directory."""

    QUIET = "Nothing but logs and databases has been written for `quiet_s`."
    SETTLING = "Nothing else has been written for `gap_s`."
    BUSY = "Something has changed within `gap_s`, but no save has ended."
    JUST_CLOSED = "A file has been saved within `gap_s`, and the next may be about to be opened."
    OVERLAPPING = "Short saves of new files follow each other without a gap. The unfinished ones can be left out."
    BETWEEN_FILES = "No file is being saved, but the save has more to come."
    SAVING = "A file is being saved."


WAITS_S = {
    Phase.QUIET: 0,
    Phase.SETTLING: 15,
    Phase.BUSY: 22,
    Phase.OVERLAPPING: 28,
    Phase.JUST_CLOSED: math.inf,
    Phase.BETWEEN_FILES: math.inf,
    Phase.SAVING: math.inf,
}
"""How long a change must have waited before an instant is taken in each phase."""


@dataclass
class Writing:
    """The writes to a file between two closes."""

    since_s: float
    is_new: bool = False
    size_before: int = 0
    """The size of the version that it replaces, if that was large."""
    was_shorter: bool = False
    """Whether it has been seen below that size, and so is not being overwritten where it lies."""
    size: int = 0
    access: Access = Access.WRITE
    role: Role = Role.SAVE
    is_trace: bool = False
    """Whether it has stayed open, and grown slowly, while another file was saved. It is then no save itself."""
    closed_s: float | None = None


class Saves:
    """The files that are being written, and those that were written last."""

    def __init__(self, timing: Timing, logs: Container[str] = ()) -> None:
        """Know of no writes. The paths in `logs` never count."""
        self._timing, self._logs = timing, logs
        self.open: dict[str, Writing] = {}
        self.finished: dict[str, Writing] = {}
        self.reopened_logs: set[str] = set()
        """The files to which the last write has only appended. They delay an instant only while they are open."""
        self.rounds = Rounds(timing)
        self._series = Series()
        self._large_sizes: dict[str, int] = {}
        self._written_s = self._closed_s = -math.inf
        """When a save may last have been written to, and when one last ended."""
        self._gapless_since_s = -math.inf

    def note(self, event: Event, now_s: float, size: int = 0) -> None:
        """Take in an event. `size` is that of a file which has been closed."""
        kind, path = event
        if path in self._logs:
            return
        self._series.follow(event)
        writing = self.open.get(path)
        if self._may_be_save(path, writing):
            self._written_s = now_s
        if kind is Kind.CREATED or (kind is Kind.WRITTEN and writing is None):
            self.begin(path, now_s, is_new=kind is Kind.CREATED)
        elif kind is Kind.CLOSED and writing:
            self._finish(path, writing, now_s, size)
        elif kind is Kind.REMOVED:
            self._forget(path)

    def note_size(self, path: str, size: int) -> None:
        """Remember the size of a closed file, to which its next version is compared."""
        self._large_sizes.pop(path, None)
        if size >= LARGE_BYTES:
            _put_bounded(self._large_sizes, path, size)

    def begin(self, path: str, now_s: float, *, is_new: bool = False) -> Writing:
        """Note that a file has begun to be written."""
        if now_s - self._closed_s >= self._timing.gap_s and not self.list_saves():
            self._gapless_since_s = now_s
        self.finished.pop(path, None)
        self.open[path] = writing = Writing(now_s, is_new, self._large_sizes.get(path, 0))
        return writing

    def list_saves(self) -> dict[str, Writing]:
        """Return the files that are being saved."""
        return {path: writing for path, writing in self.open.items() if writing.role is Role.SAVE}

    def list_regrown(self) -> list[str]:
        """Return the large files of the last save if it had those of the save before, and each was truncated first."""
        writings = map(self.finished.get, paths := [*self.rounds.current])
        return paths if self.rounds.is_complete and all(each and each.was_shorter for each in writings) else []

    def find_phase(self, now_s: float) -> Phase:
        """Return the phase that the directory is in."""
        timing, saves = self._timing, self.list_saves()
        if self._series.continues(now_s, timing, is_saving=bool(saves)) or now_s < self.rounds.next_file_due_s:
            return Phase.SAVING if saves else Phase.BETWEEN_FILES
        if saves or now_s - self._closed_s < timing.gap_s:
            are_short = all(each.is_new and now_s - each.since_s < timing.overlap_s for each in saves.values())
            if are_short and now_s - self._gapless_since_s >= timing.overlap_s:
                return Phase.OVERLAPPING
            return Phase.SAVING if saves else Phase.JUST_CLOSED
        if now_s - self._written_s < timing.gap_s:
            return Phase.BUSY
        return Phase.SETTLING if now_s - self._written_s < timing.quiet_s else Phase.QUIET

    def choose_instant(self, waited_s: float, now_s: float) -> Collection[str] | None:
        """Return the unfinished files to leave out if this is a good instant for a change that has waited, or None."""
        return self.list_saves().keys() if waited_s >= WAITS_S[self.find_phase(now_s)] else None

    def _may_be_save(self, path: str, writing: Writing | None) -> bool:
        is_exempt = path.endswith(SQLITE_SUFFIXES) or path in self.reopened_logs
        return not is_exempt and (writing is None or writing.role is Role.SAVE)

    def _finish(self, path: str, writing: Writing, now_s: float, size: int) -> None:
        del self.open[path]
        writing.closed_s = now_s
        _put_bounded(self.finished, path, writing)
        self.note_size(path, size)
        if not self._may_be_save(path, writing):
            return
        self._closed_s = now_s
        self._mark_traces(writing.since_s)
        if size >= LARGE_BYTES:
            if writing.since_s - self._series.closed_s > self._timing.quiet_s:
                self._series = Series(writing.since_s)
            self._series.add(path, size, now_s)
            self.rounds.add(path, now_s)

    def _mark_traces(self, save_since_s: float) -> None:
        for path, writing in self.list_saves().items():
            older_s = save_since_s - writing.since_s
            is_slow = writing.size < MAX_TRACE_BYTES_PER_S * older_s
            if older_s >= self._timing.quiet_s and is_slow and writing.size and not looks_like_checkpoint(path):
                writing.is_trace, writing.role = True, Role.LIVE

    def _forget(self, top: str) -> None:
        """Drop what has been renamed or deleted. Its writer was still alive to do that."""
        if self.finished.pop(top, None) or self.open.pop(top, None):
            return
        for table in (self.open, self.finished):
            for path in [path for path in table if is_within(path, top)]:
                del table[path]


def _put_bounded[T](table: dict[str, T], path: str, value: T) -> None:
    table[path] = value
    if len(table) > MAX_FINISHED:
        del table[next(iter(table))]
