"""`flurm storage`: check and show the contents of a state directory, and recover from damage to it."""

import contextlib
import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import msgspec

from flurm.accounting.store import DIRECTORY
from flurm.cli.admin.backup import REBUILD_ADVICE, other_running_controllers, restore_config_cache
from flurm.cli.common import NotRunningError, read_config, single_member_configuration
from flurm.cli.control import ask
from flurm.cli.daemons.daemon import DaemonError, DaemonUser, set_safe_umask
from flurm.cli.group import config_option
from flurm.config import Config
from flurm.storage import check, dump
from flurm.storage.accept_loss import accept_loss
from flurm.storage.errors import StateDirLockedError, StorageError
from flurm.storage.layout import check_holds_state
from flurm.storage.lock import StateDirLock
from protocol import admin_requests as admin

REPAIR_POLL_S = 0.2
REPAIR_FAULT_TIMEOUT_S = 45.0

directory_argument = click.argument("directory", required=False, type=click.Path(file_okay=False, path_type=Path))
running_option = click.option(
    "--running", is_flag=True, help="Read the state directory without locking it, while its controller is running."
)


@click.group(name="storage")
def command() -> None:
    """Check, inspect and repair a controller's state directory.

    \b
    Example:
      flurm storage check --running
    """


@command.command("check")
@config_option
@running_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@directory_argument
def check_command(config_path: Path | None, running: bool, as_json: bool, directory: Path | None) -> None:
    """Check a state directory for corruption.

    The check covers the Raft log, snapshots, job scripts and environments, and the accounting history. DIRECTORY
    defaults to the configured state_dir. The exit status is 1 if anything is damaged. An incomplete write left by a
    crash is reported but does not count as damage.

    \b
    Example:
      flurm storage check --running
    """
    from flurm.accounting.check import check_history  # SQLAlchemy is slow to import.

    config = Config(state_dir=str(directory)) if directory else read_config(config_path)
    directory = Path(config.state_dir)
    with _lock_state_dir(directory, running):
        report = check.check(directory, running)
        with _as_owner(directory):
            check_history(report, config.accounting_url)
    if running:
        _add_reported_fault(report, config)
    if as_json:
        click.echo(json.dumps({**msgspec.to_builtins(report), "sound": report.is_intact}, indent=2))
    else:
        _print_report(report)
    if not report.is_intact:
        raise click.exceptions.Exit(1)


def _as_owner(directory: Path) -> contextlib.AbstractContextManager[None]:
    """Return a context manager that runs its block as the directory's owner.

    SQLite may create files next to the database, and they must not belong to root.
    """
    try:
        return DaemonUser(str(directory.stat().st_uid), "state directory owner").impersonate()
    except DaemonError:  # The directory was copied from another host, and its owner does not exist here.
        return contextlib.nullcontext()


def _add_reported_fault(report: check.CheckReport, config: Config) -> None:
    """Add accounting problems known only to the running controller.

    Examples are a stalled write and an unreachable database.
    """
    location = str(Path(config.state_dir, DIRECTORY))
    try:
        if fault := ask(config, admin.GetAccountingStatus())["fault"]:
            problem = f"the controller cannot use the accounting history: {fault.rstrip('.')}"
            report.findings.append(check.Finding(check.Severity.DAMAGE, location, 0, problem))
    except click.ClickException as error:
        if not isinstance(error, NotRunningError) or error.is_listening:
            problem = f"the controller did not report the status of its accounting history: {error.message}"
            report.findings.append(check.Finding(check.Severity.NOTE, location, 0, problem))


@command.command("repair-history")
@config_option
def repair_history_command(config_path: Path | None) -> None:
    """Replace this controller's accounting history with a copy from another controller.

    The controller must be running. Its old database is kept next to the new one. Other controllers answer accounting
    queries until the copy is complete.

    \b
    Example:
      flurm storage repair-history
    """
    config = read_config(config_path)
    ask(config, admin.RepairHistory())
    progress_s = time.monotonic()
    while (status := ask(config, admin.GetAccountingStatus()))["rebuilding"]:
        if not status["fault"]:
            progress_s = time.monotonic()
        elif time.monotonic() - progress_s > REPAIR_FAULT_TIMEOUT_S:
            raise click.ClickException(f"the repair is blocked, and the controller keeps retrying: {status['fault']}")
        time.sleep(REPAIR_POLL_S)
    click.echo("The accounting history has been rebuilt.")


