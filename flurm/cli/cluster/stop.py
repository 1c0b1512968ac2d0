"""`flurm stop`: stop the running controller and wait for it to exit."""

import contextlib
import os
import select
import socket
import time
from pathlib import Path

import click

from flurm.cli.common import NoSocketError, NotRunningError, control_request, read_config
from flurm.cli.group import config_option
from flurm.config import Config
from flurm.config.directories import is_spare
from flurm.config.discovery import CONTROL_SOCKET, is_started
from flurm.portable.polling import open_exit_fd
from flurm.portable.sockets import get_peer_ids

TIMEOUT_S = 60.0
POLL_S = 0.05


@click.command(name="stop")
@config_option
def command(config_path: Path | None) -> None:
    """Stop the controller on this host, or the node daemon of a spare.

    Running jobs continue. If the controller is still starting, the command waits for it and then stops it.

    \b
    Example:
      flurm stop
    """
    config = read_config(config_path)
    if is_spare(config.state_dir) and os.access(config.state_dir, os.W_OK):
        from flurm.cli.cluster.hosts.service import Service

        Service(config).stop()
        click.echo("stopped")
        return
    try:
        pid = control_request(config, "/api/status")["pid"]
    except NoSocketError:
        click.echo(f"the controller is starting or stopping; waiting up to {TIMEOUT_S:g} s", err=True)
        pid = _wait_for_pid(config)
    if pid is not None:
        _stop_controller(config, pid)
    click.echo("stopped")


def _wait_for_pid(config: Config) -> int | None:
    """Wait for a starting or stopping controller to respond and return its PID, or None if it exits.

    Raises `NotRunningError` on timeout.
    """
    deadline_s = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return int(control_request(config, "/api/status")["pid"])
        except NotRunningError as error:
            if not (error.is_listening or isinstance(error, NoSocketError)):
                return None
            if time.monotonic() > deadline_s:
                raise
        time.sleep(POLL_S)


def _stop_controller(config: Config, pid: int) -> None:
    """Request shutdown through the control socket and wait for the controller to exit.

    Raises ClickException on timeout. `pid` is used only in that message.
    """
    exit_fd = _open_exit_fd(config)
    control_request(config, "/control/stop", method="POST")
    if not (_wait_for_socket_removal(config) if exit_fd is None else _wait_for_exit(exit_fd)):
        raise click.ClickException(f"the controller (pid {pid}) has not exited after {TIMEOUT_S:g} s")


def _open_exit_fd(config: Config) -> int | None:
    """Return a descriptor that becomes readable when the controller exits, or None if unavailable.

    Call this before stopping the controller, because its PID can be reused as soon as it exits.
    """
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as control:
        control.connect(f"{config.state_dir}/{CONTROL_SOCKET}")
        # Use the PID that the kernel reports. In a container, the controller sees a different one.
        if pid := get_peer_ids(control)[0]:
            return open_exit_fd(pid)
    return None  # The controller's process is not visible from here.


def _wait_for_exit(exit_fd: int) -> bool:
    """Wait until `exit_fd` signals the controller's exit. Return False on timeout."""
    poller = select.poll()
    poller.register(exit_fd, select.POLLIN)
    return bool(poller.poll(TIMEOUT_S * 1000))


def _wait_for_socket_removal(config: Config) -> bool:
    """Wait for the controller to finish its shutdown and remove its socket. Return False on timeout."""
    deadline_s = time.monotonic() + TIMEOUT_S
    while is_started(config.state_dir) and time.monotonic() < deadline_s:
        time.sleep(POLL_S)
    return not is_started(config.state_dir)
