"""`flurm stop`: end the running controller and wait for it."""

from __future__ import annotations

import contextlib
import select
import socket
import time
from pathlib import Path

import click

from flurm.cli.common import NoSocket, NotRunning, ask, read_config
from flurm.cli.main import config_option
from flurm.config import Config
from flurm.config.nearby import CONTROL_SOCKET, is_started
from flurm.portable.sockets import peer_of
from flurm.portable.waiting import end_of

TIMEOUT_S = 60.0
POLL_S = 0.05


@click.command(name="stop")
@config_option
def command(config_path: Path | None) -> None:
    """Stop the controller on this host.

    Running jobs continue. If the controller is still starting, the command waits for it and then stops it.

    \b
    Example:
      flurm stop
    """
    config = read_config(config_path)
    try:
        pid = ask(config, "/api/status")["pid"]
    except NoSocket:
        click.echo(f"the controller is starting or stopping; waiting up to {TIMEOUT_S:g} s", err=True)
        pid = _awaited(config)
    if pid is not None:
        _stop(config, pid)
    click.echo("stopped")


def _awaited(config: Config) -> int | None:
    """The pid of a controller that has no socket, once it answers; None where it has ended. Raises NotRunning."""
    deadline_s = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return int(ask(config, "/api/status")["pid"])
        except NotRunning as error:
            if not (error.is_there or isinstance(error, NoSocket)):
                return None
            if time.monotonic() > deadline_s:
                raise
        time.sleep(POLL_S)


def _stop(config: Config, pid: int) -> None:
    controller = _open(config)
    ask(config, "/control/stop", method="POST")
    if not (_has_left(config) if controller is None else _has_ended(controller)):
        raise click.ClickException(f"the controller (pid {pid}) has not exited after {TIMEOUT_S:g} s")


def _open(config: Config) -> int | None:
    """A handle on the controller, before it is asked to end: its number may be another's the moment after it has.

    The kernel says which that is here; in a container the controller knows itself by another.
    """
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as control:
        control.connect(f"{config.state_dir}/{CONTROL_SOCKET}")
        if pid := peer_of(control)[0]:
            return end_of(pid)
    return None  # it runs where this process cannot see it


def _has_ended(process: int) -> bool:
    end = select.poll()
    end.register(process, select.POLLIN)
    return bool(end.poll(TIMEOUT_S * 1000))


def _has_left(config: Config) -> bool:
    """It takes its socket away when its work is done."""
    deadline_s = time.monotonic() + TIMEOUT_S
    while is_started(config.state_dir) and time.monotonic() < deadline_s:
        time.sleep(POLL_S)
    return not is_started(config.state_dir)
