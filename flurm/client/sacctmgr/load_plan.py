"""Validates the desired state in a `sacctmgr load` file before any change, and compares it with existing records."""

from collections.abc import Iterable
from copy import copy
from typing import Any

from flurm.client.accounting.connection import AccountingClient
from flurm.client.sacctmgr import fields as v
from flurm.client.sacctmgr.current_state import AssocKey, CurrentState, assoc_key
from flurm.client.sacctmgr.flat_file import (
    FIELDS_BY_TITLE,
    LIMIT_FIELDS,
    DumpEntry,
    DumpLine,
    errors_at_line,
    parse_entry,
)
from flurm.core.records.registry import ROOT
from flurm.slurm.tres import format_amounts, parse_amounts
from protocol.constants import INFINITE, NO_VAL
from protocol.messages.accounting import DbAssocMembers


class LoadPlan:
    """The validated QOS, associations and users that a dump file describes.

    `assocs` is in file order, so parents come first. `users` merges all lines of each user. The constructor raises
    ValueError for an inconsistent file.
    """

    def __init__(
        self, lines: list[DumpLine], current: CurrentState, client: AccountingClient, *, is_clean: bool
    ) -> None:
        """Parse a `sacctmgr load` file's lines and validate them against the `current` records.

        With `is_clean`, the file cannot rely on existing associations, since unlisted ones will be removed. Raises
        ValueError for an inconsistent file.
        """
        self.qos = [parse_entry(item, client) for item in lines if item.title == "QOS"]
        self.assocs: dict[AssocKey, DumpEntry] = {}
        self.users: dict[str, DumpEntry] = {}
        known_accounts = {ROOT} | {account for account, _, _ in current.assocs if not is_clean}
        for line in lines:
            if line.title == "Parent" and line.name not in known_accounts:
                raise ValueError(f"line {line.number}: account '{line.name}' is not defined by an earlier line")
            if line.title not in ("Parent", "QOS"):
                self._add_entry(parse_entry(line, client))
                known_accounts |= {line.name} if line.title == "Account" else set()
        self._resolve_user_accounts(current, known_accounts, is_clean=is_clean)

    def _resolve_user_accounts(self, current: CurrentState, known_accounts: set[str], *, is_clean: bool) -> None:
        """Check the default and coordinated accounts of each user, and fill in missing default accounts."""
        memberships = {item[:2] for item in (*self.assocs, *(() if is_clean else current.assocs))}
        for name, (line, user, first) in self.users.items():
            with errors_at_line(line.number):
                if user.default_acct and (user.default_acct, name) not in memberships:
                    raise ValueError(f"user {name} has no association with default account '{user.default_acct}'")
                if missing := {item.name for item in user.coord_accts or ()} - known_accounts - current.accounts.keys():
                    raise ValueError(f"cannot make {name} a coordinator of unknown account '{min(missing)}'")
            old_default = current.users[name].default_acct if name in current.users else None
            user.default_acct = user.default_acct or (old_default if (old_default, name) in memberships else first.acct)

    def _add_entry(self, entry: DumpEntry) -> None:
        """Add an entry to the plan, merging a user's lines and rejecting conflicting duplicates."""
        line, record, assoc = entry
        before = self.assocs.setdefault(assoc_key(assoc), entry)
        if line.title == "Account" and line.name == ROOT:
            _merge_root_limits(before.assoc, entry)
            return
        if before.assoc != assoc or (line.title == "Account" and before.record != record):
            raise ValueError(
                f"line {line.number}: the definition of {line.name} conflicts with line {before.line.number}"
            )
        if line.title == "User":
            user = self.users.setdefault(line.name, entry._replace(record=copy(record))).record
            for field in (item.field for item in FIELDS_BY_TITLE["User"]):
                new_value, old_value = getattr(record, field), getattr(user, field)
                merged = (
                    [*old_value, *(e for e in new_value if e not in old_value)]
                    if old_value and isinstance(new_value, list)
                    else new_value
                )
                setattr(user, field, merged or old_value)


def _merge_root_limits(root: DbAssocMembers, entry: DumpEntry) -> None:
    """Merge the limits of an Account line for root into the cluster's association. Some tools write both lines."""
    if entry.record.description or entry.record.organization:
        raise ValueError(f"line {entry.line.number}: only limits can be set on account {ROOT}")
    for spec in LIMIT_FIELDS:
        if (new_value := getattr(entry.assoc, spec.field)) != getattr(DbAssocMembers(), spec.field):
            if spec.kind is v.QOS_LIST:
                root.qos_list = (
                    [*(root.qos_list or ()), *new_value] if new_value[0].startswith(("+", "-")) else new_value
                )
            else:
                spec.assign(root, new_value)


def with_placeholder_qos(lines: list[DumpLine], client: AccountingClient) -> AccountingClient:
    """Return a copy of the client with made-up ids for the QOS that a `sacctmgr load` file defines.

    This allows the file to be parsed before those QOS exist.
    """
    provisional, names = copy(client), [line.name for line in lines if line.title == "QOS"]
    provisional.qos = client.qos | dict(enumerate(names, 1 + max(client.qos, default=0)))
    return provisional


def diff_fields(
    specs: Iterable[v.FieldSpec], desired: Any, existing: Any, client: AccountingClient, *, is_clean: bool = False
) -> Any:
    """Return a record with only the fields in which `desired` differs from `existing`.

    With `is_clean`, it also clears the fields that `desired` leaves unset.
    """
    blank, diff = type(desired)(), type(desired)()
    for spec in specs:
        new_value, old_value = getattr(desired, spec.field), getattr(existing, spec.response_field or spec.field)
        is_set = new_value != getattr(blank, spec.field)
        if spec.kind is v.TRES:
            old_amounts = {kind: amount for kind, amount in parse_amounts(old_value).items() if amount >= 0}
            new_amounts = (dict.fromkeys(old_amounts, -1) if is_clean else {}) | parse_amounts(new_value)
            if any(old_amounts.get(kind, -1) != amount for kind, amount in new_amounts.items()):
                setattr(diff, spec.field, format_amounts(new_amounts))
        elif is_set or is_clean:
            new_value = new_value if is_set else _cleared_value(spec)
            kind = v.QOS_LIST if spec.response_field else spec.kind
            if str(kind.format(new_value, client) or "").lower() != str(
                spec.kind.format(old_value, client) or ""
            ).lower() or (kind in (v.COUNT, v.SHARES) and min(new_value, NO_VAL) != min(old_value, NO_VAL)):
                setattr(diff, spec.field, new_value)
    return diff


def _cleared_value(spec: v.FieldSpec) -> Any:
    """Return the request value that resets a field to its default."""
    return {v.TEXT: "", v.SHARES: 1, v.QOS_LIST: [""]}.get(spec.kind, INFINITE)
