"""A registry as one client sees and changes it, until he makes that final; and who he is."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

from flurm.accounting.reports import Own, Report
from flurm.core.outcome import AdminLevel
from flurm.core.records.case import lowered
from flurm.core.records.registry import Association, Registry, Row, User
from flurm.net.persistent import TurnedDown
from protocol.errno import Errno
from protocol.messages import DbdLines, DbTxn
from protocol.versions import NEWEST

__all__ = ["Draft", "among", "denied", "lines", "listed", "name_of", "unchanged", "words"]

R = TypeVar("R", bound=Row)
Words = Sequence[str | None] | None
LONGEST_NAME = 128


@dataclass
class Draft:
    """`private` are the words of PrivateData; `jobs_of` gives the ids of the jobs that wait or run, by association,
    `jobs_in` by the ids of their QOS."""

    registry: Registry
    uid: int = 0
    is_super_user: bool = True
    name: str = "root"
    version: int = NEWEST
    now_s: int = 0
    private: frozenset[str] = frozenset()
    uid_of: Callable[[str], int | None] = lambda name: None
    jobs_of: Callable[[Sequence[Association]], list[tuple[int, Association]]] = lambda associations: []
    jobs_in: Callable[[Sequence[int]], list[int]] = lambda qos_ids: []
    reports: list[Report] = field(default_factory=list)

    @property
    def user(self) -> User | None:
        """The client's own row."""
        return self.registry.user_with(self.uid)

    @property
    def level(self) -> int:
        """His AdminLevel."""
        return AdminLevel.SUPER_USER if self.is_super_user else (self.user or User("")).admin_level

    def hides(self, word: str) -> bool:
        """Whether PrivateData keeps this from him."""
        return word in self.private and self.level < AdminLevel.OPERATOR

    def is_he(self, name: str) -> bool:
        """Whether that is the client."""
        return self.user is not None and self.user.name == name

    def looks_after(self, account: str, cluster: str | None = None) -> bool:
        """Whether he is an operator, or coordinates the account: on that cluster, or on all that have it."""
        if self.level >= AdminLevel.OPERATOR:
            return True
        clusters = [cluster] if cluster else self.clusters_with(account)
        return bool(clusters) and all(self.registry.coordinates(self.user, each, account) for each in clusters)

    def looks_after_any(self) -> bool:
        """Whether he is an operator, or a coordinator at all."""
        return self.level >= AdminLevel.OPERATOR or bool(self.user and self.user.coordinates)

    def clusters_with(self, account: str) -> list[str]:
        """Those on which it has a place."""
        return [each for each in self.registry.sites if self.registry.association(each, account)]

    def put(self, *rows: Row) -> None:
        """Have these in the places of their keys."""
        self.registry = self.registry.with_rows(rows)

    def next_id(self, cluster: str) -> int:
        """One for an association or a key."""
        site = self.registry.sites[cluster]
        self.put(site.with_(last_id=site.last_id + 1))
        return site.last_id + 1

    def note(self, action: int, where: str, info: object = "", **whose: Any) -> None:
        """Leave a line for `sacctmgr list transactions`."""
        own: Any = {"actor_name": self.name, "timestamp": self.now_s, "id": self.registry.version + 1} | whose
        self.reports.append((Own.TRANSACTION, DbTxn(action=action, where_query=where, set_info=str(info), **own)))

    def change(self, action: int, row: Row, **values: Any) -> None:
        """Put a row there with these values, and note what is new in it."""
        new = {name: value for name, value in values.items() if getattr(row, name) != value}
        self.put(row.with_(**new))
        own = {str(row.__struct_config__.tag).lower(): row.key}
        self.note(
            action,
            " ".join(row.key.split()),
            ", ".join(f"{name}={_written(value)}" for name, value in _news(row, new).items()),
            accts=getattr(row, "account", own.get("account")),
            users=getattr(row, "user", own.get("user")),
            clusters=getattr(row, "cluster", own.get("site")),
        )


def words(given: Words) -> list[str]:
    """The names in a list, as the registry has them."""
    return [lowered(each or "") for each in given or ()]


def among(value: object, wanted: Words) -> bool:
    """Whether a filter's list lets a value pass; an empty one lets all."""
    return not wanted or lowered(str(value)) in words(wanted)


def listed(table: Mapping[str, R], with_deleted: object = False, names: Words = None) -> list[R]:
    """The rows of a table by their keys: those that a filter's list names, or all."""
    keys = [name for name in set(words(names)) if name in table] if names else table
    return [row for row in map(table.__getitem__, sorted(keys)) if with_deleted or not row.deleted]


def name_of(given: str | None) -> str:
    """The name for a new row. Raises TurnedDown."""
    if not given or len(given) > LONGEST_NAME or not given.isprintable():
        raise TurnedDown(Errno.ESLURM_BAD_NAME, f"A name must have 1 to {LONGEST_NAME} printable characters")
    return lowered(given)


def lines(said: Iterable[str], error: int = 0) -> DbdLines:
    """What was changed, or with an error what is in the way."""
    return DbdLines(list(said), error)


def denied(text: str = "Your user doesn't have privilege to perform this action") -> TurnedDown:
    """For who may not."""
    return TurnedDown(Errno.ESLURM_ACCESS_DENIED, text)


def unchanged(text: str = "Request didn't affect anything") -> TurnedDown:
    """For a request that comes to nothing."""
    return TurnedDown(Errno.SLURM_NO_CHANGE_IN_DATA, text)


def _news(row: Row, new: dict[str, Any]) -> dict[str, Any]:
    """The new values, with each limit that changes by itself; one that is taken away is None."""
    before = getattr(row, "limits", {})
    after = new.get("limits", before)
    limits = {name: after.get(name) for name in sorted({*before, *after}) if before.get(name) != after.get(name)}
    return limits | {name: value for name, value in new.items() if name != "limits"}


def _written(value: object) -> str:
    """As in the transactions of slurmdbd, which scripts read: `5`, `'1=4,2=800'`, `NULL`."""
    match value:
        case None:
            return "NULL"
        case int() | float():
            return str(+value)  # of True and of flags, the number
        case Mapping():
            return _written(tuple(f"{key}={each}" for key, each in value.items()))
        case tuple():
            return _written(",".join(map(str, value)))
    return f"'{value}'"
