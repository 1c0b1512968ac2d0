"""The verdict on how the last run in a job's directory has ended (`flurm.trees.instants.verdict`).

The record is the file `flurm-jobs/.watched-UID/job-12-5f3a9c.verdict`. It is written after the run's files are on disk,
so a run without one may have lost data. Functions run as the job's user.
"""

import contextlib
import fcntl
import json
import os
from collections.abc import Collection, Iterator
from pathlib import Path

import msgspec
from msgspec.structs import replace

from flurm.trees.instants.verdict import Evidence, Judgement, RunEnd, judge
from flurm.trees.listing import Verdict
from flurm.unpacking import job_tree, watch_records
from flurm.util.atomic_write import temp_path_for
from protocol.job_directory import MARKER_NAME


class VerdictRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """The verdict on one run, and how its steps on this node have ended, unless it has succeeded."""

    run: int
    verdict: Verdict = Verdict()
    end: RunEnd | None = None
    is_synced: bool = False


def _locate(directory: Path, *, creates_parent: bool = False) -> Path:
    return watch_records.locate(directory, creates_parent=creates_parent).with_name(f"{directory.name}.verdict")


def read(directory: Path) -> VerdictRecord | None:
    """Return the record of the run that has a directory, or None if there is no intact one."""
    try:
        record = msgspec.convert(json.loads(_locate(directory).read_bytes()), VerdictRecord)
    except OSError, ValueError:
        return None
    return record if record.run >= (watch_records.read_run(directory) or 0) else None


def read_verdict(directory: Path) -> Verdict:
    """Return the verdict on a directory's last run. Release 0.5.0 named at most one file, in the watcher's record."""
    if record := read(directory):
        return record.verdict
    watched = watch_records.read(directory)
    return Verdict([watched.cut]) if watched and watched.cut else Verdict()


def record_success(directory: Path, run: int) -> None:
    """Record that a run has succeeded without being stopped, and that its files are on disk. Raises OSError."""
    _write(directory, VerdictRecord(run, is_synced=True))


def judge_run(directory: Path, run: int, end: RunEnd, outputs: Collection[str], *, is_synced: bool) -> Judgement:
    """Judge a directory after a step of a run has failed or was stopped, and record that. Raises OSError."""
    with _locked(directory):  # The run's other steps end at the same time.
        if (known := read(directory)) and known.run == run and known.end:
            end = known.end.merge(end)
        judgement = judge_files(directory, run, end, outputs)
        _write(directory, VerdictRecord(run, judgement.verdict, end, is_synced))
    return judgement


def judge_files(directory: Path, run: int, end: RunEnd, outputs: Collection[str]) -> Judgement:
    """Judge a directory with what its watcher has seen of a run, and record nothing. Raises OSError."""
    watched = watch_records.read(directory)
    evidence = watched.evidence if watched and watched.run == run else Evidence()
    with contextlib.suppress(OSError):  # The unpacker writes it last, so all that is older came with the directory.
        end = replace(end, started_s=min(end.started_s, (directory / MARKER_NAME).lstat().st_mtime))
    return judge(job_tree.open_own_files(directory), end, replace(evidence, logs=[*evidence.logs, *outputs]))


def reopen(directory: Path) -> None:
    """Note that another step of the run is about to write to a directory that was on disk."""
    if (record := read(directory)) and record.is_synced:
        remove(directory)


def remove(directory: Path) -> None:
    """Delete the record for a job's directory, if there is one."""
    with contextlib.suppress(OSError):
        _locate(directory).unlink()


def _write(directory: Path, record: VerdictRecord) -> None:
    path = _locate(directory, creates_parent=True)
    with temp_path_for(path) as temp_path, temp_path.open("wb", buffering=0) as file:
        file.write(json.dumps(msgspec.to_builtins(record)).encode())  # msgspec cannot encode a name that is not UTF-8.
        temp_path.replace(path)
        os.fsync(file.fileno())


@contextlib.contextmanager
def _locked(directory: Path) -> Iterator[None]:
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        with contextlib.suppress(OSError):  # Some parallel file systems are mounted without locks.
            fcntl.flock(fd, fcntl.LOCK_EX)
        yield
    finally:
        os.close(fd)
