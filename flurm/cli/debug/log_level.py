"""`flurm log-level`: show or change the log level of the running controller."""

from pathlib import Path

import click

from flurm.cli.common import read_config
from flurm.cli.control import ask_and_print
from flurm.cli.group import config_option
from protocol import admin_requests as admin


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
    config = read_config(config_path)
    if module is not None:
        ask_and_print(config, admin.SetModuleLogLevel(module, level))
    else:
        ask_and_print(config, admin.GetLogLevels() if level is None else admin.SetLogLevel(level))
