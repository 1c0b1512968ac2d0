"""Connections to the history database, schema migration and portable SQL helpers."""

import sqlite3
import threading
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from functools import cache, lru_cache
from importlib import import_module
from itertools import chain
from operator import itemgetter
from pathlib import Path
from typing import Any, cast

import sqlalchemy as sa
import structlog

from flurm.accounting.errors import REPAIR_ADVICE, AccountingUnavailableError, CorruptHistoryError
from flurm.accounting.history import schema
from flurm.util.optional_deps import missing_extra_message

_DRIVERS = {
    "sqlite": "sqlite",
    "postgresql": "postgresql+psycopg",
    "mariadb": "mysql+pymysql",
    "mysql": "mysql+pymysql",
}
_LOCK_TIMEOUT_S = 30
_CONNECT_ARGS: dict[str, dict[str, int | str]] = {
    "sqlite": {"timeout": _LOCK_TIMEOUT_S},
    "postgresql": {"connect_timeout": 5, "keepalives_idle": 30, "tcp_user_timeout": 60_000, "client_encoding": "utf8"},
    "mysql": {"connect_timeout": 5, "read_timeout": 900, "write_timeout": 60},
}
_AVAILABILITY_ERRORS = (sa.exc.DBAPIError, sa.exc.TimeoutError)
_SMALL_CACHE = "cache_size=-512"
"""In KiB. Each SQLite connection has its own page cache, which it discards whenever another one has written."""
_BULK_SIZES = (100, 10)
_SAFE_PACKET_BYTES, _STATEMENT_OVERHEAD_BYTES = 1 << 16, 1 << 11
_SCHEMA_LOCK_SQL = {
    "postgresql": ("SELECT 1 FROM pg_advisory_lock(6819)", "SELECT pg_advisory_unlock(6819)"),
    "mysql": ("SELECT GET_LOCK('flurm_revision', 600)", "SELECT RELEASE_LOCK('flurm_revision')"),
}
_CREATE_DATABASE = {
    "postgresql": ("postgres", "SELECT 1 FROM pg_database WHERE datname = :name", "ENCODING 'UTF8' TEMPLATE template0"),
    "mysql": ("information_schema", "SELECT 1 FROM schemata WHERE schema_name = :name", "CHARACTER SET utf8mb4"),
}
"""By dialect: a database that always exists, the query that finds another one, and the options for a new one."""
_alembic_lock = threading.Lock()
"""Alembic keeps the running migration in module globals."""
_revision = sa.Table("flurm_revision", sa.MetaData(), sa.Column("version_num", sa.String(32), primary_key=True))
"""The table in which Alembic records the schema's revision."""

log = structlog.get_logger(__name__)


def create_engine(url: str) -> sa.Engine:
    """Create an SQLAlchemy engine without connecting.

    Raises `AccountingUnavailableError` if the URL is invalid or the driver is missing.
    """
    try:
        parsed = sa.make_url(url)
        driver_url = parsed.set(drivername=_DRIVERS[parsed.get_backend_name()])
    except sa.exc.ArgumentError, KeyError, ValueError:
        raise AccountingUnavailableError(
            f"the accounting database URL must begin with one of {', '.join(_DRIVERS)}, followed by ://, "
            "and its port, if it has one, must be a number"
        ) from None
    dialect = driver_url.get_backend_name()
    level = {"isolation_level": "READ COMMITTED"} if dialect == "mysql" else {}
    try:
        # Reusing the most recent connection fills one SQLite page cache instead of one for each pooled connection.
        return sa.create_engine(
            driver_url,
            connect_args=_CONNECT_ARGS[dialect],
            pool_pre_ping=True,
            max_overflow=32,
            pool_use_lifo=True,
            **level,
        )
    except ImportError:
        raise AccountingUnavailableError(
            missing_extra_message("the accounting database", dialect.replace("mysql", "mariadb"))
        ) from None


