"""Old rows are taken out a thousand at a time, each lot after it is safe in its archive, where there is to be one.

An archive is one lot: a `pages.Page` in JSON, gzipped.
"""

from __future__ import annotations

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
from flurm.accounting.periods import HOUR_S, day_of, hour_of, month_of
from flurm.storage.files import make_directory, write_atomically
from protocol.dbd_constants import PURGE_BASE, PurgeFlag

__all__ = ["go_on", "load"]

_AGED: dict[str, list[Any]] = {
    "event": [t.events.c.end],
    "job": [t.jobs.c.end, t.texts.c.time],
    "resv": [t.reservations.c.end],
    "step": [t.steps.c.end],
    "suspend": [t.suspensions.c.end],
    "txn": [t.transactions.c.time, t.deeds.c.time],
    "usage": [t.usage.c.start],
}
_COUNTED = (t.events, t.jobs, t.reservations, t.suspensions, t.usage)
"""Without these, usage would come out as less."""


def _before(age: int, now_s: int) -> int:
    count = age & PURGE_BASE
    if age & PurgeFlag.HOURS:
        return hour_of(now_s) - count * HOUR_S
    return day_of(now_s, -count) if age & PurgeFlag.DAYS else month_of(now_s, -count)


def go_on(database: Database, ages: Mapping[str, int], directory: Path, now_s: int, clusters: list[str]) -> bool:
    """Take out one lot, of these clusters or all, once its usage is added up; False where nothing is too old.

    Raises Away, StorageError.
    """
    for kind, age in ages.items():
        for column in _AGED[kind]:
            with database.reading() as connection:
                rows = connection.execute(_older(column, _before(age, now_s), clusters)).all()
            if not rows:
                continue
            counts = column.table in _COUNTED
            until_s = hour_of(max(row._mapping[column] for row in rows)) + HOUR_S if counts else 0
            if not (counts and rollup.go_on(database, until_s)):
                if age & PurgeFlag.ARCHIVE:
                    _add_to_archive(directory, pages.page_of(column.table, rows), now_s)
                _take_out(database, column.table, rows, until_s)
            return True
    return False


def _older(column: Any, before_s: int, clusters: list[str]) -> Any:
    table = column.table
    if table is t.usage:
        before_s = month_of(before_s)  # days and months are sums of hours
    old = table.select().where(column < before_s).limit(20 if table is t.texts else pages.ROWS)
    for named in (t.jobs.c.script_hash, t.jobs.c.env_hash) if table is t.texts else ():
        old = old.where(t.texts.c.digest.not_in(sa.select(named).where(named.is_not(None))))
    return old.where(table.c.cluster.in_(clusters)) if clusters and "cluster" in table.c else old


def _take_out(database: Database, table: sa.Table, rows: Sequence[Any], sealed_s: int) -> None:
    with database.writing() as connection:
        its = table.delete().where(*(each == sa.bindparam(each.name) for each in table.primary_key))
        connection.execute(its, [row._asdict() for row in rows])
        if sealed_s:
            theirs = t.progress.c.cluster.in_({row.cluster for row in rows}), t.progress.c.sealed_until < sealed_s
            connection.execute(t.progress.update().where(*theirs).values(sealed_until=sealed_s))


def _add_to_archive(directory: Path, page: pages.Page, now_s: int) -> None:
    content = msgspec.json.encode(page)
    name = f"{page.table}-{time.strftime('%Y-%m-%d', time.localtime(now_s))}-{hashlib.sha256(content).hexdigest()[:16]}"
    write_atomically(make_directory(directory) / f"{name}.json.gz", [gzip.compress(content)])


def load(database: Database, file: Path) -> None:
    """Put an archive's rows back. Raises Away, OSError, ValueError."""
    try:
        page = msgspec.json.decode(gzip.decompress(file.read_bytes()), type=pages.Page)
        if page.table == t.texts.name:
            page.rows = [(*row[:2], base64.b64decode(row[2]), *row[3:]) for row in page.rows]
        pages.load(database, page)
    except (gzip.BadGzipFile, EOFError, zlib.error, ValueError, LookupError, sa.exc.StatementError) as error:
        raise ValueError(f"{file} is not a complete FLURM accounting archive") from error
