"""The findings of the watcher of a job's directory, for `flurm cp` and for the verdict on the run.

The record is the file `flurm-jobs/.watched-UID/job-12-5f3a9c`. The unpacker begins the record of a later run, which
thereby shows whose files the directory has even if the job destroys the marker. Functions run as the job's user.
"""

import contextlib
import json
import threading
from pathlib import Path

import msgspec

from flurm.portable import processes
from flurm.portable.machine import boot_id
from flurm.trees.instants.verdict import Evidence
from flurm.unpacking import cache_files
from flurm.util.atomic_write import replace_file


class WatchRecord(msgspec.Struct, frozen=True):
    """The state of one run's directory."""

    run: int = -1
    boot: str = ""
    exempt: list[str] | None = []
    """Files that are open for writing, but are not being saved. None means that no watcher has looked."""
    evidence: Evidence = Evidence()
    cut: str = ""
    """The file in whose save the run has ended. Only release 0.5.0 wrote this."""


def identify_boot() -> str:
    """Return what changes when the host restarts. A container keeps the kernel's ID, but gets a new first process."""
    first = processes.get_process_info(1)
    return f"{boot_id()} {first.start if first else 0}"


def locate(directory: Path, *, creates_parent: bool = False) -> Path:
    """Return the file for a job's directory. Raises OSError, also if another user could change it."""
    return cache_files.private_sibling(directory, ".watched", creates=creates_parent) / directory.name


def read(directory: Path) -> WatchRecord | None:
    """Return a directory's record, or None if it has none. A damaged record has only defaults."""
    try:
        return msgspec.convert(json.loads(locate(directory).read_bytes()), WatchRecord)
    except OSError:
        return None
    except ValueError:
        return WatchRecord()


def read_run(directory: Path) -> int | None:
    """Return the last run that is known to have got a directory."""
    return record.run if (record := read(directory)) and record.run >= 0 else None


def begin(directory: Path, run: int) -> None:
    """Record that a directory has been filled for a run. The job can do without, as long as it keeps the marker."""
    if read_run(directory) != run:
        _write(directory, WatchRecord(run, identify_boot(), exempt=None))


def remove(directory: Path) -> None:
    """Delete the file for a job's directory, if there is one."""
    with contextlib.suppress(OSError):
        locate(directory).unlink()


class RecordFile:
    """The watcher's way to its record. Thread-safe. A full disk only keeps the record from being updated."""

    def __init__(self, directory: Path, run: int) -> None:
        """Take over the record of a run, and keep what an earlier watcher of that run has recorded."""
        known = read(directory)
        self._directory, self._lock = directory, threading.Lock()
        self._record = known if known and known.run == run else WatchRecord(boot=identify_boot())
        self.update(run=run)

    def update(self, **fields: object) -> None:
        """Change some fields."""
        with self._lock:
            if (record := msgspec.structs.replace(self._record, **fields)) != self._record:
                self._record = record
                _write(self._directory, record)


def _write(directory: Path, record: WatchRecord) -> None:
    with contextlib.suppress(OSError):  # msgspec cannot encode a name that is not UTF-8.
        replace_file(locate(directory, creates_parent=True), json.dumps(msgspec.to_builtins(record)).encode(), 0o600)
