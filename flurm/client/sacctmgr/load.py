"""`sacctmgr load FILE [cluster=NAME] [clean]`: makes a cluster's accounts match a dump file.

Missing records are added and differing ones are changed. Anything that the file omits is kept, except that `clean`
removes the cluster's other associations, limits and wckeys. The whole load is one transaction.
"""

from collections.abc import Callable, Iterable
from typing import Any

from msgspec.structs import replace

from flurm.client.accounting.connection import AccountingClient
from flurm.client.accounting.table import match_keyword
from flurm.client.sacctmgr import fields as v
from flurm.client.sacctmgr.current_state import AssocKey, CurrentState, assoc_key, fetch_associations
from flurm.client.sacctmgr.flat_file import LIMIT_FIELDS, DumpEntry, DumpLine, errors_at_line, parse_lines
from flurm.client.sacctmgr.load_plan import LoadPlan, diff_fields, with_placeholder_qos
from flurm.client.text_files import read_text_file
from flurm.core.outcome import AdminLevel
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import ROOT
from flurm.net.persistent import PersistentRpcError
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.errno import Errno, errno_text

_LIMITS_EXCEPT_QOS = tuple(item for item in LIMIT_FIELDS if item.kind is not v.QOS_LIST)
_QOS_FIELDS = tuple(item for item in v.QOS_FIELDS if item.kind is v.TRES or "tres" not in item.field)


def load(args: list[str], client: AccountingClient) -> str:
    """Run `sacctmgr load`: send the changes that a dump file requires, without committing them.

    Returns a summary, which is empty if nothing changed. Raises ValueError.
    """
    options = _parse_args(args)
    try:
        lines = parse_lines(read_text_file(options["file"]))
        return "\n".join(_Loader(_target_cluster(lines, options), client, is_clean="clean" in options).load(lines))
    except OSError as error:
        if error.filename is None:
            raise
        raise ValueError(f"cannot read {options['file']}: {error.strerror}") from error
    except (ValueError, PersistentRpcError) as error:
        raise ValueError(f"{options['file']}: {str(error).strip()}\nNothing was changed.") from error


def _parse_args(args: list[str]) -> dict[str, str]:
    """Parse `sacctmgr load` arguments into the keys `file` and, if given, `cluster` and `clean`.

    Raises ValueError.
    """
    options: dict[str, str] = {}
    for arg in args:
        key, sign, text = arg.partition("=")
        if key.lower() == "clean":
            if sign:
                raise ValueError(
                    "`clean` takes no value and removes only the cluster's associations; use `delete` for "
                    "accounts, users and QOS"
                )
            key, text = "clean", "yes"
        else:
            key, text = (
                (match_keyword(key, {"file": "file", "cluster": "cluster"}, "option"), text) if sign else ("file", key)
            )
        if key in options or not text or (key == "cluster" and "," in text):
            raise ValueError(f"'{arg}': expected one file name, and optionally cluster=NAME and clean")
        options[key] = text
    if "file" not in options:
        raise ValueError("specify the file to load")
    return options


def _target_cluster(lines: list[DumpLine], options: dict[str, str]) -> str:
    """Return the cluster for `sacctmgr load`: `cluster=`, or else the dump file's Cluster line.

    Raises ValueError unless the file, apart from QOS lines, begins with its only Cluster line.
    """
    tree = [line for line in lines if line.title != "QOS"]
    if not tree or tree[0].title != "Cluster":
        raise ValueError(f"{f'line {tree[0].number}: ' if tree else ''}expected a line \"Cluster - 'NAME'\" first")
    if second := next((line for line in tree[1:] if line.title == "Cluster"), None):
        raise ValueError(f"line {second.number}: a file can describe only one cluster")
    return ascii_lower(options.get("cluster", tree[0].name))


