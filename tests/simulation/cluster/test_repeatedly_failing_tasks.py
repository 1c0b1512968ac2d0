"""Tests that a task that fails on every controller is skipped without taking a controller down.

Such failures have their cause in the replicated state.
"""

from typing import Any

import pytest

from actors import health_checker, node_manager, queue_manager, scheduler_engine
from actors.jobs import calendar, config_proposer, timers
from actors.nodes import agent, health_scheduler
from flurm.bridge.info.response_cache import ResponseCache
from flurm.controller.accounting.jobcomp import JobCompWriter
from flurm.controller.leases import LeaseService
from flurm.controller.rpc import dispatch
from flurm.controller.scripts.runner import ProgramRunner
from flurm.core.nodes.heartbeats import liveness
from flurm.sched.policies import Fifo
from flurm.simulation.tree.plan import Plan
from flurm.simulation.tree.world import ClusterWorld, _capture_logs
from tests.support.exception_injection import InjectedError
from tests.support.simulation.exception_injection import InjectionTolerantChecker
from tests.thorough import THOROUGH

FAULT_END_S = 65.0 if THOROUGH else 20.0
"""Long enough, in a thorough run, for a task that runs every 30 seconds to fail twice."""
FAILURE_POINTS = {
    "checking job time limits and deadlines": (timers, "find_due_work"),
    "applying the cluster configuration": (config_proposer.ConfigProposer, "_configure"),
    "updating reservations, crontabs and gang scheduling": (calendar, "due_calendar_commands"),
    "checking the leases of fenced jobs": (LeaseService, "check"),
    "job completion": (JobCompWriter, "enqueue"),
    "running controller hook programs": (ProgramRunner, "reconcile"),
    "resuming node requests after a leader change": (agent, "outstanding_effects"),
    "sending requests to nodes": (agent, "tasks_for_effect"),
    "checking node heartbeats": (liveness, "is_monitored"),
    "processing node replies": (liveness, "_on_rpc_answered"),
    "processing node registrations": (node_manager.NodeManager, "_record_registration"),
    "scheduling node health checks": (health_scheduler, "health_check_schedule"),
    "sorting the pending job queue": (queue_manager.PendingQueue, "_compute_sort_keys"),
    "scheduling cycles": (scheduler_engine.QueueAdmission, "admit"),
    "counting nodes and jobs": (health_checker, "count_nodes_and_jobs"),
    "pruning the cache of encoded job records": (ResponseCache, "sweep"),
    "handling client requests": (dispatch.RpcService, "decode_request"),
    "the policy": (Fifo, "plan"),
}
ESSENTIAL_TASKS = ("scheduling cycles", "the policy", "sending requests to nodes", "processing node replies")
"""If these fail, each leader tries for a while and then hands over to another, which also fails."""


class FailingTaskSimulation(ClusterWorld):
    """A simulation in which one function raises on every controller until `FAULT_END_S`."""

    def __init__(self, directory: Any, patch: pytest.MonkeyPatch, failure_point: tuple[Any, str]) -> None:
        super().__init__(Plan(3, seconds=FAULT_END_S + 5, programs=True), directory)
        self.checker = InjectionTolerantChecker(self)
        self.reported_tasks: set[str] = set()
        original = getattr(*failure_point)

        def fail_until_end(*args: Any, **kwargs: Any) -> Any:
            if self.scheduler.now_s < FAULT_END_S:
                raise InjectedError("caused by the replicated state")
            return original(*args, **kwargs)

        patch.setattr(*failure_point, fail_until_end)
        for at_s in range(4, int(FAULT_END_S), 5):
            self.scheduler.call_at(at_s, self._collect_reported_tasks)

    def _collect_reported_tasks(self) -> None:
        for controller in self.controllers.values():
            assert controller.system is not None
            self.reported_tasks |= controller.system.env.failures.current_problems().keys()
            self.reported_tasks |= (
                {"the policy"} if controller.published.cycles and controller.published.cycles.trouble else set()
            )


def test_every_failure_point_exists():
    assert [name for owner, name in FAILURE_POINTS.values() if not hasattr(owner, name)] == []


@pytest.mark.parametrize("task", FAILURE_POINTS if THOROUGH else ["checking job time limits and deadlines"])
def test_task_failing_everywhere_is_reported_and_takes_down_no_leader(task, tmp_path):
    with pytest.MonkeyPatch.context() as patch:
        world = FailingTaskSimulation(tmp_path, patch, FAILURE_POINTS[task])
        try:
            with _capture_logs(world):
                world.run()
        finally:
            world.close()
    assert world.checker.violations == []
    max_leaders = 4 if task in ESSENTIAL_TASKS else 1
    assert len(world.checker.leaders) <= max_leaders, "the leader changed too often"
    assert world.reported_tasks == {task}
    assert set(world.checker.injected_deaths.values()) <= {1}, "a restarted process must skip the task"
