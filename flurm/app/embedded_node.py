"""The embedded node daemon, which the controller runs as a subprocess and restarts if it fails.

Its jobs outlive it. It can also outlive the controller, and the next controller then finds it running.

The node is named after the host, and a laptop or container may have a new host name at each start. The cluster would
treat that as a removed node and fail its jobs. A single-host cluster therefore keeps the previous name while the spool
holds steps that were started under it.
"""

from __future__ import annotations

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

from flurm.config import Config, ConfigError, load
from flurm.config.machine import Machine, detect_machine
from flurm.node import daemon_startup, spool
from flurm.portable.kernel import set_process_file_limit
from flurm.storage import trusted_paths
from flurm.util.supervised_threads import ServiceThread

__all__ = ["EmbeddedNode", "machine_with_previous_name"]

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
        self._process = self._start()
        ServiceThread("restarts the embedded node daemon if it fails", self._restart_on_failure).start()

    def _start(self) -> subprocess.Popen[bytes]:
        """Start the daemon. It exits at once if an earlier daemon still owns the spool."""
        config = self._config()
        with _open_node_log(Path(config.log_dir)) as log_file:
            process = subprocess.Popen(
                daemon_startup.flurmd_command(config, self._config_path),
                stdin=subprocess.DEVNULL,
                stdout=log_file,
                stderr=log_file,
                start_new_session=True,
            )
        set_process_file_limit(process.pid, self._nofile_limits)
        return process

    def _restart_on_failure(self) -> None:
        """Restart the daemon each time that it fails, until it exits normally or a stop is requested."""
        while (status := self._wait_for_exit()) != 0 and not self._stopped.wait(RESTART_DELAY_S):
            log.warning("embedded node daemon exited; restarting it", status=status)
            try:
                self._process = self._start()
            except OSError as error:
                log.error("cannot start the embedded node daemon; will retry", reason=str(error))

    def _wait_for_exit(self) -> int:
        """Wait for the daemon to exit and return its status.

        An exception that interrupts a blocking `wait` can lose the status, which then reads as a normal exit.
        """
        while (status := self._process.poll()) is None:
            time.sleep(POLL_INTERVAL_S)
        return status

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
