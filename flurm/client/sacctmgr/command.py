"""sacctmgr: accounts, users, coordinators, QOS, clusters and federations are listed, added, modified and deleted; a
cluster's tree of accounts goes to a file and back."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from pathlib import Path

from flurm.client import prompt
from flurm.client.accounting import table
from flurm.client.accounting.asking import Accounts, accounts, moment, unquoted
from flurm.client.connection import Controller
from flurm.client.errors import CommandError
from flurm.client.options import DOCUMENTS, flag, parse
from flurm.client.sacctmgr import books, configuration, listing, resources, runaways, statistics, usage
from flurm.client.sacctmgr.changes import InVain, change
from flurm.client.sacctmgr.dump import dump
from flurm.client.sacctmgr.load import load
from flurm.client.sacctmgr.sentence import THINGS, Sentence
from flurm.config.accounting import accounting_of
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd

__all__ = ["OPTIONS", "VOCABULARY", "run"]

OPTIONS = (
    *table.LAYOUTS, flag("immediate", "i"), flag("associations", "s"), flag("quiet", "Q"), flag("readonly", "r"),
    flag("oneliner", "o"), flag("verbose", "v"), *DOCUMENTS,
)  # fmt: skip
Options = dict[str, str | None]
_KINDS = (*THINGS, *books.BOOKS, "configuration", "resource", "runawayjobs", "stats")
_ENTITIES = {name: name for name in _KINDS} | {"txn": "transaction"}
_ENTITIES |= dict.fromkeys(("lostjobs", "orphanjobs"), "runawayjobs")
_IN_DOCUMENTS = ("account", "association", "cluster", "qos", "stats", "tres", "user", "wckey")
_VERBS = {
    "list": "list", "show": "list", "add": "add", "create": "add", "modify": "modify", "update": "modify",
    "delete": "delete", "remove": "delete", "ping": "ping", "dump": "dump", "load": "load", "rollup": "rollup",
    "archive": "archive", "reconfigure": "reconfigure", "clear": "clear", "shutdown": "shutdown",
}  # fmt: skip
VOCABULARY = {"Commands": _VERBS, "Entities": sorted(_KINDS)}


def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """Carry out one command; a change is shown, and made final once that is wanted."""
    given, words = parse("sacctmgr", OPTIONS, argv)
    if not words:
        return prompt.serve("sacctmgr", OPTIONS, argv, lambda line: run(line, controller))
    options = table.options_of(given)
    try:
        verb = _verb(words[0])
        kind = table.named("".join(words[1:2]), _ENTITIES, "entity") if verb == "list" else ""
    except ValueError as error:
        raise CommandError(f"sacctmgr: error: {error}") from error
    if "readonly" in options and verb not in ("list", "ping", "dump"):
        raise CommandError("Can't run this command in readonly mode.")
    if options.keys() & {"json", "yaml"} and (verb != "list" or kind not in _IN_DOCUMENTS):
        raise CommandError(f"sacctmgr: error: --json and --yaml are supported only for list {', '.join(_IN_DOCUMENTS)}")
    if kind == "configuration":
        configuration.show(controller())
        return 0
    with accounts("sacctmgr", controller()) as asked:
        match verb:
            case "ping":
                print(f"accounting of {asked.cluster} is UP")
            case "list" if kind == "runawayjobs":
                _end_runaways(words[2:], options, asked, controller())
            case "list" if kind == "resource":
                resources.show(words[2:], asked, options)
            case "list" if kind == "stats":
                return _show_statistics(words[2:], options, asked, controller())
            case "list":
                return _list(kind, words[2:], options, asked, controller())
            case "dump":
                dump(words[1:], asked, controller().config.slurm_user)
            case "reconfigure":
                asked.ask(Dbd.DBD_RECONFIG, None)
            case "clear":
                asked.ask(table.named(" ".join(words[1:]), {"stats": Dbd.DBD_CLEAR_STATS}, "entity"), None)
            case "shutdown":
                _shut_down(words, asked)
            case "rollup":
                _roll_up(words[1:], options, asked)
            case "archive":
                _load_archives(words[1:], options, asked)
            case _:
                return _change(verb, words[1:], options, asked, controller())
    return 0


def _verb(word: str) -> str:
    """Nothing is deleted by a word so short that it may mean something else. Raises ValueError."""
    verb, meant = table.named(word, _VERBS, "command"), [each for each in _VERBS if each.startswith(word.lower())]
    if verb == "delete" and meant[1:]:
        raise ValueError(f'"{word}" is ambiguous: it may be {" or ".join(meant)}')
    return verb


def _change(verb: str, words: list[str], options: Options, asked: Accounts, controller: Controller) -> int:
    try:
        if verb == "modify" and usage.is_meant(words):
            return _wipe(usage.wipes(words, asked), options, controller)
        done = load(words, asked) if verb == "load" else change(verb, words, asked)
    except InVain as nothing:
        print(nothing)
        return 1
    if "quiet" not in options:
        print(done.rstrip() or " Nothing to change")
    if done and _is_confirmed(options):
        _commit(asked)
    return 0


def _list(kind: str, words: list[str], options: Options, asked: Accounts, controller: Controller) -> int:
    as_document = bool(options.keys() & {"json", "yaml"})
    if book := books.BOOKS.get(kind):
        if not as_document:
            books.show(book, words, asked, options)
            return 0
        question, records = book.request, books.found(book, words, asked)
    else:
        said = Sentence("list", [kind, *words], asked)
        if not as_document:
            listing.show(said, options, with_wckey=kind == "user" and accounting_of(controller.config).tracks_wckeys)
            return 0
        question, records = said.number("GET"), listing.found(said, options)
    from flurm.client.documents import Printer

    return Printer("sacctmgr", options, controller).listed(question, records)


def _show_statistics(words: list[str], options: Options, asked: Accounts, controller: Controller) -> int:
    stats = asked.ask(Dbd.DBD_GET_STATS, None)
    if options.keys() & {"json", "yaml"}:
        from flurm.client.documents import Printer

        return Printer("sacctmgr", options, controller).statistics(stats)
    print(*statistics.lines(stats, words), sep="\n")
    return 0


def _shut_down(words: list[str], asked: Accounts) -> None:
    if [word.lower() for word in words] != ["shutdown"]:
        raise ValueError("to stop the accounting daemon, type `shutdown` in full and without arguments")
    asked.ask(Dbd.DBD_SHUTDOWN, None)


def _wipe(wipes: list[usage.Wipe], options: Options, controller: Controller) -> int:
    if "quiet" not in options:
        print(" Resetting the usage of...", *(name for each in wipes for name in each.names), sep="\n  ")
    for each in wipes if _is_confirmed(options) else ():
        each.send(controller)
    return 0


def _end_runaways(words: list[str], options: Options, asked: Accounts, controller: Controller) -> None:
    found = runaways.show(words, asked, controller, options)
    if found and "readonly" not in options and _is_confirmed(options):
        runaways.end(found, asked)
        _commit(asked)


def _roll_up(words: list[str], options: Options, asked: Accounts) -> None:
    """`rollup [START [END]]`: the sums that sreport reads are made anew of the jobs that the history still has."""
    start_s, end_s = (moment(each) for each in [*words, "", ""][:2])
    if words[2:] or not all(words) or 0 < end_s <= start_s:
        raise ValueError("rollup requires a start time, optionally followed by a later end time")
    if _is_confirmed(options):
        asked.ask(Dbd.DBD_ROLL_USAGE, wire.DbdRollUsage(start=start_s, end=end_s))
        _commit(asked)


def _load_archives(words: list[str], options: Options, asked: Accounts) -> None:
    """`archive load [file=]FILE...`; the keeper reads them, on his own host."""
    names = [unquoted(re.sub("(?i)^file=", "", word)) for word in words[1:]]
    if not (names and all(names) and words[0].lower() == "load"):
        raise ValueError(
            "only `archive load FILE...` is supported; to write archives, set accounting_purge in flurm.toml"
        )
    for name in names if _is_confirmed(options) else ():
        asked.ask(Dbd.DBD_ARCHIVE_LOAD, wire.DbArchive(archive_file=str(Path(name).absolute())))
        _commit(asked)


def _commit(asked: Accounts) -> None:
    asked.ask(Dbd.DBD_FINI, wire.DbdFini(commit=1))


def _is_confirmed(options: Options) -> bool:
    """Raises ValueError where the answer is none: in a script it is the next command, which would be lost unseen."""
    if "immediate" in options:
        return True
    print("Commit these changes? (N/y): ", end="", flush=True)
    if (answer := sys.stdin.readline().strip().lower()) in ("y", "yes"):
        return True
    print(" Changes Discarded")
    if answer not in ("", "n", "no"):
        raise ValueError(
            f"expected y or n at the confirmation prompt, found '{answer}'; use -i to commit without confirmation"
        )
    return False
