"""Execution of one cluster simulation.

`run(plan)` runs controllers, nodes and clients on one simulation scheduler, injects the plan's faults and returns a
`SimulationReport`. The same plan reproduces the run step by step if string hashes are fixed with `PYTHONHASHSEED`,
which `flurm simulate` sets.
"""

import random
import shutil
import tempfile
import time
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec
import structlog

from flurm.simulation.tree.clients import Operation
from flurm.simulation.tree.cluster import ClusterWorld
from flurm.simulation.tree.fencing import FencedWorld
from flurm.simulation.tree.plan import Plan
from flurm.simulation.tree.recording import JobTraceRecorder

__all__ = ["ClusterWorld", "SimulationReport", "run"]


class SimulationReport(msgspec.Struct):
    """The violations, request history and statistics of one run.

    `took_s` is the CPU time used, and `trail` is the event log. `occurrences` counts log events, injected faults and
    the features that took effect.
    """

    plan: Plan
    violations: list[str]
    history: list[Operation] = []
    entries: int = 0
    terms: int = 0
    jobs: int = 0
    acknowledged: int = 0
    unanswered: int = 0
    steps: int = 0
    took_s: float = 0.0
    trail: list[str] = []
    occurrences: dict[str, int] = {}

    @property
    def failed(self) -> bool:
        """Whether any invariant was violated."""
        return bool(self.violations)


def run(plan: Plan, recorder: JobTraceRecorder | None = None) -> SimulationReport:
    """Simulate a whole cluster under a fault plan, and return its violations and statistics.

    If `recorder` is given, also record a job trace. Only the basic simulation supports that.
    """
    start_cpu_s = time.process_time()
    shm_dir = Path("/dev/shm")
    directory = Path(tempfile.mkdtemp(prefix="flurm-sim-", dir=shm_dir if shm_dir.is_dir() else None))
    world = _create_world(plan, directory, recorder)
    random_state = random.getstate()
    random.seed(plan.seed)  # For code that uses the global generator instead of the scheduler's.
    try:
        with _capture_logs(world):
            world.run()
    finally:
        world.close()
        random.setstate(random_state)
        shutil.rmtree(directory, ignore_errors=True)
    checker = world.checker
    return SimulationReport(
        plan=plan,
        violations=checker.violations,
        history=world.history,
        entries=checker.highest_index,
        terms=max(checker.leaders, default=0),
        jobs=len(checker.job_starts),
        acknowledged=len(checker.acknowledged),
        unanswered=sum(op.code is None for op in world.history),
        steps=world.scheduler.total_steps,
        took_s=time.process_time() - start_cpu_s,
        trail=[line.replace(str(directory), "") for line in world.event_log],
        occurrences=dict(+world.occurrences),
    )


def _create_world(plan: Plan, directory: Path, recorder: JobTraceRecorder | None) -> ClusterWorld:
    """Build the basic cluster or the site. The site is imported late so that basic runs need not load it."""
    if plan.fenced:
        return FencedWorld(plan, directory)
    if not plan.site:
        return ClusterWorld(plan, directory, recorder)
    from flurm.simulation.tree.site.world import SiteWorld

    return SiteWorld(plan, directory)


@contextmanager
def _capture_logs(world: ClusterWorld) -> Iterator[None]:
    """Redirect log output from the terminal to the world's event log and invariant checker."""
    saved_config = structlog.get_config()

    def capture_event(_logger: Any, method: str, event: Any) -> Any:
        """Pass a log event to the simulation's event log and invariant checker instead of printing it."""
        if event.pop("exc_info", None):
            event["traceback"] = traceback.format_exc()
        if method in ("error", "exception", "critical"):
            world.checker.on_error_logged(str(event.get("event")), event)
        if method != "debug":
            task = world.scheduler.running
            host = next((c.name for c in world.controllers.values() if task and c.system is task.owner), "-")
            world.log_event(f"{host} {method}: {event}")
            world.occurrences[str(event.get("event"))] += 1
        raise structlog.DropEvent

    structlog.configure(processors=[capture_event], cache_logger_on_first_use=False)
    try:
        yield
    finally:
        structlog.configure(**saved_config)
