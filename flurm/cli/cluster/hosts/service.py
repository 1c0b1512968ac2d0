"""Runs a host's daemon: as a systemd unit, in the background, or as a child that a container's command waits for."""

import contextlib
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

import click

from flurm.cli.cluster.hosts import installation
from flurm.cli.common import CONTROLLER_LOG, write_public_file
from flurm.config import Config
from flurm.config.directories import is_spare
from flurm.node.daemon_startup import LOG_FILE, SpoolLock, local_spool_dir
from flurm.portable import trusted_paths
from flurm.storage.lock import local_holder_pid

UNIT_DIRECTORY = Path("/etc/systemd/system")
UNIT_HEADER = "# Installed by `flurm init` or `flurm join`. Use `systemctl edit` to change it.\n"
READY_TIMEOUT_S, STOP_TIMEOUT_S, POLL_S, NOTICE_AFTER_S = 600.0, 120.0, 0.2, 20.0
LOG_TAIL_LINES, LOG_TAIL_BYTES = 5, 8192
_FORWARDED_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR2)

foreground_option = click.option(
    "--foreground", is_flag=True, help="Keep running with the daemon and show its log, as a container needs."
)


def render_unit(name: str, argv: list[str], environment: dict[str, str] | None = None) -> str:
    """Return the text of the systemd unit `name` that runs the command `argv` with these variables."""
    lines = [f"Environment={_quote(f'{variable}={value}')}" for variable, value in (environment or {}).items()]
    lines += ["ExecStart=" + " ".join(map(_quote, argv)).replace("$", "$$")]
    template = Path(__file__).with_name(name).read_text()
    return UNIT_HEADER + re.sub(r"(?m)^ExecStart=.*", lambda _: "\n".join(lines), template)


def _quote(word: str) -> str:
    return json.dumps(word, ensure_ascii=False).replace("%", "%%")


