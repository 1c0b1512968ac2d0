"""SlurmctldPrimaryOnProg and SlurmctldPrimaryOffProg: a controller tells its own host whether it leads.

Sites move the address of SlurmctldAddr with them. They are about this host and not about the cluster, so they are in no
table of the state. One runs at a time, in a helper thread; what has changed back meanwhile is not told.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable

import structlog

from actors.failures import Failures
from flurm.config import Config
from flurm.node.run_program import run_one
from flurm.threads import helper

__all__ = ["PrimaryPrograms"]

LIMIT_S = 300.0
LEAVING_S = 10.0
"""So long a controller that ends waits for them."""
WORK = "running SlurmctldPrimaryOnProg or SlurmctldPrimaryOffProg"

log = structlog.get_logger(__name__)


class PrimaryPrograms:
    """Outlives the state manager, whose restart moves no address."""

    def __init__(self, config: Callable[[], Config], failures: Failures) -> None:
        self._config, self._failures = config, failures
        self._changed = threading.Condition()
        self._leads: bool | None = None
        self._is_working = self._is_closed = False

    def tell(self, *, leads: bool) -> None:
        """Have the program for this role run, unless it was the last one."""
        with self._changed:
            if self._is_closed or leads == self._leads:
                return
            self._leads = leads
            if not self._is_working and self._program(leads=leads):
                self._is_working = True
                helper(
                    "runs SlurmctldPrimaryOnProg or SlurmctldPrimaryOffProg", lambda: self._work(leads=leads)
                ).start()

    def close(self) -> None:
        """The controller ends, and leads no more."""
        with self._changed:
            if self._leads:
                self.tell(leads=False)
            self._is_closed = True
            if not self._changed.wait_for(lambda: not self._is_working, LEAVING_S):
                log.warning(
                    "SlurmctldPrimaryOnProg or SlurmctldPrimaryOffProg is still running; stopping anyway",
                    waited_s=LEAVING_S,
                )

    def _program(self, *, leads: bool) -> str | None:
        config = self._config()
        return config.primary_on_prog if leads else config.primary_off_prog

    def _work(self, *, leads: bool) -> None:
        while True:
            if program := self._program(leads=leads):
                self._run(program)
            with self._changed:
                if leads == self._leads:
                    self._is_working = False
                    self._changed.notify_all()
                    return
            leads = not leads

    def _run(self, program: str) -> None:
        environment = dict(os.environ)
        if slurm_conf := self._config().slurm_conf:
            environment["SLURM_CONF"] = slurm_conf
        try:
            with self._failures.watching(WORK, program):
                fault = run_one([program], environment, LIMIT_S)
        except RuntimeError as error:  # no thread was to be had
            fault = f"{program} cannot be run: {error}"
        if fault:
            log.error("site-configured program failed", program=program, reason=fault)
            self._failures.tell(WORK, fault)
