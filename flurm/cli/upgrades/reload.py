"""`flurm reload`: reload one module in the running controller."""

from pathlib import Path

import click

from flurm.cli.common import read_config
from flurm.cli.control import ask_and_print
from flurm.cli.group import config_option
from protocol import admin_requests as admin


@click.command(name="reload")
@config_option
@click.argument("module")
def command(config_path: Path | None, module: str) -> None:
    """Reload one Python module in the running controller.

    MODULE is a module of FLURM or of a scheduler plugin. The controller reloads it if its source file has changed, and
    prints the path of that file. To reload the configuration instead, run `flurm scontrol reconfigure`.

    \b
    Example:
      flurm reload actors.job_manager
    """
    ask_and_print(read_config(config_path), admin.ReloadModule(module))