class _Loader:
    """A single-use loader that applies a `sacctmgr dump` file to a cluster's accounting records.

    `output` collects one line per change.
    """

    def __init__(self, cluster: str, client: AccountingClient, *, is_clean: bool) -> None:
        """Fetch the current accounting records of `cluster`, against which a dump file is applied.

        With `is_clean`, the load removes the associations, limits and wckeys that the file omits.
        """
        self.cluster, self.client, self.is_clean = cluster, client, is_clean
        self.current = CurrentState(cluster, client)
        self.output: list[str] = []
        self.new_qos: list[str] = []

    def load(self, lines: list[DumpLine]) -> list[str]:
        """Apply the lines of a `sacctmgr dump` file and return a description of each change.

        QOS lists grow first and shrink last, so that no association lacks its default QOS in between.
        """
        plan = LoadPlan(lines, self.current, with_placeholder_qos(lines, self.client), is_clean=self.is_clean)
        if self.current.cluster is None:  # do this first: slurmdbd creates tables, which commits earlier changes
            self._send_change(
                Dbd.DBD_ADD_CLUSTERS, wire.DbdClusters([wire.DbCluster(name=self.cluster)]), "Adding cluster"
            )
            self.current = CurrentState(self.cluster, self.client)
        if plan.qos:
            self._add_qos(plan.qos)
            plan = LoadPlan(lines, self.current, self.client, is_clean=self.is_clean)
        qos = {item.name: item for item in self.client.fetch_items(Dbd.DBD_GET_QOS, wire.DbQosCond())}
        self._for_each_entry(plan.qos, lambda entry: self._change_qos(entry.record, qos[entry.line.name]))
        self._for_each_entry(plan.assocs.values(), self._grant_new_qos)
        self._for_each_entry(plan.assocs.values(), lambda entry: self._apply_entry(entry, plan))
        self._for_each_entry(plan.users.values(), lambda entry: self._apply_user_settings(entry.record))
        if self.is_clean:
            self._remove_unlisted(plan)
        assocs = fetch_associations(self.cluster, self.client)
        self._for_each_entry(plan.assocs.values(), lambda entry: self._set_final_qos(entry.assoc, assocs))
        return [*dict.fromkeys(self.output)]

    def _for_each_entry(self, entries: Iterable[DumpEntry], action: Callable[[DumpEntry], None]) -> None:
        """Call `action` on each entry, adding its line number to any error."""
        for entry in entries:
            with errors_at_line(entry.line.number):
                action(entry)

    def _send_change(self, message_type: int, request: Any, action: str, subject: str = "") -> None:
        """Send a request to the accounting server, and report `action subject` if it changed anything.

        The line is added to `output`. `subject` defaults to the cluster's name.
        """
        try:
            response = self.client.call(message_type, request)
        except PersistentRpcError as error:
            if error.code == Errno.SLURM_NO_CHANGE_IN_DATA:
                return
            if error.code == Errno.ESLURM_INVALID_QOS and self.new_qos and "default" not in str(error):
                names = ",".join(self.new_qos)
                raise ValueError(
                    f"{error}; with slurmdbd, run `sacctmgr add qos {names}` before loading the file"
                ) from error
            raise
        if isinstance(response, wire.DbdLines) and response.return_code:
            raise ValueError("\n  ".join([errno_text(response.return_code), *_non_empty(response.items)]))
        self.output.append(f" {action} {subject or self.cluster}")

    def _add_qos(self, entries: list[DumpEntry]) -> None:
        """Create the dump file's missing QOS with default settings, and drop the cached QOS names."""
        existing = {item.name for item in self.client.fetch_items(Dbd.DBD_GET_QOS, wire.DbQosCond())}
        for name, line in {item.line.name: item.line for item in entries if item.line.name not in existing}.items():
            with errors_at_line(line.number):
                self._send_change(Dbd.DBD_ADD_QOS, wire.DbdQosList([wire.DbQos(name, name=name)]), "Adding QOS", name)
            self.new_qos.append(name)
        del self.client.qos

    def _change_qos(self, desired: wire.DbQos, existing: wire.DbQos) -> None:
        """Send a modify request for the fields that `desired` sets differently from `existing`, if any."""
        if keys := _changed_field_names(
            _QOS_FIELDS, change := diff_fields(_QOS_FIELDS, desired, existing, self.client)
        ):
            request = wire.DbdModifyQos(wire.DbQosCond(name_list=[desired.name]), change)
            self._send_change(Dbd.DBD_MODIFY_QOS, request, "Changing QOS", f"{desired.name}: {keys}")

    def _grant_new_qos(self, entry: DumpEntry) -> None:
        """Add to an existing association the QOS that the entry lists and it lacks."""
        existing = self.current.assocs.get(assoc_key(entry.assoc))
        if existing is not None and (added := _qos_additions(entry.assoc, existing)):
            self._modify_association(existing, wire.DbAssocMembers(qos_list=added))

    def _set_final_qos(self, desired: wire.DbAssocMembers, assocs: dict[AssocKey, wire.DbAssocMembers]) -> None:
        """Set an association's QOS list to the desired one, which may remove QOS."""
        existing, qos = assocs.get(assoc_key(desired)), desired.qos_list
        if existing is None:
            raise ValueError(f"slurmdbd silently skipped {_describe_association(desired)}; check its DefaultQOS")
        present, ids = {*_non_empty(existing.qos_list)}, {*_non_empty(qos)}
        is_signed, is_exact = (
            all(item[0] in "+-" for item in ids),
            self.is_clean and assoc_key(desired) != (ROOT, "", ""),
        )
        if (
            ids == present
            or (qos is None and not is_exact)
            or (ids and is_signed and not is_exact and _is_qos_change_noop(ids, present))
        ):
            return
        if is_signed and (is_exact or not ids):  # signed ids would modify the old list, so clear it first
            self._modify_association(existing, wire.DbAssocMembers(qos_list=[""]))
        if ids:
            self._modify_association(existing, wire.DbAssocMembers(qos_list=qos))

    def _modify_association(self, existing: wire.DbAssocMembers, change: wire.DbAssocMembers) -> None:
        """Apply the limits and parent that are set in `change`, if any, to an existing association."""
        keys = _changed_field_names((*LIMIT_FIELDS, v.FieldSpec("Parent", "parent_acct")), change)
        cond = wire.DbAssocCond([existing.acct], [self.cluster], id_list=[str(existing.id)])
        cond.user_list = [existing.user] if existing.user else None
        if keys:
            self._send_change(
                Dbd.DBD_MODIFY_ASSOCS,
                wire.DbdModifyAssocs(cond, change),
                "Changing",
                f"{_describe_association(existing)}: {keys}",
            )

    def _apply_entry(self, entry: DumpEntry, plan: LoadPlan) -> None:
        """Add or update the cluster, account or user of one dump file line, and its association."""
        line, record, desired = entry
        self._apply_entity(line, plan.users[line.name].record if desired.user else record)
        is_default = desired.user and plan.users[line.name].record.default_acct == desired.acct
        if (existing := self.current.assocs.get(assoc_key(desired))) is None:
            new = replace(desired, cluster=self.cluster, is_def=int(bool(is_default)))
            self._send_change(Dbd.DBD_ADD_ASSOCS, wire.DbdAssocs([new]), "Adding", _describe_association(desired))
            return
        if desired.parent_acct and desired.parent_acct != existing.parent_acct:
            self._modify_association(existing, wire.DbAssocMembers(parent_acct=desired.parent_acct))
        self._modify_association(
            existing, diff_fields(_LIMITS_EXCEPT_QOS, desired, existing, self.client, is_clean=self.is_clean)
        )

    def _apply_entity(self, line: DumpLine, desired: Any) -> None:
        """Add a missing user or account, or update an existing account or the cluster."""
        name, current = line.name, self.current
        if line.title == "User" and name not in current.users:
            current.users[name] = user = wire.DbUser(
                desired.admin_level or AdminLevel.NONE, name=self.client.spell_user(line.spelling)
            )
            self.client.call(Dbd.DBD_ADD_USERS, wire.DbdUsers([user]))
        elif line.title == "Account" and name not in current.accounts:
            organization = desired.organization or (name if line.parent == ROOT else line.parent)
            account = replace(desired, description=desired.description or name, organization=organization)
            self.client.call(Dbd.DBD_ADD_ACCOUNTS, wire.DbdAccounts([account]))
        elif line.title == "Account":
            if keys := _changed_field_names(
                v.ACCOUNT_FIELDS, change := diff_fields(v.ACCOUNT_FIELDS, desired, current.accounts[name], self.client)
            ):
                request = wire.DbdModifyAccounts(wire.DbAccountCond(wire.DbAssocCond([name])), change)
                self._send_change(Dbd.DBD_MODIFY_ACCOUNTS, request, "Changing account", f"{name}: {keys}")
        elif line.title == "Cluster" and desired.classification not in (
            0,
            current.cluster and current.cluster.classification,
        ):
            cluster_change = wire.DbCluster(classification=desired.classification)
            modify = wire.DbdModifyClusters(wire.DbClusterCond(0, [self.cluster]), cluster_change)
            self._send_change(Dbd.DBD_MODIFY_CLUSTERS, modify, "Changing cluster", f"{self.cluster}: Classification")

    def _apply_user_settings(self, desired: wire.DbUser) -> None:
        """Update a user's admin level, default account, coordinated accounts and wckeys."""
        name = desired.name or ""
        existing, user_cond = self.current.users[name], wire.DbUserCond(0, wire.DbAssocCond(user_list=[name]))
        if desired.admin_level not in (0, existing.admin_level):
            request = wire.DbdModifyUsers(user_cond, wire.DbUser(desired.admin_level))
            self._send_change(Dbd.DBD_MODIFY_USERS, request, "Changing user", f"{name}: AdminLevel")
        if desired.default_acct != existing.default_acct and existing.default_acct:
            cond = wire.DbAssocCond([desired.default_acct], [self.cluster], user_list=[name])
            default = wire.DbdModifyAssocs(cond, wire.DbAssocMembers(is_def=1))
            self._send_change(Dbd.DBD_MODIFY_ASSOCS, default, "Changing user", f"{name}: DefaultAccount")
        present = {item.name for item in existing.coord_accts or () if item.direct}
        if accounts := [item.name for item in desired.coord_accts or () if item.name not in present]:
            text = f"{name} of {','.join(_non_empty(accounts))}"
            self._send_change(
                Dbd.DBD_ADD_ACCOUNT_COORDS, wire.DbdAccountCoords(accounts, user_cond), "Adding coordinator", text
            )
        present = {item.name for item in existing.wckey_list or ()}
        for key in _wckey_names(desired):
            if key not in present or key == desired.default_wckey != existing.default_wckey:
                record = wire.DbWckey(None, self.cluster, is_def=int(key == desired.default_wckey), name=key, user=name)
                text = "Setting default wckey" if key in present else "Adding wckey"
                self._send_change(Dbd.DBD_ADD_WCKEYS, wire.DbdWckeys([record]), text, f"{key} of {name}")

    def _remove_unlisted(self, plan: LoadPlan) -> None:
        """Remove associations and wckeys that the dump file omits. User root stays in account root."""
        unlisted = [
            assoc for key, assoc in self.current.assocs.items() if key not in plan.assocs and key != (ROOT, ROOT, "")
        ]
        if unlisted:
            cond = wire.DbAssocCond(None, [self.cluster], id_list=[str(item.id) for item in unlisted])
            self._send_change(
                Dbd.DBD_REMOVE_ASSOCS, cond, "Deleting", "\n Deleting ".join(map(_describe_association, unlisted))
            )
        for name, user in self.current.users.items():
            listed_keys = _wckey_names(plan.users[name].record) if name in plan.users else []
            if keys := [item.name for item in user.wckey_list or () if item.name not in listed_keys]:
                wckey_cond = wire.DbWckeyCond([self.cluster], name_list=keys, user_list=[name])
                self._send_change(
                    Dbd.DBD_REMOVE_WCKEYS, wckey_cond, "Deleting wckey", f"{','.join(_non_empty(keys))} of {name}"
                )


