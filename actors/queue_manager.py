"""The queue manager actor, which maintains the order of the pending queue.

Calls: QueueOrder(cluster, now_s) -> job IDs in scheduling order.
Effects: publishes the jobs that the order leaves out because they exceed the scheduling budget.
Errors: a failure to sort crashes the actor once. If it recurs, the queue is treated as empty (`FailureTracker`).
"""

from typing import Any

import msgspec

from flurm.controller import messages as m
from flurm.controller.environment import ControllerEnvironment
from flurm.core.records.cluster import Cluster
from flurm.otp import GenServer, Ok, Reply, Sender
from flurm.sched.budget import OverBudget
from flurm.sched.queue import PackedOrder, PendingQueue, QueueOrder, unpacked
from flurm.sched.ranking import Ranking


class State(msgspec.Struct):
    """The last order of the pending jobs and the cluster state it is for, for incremental updates."""

    cluster: Cluster | None = None
    now_s: int = 0
    order: tuple[int, ...] | PackedOrder = ()
    queue: PendingQueue | None = None


class QueueManager(GenServer[ControllerEnvironment]):
    """An actor that sorts pending jobs by partition tier, priority and age.

    Jobs that are held or not yet eligible are left out.
    """

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Start without a cached order of the pending jobs."""
        return Ok(State())

    def handle_call(self, request: Any, sender: Sender, state: State) -> Reply:
        """Answer QueueOrder with the pending job IDs in scheduling order, updating the cached order."""
        match request:
            case m.QueueOrder(cluster, now_s):
                if state.cluster is not cluster or state.now_s != now_s:
                    queue = None
                    with self.system.env.failures.guard("sorting the pending job queue"):
                        queue = state.queue.advance(cluster, now_s) if state.queue else None
                        queue = queue or PendingQueue(cluster, now_s, defers=False)
                    order = QueueOrder().without(cluster.pending) if queue is None else queue.packed_order
                    self.system.env.published.over_budget = OverBudget() if queue is None else queue.over_budget
                    state = State(cluster, now_s, order, queue=queue)
                return Reply(state.order if request.packed else unpacked(state.order), state)
        raise NotImplementedError(repr(request))

    def runs_code_of(self, state: State) -> tuple[str, ...]:
        """Return the pending queue's modules, whose hot upgrade invalidates the cached job order."""
        return PendingQueue.__module__, Ranking.__module__

    def code_change(self, old_vsn: Any, state: State, extra: Any) -> State:
        """Discard the cached order of pending jobs after a hot upgrade, as the new code may sort otherwise."""
        return State()

    def format_status(self, state: State) -> Any:
        """Return the length of the pending job queue and its first ten job IDs."""
        return {"length": len(state.order), "first": state.order[:10]}
