"""The actor that enforces the time limits and deadlines of jobs, and purges finished ones.

Casts: BecameActiveLeader. Infos: Tick.
Effects: proposes the commands of `flurm.core.jobs.timers`.
"""

import msgspec

from flurm.controller import messages as m
from flurm.controller.worker import Worker
from flurm.core import failover_grace
from flurm.core.jobs.timers import find_due_work

TICK_INTERVAL_S = 1.0

Message = m.BecameActiveLeader | m.Tick


class State(msgspec.Struct):
    """When the finished jobs were last searched for ones to purge."""

    purged_s: int = 0


class JobTimers(Worker[Message, State]):
    """Ends jobs that reach their time limit or deadline, and purges old finished jobs."""

    task = "checking job time limits and deadlines"
    tick_s = TICK_INTERVAL_S
    takes_over = True

    def initial_state(self) -> State:
        """Start with a purge due."""
        return State()

    def handle(self, message: Message, state: State) -> None:
        """Propose the commands that are due, except for jobs that may not have been running all the time."""
        if not isinstance(message, Message):
            m.reject_unknown(message)
        if not self.can_propose_periodic:
            return
        published, cluster, now_s = self.published, self.cluster, int(self.now_s())
        ahead_s = published.clocks.current_ahead_s(self.now_s() - self.monotonic_s())
        due = find_due_work(cluster, now_s, state.purged_s, published.active_since_s, ahead_s)
        state.purged_s = due.last_purge_scan_s
        maybe_frozen = published.lease_check.maybe_frozen_at(published.applied, now_s)
        maybe_lost = failover_grace.unconfirmed_jobs(cluster, published.registered_s, published.active_since_s, now_s)
        for command in due.without_limits_of(maybe_frozen | maybe_lost).commands(now_s):
            self.propose(command)