class Database:
    """A connection pool for the accounting database, which holds the history of jobs and usage.

    The database is migrated to the current schema when opened. Thread-safe, with one writer at a time. Methods raise
    `AccountingUnavailableError` if the database fails.
    """

    def __init__(self, url: str, *, create: bool = False) -> None:
        """Connect to the accounting database at `url`, and create or migrate its tables.

        With `create`, a database that the server does not have is created first.
        """
        self._engine = create_engine(url)
        self._write_lock = threading.RLock()
        self.corruption: str | None = None
        """The corruption that SQLite has reported. It stays set, because statements that use other pages succeed."""
        self._sqlite_file: tuple[Path, int | None] | None = None
        """SQLite's file and its inode."""
        if self._engine.name == "sqlite":
            sa.event.listen(self._engine, "connect", _tune_sqlite)
        elif create:
            self._create_if_missing()
        self.ensure_schema()
        self._create_missing_tables()
        self._create_missing_indexes()
        if self._engine.name == "sqlite":
            file = Path(self._engine.url.database or "").absolute()
            self._sqlite_file = file, _inode(file)

    def _create_if_missing(self) -> None:
        """Create the database on its server if connecting fails because it does not exist."""
        try:
            with self.reading():
                return
        except AccountingUnavailableError as error:
            # psycopg gives no code for a failed connection, but the text names the database in every language.
            name = self._engine.url.database
            if not (name and name in str(error) and _create_database(self._engine.url, name)):
                raise

    def ensure_schema(self) -> None:
        """Create the tables in an empty database, or migrate an older schema."""
        with self.reading() as connection:
            _check_encoding(connection)
            if not _is_schema_current(connection):
                with _schema_lock(connection), connection.begin():
                    if not _create_sqlite_schema_if_empty(connection):
                        _migrate(connection)

    def _create_missing_tables(self) -> None:
        """Create history tables that are missing, for example after loading a dump without the largest ones.

        This runs only at startup. Later, a missing table may be in the middle of being restored.
        """
        with self.reading() as connection:
            existing = sa.inspect(connection).get_table_names()
            if missing := [table for table in schema.HISTORY_TABLES if table.name not in existing]:
                with _schema_lock(connection), connection.begin():
                    schema.METADATA.create_all(connection, missing)
                log.warning("accounting tables were missing and have been recreated empty", tables=[*map(str, missing)])

    def _create_missing_indexes(self) -> None:
        """Create the job indexes that an earlier release did not have. Without them, queries are only slower."""
        try:
            with self.reading() as connection:
                existing = {index["name"] for index in sa.inspect(connection).get_indexes(schema.jobs.name)}
                if missing := [index for index in schema.jobs.indexes if index.name not in existing]:
                    with _schema_lock(connection), connection.begin():
                        for index in missing:
                            index.create(connection, checkfirst=True)
        except AccountingUnavailableError as error:
            log.warning("cannot index the accounting database; `flurm history` will be slower", reason=str(error))

    @contextmanager
    def reading(self) -> Iterator[sa.Connection]:
        """Yield a connection, converting database failures to `AccountingUnavailableError`.

        Data and integrity errors propagate unchanged.
        """
        # SQLite would keep writing to the old file
        if self._sqlite_file and _inode(self._sqlite_file[0]) != self._sqlite_file[1]:
            raise AccountingUnavailableError(
                f"accounting database {self._sqlite_file[0]} was removed or replaced while in use: put it back, or "
                "restart the daemon"
            )
        try:
            with self._engine.connect() as connection:
                yield connection
        except sa.exc.DataError, sa.exc.IntegrityError:
            raise
        except _AVAILABILITY_ERRORS as error:
            cause = getattr(error, "orig", error)
            if self._engine.name != "sqlite" or getattr(cause, "sqlite_errorname", "").startswith("SQLITE_READONLY"):
                self._engine.dispose()  # pooled connections may be read-only or lead to a demoted server
            message = " ".join(str(cause).split())
            if _is_corruption(cause):
                raise CorruptHistoryError(self._record_corruption(message)) from error
            raise AccountingUnavailableError(message) from error

    def _record_corruption(self, message: str) -> str:
        """Set and return `corruption`, given SQLite's message."""
        self.corruption = f"{self._engine.url.database} is damaged ({message}). {REPAIR_ADVICE}"
        return self.corruption

    def check_integrity(self) -> None:
        """Read a whole SQLite database without blocking its writer, and set `corruption` if it is damaged."""
        if self._sqlite_file is None or self.corruption:
            return
        try:
            # A pooled connection would check the pages in its cache instead of those in the file.
            with closing(sqlite3.connect(f"{self._sqlite_file[0].as_uri()}?mode=ro", uri=True)) as connection:
                connection.execute(f"PRAGMA {_SMALL_CACHE}")
                (result,) = connection.execute("PRAGMA quick_check(1)").fetchone()
        except (sqlite3.Error, UnicodeDecodeError) as error:
            if isinstance(error, sqlite3.Error) and not _is_corruption(error):
                log.warning("cannot check the accounting database for corruption", reason=str(error))
                return
            result = str(error)
        if result != "ok":
            self._record_corruption(" ".join(result.split()))

    @contextmanager
    def writing(self) -> Iterator[sa.Connection]:
        """Yield a connection in a write transaction that commits durably on exit."""
        if not self._write_lock.acquire(timeout=_LOCK_TIMEOUT_S):
            raise AccountingUnavailableError(
                f"an earlier write to the accounting database has not finished within {_LOCK_TIMEOUT_S} s"
            )
        try:
            with self.reading() as connection, connection.begin():
                yield connection
        finally:
            self._write_lock.release()

    def erase_journal(self) -> None:
        """Empty SQLite's write-ahead log, which still has deleted rows. It stays if a reader uses it."""
        if self._engine.name != "sqlite":
            return
        with self._write_lock, self.reading() as connection:
            sqlite = connection.connection.driver_connection
            assert sqlite is not None
            (timeout_ms,) = sqlite.execute("PRAGMA busy_timeout").fetchone()
            sqlite.execute("PRAGMA busy_timeout=0")  # New records must not wait for a long query.
            try:
                connection.exec_driver_sql("PRAGMA wal_checkpoint(TRUNCATE)")
            finally:
                sqlite.execute(f"PRAGMA busy_timeout={timeout_ms}")

    def close(self) -> None:
        """Close the pooled connections."""
        self._engine.dispose()