def _wckey_names(user: wire.DbUser) -> list[str]:
    """Return a user's wckey names, with the default first."""
    return [*dict.fromkeys(filter(None, [user.default_wckey, *(wckey.name for wckey in user.wckey_list or ())]))]


def _qos_additions(desired: wire.DbAssocMembers, existing: wire.DbAssocMembers) -> list[str | None]:
    """Return `+id` for each desired QOS that the association does not list yet."""
    present = {qos_id.lstrip("+") for qos_id in _non_empty(existing.qos_list)}
    ids = (qos_id.lstrip("+") for qos_id in _non_empty(desired.qos_list))
    return [f"+{qos_id}" for qos_id in ids if qos_id.isdecimal() and qos_id not in present]


def _is_qos_change_noop(signed: set[str], present: set[str]) -> bool:
    """Return whether changes such as `+1` and `-2` leave a QOS list, of plain or signed ids, as it is."""
    is_plain = any(item.isdecimal() for item in present)
    return all((item[1:] in present) == (item[0] == "+") if is_plain else item in present for item in signed)


def _changed_field_names(specs: Iterable[v.FieldSpec], change: Any) -> str:
    """Return the comma-separated names of the fields that are set in `change`."""
    blank = type(change)()
    return ", ".join(spec.keyword for spec in specs if getattr(change, spec.field) != getattr(blank, spec.field))


def _describe_association(assoc: wire.DbAssocMembers) -> str:
    """Describe an association as `account A`, `user U in A` or `user U in A for PARTITION`."""
    if not assoc.user:
        return f"account {assoc.acct}"
    return f"user {assoc.user} in {assoc.acct}" + (f" for {assoc.partition}" if assoc.partition else "")


def _non_empty(items: Iterable[str | None] | None) -> list[str]:
    """Return the items that are neither None nor empty, treating a missing list as empty."""
    return [item for item in items or () if item]
