"""slurmdbd's tables, read as they all were at one moment. Columns are looked for by name, so any release's will do."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from decimal import Decimal
from typing import Any

import sqlalchemy as sa

from flurm.accounting.errors import Away
from flurm.accounting.history import schema as t
from flurm.accounting.history.database import Database, engine_of

__all__ = ["NOT_IMPORTED", "Source", "is_waiting_at", "is_waiting_for_import", "opened"]

NOT_IMPORTED = "this database contains slurmdbd's data: import it with `flurm import --accounting`"
_ALWAYS_THERE = "acct_coord_table"


class Source:
    """`left` counts what is not taken over, by why."""

    def __init__(self, connection: sa.Connection) -> None:
        self._connection, self._metadata = connection, sa.MetaData()
        self.names = set(sa.inspect(connection).get_table_names())
        self.unread = set(self.names)
        self.left: Counter[str] = Counter()

    def table(self, name: str) -> sa.Table:
        """By its name without `_table`."""
        self.unread.discard(f"{name}_table")
        return sa.Table(f"{name}_table", self._metadata, autoload_with=self._connection)

    def has(self, name: str) -> bool:
        """Whether this release has such a table."""
        return f"{name}_table" in self.names

    def rows(self, what: Any) -> Iterator[dict[str, Any]]:
        """Of a table or a query, one by one; nothing else can be read meanwhile."""
        query = self.table(what).select() if isinstance(what, str) else what
        with self._connection.execute(query, execution_options={"yield_per": 2000}) as found:
            names = list(found.keys())
            for row in found:
                yield dict(zip(names, map(_plain, row), strict=True))


def _plain(value: object) -> object:
    if isinstance(value, Decimal):
        return int(value) if value == int(value) else float(value)
    return value.decode(errors="replace") if isinstance(value, bytes) else value


@contextmanager
def opened(url: str) -> Iterator[Source]:
    """Raises Away."""
    engine = engine_of(url)
    if engine.name != "mysql":
        raise Away("specify slurmdbd's database as mariadb://USER:PASSWORD@HOST/slurm_acct_db")
    with _connected(engine) as connection:
        connection.execution_options(isolation_level="REPEATABLE READ")
        connection.exec_driver_sql("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY")
        source = Source(connection)
        if _ALWAYS_THERE not in source.names:
            raise Away(f"{engine.url.database} is not a slurmdbd database: it has no {_ALWAYS_THERE}")
        yield source


@contextmanager
def _connected(engine: sa.Engine) -> Iterator[sa.Connection]:
    try:
        with engine.connect() as connection:
            yield connection
    except sa.exc.SQLAlchemyError as error:
        raise Away(f"{type(error).__name__}: {getattr(error, 'orig', error)}") from error
    finally:
        engine.dispose()


def is_waiting_for_import(database: Database) -> bool:
    """Whether it has slurmdbd's tables, and no registry of FLURM's."""
    with database.reading() as connection:
        return _is_waiting(connection)


def is_waiting_at(url: str) -> bool:
    """The same of a database that is to stay as it is: no table is made or brought up to date. Raises Away."""
    engine = engine_of(url)
    if engine.name == "sqlite" and not os.access(engine.url.database or "", os.F_OK):
        return False
    with _connected(engine) as connection:
        return _is_waiting(connection)


def _is_waiting(connection: sa.Connection) -> bool:
    has = sa.inspect(connection).has_table
    return has(_ALWAYS_THERE) and not (has(t.registry.name) and connection.scalar(t.registry.select().limit(1)))
