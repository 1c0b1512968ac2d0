"""A process of the leader raises each time at some message: that may cost its controller, and not the next leader."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import pytest

from flurm.otp.runtime.process import Process
from flurm.simulation.tree import programs
from flurm.simulation.tree.controller import Controller
from flurm.simulation.tree.plan import Plan
from flurm.simulation.tree.world import World, _quiet
from tests.raising import Kind, When, handlers
from tests.sim.raised import Forgiving
from tests.thorough import thorough_only

BEGINS_S, ENDS_S = 5.0, 40.0
LOOK_S = 10.0
"""So long before the end the cluster works again, whoever leads."""


class OneSick(Forgiving):
    """Lets one controller fall as often as it likes."""

    def process_event(self, controller: Any, event: Any) -> None:
        if controller is not self._world.sick:
            super().process_event(controller, event)

    def gave_up(self, controller: Any, why: Any) -> None:
        if controller is self._world.sick:
            controller.damaged = "it falls whenever it is started"
        else:
            super().gave_up(controller, why)


class SickLeader(World):
    """Whoever leads after a while has a process that raises at each message of a kind; None: at no message."""

    def __init__(self, directory: Path, kind: Kind | None) -> None:
        super().__init__(Plan(3, seconds=ENDS_S + 5, programs=True), directory)
        self.watch = OneSick(self)
        self.kind = kind
        self.sick: Controller | None = None
        self.met: set[Kind] = set()
        self.started_before = self.started_late = 0
        self.scheduler.alarm(BEGINS_S, self._begin_raising)
        self.scheduler.alarm(ENDS_S - LOOK_S, self._look)
        self.scheduler.alarm(ENDS_S, self._end_raising)

    def _begin_raising(self) -> None:
        self.sick = next(each for each in self.controllers.values() if each.published.in_charge)

    def _look(self) -> None:
        self.started_before = len(self.watch.starts)

    def _end_raising(self) -> None:
        self.started_late = len(self.watch.starts) - self.started_before
        self.kind = None
        for each in self.controllers.values():
            each.damaged = None

    def choose(self, process: Process, kind: Kind) -> When | None:
        """Whether a process raises now."""
        if self.sick is None or process.system is not self.sick.system:
            return None
        self.met.add(kind)
        return When.BEFORE if kind == self.kind else None


def run(directory: Path, kind: Kind | None) -> SickLeader:
    """The run from its beginning to its end."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(programs, "FAILS", 0)
        world = SickLeader(directory, kind)
        random.seed(world.plan.seed)
        try:
            with handlers(world.choose), _quiet(world):
                world.run()
        finally:
            world.close()
    return world


@thorough_only
@pytest.mark.parametrize("kind", [
    Kind("flurm_state_manager", "cast", "Committed"),
    Kind("flurm_node_manager", "info", "Sent(Task)"),
    Kind("ConnectionHandler", "info", "Response"),
    Kind("flurm_sched_fifo", "call", "MakePlan(Cluster)"),
], ids=str)  # fmt: skip
def test_a_leader_with_a_process_that_raises_each_time_keeps_no_job_from_running(kind, tmp_path):
    world = run(tmp_path, kind)
    assert kind in world.met
    assert world.watch.violations == []
    assert world.started_late > 0


@thorough_only
@pytest.mark.timeout(1800)
def test_no_message_at_which_the_leader_raises_each_time_stops_the_cluster(tmp_path):
    failed = {}
    for number, kind in enumerate(sorted(run(tmp_path / "well", None).met)):
        world = run(tmp_path / str(number), kind)
        if world.watch.violations or not world.started_late:
            failed[str(kind)] = world.watch.violations or "no job starts"
    assert failed == {}
