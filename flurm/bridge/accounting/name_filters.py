"""Selects registry rows by the case-insensitive name lists in Slurm's requests."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence
from typing import TypeVar

from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import Row

__all__ = ["NameList", "list_rows", "lowercase_names", "matches_filter", "rows_of_users"]

R = TypeVar("R", bound=Row)
NameList = Sequence[str | None] | None


def lowercase_names(names: NameList) -> list[str]:
    """Return the names in lower case, as accounting stores them. None becomes an empty list or string."""
    return [ascii_lower(name or "") for name in names or ()]


def matches_filter(value: object, allowed: NameList) -> bool:
    """Return whether a filter list contains `value`, ignoring case. An empty filter matches everything."""
    return not allowed or ascii_lower(str(value)) in lowercase_names(allowed)


def list_rows(table: Mapping[str, R], with_deleted: object = False, names: NameList = None) -> list[R]:
    """Return an accounting table's rows sorted by key, restricted to `names` if any are given."""
    keys = [name for name in set(lowercase_names(names)) if name in table] if names else table
    return [row for row in map(table.__getitem__, sorted(keys)) if with_deleted or not row.deleted]


def rows_of_users(rows: Iterable[R], names: Container[str], field: str = "user") -> list[R]:
    """Return the rows whose user is among the lower-case `names`. PreserveCaseUser stores names with capitals."""
    return [row for row in rows if (name if (name := getattr(row, field)).islower() else ascii_lower(name)) in names]
