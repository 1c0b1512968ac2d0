"""The sacctmgr command: lists, adds, modifies and deletes accounting entities.

It covers accounts, users, coordinators, QOS, clusters and federations, and dumps and loads a cluster's account tree.
"""

import re
import sys
from collections.abc import Callable
from pathlib import Path

from flurm.client import caller, prompt
from flurm.client.accounting import table
from flurm.client.accounting.connection import AccountingClient, open_accounting, parse_past_time, strip_quotes
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError
from flurm.client.options import JSON_YAML_OPTIONS, flag, parse
from flurm.client.sacctmgr import configuration, list_readonly, listing, raw_usage, resources, runaways, statistics
from flurm.client.sacctmgr.changes import NothingChangedError, request_change
from flurm.client.sacctmgr.dump import dump
from flurm.client.sacctmgr.load import load
from flurm.client.sacctmgr.parser import ENTITY_SPECS, ParsedCommand
from flurm.config.accounting import build_accounting_settings
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd

OPTIONS = (
    *table.LAYOUT_OPTIONS, flag("immediate", "i"), flag("associations", "s"), flag("quiet", "Q"), flag("readonly", "r"),
    flag("oneliner", "o"), flag("verbose", "v"), *JSON_YAML_OPTIONS,
)  # fmt: skip
Options = dict[str, str | None]
_KINDS = (*ENTITY_SPECS, *list_readonly.LIST_SPECS, "configuration", "resource", "runawayjobs", "stats")
_ENTITIES = {name: name for name in _KINDS} | {"txn": "transaction"}
_ENTITIES |= dict.fromkeys(("lostjobs", "orphanjobs"), "runawayjobs")
_JSON_ENTITIES = ("account", "association", "cluster", "qos", "stats", "tres", "user", "wckey")
_VERBS = {
    "list": "list", "show": "list", "add": "add", "create": "add", "modify": "modify", "update": "modify",
    "delete": "delete", "remove": "delete", "ping": "ping", "dump": "dump", "load": "load", "rollup": "rollup",
    "archive": "archive", "reconfigure": "reconfigure", "clear": "clear", "shutdown": "shutdown",
}  # fmt: skip
VOCABULARY = {"Commands": _VERBS, "Entities": sorted(_KINDS)}


