"""Rows as they are, some hundred at a time: for another controller, a backup, an archive."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import msgspec
import sqlalchemy as sa

from flurm.accounting.history import schema as t
from flurm.accounting.history.database import Database, upsert

__all__ = ["Bookmark", "Page", "every", "following", "load", "page_of"]

ROWS = 1000
MOST_BYTES = 4 << 20
_TABLES = (*t.HISTORY, t.progress)
_DERIVED = (t.usage, t.progress)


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


def page_of(table: sa.Table, rows: Sequence[Any]) -> Page:
    """Whole rows."""
    return Page(str(table.name), [str(each.name) for each in table.c], [tuple(row) for row in rows])


def following(database: Database, mark: Bookmark) -> tuple[Page, Bookmark | None]:
    """The next page, which may be empty, and where to go on; None at the end."""
    table, taken, size = _TABLES[mark.table], [], 0
    query = table.select().order_by(*table.primary_key).limit(ROWS)
    query = query if table in _DERIVED else query.where(table.c.position > mark.position)
    query = query.where(sa.tuple_(*table.primary_key) > mark.key) if mark.key else query
    with database.reading() as connection, connection.execute(query) as rows:
        for row in rows:
            taken.append(row)
            size += len(msgspec.msgpack.encode(tuple(row)))
            if size > MOST_BYTES:
                break
    if taken:
        return page_of(table, taken), Bookmark(mark.position, mark.table, taken[-1][: len(table.primary_key)])
    return page_of(table, []), Bookmark(mark.position, mark.table + 1) if table is not _TABLES[-1] else None


def every(database: Database) -> Iterator[bytes]:
    """All pages that hold anything, encoded."""
    mark: Bookmark | None = Bookmark()
    while mark is not None:
        page, mark = following(database, mark)
        if page.rows:
            yield msgspec.msgpack.encode(page)


def load(database: Database, page: Page) -> None:
    """Put its rows in their places; how far this database is in the log stays its own affair. Raises LookupError."""
    table = {each.name: each for each in _TABLES}[page.table]
    known = {*table.c.keys()} - ({"position", "time"} if table is t.progress else set())
    rows = [{name: value for name, value in zip(page.columns, row, strict=True) if name in known} for row in page.rows]
    with database.writing() as connection:
        upsert(connection, table, rows)
