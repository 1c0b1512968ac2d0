"""`flurm storage`: check and show the contents of a state directory, and repair its accounting history."""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import msgspec

from flurm.accounting.books import DIRECTORY
from flurm.cli.common import NotRunning, evaluate, read_config
from flurm.cli.daemons.daemon import DaemonError, User
from flurm.cli.main import config_option
from flurm.config import Config
from flurm.storage import check, dump
from flurm.storage.errors import StateDirHeld, StorageError
from flurm.storage.layout import check_holds_state
from flurm.storage.lock import StateDirLock

REPAIR_POLL_S = 0.2
REPAIR_FAULT_TIMEOUT_S = 45.0

directory_argument = click.argument("directory", required=False, type=click.Path(file_okay=False, path_type=Path))
running_option = click.option(
    "--running", is_flag=True, help="Read without the lock, beside a running controller, what can be read."
)


@click.group(name="storage")
def command() -> None:
    """Check, show and repair a state directory."""


@command.command("check")
@config_option
@running_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@directory_argument
def check_command(config_path: Path | None, running: bool, as_json: bool, directory: Path | None) -> None:
    """Check every file in DIRECTORY (default: the configured state_dir): log, snapshots, blobs, accounting history.

    Exit status 0 where nothing is damaged, 1 where something is. What a crash leaves half-written is told, and is no
    damage.
    """
    from flurm.accounting.check import check_history  # it imports SQLAlchemy, which is slow

    config = Config(state_dir=str(directory)) if directory else read_config(config_path)
    directory = Path(config.state_dir)
    with _held(directory, running):
        report = check.check(directory, running)
        with _as_owner(directory):
            check_history(report, config.accounting_url)
    if running:
        _add_reported_fault(report, config)
    if as_json:
        click.echo(json.dumps({**msgspec.to_builtins(report), "sound": report.is_sound}, indent=2))
    else:
        _show(report)
    if not report.is_sound:
        raise click.exceptions.Exit(1)


def _as_owner(directory: Path) -> contextlib.AbstractContextManager[None]:
    """SQLite may create files beside the database, and root must do that as the directory's owner."""
    try:
        return User(str(directory.stat().st_uid), "the state's owner").at_work()
    except DaemonError:  # a copy from another host, whose owner is no user here
        return contextlib.nullcontext()


def _add_reported_fault(report: check.Report, config: Config) -> None:
    """Add what only the running controller knows, such as a stalled write or an unreachable database server."""
    where = str(Path(config.state_dir, DIRECTORY))
    try:
        if fault := _call(config, "accounting.status()")["fault"]:
            problem = f"the controller cannot use the accounting history: {fault.rstrip('.')}"
            report.findings.append(check.Finding(check.Severity.DAMAGE, where, 0, problem))
    except click.ClickException as error:
        if not isinstance(error, NotRunning) or error.is_there:
            problem = f"the controller did not report the status of its history: {error.message}"
            report.findings.append(check.Finding(check.Severity.NOTE, where, 0, problem))


def _call(config: Config, source: str, timeout_s: float = 10.0) -> Any:
    answer = evaluate(config, source, timeout_s=timeout_s, json=True)
    if answer["error"]:
        raise click.ClickException(answer["error"])
    return answer.get("value")


@command.command("repair-history")
@config_option
def repair_history_command(config_path: Path | None) -> None:
    """Replace the running controller's accounting history with a copy of another controller's.

    The old store is kept beside the new one. Other controllers answer queries until the copy is complete.
    """
    config = read_config(config_path)
    _call(config, "accounting.repair_history()", timeout_s=60)
    progress_s = time.monotonic()
    while (status := _call(config, "accounting.status()"))["rebuilding"]:
        if not status["fault"]:
            progress_s = time.monotonic()
        elif time.monotonic() - progress_s > REPAIR_FAULT_TIMEOUT_S:
            raise click.ClickException(f"the repair is blocked, and the controller keeps retrying: {status['fault']}")
        time.sleep(REPAIR_POLL_S)
    click.echo("The accounting history has been rebuilt.")


@command.command("dump")
@config_option
@running_option
@click.option("--from", "first", type=click.IntRange(1), default=1, help="First entry.")
@click.option("--to", "last", type=click.IntRange(1), help="Last entry.")
@click.option("--last", "newest", type=click.IntRange(1), help="Only this many of the newest entries.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object a line, the snapshot first.")
@directory_argument
def dump_command(
    config_path: Path | None,
    running: bool,
    first: int,
    last: int | None,
    newest: int | None,
    as_json: bool,
    directory: Path | None,
) -> None:
    """Print the newest snapshot's summary and the entries of the log in DIRECTORY (default: the configured state_dir).

    An entry is a line: index, term, kind, and its command as JSON. Exit status 1 where the log is damaged; what is
    before the damage is printed.
    """
    directory = directory or Path(read_config(config_path).state_dir)
    with _held(directory, running):
        if newest is not None:
            first = max(first, dump.last_index(directory) - newest + 1)
        _print_snapshot(dump.snapshot_summary(directory), as_json)
        for entry in dump.entries(directory, first, last):
            shown = dump.described(entry)
            if as_json:
                click.echo(json.dumps(shown))
            else:
                what = {name: value for name, value in shown.items() if name not in ("index", "term", "kind")}
                text = json.dumps(what.get("command", what)) if what else ""
                click.echo(f"{entry.index:>8} {entry.term:>4} {entry.kind.name:<9} {text}".rstrip())


@contextlib.contextmanager
def _held(directory: Path, running: bool) -> Iterator[None]:
    """The directory to itself, unless it may be ``running``; what goes wrong becomes a message."""
    try:
        check_holds_state(directory)
        with contextlib.nullcontext() if running else StateDirLock(directory):
            yield
    except StateDirHeld as error:
        raise click.ClickException(f"{error}, or look beside it with --running") from error
    except StorageError as error:
        raise click.ClickException(str(error)) from error


def _print_snapshot(summary: dict[str, Any] | None, as_json: bool) -> None:
    if as_json:
        click.echo(json.dumps({"snapshot": summary}))
    elif summary is None:
        click.echo("no snapshot")
    else:
        click.echo("snapshot " + " ".join(f"{name}={json.dumps(value)}" for name, value in summary.items()))


def _show(report: check.Report) -> None:
    for finding in report.findings:
        where = f"{finding.file}: offset {finding.offset}" if finding.offset else finding.file
        click.echo(f"{finding.severity.value}: {where}: {finding.problem}. {finding.advice}".rstrip())
    for name, facts in report.facts.items():
        for each in facts if isinstance(facts, list) else [facts]:
            told = ", ".join(f"{key} {value}" for key, value in each.items() if value is not None)
            click.echo(f"{name.replace('_', ' '):<11} {told}")
    damage = sum(finding.severity is check.Severity.DAMAGE for finding in report.findings)
    beside = " (read beside a running controller)" if report.running else ""
    verdict = f"{damage} damaged" if damage else "nothing is damaged"
    click.echo(f"{report.directory}{beside}: {verdict}")
