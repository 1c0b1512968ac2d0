"""From slurmdbd's database into flurmdbd's. The registry is written last, so what was cut short is just begun again."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from itertools import islice
from typing import NamedTuple

import sqlalchemy as sa

from flurm.accounting.errors import Away
from flurm.accounting.history import kept_registry
from flurm.accounting.history.database import Database, upsert
from flurm.accounting.importing import history
from flurm.accounting.importing.registry import registry_of
from flurm.accounting.importing.source import opened
from flurm.core.records.registry import FIRST, TABLES, Registry

__all__ = ["Taken", "take_over"]

AT_ONCE = 2000
_ABOUT_THE_SCHEMA = {"convert_version_table", "table_defs_table"}
_IN_USE = "flurmdbd's database already contains accounts; import into an empty database"


class Taken(NamedTuple):
    """Counts of rows by table, and of what was left by why."""

    taken: dict[str, int]
    left: dict[str, int]


def take_over(url: str, into: Database | None, uid_of: Callable[[str], int | None]) -> Taken:
    """Without a database to go `into`, all is read and nothing written. Raises Away."""
    if into is not None and kept_registry.newest(into, FIRST).version:
        raise Away(_IN_USE)
    with opened(url) as source:
        registry = registry_of(source, uid_of)
        taken = Counter({name: len(getattr(registry, name)) for name in TABLES.values()})
        for table, theirs, cluster in history.tables_of(source, registry):
            rows, key = history.fitted(table, theirs, cluster), table.primary_key.columns.keys()
            while lot := {tuple(row[name] for name in key): row for row in islice(rows, AT_ONCE)}:
                taken[table.name.removeprefix("flurm_")] += len(lot)
                if into is not None:
                    with into.writing() as connection:
                        upsert(connection, table, lot.values())
        for name in sorted(each for each in source.unread - _ABOUT_THE_SCHEMA if each.endswith("_table")):
            counted = sa.select(sa.func.count().label("rows")).select_from(sa.table(name))
            source.left[f"rows of {name}"] = sum(each["rows"] for each in source.rows(counted))
    if into is not None and not kept_registry.change(into, 0, registry.rows_since(Registry()), ()):
        raise Away(_IN_USE)
    del taken["progress"]
    return Taken(dict(taken), dict(+source.left))
