"""The requests and output of `sacctmgr add`, `modify` and `delete`.

Provisioning scripts repeat the same command and parse its output to see whether it changed something, had nothing to
do, or failed. The headings therefore match Slurm 22.05, and a no-op is not printed as an error.
"""

from collections.abc import Callable, Iterable
from typing import Any

from msgspec.structs import replace

from flurm.client.accounting.connection import AccountingClient
from flurm.client.sacctmgr import jobs, resources, settings
from flurm.client.sacctmgr.parser import ParsedCommand
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import ROOT
from flurm.net.persistent import PersistentRpcError
from protocol import messages as wire
from protocol.codec import body_class
from protocol.constants import DbdMessageType as Dbd
from protocol.errno import Errno, errno_text
from protocol.versions import Version

_NO_CHANGE_PREFIXES = ("Already existing", "Request didn't affect")
"""Servers use the same error code for a no-op and for some mistakes, such as a missing account."""
_PLURALS = {"account": "accounts", "user": "users"}


class NothingChangedError(Exception):
    """A sacctmgr command had nothing to change. The message goes to stdout, but the exit status is 1."""


def request_change(verb: str, args: list[str], client: AccountingClient) -> str:
    """Send a sacctmgr add, modify or delete without committing it, and return the text to print.

    Raises `NothingChangedError`, ValueError or `PersistentRpcError`.
    """
    if verb == "modify" and "".join(args[:1]).lower() in ("job", "jobs"):
        return _require_change(
            _format_response("Modified jobs", _response_if_changed(lambda: jobs.modify(args[1:], client))), "modified"
        )
    if resources.is_resource_keyword("".join(args[:1])):
        return _change_resources(verb, args[1:], client)
    command = ParsedCommand(verb, args, client)
    if command.kind == "association" or not (
        command.entity.name_filter in command.filters or _selects_users_by_account(command, verb)
    ):
        raise ValueError(f"specify the accounts, users, QOS, clusters or federations to {verb}")
    if command.limits.comment is not None and client.version < Version.V23_02:
        raise ValueError("Comment requires slurmdbd 23.02 or newer")
    return {"add": _add, "modify": _modify, "delete": _delete}[verb](command)


def _change_resources(verb: str, args: list[str], client: AccountingClient) -> str:
    """Send `sacctmgr add|modify|delete resource` without committing, and return the text to print."""
    if verb == "add":
        return _require_change(_format_section("Adding Resource(s)", resources.add(args, client)), "new added.")
    if verb == "modify":
        changed = _response_if_changed(lambda: resources.modify(args, client))
        return _require_change(_format_response("Modified server resource ", changed), "modified")
    return _require_change(
        _format_response("Deleting resource(s)", _response_if_changed(lambda: resources.delete(args, client))),
        "deleted",
    )


def _selects_users_by_account(command: ParsedCommand, verb: str) -> bool:
    """Return whether the command has the form `user where account=lab` and affects only associations.

    The `where` is required, because `delete user account=lab` probably comes from an unset variable.
    """
    is_by_account = command.kind == "user" and command.has_where and "accounts" in command.filters
    return verb != "add" and is_by_account and command.record == command.entity.make_record()


def _add(command: ParsedCommand) -> str:
    """Send the requests of a `sacctmgr add` command and return the text to print."""
    if command.kind == "user" and command.record.default_acct:
        command.filters["accounts"] = list(
            dict.fromkeys([*command.filters.get("accounts", ()), ascii_lower(command.record.default_acct)])
        )
    if command.kind in ("user", "coordinator") and "accounts" not in command.filters:
        raise ValueError("specify an account with account=NAME")
    if command.kind in ("account", "user"):
        return _add_with_associations(command)
    if command.kind == "coordinator":
        return _add_coordinators(command)
    return _add_by_name(command)


def _add_coordinators(command: ParsedCommand) -> str:
    """Add coordinators after checking that the users and accounts exist.

    The server accepts any names, because `sacctmgr load` sends coordinators first.
    """
    users, accounts = command.filters["users"], command.filters["accounts"]
    for kind, names in (("account", accounts), ("user", users)):
        lookup = ParsedCommand("list", [kind, f"names={','.join(names)}"], command.client)
        existing = {
            ascii_lower(item.name) for item in command.client.fetch_items(lookup.message_type("GET"), lookup.cond())
        }
        if missing := {*names} - existing:
            raise ValueError(f"unknown {kind} '{min(missing)}'")
    command.client.call(command.message_type("ADD"), command.cond())
    return _format_section("Adding Coordinator User(s)", users) + _format_section(
        "To Account(s) and all sub-accounts", accounts
    )


