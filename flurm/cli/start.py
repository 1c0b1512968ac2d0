"""`flurm start`: the controller in the background. Returns when it serves or waits for others, or says why it ended."""

from __future__ import annotations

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

from flurm.cli.common import CONTROLLER_LOG, STARTING_FD, NotRunning, ask, read_config, refuse_root_on_slurm_users_state
from flurm.cli.daemons.daemon import keep_files_from_others
from flurm.cli.main import config_option
from flurm.cli.mistakes import fault_in_words
from flurm.cli.status import page_of
from flurm.cli.waiting import what_for
from flurm.config import Config
from flurm.config.nearby import CLIENT_CONF, CONTROL_SOCKET
from flurm.node.daemon import LOG as NODE_LOG
from flurm.storage import trusted_paths
from flurm.storage.lock import hand_on, starting

READY_TIMEOUT_S = 600.0
"""A start syncs a dozen times, and reads all of the state."""
SLOW_S = 20.0
"""After so long it is said that it takes long."""
ELECTION_S = 10.0
"""So long the others may take to answer, and to elect a leader."""
NODE_S = 10.0
"""So long its own node may take to register."""
POLL_S = 0.05
LAST_LINES = 15
TELLS = "Error: "
"""So begins what a command says when it fails."""
TRACEBACK = "Traceback (most recent call last):"


@click.command(name="start")
@config_option
def command(config_path: Path | None) -> None:
    """Start the controller in the background and wait until it is ready.

    Without a configuration file, this creates a single-machine cluster whose jobs have a default time limit of 60
    minutes.

    If the controller must wait for a quorum or to be added to a cluster, the command says so, leaves it running and
    exits with status 0.

    \b
    Examples:
      flurm start
      flurm start --config flurm.toml
    """
    config = read_config(config_path, to_start=True)
    try:
        running = ask(config, "/api/status", timeout_s=2.0)
    except NotRunning as error:
        if error.is_there:
            raise
    else:
        raise click.ClickException(
            f"the controller is already running: pid {running['pid']} has locked {config.state_dir}"
        )
    refuse_root_on_slurm_users_state(config)
    keep_files_from_others()
    log_path = Path(config.log_dir) / CONTROLLER_LOG
    with starting(Path(config.state_dir)) as mark:
        child = _begun(config, config_path, log_path, mark)
        hand_on(mark, child.process.pid)
    from flurm import client_conf  # takes long to load, in which time `flurm stop` would know of no start

    status = _up(config, child, log_path)
    if _serves(status):
        _await_own_node(config, child)
        click.echo(f"FLURM serves cluster {status['cluster']} on {status['address']} (pid {status['pid']})")
    else:
        click.echo(f"{config.member_name} is up (pid {status['pid']}) and is waiting {what_for(status, config)}")
    click.echo(f"log: {log_path}")
    if page := page_of(status):
        click.echo(f"web UI: {page}")
    if not _serves(status):
        return
    if shutil.which("squeue") and not client_conf.is_found(config):
        click.echo(f"to use Slurm's own commands: export SLURM_CONF={shlex.quote(f'{config.state_dir}/{CLIENT_CONF}')}")
    if limit_min := next((each.default_time for each in config.partitions if each.default), None):
        click.echo(f"default job time limit: {limit_min} min (use --time to request a different limit)")
    click.echo("next:")
    for each in _next_commands(config_path):
        click.echo(f"  {each}")


class _Child:
    """The controller's process, and what it has logged since it began."""

    def __init__(
        self, arguments: list[str], environment: dict[str, str], log_path: Path, mark: int | None = None
    ) -> None:
        with os.fdopen(trusted_paths.open_log(log_path), "ab") as log_file:
            self._log_path, self._began = log_path, log_file.tell()
            try:
                self.process = subprocess.Popen(
                    arguments, stdin=subprocess.DEVNULL, stdout=log_file, stderr=log_file, start_new_session=True,
                    cwd="/", env=environment, pass_fds=() if mark is None else (mark,),
                )  # fmt: skip
            except BlockingIOError as error:
                raise click.ClickException(
                    "cannot start the controller: this user's process limit is reached; raise `ulimit -u`"
                ) from error

    def last_words(self) -> str:
        """Why it has ended, in its own words; where it found none, the end of what it has logged."""
        lines = self._lines()
        told = next((number for number, line in enumerate(lines) if line.startswith(TELLS)), None)
        if told is not None:
            return "\n".join(lines[told:]).removeprefix(TELLS)
        if TRACEBACK in lines:
            return fault_in_words(lines[-1].partition(": ")[2], f"Please report this bug and attach {self._log_path}")
        return (
            "\n".join(["", *lines[-LAST_LINES:]])
            if lines
            else f"it could not log to {self._log_path}: {self._silence()}"
        )

    def why_not_at(self, address: str) -> str | None:
        """What it has logged as the reason why it cannot listen there."""
        for line in self._lines():
            with contextlib.suppress(ValueError, TypeError, KeyError):
                if (said := json.loads(line))["address"] == address and said["level"] == "error":
                    return str(said["reason"])
        return None

    def _lines(self) -> list[str]:
        with self._log_path.open("rb") as file:
            file.seek(self._began if os.fstat(file.fileno()).st_size >= self._began else 0)  # else it was rotated
            return file.read().decode(errors="replace").splitlines()

    def _silence(self) -> str:
        place = os.statvfs(self._log_path.parent)
        return "no space left on the device" if place.f_bavail == 0 else "run `flurm foreground` to see the error"


