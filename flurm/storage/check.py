"""A read-only integrity check of a state directory: its log, snapshots and blobs, and their consistency.

A finding is *damage* if data differs from what was written, and a *note* if it is a normal result of a crash that the
next start repairs. While a controller is running, anything that its concurrent writes could explain is a note.
"""

import enum
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from flurm.storage import hard_state, read_only, rejoin
from flurm.storage.blobs import BlobMissingError, BlobStore
from flurm.storage.errors import CorruptFileError, NewerFormatError, StorageError
from flurm.storage.files import TEMP_SUFFIX
from flurm.storage.hints import HintFile
from flurm.storage.layout import RESTORE_MARKER, check_holds_state
from flurm.storage.lost_tail import find_lost_tail
from flurm.storage.recovery import DAMAGE_ADVICE
from flurm.storage.snapshots import SnapshotInfo, SnapshotStore
from flurm.storage.state import AppliedState, job_blob_digests, referenced_blobs, replay
from flurm.util.terminal_text import inflect

_RESUBMIT_ADVICE = "Cancel and resubmit the jobs that need this script or environment, or restore a backup."


class Severity(enum.Enum):
    """Whether a finding of the state directory check is real damage or a harmless note."""

    DAMAGE = "damage"
    NOTE = "note"


class Finding(msgspec.Struct, frozen=True):
    """One result of the state directory check: the file, byte offset, problem and advice."""

    severity: Severity
    file: str
    offset: int
    problem: str
    advice: str = ""


class CheckReport(msgspec.Struct):
    """The findings of a state directory check, and a summary of its contents in `facts`."""

    directory: str
    running: bool
    findings: list[Finding] = []
    facts: dict[str, Any] = {}

    @property
    def is_intact(self) -> bool:
        """Whether the check found no damage in the state directory."""
        return not any(finding.severity is Severity.DAMAGE for finding in self.findings)


def check(directory: Path, running: bool = False) -> CheckReport:
    """Check a whole state directory and return a report. Raises StorageError if it holds no state.

    The caller must hold the directory lock, or set `running` if a controller may be using it.
    """
    check_holds_state(directory)
    return _Checker(directory, running).run()