class Service:
    """The daemon of this host: the controller, or flurmd on a node or a login host. Methods raise ClickException."""

    def __init__(self, config: Config, foreground: bool = False) -> None:
        """Refer to the daemon that `config` describes, whether or not it is running."""
        self.config, self.foreground = config, foreground
        self._is_controller = config.host_role in (None, "controller")
        self._unit = UNIT_DIRECTORY / ("flurm.service" if self._is_controller else "flurmd.service")
        self._log = Path(
            config.log_dir, CONTROLLER_LOG if self._is_controller and not is_spare(config.state_dir) else LOG_FILE
        )
        self._child: subprocess.Popen[bytes] | None = None
        has_systemd = os.geteuid() == 0 and Path("/run/systemd/system").is_dir()
        self._uses_systemd = has_systemd and not foreground and config.host_role is not None

    @property
    def pid(self) -> int | None:
        """The process ID of the running daemon, or None."""
        if self._is_controller and not is_spare(self.config.state_dir):
            return local_holder_pid(Path(self.config.state_dir))
        lock = SpoolLock(local_spool_dir(self.config))
        return lock.holder_pid() if lock.is_held() else None

    def check_unit(self) -> None:
        """Fail if `start` would replace a unit that an administrator has installed or masked."""
        if self._uses_systemd and os.path.lexists(self._unit) and not self._owns_unit():
            raise click.ClickException(f"{self._unit} was installed by hand; disable and remove it first")

    def check_installation(self) -> None:
        """Fail if `start` would make a unit run code that an ordinary user can modify. Warn if it already does."""
        if not self._uses_systemd or (problem := installation.find_problem()) is None:
            return
        text = f"{self._unit.name} runs as root, and this installation is not safe for that: {problem}"
        if not self.runs_this_installation():
            raise click.ClickException(f"{text}. Alternatively, {installation.ADVICE}")
        click.echo(f"Warning: {text}.", err=True)

    def runs_this_installation(self) -> bool:
        """Return whether FLURM has installed a unit that starts this process's Python."""
        return self._owns_unit() and f"ExecStart={_quote(sys.executable)} " in self._unit.read_text()

    def start(self) -> None:
        """Install the unit if systemd is in use, and start the daemon unless it is running."""
        program = ("flurm.cli.main", "foreground") if self._is_controller else ("flurm.cli.flurmd", "--foreground")
        argv = [sys.executable, "-P", "-m", *program, *(("--config", self.config.source) if self.config.source else ())]
        if self._uses_systemd:
            self.check_unit()
            write_public_file(self._unit, render_unit(self._unit.name, argv, installation.unit_environment()))
            self._systemctl("daemon-reload")
            self._systemctl("enable", *(() if self.pid else ("--now",)), self._unit.name)
        elif self.foreground:
            if pid := self.pid:
                raise click.ClickException(f"the daemon is already running (pid {pid}); stop it or omit --foreground")
            self._child = _spawn(argv, None)
        elif not self.pid:
            os.close(trusted_paths.make_directory(self._log.parent))
            with os.fdopen(trusted_paths.open_log(self._log), "ab") as log:
                self._child = _spawn(argv, log.fileno())

    def wait_until_ready(self, find_obstacle: Callable[[], str | None]) -> None:
        """Wait until `find_obstacle` no longer returns a reason. Fail if the daemon exits or takes too long."""
        started_s, has_notified = time.monotonic(), False
        while (obstacle := find_obstacle()) is not None:
            if self._has_exited():
                raise click.ClickException(f"the daemon did not start{self._log_tail()}")
            if (elapsed_s := time.monotonic() - started_s) > READY_TIMEOUT_S:
                raise click.ClickException(f"not ready after {READY_TIMEOUT_S:g} s: {obstacle}{self._log_tail()}")
            if elapsed_s > NOTICE_AFTER_S and not has_notified:
                click.echo(f"still waiting: {obstacle}", err=True)
                has_notified = True
            time.sleep(POLL_S)

    def remove(self) -> None:
        """Stop the daemon and remove its unit. Running jobs continue."""
        if self._uses_systemd and self._owns_unit():
            self._systemctl("disable", "--now", self._unit.name)
            self._unit.unlink()
            self._systemctl("daemon-reload")
        self.stop()

    def stop(self) -> None:
        """Terminate the daemon if it is running, and wait until it has exited. Running jobs continue."""
        if pid := self._running_pid():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
        deadline_s = time.monotonic() + STOP_TIMEOUT_S
        while pid := self._running_pid():
            if time.monotonic() > deadline_s:
                raise click.ClickException(f"the daemon (pid {pid}) has not exited after {STOP_TIMEOUT_S:g} s")
            time.sleep(POLL_S)

    def finish(self) -> None:
        """With --foreground, exit when the daemon does. Otherwise say how the daemon runs, and return."""
        if self.foreground:
            self._supervise()
        if self._uses_systemd:
            click.echo(f"{self._unit.name} is enabled, so it starts at boot. Log: journalctl -u {self._unit.stem}")
        else:
            command = "flurm start" if self._is_controller else "flurmd"
            click.echo(f"No systemd unit was installed, so run `{command}` after a reboot. Log: {self._log}")

    def _supervise(self) -> NoReturn:
        assert self._child is not None
        pid = self._child.pid
        for number in _FORWARDED_SIGNALS:
            signal.signal(number, lambda received, _: os.kill(pid, received))
        while (ended := os.wait())[0] != pid:  # As a container's first process, this one inherits all orphans.
            pass
        code = os.waitstatus_to_exitcode(ended[1])
        sys.exit(code if code >= 0 else 128 - code)

    def _running_pid(self) -> int | None:
        return self._child.pid if self._child is not None and self._child.poll() is None else self.pid

    def _owns_unit(self) -> bool:
        return self._unit.exists() and self._unit.read_bytes().startswith(UNIT_HEADER.encode())

    def _has_exited(self) -> bool:
        if self._running_pid():
            return False
        return not self._uses_systemd or _run("systemctl", "is-active", self._unit.name).returncode != 0

    def _systemctl(self, *arguments: str) -> None:
        if (result := _run("systemctl", *arguments)).returncode:
            raise click.ClickException(f"`{shlex.join(result.args)}` failed: {result.stderr.strip()}{self._log_tail()}")

    def _log_tail(self) -> str:
        text = ""
        with contextlib.suppress(OSError):
            if self._uses_systemd:
                text = _run(
                    "journalctl", "-qo", "cat", f"-n{LOG_TAIL_LINES}", f"_SYSTEMD_UNIT={self._unit.name}"
                ).stdout
            elif not self.foreground:
                with self._log.open("rb") as log:
                    log.seek(max(0, self._log.stat().st_size - LOG_TAIL_BYTES))
                    text = log.read().decode(errors="replace")
        return "\n".join(["; its log ends with:", *text.splitlines()[-LOG_TAIL_LINES:]]) if text else ""


def _spawn(argv: list[str], log_fd: int | None) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        argv, stdin=subprocess.DEVNULL, stdout=log_fd, stderr=log_fd, cwd="/", start_new_session=True
    )


def _run(*argv: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(argv, capture_output=True, text=True, errors="replace", check=False)
