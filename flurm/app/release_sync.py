"""Starts this host's updater (`flurm.cli.upgrades.updater`) when the cluster has an upgrade that it has not finished.

The updater is a process of its own, because it outlives the daemons' restarts. It holds the lock of a file in the state
directory, and writes the ID of the rollout there when it has finished.
"""

import fcntl
import os
import subprocess
import sys
import time
from pathlib import Path

import structlog

from flurm.config import Config
from flurm.util.backoff import next_delay_s
from flurm.util.interpreter import package_environment

LOCK_FILE = "updater.lock"
RETRY_DELAY_S, MAX_RETRY_DELAY_S = 10.0, 900.0

log = structlog.get_logger(__name__)


class ReleaseSync:
    """The daemon's side of the updater. Call `follow` from one thread."""

    def __init__(self) -> None:
        """Prepare to start the updater."""
        self._rollout_id, self._next_s, self._delay_s = "", 0.0, 0.0
        self._child: subprocess.Popen[bytes] | None = None

    def follow(self, config: Config, rollout_id: str) -> None:
        """Start the updater, unless it is running, has finished this rollout or has failed a moment ago."""
        if self._child is not None and self._child.poll() is not None:
            self._child = None
        if rollout_id != self._rollout_id:
            self._rollout_id, self._next_s, self._delay_s = rollout_id, 0.0, 0.0
        if not rollout_id or time.monotonic() < self._next_s:
            return
        self._delay_s = next_delay_s(self._delay_s, RETRY_DELAY_S, MAX_RETRY_DELAY_S)
        self._next_s = time.monotonic() + self._delay_s
        try:
            with open(os.open(Path(config.state_dir, LOCK_FILE), os.O_RDWR | os.O_CREAT, 0o600), "r+") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                if lock.read() != rollout_id:
                    self._child = _start_updater(config, rollout_id, lock.fileno())
        except BlockingIOError:
            self._delay_s = 0.0
        except OSError as error:
            log.error("cannot start the upgrade of this host; will retry", reason=str(error))


def _start_updater(config: Config, rollout_id: str, lock_fd: int) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        [sys.executable, "-P", "-m", "flurm.cli.upgrades.updater", str(config.source), rollout_id, str(lock_fd)],
        env=os.environ | package_environment(), pass_fds=(lock_fd,), stdin=subprocess.DEVNULL, cwd="/", umask=0o022,
        start_new_session=True,
    )  # fmt: skip
