"""The embedded node daemon, which the controller runs as a subprocess and restarts if it fails.

Its jobs outlive it. It can also outlive the controller, and the next controller then finds it running. One of several
controllers leaves it running on purpose if it has fenced runs, which would be frozen without it.

The node is named after the host, and a laptop or container may have a new host name at each start. The cluster would
treat that as a removed node and fail its jobs. A single-host cluster therefore keeps the previous name while the spool
holds steps that were started under it.
"""

import contextlib
import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec
import structlog

from flurm.app import controller_priority
from flurm.config import Config, ConfigError, load
from flurm.config.machine import Machine, detect_machine
from flurm.node import daemon_startup, spool
from flurm.node import upgrade_requests as node_requests
from flurm.node.upgrade_requests import NodeRequest
from flurm.portable import trusted_paths
from flurm.portable.kernel import set_process_file_limit
from flurm.upgrade import handover
from flurm.upgrade.catalog import running_directory
from flurm.util.supervised_threads import ServiceThread

STOP_TIMEOUT_S = 5.0
RESTART_DELAY_S = 1.0
POLL_INTERVAL_S = 0.25

log = structlog.get_logger(__name__)


class EmbeddedNode:
    """A supervised node daemon subprocess, started on construction.

    `config` returns the active configuration. `nofile_limits` is the daemon's open file limit, which jobs inherit and
    which therefore differs from the controller's.
    """

    def __init__(self, config: Callable[[], Config], config_path: Path | None, nofile_limits: tuple[int, int]) -> None:
        """Start a node daemon as a subprocess of the controller, and restart it whenever it fails.

        `config` returns the active configuration. `nofile_limits` is the daemon's soft and hard open file limit, which
        jobs inherit.
        """
        self._config, self._config_path, self._nofile_limits = config, config_path, nofile_limits
        self._stopped = threading.Event()
        self._is_outdated = False
        self._installed = Path(handover.received.installed) if handover.received else running_directory()
        self._process: subprocess.Popen[bytes] | _AdoptedProcess = _adopt_node() or self._start()
        ServiceThread("restarts the embedded node daemon if it fails", self._restart_on_failure).start()

    def _start(self) -> subprocess.Popen[bytes]:
        """Start the daemon. It exits at once if an earlier daemon still owns the spool."""
        config = self._config()
        environment = dict(os.environ)
        if (directory := running_directory()) != self._installed:
            environment["PYTHONPATH"] = os.pathsep.join(filter(None, (str(directory), os.environ.get("PYTHONPATH"))))
        with _open_node_log(Path(config.log_dir)) as log_file:
            process = subprocess.Popen(
                daemon_startup.flurmd_command(config, self._config_path),
                stdin=subprocess.DEVNULL,
                stdout=log_file,
                stderr=log_file,
                env=environment,
                start_new_session=True,
            )
        controller_priority.reset(process.pid)
        set_process_file_limit(process.pid, self._nofile_limits)
        return process

    def _restart_on_failure(self) -> None:
        """Restart the daemon each time that it fails, until it exits normally or a stop is requested."""
        while ((status := self._wait_for_exit()) != 0 or self._is_outdated) and not self._stopped.wait(RESTART_DELAY_S):
            log.warning("embedded node daemon exited; restarting it", status=status)
            try:
                self._process, self._is_outdated = self._start(), False
            except OSError as error:
                log.error("cannot start the embedded node daemon; will retry", reason=str(error))

    def _wait_for_exit(self) -> int:
        """Wait for the daemon to exit and return its status.

        An exception that interrupts a blocking `wait` can lose the status, which then reads as a normal exit.
        """
        while (status := self._process.poll()) is None:
            time.sleep(POLL_INTERVAL_S)
        return status

    def change_release(self, version: str, directory: Path | None, timeout_s: float) -> str:
        """Upgrade the daemon to the release in `directory`, or roll it back if that is None, and return the outcome.

        Raises UpgradeError or OSError.
        """
        if self._process.poll() == 0:
            return "stopped"
        if directory is not None and not (directory / "flurm").is_dir():  # The release contains only plugins.
            return "unchanged"
        spool_dir = daemon_startup.local_spool_dir(self._config())
        known = {row["state"]: row["version"] for row in node_requests.send_request(spool_dir, NodeRequest("versions"))}
        if known["runs"] == version:
            return "unchanged"
        if directory is None and known.get("before") != version:  # The daemon has been restarted since the upgrade.
            self._is_outdated = True
            self._process.send_signal(signal.SIGTERM)
            return "restarting"
        request = NodeRequest("upgrade" if directory else "rollback", str(directory or ""), timeout_s=timeout_s)
        return node_requests.change_release(spool_dir, request, lambda text: log.info("embedded node", progress=text))

    def detach(self) -> int:
        """Stop supervising the daemon, and return its PID so that the next release can adopt it."""
        self._stopped.set()
        return self._process.pid

    def reopen_log(self) -> None:
        """Signal the daemon to reopen its log file after rotation."""
        if self._process.poll() is None:
            self._process.send_signal(signal.SIGUSR2)

    def stop(self) -> None:
        """Send SIGTERM to the daemon and wait briefly for it to exit."""
        self._stopped.set()
        if self._process.poll() is None:
            self._process.send_signal(signal.SIGTERM)
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(STOP_TIMEOUT_S)


