"""`flurm config`: show and change the configuration of the whole cluster."""

import difflib
import json
import os
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, BinaryIO

import click

from flurm.cli.common import ControlPermissionError, NotRunningError, format_table, preview_option, read_config
from flurm.cli.control import ask
from flurm.cli.group import config_option
from flurm.config import Config, ConfigError
from flurm.config.machine import detect_machine
from flurm.config.managed.cache import CACHE_FILE, read_cache
from flurm.config.managed.rules import MAX_TEXT_BYTES, check_cluster_text, describe_exposed_secrets, describe_unmanaged
from protocol import admin_requests as admin

_dry_run_option = click.option("--dry-run", is_flag=True, help="Validate and show the change without making it.")
_force_option = click.option("--force", is_flag=True, help="Make the change even if it ends or strands jobs.")


@click.group(name="config")
def command() -> None:
    """Show and change the configuration of the whole cluster.

    A change is validated, stored as a new revision and sent to every host. Make changes on any controller, as root or
    as the controller's user. These commands do not apply to a cluster with a slurm.conf, or with a flurm.toml that
    lists its other hosts.

    \b
    Example:
      flurm config set default_time_limit=8:00:00
    """


@command.command("show")
@config_option
@click.argument("revision", type=click.IntRange(0), required=False)
def show(config_path: Path | None, revision: int | None) -> None:
    """Print the configuration, or an earlier revision.

    Without access to a controller on this host, the command prints the host's cached copy.

    \b
    Example:
      flurm config show
    """
    config = _read_managed_config(config_path)
    try:
        text = _ask(config, admin.GetConfig(revision))["text"]
    except NotRunningError, ControlPermissionError:
        if revision is not None or not os.access(Path(config.state_dir, CACHE_FILE), os.R_OK):
            raise
        cached = read_cache(config.state_dir)
        click.echo(f"This is the host's cached copy of revision {cached.revision}.", err=True)
        text = cached.text
    click.echo(text, nl=False)
    for warning in describe_exposed_secrets(text) if revision is None else ():
        click.echo(f"Warning: {warning}", err=True)


@command.command("set")
@config_option
@_dry_run_option
@preview_option
@_force_option
@click.argument("assignments", metavar="KEY=VALUE...", nargs=-1, required=True)
def set_keys(config_path: Path | None, assignments: tuple[str, ...], **options: Any) -> None:
    """Set one or more keys in a single change.

    KEY is a key of flurm.toml, slurm.conf or cgroup.conf, or has the form partitions.NAME.KEY or nodes.NAME.KEY.

    \b
    Examples:
      flurm config set HealthCheckProgram=/usr/sbin/nhc HealthCheckInterval=300
      flurm config set partitions.short.max_time=30
      flurm config set default_time_limit=8:00:00 --preview 30d
      flurm config set topology_yaml="$(cat topology.yaml)"
    """
    from flurm.config.managed.editing import set_key

    if len(assignments) == 2 and "=" not in assignments[0]:
        assignments = ("=".join(assignments),)
    for assignment in assignments:
        if assignment.find("=") < 1:
            raise click.UsageError(f"expected KEY=VALUE, found {assignment!r}")
    _change_keys(config_path, "set", assignments, lambda text, item: set_key(text, *item.split("=", 1)), options)


@command.command("unset")
@config_option
@_dry_run_option
@preview_option
@_force_option
@click.argument("keys", metavar="KEY...", nargs=-1, required=True)
def unset_keys(config_path: Path | None, keys: tuple[str, ...], **options: Any) -> None:
    """Remove keys, nodes or partitions.

    \b
    Example:
      flurm config unset HealthCheckProgram partitions.short
    """
    from flurm.config.managed.editing import unset_key

    _change_keys(config_path, "unset", keys, unset_key, options)


@command.command("edit")
@config_option
@_dry_run_option
@preview_option
@_force_option
@click.option("--file", type=click.File("rb"), help="Take the new text from this file, or from standard input for -.")
def edit(config_path: Path | None, file: BinaryIO | None, **options: Any) -> None:
    """Edit the configuration in $VISUAL or $EDITOR.

    If the change is refused, your text is kept in a temporary file.

    \b
    Example:
      flurm config edit
    """
    config = _read_managed_config(config_path)
    base = _ask(config, admin.GetConfig())
    if file is not None:
        _submit(config, base, _read_text(file), "edit", options)
        return
    with tempfile.NamedTemporaryFile(prefix="flurm-config-", suffix=".toml", delete=False) as draft:
        draft.write(base["text"].encode())
    try:
        click.edit(filename=draft.name)
        with Path(draft.name).open("rb") as edited:
            _submit(config, base, _read_text(edited), "edit", options)
    except click.ClickException as error:
        raise click.ClickException(f"{error.message}\nYour text is saved in {draft.name}.") from error
    Path(draft.name).unlink()


