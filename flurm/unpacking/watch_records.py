"""The findings of the watcher of a job's directory, for `flurm cp` and for the job's next run on the node.

The record is the file `flurm-jobs/.watched-UID/job-12-5f3a9c`. The watcher keeps it locked until it has said how the
run has ended. The unpacker begins the record of a later run, which thereby shows whose files the directory has even if
the job destroys the marker. Functions run as the job's user.
"""

import contextlib
import fcntl
import json
import os
import time
from pathlib import Path

import msgspec

from flurm.portable import processes
from flurm.portable.machine import boot_id
from flurm.unpacking import cache_files
from flurm.util.atomic_write import replace_file

VERDICT_TIMEOUT_S, POLL_INTERVAL_S = 20.0, 0.02


class WatchRecord(msgspec.Struct, frozen=True):
    """The state of one run's directory."""

    run: int = -1
    boot: str = ""
    exempt: list[str] | None = []
    """Files that are open for writing, but are not being saved. None means that no watcher has looked."""
    cut: str = ""
    """The file in whose save the run has ended."""


def identify_boot() -> str:
    """Return what changes when the host restarts. A container keeps the kernel's ID, but gets a new first process."""
    first = processes.get_process_info(1)
    return f"{boot_id()} {first.start if first else 0}"


def locate(directory: Path, *, creates_parent: bool = False) -> Path:
    """Return the file for a job's directory. Raises OSError, also if another user could change it."""
    return cache_files.private_sibling(directory, ".watched", creates=creates_parent) / directory.name


def read(directory: Path, *, awaits_verdict: bool = False) -> WatchRecord | None:
    """Return a directory's record, or None if it has none. A damaged record has only defaults."""
    try:
        with locate(directory).open("rb") as file:
            deadline_s = time.monotonic() + VERDICT_TIMEOUT_S
            while awaits_verdict and not _try_lock(file.fileno()) and time.monotonic() < deadline_s:
                time.sleep(POLL_INTERVAL_S)
            return msgspec.convert(json.loads(file.read()), WatchRecord)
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
        with contextlib.suppress(OSError):
            record = msgspec.json.encode(WatchRecord(run, identify_boot(), exempt=None))
            replace_file(locate(directory, creates_parent=True), record, mode=0o600)


def remove(directory: Path) -> None:
    """Delete the file for a job's directory, if there is one."""
    with contextlib.suppress(OSError):
        locate(directory).unlink()


class RecordFile:
    """The watcher's way to its record. A full disk only keeps the record from being updated."""

    def __init__(self, directory: Path, run: int) -> None:
        """Lock the record of a run, and keep what an earlier watcher of that run has recorded. Raises OSError."""
        known = read(directory)
        self.record = known if known and known.run == run else WatchRecord()
        self._fd = os.open(locate(directory, creates_parent=True), os.O_WRONLY | os.O_CREAT, 0o600)
        _try_lock(self._fd)
        self.update(run=run, boot=identify_boot())

    def update(self, **fields: object) -> None:
        """Change some fields."""
        if (record := msgspec.structs.replace(self.record, **fields)) != self.record:
            self.record, data = record, json.dumps(msgspec.to_builtins(record)).encode()
            with contextlib.suppress(OSError):  # Spaces replace the rest, so that a reader never finds two records.
                os.pwrite(self._fd, data.ljust(os.fstat(self._fd).st_size), 0)

    def unlock(self) -> None:
        """Let the next run read the verdict."""
        with contextlib.suppress(OSError):
            fcntl.flock(self._fd, fcntl.LOCK_UN)


def _try_lock(fd: int) -> bool:
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        return not isinstance(error, BlockingIOError)
    return True
