"""Determines which part of the registry a controller must read again after an ACCOUNTING_UPDATE_MSG.

The message's records cannot be stored as they are: they mix an association's own limits with inherited ones, and
slurmdbd sends only some of their fields. They therefore only tell the controller what to ask for.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import Registry
from protocol.dbd_constants import UpdateType
from protocol.messages import DbUpdateObject

MAX_NAMES = 1000
"""A change to more users and accounts than this is read without a filter."""
_PLAIN_NAME = re.compile(r"[A-Za-z0-9_.@$+ -]+")
"""Names that are safe in a filter. Others may have been escaped on their way from the daemon."""
_KIND_BY_TYPE = {int(item): item.name.partition("_")[2] for item in UpdateType}
_SHARED_KINDS = frozenset({"QOS", "TRES", "RES", "FEDS"})


class Scope(msgspec.Struct, frozen=True):
    """A part of one cluster's registry. Names are in lower case."""

    users: frozenset[str] = frozenset()
    """These users with their associations and wckeys."""
    accounts: frozenset[str] = frozenset()
    """The associations of these accounts themselves."""
    has_shared_tables: bool = False
    """The small tables: QOS, TRES, resources and the federation."""
    is_everything: bool = False

    def __or__(self, other: Scope) -> Scope:
        """Return a scope of bounded size that covers both."""
        users, accounts = self.users | other.users, self.accounts | other.accounts
        if self.is_everything or other.is_everything or len(users) + len(accounts) > MAX_NAMES:
            return EVERYTHING
        return Scope(users, accounts, self.has_shared_tables or other.has_shared_tables)


NOTHING, EVERYTHING = Scope(), Scope(has_shared_tables=True, is_everything=True)


def scope_of_updates(updates: Sequence[DbUpdateObject], cluster: str, cached: Registry) -> Scope:
    """Return the part of the `cached` registry that the updates may have changed, or everything if that is unclear."""
    # slurmdbd takes a removed QOS out of all associations without listing them.
    if not updates or any(update.type == UpdateType.REMOVE_QOS for update in updates):
        return EVERYTHING
    records: dict[str, list[Any]] = defaultdict(list)
    for update in updates:
        records[_KIND_BY_TYPE.get(update.type, "")] += (
            item for item in update.objects or () if ascii_lower(getattr(item, "cluster", None) or cluster) == cluster
        )
    if records.keys() - _SHARED_KINDS - {"USER", "COORD", "ASSOC", "WCKEY"}:
        return EVERYTHING
    owners = [
        *_find_owners(records["ASSOC"], cached.associations.values()),
        *_find_owners(records["WCKEY"], cached.wckeys.values()),
    ]
    accounts = {account for user, account in owners if not user}
    users = {user for user, _ in owners if user}
    users |= {name for item in records["USER"] + records["COORD"] for name in (item.name, item.old_name) if name}
    if accounts:  # an account that moves loses the coordinators of its former parents
        users |= {user.name for user in cached.users.values() if not accounts.isdisjoint(user.coordinates)}
    if not all(map(_PLAIN_NAME.fullmatch, users | accounts)):
        return EVERYTHING
    has_shared_tables = not _SHARED_KINDS.isdisjoint(records)
    return NOTHING | Scope(frozenset(map(ascii_lower, users)), frozenset(map(ascii_lower, accounts)), has_shared_tables)


def _find_owners(records: list[Any], cached_rows: Iterable[Any]) -> list[tuple[str, str]]:
    """Return `(user, account)` for association or wckey records, which may have only an ID. Unknown names are empty."""
    owners = {item.id: (item.user or "", getattr(item, "acct", None) or "") for item in records}
    if ids := {number for number, (user, _) in owners.items() if not user}:
        known = (row for row in cached_rows if row.id in ids and not row.deleted)
        owners |= {row.id: (row.user, getattr(row, "account", "")) for row in known}
    return list(owners.values())