@command.command("history")
@config_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def history(config_path: Path | None, as_json: bool) -> None:
    """List the revisions with author and time.

    \b
    Example:
      flurm config history
    """
    rows = _ask(_read_managed_config(config_path), admin.ListConfigRevisions())
    if as_json:
        click.echo(json.dumps(rows, indent=2))
        return
    rows = [row | {"time": time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(row["time"]))} for row in rows]
    click.echo(format_table(rows) if rows else "The configuration has never been changed.")


@command.command("rollback")
@config_option
@_dry_run_option
@preview_option
@_force_option
@click.argument("revision", type=click.IntRange(0), required=False)
def rollback(config_path: Path | None, revision: int | None, **options: Any) -> None:
    """Return to an earlier revision.

    The default is the previous revision. The rollback is itself recorded as a new revision.

    \b
    Example:
      flurm config rollback 3
    """
    config = _read_managed_config(config_path)
    base = _ask(config, admin.GetConfig())
    target = _ask(config, admin.GetConfig(max(base["revision"] - 1, 0) if revision is None else revision))
    revisions = _ask(config, admin.ListConfigRevisions())
    if any(row["change"] == "init" and row["revision"] > target["revision"] for row in revisions):
        raise click.ClickException(
            f"revision {target['revision']} is from before `flurm init`, and lacks settings that the other hosts need; "
            "copy what you want from it with `flurm config show` and `flurm config edit`"
        )
    _submit(config, base, target["text"], f"rollback to {target['revision']}", options)


def _read_managed_config(path: Path | None) -> Config:
    config = read_config(path)
    if not config.is_managed:
        raise click.ClickException(describe_unmanaged(config))
    return config


def _read_text(file: BinaryIO) -> str:
    """Read enough of a file for `check_cluster_text` to reject it if it is too long or not UTF-8."""
    return file.read(4 * MAX_TEXT_BYTES).decode("utf-8-sig", "surrogateescape").replace("\r\n", "\n")


def _ask[Reply](config: Config, request: admin.AdminRequest[Reply]) -> Reply:
    """Call a method of the console's `cluster_config` object and return its result. Raises ClickException."""
    if config.host_role in ("node", "login"):
        names = ", ".join(controller.name for controller in config.controllers)
        raise NotRunningError(f"this host is not a controller; run the command on one of: {names}")
    return ask(config, request)


def _change_keys(
    path: Path | None, verb: str, items: tuple[str, ...], apply: Callable[[str, str], str], options: dict[str, Any]
) -> None:
    """Apply each command-line argument to the latest text, and submit the result."""
    config = _read_managed_config(path)
    base = _ask(config, admin.GetConfig())
    text = base["text"]
    try:
        for item in items:
            text = apply(text, item)
    except ConfigError as error:
        raise click.ClickException(str(error)) from error
    labels = [item.partition("=")[0] if "\n" in item else item for item in items]
    _submit(config, base, text, " ".join((verb, *labels)), options)


def _submit(config: Config, base: admin.ConfigText, text: str, summary: str, options: dict[str, Any]) -> None:
    """Send the text that replaces revision `base` to the controller, and print the difference and the outcome."""
    number, preview_s = base["revision"], options.pop("preview_s")
    if preview_s:
        options = {"dry_run": True, "force": True}
    if text == base["text"]:
        click.echo(f"The configuration is unchanged at revision {number}.")
        return
    try:
        check_cluster_text(text, base["text"])
    except ConfigError as error:
        raise click.ClickException(str(error)) from error
    user, sudo_user = detect_machine().user, os.environ.get("SUDO_USER")
    author = f"{user} (sudo by {sudo_user})" if sudo_user else user
    result = _ask(config, admin.ChangeConfig(text, number, summary, os.getuid(), author, **options))
    labels = f"revision {number}", f"revision {number + 1}"
    for line in difflib.unified_diff(base["text"].splitlines(), text.splitlines(), *labels, lineterm=""):
        click.secho(line, fg={"+": "green", "-": "red"}.get(line[:1]))
    for warning in (*result["warnings"], *describe_exposed_secrets(text)):
        click.echo(f"Warning: {warning}", err=True)
    if preview_s:
        from flurm.cli.preview import preview_config

        preview_config(click.get_current_context().params["config_path"], preview_s, base["text"], text)
        return
    click.echo("The change is valid and was not made." if options["dry_run"] else f"Saved revision {number + 1}.")
    if result["restart"]:
        click.echo(f"These settings take effect when the daemons restart: {', '.join(result['restart'])}")
