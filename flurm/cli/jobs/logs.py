"""`flurm logs`: print a job's output without needing its path or node."""

from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.client import caller, job_monitor
from flurm.client.named_jobs import find_job


@click.command("logs")
@config_option
@click.option("-f", "--follow", is_flag=True, help="Keep printing new output until the job ends.")
@click.option("-n", "--tail", type=click.IntRange(0), metavar="N", help="Print only the last N lines written so far.")
@click.argument("job")
def command(config_path: Path | None, follow: bool, tail: int | None, job: str) -> int:
    """Print the output of a batch job.

    You do not need to know the output file or its node. If the job was retried or requeued, its runs are printed in
    order, even if their nodes share no file system. For an array or a range of its tasks, the outputs are printed one
    after another. A line on stderr introduces each task and each retry.

    \b
    Examples:
      flurm logs --follow 12
      flurm logs --tail 20 12
      flurm logs '12_[3-5]'
    """
    if follow:
        caller.prepare_long_wait()
    with job_commands.connect(config_path) as controller:
        job_monitor.show_outputs(
            find_job(job, controller), controller, job_commands.print_notice, follow=follow, tail=tail
        )
    return 0
