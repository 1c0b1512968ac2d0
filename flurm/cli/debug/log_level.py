"""`flurm log-level`: show or change the log level of the running controller."""

from __future__ import annotations

from pathlib import Path

import click

from flurm.cli.common import evaluate_and_print, read_config
from flurm.cli.group import config_option


@click.command(name="log-level")
@config_option
@click.option(
    "--module",
    default=None,
    help="Change the level of one internal process or Python module only, e.g. flurm_consensus or flurm.controller.",
)
@click.argument("level", required=False)
def command(config_path: Path | None, module: str | None, level: str | None) -> None:
    """Show or change the log level of the running controller.

    LEVEL is debug, info, warning, error or critical. Without arguments, the command shows the current levels. `--module
    NAME` without LEVEL resets that module to the global level. A restart restores the configured level.

    \b
    Examples:
      flurm log-level debug
      flurm log-level --module flurm_consensus debug
    """
    if module is not None:
        expression = f"log.set_module_level({module!r}, {level!r})"
    else:
        expression = "log.levels()" if level is None else f"log.set_level({level!r})"
    evaluate_and_print(read_config(config_path), expression, False)