@command.command("accept-loss")
@config_option
def accept_loss_command(config_path: Path | None) -> None:
    """Continue with this controller's readable state, and give up the changes that were lost.

    Use this command when the Raft log is damaged and no other controller can supply the lost entries. Stop all
    controllers first. Up to a million job IDs are skipped, so that those of lost jobs are not used again. The previous
    files move to `replaced-TIME` in the state directory, and this controller becomes the cluster's only member.

    \b
    Example:
      flurm storage accept-loss
    """
    config = read_config(config_path)
    directory = Path(config.state_dir)
    if running := ", ".join(other_running_controllers(config)):
        raise click.ClickException(
            f"other controllers are running: {running}. If they have a leader, start this controller and it copies "
            "their state. Otherwise, stop them with `flurm stop` and repeat this command"
        )
    set_safe_umask()
    try:
        check_holds_state(directory)
        with _as_owner(directory):
            loss = accept_loss(directory, config.cluster_name, single_member_configuration(config))
        restore_config_cache(config)
    except StorageError as error:
        raise click.ClickException(str(error)) from error
    click.echo(f"Kept {loss.jobs} jobs and all changes up to Raft entry {loss.index}. Any later changes are lost.")
    click.echo(f"Job IDs continue at {loss.next_job_id}. The previous files are in {loss.archive}.")
    if len(config.members()) == 1:
        click.echo("Start the controller with `flurm start`.")
    elif config.host_role:
        click.echo("Run `flurm start` here. On each other controller, run `flurm leave --force` and join it again.")
    else:
        click.echo(REBUILD_ADVICE)


@command.command("dump")
@config_option
@running_option
@click.option("--from", "first", type=click.IntRange(1), default=1, help="Index of the first Raft log entry to print.")
@click.option("--to", "last", type=click.IntRange(1), help="Index of the last Raft log entry to print.")
@click.option("--last", "newest", type=click.IntRange(1), help="Print only this many of the newest entries.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line, starting with the snapshot.")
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
    """Print the Raft log and a summary of the newest snapshot.

    Each line shows an entry's index, term, kind and command. DIRECTORY defaults to the configured state_dir. If the log
    is damaged, the command prints the entries before the damage and exits with status 1.

    \b
    Example:
      flurm storage dump --running --last 20
    """
    directory = directory or Path(read_config(config_path).state_dir)
    with _lock_state_dir(directory, running):
        if newest is not None:
            first = max(first, dump.last_index(directory) - newest + 1)
        _print_snapshot(dump.snapshot_summary(directory), as_json)
        for entry in dump.entries(directory, first, last):
            fields = dump.describe_entry(entry)
            if as_json:
                click.echo(json.dumps(fields))
            else:
                payload = {name: value for name, value in fields.items() if name not in ("index", "term", "kind")}
                text = json.dumps(payload.get("command", payload)) if payload else ""
                click.echo(f"{entry.index:>8} {entry.term:>4} {entry.kind.name:<9} {text}".rstrip())


@contextlib.contextmanager
def _lock_state_dir(directory: Path, running: bool) -> Iterator[None]:
    """Lock the state directory unless `running` is set, converting storage errors to click errors."""
    try:
        check_holds_state(directory)
        with contextlib.nullcontext() if running else StateDirLock(directory):
            yield
    except StateDirLockedError as error:
        raise click.ClickException(f"{error}, or use --running to read the directory without locking it") from error
    except StorageError as error:
        raise click.ClickException(str(error)) from error


def _print_snapshot(summary: dict[str, Any] | None, as_json: bool) -> None:
    """Print a Raft snapshot's summary on one line; None means that there is no snapshot."""
    if as_json:
        click.echo(json.dumps({"snapshot": summary}))
    elif summary is None:
        click.echo("no snapshot")
    else:
        click.echo("snapshot " + " ".join(f"{name}={json.dumps(value)}" for name, value in summary.items()))


def _print_report(report: check.CheckReport) -> None:
    """Print the findings, details and number of damaged items for `flurm storage check`."""
    for finding in report.findings:
        location = f"{finding.file}: offset {finding.offset}" if finding.offset else finding.file
        click.echo(f"{finding.severity.value}: {location}: {finding.problem}. {finding.advice}".rstrip())
    for name, facts in report.facts.items():
        for fact in facts if isinstance(facts, list) else [facts]:
            details = ", ".join(f"{key} {value}" for key, value in fact.items() if value is not None)
            click.echo(f"{name.replace('_', ' '):<11} {details}")
    damage = sum(finding.severity is check.Severity.DAMAGE for finding in report.findings)
    lock_note = " (read without locking)" if report.running else ""
    summary = f"damaged items: {damage}" if damage else "nothing is damaged"
    click.echo(f"{report.directory}{lock_note}: {summary}")
