"""Selects registry rows by the case-insensitive name lists in Slurm's requests."""

from collections.abc import Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from itertools import filterfalse

from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import Association, Row, WcKey

NameList = Sequence[str | None] | None


def lowercase_names(names: NameList) -> list[str]:
    """Return the names in lower case, as accounting stores them. None becomes an empty list or string."""
    return [ascii_lower(name or "") for name in names or ()]


def matches_filter(value: object, allowed: NameList) -> bool:
    """Return whether a filter list contains `value`, ignoring case. An empty filter matches everything."""
    return not allowed or ascii_lower(str(value)) in lowercase_names(allowed)


def list_rows[R: Row](table: Mapping[str, R], with_deleted: object = False, names: NameList = None) -> list[R]:
    """Return an accounting table's rows sorted by key, restricted to `names` if any are given."""
    keys = [name for name in set(lowercase_names(names)) if name in table] if names else table
    return [row for row in map(table.__getitem__, sorted(keys)) if with_deleted or not row.deleted]


def capitalized_names(names: Iterable[str]) -> dict[str, set[str]]:
    """Group the names that have capitals, which PreserveCaseUser allows, by their lower-case form."""
    spellings: dict[str, set[str]] = {}
    for name in filterfalse(str.islower, names):
        spellings.setdefault(ascii_lower(name), set()).add(name)
    return spellings


def rows_of_users[Owned: (Association, WcKey)](rows: Iterable[Owned], names: AbstractSet[str]) -> list[Owned]:
    """Return the associations or wckeys whose user, in any case, is among the lower-case `names`."""
    rows = list(rows)
    spellings: dict[str, set[str]] = capitalized_names({row.user for row in rows})
    wanted = {*names, *(spelling for name in names for spelling in spellings.get(name, ()))}
    return [row for row in rows if row.user in wanted]
