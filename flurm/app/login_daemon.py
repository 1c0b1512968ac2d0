"""The daemon of a managed login host, which serves the MUNGE socket and keeps the configuration current."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Callable

import structlog

from flurm.app.host_sync import HostSync
from flurm.config import Config, create_signer
from flurm.net.server.munge_service import MungeService
from flurm.node.daemon_startup import SpoolLock, local_spool_dir
from flurm.portable import trusted_paths
from flurm.slurm.name_service import current_user_name
from protocol.auth import Signer

log = structlog.get_logger(__name__)


class LoginDaemon:
    """The form that `flurmd` takes on a login host. It opens no port, and holds the same lock file as on a node."""

    def __init__(self, config: Config, *, replace: bool = False) -> None:
        """Create the daemon without starting it. `replace` takes over from one that is running."""
        self._config, self._replace = config, replace
        self.sync = HostSync(config)
        self.stop_requested = threading.Event()

    def run(self, notify_ready: Callable[[], None]) -> None:
        """Serve until `stop_requested` is set. Raises ConfigError, SpoolLockedError or OSError."""
        signer, spool_dir = create_signer(self._config), local_spool_dir(self._config)
        os.close(trusted_paths.make_directory(spool_dir))
        lock = SpoolLock(spool_dir)
        lock.acquire(replace=self._replace)
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(lock.release)
            if isinstance(signer, Signer) and (
                munge := MungeService.from_config(self._config, signer.key, current_user_name)
            ):
                munge.start()
                cleanup.callback(munge.close)
            self.sync.refresh()
            self.sync.start(lambda: None)
            cleanup.callback(self.sync.close)
            log.info("login host daemon ready", pid=os.getpid())
            notify_ready()
            while not self.stop_requested.wait(0.5):  # Python runs signal handlers only when this thread wakes.
                pass
