"""A database by its URL, with today's tables in it."""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from functools import cache
from importlib import import_module
from itertools import chain
from operator import itemgetter
from pathlib import Path
from typing import Any

import sqlalchemy as sa
import structlog

from flurm.accounting.errors import REPAIR_ADVICE, Away
from flurm.accounting.history import schema
from flurm.extras import lacking

__all__ = ["Database", "check_size", "engine_of", "having", "upsert"]

_DRIVERS = {
    "sqlite": "sqlite",
    "postgresql": "postgresql+psycopg",
    "mariadb": "mysql+pymysql",
    "mysql": "mysql+pymysql",
}
_WAIT_S = 30
_ARGUMENTS: dict[str, dict[str, int | str]] = {
    "sqlite": {"timeout": _WAIT_S},
    "postgresql": {"connect_timeout": 5, "keepalives_idle": 30, "tcp_user_timeout": 60_000, "client_encoding": "utf8"},
    "mysql": {"connect_timeout": 5, "read_timeout": 900, "write_timeout": 60},
}
_OF_ITS_SURROUNDINGS = (sa.exc.DBAPIError, sa.exc.TimeoutError)
_AT_ONCE = 100
_ALWAYS_FITS, _AROUND_A_VALUE = 1 << 16, 1 << 11
_LOCKS = {
    "postgresql": ("SELECT 1 FROM pg_advisory_lock(6819)", "SELECT pg_advisory_unlock(6819)"),
    "mysql": ("SELECT GET_LOCK('flurm_revision', 600)", "SELECT RELEASE_LOCK('flurm_revision')"),
}
_alembic_lock = threading.Lock()
"""Alembic keeps the running migration in module globals."""
_revision = sa.table("flurm_revision", sa.column("version_num"))

log = structlog.get_logger(__name__)


def engine_of(url: str) -> sa.Engine:
    """Nothing is connected yet. Raises Away."""
    try:
        given = sa.make_url(url)
        driven = given.set(drivername=_DRIVERS[given.get_backend_name()])
    except (sa.exc.ArgumentError, KeyError, ValueError):
        raise Away(
            f"the accounting database URL must begin with one of {', '.join(_DRIVERS)}, followed by ://"
        ) from None
    kind = driven.get_backend_name()
    level = {"isolation_level": "READ COMMITTED"} if kind == "mysql" else {}
    try:
        return sa.create_engine(driven, connect_args=_ARGUMENTS[kind], pool_pre_ping=True, max_overflow=32, **level)
    except ImportError:
        raise Away(lacking("the accounting database", kind.replace("mysql", "mariadb"))) from None


class Database:
    """For many threads, of which one writes at a time. All of it raises Away."""

    def __init__(self, url: str) -> None:
        self._engine = engine_of(url)
        self._writer = threading.RLock()
        self.corruption: str | None = None
        """The corruption that SQLite has reported. It stays set, because statements that use other pages succeed."""
        self._opened: tuple[Path, int | None] | None = None
        """SQLite's file and its inode."""
        if self._engine.name == "sqlite":
            sa.event.listen(self._engine, "connect", _tune_sqlite)
        self.see_to_tables()
        self._make_what_is_left_out()
        if self._engine.name == "sqlite":
            file = Path(self._engine.url.database or "").absolute()
            self._opened = file, _inode(file)

    def see_to_tables(self) -> None:
        """Make them where there are none, and bring old ones up to date."""
        with self.reading() as connection:
            _check_encoding(connection)
            if not _is_current(connection):
                with _alone(connection), connection.begin():
                    _migrate(connection)

    def _make_what_is_left_out(self) -> None:
        """As by a dump without the largest tables. Only at the start: later on, one may be about to be restored."""
        with self.reading() as connection:
            there = sa.inspect(connection).get_table_names()
            if missing := [table for table in schema.HISTORY if table.name not in there]:
                with _alone(connection), connection.begin():
                    schema.METADATA.create_all(connection, missing)
                log.warning("accounting tables were missing and have been recreated empty", tables=[*map(str, missing)])

    @contextmanager
    def reading(self) -> Iterator[sa.Connection]:
        """A connection. What the database says of the values that it is given is raised as it is."""
        if self._opened and _inode(self._opened[0]) != self._opened[1]:  # SQLite would write on, for nobody
            raise Away(
                f"accounting database {self._opened[0]} was removed or replaced while in use: put it back, or "
                "restart the daemon"
            )
        try:
            with self._engine.connect() as connection:
                yield connection
        except (sa.exc.DataError, sa.exc.IntegrityError):
            raise
        except _OF_ITS_SURROUNDINGS as error:
            cause = getattr(error, "orig", error)
            if self._engine.name != "sqlite" or getattr(cause, "sqlite_errorname", "").startswith("SQLITE_READONLY"):
                self._engine.dispose()  # what was opened read-only stays so, and a server that was demoted answers on
            raise Away(self._in_words(cause)) from error

    def _in_words(self, error: Exception) -> str:
        said = " ".join(str(error).split())
        if not getattr(error, "sqlite_errorname", "").startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB")):
            return said
        self.corruption = f"{self._engine.url.database} is damaged ({said}). {REPAIR_ADVICE}"
        return self.corruption

    @contextmanager
    def writing(self) -> Iterator[sa.Connection]:
        """A transaction, durable at its end."""
        if not self._writer.acquire(timeout=_WAIT_S):
            raise Away(f"an earlier write to the accounting database has not finished within {_WAIT_S} s")
        try:
            with self.reading() as connection, connection.begin():
                yield connection
        finally:
            self._writer.release()

    def close(self) -> None:
        """Hang up."""
        self._engine.dispose()


