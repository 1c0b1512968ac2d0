"""What the sruns of steps here are still to know: kept until `flurmd_sruns` has told them.

That the last tasks of a node have ended srun hears once the controller knows that the step has, or soon after: whoever
runs one srun after the other is to find the job's CPUs free.

Mostly a step's manager says what srun is to hear. Where there is none, or it died, that is made up here: no srun waits
for tasks that nobody will tell of any more.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any

from actors.node_daemon import messages as m
from flurm.node import spool
from flurm.node.error_numbers import ESLURMD_FORK_FAILED
from flurm.node.spec import StepEnded, StepFailedToStart, StepKey, TasksTold
from flurm.otp import Sender
from protocol.errno import Errno

__all__ = ["Untold"]

_PROLOG_FAILED = (Errno.ESLURMD_PROLOG_FAILED & 0xFF) << 8


class Untold:
    """For the steps process alone: `cast` sends to others, `reply` answers a launch that has waited."""

    def __init__(self, spool_dir: str, cast: Callable[[str, Any], None], reply: Callable[[Sender, int], None]) -> None:
        self._spool_dir = Path(spool_dir)
        self._cast = cast
        self._reply = reply
        self._told: dict[StepKey, list[TasksTold]] = {}
        self._waiting: dict[StepKey, Sender] = {}
        self._answered: set[StepKey] = set()
        self._held: set[StepKey] = set()
        """Steps that have ended, as their controller does not know yet."""

    def __contains__(self, key: StepKey) -> bool:
        return key in self._told

    def living(self, key: StepKey) -> dict[int, int]:
        """The process of each task of a step that was launched and has not ended."""
        told = self._told.get(key, [])
        ended = {task for each in told if each.wait_status is not None for task in each.ids}
        return {task: pid for each in told for task, pid in zip(each.ids, each.pids, strict=False) if task not in ended}

    def wait(self, key: StepKey, sender: Sender) -> None:
        """This launch is answered once the prolog of its job is over, or has proved to be a long one."""
        self._waiting[key] = sender

    def is_waiting(self, key: StepKey) -> bool:
        """Whether its launch has no answer yet."""
        return key in self._waiting

    def answer(self, key: StepKey, rc: int) -> None:
        """Answer it. srun needs no message then where its tasks are not launched."""
        sender = self._waiting.pop(key, None)
        if sender is not None:
            self._reply(sender, rc)
            if rc:
                self._answered.add(key)

    def tells_of(self, key: StepKey, rc: int) -> bool:
        """Whether that is why a step was not launched whose launch was answered with yes."""
        return any(each.rc == rc for each in self._told.get(key, ()))

    def tell(self, told: TasksTold) -> None:
        """Have srun told something."""
        self._told.setdefault(told.key, []).append(told)
        if told.is_last:
            self._held.add(told.key)
        else:
            self._cast(m.SRUNS, m.TellSrun(told))

    def end(self, event: StepEnded | StepFailedToStart, told: Collection[TasksTold] = ()) -> None:
        """A step is over, and nothing follows; `told` is what a manager left behind that was not heard to the end."""
        key = event.key
        for each in told:
            self.tell(each)
        known = self._told.setdefault(key, [])
        if key in self._answered:
            self._answered.discard(key)
        elif not known:
            self._tell_never_launched(event)
        elif isinstance(event, StepEnded) and event.lost:
            ended = {task for each in known if each.wait_status is not None for task in each.ids}
            if rest := tuple(task for task in self._tasks_of(key) if task not in ended):
                self.tell(TasksTold(key=key, number=len(known), ids=rest, wait_status=int(signal.SIGKILL)))
        if key not in self._held:
            self._cast(m.SRUNS, m.LastWord(key))

    def release(self, key: StepKey) -> None:
        """The controller knows that a step has ended, or has had the time to: srun hears it too."""
        if key in self._held:
            self._held.discard(key)
            self._tell_all(key, is_over=True)

    def tell_again(self, running: Collection[StepKey]) -> None:
        """Who tells sruns has started anew and knows nothing."""
        for key in self._told:
            self._tell_all(key, is_over=key not in running and key not in self._held)

    def forget(self, key: StepKey) -> None:
        """The srun of a step knows all."""
        self._told.pop(key, None)

    def _tell_never_launched(self, event: StepEnded | StepFailedToStart) -> None:
        """Slurm's srun takes its exit status from the ends of tasks alone, and leaves with 0 at the news that they were
        not launched. So it hears first that they have ended, and then why. After a prolog that has failed their status
        is that of an srun whose launch is refused for it."""
        key, ids = event.key, self._tasks_of(event.key)
        status = _PROLOG_FAILED if event.slurm_rc == Errno.ESLURMD_PROLOG_FAILED else event.wait_status or 1 << 8
        self.tell(TasksTold(key=key, number=0, ids=ids, wait_status=status))
        self.tell(TasksTold(key=key, number=1, ids=ids, rc=event.slurm_rc or ESLURMD_FORK_FAILED))

    def _tell_all(self, key: StepKey, *, is_over: bool) -> None:
        """Tell everything, whatever srun has heard of it; the end only where that is due."""
        for told in self._told.get(key, ()):
            if is_over or not told.is_last:
                self._cast(m.SRUNS, m.TellSrun(told))
        if is_over:
            self._cast(m.SRUNS, m.LastWord(key))

    def _tasks_of(self, key: StepKey) -> tuple[int, ...]:
        plan = spool.read_record(self._spool_dir / key.name, spool.PLAN) or {}
        return tuple(task["id"] for task in plan.get("tasks", ()))
