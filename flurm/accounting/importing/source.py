"""Reads slurmdbd's tables from a consistent snapshot. Columns are found by name, so any release works."""

import os
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from decimal import Decimal
from typing import Any

import sqlalchemy as sa

from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.history import schema as t
from flurm.accounting.history.database import Database, create_engine

NOT_IMPORTED = "this database contains slurmdbd's data: import it with `flurm import --accounting`"
_SLURMDBD_MARKER_TABLE = "acct_coord_table"


class SlurmdbdReader:
    """A reader of slurmdbd's tables. `skipped` counts the items that are not imported, by reason."""

    def __init__(self, connection: sa.Connection) -> None:
        """List the tables of the slurmdbd database behind `connection`, and mark them all as unread."""
        self._connection, self._metadata = connection, sa.MetaData()
        self.table_names = set(sa.inspect(connection).get_table_names())
        self.unread = set(self.table_names)
        self.skipped: Counter[str] = Counter()

    def table(self, name: str) -> sa.Table:
        """Reflect the table `<name>_table` and mark it as read."""
        self.unread.discard(f"{name}_table")
        return sa.Table(f"{name}_table", self._metadata, autoload_with=self._connection)

    def has_table(self, name: str) -> bool:
        """Return whether the database has the table `<name>_table`."""
        return f"{name}_table" in self.table_names

    def rows(self, table_or_query: Any) -> Iterator[dict[str, Any]]:
        """Stream the rows of a named table or a query as dicts. Nothing else can be read until they are consumed."""
        query = self.table(table_or_query).select() if isinstance(table_or_query, str) else table_or_query
        with self._connection.execute(query, execution_options={"yield_per": 2000}) as result:
            names = list(result.keys())
            for row in result:
                yield dict(zip(names, map(_to_builtin, row), strict=True))


def _to_builtin(value: object) -> object:
    """Convert a Decimal to int or float, and bytes to str."""
    if isinstance(value, Decimal):
        return int(value) if value == int(value) else float(value)
    return value.decode(errors="replace") if isinstance(value, bytes) else value


@contextmanager
def open_slurmdbd_database(url: str) -> Iterator[SlurmdbdReader]:
    """Yield a reader on a read-only snapshot of slurmdbd's database. Raises `AccountingUnavailableError`."""
    engine = create_engine(url)
    if engine.name != "mysql":
        raise AccountingUnavailableError("specify slurmdbd's database as mariadb://USER:PASSWORD@HOST/slurm_acct_db")
    with _connect(engine) as connection:
        connection.execution_options(isolation_level="REPEATABLE READ")
        connection.exec_driver_sql("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY")
        source = SlurmdbdReader(connection)
        if _SLURMDBD_MARKER_TABLE not in source.table_names:
            raise AccountingUnavailableError(
                f"{engine.url.database} is not a slurmdbd database: it has no {_SLURMDBD_MARKER_TABLE}"
            )
        yield source


@contextmanager
def _connect(engine: sa.Engine) -> Iterator[sa.Connection]:
    """Yield a connection and then dispose of the engine. SQL errors become `AccountingUnavailableError`."""
    try:
        with engine.connect() as connection:
            yield connection
    except sa.exc.SQLAlchemyError as error:
        raise AccountingUnavailableError(f"{type(error).__name__}: {getattr(error, 'orig', error)}") from error
    finally:
        engine.dispose()


def needs_import(database: Database) -> bool:
    """Return whether the database has slurmdbd's tables but no FLURM accounts or users yet."""
    with database.reading() as connection:
        return _has_unimported_data(connection)


def url_needs_import(url: str) -> bool:
    """Return whether the database at `url` holds unimported slurmdbd data, without changing its schema.

    Raises `AccountingUnavailableError`.
    """
    engine = create_engine(url)
    if engine.name == "sqlite" and not os.access(engine.url.database or "", os.F_OK):
        return False
    with _connect(engine) as connection:
        return _has_unimported_data(connection)


def _has_unimported_data(connection: sa.Connection) -> bool:
    """Return whether the database has slurmdbd's tables but no FLURM accounts or users yet."""
    has_table = sa.inspect(connection).has_table
    return has_table(_SLURMDBD_MARKER_TABLE) and not (
        has_table(t.registry.name) and connection.scalar(t.registry.select().limit(1))
    )
