"""Simulated controller scripts, such as PrologSlurmctld, which take a random time and can fail."""

from typing import Any

from flurm.controller.scripts.runner import EventCallback, ProgramResult
from flurm.simulation.tree import power_save

DURATION_RANGE_S = (0.01, 4.0)
FAILURE_RATE = 0.05
SCRIPT_SETTINGS = {"PrologSlurmctld": "/before", "EpilogSlurmctld": "/after", "PrologEpilogTimeout": "60"}
"""The slurm.conf settings that enable the scripts."""


class SimScriptdClient:
    """A simulated runner of controller scripts, such as PrologSlurmctld, that needs no subprocess.

    Its scripts die with the controller.
    """

    def __init__(self, controller: Any, number: int, notify: EventCallback) -> None:
        """Create a simulated controller's script runner. `notify` receives results; `number` is unused."""
        self._controller, self._notify = controller, notify
        self._system = controller.system
        self._running: set[int] = set()

    def begin(self, request: dict[str, Any]) -> None:
        """Start a simulated script in the background."""
        run_id: int = request["run"]
        self._running.add(run_id)
        if self._system is not None:
            self._system.beside(lambda: self._run_script(run_id, request["argv"]))

    def _run_script(self, run_id: int, argv: list[str]) -> None:
        """Sleep for a random time, then report the script's exit status unless it was killed or hangs."""
        scheduler = self._controller.scheduler
        self._system.env.clock.sleep(scheduler.random.uniform(*DURATION_RANGE_S))
        failed = scheduler.random.random() < FAILURE_RATE and scheduler.now_s < self._controller.world.plan.seconds
        if run_id in self._running and self._controller.system is self._system:
            if argv[0] in power_save.PROGRAMS and not power_save.run_power_script(self._controller, *argv):
                return
            self._running.discard(run_id)
            self._notify(ProgramResult(run_id, 256 if failed else 0))

    def end(self, run_id: int) -> None:
        """Kill a running script."""
        self._running.discard(run_id)

    def close(self) -> None:
        """Kill all running scripts."""
        self._running.clear()
