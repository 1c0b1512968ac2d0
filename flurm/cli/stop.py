"""`flurm stop`: end the running controller and wait for it."""

from __future__ import annotations

import select
from pathlib import Path

import click

from flurm.cli.common import ask, read_config
from flurm.cli.main import config_option
from flurm.portable.waiting import end_of

TIMEOUT_S = 60.0


@click.command(name="stop")
@config_option
def command(config_path: Path | None) -> None:
    """Stop the running controller; running jobs go on."""
    config = read_config(config_path)
    pid = ask(config, "/api/status")["pid"]
    controller = _open(pid)
    ask(config, "/control/stop", method="POST")
    if controller is not None and not _has_ended(controller, TIMEOUT_S):
        raise click.ClickException(f"the controller (pid {pid}) has not ended after {TIMEOUT_S:g} s")
    click.echo("stopped")


def _open(pid: int) -> int | None:
    """A handle on the controller, before it is asked to end: its number may be another's the moment after it has."""
    try:
        return end_of(pid)
    except ProcessLookupError:
        return None  # it runs where this process cannot see it


def _has_ended(process: int, patience_s: float) -> bool:
    end = select.poll()
    end.register(process, select.POLLIN)
    return bool(end.poll(patience_s * 1000))
