"""Starting flurmd: its command line, preflight checks and the lock on its spool directory."""

import contextlib
import errno
import os
import signal
import socket
import sys
import time
from pathlib import Path

from flurm.config import Config, ConfigError, munge_key_path
from flurm.config.addresses import flurmd_port, is_loopback
from flurm.config.local_host import NODE_LOCK_FILE
from flurm.config.records import bracket_ipv6
from flurm.net.ports import listen_on
from flurm.node import spool
from flurm.portable import processes, trusted_paths
from flurm.storage import owner_lock

LOCK_FILE = NODE_LOCK_FILE
LOG_FILE = "flurmd.log"
"""The name of the log file in log_dir."""
SCRIPT_DRAIN_TIMEOUT_S = 60.0
"""How long a stopping flurmd waits for prologs and epilogs. systemd kills it after 90 s."""
_POLL_S = 0.02


class SpoolLockedError(Exception):
    """Another flurmd is using the spool directory."""


def flurmd_command(config: Config, config_path: str | Path | None = None, *, bind: str = "") -> list[str]:
    """Return the argv that starts flurmd on this host for a controller with this configuration.

    The new daemon replaces one left by an earlier controller. Start it with `start_new_session=True` to let it outlive
    the controller. `-P` prevents imports from the current directory, which is untrusted.
    """
    slurmd = config.slurmd
    argv = [sys.executable, "-P", "-m", "flurm.cli.flurmd", "--foreground", "--replace"]
    if config_path is not None:
        argv += ["--config", str(config_path)]
    if config.source is None or config.source != str(config_path):  # Otherwise flurmd reads and reloads them itself.
        for controller in slurmd.controllers or config.all_controllers:
            argv += ["--controller", f"{bracket_ipv6(controller.host)}:{controller.port}"]
    argv += ["--node-name", slurmd.node_name, "--port", str(slurmd.slurmd_port), "--spool-dir", slurmd.spool_dir]
    argv += ["--munge-key", munge_key_path(config), "--log-level", config.log_level]
    bind = bind or loopback_bind_address(config)
    if bind:
        argv += ["--bind", bind]
    overrides = (("--cpus", slurmd.cpus), ("--memory", slurmd.memory))
    for option, value in overrides:
        if value is not None:
            argv += [option, str(value)]
    return argv


def make_listen_error(config: Config, port: int, error: OSError, bind: str = "") -> ConfigError:
    """Return the ConfigError that explains why flurmd cannot listen on a port."""
    if error.errno == errno.EADDRINUSE:
        message = "the node daemon cannot listen: the port is in use; stop the other program or set a free port"
    else:
        where = f" on {bind}" if bind else ""
        message = f"the node daemon cannot listen{where}: {error.strerror or error}"
    return ConfigError(message, file=config.source or "defaults", key="slurmd_port", value=port)


def check_can_start(config: Config) -> None:
    """Raise ConfigError if flurmd cannot start here because its spool or port is unusable."""
    slurmd = config.slurmd
    spool_dir = local_spool_dir(config)
    try:
        os.close(trusted_paths.make_directory(spool_dir))
        if not os.access(spool_dir, os.W_OK):
            raise PermissionError(errno.EACCES, "the directory is not writable by this user")
    except OSError as error:
        message = f"the node daemon cannot use this spool directory: {error.strerror}; choose a different one"
        raise ConfigError(
            message, file=config.source or "defaults", key="slurmd.spool_dir", value=str(spool_dir)
        ) from error
    check_spool_allows_exec(config, spool_dir)
    # A running flurmd releases the port to its replacement.
    if is_flurmd_running(config):
        return
    port = flurmd_port(config, slurmd.node_name)
    try:
        listen_on(loopback_bind_address(config), port).close()
    except OSError as error:
        raise make_listen_error(config, port, error) from error


def check_spool_allows_exec(config: Config, spool_dir: Path) -> None:
    """Raise ConfigError if the spool directory, which need not exist yet, is on a noexec mount."""
    nearest = next(path for path in (spool_dir, *spool_dir.parents) if os.access(path, os.F_OK))
    if os.statvfs(nearest).f_flag & getattr(os, "ST_NOEXEC", 0):
        message = (
            "batch scripts run from the spool directory, but its file system is mounted noexec; choose a different "
            "directory"
        )
        raise ConfigError(message, file=config.source or "defaults", key="slurmd.spool_dir", value=str(spool_dir))


def is_flurmd_running(config: Config) -> bool:
    """Return whether a flurmd holds the lock on this host's spool directory."""
    return SpoolLock(local_spool_dir(config)).is_held()


def local_spool_dir(config: Config) -> Path:
    """Return the spool directory of the flurmd on this host."""
    return Path(config.node_spool_dir(config.slurmd.node_name, socket.gethostname().partition(".")[0]))


class SpoolLock:
    """The lock file that restricts a spool directory to one flurmd and holds that daemon's PID."""

    def __init__(self, spool_dir: str | Path) -> None:
        """Refer to flurmd's lock file in `spool_dir` without creating or locking it."""
        self.path = Path(spool_dir) / LOCK_FILE
        self._fd = -1

    def acquire(self, *, replace: bool = False, timeout_s: float = SCRIPT_DRAIN_TIMEOUT_S + 20.0) -> None:
        """Acquire the lock. With `replace`, first stop the flurmd that holds it; its jobs keep running.

        Raises SpoolLockedError or OSError.
        """
        spool.ensure_owned(self.path.parent)
        deadline_s = time.monotonic() + timeout_s
        signalled: set[int] = set()
        while not self._try_acquire():
            holder = self.holder_pid()
            if not replace or time.monotonic() > deadline_s:
                raise SpoolLockedError(
                    f"spool directory {self.path.parent} is in use by another flurmd (process "
                    f"{holder or 'unknown'}): stop it, or use a different --spool-dir"
                )
            if holder and holder not in signalled and self._terminate_holder(holder):
                signalled.add(holder)
            time.sleep(_POLL_S)
        os.ftruncate(self._fd, 0)
        os.pwrite(self._fd, f"{os.getpid()}\n".encode(), 0)

    def holder_pid(self) -> int | None:
        """Return the PID in the lock file, or None if there is none."""
        try:
            return int(self.path.read_text())
        except OSError, ValueError:
            return None

    def is_held(self) -> bool:
        """Return whether a running process on this host holds the lock."""
        return bool((holder := self.holder_pid()) and processes.has_open(holder, self.path))

    def release(self) -> None:
        """Release the lock and leave the file empty."""
        if self._fd >= 0:
            os.ftruncate(self._fd, 0)
            os.close(self._fd)
            self._fd = -1

    def _try_acquire(self) -> bool:
        """Lock flurmd's spool directory without blocking. Return False if it is already locked."""
        with contextlib.suppress(BlockingIOError):
            self._fd = owner_lock.acquire(self.path)
            return True
        return False

    def _terminate_holder(self, holder: int) -> bool:
        """Send SIGTERM to the lock's holder and return whether it was sent.

        The process must have the lock file open, because the PID of a killed daemon may have been reused.
        """
        return processes.send_signal(holder, signal.SIGTERM, lambda: processes.has_open(holder, self.path))


def loopback_bind_address(config: Config) -> str:
    """Return this node's address if it is a loopback address, or "" otherwise.

    A node that the controller reaches by loopback need not listen on any other address.
    """
    node = config.node(config.slurmd.node_name)
    address = node.address if node is not None else ""
    return address if is_loopback(address) else ""
