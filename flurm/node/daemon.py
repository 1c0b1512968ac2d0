"""What surrounds a node daemon: the command that starts one, and the lock that keeps a spool to one daemon."""

from __future__ import annotations

import contextlib
import errno
import os
import signal
import socket
import sys
import time
from pathlib import Path

from flurm.config import Config, ConfigError, munge_key_path
from flurm.config.addresses import is_loopback
from flurm.config.records import bracketed
from flurm.net.ports import listening
from flurm.node import spool
from flurm.portable import processes
from flurm.storage import owner_lock, trusted_paths

LOCK = "flurmd.pid"
LOG = "flurmd.log"
"""In log_dir."""
PROGRAMS_S = 60.0
"""So long a daemon that is to stop waits for prologs and epilogs; systemd kills it after 90 s."""
_POLL_S = 0.02


class SpoolHeldError(Exception):
    """Another daemon has the spool."""


def command(config: Config, config_path: str | Path | None = None, *, bind: str = "") -> list[str]:
    """The argv of the node daemon that serves this host for a controller with this configuration.

    It takes over from a daemon that an earlier controller has left behind. To let it survive the controller, start it
    with `start_new_session=True`. No module is taken from the current directory (-P), which may be anybody's.
    """
    own = config.slurmd
    argv = [sys.executable, "-P", "-m", "flurm.cli.flurmd", "--foreground", "--replace"]
    if config_path is not None:
        argv += ["--config", str(config_path)]
    if config.source is None or config.source != str(config_path):  # else it reads them itself, and reads them again
        for each in own.controllers or config.all_controllers:
            argv += ["--controller", f"{bracketed(each.host)}:{each.port}"]
    argv += ["--node-name", own.node_name, "--port", str(own.slurmd_port), "--spool-dir", own.spool_dir]
    argv += ["--munge-key", munge_key_path(config), "--log-level", config.log_level]
    bind = bind or loopback_of(config)
    if bind:
        argv += ["--bind", bind]
    given = (("--cpus", own.cpus), ("--memory", own.memory))
    for option, value in given:
        if value is not None:
            argv += [option, str(value)]
    return argv


def port_of(config: Config, name: str) -> int:
    """Where the daemon of that node listens: its own declaration counts where [flurm.slurmd] names no other port."""
    own, node = config.slurmd.slurmd_port, config.node(name)
    return node.port if node is not None and own == config.slurmd_port else own


def port_refused(config: Config, port: int, error: OSError, bind: str = "") -> ConfigError:
    """What to say where a node daemon cannot listen."""
    if error.errno == errno.EADDRINUSE:
        expected = "the node daemon cannot listen: the port is in use; stop the other program or set a free port"
    else:
        where = f" on {bind}" if bind else ""
        expected = f"the node daemon cannot listen{where}: {error.strerror or error}"
    return ConfigError(expected, file=config.source or "defaults", key="slurmd_port", value=port)


def check(config: Config) -> None:
    """Raises ConfigError where this host's node daemon could not serve: its spool is closed, or its port taken.

    A daemon from before that still serves the spool makes room for the next, and so does not count.
    """
    own = config.slurmd
    spool_dir = _spool_of(config)
    try:
        os.close(trusted_paths.make_directory(spool_dir))
        if not os.access(spool_dir, os.W_OK):
            raise PermissionError(errno.EACCES, "the directory is not writable by this user")
    except OSError as error:
        expected = f"the node daemon cannot use this spool directory: {error.strerror}; choose a different one"
        raise ConfigError(
            expected, file=config.source or "defaults", key="slurmd.spool_dir", value=str(spool_dir)
        ) from error
    check_scripts_run(config, spool_dir)
    if is_serving(config):
        return
    port = port_of(config, own.node_name)
    try:
        listening(loopback_of(config), port).close()
    except OSError as error:
        raise port_refused(config, port, error) from error


def check_scripts_run(config: Config, spool_dir: Path) -> None:
    """Raises ConfigError where no batch script could be executed in a spool, which need not be there yet."""
    nearest = next(each for each in (spool_dir, *spool_dir.parents) if os.access(each, os.F_OK))
    if os.statvfs(nearest).f_flag & getattr(os, "ST_NOEXEC", 0):
        expected = (
            "batch scripts run from the spool directory, but its file system is mounted noexec; choose a different "
            "directory"
        )
        raise ConfigError(expected, file=config.source or "defaults", key="slurmd.spool_dir", value=str(spool_dir))


def is_serving(config: Config) -> bool:
    """Whether a daemon serves this host's spool."""
    return SpoolLock(_spool_of(config)).is_held()


def _spool_of(config: Config) -> Path:
    return Path(config.spool_dir_of(config.slurmd.node_name, socket.gethostname().partition(".")[0]))


class SpoolLock:
    """Held for as long as a daemon serves a spool; the file says by its process number who that is."""

    def __init__(self, spool_dir: str | Path) -> None:
        self.path = Path(spool_dir) / LOCK
        self._handle = -1

    def take(self, *, replace: bool = False, patience_s: float = PROGRAMS_S + 20.0) -> None:
        """Take the lock. With `replace`, whoever holds it is asked to stop first (its jobs run on). Raises
        SpoolHeldError, OSError."""
        spool.take_over(self.path.parent)
        deadline_s = time.monotonic() + patience_s
        asked: set[int] = set()
        while not self._try():
            holder = self.holder()
            if not replace or time.monotonic() > deadline_s:
                raise SpoolHeldError(
                    f"spool directory {self.path.parent} is in use by another flurmd (process "
                    f"{holder or 'unknown'}): stop it, or use a different --spool-dir"
                )
            if holder and holder not in asked and self._ask_to_stop(holder):
                asked.add(holder)
            time.sleep(_POLL_S)
        os.ftruncate(self._handle, 0)
        os.pwrite(self._handle, f"{os.getpid()}\n".encode(), 0)

    def holder(self) -> int | None:
        """The process number in the file, None where there is none."""
        try:
            return int(self.path.read_text())
        except (OSError, ValueError):
            return None

    def is_held(self) -> bool:
        """Whether a daemon of this host serves the spool."""
        return bool((holder := self.holder()) and processes.has_open(holder, self.path))

    def release(self) -> None:
        """Let go; the file stays, empty."""
        if self._handle >= 0:
            os.ftruncate(self._handle, 0)
            os.close(self._handle)
            self._handle = -1

    def _try(self) -> bool:
        with contextlib.suppress(BlockingIOError):
            self._handle = owner_lock.take(self.path)
            return True
        return False

    def _ask_to_stop(self, holder: int) -> bool:
        """Whether the daemon that the file names was asked: one that was killed leaves a number that others get."""
        return processes.signal_one(holder, signal.SIGTERM, lambda: processes.has_open(holder, self.path))


def loopback_of(config: Config) -> str:
    """The loopback address that this node has for its controller: then nobody else need reach it. Empty for others."""
    node = config.node(config.slurmd.node_name)
    address = node.address if node is not None else ""
    return address if is_loopback(address) else ""
