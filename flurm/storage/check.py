"""Checks a state directory without changing it: every segment, checksum, snapshot and blob, and that they fit together.

A finding is *damage* where something is not what was written, and a *note* where it is what a crash leaves and the next
start puts right by itself. Beside a running controller files change while they are read: what cannot be told from that
is a note there.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from flurm.storage import hard_state, reading
from flurm.storage.blobs import BlobMissing, BlobStore
from flurm.storage.errors import CorruptFile, StorageError
from flurm.storage.files import TEMPORARY
from flurm.storage.layout import RESTORING, check_holds_state
from flurm.storage.snapshots import SnapshotInfo, SnapshotStore
from flurm.storage.state import State, blobs_of, blobs_of_job, replay

_RESUBMIT = "Cancel and resubmit the jobs that need this script or environment, or restore a backup."


class Severity(enum.Enum):
    """How bad a finding is."""

    DAMAGE = "damage"
    NOTE = "note"


class Finding(msgspec.Struct, frozen=True):
    """Something worth a line: in which file, from which byte, what it is, and what to do."""

    severity: Severity
    file: str
    offset: int
    problem: str
    advice: str = ""


class Report(msgspec.Struct):
    """What a check found, and what there is."""

    directory: str
    running: bool
    findings: list[Finding] = []
    facts: dict[str, Any] = {}

    @property
    def is_sound(self) -> bool:
        """Whether nothing is damaged."""
        return not any(finding.severity is Severity.DAMAGE for finding in self.findings)


def check(directory: Path, running: bool = False) -> Report:
    """Look at all of the state directory ``directory``. Raises StorageError where there is none.

    The caller holds its lock, or says that somebody else may be ``running`` on it.
    """
    check_holds_state(directory)
    return _Check(directory, running).run()


class _Check:
    def __init__(self, directory: Path, running: bool) -> None:
        self._directory, self._running = directory, running
        self._report = Report(str(directory), running)
        self._log_is_whole = True
        self._segments: list[reading.Segment] = []

    def run(self) -> Report:
        if (self._directory / RESTORING).exists():
            problem = "a backup restore was interrupted"
            self._damage(
                self._directory / RESTORING, 0, problem, "Repeat the restore with `flurm backup restore --force FILE`."
            )
            return self._report
        self._check_log()
        snapshots = self._check_snapshots()
        self._check_hard_state()
        self._check_fit(snapshots[-1] if snapshots else None)
        self._check_blobs()
        self._note_leftovers()
        return self._report

    def _check_log(self) -> None:
        paths = reading.segment_paths(self._directory)
        for path in paths:
            is_last = path == paths[-1]
            try:
                segment = reading.read_segment(path, is_last)
            except StorageError as error:
                self._log_is_whole = self._unreadable(path, error) and self._log_is_whole
                continue
            if segment is None:
                self._note(
                    path,
                    0,
                    "the creation of this Raft log segment was interrupted",
                    "The controller removes this file at its next start.",
                )
                continue
            self._check_follows(segment)
            torn = segment.scan.torn
            if torn is not None:
                unfinished = f"the Raft log ends with an incomplete write of {torn.length} bytes: {torn.problem}"
                self._note(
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

    def _check_follows(self, segment: reading.Segment) -> None:
        expected = self._segments[-1].scan.last_index + 1 if self._segments else segment.scan.first_index
        if segment.scan.first_index != expected and self._log_is_whole:
            problem = f"expected the segment that begins with entry {expected}, found {segment.scan.first_index}"
            self._damage(
                segment.path,
                0,
                problem,
                "A Raft log segment is missing or was renamed: put it back, or restore a backup.",
            )
            self._log_is_whole = False

    def _check_snapshots(self) -> list[SnapshotInfo]:
        sound = []
        for path in reading.snapshot_paths(self._directory):
            try:
                sound.append(SnapshotStore.check(path))
            except StorageError as error:
                self._unreadable(path, error)
        self._report.facts["snapshots"] = [
            {
                "index": info.index,
                "term": info.term,
                "bytes": info.size,
                "configuration": msgspec.to_builtins(info.configuration),
            }
            for info in sound
        ]
        return sound

    def _check_hard_state(self) -> None:
        path = self._directory / "raft" / "hard_state"
        try:
            found = hard_state.read(path)
        except StorageError as error:
            self._unreadable(path, error)
            return
        self._report.facts["hard_state"] = {"term": found.term, "voted_for": found.voted_for}
        if found.identity is not None:
            self._report.facts["identity"] = msgspec.to_builtins(found.identity)
        last_term = self._segments[-1].scan.last_term if self._segments else 0
        if found.term < last_term:
            lost = "the file is missing" if not path.exists() else f"found {found.term}"
            self._damage(path, 0, f"expected term {last_term} or later, {lost}", hard_state.ADVICE)

    def _check_fit(self, newest: SnapshotInfo | None) -> None:
        """Whether the log goes on where the newest snapshot that is whole ends."""
        index, term = (newest.index, newest.term) if newest else (0, 0)
        if not self._segments or not self._log_is_whole:
            return
        first, last = self._segments[0].scan, self._segments[-1].scan
        if first.first_index > index + 1:
            problem = f"expected entry {index + 1}, but the Raft log starts at entry {first.first_index}"
            advice = "Entries are missing between the newest readable snapshot and the Raft log. Restore a backup."
            self._damage(self._segments[0].path, 0, problem, advice)
            self._log_is_whole = False
        elif newest is not None and not self._holds(index, term):
            entries = (
                f"Raft log entries {first.first_index} to {last.last_index} do not match the snapshot at index {index}"
            )
            self._note(
                newest.path,
                0,
                entries,
                "The snapshot came from a leader; at its next start the controller begins a new log after it.",
            )

    def _holds(self, index: int, term: int) -> bool:
        first = self._segments[0].scan
        if index == first.first_index - 1:
            return term == first.previous_term
        entries = (each for segment in self._segments for each in segment.entries() if each.index == index)
        return any(each.term == term for each in entries)

    def _check_blobs(self) -> None:
        blobs = BlobStore(self._directory / "blobs", read_only=True)
        for torn in blobs.packs.torn:
            self._note(
                torn.path,
                torn.offset,
                torn.problem,
                "A crash interrupted this write. No data is lost, because the Raft log has a copy.",
            )
        for damaged in blobs.packs.damaged:
            self._add(Severity.NOTE if self._running else Severity.DAMAGE, damaged)
        digests = blobs.digests()
        for digest in sorted(digests):
            try:
                blobs.get(digest)
            except BlobMissing:
                continue
            except StorageError as error:
                self._unreadable(blobs.directory, error)
        self._report.facts["blobs"] = {"count": len(digests)}
        self._check_references(blobs)

    def _check_references(self, blobs: BlobStore) -> None:
        """Whether every script and environment that the newest state refers to is here or in the log."""
        in_log: set[str] = set()
        state = self._state(in_log)
        if state is None:
            self._note(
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
        for digest in sorted(blobs.missing(blobs_of(cluster)) - in_log):
            jobs = sorted(job.id for job in cluster.jobs.values() if digest in blobs_of_job(job))
            wanted = f"blob {digest} (a job script or environment) is missing, needed by {_listed(jobs)}"
            severity = Severity.NOTE if self._running else Severity.DAMAGE
            self._report.findings.append(Finding(severity, str(blobs.directory), 0, wanted, _RESUBMIT))

    def _state(self, in_log: set[str]) -> State | None:
        if not self._log_is_whole:
            return None
        newest = reading.newest_snapshot(self._directory)
        after = newest.index if newest else 0
        entries = (each for segment in self._segments for each in segment.entries() if each.index > after)
        try:
            return replay(newest, entries, in_log.update)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            advice = "The state was written by another release: run the check with that release."
            self._damage(self._directory, 0, f"a Raft log entry or snapshot cannot be decoded: {error}", advice)
            return None

    def _note_leftovers(self) -> None:
        for path in sorted(self._leftovers()):
            self._note(path, 0, "leftover temporary file", "The controller removes this file at its next start.")
        for path in sorted((self._directory / "snapshots").glob("*.damaged")):
            self._note(
                path,
                0,
                "a damaged snapshot that the controller moved aside",
                "Delete the file unless you need it for diagnosis.",
            )
        for path in sorted((self._directory / "snapshots").glob("incoming-*.part")):
            self._note(path, 0, "a partially received snapshot", "The leader will send the rest of the snapshot.")

    def _leftovers(self) -> Iterator[Path]:
        if not self._running:
            for name in ("raft", "snapshots", "blobs"):
                yield from (self._directory / name).rglob(f"*{TEMPORARY}")

    def _unreadable(self, path: Path, error: StorageError) -> bool:
        """Report ``error``; whether a running controller explains it, which removes files that it does not need."""
        if self._running and not path.exists():
            self._note(path, 0, "the running controller removed this file during the check", "")
            return True
        if isinstance(error, CorruptFile):
            self._add(Severity.DAMAGE, error)
        else:
            self._damage(path, 0, str(error), "Check the disk and the file's permissions.")
        return False

    def _add(self, severity: Severity, error: CorruptFile) -> None:
        self._report.findings.append(Finding(severity, str(error.path), error.offset, error.problem, error.advice))

    def _damage(self, path: Path, offset: int, problem: str, advice: str) -> None:
        self._report.findings.append(Finding(Severity.DAMAGE, str(path), offset, problem, advice))

    def _note(self, path: Path, offset: int, problem: str, advice: str) -> None:
        self._report.findings.append(Finding(Severity.NOTE, str(path), offset, problem, advice))


def _listed(jobs: list[int], most: int = 10) -> str:
    shown = ", ".join(map(str, jobs[:most]))
    more = f" and {len(jobs) - most} more" if len(jobs) > most else ""
    return f"job{'s' if len(jobs) > 1 else ''} {shown}{more}"
