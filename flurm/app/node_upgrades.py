"""flurmd's part in a change of release. Running steps keep the code with which they were started."""

import threading
from collections.abc import Callable
from pathlib import Path

import pykka

from flurm.config import ConfigError
from flurm.node import upgrade_requests as node_requests
from flurm.node.daemon import messages as m
from flurm.node.daemon.environment import NodeEnvironment
from flurm.node.daemon_startup import LOCK_FILE
from flurm.otp import OtpError, System, debug
from flurm.otp.code import Loader
from flurm.otp.release import PACKAGES
from flurm.otp.upgrade import UpgradeError, Upgrader
from flurm.upgrade import handover
from flurm.upgrade.catalog import running_version
from flurm.upgrade.manager import ReleaseManager

CALL_TIMEOUT_S = 20.0


class NodeUpgrades(ReleaseManager):
    """Changes the release of a flurmd."""

    helper_packages = (
        "flurm.node", "flurm.net", "flurm.storage", "flurm.config", "flurm.portable", "flurm.core", "flurm.util",
        "protocol",
    )  # fmt: skip

    def __init__(
        self, system: System[NodeEnvironment], check: Callable[[], None], interrupt: Callable[[], None]
    ) -> None:
        """`check` validates the configuration, and `interrupt` ends the wait of the daemon's main thread."""
        self._system, self._check, self._spool_dir = system, check, Path(system.env.settings.spool_dir)
        upgrader = Upgrader(system, Loader(PACKAGES, lambda cls: issubclass(cls, pykka.Actor)), running_version())
        super().__init__(system, upgrader, self._spool_dir, self._spool_dir / LOCK_FILE, interrupt)
        self._serving = threading.Lock()

    def serve_requests(self) -> None:
        """Answer the waiting requests, unless another thread is doing so. A client repeats its signal."""
        if self._serving.acquire(blocking=False):
            try:
                node_requests.serve_requests(self._spool_dir, self)
            finally:
                self._serving.release()

    def stop_serving(self) -> None:
        """Wait for the current reply to be written, and leave further requests to the next release."""
        self._serving.acquire(timeout=CALL_TIMEOUT_S)

    def _find_problem(self) -> str:
        # The actors that talk to the controller block while it is down, which must not cause a rollback.
        if missing := [name for name in (m.REPORTER, m.REGISTRAR) if self._system.whereis(name) is None]:
            return f"{missing[0]} is not running"
        try:
            debug.get_status(self._system, m.STEPS, CALL_TIMEOUT_S)
            is_serving = self._system.env.listener.is_open and self._system.which_children("flurmd_handler_pool")
        except OtpError as error:
            return str(error)
        return "" if is_serving else "the node daemon does not serve requests"

    def _check_can_restart(self, result: handover.CheckResult) -> None:
        try:
            self._check()
        except ConfigError as error:
            raise UpgradeError(f"the node daemon could not start with its current configuration: {error}") from error
