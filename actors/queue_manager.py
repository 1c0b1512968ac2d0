"""Queue manager: owns the order of the pending queue.

Calls    QueueOrder(cluster, now_s) -> tuple of job ids, first to be considered first
Effects  publishes the jobs that the order leaves out because they exceed the scheduling budget
Errors   a queue that cannot be put in order ends the process once, then it counts as empty (`Failures`)
"""

from __future__ import annotations

from typing import Any

import msgspec

from actors import messages as m
from actors.environment import ControllerEnvironment
from flurm.core.records.cluster import Cluster
from flurm.otp import GenServer, Ok, Reply, Sender
from flurm.sched.budget import OverBudget
from flurm.sched.queue import Queue


class State(msgspec.Struct):
    """The last order, and of which state it is: the next one is that, corrected by what has changed."""

    cluster: Cluster | None = None
    now_s: int = 0
    order: tuple[int, ...] = ()
    queue: Queue | None = None


class QueueManager(GenServer[ControllerEnvironment]):
    """Sorts what may run by partition tier, priority and age; leaves out what is held or not yet due."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        return Ok(State())

    def handle_call(self, request: Any, sender: Sender, state: State) -> Reply:
        match request:
            case m.QueueOrder(cluster, now_s):
                if state.cluster is not cluster or state.now_s != now_s:
                    queue = None
                    with self.system.env.failures.of("sorting the pending job queue"):
                        queue = state.queue.following(cluster, now_s) if state.queue else Queue(cluster, now_s)
                    order = () if queue is None else queue.order
                    self.system.env.published.over_budget = OverBudget() if queue is None else queue.over_budget
                    state = State(cluster, now_s, order, queue=queue)
                return Reply(state.order, state)
        raise NotImplementedError(repr(request))

    def runs_code_of(self, state: State) -> tuple[str, ...]:
        return (Queue.__module__,)

    def code_change(self, old_vsn: Any, state: State, extra: Any) -> State:
        """What the old code has sorted may be wrong for the new one."""
        return State()

    def format_status(self, state: State) -> Any:
        return {"length": len(state.order), "first": state.order[:10]}
