"""`flurm eval`: evaluate an expression in the running controller."""

import json
from pathlib import Path

import click

from flurm.cli.common import SECONDS, read_config
from flurm.cli.control import evaluate
from flurm.cli.group import config_option


@click.command(name="eval")
@config_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.option(
    "--timeout",
    "timeout_s",
    type=SECONDS,
    default=10.0,
    show_default=True,
    help="Interrupt the evaluation after this many seconds.",
)
@click.argument("expression")
def command(config_path: Path | None, as_json: bool, timeout_s: float, expression: str) -> None:
    """Evaluate a Python expression in the running controller and print the result.

    Run this command on a controller host as root or as the controller's user. The expression `help()` lists the
    available functions. Erlang-style calls are accepted too. The exit status is 1 if the evaluation fails.

    \b
    Examples:
      flurm eval 'status()'
      flurm eval 'scheduler.debug_job(12)'
      flurm eval 'flurm_node_manager:available_resources().'
    """
    response = evaluate(read_config(config_path), expression, timeout_s=timeout_s, json=as_json)
    click.echo(response.get("printed", ""), nl=False)
    if response["error"]:
        raise click.ClickException(response["error"])
    if text := json.dumps(response["value"], indent=2) if as_json else response["text"]:
        click.echo(text)
