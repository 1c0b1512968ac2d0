"""Runs SlurmctldPrimaryOnProg and SlurmctldPrimaryOffProg when this controller gains or loses leadership.

Sites use them to move the SlurmctldAddr address. They concern only this host, so they are not part of the replicated
state. One runs at a time in a background thread, and a role change that is reverted in the meantime is skipped.
"""

import os
import threading
from collections.abc import Callable

import structlog

from flurm.config import Config
from flurm.controller.failure_tracker import FailureTracker
from flurm.slurm.site_programs import run_site_program
from flurm.util.threads import background_thread

TIMEOUT_S = 300.0
SHUTDOWN_TIMEOUT_S = 10.0
"""How long a stopping controller waits for these programs."""
ACTIVITY = "running SlurmctldPrimaryOnProg or SlurmctldPrimaryOffProg"

log = structlog.get_logger(__name__)


class PrimaryPrograms:
    """A runner of SlurmctldPrimaryOnProg and SlurmctldPrimaryOffProg.

    It outlives the state manager, whose restart must not run them.
    """

    def __init__(self, config: Callable[[], Config], failures: FailureTracker) -> None:
        """Prepare to run SlurmctldPrimaryOnProg and SlurmctldPrimaryOffProg, with the role still unknown.

        `config` returns the current configuration, and failed runs are reported to `failures`.
        """
        self._config, self._failures = config, failures
        self._changed = threading.Condition()
        self._is_leader: bool | None = None
        self._is_running = self._is_closed = False

    def set_role(self, *, is_leader: bool) -> None:
        """Run SlurmctldPrimaryOnProg or SlurmctldPrimaryOffProg in the background if the role has changed."""
        with self._changed:
            if self._is_closed or is_leader == self._is_leader:
                return
            self._is_leader = is_leader
            if not self._is_running and self._program(is_leader=is_leader):
                background_thread(
                    "runs SlurmctldPrimaryOnProg or SlurmctldPrimaryOffProg",
                    lambda: self._run_until_settled(is_leader=is_leader),
                ).start()
                self._is_running = True

    def close(self) -> None:
        """Run SlurmctldPrimaryOffProg at shutdown if this controller is the leader, and wait briefly for it."""
        with self._changed:
            if self._is_leader:
                self.set_role(is_leader=False)
            self._is_closed = True
            if not self._changed.wait_for(lambda: not self._is_running, SHUTDOWN_TIMEOUT_S):
                log.warning(
                    "SlurmctldPrimaryOnProg or SlurmctldPrimaryOffProg is still running; stopping anyway",
                    waited_s=SHUTDOWN_TIMEOUT_S,
                )

    def _program(self, *, is_leader: bool) -> str | None:
        """Return SlurmctldPrimaryOnProg for a leader, otherwise SlurmctldPrimaryOffProg, or None if unset."""
        config = self._config()
        return config.primary_on_prog if is_leader else config.primary_off_prog

    def _run_until_settled(self, *, is_leader: bool) -> None:
        """Alternate SlurmctldPrimaryOnProg and OffProg until the last one matches this controller's role."""
        while True:
            if program := self._program(is_leader=is_leader):
                self._run(program)
            with self._changed:
                if is_leader == self._is_leader:
                    self._is_running = False
                    self._changed.notify_all()
                    return
            is_leader = not is_leader

    def _run(self, program: str) -> None:
        """Run SlurmctldPrimaryOnProg or OffProg to its end or time limit, and log and report a failure."""
        environment = dict(os.environ)
        if slurm_conf := self._config().slurm_conf:
            environment["SLURM_CONF"] = slurm_conf
        try:
            with self._failures.watch_for_stall(ACTIVITY, program):
                failure = run_site_program([program], environment, TIMEOUT_S)
        except Exception as error:  # The program of the next role change must still run.
            failure = f"{program} cannot be run: {error}"
        if failure:
            log.error("site-configured program failed", program=program, reason=failure)
            self._failures.report(ACTIVITY, failure)
