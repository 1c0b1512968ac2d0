"""Checks a controller's accounting history and queued records for `flurm storage check`."""

import os
import sqlite3
import threading
import zlib
from collections.abc import Callable
from concurrent.futures import wait
from contextlib import closing
from pathlib import Path

from flurm.accounting.errors import REPAIR_ADVICE
from flurm.accounting.history import schema
from flurm.accounting.outbox import DECODE_ERRORS, EventBatch
from flurm.accounting.store import DIRECTORY, sqlite_file
from flurm.storage.check import CheckReport, Finding, Severity
from flurm.util.threads import run_in_thread

LOCK_TIMEOUT_S = 10.0
STALL_TIMEOUT_S = 60.0
MIN_FREE_BYTES = 1 << 20


def check_history(report: CheckReport, url: str | None) -> None:
    """Add the findings about accounting to the report of a state directory. `url` is the `accounting_url`."""
    progress = threading.Event()
    result = run_in_thread("checks the accounting history", lambda: _check(report, url, progress.set))
    while not wait([result], STALL_TIMEOUT_S).done:
        if not progress.is_set():
            problem = f"the accounting history has not responded for {STALL_TIMEOUT_S:.0f} s"
            _add_damage(report, Path(report.directory, DIRECTORY), problem, "Check whether its file system is frozen.")
            return
        progress.clear()
    result.result()


def _add_damage(report: CheckReport, file: Path, problem: str, advice: str) -> None:
    """Add a finding about a damaged file, with repair advice, to a `flurm storage check` report."""
    report.findings.append(Finding(Severity.DAMAGE, str(file), 0, problem, advice))


def _check(report: CheckReport, url: str | None, on_progress: Callable[[], None]) -> None:
    """Check the queued accounting event files and the SQLite database, adding findings to `report`.

    `url` is the `accounting_url`. `on_progress` is called regularly, so that a stall can be detected.
    """
    state_dir = Path(report.directory)
    for queue in ("waiting", "unsent"):
        for batch in sorted((state_dir / DIRECTORY / queue).glob("*")):
            if batch.name.isdecimal():
                _check_batch(report, batch)
                on_progress()
    if (file := sqlite_file(state_dir, url)) is None:
        return
    try:
        if file.exists():  # it is created when it is first needed
            _check_space(report, file)
            _check_database(report, file, on_progress)
    except (sqlite3.Error, OSError, UnicodeDecodeError) as error:
        is_corrupt = not isinstance(error, sqlite3.OperationalError | OSError)
        advice = REPAIR_ADVICE if is_corrupt else "Check its disk and permissions, and whether a process locks it."
        _add_damage(report, file, f"the accounting history cannot be used: {error}", advice)


def _check_batch(report: CheckReport, file: Path) -> None:
    """Add a finding to `report` if a file of queued accounting events cannot be read or decoded."""
    try:
        EventBatch.decode(zlib.decompress(file.read_bytes()))
    except FileNotFoundError:
        return  # a running controller has delivered it
    except (*DECODE_ERRORS, OSError) as error:
        advice = "The controller sets a corrupt file aside and fetches the records from another controller, if any."
        _add_damage(report, file, f"queued accounting records cannot be read: {error}", advice)


def _check_space(report: CheckReport, file: Path) -> None:
    """Record the accounting database's size and free space, and report a full file system as damage."""
    space = os.statvfs(file)
    free_bytes = space.f_frsize * (space.f_bavail if os.geteuid() else space.f_bfree)
    report.facts["history"] = {"bytes": file.stat().st_size, "free_bytes": free_bytes}
    if space.f_blocks and free_bytes < MIN_FREE_BYTES:
        problem = f"the file system of the accounting history is full ({free_bytes} bytes free)"
        _add_damage(report, file, problem, "Free some space. Queued records are then written automatically.")


def _check_database(report: CheckReport, file: Path, on_progress: Callable[[], None]) -> None:
    """Raise an SQLite error if the database is corrupt, lacks tables or is locked by another process."""
    file = file.resolve()
    # Unless the database is opened as immutable, SQLite creates a write-ahead log even to read it.
    mode = "mode=rw" if report.running else "mode=ro" if Path(f"{file}-wal").exists() else "immutable=1"
    with closing(sqlite3.connect(f"{file.as_uri()}?{mode}", timeout=LOCK_TIMEOUT_S, uri=True)) as connection:
        connection.set_progress_handler(on_progress, 1000)
        (integrity,) = connection.execute("PRAGMA integrity_check(1)").fetchone()
        if integrity != "ok":
            raise sqlite3.DatabaseError(" ".join(integrity.split()))
        tables = {name for (name,) in connection.execute("SELECT name FROM sqlite_master")}
        if tables and (missing := sorted(schema.METADATA.tables.keys() - tables)):
            raise sqlite3.DatabaseError(f"missing tables: {', '.join(missing)}")
        if report.running:
            connection.execute("BEGIN IMMEDIATE")  # fails if another process keeps the write lock
            connection.rollback()
