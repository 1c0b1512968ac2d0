"""The controller's part in a change of release: its health, its state machine version and its embedded node."""

from collections.abc import Callable
from pathlib import Path

import structlog

from flurm.app import startup
from flurm.app.embedded_node import EmbeddedNode
from flurm.config import Config, ConfigError, munge_key
from flurm.controller import messages as m
from flurm.controller.environment import ControllerSystem
from flurm.controller.names import SCHEDULER
from flurm.core import versions
from flurm.otp import OtpError
from flurm.otp.upgrade import UpgradeError
from flurm.storage.lock import LOCK_FILE
from flurm.tls.files import CertificateError
from flurm.upgrade import handover
from flurm.upgrade.manager import ReleaseManager

CALL_TIMEOUT_S = 35.0

log = structlog.get_logger(__name__)


class ControllerUpgrades(ReleaseManager):
    """Changes the release of a controller and then that of its embedded node daemon."""

    node: EmbeddedNode | None = None

    def __init__(
        self, system: ControllerSystem, read_config: Callable[[], Config], interrupt: Callable[[], None]
    ) -> None:
        """`interrupt` ends the wait of the controller's main thread."""
        assert system.env.upgrader is not None
        state_dir = Path(system.env.config.state_dir)
        super().__init__(system, system.env.upgrader, state_dir, state_dir / LOCK_FILE, interrupt)
        self._system, self._read_config = system, read_config

    def machine_versions(self) -> tuple[int, int]:
        """Return the state machine versions to report to the leader, which activates the newest common one.

        Activation rules out a rollback, so an upgraded controller offers a newer version only while it is healthy,
        and not before the other hosts have followed.
        """
        oldest, newest = versions.supported_range()
        published = self._system.env.published
        active = cluster.machine_version if (cluster := published.known_cluster) is not None else oldest
        is_rolling_out = cluster is not None and cluster.rollout is not None and not cluster.rollout.is_done
        if active < newest and (self.is_unconfirmed or is_rolling_out or (self.previous and not self._is_ready())):
            return oldest, max(versions.OLDEST_LIVE_VERSION, active)
        return oldest, newest

    def _is_ready(self) -> bool:
        """Return whether the latest health report was good. A node outage or a slow request does not count."""
        env = self._system.env
        is_stuck = env.watchdog is not None and any(stall.sample.rule.affects_health for stall in env.watchdog.stuck)
        return env.listener.is_open and bool(env.published.health.get("ready")) and not is_stuck

    def _find_problem(self) -> str:
        env = self._system.env
        try:
            health = self._system.call("flurm_health_checker", "health", CALL_TIMEOUT_S)
            self._system.call(SCHEDULER, "status", CALL_TIMEOUT_S)
        except OtpError as error:
            return str(error)
        if not env.listener.is_open:
            awaited = env.published.not_ready_reason(env.config.member_name) or "the latest Raft log entries"
            return f"the controller does not serve clients; it needs {awaited}"
        return "" if self._is_ready() else f"the controller is unhealthy: {health}"

    def _check_can_restart(self, result: handover.CheckResult) -> None:
        try:
            versions.check_supported(self._system.env.published.cluster.machine_version, result.machine_versions)
        except versions.UnsupportedVersionError as error:
            raise UpgradeError(str(error)) from error
        try:
            config = self._read_config()
            startup.read_config_files(config)
            startup.check_certificates(config)
            startup.discover_site_plugins(config)
            with munge_key.reusing_loaded_keys():
                startup.load_keys(config, None)
        except (ConfigError, CertificateError, startup.StartupError) as error:
            raise UpgradeError(f"the controller could not start with its current configuration: {error}") from error
        if config.state_dir != self._system.env.config.state_dir:
            raise UpgradeError("state_dir was changed in the configuration; restart the controller first")

    def _finish_change(self, is_rollback: bool, timeout_s: float) -> str:
        try:  # New code may decide differently for the same state.
            self._system.call(SCHEDULER, m.RunCycle(), CALL_TIMEOUT_S)
        except OtpError as error:
            log.warning("could not run a scheduling cycle after the code upgrade", reason=str(error))
        if self.node is None:
            return ""
        directory = None if is_rollback else self._upgrader.current.directory
        try:
            return f"; embedded node: {self.node.change_release(self.version, directory, timeout_s)}"
        except (UpgradeError, OSError) as error:
            raise UpgradeError(
                f"the controller runs release {self.version}, but its embedded node daemon does not: {error}. "
                "Repeat the upgrade, or run `flurm upgrade --rollback`"
            ) from error