class _Checker:
    """One run of the state directory check, which accumulates a report."""

    def __init__(self, directory: Path, running: bool) -> None:
        """Prepare an empty report on a state directory; `running` means a controller may be writing to it."""
        self._directory, self._running = directory, running
        self._report = CheckReport(str(directory), running)
        self._is_log_intact = True
        self._synced_index = HintFile(directory).synced_index  # Read before the log, which may be growing.
        self._segments: list[read_only.Segment] = []

    def run(self) -> CheckReport:
        """Check the state directory's Raft log, snapshots, term and job scripts, and return the report.

        After an interrupted restore, only that is reported.
        """
        if (self._directory / RESTORE_MARKER).exists():
            problem = "a backup restore was interrupted"
            self._add_damage(
                self._directory / RESTORE_MARKER,
                0,
                problem,
                "Repeat the restore with `flurm backup restore --force FILE`.",
            )
            return self._report
        if (repair := rejoin.unfinished_repair(self._directory)) is not None:
            advice = f"{repair.describe(self._directory)}."
            self._add_damage(self._directory / rejoin.MARKER, 0, "a repair has not finished", advice)
        self._check_log()
        snapshots = self._check_snapshots()
        self._check_log_end(snapshots[-1].index if snapshots else 0)
        self._check_hard_state()
        self._check_log_follows_snapshot(snapshots[-1] if snapshots else None)
        self._check_blobs()
        self._note_leftovers()
        return self._report

    def _check_log_end(self, snapshot_index: int) -> None:
        """Report entries that were synced but are missing or unreadable at the end of the log."""
        if self._segments and self._is_log_intact:
            scan = self._segments[-1].scan
            if lost := find_lost_tail(self._directory, scan.last_index, scan.torn, self._synced_index, snapshot_index):
                self._add_damage(lost.error.path, lost.error.offset, lost.error.problem, DAMAGE_ADVICE)

    def _check_log(self) -> None:
        """Read every Raft log segment, report damage, gaps and incomplete writes, and summarize the log."""
        paths = read_only.segment_paths(self._directory)
        for path in paths:
            is_last = path == paths[-1]
            try:
                segment = read_only.read_segment(path, is_last)
            except StorageError as error:
                self._is_log_intact = self._report_read_error(path, error) and self._is_log_intact
                continue
            if segment is None:
                self._add_note(
                    path,
                    0,
                    "the creation of this Raft log segment was interrupted",
                    "The controller removes this file at its next start.",
                )
                continue
            self._check_contiguous(segment)
            torn = segment.scan.torn
            if torn is not None and torn.looks_unwritten and segment.scan.last_index >= self._synced_index:
                unfinished = f"the Raft log ends with an incomplete write of {torn.length} bytes: {torn.problem}"
                self._add_note(
                    path,
                    torn.offset,
                    unfinished,
                    "The write was never acknowledged; the controller discards it at its next start.",
                )
            self._segments.append(segment)
        if self._segments:
            first, last = self._segments[0].scan, self._segments[-1].scan
            self._report.facts["log"] = {
                "segments": len(paths),
                "bytes": sum(segment.scan.end for segment in self._segments),
                "first_index": first.first_index,
                "last_index": last.last_index,
                "last_term": last.last_term,
            }

    def _check_contiguous(self, segment: read_only.Segment) -> None:
        """Report damage if a Raft log segment does not directly follow the last one read."""
        expected = self._segments[-1].scan.last_index + 1 if self._segments else segment.scan.first_index
        if segment.scan.first_index != expected and self._is_log_intact:
            problem = f"expected the segment that begins with entry {expected}, found {segment.scan.first_index}"
            self._add_damage(
                segment.path,
                0,
                problem,
                "A Raft log segment is missing or was renamed: put it back, or restore a backup.",
            )
            self._is_log_intact = False

    def _check_snapshots(self) -> list[SnapshotInfo]:
        """Verify the state directory's snapshots, report bad ones, and return the rest, oldest first."""
        intact = []
        for path in read_only.snapshot_paths(self._directory):
            try:
                intact.append(SnapshotStore.check(path))
            except StorageError as error:
                self._report_read_error(path, error)
        self._report.facts["snapshots"] = [
            {
                "index": info.index,
                "term": info.term,
                "bytes": info.size,
                "configuration": msgspec.to_builtins(info.configuration),
            }
            for info in intact
        ]
        return intact

    def _check_hard_state(self) -> None:
        """Report damage if the stored Raft term and vote are unreadable or older than the log's last term."""
        path = self._directory / "raft" / "hard_state"
        try:
            state = hard_state.read(path)
        except StorageError as error:
            self._report_read_error(path, error)
            return
        self._report.facts["hard_state"] = {"term": state.term, "voted_for": state.voted_for}
        if state.identity is not None:
            self._report.facts["identity"] = msgspec.to_builtins(state.identity)
        last_term = self._segments[-1].scan.last_term if self._segments else 0
        if state.term < last_term:
            detail = "the file is missing" if not path.exists() else f"found {state.term}"
            self._add_damage(path, 0, f"expected term {last_term} or later, {detail}", hard_state.ADVICE)

    def _check_log_follows_snapshot(self, newest: SnapshotInfo | None) -> None:
        """Check that the Raft log continues from the newest intact snapshot."""
        index, term = (newest.index, newest.term) if newest else (0, 0)
        if not self._segments or not self._is_log_intact:
            return
        first, last = self._segments[0].scan, self._segments[-1].scan
        if first.first_index > index + 1:
            problem = f"expected entry {index + 1}, but the Raft log starts at entry {first.first_index}"
            advice = "Entries are missing between the newest readable snapshot and the Raft log. Restore a backup."
            self._add_damage(self._segments[0].path, 0, problem, advice)
            self._is_log_intact = False
        elif newest is not None and not self._log_contains(index, term):
            mismatch = (
                f"Raft log entries {first.first_index} to {last.last_index} do not match the snapshot at index {index}"
            )
            self._add_note(
                newest.path,
                0,
                mismatch,
                "The snapshot came from a leader; at its next start the controller begins a new log after it.",
            )

    def _log_contains(self, index: int, term: int) -> bool:
        """Return whether the Raft log has the entry (`index`, `term`) or starts directly after it."""
        first = self._segments[0].scan
        if index == first.first_index - 1:
            return term == first.previous_term
        entries = (entry for segment in self._segments for entry in segment.entries() if entry.index == index)
        return any(entry.term == term for entry in entries)

    def _check_blobs(self) -> None:
        """Verify the stored job scripts and environments, and report those that are damaged or missing."""
        blobs = BlobStore(self._directory / "blobs", read_only=True)
        for torn in blobs.packs.torn:
            self._add_note(
                torn.path,
                torn.offset,
                torn.problem,
                "A crash interrupted this write. No data is lost, because the Raft log has a copy.",
            )
        for damaged in blobs.packs.damaged:
            self._add_corruption(Severity.NOTE if self._running else Severity.DAMAGE, damaged)
        digests = blobs.digests()
        for digest in sorted(digests):
            try:
                blobs.get(digest)
            except BlobMissingError:
                continue
            except StorageError as error:
                self._report_read_error(blobs.directory, error)
        self._report.facts["blobs"] = {"count": len(digests)}
        self._check_references(blobs)

    def _check_references(self, blobs: BlobStore) -> None:
        """Check that each job script and environment in the latest state is in `blobs` or the Raft log."""
        in_log: set[str] = set()
        state = self._replay_state(in_log)
        if state is None:
            self._add_note(
                self._directory / "blobs",
                0,
                "cannot check for missing job scripts, because the cluster state cannot be loaded",
                "See above.",
            )
            return
        cluster = state.cluster
        self._report.facts["state"] = {
            "index": state.index, "term": state.term, "jobs": len(cluster.jobs), "nodes": len(cluster.nodes),
        }  # fmt: skip
        for digest in sorted(blobs.missing(referenced_blobs(cluster)) - in_log):
            jobs = sorted(job.id for job in cluster.jobs.values() if digest in job_blob_digests(job))
            problem = f"blob {digest} (a job script or environment) is missing, needed by {_format_job_ids(jobs)}"
            severity = Severity.NOTE if self._running else Severity.DAMAGE
            self._report.findings.append(Finding(severity, str(blobs.directory), 0, problem, _RESUBMIT_ADVICE))

    def _replay_state(self, in_log: set[str]) -> AppliedState | None:
        """Rebuild the latest cluster state from the snapshot and Raft log, or return None if that fails.

        Adds to `in_log` the digests of the job scripts and environments that the log contains.
        """
        if not self._is_log_intact:
            return None
        newest = read_only.newest_snapshot(self._directory)
        after = newest.index if newest else 0
        entries = (entry for segment in self._segments for entry in segment.entries() if entry.index > after)
        try:
            return replay(newest, entries, in_log.update)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            advice = "The state was written by another release: run the check with that release."
            self._add_damage(self._directory, 0, f"a Raft log entry or snapshot cannot be decoded: {error}", advice)
            return None

    def _note_leftovers(self) -> None:
        """Report leftover temporary files and set-aside or partially received snapshots as harmless notes."""
        for path in sorted(self._leftovers()):
            self._add_note(path, 0, "leftover temporary file", "The controller removes this file at its next start.")
        for path in sorted((self._directory / "snapshots").glob("*.damaged")):
            self._add_note(
                path,
                0,
                "a damaged snapshot that the controller moved aside",
                "Delete the file unless you need it for diagnosis.",
            )
        for path in sorted((self._directory / "snapshots").glob("incoming-*.part")):
            self._add_note(path, 0, "a partially received snapshot", "The leader will send the rest of the snapshot.")

    def _leftovers(self) -> Iterator[Path]:
        """Yield the temporary files in the state directory, or none if a controller may still use them."""
        if not self._running:
            for name in ("raft", "snapshots", "blobs"):
                yield from (self._directory / name).rglob(f"*{TEMP_SUFFIX}")

    def _report_read_error(self, path: Path, error: StorageError) -> bool:
        """Record a read error, and return True if the cause is that the running controller removed the file."""
        if self._running and not path.exists():
            self._add_note(path, 0, "the running controller removed this file during the check", "")
            return True
        if isinstance(error, CorruptFileError):
            self._add_corruption(Severity.DAMAGE, error)
        elif isinstance(error, NewerFormatError):
            self._add_damage(path, 0, str(error), "Run the check with that release.")
            self._is_log_intact = False
        else:
            self._add_damage(path, 0, str(error), "Check the disk and the file's permissions.")
        return False

    def _add_corruption(self, severity: Severity, error: CorruptFileError) -> None:
        """Add a corrupt file's error to the state directory report as a finding of the given severity."""
        self._report.findings.append(Finding(severity, str(error.path), error.offset, error.problem, error.advice))

    def _add_damage(self, path: Path, offset: int, problem: str, advice: str) -> None:
        """Report real damage at byte `offset` of a file in the state directory, with advice for operators."""
        self._report.findings.append(Finding(Severity.DAMAGE, str(path), offset, problem, advice))

    def _add_note(self, path: Path, offset: int, problem: str, advice: str) -> None:
        """Report a harmless finding at byte `offset` of a file in the state directory."""
        self._report.findings.append(Finding(Severity.NOTE, str(path), offset, problem, advice))


def _format_job_ids(jobs: list[int], limit: int = 10) -> str:
    """Format at most `limit` job IDs for a message, as in `job 7` or `jobs 7, 8 and 3 more`."""
    ids = ", ".join(map(str, jobs[:limit]))
    suffix = f" and {len(jobs) - limit} more" if len(jobs) > limit else ""
    return f"{inflect('job', len(jobs))} {ids}{suffix}"