def _create_database(url: sa.URL, name: str) -> bool:
    """Create a database. Return False if it exists or the server cannot be asked.

    Raises `AccountingUnavailableError` if the server refuses.
    """
    default_database, exists_sql, options = _CREATE_DATABASE[url.get_backend_name()]
    engine = create_engine(url.set(database=default_database).render_as_string(hide_password=False))
    is_missing = False
    try:
        with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
            if is_missing := not connection.scalar(sa.text(exists_sql), {"name": name}):
                quoted = engine.dialect.identifier_preparer.quote_identifier(name)
                connection.exec_driver_sql(f"CREATE DATABASE {quoted} {options}")
                log.info("created the accounting database", name=name)
    except sa.exc.DBAPIError as error:
        if is_missing:
            reason = " ".join(str(error.orig).split())
            raise AccountingUnavailableError(f"cannot create the accounting database {name}: {reason}") from error
    finally:
        engine.dispose()
    return is_missing


def _is_corruption(error: object) -> bool:
    """Return whether a driver's error means a damaged SQLite file, as opposed to a full disk or a lock."""
    return getattr(error, "sqlite_errorname", "").startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB"))


def _inode(file: Path) -> int | None:
    """Return a file's inode, or None if it is missing. Other errors raise `AccountingUnavailableError`."""
    try:
        return file.stat().st_ino
    except FileNotFoundError:
        return None
    except OSError as error:
        raise AccountingUnavailableError(str(error)) from error


def _tune_sqlite(connection: Any, record: object) -> None:
    """Enable write-ahead logging with a size limit, full syncing and a small cache on a new SQLite connection."""
    erases = "secure_delete=ON"  # Expired environments would otherwise stay in free pages, and reach backups.
    for pragma in ("journal_mode=WAL", "synchronous=FULL", "journal_size_limit=67108864", _SMALL_CACHE, erases):
        connection.execute(f"PRAGMA {pragma}")


def _check_encoding(connection: sa.Connection) -> None:
    """Raise `AccountingUnavailableError` if a PostgreSQL database does not use UTF-8."""
    if connection.dialect.name == "postgresql":
        encoding = connection.scalar(sa.text("SHOW server_encoding"))
        if encoding != "UTF8":
            raise AccountingUnavailableError(
                f"the database encoding {encoding} cannot represent all job names: create the database with ENCODING "
                "'UTF8'"
            )


def _is_schema_current(connection: sa.Connection) -> bool:
    """Return whether the accounting database is at this release's Alembic revision.

    This also ends the connection's read transaction.
    """
    has_revision = sa.inspect(connection).has_table(_revision.name)
    is_current = has_revision and connection.scalar(_revision.select()) == schema.REVISION
    connection.rollback()  # otherwise a migration would wait for this read transaction
    return is_current


@contextmanager
def _schema_lock(connection: sa.Connection) -> Iterator[None]:
    """Hold a server-side lock so that daemons sharing a database change its schema one at a time."""
    acquire_sql, release_sql = _SCHEMA_LOCK_SQL.get(connection.dialect.name, ("SELECT 1", "SELECT 1"))
    if not connection.scalar(sa.text(acquire_sql)):
        raise AccountingUnavailableError("another daemon is migrating the accounting database schema")
    connection.commit()
    try:
        yield
    finally:
        connection.execute(sa.text(release_sql))


