"""`flurm start`: start the controller in the background.

The command returns once the controller is serving or is waiting for other controllers. If the controller exits, the
command reports why.
"""

import contextlib
import json
import os
import shlex
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import click

from flurm.cli.cluster.startup_advice import describe_wait
from flurm.cli.cluster.status import describe_web_ui
from flurm.cli.common import (
    CONTROLLER_LOG,
    STARTING_FD_VARIABLE,
    NotRunningError,
    control_request,
    read_config,
    refuse_root_on_slurm_users_state,
)
from flurm.cli.daemons.daemon import set_safe_umask
from flurm.cli.error_messages import format_internal_error
from flurm.cli.group import config_option
from flurm.config import Config
from flurm.config.directories import is_spare
from flurm.config.discovery import CLIENT_CONF, CONTROL_SOCKET
from flurm.node.daemon_startup import LOG_FILE as NODE_LOG
from flurm.portable import trusted_paths
from flurm.storage.lock import startup_marker, transfer_startup_marker

READY_TIMEOUT_S = 600.0
"""The timeout is long because startup syncs to disk a dozen times and reads the whole state."""
SLOW_NOTICE_AFTER_S = 20.0
"""When to notify the user that startup is slow."""
ELECTION_WAIT_S = 10.0
"""How long the other controllers may take to respond and elect a leader."""
NODE_TIMEOUT_S = 10.0
"""How long the local node may take to register."""
POLL_S = 0.05
LOG_TAIL_LINES = 15
ERROR_PREFIX = "Error: "
"""The prefix of a failed command's error message."""
TRACEBACK = "Traceback (most recent call last):"


@click.command(name="start")
@config_option
def command(config_path: Path | None) -> None:
    """Start the controller in the background and wait until it is ready.

    Without a configuration file, this creates a single-machine cluster.

    If the controller must wait for a quorum or to be added to a cluster, the command says so, leaves it running and
    exits with status 0.

    \b
    Examples:
      flurm start
      flurm start --config flurm.toml
    """
    config = read_config(config_path, to_start=True)
    if is_spare(config.state_dir):
        _start_spare(config)
        return
    try:
        running = control_request(config, "/api/status", timeout_s=2.0)
    except NotRunningError as error:
        if error.is_listening:
            raise
    else:
        raise click.ClickException(
            f"the controller is already running: pid {running['pid']} has locked {config.state_dir}"
        )
    refuse_root_on_slurm_users_state(config)
    set_safe_umask()
    log_path = Path(config.log_dir) / CONTROLLER_LOG
    with startup_marker(Path(config.state_dir)) as lock_fd:
        child = _spawn_controller(config, config_path, log_path, lock_fd)
        transfer_startup_marker(lock_fd, child.process.pid)
    # This import is slow. It comes after the spawn so that `flurm stop` can see the start in progress.
    from flurm.app import client_conf

    if (status := _wait_until_ready(config, child, log_path)) is None:
        click.echo(f"another host has replaced this controller, so {config.member_name} continues as a compute node")
        return
    if _is_serving(status):
        _await_local_node(config, child)
        click.echo(f"FLURM serves cluster {status['cluster']} on {status['address']} (pid {status['pid']})")
    else:
        click.echo(f"{config.member_name} is up (pid {status['pid']}) and is waiting {describe_wait(status, config)}")
    click.echo(f"log: {log_path}")
    if web_url := describe_web_ui(status):
        click.echo(f"web UI: {web_url}")
    if not _is_serving(status):
        return
    if shutil.which("squeue") and not client_conf.is_default_cluster(config):
        click.echo(f"to use Slurm's own commands: export SLURM_CONF={shlex.quote(f'{config.state_dir}/{CLIENT_CONF}')}")
    default = next((item for item in config.partitions if item.default), None)
    if default is not None and default.default_time not in (None, 0, default.max_time):
        click.echo(f"default job time limit: {default.default_time} min (use --time to request a different limit)")
    click.echo("next:")
    for item in _suggested_commands(config_path):
        click.echo(f"  {item}")