def _environment(config: Config) -> dict[str, str]:
    """For a controller that begins elsewhere: without a file, a relative XDG_STATE_HOME is below this one."""
    found = dict(os.environ)
    if config.source is None and (home := found.get("XDG_STATE_HOME")):
        found["XDG_STATE_HOME"] = str(Path(home).expanduser().absolute())
    return found


def _begun(config: Config, config_path: Path | None, log_path: Path, mark: int | None) -> _Child:
    """Start the controller. Raises ClickException where it could not log."""
    arguments = [sys.executable, "-P", "-m", "flurm.cli.main", "foreground"]
    if config_path is not None:
        arguments += ["--config", str(config_path.resolve())]
    inherited = {} if mark is None else {STARTING_FD: str(mark)}
    try:
        os.close(trusted_paths.make_directory(log_path.parent))
        return _Child(arguments, _environment(config) | inherited, log_path, mark)
    except OSError as error:
        key = "state_dir" if log_path.is_relative_to(config.state_dir) else "log_dir"
        raise click.ClickException(
            f"cannot log to {log_path}: {error.strerror}; set {key} to a different directory"
        ) from error


def _up(config: Config, child: _Child, log_path: Path) -> dict[str, Any]:
    """Wait until the controller serves, or is known to wait for others; returns its status. Raises ClickException where
    neither comes to be."""
    began_s, is_told = time.monotonic(), False
    while (passed_s := time.monotonic() - began_s) < READY_TIMEOUT_S:
        _check_runs(child)
        try:
            status: dict[str, Any] = ask(config, "/api/status", timeout_s=2.0)
        except NotRunning:
            status = {"pid": None}
            _end_without_a_socket(config, child)
        if status["pid"] == child.process.pid and (_serves(status) or _waits(status, passed_s)):
            return status
        if passed_s > SLOW_S and not is_told:
            is_told = True
            click.echo(
                f"the controller is still starting (pid {child.process.pid}); the disk may be slow; see {log_path}",
                err=True,
            )
        time.sleep(POLL_S)
    raise click.ClickException(
        f"the controller (pid {child.process.pid}) is running but is not ready after {READY_TIMEOUT_S:g} s; see "
        f"{log_path}"
    )


def _check_runs(child: _Child) -> None:
    """Raises ClickException where the controller has ended."""
    if (ended := child.process.poll()) == 0:
        raise click.ClickException("the controller was stopped during startup")
    if ended is not None:
        raise click.ClickException(f"the controller did not start: {child.last_words()}")


def _end_without_a_socket(config: Config, child: _Child) -> None:
    """One that cannot have its control socket could be neither asked nor stopped. Raises ClickException then."""
    path = str(Path(config.state_dir) / CONTROL_SOCKET)
    with contextlib.suppress(OSError):  # its log is being rotated
        if why := child.why_not_at(path):
            child.process.terminate()
            raise click.ClickException(
                f"the controller cannot create its control socket {path}: {why}; set state_dir to a directory on "
                "another file system"
            )


def _await_own_node(config: Config, child: _Child) -> None:
    """Until it has registered, a job would be told that its nodes are down. Raises ClickException."""
    deadline_s = time.monotonic() + NODE_S
    while time.monotonic() < deadline_s:
        _check_runs(child)
        with contextlib.suppress(NotRunning):
            if not ask(config, "/api/status", timeout_s=2.0)["awaits_own_node"]:
                return
        time.sleep(POLL_S)
    click.echo(
        f"Warning: the local node has not registered, so it cannot run jobs yet; see {Path(config.log_dir) / NODE_LOG}",
        err=True,
    )


def _next_commands(config_path: Path | None) -> list[str]:
    """What somebody who has just started a cluster may type as it stands."""
    flurm = "flurm" if shutil.which("flurm") else shlex.quote(str(Path(sys.executable).with_name("flurm")))
    named = []
    if config_path is not None and os.environ.get("FLURM_CONF") != str(config_path):
        named = [f"export FLURM_CONF={shlex.quote(str(config_path.absolute()))}"]
    return [*named, f'{flurm} sbatch --wrap "echo Hello FLURM"', f"{flurm} squeue"]


def _serves(status: dict[str, Any]) -> bool:
    return bool(status["status"] == "healthy" and status["serves"])


def _waits(status: dict[str, Any], passed_s: float) -> bool:
    """Once it has looked at itself, so that `flurm status` can tell more."""
    knows = status["status"] != "starting"
    return knows and (status["waits_for"] == "to be added" or bool(status["waits_for"] and passed_s > ELECTION_S))