def _create_sqlite_schema_if_empty(connection: sa.Connection) -> bool:
    """Create the current schema in an empty SQLite database, and return whether this was such a database.

    This spares a new cluster the slow import of Alembic.
    """
    if connection.dialect.name != "sqlite" or sa.inspect(connection).get_table_names():
        return False
    connection.exec_driver_sql("BEGIN IMMEDIATE")  # The driver would commit each CREATE statement separately.
    schema.METADATA.create_all(connection)
    _revision.create(connection, checkfirst=True)
    connection.execute(_revision.insert().prefix_with("OR IGNORE").values(version_num=schema.REVISION))
    return True


def _migrate(connection: sa.Connection) -> None:
    """Upgrade the accounting database to the current schema with Alembic.

    Raises `AccountingUnavailableError` if a newer release has written it.
    """
    from alembic import command, config, util

    settings = config.Config(attributes={"connection": connection})
    settings.set_main_option("script_location", str(Path(__file__).with_name("migrations")).replace("%", "%%"))
    try:
        with _alembic_lock:
            command.upgrade(settings, schema.REVISION)
    except util.CommandError as error:
        raise AccountingUnavailableError(f"the accounting database was written by a newer release: {error}") from error


def check_packet_size(connection: sa.Connection, content: bytes) -> None:
    """Raise ValueError if `content` exceeds MariaDB's `max_allowed_packet`.

    The server would drop the connection, which would look like an outage.
    """
    if connection.dialect.name == "mysql" and len(content) > _SAFE_PACKET_BYTES:
        max_bytes = connection.scalar(sa.text("SELECT @@max_allowed_packet"))
        with closing(connection.connection.cursor()) as cursor:
            size = len(cursor.mogrify("%s", (content,))) + _STATEMENT_OVERHEAD_BYTES
        if size > max_bytes:
            raise ValueError(f"a script or environment takes {size} bytes, and max_allowed_packet is {max_bytes}")


def columns_equal(table: sa.Table, **values: object) -> sa.ColumnElement[bool]:
    """Return an SQL condition that matches rows with the given column values."""
    return sa.and_(*(table.c[name] == value for name, value in values.items()))


def upsert(connection: sa.Connection, table: sa.Table, rows: Iterable[Mapping[str, Any]]) -> None:
    """Insert rows, updating the given columns of those that already exist. The rows must have distinct keys."""
    rows_by_columns = defaultdict(list)
    for row in rows:
        rows_by_columns[frozenset(row)].append(row)
    for names, group in rows_by_columns.items():
        statement = _upsert_statement(connection.dialect.name, table, names)
        for size in _BULK_SIZES if connection.dialect.name == "sqlite" else ():
            if len(group) >= size:
                group = _insert_in_bulk(connection, statement, group, size)
        if group:
            connection.execute(statement, group)


def _insert_in_bulk(
    connection: sa.Connection, statement: sa.Insert, rows: list[Mapping[str, Any]], size: int
) -> list[Mapping[str, Any]]:
    """Write rows to SQLite in multi-row statements of `size` each and return the remainder.

    This is faster because SQLite must reacquire the GIL after each statement.
    """
    sql, names = _bulk_sql(connection.dialect, statement, frozenset(rows[0]), size)
    values, end = itemgetter(*names), len(rows) - len(rows) % size
    for start in range(0, end, size):
        connection.exec_driver_sql(sql, tuple(chain.from_iterable(map(values, rows[start : start + size]))))
    return rows[end:]


@lru_cache(64)
def _bulk_sql(dialect: sa.Dialect, statement: sa.Insert, columns: frozenset[str], size: int) -> tuple[str, list[str]]:
    """Return the SQL that inserts `size` rows, and the order of each row's parameters."""
    compiled = statement.compile(dialect=dialect, column_keys=list(columns))
    names = compiled.positiontup or []
    placeholders = f"({', '.join('?' * len(names))})"
    return str(compiled).replace(placeholders, ", ".join([placeholders] * size)), names


@cache
def _upsert_statement(dialect: str, table: sa.Table, names: frozenset[str]) -> sa.Insert:
    """Build the dialect's insert-or-update statement for the named columns."""
    insert = import_module(f"sqlalchemy.dialects.{dialect}").insert(table)
    changed = sorted(names - {*table.primary_key.columns.keys()} or names)
    if dialect == "mysql":
        statement = insert.on_duplicate_key_update({name: insert.inserted[name] for name in changed})
    else:
        values = {name: insert.excluded[name] for name in changed}
        statement = insert.on_conflict_do_update(index_elements=table.primary_key, set_=values)
    return cast("sa.Insert", statement)