class _AdoptedProcess:
    """A child process that was started before a restart in place, with the methods of `Popen` that are needed here."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self._status: int | None = None
        self._lock = threading.Lock()

    def poll(self) -> int | None:
        """Return the exit status, or None if the process is still running."""
        with self._lock:
            try:
                if self._status is None and (result := os.waitpid(self.pid, os.WNOHANG))[0]:
                    self._status = os.waitstatus_to_exitcode(result[1])
            except ChildProcessError:  # After a crash, the rollback runs in another process.
                self._status = 1
            return self._status

    def wait(self, timeout: float) -> None:
        """Wait up to `timeout` seconds for the process to exit."""
        deadline_s = time.monotonic() + timeout
        while self.poll() is None and time.monotonic() < deadline_s:
            time.sleep(POLL_INTERVAL_S)

    def send_signal(self, number: int) -> None:
        """Signal the process, unless it has been reaped."""
        with self._lock:
            if self._status is None:
                os.kill(self.pid, number)


def _adopt_node() -> _AdoptedProcess | None:
    """Return the node daemon that the previous release handed over, if it is still a running child of this process."""
    if handover.received is None or not handover.received.node_pid:
        return None
    process = _AdoptedProcess(handover.received.node_pid)
    return process if process.poll() is None else None


def machine_with_previous_name(config: Config) -> Machine | None:
    """Return this host's description with the name under which its unfinished steps were started.

    Return None if the current host name should be used.
    """
    if not config.embedded_node or config.slurm_conf is not None:
        return None
    with contextlib.suppress(OSError, ConfigError):
        plans = (spool.read_plan(item.parent) for item in Path(config.slurmd.spool_dir).glob("job*/plan"))
        name = next((plan["node"] for plan in plans if plan), config.slurmd.node_name)
        if name != config.slurmd.node_name:
            machine = msgspec.structs.replace(detect_machine(), hostname=name)
            previous_config = load(config.source, machine=machine)
            is_single_node = [item.name for item in previous_config.nodes] == [name] and previous_config.embedded_node
            return machine if is_single_node and all(item.all_nodes for item in previous_config.partitions) else None
    return None


@contextlib.contextmanager
def _open_node_log(directory: Path) -> Iterator[int | None]:
    """Yield the descriptor of the node daemon's log, or None to use the controller's if opening fails."""
    fd = None
    try:
        os.close(trusted_paths.make_directory(directory))
        fd = trusted_paths.open_log(directory / daemon_startup.LOG_FILE)
    except OSError as error:
        log.warning(
            "cannot open the embedded node daemon's log file; using the controller's log",
            log=str(directory / daemon_startup.LOG_FILE),
            reason=str(error),
        )
    try:
        yield fd
    finally:
        if fd is not None:
            os.close(fd)
