"""Tests a leader with an actor that raises at every message of one kind.

This may take down that controller, but not the next leader.
"""

import random
from pathlib import Path
from typing import Any

import pytest

from flurm.controller import failure_tracker
from flurm.controller.ha.step_down import FailureStreak
from flurm.otp.runtime.process import Process
from flurm.simulation.tree import scripts
from flurm.simulation.tree.controller import SimController
from flurm.simulation.tree.plan import Plan
from flurm.simulation.tree.world import ClusterWorld, _capture_logs
from tests.support.exception_injection import ANY_HANDLER, InjectionPoint, MessageKind, inject_exceptions
from tests.support.simulation.exception_injection import InjectionTolerantChecker
from tests.thorough import thorough_only

pytestmark = thorough_only

FAULT_START_S, FAULT_END_S = 5.0, 40.0
PROGRESS_WINDOW_S = 10.0
"""Jobs must start again during this last part of the fault, under any leader."""
PROLOG_RESULT = MessageKind("flurm_hook_runner", ANY_HANDLER, "ProgramResult")


class FaultyControllerChecker(InjectionTolerantChecker):
    """An invariant checker that lets the one faulty controller crash any number of times."""

    def on_process_event(self, controller: Any, event: Any) -> None:
        if controller is not self._world.faulty:
            super().on_process_event(controller, event)

    def on_tree_exit(self, controller: Any, reason: Any) -> None:
        if controller is self._world.faulty:
            controller.start_error = "crashes at every start"
        else:
            super().on_tree_exit(controller, reason)


class FaultyLeaderSimulation(ClusterWorld):
    """A simulation whose leader at `FAULT_START_S` raises at every message of `kind`, unless that is None.

    `faulty` is that controller.
    """

    def __init__(self, directory: Path, kind: MessageKind | None) -> None:
        super().__init__(Plan(3, seconds=FAULT_END_S + 5, programs=True), directory)
        self.checker = FaultyControllerChecker(self)
        self.kind = kind
        self.faulty: SimController | None = None
        self.seen_kinds: set[MessageKind] = set()
        self.started_before = self.started_late = 0
        self.scheduler.call_at(FAULT_START_S, self._begin_raising)
        self.scheduler.call_at(FAULT_END_S - PROGRESS_WINDOW_S, self._record_start_count)
        self.scheduler.call_at(FAULT_END_S, self._end_raising)

    def _begin_raising(self) -> None:
        self.faulty = next(
            controller for controller in self.controllers.values() if controller.published.is_active_leader
        )

    def _record_start_count(self) -> None:
        self.started_before = len(self.checker.job_starts)

    def _end_raising(self) -> None:
        self.started_late = len(self.checker.job_starts) - self.started_before
        self.kind = None
        for controller in self.controllers.values():
            controller.start_error = None

    def choose(self, process: Process, kind: MessageKind) -> InjectionPoint | None:
        """Return when the handler of this message must raise, or None if it must not."""
        if self.faulty is None or process.system is not self.faulty.system:
            return None
        self.seen_kinds.add(kind)
        return InjectionPoint.BEFORE if kind == self.kind else None


def run_with_faulty_leader(directory: Path, kind: MessageKind | None) -> FaultyLeaderSimulation:
    """Run the whole simulation and return it."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(scripts, "FAILURE_RATE", 0)
        world = FaultyLeaderSimulation(directory, kind)
        random.seed(world.plan.seed)
        try:
            with inject_exceptions(world.choose, skippable=True), _capture_logs(world):
                world.run()
        finally:
            world.close()
    return world


@pytest.mark.parametrize("kind", [
    MessageKind("flurm_state_manager", "cast", "Committed"),
    MessageKind("flurm_node_agent", ANY_HANDLER, "TaskResult(AgentTask)"),
    MessageKind("ConnectionHandler", "info", "Response"),
    MessageKind("flurm_sched_fifo", "call", "MakePlan(Cluster)"),
], ids=str)  # fmt: skip
def test_jobs_start_although_leader_actor_always_raises(kind, tmp_path):
    world = run_with_faulty_leader(tmp_path, kind)
    assert kind in world.seen_kinds
    assert world.checker.violations == []
    assert world.started_late > 0


def test_leader_that_skips_every_prolog_result_hands_over(tmp_path):
    world = run_with_faulty_leader(tmp_path, PROLOG_RESULT)
    assert world.checker.violations == []
    assert len(world.checker.leaders) == 2 and world.started_late > 0


def test_leader_hands_over_after_its_cooldown_although_no_more_results_arrive(tmp_path, monkeypatch):
    monkeypatch.setattr(failure_tracker, "FailureStreak", lambda: FailureStreak(cooldown_until_s=FAULT_END_S + 60))
    monkeypatch.setattr(FaultyLeaderSimulation, "_end_raising", lambda self: None)
    world = run_with_faulty_leader(tmp_path, PROLOG_RESULT)
    assert world.checker.violations == []
    assert len(world.checker.leaders) == 2


@pytest.mark.timeout(1800)
def test_no_message_kind_stops_cluster_by_always_raising(tmp_path):
    failed = {}
    for number, kind in enumerate(sorted(run_with_faulty_leader(tmp_path / "baseline", None).seen_kinds)):
        world = run_with_faulty_leader(tmp_path / str(number), kind)
        if world.checker.violations or not world.started_late:
            failed[str(kind)] = world.checker.violations or "no job starts"
    assert failed == {}
