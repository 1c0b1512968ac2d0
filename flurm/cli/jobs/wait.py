"""`flurm wait`: wait for jobs to finish, for use in scripts."""

import math
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.client import job_monitor
from flurm.client.named_jobs import find_job
from flurm.util.durations import parse_seconds
from protocol.job_options import parse_duration_s

TIMED_OUT = 124
"""The exit status of timeout(1)."""


def _parse_timeout_s(context: click.Context, parameter: click.Parameter, text: str | None) -> float:
    if text is None:
        return math.inf
    try:
        return parse_seconds(text, bare_unit_s=1)
    except ValueError:
        if (seconds := parse_duration_s(text)) is None:
            raise click.BadParameter(f"expected seconds, or a time such as 10m or 2h, not {text!r}") from None
        return seconds


@click.command("wait")
@config_option
@click.option(
    "--timeout", "timeout_s", metavar="TIME", callback=_parse_timeout_s,
    help=f"Stop waiting after this long, e.g. 90s or 2h, and exit with {TIMED_OUT}. The jobs continue.",
)  # fmt: skip
@click.argument("names", metavar="JOB...", nargs=-1, required=True)
def command(config_path: Path | None, timeout_s: float, names: tuple[str, ...]) -> int:
    """Wait for jobs to finish.

    The command prints the ID, final state and exit status of each job, and exits with the highest of those statuses.

    \b
    Example:
      flurm wait 12 13
    """
    highest = 0
    with job_commands.connect(config_path) as controller:
        ids = [find_job(name, controller) for name in names]
        try:
            for job in job_monitor.wait_for_jobs(ids, controller, job_commands.print_notice, timeout_s):
                click.echo(job_monitor.format_job_summary(job))
                highest = max(highest, job_monitor.job_exit_status(job))
        except job_monitor.WaitTimeoutError as error:
            job_commands.print_notice(str(error))
            return TIMED_OUT
    return highest