def _inode(file: Path) -> int | None:
    try:
        return file.stat().st_ino
    except FileNotFoundError:
        return None
    except OSError as error:
        raise Away(str(error)) from error


def _tune_sqlite(connection: Any, record: object) -> None:
    for pragma in ("journal_mode=WAL", "synchronous=FULL", "journal_size_limit=67108864"):
        connection.execute(f"PRAGMA {pragma}")


def _check_encoding(connection: sa.Connection) -> None:
    """PostgreSQL has one for a whole database."""
    if connection.dialect.name == "postgresql":
        found = connection.scalar(sa.text("SHOW server_encoding"))
        if found != "UTF8":
            raise Away(
                f"the database encoding {found} cannot represent all job names: create the database with ENCODING "
                "'UTF8'"
            )


def _is_current(connection: sa.Connection) -> bool:
    has_one = sa.inspect(connection).has_table(_revision.name)
    is_current = has_one and connection.scalar(_revision.select()) == schema.REVISION
    connection.rollback()  # or a change of the tables would wait for this look
    return is_current


@contextmanager
def _alone(connection: sa.Connection) -> Iterator[None]:
    """Daemons that start together on one server's database change its tables one after the other."""
    take, give = _LOCKS.get(connection.dialect.name, ("SELECT 1", "SELECT 1"))
    if not connection.scalar(sa.text(take)):
        raise Away("another daemon is migrating the accounting database schema")
    connection.commit()
    try:
        yield
    finally:
        connection.execute(sa.text(give))


def _migrate(connection: sa.Connection) -> None:
    from alembic import command, config, util

    settings = config.Config(attributes={"connection": connection})
    settings.set_main_option("script_location", str(Path(__file__).with_name("migrations")).replace("%", "%%"))
    try:
        with _alembic_lock:
            command.upgrade(settings, schema.REVISION)
    except util.CommandError as error:
        raise Away(f"the accounting database was written by a newer release: {error}") from error


def check_size(connection: sa.Connection, content: bytes) -> None:
    """Raises ValueError for what MariaDB would hang up on, as if it were away."""
    if connection.dialect.name == "mysql" and len(content) > _ALWAYS_FITS:
        most = connection.scalar(sa.text("SELECT @@max_allowed_packet"))
        with closing(connection.connection.cursor()) as cursor:
            size = len(cursor.mogrify("%s", (content,))) + _AROUND_A_VALUE
        if size > most:
            raise ValueError(f"a script or environment takes {size} bytes, and max_allowed_packet is {most}")


def having(table: sa.Table, **values: object) -> sa.ColumnElement[bool]:
    """Rows with these values."""
    return sa.and_(*(table.c[name] == value for name, value in values.items()))


def upsert(connection: sa.Connection, table: sa.Table, rows: Iterable[Mapping[str, Any]]) -> None:
    """Add rows, of which no two have one key; where one is there, the columns that are given are changed."""
    alike = defaultdict(list)
    for row in rows:
        alike[frozenset(row)].append(row)
    for names, some in alike.items():
        statement = _upsert(connection.dialect.name, table, names)
        if connection.dialect.name == "sqlite" and len(some) >= _AT_ONCE:
            some = _in_bulk(connection, statement, some)
        if some:
            connection.execute(statement, some)


def _in_bulk(connection: sa.Connection, statement: sa.Insert, rows: list[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """Write rows by the hundred; returns the rest. After each statement SQLite waits for the interpreter's lock."""
    compiled = statement.compile(connection, column_keys=list(rows[0]))
    names = compiled.positiontup or []
    one, values = f"({', '.join('?' * len(names))})", itemgetter(*names)
    many, end = str(compiled).replace(one, ", ".join([one] * _AT_ONCE)), len(rows) - len(rows) % _AT_ONCE
    for at in range(0, end, _AT_ONCE):
        connection.exec_driver_sql(many, tuple(chain.from_iterable(map(values, rows[at : at + _AT_ONCE]))))
    return rows[end:]


@cache
def _upsert(dialect: str, table: sa.Table, names: frozenset[str]) -> sa.Insert:
    insert = import_module(f"sqlalchemy.dialects.{dialect}").insert(table)
    changed = sorted(names - {*table.primary_key.columns.keys()} or names)
    if dialect == "mysql":
        return insert.on_duplicate_key_update({name: insert.inserted[name] for name in changed})
    return insert.on_conflict_do_update(index_elements=table.primary_key, set_={n: insert.excluded[n] for n in changed})
