"""Copies slurmdbd's database into flurmdbd's.

The registry is written last, so an interrupted import can simply be run again.
"""

from collections import Counter
from collections.abc import Callable
from itertools import islice
from typing import NamedTuple

import sqlalchemy as sa

from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.history import registry_store
from flurm.accounting.history.database import Database, upsert
from flurm.accounting.importing import history
from flurm.accounting.importing.registry import read_registry
from flurm.accounting.importing.source import open_slurmdbd_database
from flurm.core.records.registry import INITIAL_REGISTRY, TABLES, Registry

BATCH_SIZE = 2000
_SCHEMA_TABLES = {"convert_version_table", "table_defs_table"}
_NOT_EMPTY_MESSAGE = "flurmdbd's database already contains accounts; import into an empty database"


class ImportCounts(NamedTuple):
    """A slurmdbd import's rows imported by table (`taken`) and items skipped by reason (`left`)."""

    taken: dict[str, int]
    left: dict[str, int]


def import_slurmdbd(
    url: str, target: Database | None, uid_of: Callable[[str], int | None], *, preserve_case: bool = False
) -> ImportCounts:
    """Import the slurmdbd database at `url` into `target`, or do a dry run if `target` is None.

    `preserve_case` keeps the capitals in user names. Raises `AccountingUnavailableError`.
    """
    if target is not None and registry_store.load_latest(target, INITIAL_REGISTRY).version:
        raise AccountingUnavailableError(_NOT_EMPTY_MESSAGE)
    with open_slurmdbd_database(url) as source:
        registry = read_registry(source, uid_of, preserve_case=preserve_case)
        imported = Counter({name: len(getattr(registry, name)) for name in TABLES.values()})
        for table, source_rows, cluster in history.read_tables(source, registry):
            rows, key = history.convert_rows(table, source_rows, cluster), table.primary_key.columns.keys()
            while batch := {tuple(row[name] for name in key): row for row in islice(rows, BATCH_SIZE)}:
                imported[table.name.removeprefix("flurm_")] += len(batch)
                if target is not None:
                    with target.writing() as connection:
                        upsert(connection, table, batch.values())
        for name in sorted(item for item in source.unread - _SCHEMA_TABLES if item.endswith("_table")):
            count_query = sa.select(sa.func.count().label("rows")).select_from(sa.table(name))
            source.skipped[f"rows of {name}"] = sum(item["rows"] for item in source.rows(count_query))
    if target is not None and not registry_store.commit_rows(target, 0, registry.rows_since(Registry()), ()):
        raise AccountingUnavailableError(_NOT_EMPTY_MESSAGE)
    del imported["progress"]
    return ImportCounts(dict(imported), dict(+source.skipped))
