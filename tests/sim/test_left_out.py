"""What fails at every controller, because its cause is in the state that all have, costs itself and no controller."""

from __future__ import annotations

from typing import Any

import pytest

from actors import health_checker, job_manager, node_manager, queue_manager, scheduler_engine
from actors.net import agent, serving
from actors.programs.runner import Programs
from flurm.bridge.shown.kept import KeptForms
from flurm.sched.policies import Fifo
from flurm.simulation.tree.plan import Plan
from flurm.simulation.tree.world import World, _quiet
from tests.raising import Planted
from tests.sim.raised import Forgiving
from tests.thorough import THOROUGH

ENDS_S = 65.0 if THOROUGH else 20.0
"""What is done every 30 seconds has to fail twice."""
CAUSES = {
    "checking job time limits and deadlines": (job_manager, "due"),
    "applying the cluster configuration": (job_manager.JobManager, "_configure"),
    "running controller hook programs": (Programs, "follow"),
    "resuming node requests after a leader change": (node_manager, "outstanding"),
    "sending requests to nodes": (agent, "tasks_of"),
    "checking node heartbeats": (node_manager, "_is_watched"),
    "processing node replies": (node_manager.NodeManager, "_heard"),
    "processing node registrations": (node_manager.NodeManager, "_registered"),
    "scheduling node health checks": (node_manager, "health_checks"),
    "sorting the pending job queue": (queue_manager.Queue, "_places_of"),
    "scheduling cycles": (scheduler_engine, "admitted"),
    "counting nodes and jobs": (health_checker, "census"),
    "pruning the cache of encoded job records": (KeptForms, "sweep"),
    "handling client requests": (serving.Service, "open"),
    "the policy": (Fifo, "plan"),
}
NO_PLAN = ("scheduling cycles", "the policy")
"""Each controller tries for a while, and has another one try, which fares no better."""


class Failing(World):
    """A world in which some work fails for a while, at every controller alike."""

    def __init__(self, directory: Any, patch: pytest.MonkeyPatch, cause: tuple[Any, str]) -> None:
        super().__init__(Plan(3, seconds=ENDS_S + 5, programs=True), directory)
        self.watch = Forgiving(self)
        self.told: set[str] = set()
        works = getattr(*cause)

        def fails(*what: Any, **how: Any) -> Any:
            if self.scheduler.now_s < ENDS_S:
                raise Planted("of what all controllers have")
            return works(*what, **how)

        patch.setattr(*cause, fails)
        for at_s in range(4, int(ENDS_S), 5):
            self.scheduler.alarm(at_s, self._look)

    def _look(self) -> None:
        for each in self.controllers.values():
            assert each.system is not None
            self.told |= each.system.env.failures.lasting().keys()
            self.told |= {"the policy"} if each.published.cycles and each.published.cycles.trouble else set()


@pytest.mark.parametrize("work", CAUSES if THOROUGH else ["checking job time limits and deadlines"])
def test_what_fails_everywhere_costs_itself_and_neither_a_leader_nor_the_next(work, tmp_path):
    with pytest.MonkeyPatch.context() as patch:
        world = Failing(tmp_path, patch, CAUSES[work])
        try:
            with _quiet(world):
                world.run()
        finally:
            world.close()
    assert world.watch.violations == []
    tries = 4 if work in NO_PLAN else 1
    assert len(world.watch.leaders) <= tries, "who led goes on to lead"
    assert world.told == {work}
    assert set(world.watch.died.values()) <= {1}, "a process ends once, and its successor knows"
