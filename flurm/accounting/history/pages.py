"""Copies raw history rows in pages, for other controllers, backups and archives."""

from collections.abc import Iterator, Sequence
from typing import Any

import msgspec
import sqlalchemy as sa
from msgspec.structs import replace

from flurm.accounting.history import schema as t
from flurm.accounting.history.database import Database, upsert
from flurm.slurm.periods import DAY, HOUR, MONTH, day_start, hour_start, month_start

PAGE_ROWS = 1000
MAX_PAGE_BYTES = 4 << 20
MAX_ROWS_SCANNED = 100_000
"""`position` has no index. Limiting the rows scanned per page bounds its latency, however long the history is."""
_TABLES = (*t.HISTORY_TABLES, t.progress)


class Page(msgspec.Struct):
    """A batch of raw rows from one accounting table, for another controller, a backup or an archive."""

    table: str
    columns: list[str]
    rows: list[tuple[Any, ...]]


class PageCursor(msgspec.Struct):
    """The table and last primary key at which a copy of the accounting database resumes.

    The receiver already has everything up to Raft log index `position`; -1 requests all rows.
    """

    position: int = -1
    table: int = 0
    key: tuple[Any, ...] = ()
    rolled_until: int = 0
    """The time up to which the reader has rolled up usage. Rollups follow the clock, so others may be further ahead."""


def initial_cursor(database: Database, position: int, now_s: int) -> PageCursor:
    """Return the cursor that starts copying missing accounting rows into `database`.

    The database is complete up to Raft log index `position`, which is 0 if it is empty.
    """
    with database.reading() as connection:
        rolled_until = connection.scalar(sa.select(sa.func.min(t.progress.c.rolled_until))) or 0
    return PageCursor(position, rolled_until=min(rolled_until, now_s)) if position else PageCursor()


def make_page(table: sa.Table, rows: Sequence[Any]) -> Page:
    """Package complete rows of an accounting table with its table and column names."""
    return Page(str(table.name), [str(column.name) for column in table.c], [tuple(row) for row in rows])


def read_page(database: Database, cursor: PageCursor) -> tuple[Page, PageCursor | None]:
    """Return the next batch of rows in a copy of the accounting database, and the cursor after it.

    The batch may be empty. The cursor is None at the end.
    """
    table, page_rows, size = _TABLES[cursor.table], [], 0
    key = sa.tuple_(*table.primary_key)
    query = table.select().where(key > cursor.key if cursor.key else sa.true()).order_by(*table.primary_key)
    with database.reading() as connection:
        last = None
        if cursor.position >= 0 and table is not t.progress:
            last = connection.execute(
                query.with_only_columns(*table.primary_key).offset(MAX_ROWS_SCANNED).limit(1)
            ).first()
            query = query.where(_missing_rows_condition(table, cursor), key <= tuple(last) if last else sa.true())
        with connection.execute(query.limit(PAGE_ROWS)) as rows:
            for row in rows:
                page_rows.append(row)
                size += len(msgspec.msgpack.encode(tuple(row)))
                if size > MAX_PAGE_BYTES:
                    break
    if last := page_rows[-1] if page_rows else last:
        return make_page(table, page_rows), replace(cursor, key=last[: len(table.primary_key)])
    return make_page(table, []), replace(cursor, table=cursor.table + 1, key=()) if table is not _TABLES[-1] else None


def _missing_rows_condition(table: sa.Table, cursor: PageCursor) -> sa.ColumnElement[bool]:
    """Return an SQL condition for the accounting rows that the receiver of a copy lacks.

    These are rows newer than its Raft log position, and usage that it has not rolled up.
    """
    is_newer = table.c.position > cursor.position
    if table is not t.usage:
        return is_newer
    period_starts = {HOUR: hour_start, DAY: day_start, MONTH: month_start}
    unrolled = (
        (table.c.period == period) & (table.c.start >= start_of(cursor.rolled_until))
        for period, start_of in period_starts.items()
    )
    return sa.or_(is_newer, *unrolled)


def dump_pages(database: Database) -> Iterator[bytes]:
    """Yield the whole accounting database as encoded, non-empty batches of rows."""
    cursor: PageCursor | None = PageCursor()
    while cursor is not None:
        page, cursor = read_page(database, cursor)
        if page.rows:
            yield msgspec.msgpack.encode(page)


def drop_outdated_rows(database: Database, page: Page) -> Page:
    """Return a backup's batch of accounting rows without those that the database supersedes.

    A row is dropped if the database has an equally new or a finished version.
    """
    table = {item.name: item for item in _TABLES}[page.table]
    key, rows = table.primary_key.columns.keys(), [dict(zip(page.columns, row, strict=True)) for row in page.rows]
    keys = [tuple(row[name] for name in key) for row in rows]
    columns = (item for item in table.c if item.primary_key or item.name in ("position", "end", "sealed_until"))
    key_range = sa.tuple_(*table.primary_key) >= keys[0], sa.tuple_(*table.primary_key) <= keys[-1]
    with database.reading() as connection:
        stored_rows = {
            row[: len(key)]: row._asdict() for row in connection.execute(sa.select(*columns).where(*key_range))
        }
    fresh_rows = []
    for row, stored in zip(rows, map(stored_rows.get, keys), strict=True):
        if stored and table is t.progress:  # periods purged since the backup must not be rolled up again
            row["sealed_until"] = max(row["sealed_until"], stored["sealed_until"])
        elif stored and (stored["position"] >= row["position"] or row.get("end") == t.NEVER > stored["end"]):
            continue
        fresh_rows.append(tuple(row.values()))
    return replace(page, rows=fresh_rows)


def load_page(database: Database, page: Page, *, is_full_copy: bool = False) -> None:
    """Upsert a copied batch of rows into the accounting database.

    The database keeps its own Raft log position unless `is_full_copy` says that all its data comes from the batch's
    source. Raises LookupError for an unknown table.
    """
    table = {candidate.name: candidate for candidate in _TABLES}[page.table]
    columns = {*table.c.keys()} - ({"position", "time"} if table is t.progress and not is_full_copy else set())
    rows = [dict(zip(page.columns, row, strict=True)) for row in page.rows]
    for name in {*page.columns} - columns:
        for row in rows:
            del row[name]
    with database.writing() as connection:
        upsert(connection, table, rows)
