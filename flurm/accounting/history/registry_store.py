"""Stores flurmdbd's registry in SQL, since flurmdbd has no Raft log."""

import hashlib
from collections.abc import Iterable, Sequence

import msgspec
import sqlalchemy as sa

from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.event_types import AccountingEvent, JobAmendment
from flurm.accounting.history import schema as t
from flurm.accounting.history.database import Database, upsert
from flurm.accounting.history.ingest import EventWriter
from flurm.core.records.registry import INITIAL_REGISTRY, Registry, Row

_row_decoder: msgspec.json.Decoder[Row] = msgspec.json.Decoder(Row)


class RegistryRolledBackError(AccountingUnavailableError):
    """flurmdbd's database has lost changes to accounts, users or QOS that it previously held."""

    def __init__(self) -> None:
        """Set the message, which explains the lost account changes and which daemons to restart."""
        super().__init__(
            "the database has lost accounts or account changes, probably because it was restored or recreated: "
            "once its contents are correct, restart flurmdbd, and then each slurmctld"
        )


def load_latest(database: Database, cached: Registry) -> Registry:
    """Return the `cached` accounts, users and QOS with all later changes in flurmdbd's database.

    Any daemon may have made them. Raises `RegistryRolledBackError` if the database is older than `cached`.
    """
    with database.reading() as connection:
        version = _stored_version(connection)
        if version < cached.version:
            raise RegistryRolledBackError
        if version == cached.version:
            return cached
        query = (
            sa.select(t.registry.c.record).where(t.registry.c.position > cached.version).order_by(t.registry.c.position)
        )
        return cached.with_rows(map(_row_decoder.decode, connection.scalars(query))).with_(version=version)


def _stored_version(connection: sa.Connection) -> int:
    """Return the version of the accounts, users and QOS in the database, or 0 if it has none.

    A database without tables also gives 0.
    """
    try:
        return connection.scalar(sa.select(t.progress.c.position).where(t.progress.c.cluster == "")) or 0
    except sa.exc.ProgrammingError:
        connection.rollback()
        if sa.inspect(connection).has_table(t.progress.name):
            raise
        return 0


def check_continuity(database: Database, cached: Registry) -> None:
    """Check that the database still holds the `cached` accounts, users and QOS.

    Raises `RegistryRolledBackError` unless a full reload equals `cached` plus the later changes.
    """
    incremental, full = load_latest(database, cached), load_latest(database, INITIAL_REGISTRY)
    if any(incremental.rows_since(full)) or any(full.rows_since(incremental)):
        raise RegistryRolledBackError


def check_writable(database: Database) -> None:
    """Raise `AccountingUnavailableError` if sacctmgr changes could not be written to the database.

    No account data is changed.
    """
    with database.writing() as connection:
        EventWriter(connection, "")


def commit_rows(database: Database, base_version: int, rows: Iterable[Row], events: Sequence[AccountingEvent]) -> bool:
    """Write changed sacctmgr entities and their events to the database as version `base_version + 1`.

    Returns False if `base_version` is no longer the stored version.
    """
    with database.writing() as connection:
        writers = {"": EventWriter(connection, "")}
        if writers[""].position != base_version:
            return False
        writers[""].apply((event for event in events if not isinstance(event[1], JobAmendment)), base_version + 1)
        for kind, record in events:
            if isinstance(record, JobAmendment):
                writers[record.cluster] = writers.get(record.cluster) or EventWriter(connection, record.cluster)
                writers[record.cluster].apply([(kind, record)])
        upsert(connection, t.registry, (_encode_row(row) | {"position": base_version + 1} for row in rows))
        for writer in writers.values():
            writer.finish()
    return True


def _encode_row(row: Row) -> dict[str, object]:
    """Return the SQL columns that store an account, user or other entity: kind, key hash and JSON."""
    digest = hashlib.sha256(row.key.encode()).hexdigest()
    return {"kind": row.__struct_config__.tag, "digest": digest, "record": msgspec.json.encode(row).decode()}
