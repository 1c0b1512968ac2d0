"""The daemon of a managed login host, which serves the MUNGE socket and keeps the configuration current."""

import contextlib
import os
import threading
from collections.abc import Callable

import msgspec
import structlog

from flurm.app.host_sync import HostSync
from flurm.config import Config, create_signer
from flurm.net.server.munge_service import MungeService
from flurm.node.daemon_startup import SpoolLock, local_spool_dir
from flurm.portable import trusted_paths
from flurm.slurm.name_service import current_user_name
from flurm.upgrade import handover
from flurm.upgrade.catalog import running_directory, running_version
from flurm.upgrade.installation import Installation, selected_release
from flurm.upgrade.requests import TIMEOUT_S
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
        """Serve until `stop_requested` is set, and restart after an upgrade.

        Raises ConfigError, SpoolLockedError or OSError.
        """
        release = selected_release()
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
            handover.report()
            while not self.stop_requested.wait(0.5):  # Python runs signal handlers only when this thread wakes.
                if (selected := selected_release()) != release:
                    log.info("restarting with the cluster's release", release=selected)
                    restart = _prepare_restart(selected, lock)
                    cleanup.close()
                    restart.execute(0)


def _prepare_restart(release: str, lock: SpoolLock) -> handover.Restart:
    """Prepare a restart in place, in which commands wait at the MUNGE socket. Raises UpgradeError or OSError."""
    assert handover.invocation is not None
    running = handover.Handover(
        format=handover.FORMAT,
        command=handover.invocation.command,
        release=handover.ReleaseLocation(running_version(), str(running_directory())),
        installed=str(running_directory()),
        timeout_s=TIMEOUT_S,
    )
    target = handover.ReleaseLocation(release or "as installed", str(Installation().directory_of(release)))
    return handover.Restart(msgspec.structs.replace(running, release=target), running, [lock.path])
