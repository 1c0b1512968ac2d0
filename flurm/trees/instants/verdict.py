"""The verdict on the last save of a run that has failed or was stopped.

A file that is no log is *cut* on any of this evidence, and whole without it, whatever the run's exit status:

    interrupted   a process died of a signal while the file was open
    truncated     it is a zip archive, as PyTorch writes, without the index at its end
    shorter       it has replaced a much larger version, or its numbered checkpoint is much smaller than the one before
    half saved    it has been overwritten, and the process died before the files that follow it in each save

A numbered checkpoint (`checkpoints`) is cut as a whole.
"""

import contextlib
import heapq
import zipfile
from collections.abc import Iterable, Sequence
from typing import NamedTuple

import msgspec

from flurm.trees.instants.checkpoints import SHORTER, Checkpoints, looks_like_checkpoint, pattern_of
from flurm.trees.instants.open_files import LARGE_BYTES, Access, Role, Timing, has_log_suffix, read_start, role_of
from flurm.trees.listing import FILE, SPARSE, Entry, Verdict, is_within
from flurm.trees.walking import Tree

TIMING = Timing()
TEARDOWN_S = 1.0
"""How long before a process's death is noticed the kernel may have closed its files."""
MOMENT_S = 0.2
MAX_EXAMINED, MAX_CUT = 1000, 100
_ZIP_HEADER = b"PK\3\4"


class Write(msgspec.Struct, frozen=True, array_like=True):
    """The last write to a file, as its watcher has seen it. Times are those of the wall clock."""

    since_s: float
    closed_s: float | None
    is_new: bool
    size_before: int
    """The size of the version that it has replaced, if that was large."""


class Evidence(msgspec.Struct, frozen=True):
    """A watcher's record of a run's last saves. Without a watcher, the verdict uses only the files."""

    writes: dict[str, Write] = {}
    logs: list[str] = []
    half_saved: list[str] = []
    """The files that a save has overwritten so far, if the save before it went on to others."""
    next_file_due_s: float = 0
    regrown: list[str] = []
    """The files of a save that has truncated, written and closed all that the save before it had."""


class RunEnd(msgspec.Struct, frozen=True):
    """How the processes of a run have ended. Times are those of the wall clock."""

    started_s: float = 0
    deaths_s: list[float] = []
    """When a process was found to have died of a signal, with any files open."""
    kills_s: list[float] = []
    """When a stop has killed processes, whose open files are known exactly."""
    interrupted: list[str] = []

    def merge(self, other: RunEnd) -> RunEnd:
        """Return the end of a run of which this and another step were parts."""
        return RunEnd(
            min(self.started_s, other.started_s),
            [*self.deaths_s, *other.deaths_s][-MAX_CUT:],
            [*self.kills_s, *other.kills_s][-MAX_CUT:],
            [*self.interrupted, *other.interrupted][-MAX_EXAMINED:],
        )


class Judgement(NamedTuple):
    """A verdict, and the last thing that the run has saved whole, if it is in the directory."""

    verdict: Verdict
    saved: str = ""
    saved_s: float = 0


def judge(tree: Tree, end: RunEnd, evidence: Evidence) -> Judgement:
    """Examine the directory of a run whose processes have ended. Raises OSError if it cannot be read."""
    examiner = _Examiner(tree, end, evidence)
    verdict = examiner.summarize(examiner.list_cut_files())
    whole = [file for file in examiner.files if not any(is_within(file.path, path) for path in verdict.cut)]
    if (saved := next(filter(examiner.is_checkpoint, whole), None) or next(iter(whole), None)) is None:
        return Judgement(verdict)
    checkpoint = examiner.checkpoints.find(saved.path)
    return Judgement(verdict, min(checkpoint.paths) if checkpoint else saved.path, saved.ctime_ns / 1e9)