def _start_spare(config: Config) -> None:
    """Start the node daemon of a host that is not needed as a controller at present."""
    from flurm.cli.cluster.hosts.service import Service

    service = Service(config)
    if pid := service.pid:
        raise click.ClickException(f"the node daemon is already running (pid {pid}), and this host is a spare")
    service.check_installation()
    service.start()
    service.wait_until_ready(lambda: None if service.pid else "flurmd is starting")
    click.echo(f"{config.member_name} is up as a compute node, and becomes a controller when one is needed")


class _ControllerProcess:
    """A spawned controller process and the log that it has written since it started."""

    def __init__(
        self, arguments: list[str], environment: dict[str, str], log_path: Path, lock_fd: int | None = None
    ) -> None:
        """Start the command line `arguments` in a new session, appending its output to `log_path`.

        The process inherits `lock_fd`, the lock that marks a controller as starting. Raises ClickException if the
        user's process limit is reached.
        """
        with os.fdopen(trusted_paths.open_log(log_path), "ab") as log_file:
            self._log_path, self._log_offset = log_path, log_file.tell()
            try:
                self.process = subprocess.Popen(
                    arguments, stdin=subprocess.DEVNULL, stdout=log_file, stderr=log_file, start_new_session=True,
                    cwd="/", env=environment, pass_fds=() if lock_fd is None else (lock_fd,),
                )  # fmt: skip
            except BlockingIOError as error:
                raise click.ClickException(
                    "cannot start the controller: this user's process limit is reached; raise `ulimit -u`"
                ) from error

    def exit_reason(self) -> str:
        """Return the error that the controller logged before exiting, or else the end of its log."""
        lines = self._new_log_lines()
        error_index = next((number for number, line in enumerate(lines) if line.startswith(ERROR_PREFIX)), None)
        if error_index is not None:
            return "\n".join(lines[error_index:]).removeprefix(ERROR_PREFIX)
        if TRACEBACK in lines:
            return format_internal_error(
                lines[-1].partition(": ")[2], f"Please report this bug and attach {self._log_path}"
            )
        return (
            "\n".join(["", *lines[-LOG_TAIL_LINES:]])
            if lines
            else f"it could not log to {self._log_path}: {self._explain_empty_log()}"
        )

    def listen_error(self, address: str) -> str | None:
        """Return the logged reason why the controller cannot listen on `address`, or None."""
        for line in self._new_log_lines():
            with contextlib.suppress(ValueError, TypeError, KeyError):
                if (record := json.loads(line))["address"] == address and record["level"] == "error":
                    return str(record["reason"])
        return None

    def _new_log_lines(self) -> list[str]:
        """Return the lines logged since the controller was spawned, or since its log was rotated."""
        with self._log_path.open("rb") as file:
            # A shorter file was rotated.
            file.seek(self._log_offset if os.fstat(file.fileno()).st_size >= self._log_offset else 0)
            return file.read().decode(errors="replace").splitlines()

    def _explain_empty_log(self) -> str:
        """Say that the log's disk is full, or else how to see the error that was not logged."""
        fs_stats = os.statvfs(self._log_path.parent)
        return "no space left on the device" if fs_stats.f_bavail == 0 else "run `flurm foreground` to see the error"


def _child_environment(config: Config) -> dict[str, str]:
    """Return the environment for the controller, which starts in another working directory.

    Without a configuration file, a relative XDG_STATE_HOME is made absolute.
    """
    environment = dict(os.environ)
    if config.source is None and (home := environment.get("XDG_STATE_HOME")):
        environment["XDG_STATE_HOME"] = str(Path(home).expanduser().absolute())
    return environment


def _spawn_controller(
    config: Config, config_path: Path | None, log_path: Path, lock_fd: int | None
) -> _ControllerProcess:
    """Start `flurm foreground` in the background, with its output in `log_path`.

    The process inherits `lock_fd`, the lock that marks a controller as starting. Raises ClickException if the log
    cannot be opened.
    """
    arguments = [sys.executable, "-P", "-m", "flurm.cli.main", "foreground"]
    if config_path is not None:
        arguments += ["--config", str(config_path.resolve())]
    inherited = {} if lock_fd is None else {STARTING_FD_VARIABLE: str(lock_fd)}
    try:
        os.close(trusted_paths.make_directory(log_path.parent))
        return _ControllerProcess(arguments, _child_environment(config) | inherited, log_path, lock_fd)
    except OSError as error:
        key = "state_dir" if log_path.is_relative_to(config.state_dir) else "log_dir"
        raise click.ClickException(
            f"cannot log to {log_path}: {error.strerror}; set {key} to a different directory"
        ) from error


