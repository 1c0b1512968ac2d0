"""Purges old history rows in batches. If archiving is enabled, each batch is archived durably first.

An archive file holds one batch: a `pages.Page` as gzipped JSON.
"""

import base64
import gzip
import hashlib
import time
import zlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
import sqlalchemy as sa

from flurm.accounting.history import pages, rollup
from flurm.accounting.history import schema as t
from flurm.accounting.history.database import Database
from flurm.accounting.history.retained_jobs import IS_RETAINED
from flurm.slurm.periods import HOUR_S, day_start, hour_start, month_start
from flurm.storage.files import make_directory, write_atomically
from protocol.dbd_constants import PURGE_BASE, PurgeFlag

_AGE_COLUMNS: dict[str, list[Any]] = {
    "event": [t.events.c.end],
    "job": [t.jobs.c.end, t.texts.c.time],
    "resv": [t.reservations.c.end],
    "step": [t.steps.c.end],
    "suspend": [t.suspensions.c.end],
    "txn": [t.transactions.c.time, t.audit.c.time],
    "usage": [t.usage.c.start],
}
_ROLLUP_INPUTS = (t.events, t.jobs, t.reservations, t.suspensions, t.usage)
"""Tables without whose rows a rollup would undercount usage."""


def _cutoff_time(age: int, now_s: int) -> int:
    """Return the time before which records expire, given a Slurm purge age with its unit flag."""
    count = age & PURGE_BASE
    if age & PurgeFlag.HOURS:
        return hour_start(now_s) - count * HOUR_S
    return day_start(now_s, -count) if age & PurgeFlag.DAYS else month_start(now_s, -count)


def purge_next_batch(
    database: Database, ages: Mapping[str, int], directory: Path, now_s: int, clusters: list[str]
) -> bool:
    """Purge one batch of expired accounting rows, or first roll up their usage.

    `ages` maps record kinds such as "job" to Slurm purge ages, and archives go to `directory`. An empty `clusters`
    means all clusters. Returns False if nothing has expired. Raises `AccountingUnavailableError` or StorageError.
    """
    for kind, age in ages.items():
        for column in _AGE_COLUMNS[kind]:
            with database.reading() as connection:
                rows = connection.execute(_select_expired(column, _cutoff_time(age, now_s), clusters)).all()
            if not rows:
                continue
            affects_usage = column.table in _ROLLUP_INPUTS
            until_s = hour_start(max(row._mapping[column] for row in rows)) + HOUR_S if affects_usage else 0
            if not (affects_usage and rollup.roll_up_due(database, until_s)):
                if age & PurgeFlag.ARCHIVE:
                    _write_archive(directory, pages.make_page(column.table, rows), now_s)
                _delete_rows(database, column.table, rows, until_s)
            return True
    return False


def _select_expired(column: Any, before_s: int, clusters: list[str]) -> Any:
    """Return a query for one batch of accounting rows whose time `column` is before `before_s`.

    Scripts and environments that jobs still refer to are spared, as are retained jobs, which must not be archived.
    """
    table = column.table
    if table is t.usage:
        before_s = month_start(before_s)  # daily and monthly usage are sums of the hourly rows
    query = table.select().where(column < before_s).limit(20 if table is t.texts else pages.PAGE_ROWS)
    query = query.where(~IS_RETAINED) if table is t.texts else query
    for hash_column in (t.jobs.c.script_hash, t.jobs.c.env_hash) if table is t.texts else ():
        query = query.where(t.texts.c.digest.not_in(sa.select(hash_column).where(hash_column.is_not(None))))
    return query.where(table.c.cluster.in_(clusters)) if clusters and "cluster" in table.c else query


def _delete_rows(database: Database, table: sa.Table, rows: Sequence[Any], sealed_s: int) -> None:
    """Delete rows and, if `sealed_s` is set, prevent usage before that time from being rolled up again."""
    with database.writing() as connection:
        statement = table.delete().where(*(column == sa.bindparam(column.name) for column in table.primary_key))
        connection.execute(statement, [row._asdict() for row in rows])
        if sealed_s:
            where = t.progress.c.cluster.in_({row.cluster for row in rows}), t.progress.c.sealed_until < sealed_s
            connection.execute(t.progress.update().where(*where).values(sealed_until=sealed_s))


def _write_archive(directory: Path, page: pages.Page, now_s: int) -> None:
    """Atomically save accounting rows as gzipped JSON, in a file named by table, date and hash."""
    content = msgspec.json.encode(page)
    name = f"{page.table}-{time.strftime('%Y-%m-%d', time.localtime(now_s))}-{hashlib.sha256(content).hexdigest()[:16]}"
    write_atomically(make_directory(directory) / f"{name}.json.gz", [gzip.compress(content)])


def load_archive_file(database: Database, file: Path) -> None:
    """Load an archive's rows into the database. Raises `AccountingUnavailableError`, OSError or ValueError."""
    try:
        page = msgspec.json.decode(gzip.decompress(file.read_bytes()), type=pages.Page)
        if page.table == t.texts.name:
            page.rows = [(*row[:2], base64.b64decode(row[2]), *row[3:]) for row in page.rows]
        pages.load_page(database, page)
    except (gzip.BadGzipFile, EOFError, zlib.error, ValueError, LookupError, sa.exc.StatementError) as error:
        raise ValueError(f"{file} is not a complete FLURM accounting archive") from error
