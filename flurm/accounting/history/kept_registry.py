"""The registry of flurmdbd, which has no log to keep it in."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence

import msgspec
import sqlalchemy as sa

from flurm.accounting.errors import Away
from flurm.accounting.history import schema as t
from flurm.accounting.history.database import Database, upsert
from flurm.accounting.history.intake import Intake
from flurm.accounting.reports import Amendment, Report
from flurm.core.records.registry import FIRST, Registry, Row

__all__ = ["WentBack", "change", "check_continues", "newest", "try_writing"]

_rows: msgspec.json.Decoder[Row] = msgspec.json.Decoder(Row)


class WentBack(Away):
    """The database lacks changes that it has had."""

    def __init__(self) -> None:
        super().__init__(
            "the database has lost accounts or account changes, probably because it was restored or recreated: "
            "once its contents are correct, restart flurmdbd, and then each slurmctld"
        )


def newest(database: Database, known: Registry) -> Registry:
    """A registry with all that has been changed since, by this daemon or another. Raises WentBack."""
    with database.reading() as connection:
        version = _version(connection)
        if version < known.version:
            raise WentBack
        if version == known.version:
            return known
        later = (
            sa.select(t.registry.c.record).where(t.registry.c.position > known.version).order_by(t.registry.c.position)
        )
        return known.with_rows(map(_rows.decode, connection.scalars(later))).with_(version=version)


def _version(connection: sa.Connection) -> int:
    try:
        return connection.scalar(sa.select(t.progress.c.position).where(t.progress.c.cluster == "")) or 0
    except sa.exc.ProgrammingError:
        connection.rollback()
        if sa.inspect(connection).has_table(t.progress.name):
            raise
        return 0


def check_continues(database: Database, known: Registry) -> None:
    """Raises WentBack unless the database, read whole, says what this registry and the changes since then say."""
    continued, whole = newest(database, known), newest(database, FIRST)
    if any(continued.rows_since(whole)) or any(whole.rows_since(continued)):
        raise WentBack


def try_writing(database: Database) -> None:
    """Raises Away where a change would; changes nothing."""
    with database.writing() as connection:
        Intake(connection, "")


def change(database: Database, based_on: int, rows: Iterable[Row], reports: Sequence[Report]) -> bool:
    """Write these as the next version; False where that is somebody else's already."""
    with database.writing() as connection:
        intakes = {"": Intake(connection, "")}
        if intakes[""].position != based_on:
            return False
        intakes[""].take((each for each in reports if not isinstance(each[1], Amendment)), based_on + 1)
        for kind, told in reports:
            if isinstance(told, Amendment):
                intakes[told.cluster] = intakes.get(told.cluster) or Intake(connection, told.cluster)
                intakes[told.cluster].take([(kind, told)])
        upsert(connection, t.registry, (_written(row) | {"position": based_on + 1} for row in rows))
        for intake in intakes.values():
            intake.finish()
    return True


def _written(row: Row) -> dict[str, object]:
    digest = hashlib.sha256(row.key.encode()).hexdigest()
    return {"kind": row.__struct_config__.tag, "digest": digest, "record": msgspec.json.encode(row).decode()}
