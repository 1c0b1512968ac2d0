"""The registry of flurmdbd, which has no log to keep it in."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence

import msgspec
import sqlalchemy as sa

from flurm.accounting.history import schema as t
from flurm.accounting.history.database import Database, upsert
from flurm.accounting.history.intake import Intake
from flurm.accounting.reports import Amendment, Report
from flurm.core.records.registry import Registry, Row

__all__ = ["change", "newest"]

_rows: msgspec.json.Decoder[Row] = msgspec.json.Decoder(Row)


def newest(database: Database, known: Registry) -> Registry:
    """A registry with all that has been changed since, by this daemon or another."""
    with database.reading() as connection:
        version = connection.scalar(sa.select(t.progress.c.position).where(t.progress.c.cluster == "")) or 0
        if version == known.version:
            return known
        later = (
            sa.select(t.registry.c.record).where(t.registry.c.position > known.version).order_by(t.registry.c.position)
        )
        return known.with_rows(map(_rows.decode, connection.scalars(later))).with_(version=version)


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
    return {"kind": type(row).__name__, "digest": digest, "record": msgspec.json.encode(row).decode()}