def _add_with_associations(command: ParsedCommand) -> str:
    """Add accounts or users together with their associations, and return the text to print."""
    if command.client.version < Version.V23_11:
        raise ValueError(
            f"`add {command.kind}` requires slurmdbd 23.11 or newer; use the sacctmgr that matches your slurmdbd"
        )
    get = command.filters.get
    cond = wire.DbAddAssocCond(get("accounts"), command.limits, get("clusters"), get("partitions"), get("users"))
    if command.kind == "user":
        cond.user_list = [*map(command.client.spell_user, command.users_as_typed)]
        keys = [*get("wckeys", ()), command.record.default_wckey]
        cond.wckey_list = [*dict.fromkeys(filter(None, keys))] or None
    message_type, request, title = {
        "account": (Dbd.DBD_ADD_ACCOUNTS_COND, wire.DbdAddAccounts, "Settings"),
        "user": (Dbd.DBD_ADD_USERS_COND, wire.DbdAddUsers, "Non Default Settings"),
    }[command.kind]
    response = _response_if_changed(lambda: command.client.call(message_type, request(cond, command.record)))
    if response is None:
        raise NothingChangedError(" Nothing new added.")
    return (response.comment or "") + _format_section(
        title, settings.format_association_limits(command.limits, command.client)
    )


def _add_by_name(command: ParsedCommand) -> str:
    """Add the named QOS, clusters or federations that do not exist yet, and return the text to print."""
    names = list(dict.fromkeys(command.filters[command.entity.name_filter]))
    if command.kind == "federation" and names[1:] and command.record.cluster_list:
        raise ValueError(errno_text(Errno.ESLURM_FED_CLUSTER_MULTIPLE_ASSIGNMENT))
    existing = {item.name for item in command.client.fetch_items(command.message_type("GET"), command.cond())}
    new = [name for name in names if name not in existing]
    if command.kind == "qos":
        return _require_change(_add_qos(new, command) if new else "", "new added.")
    skipped = "".join(
        f" This {command.kind} {name} already exists.  Not adding.\n" for name in names if name in existing
    )
    if not new:
        raise NothingChangedError(skipped.rstrip())
    return skipped + (_add_clusters if command.kind == "cluster" else _add_federations)(new, command)


def _add_qos(names: list[str], command: ParsedCommand) -> str:
    """Add a QOS for each name with the sacctmgr command's settings, and return the text to print."""
    records = [replace(command.record, name=name, description=command.record.description or name) for name in names]
    command.client.call(Dbd.DBD_ADD_QOS, wire.DbdQosList(records))
    return _format_section("Adding QOS(s)", names) + _format_section(
        "Settings", settings.format_qos_settings(records[-1], command.client)
    )


def _add_clusters(names: list[str], command: ParsedCommand) -> str:
    """Add the named clusters to accounting and return the text to print.

    The command's limits go on each cluster's root association.
    """
    records = [replace(command.record, name=name, root_assoc=command.limits) for name in names]
    command.client.call(Dbd.DBD_ADD_CLUSTERS, wire.DbdClusters(records))
    return _format_section(
        "Adding Cluster(s)", (f"Name           = {name}" for name in names)
    ) + _format_cluster_limits(command)


def _add_federations(names: list[str], command: ParsedCommand) -> str:
    """Add the named federations with the command's member clusters, and return the text to print."""
    command.client.call(
        Dbd.DBD_ADD_FEDERATIONS, wire.DbdFederations([replace(command.record, name=name) for name in names])
    )
    members = (f"Cluster       = {item.name}" for item in command.record.cluster_list or ())
    return _format_section("Adding Federation(s)", names) + _format_section("Settings", members)


def _format_cluster_limits(command: ParsedCommand) -> str:
    """Format the "Default Limits" that a sacctmgr command sets on a cluster, or "" if it sets none."""
    limits = settings.format_association_limits(command.limits, command.client)
    return _format_section("Setting", ["Default Limits:", *limits]) if limits else ""


def _modify(command: ParsedCommand) -> str:
    """Send a `sacctmgr modify` of entities and their association limits; return the text to print."""
    output, message_type, send = "", command.message_type("MODIFY"), command.client.call
    sets_fields, sets_limits = command.record != command.entity.make_record(), command.limits != wire.DbAssocMembers()
    if not (sets_fields or sets_limits):
        raise ValueError("specify what to change with `set KEY=VALUE`")
    if command.record.name and (sets_limits or command.record != wire.DbUser(name=command.record.name)):
        raise ValueError("NewName cannot be combined with other changes; use a separate command")
    if "," in (command.record.name or ""):
        raise ValueError("NewName must be one name, without a comma")
    if sets_fields:
        request: Any = body_class(message_type)
        changed = _response_if_changed(lambda: send(message_type, request(command.cond(), command.record)))
        output += _format_response(f"Modified {_PLURALS.get(command.kind, command.kind)}", changed)
        if output and command.kind == "user":
            _check_defaults(changed.items, command)
    if sets_limits:
        changed = _response_if_changed(
            lambda: send(Dbd.DBD_MODIFY_ASSOCS, wire.DbdModifyAssocs(command.assoc_cond(), command.limits))
        )
        subject = "cluster defaults for" if command.kind == "cluster" else command.kind
        output += _format_response(f"Modified {subject} associations", changed)
    limits = _format_cluster_limits(command) if command.kind == "cluster" else ""
    return limits + _require_change(output, "modified")


