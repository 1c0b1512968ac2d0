"""Rows as they are, some hundred at a time: for another controller, a backup, an archive."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import msgspec
import sqlalchemy as sa
from msgspec.structs import replace

from flurm.accounting.history import schema as t
from flurm.accounting.history.database import Database, upsert
from flurm.accounting.periods import DAY, HOUR, MONTH, day_of, hour_of, month_of

__all__ = ["Bookmark", "Page", "behind", "every", "following", "load", "page_of", "without_what_is_outdated"]

ROWS = 1000
MOST_BYTES = 4 << 20
LOOKED_AT = 100_000
"""No index has rows by position. A page is chosen from so many, and so comes in time however long the history is."""
_TABLES = (*t.HISTORY, t.progress)


class Page(msgspec.Struct):
    """Rows of one table."""

    table: str
    columns: list[str]
    rows: list[tuple[Any, ...]]


class Bookmark(msgspec.Struct):
    """Where somebody reads on who has all up to a `position` of the log: in which table, behind which key."""

    position: int = -1
    table: int = 0
    key: tuple[Any, ...] = ()
    rolled_until: int = 0
    """He had added up the usage before this time. That goes by the clock, so others may have had more."""


def behind(database: Database, position: int, now_s: int) -> Bookmark:
    """Where to begin for a database that has all up to a position; 0: it has nothing."""
    with database.reading() as connection:
        rolled_until = connection.scalar(sa.select(sa.func.min(t.progress.c.rolled_until))) or 0
    return Bookmark(position, rolled_until=min(rolled_until, now_s)) if position else Bookmark()


def page_of(table: sa.Table, rows: Sequence[Any]) -> Page:
    """Whole rows."""
    return Page(str(table.name), [str(each.name) for each in table.c], [tuple(row) for row in rows])


def following(database: Database, mark: Bookmark) -> tuple[Page, Bookmark | None]:
    """The next page, which may be empty, and where to go on; None at the end."""
    table, taken, size = _TABLES[mark.table], [], 0
    key = sa.tuple_(*table.primary_key)
    query = table.select().where(key > mark.key if mark.key else sa.true()).order_by(*table.primary_key)
    with database.reading() as connection:
        last = None
        if mark.position >= 0 and table is not t.progress:
            last = connection.execute(query.with_only_columns(*table.primary_key).offset(LOOKED_AT).limit(1)).first()
            query = query.where(_is_missed(table, mark), key <= tuple(last) if last else sa.true())
        with connection.execute(query.limit(ROWS)) as rows:
            for row in rows:
                taken.append(row)
                size += len(msgspec.msgpack.encode(tuple(row)))
                if size > MOST_BYTES:
                    break
    if last := taken[-1] if taken else last:
        return page_of(table, taken), replace(mark, key=last[: len(table.primary_key)])
    return page_of(table, []), replace(mark, table=mark.table + 1, key=()) if table is not _TABLES[-1] else None


def _is_missed(table: sa.Table, mark: Bookmark) -> sa.ColumnElement[bool]:
    is_newer = table.c.position > mark.position
    if table is not t.usage:
        return is_newer
    begins = {HOUR: hour_of, DAY: day_of, MONTH: month_of}
    unrolled = ((table.c.period == each) & (table.c.start >= of(mark.rolled_until)) for each, of in begins.items())
    return sa.or_(is_newer, *unrolled)


def every(database: Database) -> Iterator[bytes]:
    """All pages that hold anything, encoded."""
    mark: Bookmark | None = Bookmark()
    while mark is not None:
        page, mark = following(database, mark)
        if page.rows:
            yield msgspec.msgpack.encode(page)


def without_what_is_outdated(database: Database, page: Page) -> Page:
    """A page of a backup, less the rows that the database has as of a later entry of the log, or with their end."""
    table = {each.name: each for each in _TABLES}[page.table]
    key, rows = table.primary_key.columns.keys(), [dict(zip(page.columns, row, strict=True)) for row in page.rows]
    keys = [tuple(row[name] for name in key) for row in rows]
    looked_at = (each for each in table.c if each.primary_key or each.name in ("position", "end", "sealed_until"))
    among = sa.tuple_(*table.primary_key) >= keys[0], sa.tuple_(*table.primary_key) <= keys[-1]
    with database.reading() as connection:
        here = {row[: len(key)]: row._asdict() for row in connection.execute(sa.select(*looked_at).where(*among))}
    kept = []
    for row, own in zip(rows, map(here.get, keys), strict=True):
        if own and table is t.progress:  # what was purged since must not be added up again
            row["sealed_until"] = max(row["sealed_until"], own["sealed_until"])
        elif own and (own["position"] >= row["position"] or row.get("end") == t.NEVER > own["end"]):
            continue
        kept.append(tuple(row.values()))
    return replace(page, rows=kept)


def load(database: Database, page: Page, *, is_all: bool = False) -> None:
    """Put its rows in their places. How far this database is in the log stays its own affair, unless the page's
    source `is_all` that it has. Raises LookupError."""
    table = {each.name: each for each in _TABLES}[page.table]
    known = {*table.c.keys()} - ({"position", "time"} if table is t.progress and not is_all else set())
    rows = [dict(zip(page.columns, row, strict=True)) for row in page.rows]
    for name in {*page.columns} - known:
        for row in rows:
            del row[name]
    with database.writing() as connection:
        upsert(connection, table, rows)
