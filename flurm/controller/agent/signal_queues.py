"""Delivers a job's signals to each node in order. A SIGCONT that overtook its SIGSTOP would leave it stopped."""

import msgspec

from flurm.controller.agent.tasks import AgentTask
from flurm.core.commands import SetPendingSignals
from flurm.core.jobs.pending_signals import from_effect

QueueKey = tuple[int, int, str]
"""(job ID, restart count, node name)."""


class SignalQueues(msgspec.Struct):
    """Signal tasks queued per job run and node. The head of each queue is in flight or awaiting a retry."""

    queues: dict[QueueKey, list[AgentTask]] = msgspec.field(default_factory=dict)
    persisted: dict[QueueKey, SetPendingSignals | None] = msgspec.field(default_factory=dict)
    """The blocked queues, each with the command that last recorded it in the cluster state."""

    def enqueue(self, task: AgentTask) -> None:
        """Append a signal to its queue, dropping any equal signal that is still waiting."""
        queue = self.queues.setdefault(_key(task), [])
        queue[1:] = (queued for queued in queue[1:] if queued != task)
        queue.append(task)

    def is_first(self, task: AgentTask) -> bool:
        """Return whether the task is at the head of its queue."""
        return self.queues.get(_key(task), [])[:1] == [task]

    def dequeue(self, task: AgentTask) -> AgentTask | None:
        """Remove `task` if it is the head of its queue, and return the next task to send or None."""
        if not self.is_first(task):
            return None
        queue = self.queues[_key(task)]
        del queue[0]
        if not queue:
            del self.queues[_key(task)]
        return queue[0] if queue else None

    def mark_blocked(self, task: AgentTask) -> None:
        """Mark the task's queue as blocked by an unreachable node, so that it is persisted until it empties."""
        self.persisted.setdefault(_key(task), None)

    def persist_command(self, task: AgentTask, now_s: int) -> SetPendingSignals | None:
        """Return the command that records a blocked queue in the cluster state, or None if no update is needed."""
        if (key := _key(task)) not in self.persisted:
            return None
        signals = tuple(from_effect(queued.node, queued.signal) for queued in self.queues.get(key, ()) if queued.signal)
        if (last := self.persisted[key]) is not None and last.signals == signals:
            return None
        command = self.persisted[key] = SetPendingSignals(*key, signals, now_s=now_s)
        if not signals:
            del self.persisted[key]
        return command


def _key(task: AgentTask) -> QueueKey:
    """Return the (job ID, restart count, node name) that identifies the signal queue of a task."""
    return task.job_id, task.restarts, task.node