def _wait_until_ready(config: Config, child: _ControllerProcess, log_path: Path) -> dict[str, Any] | None:
    """Wait until the controller is serving or waiting for other controllers, and return its status.

    Return None if it has become a spare. Raises ClickException if it exits or the wait times out.
    """
    started_s, has_warned = time.monotonic(), False
    while (elapsed_s := time.monotonic() - started_s) < READY_TIMEOUT_S:
        _check_alive(child)
        if is_spare(config.state_dir):
            return None
        try:
            status: dict[str, Any] = control_request(config, "/api/status", timeout_s=2.0)
        except NotRunningError:
            status = {"pid": None}
            _abort_if_socket_failed(config, child)
        if status["pid"] == child.process.pid and (_is_serving(status) or _is_waiting_for_peers(status, elapsed_s)):
            return status
        if elapsed_s > SLOW_NOTICE_AFTER_S and not has_warned:
            has_warned = True
            click.echo(
                f"the controller is still starting (pid {child.process.pid}); the disk may be slow; see {log_path}",
                err=True,
            )
        time.sleep(POLL_S)
    raise click.ClickException(
        f"the controller (pid {child.process.pid}) is running but is not ready after {READY_TIMEOUT_S:g} s; see "
        f"{log_path}"
    )


def _check_alive(child: _ControllerProcess) -> None:
    """Raise ClickException if the controller has exited."""
    if (exit_status := child.process.poll()) == 0:
        raise click.ClickException("the controller was stopped during startup")
    if exit_status is not None:
        raise click.ClickException(f"the controller did not start: {child.exit_reason()}")


def _abort_if_socket_failed(config: Config, child: _ControllerProcess) -> None:
    """Terminate the controller and raise ClickException if it cannot create its control socket.

    Without the socket, it could be neither queried nor stopped.
    """
    path = str(Path(config.state_dir) / CONTROL_SOCKET)
    with contextlib.suppress(OSError):  # The log is being rotated.
        if reason := child.listen_error(path):
            child.process.terminate()
            raise click.ClickException(
                f"the controller cannot create its control socket {path}: {reason}; set state_dir to a directory on "
                "another file system"
            )


def _await_local_node(config: Config, child: _ControllerProcess) -> None:
    """Wait for the local node to register, so that a first job does not find it down.

    Print a warning on timeout. Raises ClickException if the controller exits.
    """
    deadline_s = time.monotonic() + NODE_TIMEOUT_S
    while time.monotonic() < deadline_s:
        _check_alive(child)
        with contextlib.suppress(NotRunningError):
            if not control_request(config, "/api/status", timeout_s=2.0)["awaits_own_node"]:
                return
        time.sleep(POLL_S)
    click.echo(
        f"Warning: the local node has not registered, so it cannot run jobs yet; see {Path(config.log_dir) / NODE_LOG}",
        err=True,
    )


def _suggested_commands(config_path: Path | None) -> list[str]:
    """Return shell commands that the user can paste to try the new cluster."""
    flurm = "flurm" if shutil.which("flurm") else shlex.quote(str(Path(sys.executable).with_name("flurm")))
    exports = []
    if config_path is not None and os.environ.get("FLURM_CONF") != str(config_path):
        exports = [f"export FLURM_CONF={shlex.quote(str(config_path.absolute()))}"]
    return [*exports, f"{flurm} run echo Hello FLURM"]


def _is_serving(status: dict[str, Any]) -> bool:
    """Return whether an `/api/status` response shows a controller that serves clients, even if no node is up."""
    return bool(status.get("ready", status["status"] == "healthy") and status["serves"])


def _is_waiting_for_peers(status: dict[str, Any], elapsed_s: float) -> bool:
    """Return whether the controller is waiting to be added to a cluster or for a quorum.

    The result is False until its first health check, after which `flurm status` can give details.
    """
    has_checked_health = status["status"] != "starting"
    return has_checked_health and (
        status["waits_for"] == "to be added" or bool(status["waits_for"] and elapsed_s > ELECTION_WAIT_S)
    )