def run(argv: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run one sacctmgr command and return its exit status. Changes are shown and committed after confirmation."""
    parsed, args = parse("sacctmgr", OPTIONS, argv)
    if not args:
        return prompt.run_interactive("sacctmgr", OPTIONS, argv, lambda line: run(line, controller))
    options = table.collect_options(parsed)
    try:
        verb = _parse_verb(args[0])
        kind = table.match_keyword("".join(args[1:2]), _ENTITIES, "entity") if verb == "list" else ""
    except ValueError as error:
        raise CommandError(f"sacctmgr: error: {error}") from error
    _check_options(options, verb, kind)
    if "immediate" not in options and (verb not in ("list", "ping") or kind == "runawayjobs"):
        caller.require_own_process()  # It asks for confirmation.
    if kind == "configuration":
        configuration.show(controller())
        return 0
    with open_accounting("sacctmgr", controller()) as client:
        match verb:
            case "ping":
                print(f"accounting of {client.cluster} is UP")
            case "list" if kind == "runawayjobs":
                _end_runaways(args[2:], options, client, controller())
            case "list" if kind == "resource":
                resources.show(args[2:], client, options)
            case "list" if kind == "stats":
                return _show_statistics(args[2:], options, client, controller())
            case "list":
                return _run_list(kind, args[2:], options, client, controller())
            case "dump":
                dump(args[1:], client, controller().config.slurm_user)
            case "reconfigure":
                client.call(Dbd.DBD_RECONFIG, None)
            case "clear":
                client.call(table.match_keyword(" ".join(args[1:]), {"stats": Dbd.DBD_CLEAR_STATS}, "entity"), None)
            case "shutdown":
                _shut_down(args, client)
            case "rollup":
                _roll_up(args[1:], options, client)
            case "archive":
                _load_archives(args[1:], options, client)
            case _:
                return _run_change(verb, args[1:], options, client, controller())
    return 0


def _check_options(options: dict[str, str | None], verb: str, kind: str) -> None:
    """Raise CommandError if --readonly, --json or --yaml cannot be used with this verb and entity kind."""
    if "readonly" in options and verb not in ("list", "ping", "dump"):
        raise CommandError("Can't run this command in readonly mode.")
    if options.keys() & {"json", "yaml"} and (verb != "list" or kind not in _JSON_ENTITIES):
        raise CommandError(
            f"sacctmgr: error: --json and --yaml are supported only for list {', '.join(_JSON_ENTITIES)}"
        )


def _parse_verb(arg: str) -> str:
    """Resolve an abbreviation or synonym of a sacctmgr subcommand, such as `sho` to `list`.

    Raises ValueError if it is unknown, or ambiguous and would delete.
    """
    verb, candidates = (
        table.match_keyword(arg, _VERBS, "command"),
        [name for name in _VERBS if name.startswith(arg.lower())],
    )
    if verb == "delete" and candidates[1:]:
        raise ValueError(f'"{arg}" is ambiguous: it may be {" or ".join(candidates)}')
    return verb


def _run_change(
    verb: str, args: list[str], options: Options, client: AccountingClient, controller: ControllerClient
) -> int:
    """Run add, modify, delete or load, commit it if confirmed, and return the exit status."""
    try:
        if verb == "modify" and raw_usage.sets_raw_usage(args):
            return _reset_usage(raw_usage.plan_resets(args, client), options, controller)
        output = load(args, client) if verb == "load" else request_change(verb, args, client)
    except NothingChangedError as error:
        print(error)
        return 1
    if "quiet" not in options:
        print(output.rstrip() or " Nothing to change")
    if output and _confirm_commit(options):
        _commit(client)
    return 0


def _run_list(
    kind: str, args: list[str], options: Options, client: AccountingClient, controller: ControllerClient
) -> int:
    """Print the matching entities as a table, JSON or YAML, and return the exit status."""
    as_document = bool(options.keys() & {"json", "yaml"})
    if spec := list_readonly.LIST_SPECS.get(kind):
        if not as_document:
            list_readonly.show(spec, args, client, options)
            return 0
        message_type, records = spec.message_type, list_readonly.fetch_records(spec, args, client)
    else:
        command = ParsedCommand("list", [kind, *args], client)
        if not as_document:
            listing.show(
                command,
                options,
                with_wckey=kind == "user" and build_accounting_settings(controller.config).tracks_wckeys,
            )
            return 0
        message_type, records = command.message_type("GET"), listing.fetch_records(command, options)
    from flurm.client.structured_output import StructuredPrinter

    return StructuredPrinter("sacctmgr", options, controller).print_accounting_records(message_type, records)


def _show_statistics(args: list[str], options: Options, client: AccountingClient, controller: ControllerClient) -> int:
    """Run `sacctmgr show stats`, printing text, JSON or YAML, and return the exit status."""
    stats = client.call(Dbd.DBD_GET_STATS, None)
    if options.keys() & {"json", "yaml"}:
        from flurm.client.structured_output import StructuredPrinter

        return StructuredPrinter("sacctmgr", options, controller).print_accounting_stats(stats)
    print(*statistics.format_statistics(stats, args), sep="\n")
    return 0


def _shut_down(args: list[str], client: AccountingClient) -> None:
    """Stop the accounting daemon. Raises ValueError unless `args` is just `shutdown`, in full."""
    if [arg.lower() for arg in args] != ["shutdown"]:
        raise ValueError("to stop the accounting daemon, type `shutdown` in full and without arguments")
    client.call(Dbd.DBD_SHUTDOWN, None)


def _reset_usage(resets: list[raw_usage.UsageReset], options: Options, controller: ControllerClient) -> int:
    """List the planned RawUsage resets and send them to the controllers if the user confirms."""
    if "quiet" not in options:
        print(" Resetting the usage of...", *(name for reset in resets for name in reset.names), sep="\n  ")
    for reset in resets if _confirm_commit(options) else ():
        reset.send(controller)
    return 0


def _end_runaways(args: list[str], options: Options, client: AccountingClient, controller: ControllerClient) -> None:
    """List the runaway jobs and end them if confirmed."""
    jobs = runaways.show(args, client, controller, options)
    if jobs and "readonly" not in options and _confirm_commit(options):
        runaways.fix(jobs, client)
        _commit(client)


def _roll_up(args: list[str], options: Options, client: AccountingClient) -> None:
    """Run `rollup [START [END]]`, which recomputes sreport's usage from the jobs still in the history."""
    start_s, end_s = (parse_past_time(arg) for arg in [*args, "", ""][:2])
    if args[2:] or not all(args) or 0 < end_s <= start_s:
        raise ValueError("rollup requires a start time, optionally followed by a later end time")
    if _confirm_commit(options):
        client.call(Dbd.DBD_ROLL_USAGE, wire.DbdRollUsage(start=start_s, end=end_s))
        _commit(client)


def _load_archives(args: list[str], options: Options, client: AccountingClient) -> None:
    """Run `archive load [file=]FILE...`. The server reads the files on its own host."""
    names = [strip_quotes(re.sub("(?i)^file=", "", arg)) for arg in args[1:]]
    if not (names and all(names) and args[0].lower() == "load"):
        raise ValueError(
            "only `archive load FILE...` is supported; to write archives, set accounting_purge in flurm.toml"
        )
    for name in names if _confirm_commit(options) else ():
        client.call(Dbd.DBD_ARCHIVE_LOAD, wire.DbArchive(archive_file=str(Path(name).absolute())))
        _commit(client)


def _commit(client: AccountingClient) -> None:
    """Commit the changes sent so far on this connection to the accounting server."""
    client.call(Dbd.DBD_FINI, wire.DbdFini(commit=1))


def _confirm_commit(options: Options) -> bool:
    """Ask whether to commit, unless --immediate is set, and return the choice.

    Raises ValueError for input other than yes or no. In a script that is the next command, which would be silently
    lost.
    """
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
