"""`sacctmgr add`, `modify` and `delete`: the requests, and what is said of them.

Provisioning scripts give the same command on every run, and tell by its words whether it has changed something, found
all as it should be, or failed. So the headings are those of Slurm 22.05, and what comes to nothing is no error.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from msgspec.structs import replace

from flurm.client.accounting.asking import Accounts
from flurm.client.sacctmgr import jobs, resources, settings
from flurm.client.sacctmgr.sentence import Sentence
from flurm.core.records.case import lowered
from flurm.core.records.registry import ROOT
from flurm.net.persistent import TurnedDown
from protocol import messages as wire
from protocol.codec import body_class
from protocol.constants import DbdMessageType as Dbd
from protocol.errno import Errno, errno_text
from protocol.versions import Version

__all__ = ["InVain", "change"]

_ALL_AS_IT_IS = ("Already existing", "Request didn't affect")
"""Keepers have one number for that and for some mistakes, such as an account that is not there."""
_PLURALS = {"account": "accounts", "user": "users"}


class InVain(Exception):
    """There was nothing to change. The text is for the standard output; the status is 1 all the same."""


def change(verb: str, words: list[str], asked: Accounts) -> str:
    """Ask for it without a commit, and give what is to be said. Raises InVain, ValueError, TurnedDown."""
    if verb == "modify" and "".join(words[:1]).lower() in ("job", "jobs"):
        return _or_in_vain(_lines("Modified jobs", _if_any(lambda: jobs.modify(words[1:], asked))), "modified")
    if resources.is_meant("".join(words[:1])):
        return _change_resources(verb, words[1:], asked)
    said = Sentence(verb, words, asked)
    if said.kind == "association" or not (said.thing.names in said.which or _are_users_of_accounts(said, verb)):
        raise ValueError(f"specify the accounts, users, QOS, clusters or federations to {verb}")
    if said.limits.comment is not None and asked.version < Version.V23_02:
        raise ValueError("Comment requires slurmdbd 23.02 or newer")
    return {"add": _add, "modify": _modify, "delete": _delete}[verb](said)


def _change_resources(verb: str, words: list[str], asked: Accounts) -> str:
    if verb == "add":
        return _or_in_vain(_list("Adding Resource(s)", resources.add(words, asked)), "new added.")
    if verb == "modify":
        changed = _if_any(lambda: resources.modify(words, asked))
        return _or_in_vain(_lines("Modified server resource ", changed), "modified")
    return _or_in_vain(_lines("Deleting resource(s)", _if_any(lambda: resources.delete(words, asked))), "deleted")


def _are_users_of_accounts(said: Sentence, verb: str) -> bool:
    """`user where account=lab` means their associations there, and so nothing that a user has of his own.

    It takes the `where`: in `delete user account=lab` a variable with the name was probably not set.
    """
    is_by_account = said.kind == "user" and said.says_where and "accounts" in said.which
    return verb != "add" and is_by_account and said.record == said.thing.record()


def _add(said: Sentence) -> str:
    if said.kind == "user" and said.record.default_acct:
        said.which["accounts"] = list(
            dict.fromkeys([*said.which.get("accounts", ()), lowered(said.record.default_acct)])
        )
    if said.kind in ("user", "coordinator") and "accounts" not in said.which:
        raise ValueError("specify an account with account=NAME")
    if said.kind in ("account", "user"):
        return _add_with_associations(said)
    if said.kind == "coordinator":
        return _add_coordinators(said)
    return _add_by_name(said)


def _add_coordinators(said: Sentence) -> str:
    """Keepers take any names, because a load sends them before their accounts and users."""
    users, accounts = said.which["users"], said.which["accounts"]
    for kind, names in (("account", accounts), ("user", users)):
        of_them = Sentence("list", [kind, f"names={','.join(names)}"], said.asked)
        there = {lowered(each.name) for each in said.asked.items(of_them.number("GET"), of_them.cond())}
        if lacking := {*names} - there:
            raise ValueError(f"unknown {kind} '{min(lacking)}'")
    said.asked.ask(said.number("ADD"), said.cond())
    return _list("Adding Coordinator User(s)", users) + _list("To Account(s) and all sub-accounts", accounts)


def _add_with_associations(said: Sentence) -> str:
    if said.asked.version < Version.V23_11:
        raise ValueError(
            f"`add {said.kind}` requires slurmdbd 23.11 or newer; use the sacctmgr that matches your slurmdbd"
        )
    get = said.which.get
    where = wire.DbAddAssocCond(get("accounts"), said.limits, get("clusters"), get("partitions"), get("users"))
    if said.kind == "user":
        keys = [*get("wckeys", ()), said.record.default_wckey]
        where.wckey_list = [*dict.fromkeys(filter(None, keys))] or None
    number, request, title = {
        "account": (Dbd.DBD_ADD_ACCOUNTS_COND, wire.DbdAddAccounts, "Settings"),
        "user": (Dbd.DBD_ADD_USERS_COND, wire.DbdAddUsers, "Non Default Settings"),
    }[said.kind]
    answer = _if_any(lambda: said.asked.ask(number, request(where, said.record)))
    if answer is None:
        raise InVain(" Nothing new added.")
    return (answer.comment or "") + _list(title, settings.of_association(said.limits, said.asked))


def _add_by_name(said: Sentence) -> str:
    """QOS, clusters or federations: those of the names that are not there yet."""
    named = list(dict.fromkeys(said.which[said.thing.names]))
    if said.kind == "federation" and named[1:] and said.record.cluster_list:
        raise ValueError(errno_text(Errno.ESLURM_FED_CLUSTER_MULTIPLE_ASSIGNMENT))
    there = {each.name for each in said.asked.items(said.number("GET"), said.cond())}
    new = [name for name in named if name not in there]
    if said.kind == "qos":
        return _or_in_vain(_add_qos(new, said) if new else "", "new added.")
    passed_over = "".join(f" This {said.kind} {name} already exists.  Not adding.\n" for name in named if name in there)
    if not new:
        raise InVain(passed_over.rstrip())
    return passed_over + (_add_clusters if said.kind == "cluster" else _add_federations)(new, said)


def _add_qos(names: list[str], said: Sentence) -> str:
    records = [replace(said.record, name=name, description=said.record.description or name) for name in names]
    said.asked.ask(Dbd.DBD_ADD_QOS, wire.DbdQosList(records))
    return _list("Adding QOS(s)", names) + _list("Settings", settings.of_qos(records[-1], said.asked))


def _add_clusters(names: list[str], said: Sentence) -> str:
    records = [replace(said.record, name=name, root_assoc=said.limits) for name in names]
    said.asked.ask(Dbd.DBD_ADD_CLUSTERS, wire.DbdClusters(records))
    return _list("Adding Cluster(s)", (f"Name           = {name}" for name in names)) + _cluster_settings(said)


def _add_federations(names: list[str], said: Sentence) -> str:
    said.asked.ask(Dbd.DBD_ADD_FEDERATIONS, wire.DbdFederations([replace(said.record, name=name) for name in names]))
    members = (f"Cluster       = {each.name}" for each in said.record.cluster_list or ())
    return _list("Adding Federation(s)", names) + _list("Settings", members)


def _cluster_settings(said: Sentence) -> str:
    limits = settings.of_association(said.limits, said.asked)
    return _list("Setting", ["Default Limits:", *limits]) if limits else ""


def _modify(said: Sentence) -> str:
    done, number, ask = "", said.number("MODIFY"), said.asked.ask
    sets_its_own, sets_limits = said.record != said.thing.record(), said.limits != wire.DbAssocMembers()
    if not (sets_its_own or sets_limits):
        raise ValueError("specify what to change with `set KEY=VALUE`")
    if said.record.name and (sets_limits or said.record != wire.DbUser(name=said.record.name)):
        raise ValueError("NewName cannot be combined with other changes; use a separate command")
    if "," in (said.record.name or ""):
        raise ValueError("NewName must be one name, without a comma")
    if sets_its_own:
        request: Any = body_class(number)
        changed = _if_any(lambda: ask(number, request(said.cond(), said.record)))
        done += _lines(f"Modified {_PLURALS.get(said.kind, said.kind)}", changed)
        if done and said.kind == "user":
            _check_defaults(changed.items, said)
    if sets_limits:
        changed = _if_any(lambda: ask(Dbd.DBD_MODIFY_ASSOCS, wire.DbdModifyAssocs(said.places(), said.limits)))
        whose = "cluster defaults for" if said.kind == "cluster" else said.kind
        done += _lines(f"Modified {whose} associations", changed)
    return _cluster_settings(said) * (said.kind == "cluster") + _or_in_vain(done, "modified")


def _check_defaults(users: list[Any], said: Sentence) -> None:
    """slurmdbd calls a user modified whose new default is none of his."""
    clusters, account, key = said.which.get("clusters"), said.record.default_acct, said.record.default_wckey
    if account and (
        lacking := {*users} - _users_in(wire.DbAssocCond([account], clusters, user_list=users), said.asked)
    ):
        raise ValueError(f"user {min(lacking)} is not in account '{account}'")
    if key:
        keys = said.asked.items(Dbd.DBD_GET_WCKEYS, wire.DbWckeyCond(clusters, name_list=[key], user_list=users))
        if lacking := {*users} - {each.user for each in keys}:
            raise ValueError(f"user {min(lacking)} has no wckey '{key}'")


def _delete(said: Sentence) -> str:
    if said.kind == "account" and ROOT in said.which["accounts"]:
        raise ValueError("the root account can only be deleted by deleting its cluster")
    if said.kind in ("account", "user") and said.which.keys() - {said.thing.names}:
        return _delete_associations(said)
    gone = _if_any(lambda: said.asked.ask(said.number("REMOVE"), said.cond()))
    if said.kind == "coordinator":
        return _or_in_vain(_lines("Removed Coordinators (sub accounts not listed)", gone), "removed")
    return _or_in_vain(_lines("Deleting QOS(s)" if said.kind == "qos" else f"Deleting {said.kind}s", gone), "deleted")


def _delete_associations(said: Sentence) -> str:
    """A user who is taken out of his last account goes too."""
    users = _users_in(said.places(), said.asked) if said.kind == "user" else set()
    gone = _if_any(lambda: said.asked.ask(Dbd.DBD_REMOVE_ASSOCS, said.places()))
    done = _or_in_vain(_lines(f"Deleting {said.kind} associations", gone), "deleted")
    if users and (homeless := users - _users_in(wire.DbAssocCond(user_list=[*users]), said.asked)):
        done += _list("Deleting users (No Associations)...", (each for each in sorted(homeless) if _goes(each, said)))
    return done


def _goes(user: str, said: Sentence) -> bool:
    """He stays where a coordinator asks, and he is an operator or in accounts that PrivateData hides."""
    try:
        said.asked.ask(Dbd.DBD_REMOVE_USERS, wire.DbUserCond(0, wire.DbAssocCond(user_list=[user])))
    except TurnedDown as refusal:
        if refusal.number != Errno.ESLURM_ACCESS_DENIED:
            raise
        return False
    return True


def _users_in(places: wire.DbAssocCond, asked: Accounts) -> set[str]:
    return {each.user for each in asked.items(Dbd.DBD_GET_ASSOCS, places) if each.user}


def _if_any(ask: Callable[[], Any]) -> Any:
    """The answer; None where the keeper finds nothing to do."""
    try:
        return ask()
    except TurnedDown as refusal:
        is_plain = all(line.strip().startswith(_ALL_AS_IT_IS) for line in (refusal.text or "").strip().splitlines())
        if refusal.number == Errno.SLURM_NO_CHANGE_IN_DATA and is_plain:
            return None
        raise


def _or_in_vain(done: str, participle: str) -> str:
    if not done:
        raise InVain(f" Nothing {participle}")
    return done


def _lines(title: str, answer: object) -> str:
    """An older slurmdbd that finds nothing to change in a request may answer with no lines at all."""
    if not isinstance(answer, wire.DbdLines):
        return ""
    items = [each or "" for each in answer.items or ()]
    if answer.return_code:
        raise ValueError("\n  ".join([errno_text(answer.return_code), *items]))
    return _list(f"{title}...", items)


def _list(title: str, items: Iterable[str]) -> str:
    lines = "".join(f"  {each}\n" for each in items)
    return lines and f" {title}\n{lines}"
