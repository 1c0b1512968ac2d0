"""Console calls that list, upgrade and roll back releases (`flurm upgrade`, `reload`, `versions`)."""

import hashlib
from typing import Any

import structlog

from flurm import nesting
from flurm.controller import messages as m
from flurm.controller.environment import ControllerSystem
from flurm.controller.names import SCHEDULER
from flurm.controller.snapshots import snapshot_now
from flurm.otp import OtpError
from flurm.otp.release import MANIFEST
from flurm.upgrade.manager import translate_errors
from flurm.upgrade.requests import TIMEOUT_S

CYCLE_TIMEOUT_S = 35.0

log = structlog.get_logger(__name__)


class Releases:
    """The console's `releases` object, which manages the code that this controller runs."""

    def __init__(self, system: ControllerSystem) -> None:
        """Bind the admin console's `releases` calls to the controller's code upgrader, which must exist."""
        self._system = system
        assert system.env.upgrader is not None and system.env.releases is not None
        self._upgrader, self._manager = system.env.upgrader, system.env.releases

    def versions(self) -> list[dict[str, Any]]:
        """List the running, previous and available releases."""
        return self._manager.versions()

    def dry_run(self, where: str, restart: bool = False) -> dict[str, Any]:
        """Check an upgrade without changing anything, and return its method and steps."""
        return self._manager.dry_run(where, restart)

    def plan(self, where: str) -> list[dict[str, Any]]:
        """Check an upgrade and return its steps without changing anything."""
        result = self.dry_run(where)
        return result["steps"] or [{"do": result["method"], "module": None, "extra": None}]

    def upgrade(self, where: str, restart: bool = False, timeout_s: float = TIMEOUT_S, wait: bool = True) -> str:
        """Upgrade to a release, given as a directory or as a version in STATE_DIR/releases.

        A restart in place needs `wait=False`. Then poll `outcome` while the reply starts with "in progress: ".
        """
        snapshot_now(self._system.env)
        return self._manager.upgrade(where, restart, timeout_s, wait)

    def rollback(self, restart: bool = False, timeout_s: float = TIMEOUT_S, wait: bool = True) -> str:
        """Roll back to the previous release. The options are those of `upgrade`."""
        snapshot_now(self._system.env)
        return self._manager.rollback(restart, timeout_s, wait)

    def outcome(self) -> str:
        """Return the result of the latest upgrade or rollback, or say that it is in progress."""
        return self._manager.outcome()

    def reload(self, module: str) -> str:
        """Reload one Python module from its source file."""
        message = self._upgrader.reload(nesting.resolve_module_name(module))
        self._run_scheduler_cycle()
        return message

    def check(self, where: str, restart: bool = False) -> str:
        """Check that this controller can run a release. Return its version and digest, then a line with the method."""
        with translate_errors():
            release = self._manager.catalog.find(where)
            digest = hashlib.sha256((release.directory / MANIFEST).read_bytes()).hexdigest()[:12]
        needs_change = release.version != self.version or self._manager.is_incomplete
        method = self.dry_run(where, restart)["method"] if needs_change else ""
        return f"{release.version} ({digest})\n{method}".strip()

    @property
    def version(self) -> str:
        """The version of the running release."""
        return self._upgrader.current.version

    @property
    def before(self) -> str:
        """The version that `rollback` returns to, or "" if there is none."""
        return previous.version if (previous := self._manager.previous) else ""

    def _run_scheduler_cycle(self) -> None:
        """Run a scheduling cycle, because new code may decide differently for the same state."""
        try:
            self._system.call(SCHEDULER, m.RunCycle(), CYCLE_TIMEOUT_S)
        except OtpError as error:
            log.warning("could not run a scheduling cycle after the code upgrade", reason=str(error))