def _check_defaults(users: list[Any], command: ParsedCommand) -> None:
    """Raise ValueError if a user lacks the new default account or wckey, which slurmdbd reports as success."""
    clusters, account, key = command.filters.get("clusters"), command.record.default_acct, command.record.default_wckey
    if account and (
        missing := {*users} - _users_in(wire.DbAssocCond([account], clusters, user_list=users), command.client)
    ):
        raise ValueError(f"user {min(missing)} is not in account '{account}'")
    if key:
        keys = command.client.fetch_items(
            Dbd.DBD_GET_WCKEYS, wire.DbWckeyCond(clusters, name_list=[key], user_list=users)
        )
        if missing := {*users} - {item.user for item in keys}:
            raise ValueError(f"user {min(missing)} has no wckey '{key}'")


def _delete(command: ParsedCommand) -> str:
    """Send a `sacctmgr delete` of entities or associations and return the text to print."""
    if command.kind == "account" and ROOT in command.filters["accounts"]:
        raise ValueError("the root account can only be deleted by deleting its cluster")
    if command.kind in ("account", "user") and command.filters.keys() - {command.entity.name_filter}:
        return _delete_associations(command)
    removed = _response_if_changed(lambda: command.client.call(command.message_type("REMOVE"), command.cond()))
    if command.kind == "coordinator":
        return _require_change(_format_response("Removed Coordinators (sub accounts not listed)", removed), "removed")
    return _require_change(
        _format_response("Deleting QOS(s)" if command.kind == "qos" else f"Deleting {command.kind}s", removed),
        "deleted",
    )


def _delete_associations(command: ParsedCommand) -> str:
    """Delete the selected associations, and any users left without one."""
    users = _users_in(command.assoc_cond(), command.client) if command.kind == "user" else set()
    removed = _response_if_changed(lambda: command.client.call(Dbd.DBD_REMOVE_ASSOCS, command.assoc_cond()))
    output = _require_change(_format_response(f"Deleting {command.kind} associations", removed), "deleted")
    if users and (orphaned := users - _users_in(wire.DbAssocCond(user_list=[*users]), command.client)):
        output += _format_section(
            "Deleting users (No Associations)...",
            (user for user in sorted(orphaned) if _try_delete_user(user, command)),
        )
    return output


def _try_delete_user(user: str, command: ParsedCommand) -> bool:
    """Delete a user, and return False if permission is denied.

    A coordinator cannot delete an operator, or a user in accounts that PrivateData hides.
    """
    try:
        command.client.call(Dbd.DBD_REMOVE_USERS, wire.DbUserCond(0, wire.DbAssocCond(user_list=[user])))
    except PersistentRpcError as refusal:
        if refusal.code != Errno.ESLURM_ACCESS_DENIED:
            raise
        return False
    return True


def _users_in(cond: wire.DbAssocCond, client: AccountingClient) -> set[str]:
    """Return the users of the associations that match `cond`."""
    return {assoc.user for assoc in client.fetch_items(Dbd.DBD_GET_ASSOCS, cond) if assoc.user}


def _response_if_changed(send: Callable[[], Any]) -> Any:
    """Return the response of `send()`, or None if the server had nothing to change."""
    try:
        return send()
    except PersistentRpcError as refusal:
        is_noop = all(
            line.strip().startswith(_NO_CHANGE_PREFIXES) for line in (refusal.text or "").strip().splitlines()
        )
        if refusal.code == Errno.SLURM_NO_CHANGE_IN_DATA and is_noop:
            return None
        raise


def _require_change(output: str, participle: str) -> str:
    """Return sacctmgr's report of changes, or raise `NothingChangedError` if `output` is empty.

    `participle` completes the error message, as in "Nothing modified".
    """
    if not output:
        raise NothingChangedError(f" Nothing {participle}")
    return output


def _format_response(title: str, response: object) -> str:
    """Format the items that the accounting server reports as changed, under a title.

    Raises ValueError if the response has an error code.
    """
    # An older slurmdbd may send no list when there is nothing to change.
    if not isinstance(response, wire.DbdLines):
        return ""
    items = [item or "" for item in response.items or ()]
    if response.return_code:
        raise ValueError("\n  ".join([errno_text(response.return_code), *items]))
    return _format_section(f"{title}...", items)


def _format_section(title: str, items: Iterable[str]) -> str:
    """Format indented items under a title, or return an empty string if there are none."""
    lines = "".join(f"  {item}\n" for item in items)
    return lines and f" {title}\n{lines}"
