"""The node daemon that a controller brings along: a program of its own, which is started again when it fails.

Its jobs outlive it, and it may outlive the controller: the next one finds it at work.

Its name is the host's, and a laptop or a container may have another at each start. To the cluster that would be a node
removed, whose jobs fail. So a cluster of one machine goes by the former name while the spool has steps of that.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec
import structlog

from flurm.config import Config, ConfigError, load
from flurm.config.machine import Machine, this_machine
from flurm.node import daemon, spool
from flurm.portable.kernel import limit_files_of
from flurm.storage import trusted_paths
from flurm.threads import helper

__all__ = ["EmbeddedNode", "machine_as_before"]

GRACE_S = 5.0
AGAIN_S = 1.0

log = structlog.get_logger(__name__)


class EmbeddedNode:
    """Starts it when made. `config` gives the configuration in force; `files` is how many it may have open, as what it
    passes on to jobs is not the controller's."""

    def __init__(self, config: Callable[[], Config], config_path: Path | None, files: tuple[int, int]) -> None:
        self._config, self._config_path, self._files = config, config_path, files
        self._stopped = threading.Event()
        self._process = self._start()

    def _start(self) -> subprocess.Popen[bytes]:
        """The daemon, or one that ends at once, where one from before still serves its spool."""
        config = self._config()
        with _log_in(Path(config.log_dir)) as log_file:
            process = subprocess.Popen(
                daemon.command(config, self._config_path),
                stdin=subprocess.DEVNULL,
                stdout=log_file,
                stderr=log_file,
                start_new_session=True,
            )
        limit_files_of(process.pid, self._files)
        helper("restarts the embedded node daemon if it fails", lambda: self._watch(process)).start()
        return process

    def _watch(self, process: subprocess.Popen[bytes]) -> None:
        """Start it again when it ends without being told to."""
        status = process.wait()
        if not self._stopped.wait(AGAIN_S) and status != 0:
            log.warning("embedded node daemon exited; restarting it", status=status)
            self._process = self._start()

    def reopen_log(self) -> None:
        """Have it write to the log file that has the name now."""
        if self._process.poll() is None:
            self._process.send_signal(signal.SIGUSR2)

    def stop(self) -> None:
        """Have it end, and wait for that for a moment."""
        self._stopped.set()
        if self._process.poll() is None:
            self._process.send_signal(signal.SIGTERM)
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(GRACE_S)


def machine_as_before(config: Config) -> Machine | None:
    """This machine under the name that it had when its unfinished steps began; None where today's name is to hold."""
    if not config.embedded_node or config.slurm_conf is not None:
        return None
    with contextlib.suppress(OSError, ConfigError):
        plans = (spool.read_record(each.parent, spool.PLAN) for each in Path(config.slurmd.spool_dir).glob("job*/plan"))
        name = next((plan["node"] for plan in plans if plan), config.slurmd.node_name)
        if name != config.slurmd.node_name:
            machine = msgspec.structs.replace(this_machine(), hostname=name)
            before = load(config.source, machine=machine)
            is_alone = [each.name for each in before.nodes] == [name] and before.embedded_node
            return machine if is_alone and all(each.all_nodes for each in before.partitions) else None
    return None


@contextlib.contextmanager
def _log_in(directory: Path) -> Iterator[int | None]:
    """The node daemon's log; None, for the controller's own, where it cannot be opened."""
    handle = None
    try:
        os.close(trusted_paths.make_directory(directory))
        handle = trusted_paths.open_log(directory / daemon.LOG)
    except OSError as error:
        log.warning(
            "cannot open the embedded node daemon's log file; using the controller's log",
            log=str(directory / daemon.LOG),
            reason=str(error),
        )
    try:
        yield handle
    finally:
        if handle is not None:
            os.close(handle)
