"""What a file for `sacctmgr load` wants as a whole, checked before anything is asked for; and in what a record that is
there differs from it."""

from __future__ import annotations

from collections.abc import Iterable
from copy import copy
from typing import Any

from flurm.accounting.tres import amounts, text
from flurm.client.accounting.asking import Accounts
from flurm.client.sacctmgr import values as v
from flurm.client.sacctmgr.flat_file import LIMITS, OWN, Entry, Line, entry_of, told_at
from flurm.client.sacctmgr.kept import Kept, Where, where
from flurm.core.records.registry import ROOT
from protocol.constants import INFINITE, NO_VAL
from protocol.messages import DbAssocMembers

__all__ = ["Wishes", "changes", "with_qos_of"]


class Wishes:
    """`places` stand in the file's order, each below one that is before it; `users` are what all lines of each say.
    Raises ValueError."""

    def __init__(self, lines: list[Line], kept: Kept, asked: Accounts, *, is_clean: bool) -> None:
        self.qos = [entry_of(each, asked) for each in lines if each.title == "QOS"]
        self.places: dict[Where, Entry] = {}
        self.users: dict[str, Entry] = {}
        known = {ROOT} | {account for account, _, _ in kept.places if not is_clean}
        for line in lines:
            if line.title == "Parent" and line.name not in known:
                raise ValueError(f"line {line.number}: account '{line.name}' is not defined by an earlier line")
            if line.title not in ("Parent", "QOS"):
                self._take(entry_of(line, asked))
                known |= {line.name} if line.title == "Account" else set()
        theirs = {each[:2] for each in (*self.places, *(() if is_clean else kept.places))}
        for name, (line, user, first) in self.users.items():
            with told_at(line.number):
                if user.default_acct and (user.default_acct, name) not in theirs:
                    raise ValueError(f"user {name} has no association with default account '{user.default_acct}'")
                if lacking := {each.name for each in user.coord_accts or ()} - known - kept.accounts.keys():
                    raise ValueError(f"cannot make {name} a coordinator of unknown account '{min(lacking)}'")
            now = kept.users[name].default_acct if name in kept.users else None
            user.default_acct = user.default_acct or (now if (now, name) in theirs else first.acct)

    def _take(self, entry: Entry) -> None:
        line, record, place = entry
        before = self.places.setdefault(where(place), entry)
        if line.title == "Account" and line.name == ROOT:
            _add_to_cluster(before.place, entry)
            return
        if before.place != place or (line.title == "Account" and before.record != record):
            raise ValueError(
                f"line {line.number}: the definition of {line.name} conflicts with line {before.line.number}"
            )
        if line.title == "User":
            user = self.users.setdefault(line.name, entry._replace(record=copy(record))).record
            for field in (each.field for each in OWN["User"]):
                told, had = getattr(record, field), getattr(user, field)
                both = [*had, *(e for e in told if e not in had)] if had and isinstance(told, list) else told
                setattr(user, field, both or had)


def _add_to_cluster(root: DbAssocMembers, entry: Entry) -> None:
    """Some programs give the account root a line beside the cluster's, which is of the same association."""
    if entry.record.description or entry.record.organization:
        raise ValueError(f"line {entry.line.number}: only limits can be set on account {ROOT}")
    for value in LIMITS:
        if (told := getattr(entry.place, value.field)) != getattr(DbAssocMembers(), value.field):
            if value.kind is v.SOME_QOS:
                root.qos_list = [*(root.qos_list or ()), *told] if told[0].startswith(("+", "-")) else told
            else:
                value.put(root, told)


def with_qos_of(lines: list[Line], asked: Accounts) -> Accounts:
    """For reading a file whose QOS are not added yet: they have numbers that are good for nothing else."""
    supposed, names = copy(asked), [each.name for each in lines if each.title == "QOS"]
    supposed.qos = asked.qos | dict(enumerate(names, 1 + max(asked.qos, default=0)))
    return supposed


def changes(values: Iterable[v.Value], wanted: Any, there: Any, asked: Accounts, *, is_clean: bool = False) -> Any:
    """A record with those values in which `wanted` differs; with `is_clean` it takes away what that does not name."""
    blank, found = type(wanted)(), type(wanted)()
    for value in values:
        wish, now = getattr(wanted, value.field), getattr(there, value.told_in or value.field)
        is_named = wish != getattr(blank, value.field)
        if value.kind is v.TRES:
            has = {kind: amount for kind, amount in amounts(now).items() if amount >= 0}
            whole = (dict.fromkeys(has, -1) if is_clean else {}) | amounts(wish)
            if any(has.get(kind, -1) != amount for kind, amount in whole.items()):
                setattr(found, value.field, text(whole))
        elif is_named or is_clean:
            wish = wish if is_named else _none_of(value)
            kind = v.SOME_QOS if value.told_in else value.kind
            if str(kind.shown(wish, asked) or "").lower() != str(value.kind.shown(now, asked) or "").lower() or (
                kind in (v.COUNT, v.SHARES) and min(wish, NO_VAL) != min(now, NO_VAL)
            ):
                setattr(found, value.field, wish)
    return found


def _none_of(value: v.Value) -> Any:
    return {v.TEXT: "", v.SHARES: 1, v.SOME_QOS: [""]}.get(value.kind, INFINITE)
