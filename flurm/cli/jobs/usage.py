"""`flurm usage`: list GPU hours and CPU hours by user or account."""

import json
import time
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.common import format_table
from flurm.cli.group import config_option
from flurm.client.accounting import usage_hours
from flurm.client.accounting.connection import AccountingClient, open_accounting
from flurm.client.connection import ControllerClient
from flurm.client.formatting import user_name
from flurm.core.outcome import AdminLevel
from protocol import messages as wire
from protocol.constants import DbdMessageType, MessageType, PrivateData


@click.command("usage")
@config_option
@click.option("--by", type=click.Choice(usage_hours.GROUPINGS), default="user", show_default=True, help="What to list.")
@click.option("--day", "period", flag_value="day", help="Count since midnight.")
@click.option("--week", "period", flag_value="week", help="Count since Monday.")
@click.option("--month", "period", flag_value="month", help="Count since the first of the month (the default).")
@click.option("--since", metavar="TIME", help="Count from a time such as 2030-01-01, 2030-01-01T08:00 or 30d (ago).")
@click.option("--until", metavar="TIME", help="Count up to this time instead of now. A date means its start.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.option("--csv", "as_csv", is_flag=True, help="Print CSV that is safe to open in a spreadsheet.")
def command(
    config_path: Path | None,
    by: str,
    period: str | None,
    since: str | None,
    until: str | None,
    as_json: bool,
    as_csv: bool,
) -> None:
    """List the GPU hours and CPU hours of each user or account.

    These are the hours for which jobs held GPUs and CPUs, without decay. They include running jobs, every run of a
    retried job, and parts of a GPU. A run counts only as far as it lies inside the range.

    \b
    Examples:
      flurm usage --week
      flurm usage --by account --since 2026-01-01 --until 2026-04-01 --csv
    """
    if as_json and as_csv:
        raise click.UsageError("give either --json or --csv")
    try:
        time_range = usage_hours.select_range(int(time.time()), period, since, until)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    with job_commands.connect(config_path) as controller, open_accounting("flurm", controller) as session:
        hidden = _fetch_hidden_data(controller, session)
        report = usage_hours.fetch_usage(
            session, time_range, by, controller.uid if hidden & PrivateData.USAGE else None
        )
    if hidden:
        job_commands.print_notice(usage_hours.PRIVATE_NOTICE)
    if as_csv:
        click.echo(report.to_csv(), nl=False)
    elif as_json:
        rows = [{by: row.name, "gpu_hours": row.gpu_hours, "cpu_hours": row.cpu_hours} for row in report.rows]
        total = {"gpu_hours": report.total.gpu_hours, "cpu_hours": report.total.cpu_hours}
        click.echo(json.dumps(time_range._asdict() | {"rows": rows, "total": total}, indent=2))
    else:
        click.echo(f"Usage from {time_range.describe()}")
        click.echo(format_table([_format_row(row, by) for row in (*report.rows, report.total)]))


def _fetch_hidden_data(controller: ControllerClient, session: AccountingClient) -> int:
    """Return the PrivateData flags that keep other users' hours from the caller."""
    config = controller.fetch(wire.BuildInfoResponse, MessageType.REQUEST_BUILD_INFO, wire.LastUpdate())
    private = config.private_data & (PrivateData.USAGE | PrivateData.JOBS)
    if not private or controller.uid in (0, config.slurm_user_id):
        return 0
    if controller.is_remote_login:  # The gateway does not tell who is an operator.
        return int(private)
    cond = wire.DbUserCond(assoc_cond=wire.DbAssocCond(user_list=[session.spell_user(user_name(controller.uid))]))
    users = session.fetch_items(DbdMessageType.DBD_GET_USERS, cond)
    return 0 if any(user.admin_level >= AdminLevel.OPERATOR for user in users) else int(private)


def _format_row(row: usage_hours.Hours, by: str) -> dict[str, object]:
    gpu_hours = None if row.gpu_hours is None else f"{row.gpu_hours:.2f}"
    return {by: row.name, "gpu_hours": gpu_hours, "cpu_hours": f"{row.cpu_hours:.2f}"}
