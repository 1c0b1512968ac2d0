"""`flurm trace`: print the messages that one actor receives and sends."""

from pathlib import Path
from urllib.parse import quote

import click

from flurm.cli.common import read_config, stream_lines
from flurm.cli.group import config_option


@click.command(name="trace")
@config_option
@click.option(
    "-n", "--count", "max_messages", type=click.IntRange(1), default=1_000_000, help="Exit after this many messages."
)
@click.argument("process")
def command(config_path: Path | None, max_messages: int, process: str) -> None:
    """Print the messages that one of the controller's internal processes receives and sends.

    PROCESS is a name or process ID from `flurm tree`. Each line shows the seconds since the trace began, the
    milliseconds since the previous line, and a received (`<-`) or sent (`->`) message. Press Ctrl-C to stop.

    \b
    Example:
      flurm trace --count 20 flurm_job_manager
    """
    config = read_config(config_path)
    try:
        for line in stream_lines(config, f"/control/trace/{quote(process, safe='')}?most={max_messages}"):
            if line:
                click.echo(line)
    except KeyboardInterrupt:
        click.echo()
