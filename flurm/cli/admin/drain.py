"""`flurm drain`: stop new jobs on some nodes, or stop accepting them on the whole cluster."""

import json
import time
from pathlib import Path
from typing import TYPE_CHECKING

import click

from flurm.cli.common import format_table, json_option, read_config
from flurm.cli.control import ask_and_print
from flurm.cli.group import config_option
from protocol import admin_requests as admin
from protocol.pauses import Drain

if TYPE_CHECKING:
    from flurm.client.pauses import AwaitedJob

UNLIMITED_AFTER_S = 300 * 86400
"""A job without a time limit has an end time a year after its start."""


@click.command(name="drain")
@config_option
@json_option
@click.option("--reason", default="drained", show_default=True, help="The reason that `flurm status` shows.")
@click.option("--move", is_flag=True, help="Let jobs with --retries or --preemptible save, and continue elsewhere.")
@click.option("--reboot", is_flag=True, help="Reboot each machine once it is idle, and return it to service.")
@click.option("--force", is_flag=True, help="Reboot even if the cluster or some files are unavailable meanwhile.")
@click.argument("nodes", required=False)
def command(
    config_path: Path | None, as_json: bool, reason: str, move: bool, reboot: bool, force: bool, nodes: str | None
) -> None:
    """Stop new jobs on NODES, or stop accepting them on the whole cluster.

    Running jobs finish, unless --move stops them. The command lists those that NODES wait for, and returns at once.
    `flurm resume` undoes a drain, and cancels a reboot that has not begun.

    A reboot waits until the last files of the node's jobs are on another machine. It needs the systemd service that
    `flurm init` or `flurm join` installs.

    \b
    Examples:
      flurm drain gpu1 --move --reboot
      flurm drain --reason "storage maintenance"
    """
    if force and not reboot:
        raise click.UsageError("--force needs --reboot")
    if nodes is None:
        if move or reboot or as_json:
            raise click.UsageError("--move, --reboot and --json need NODES, as in `flurm drain gpu1 --move`")
        ask_and_print(read_config(config_path), admin.Drain(reason))
        return
    if not (nodes.strip() and reason.strip()):
        raise click.UsageError("NODES and --reason cannot be empty")
    from flurm.cli.job_commands import connect
    from flurm.client import pauses

    with connect(config_path) as controller:
        awaited = pauses.drain(Drain(nodes, reason, move, reboot, force), controller)
    if as_json:
        click.echo(json.dumps({"nodes": nodes, "reboots": reboot, "jobs": [job._asdict() for job in awaited]}))
        return
    click.echo(f"{nodes} takes no new jobs, and {'waits for these:' if awaited else 'runs none.'}")
    if awaited:
        click.echo(format_table([_format_row(job) for job in awaited]))
    if reboot:
        click.echo("It reboots once it is idle and its files are copied, and then returns to service.")
    else:
        click.echo(f"`flurm resume {nodes}` returns it to service.")


def _format_row(job: AwaitedJob) -> dict[str, object]:
    is_unlimited = job.end_s > time.time() + UNLIMITED_AFTER_S
    end = "no limit" if is_unlimited else time.strftime("%a %m-%d %H:%M", time.localtime(job.end_s))
    return {"job": job.job, "name": job.name, "user": job.user, "ends by": "stopping now" if job.is_stopping else end}