class _Examiner:
    """The files that a run has written last, and the rules for them."""

    def __init__(self, tree: Tree, end: RunEnd, evidence: Evidence) -> None:
        self._tree, self._end, self._evidence, self._logs = tree, end, evidence, set(evidence.logs)
        self._since_ns = int(end.started_s * 1e9)
        self.checkpoints = Checkpoints()
        self.files = heapq.nlargest(MAX_EXAMINED, self._list_written(), key=lambda file: file.mtime_ns)
        """The run's own files that may be saves, with the newest first."""

    def is_checkpoint(self, file: Entry) -> bool:
        """Return whether a file is large, has been, or has the name of a checkpoint."""
        return max(file.size, self._size_before(file)) >= LARGE_BYTES or looks_like_checkpoint(file.path)

    def list_cut_files(self) -> list[Entry]:
        """Return the files against which there is evidence."""
        last_ns = next((file.mtime_ns for file in self.files if self.is_checkpoint(file)), 0)

        def is_cut(file: Entry) -> bool:
            is_in_last_save = file.mtime_ns >= last_ns - TIMING.quiet_s * 1e9 and not _was_renamed(file)
            is_damaged = is_in_last_save and (self._is_shorter(file) or self._check_archive(file) is False)
            return is_damaged or self._is_half_saved(file) or self._was_interrupted(file)

        return [file for file in self.files if is_cut(file)]

    def summarize(self, cut_files: Sequence[Entry]) -> Verdict:
        """Return the verdict for these files, their checkpoints, and a checkpoint that lacks files."""
        was_killed = bool(self._end.deaths_s or self._end.kills_s)
        found = [self.checkpoints.find(file.path) for file in cut_files[:MAX_CUT]]
        single = [file for file, checkpoint in zip(cut_files, found, strict=False) if checkpoint is None]
        unfinished = self.checkpoints.find_unfinished(was_killed=was_killed, since_ns=self._since_ns)
        checkpoints = [*filter(None, [*found, unfinished])]
        if not (single or checkpoints):
            return Verdict()
        files = [*single, *(file for checkpoint in checkpoints for file in checkpoint.files)]
        writes = self._evidence.writes
        has_overwritten = any(not writes[file.path].is_new for file in files if file.path in writes)
        is_new = not has_overwritten and all(file.path in writes for file in single)
        whole_patterns = {pattern_of(file.path) for file in self.files if file not in cut_files}
        follows_whole_ones = all(pattern_of(file.path) in whole_patterns for file in single)
        return Verdict(
            sorted({*(file.path for file in single), *(path for each in checkpoints for path in each.paths)})[:MAX_CUT],
            min([*(file.mtime_ns for file in single), *(checkpoint.first_ns for checkpoint in checkpoints)]),
            is_new,
            has_predecessor=is_new and follows_whole_ones and all(map(self.checkpoints.list_earlier, checkpoints)),
        )

    def _list_written(self) -> Iterable[Entry]:
        for entry in self._tree.walk():
            self.checkpoints.add(entry, is_log=entry.path in self._logs)
            is_log = entry.path in self._logs or has_log_suffix(entry.path)
            if entry.kind == FILE and entry.mtime_ns >= self._since_ns and not is_log:
                yield entry

    def _size_before(self, file: Entry) -> int:
        return write.size_before if (write := self._evidence.writes.get(file.path)) else 0

    def _is_shorter(self, file: Entry) -> bool:
        return file.size < SHORTER * self._size_before(file)

    def _is_half_saved(self, file: Entry) -> bool:
        ends_s = (*self._end.deaths_s, *self._end.kills_s)
        is_early = any(file.mtime_ns / 1e9 <= end_s <= self._evidence.next_file_due_s for end_s in ends_s)
        return is_early and file.path in self._evidence.half_saved

    def _was_interrupted(self, file: Entry) -> bool:
        write, written_s = self._evidence.writes.get(file.path), file.mtime_ns / 1e9
        if file.path in self._end.interrupted and written_s <= max(self._end.kills_s):  # Else it was saved again.
            return self._is_save(file, write, max(self._end.kills_s))
        for death_s in self._end.deaths_s:
            since_s = min(write.since_s, written_s) if write else written_s
            # A watcher sees a close late, or not yet.
            closed_s = max(write.closed_s or death_s, written_s) if write else written_s
            if since_s <= death_s <= closed_s + TEARDOWN_S and not self._is_known_whole(file, closed_s - since_s):
                return self._is_save(file, write, death_s)
        return False

    def _is_known_whole(self, file: Entry, open_s: float) -> bool:
        """Return whether a file that was closed just before a death was closed by its program."""
        if checkpoint := self.checkpoints.find(file.path):
            if self.checkpoints.is_as_large_as_before(checkpoint) or self.checkpoints.is_first_of_several(checkpoint):
                return True
            if checkpoint.paths != {file.path}:  # Its next file may have been about to be opened.
                return False
        if file.path in self._evidence.regrown and file.size == self._size_before(file) and not file.is_marked(SPARSE):
            return True
        is_one_write = 0 < file.size < LARGE_BYTES and open_s < MOMENT_S
        return _was_renamed(file) or is_one_write or self._check_archive(file) is True

    def _is_save(self, file: Entry, write: Write | None, end_s: float) -> bool:
        open_s = end_s - write.since_s if write else TIMING.log_s  # Text of unknown age is taken for a log.
        with contextlib.suppress(OSError), open(self._tree.open(file.path), "rb", buffering=0) as opened:
            role = role_of(file.path, read_start(opened.fileno()), Access.WRITE, open_s, TIMING)
            return role is Role.SAVE or (role is Role.LOG and looks_like_checkpoint(file.path))
        return False

    def _check_archive(self, file: Entry) -> bool | None:
        """Return whether a zip archive has its index, or None for any other file."""
        with contextlib.suppress(OSError), open(self._tree.open(file.path), "rb") as opened:
            if opened.read(len(_ZIP_HEADER)) == _ZIP_HEADER:
                return zipfile.is_zipfile(opened)
        return None


def _was_renamed(file: Entry) -> bool:
    """Return whether a file has been moved or changed its mode after its last write, which its writer outlived."""
    return file.ctime_ns > file.mtime_ns
