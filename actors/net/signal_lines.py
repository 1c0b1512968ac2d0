"""A job's signals go to a node one after the other: a SIGCONT that overtakes its SIGSTOP leaves the job stopped."""

from __future__ import annotations

import msgspec

from actors.net.agent_tasks import Task
from flurm.core.commands import OweSignals
from flurm.core.jobs.owed_signals import owed

__all__ = ["SignalLines"]

Key = tuple[int, int, str]
"""A job, its run, and a node."""


class SignalLines(msgspec.Struct):
    """The first of each line is under way, or waits to be tried again."""

    lines: dict[Key, list[Task]] = msgspec.field(default_factory=dict)
    noted: dict[Key, OweSignals | None] = msgspec.field(default_factory=dict)
    """Lines that have been held up, with what the state was last told of them."""

    def join(self, task: Task) -> None:
        """Put it last. Of equal ones that wait, the last counts."""
        line = self.lines.setdefault(_key(task), [])
        line[1:] = (each for each in line[1:] if each != task)
        line.append(task)

    def is_first(self, task: Task) -> bool:
        """Whether it is its turn."""
        return self.lines.get(_key(task), [])[:1] == [task]

    def leave(self, task: Task) -> Task | None:
        """Be done with the first of a line; whose turn it is then."""
        if not self.is_first(task):
            return None
        line = self.lines[_key(task)]
        del line[0]
        if not line:
            del self.lines[_key(task)]
        return line[0] if line else None

    def hold_up(self, task: Task) -> None:
        """Its node is away: the state is to know of its line until that is empty."""
        self.noted.setdefault(_key(task), None)

    def news(self, task: Task, now_s: int) -> OweSignals | None:
        """What the state has not been told of its line."""
        if (key := _key(task)) not in self.noted:
            return None
        signals = tuple(owed(each.node, each.signal) for each in self.lines.get(key, ()) if each.signal)
        if (last := self.noted[key]) is not None and last.signals == signals:
            return None
        command = self.noted[key] = OweSignals(*key, signals, now_s=now_s)
        if not signals:
            del self.noted[key]
        return command


def _key(task: Task) -> Key:
    return task.job_id, task.restarts, task.node
