"""sacctmgr: accounts, users, coordinators, QOS, clusters and federations are listed, added, modified and deleted; a
cluster's tree of accounts goes to a file and back."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from flurm.client.accounting import table
from flurm.client.accounting.asking import Accounts, accounts
from flurm.client.connection import Controller
from flurm.client.errors import CommandError
from flurm.client.options import DOCUMENTS, flag, parse
from flurm.client.sacctmgr import books, configuration, jobs, listing
from flurm.client.sacctmgr.dump import dump
from flurm.client.sacctmgr.load import load
from flurm.client.sacctmgr.sentence import THINGS, Sentence
from flurm.core.records.registry import ROOT
from protocol import messages as wire
from protocol.codec import body_class
from protocol.constants import DbdMessageType as Dbd
from protocol.errno import Errno, errno_text

__all__ = ["OPTIONS", "run"]

OPTIONS = (
    *table.LAYOUTS, flag("immediate", "i"), flag("associations", "s"), flag("quiet", "Q"), flag("readonly", "r"),
    flag("oneliner", "o"), flag("verbose", "v"), *DOCUMENTS,
)  # fmt: skip
_ENTITIES = {name: name for name in (*THINGS, *books.BOOKS, "configuration")} | {"txn": "transaction"}
_IN_DOCUMENTS = ("account", "association", "cluster", "qos", "tres", "user", "wckey")
_VERBS = {
    "list": "list", "show": "list", "add": "add", "create": "add", "modify": "modify", "update": "modify",
    "delete": "delete", "remove": "delete", "ping": "ping", "dump": "dump", "load": "load",
}  # fmt: skip


def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """Carry out one command; a change is shown, and made final once that is wanted."""
    given, words = parse("sacctmgr", OPTIONS, argv)
    options = table.options_of(given)
    try:
        verb = table.named("".join(words[:1]), _VERBS, "command")
        kind = table.named("".join(words[1:2]), _ENTITIES, "entity") if verb == "list" else ""
    except ValueError as error:
        raise CommandError(f"sacctmgr: error: {error}") from error
    if "readonly" in options and verb not in ("list", "ping", "dump"):
        raise CommandError("Can't run this command in readonly mode.")
    if options.keys() & {"json", "yaml"} and (verb != "list" or kind not in _IN_DOCUMENTS):
        raise CommandError(f"sacctmgr: error: --json and --yaml are for list {', '.join(_IN_DOCUMENTS)}")
    if kind == "configuration":
        configuration.show(controller())
        return 0
    with accounts("sacctmgr", controller()) as asked:
        if verb == "ping":
            print(f"accounting of {asked.cluster} is UP")
            return 0
        if verb == "list":
            return _list(kind, words[2:], options, asked, controller())
        if verb == "dump":
            dump(words[1:], asked, controller().config.slurm_user)
            return 0
        done = load(words[1:], asked) if verb == "load" else _change(verb, words[1:], asked)
        if "quiet" not in options:
            print(done.rstrip() or " Nothing to change")
        if not done:
            return 0
        if "immediate" in options or _is_confirmed():
            asked.ask(Dbd.DBD_FINI, wire.DbdFini(commit=1))
        else:
            print(" Changes Discarded")
    return 0


def _list(kind: str, words: list[str], options: dict[str, str | None], asked: Accounts, controller: Controller) -> int:
    as_document = bool(options.keys() & {"json", "yaml"})
    if book := books.BOOKS.get(kind):
        if not as_document:
            books.show(book, words, asked, options)
            return 0
        question, records = book.request, books.found(book, words, asked)
    else:
        said = Sentence("list", [kind, *words], asked)
        if not as_document:
            listing.show(said, options)
            return 0
        question, records = said.number("GET"), listing.found(said, options)
    from flurm.client.documents import Printer

    return Printer("sacctmgr", options, controller).listed(question, records)


def _change(verb: str, words: list[str], asked: Accounts) -> str:
    if verb == "modify" and "".join(words[:1]).lower() in ("job", "jobs"):
        return _lines("Modified job", jobs.modify(words[1:], asked))
    said = Sentence(verb, words, asked)
    if said.kind == "association" or said.thing.names not in said.which:
        raise ValueError(f"name the accounts, users, QOS, clusters or federations to {verb}")
    if not (done := {"add": _add, "modify": _modify, "delete": _delete}[verb](said)):
        raise ValueError(f"nothing to {verb}")
    return done


def _is_confirmed() -> bool:
    print("Commit these changes? (N/y): ", end="", flush=True)
    return sys.stdin.readline().strip().lower() in ("y", "yes")


def _add(said: Sentence) -> str:
    get, ask, names = said.which.get, said.asked.ask, said.which[said.thing.names]
    if said.kind == "user" and said.record.default_acct:
        said.which.setdefault("accounts", [said.record.default_acct])
    if said.kind in ("user", "coordinator") and not get("accounts"):
        raise ValueError("say to which account: account=NAME")
    where = wire.DbAddAssocCond(get("accounts"), said.limits, get("clusters"), get("partitions"), get("users"))
    match said.kind:
        case "account":
            return ask(Dbd.DBD_ADD_ACCOUNTS_COND, wire.DbdAddAccounts(where, said.record)).comment
        case "user":
            return ask(Dbd.DBD_ADD_USERS_COND, wire.DbdAddUsers(where, said.record)).comment
        case "coordinator":
            ask(said.number("ADD"), said.cond())
        case _ if there := said.asked.items(said.number("GET"), said.cond()):
            raise ValueError(f"there is a {said.kind} '{there[0].name}' already")
        case "qos":
            records = [replace(said.record, name=n, description=said.record.description or n) for n in names]
            ask(Dbd.DBD_ADD_QOS, wire.DbdQosList(records))
        case "federation":
            if names[1:] and said.record.cluster_list:
                raise ValueError(errno_text(Errno.ESLURM_FED_CLUSTER_MULTIPLE_ASSIGNMENT))
            ask(Dbd.DBD_ADD_FEDERATIONS, wire.DbdFederations([replace(said.record, name=n) for n in names]))
        case _:
            records = [replace(said.record, name=n, root_assoc=said.limits) for n in names]
            ask(Dbd.DBD_ADD_CLUSTERS, wire.DbdClusters(records))
    return _lines(f"Adding {said.kind}", wire.DbdLines(names))


def _modify(said: Sentence) -> str:
    done, number = "", said.number("MODIFY")
    if said.record != said.thing.record():
        request: Any = body_class(number)
        done += _lines(f"Modified {said.kind}", said.asked.ask(number, request(said.cond(), said.record)))
    if said.limits != wire.DbAssocMembers():
        changed = said.asked.ask(Dbd.DBD_MODIFY_ASSOCS, wire.DbdModifyAssocs(said.places(), said.limits))
        done += _lines("Modified associations", changed)
    return done


def _delete(said: Sentence) -> str:
    if said.kind == "account" and ROOT in said.which["accounts"]:
        raise ValueError("the account root goes only with its cluster")
    if said.kind in ("account", "user") and said.which.keys() - {said.thing.names}:
        return _lines("Deleting associations", said.asked.ask(Dbd.DBD_REMOVE_ASSOCS, said.places()))
    return _lines(f"Deleting {said.kind}", said.asked.ask(said.number("REMOVE"), said.cond()))


def _lines(title: str, answer: wire.DbdLines) -> str:
    lines = "".join(f"  {each}\n" for each in answer.items or ())
    if answer.return_code:
        raise ValueError(f"{errno_text(answer.return_code)}\n{lines}")
    return lines and f" {title}...\n{lines}"
