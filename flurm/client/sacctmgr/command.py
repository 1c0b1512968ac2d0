"""sacctmgr: accounts, users, coordinators, QOS, clusters and federations are listed, added, modified and deleted; a
cluster's tree of accounts goes to a file and back."""

from __future__ import annotations

import sys
from collections.abc import Callable

from flurm.client.accounting import table
from flurm.client.accounting.asking import Accounts, accounts
from flurm.client.connection import Controller
from flurm.client.errors import CommandError
from flurm.client.options import DOCUMENTS, flag, parse
from flurm.client.sacctmgr import books, configuration, listing, usage
from flurm.client.sacctmgr.changes import InVain, change
from flurm.client.sacctmgr.dump import dump
from flurm.client.sacctmgr.load import load
from flurm.client.sacctmgr.sentence import THINGS, Sentence
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd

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
        try:
            if verb == "modify" and usage.is_meant(words):
                return _wipe(usage.wipes(words[1:], asked), options, controller())
            done = load(words[1:], asked) if verb == "load" else change(verb, words[1:], asked)
        except InVain as nothing:
            print(nothing)
            return 1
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


def _wipe(wipes: list[usage.Wipe], options: dict[str, str | None], controller: Controller) -> int:
    if "quiet" not in options:
        print(" Resetting the usage of...", *(name for each in wipes for name in each.names), sep="\n  ")
    if "immediate" in options or _is_confirmed():
        for each in wipes:
            each.send(controller)
    else:
        print(" Changes Discarded")
    return 0


def _is_confirmed() -> bool:
    print("Commit these changes? (N/y): ", end="", flush=True)
    return sys.stdin.readline().strip().lower() in ("y", "yes")
