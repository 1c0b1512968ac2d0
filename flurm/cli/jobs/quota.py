"""`flurm quota`: show and change how much each user and account may hold at once."""

import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
import msgspec

from flurm.cli import job_commands
from flurm.cli.common import format_table, preview_option
from flurm.cli.group import config_option
from flurm.client.errors import RpcError
from flurm.client.extensions import ask
from flurm.client.formatting import format_memory
from flurm.config.values import memory_mib
from flurm.core.policy.quotas import RESOURCES, resource_name
from flurm.core.records.name_case import ascii_lower
from protocol.errno import Errno
from protocol.extensions import ListQuotas
from protocol.quotas import MAX_AMOUNT, MAX_NAME_LENGTH, QuotaRequest, QuotaStatus, Scope

_force_option = click.option("--force", is_flag=True, help="Make the change even if queued jobs could never start.")


def _scope_options[Function: Callable[..., None]](function: Function) -> Function:
    for option in (
        click.option("--account", metavar="NAME", help="The quota that all users of an account share."),
        click.option("--user", metavar="NAME", help="The quota of one user, which replaces the per-user quota."),
        click.option("--per-user", is_flag=True, help="The quota of each user who has no other."),
    ):
        function = option(function)
    return function


@click.group(name="quota")
def command() -> None:
    """Show and change how many GPUs each user and account may hold at once.

    A job that would exceed a quota waits, unless it was submitted with --preemptible. The commands work on every host.
    Only administrators may change a quota.

    \b
    Example:
      flurm quota set --per-user gpus=4
    """


@command.command("show")
@config_option
@_scope_options
@click.option(
    "--all", "show_all", is_flag=True, help="Include other users and accounts, unless PrivateData hides them."
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON, with memory in MiB.")
def show(config_path: Path | None, show_all: bool, as_json: bool, **scope: Any) -> None:
    """List your quotas and their use, as USED/QUOTA. Administrators see those of everyone.

    \b
    Example:
      flurm quota show
    """
    selection = (
        _parse_scope(**scope) if scope["per_user"] or (scope["user"], scope["account"]) != (None, None) else None
    )
    with job_commands.connect(config_path) as controller:
        statuses = ask(controller.request, ListQuotas())
    if selection is None:
        statuses = [status for status in statuses if show_all or status.applies_to_caller]
    elif not (statuses := _select(statuses, *selection)):
        raise click.ClickException(f"{selection[0]} {selection[1]} has no quota or use that you may see")
    if as_json:
        records = [msgspec.to_builtins(status) for status in statuses]
        click.echo(
            json.dumps([{k: v for k, v in row.items() if k != "applies_to_caller"} for row in records], indent=2)
        )
    else:
        click.echo(format_table([_format_status(status) for status in statuses]))


@command.command("set")
@config_option
@_scope_options
@_force_option
@preview_option
@click.argument("assignments", metavar="RESOURCE=AMOUNT...", nargs=-1, required=True)
def set_quota(
    config_path: Path | None, assignments: tuple[str, ...], force: bool, preview_s: int | None, **scope: Any
) -> None:
    """Limit the gpus, cpus or mem that running jobs may hold together.

    The quota is in force when the command returns. Jobs that are already running continue.

    \b
    Examples:
      flurm quota set --per-user gpus=4
      flurm quota set --user alice gpus=6 mem=256G
      flurm quota set --account vision gpus=8
      flurm quota set --per-user gpus=2 --preview 30d
    """
    amounts: dict[Any, int | None] = dict(map(_parse_assignment, assignments))
    _change(config_path, QuotaRequest(*_parse_scope(**scope), amounts, force), preview_s)


@command.command("unset")
@config_option
@_scope_options
@_force_option
@preview_option
@click.argument("resources", metavar="[RESOURCE]...", nargs=-1)
def unset_quota(
    config_path: Path | None, resources: tuple[str, ...], force: bool, preview_s: int | None, **scope: Any
) -> None:
    """Remove a quota, or its limit on gpus, cpus or mem. A user returns to the per-user quota.

    \b
    Example:
      flurm quota unset --user alice
    """
    amounts: dict[Any, int | None] = dict.fromkeys(map(_parse_resource, resources or RESOURCES))
    _change(config_path, QuotaRequest(*_parse_scope(**scope), amounts, force), preview_s)


def _parse_scope(per_user: bool, user: str | None, account: str | None) -> tuple[Scope, str]:
    if per_user + (user is not None) + (account is not None) != 1:
        raise click.UsageError("give exactly one of --per-user, --user NAME and --account NAME")
    if per_user:
        return "per-user", ""
    if not 0 < len(name := user or account or "") <= MAX_NAME_LENGTH or not name.isprintable():
        raise click.UsageError(f"a name must have 1 to {MAX_NAME_LENGTH} printable characters")
    return "user" if user else "account", name


def _parse_resource(text: str) -> str:
    if (name := resource_name(text)) not in RESOURCES:
        raise click.UsageError(f"unknown resource {text!r}; expected one of {', '.join(RESOURCES)}")
    return name


def _parse_assignment(text: str) -> tuple[str, int]:
    """Parse RESOURCE=AMOUNT. Memory is in MiB unless it has a unit."""
    name, _, value = text.partition("=")
    resource = _parse_resource(name)
    if re.fullmatch("[0-9]{1,13}([KMGTkmgt])?" if resource == "mem" else "[0-9]{1,13}", value):
        amount = memory_mib(value) if resource == "mem" else int(value)
        if amount <= MAX_AMOUNT:
            return resource, amount
    example = "mem=64G" if resource == "mem" else f"{resource}=4"
    raise click.UsageError(f"expected an amount such as {example}, found {text!r}; `flurm quota unset` removes a limit")


def _change(config_path: Path | None, request: QuotaRequest, preview_s: int | None) -> None:
    """Make a change, then print its warnings and the quota that results. With `preview_s`, only preview it."""
    if preview_s:
        from flurm.cli.preview import preview_quota

        preview_quota(config_path, preview_s, request)
        return
    with job_commands.connect(config_path) as controller:
        try:
            warnings = ask(controller.request, msgspec.structs.replace(request, dry_run=True)) or []
        except RpcError as error:
            if error.number == Errno.ESLURM_ACCESS_DENIED:
                error.message = "only an administrator may change a quota"
            raise
        ask(controller.request, request)
        statuses = _select(ask(controller.request, ListQuotas()), request.scope, request.name)
    for warning in warnings:
        click.echo(f"Warning: {warning}", err=True)
    click.echo(format_table([_format_status(status) for status in statuses]) or "The change is in force.")


def _select(statuses: list[QuotaStatus], scope: Scope, name: str) -> list[QuotaStatus]:
    return [status for status in statuses if (status.scope, ascii_lower(status.name)) == (scope, ascii_lower(name))]


def _format_status(status: QuotaStatus) -> dict[str, object]:
    """Return a row of the table, with the use before each limit."""
    row: dict[str, object] = {"quota": f"{status.scope} {status.name}".strip()}
    for name in RESOURCES:
        amounts = [source[name] for source in (status.used, status.limits) if name in source]
        row[name] = "/".join(
            format_memory(int(amount)) if name == "mem" and amount else str(amount) for amount in amounts
        )
    return row | {"preemptible_gpus": status.preemptible.get("gpus")}
