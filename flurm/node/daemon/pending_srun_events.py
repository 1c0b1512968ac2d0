"""Task events for sruns, kept by the steps actor until the srun notifier has delivered them.

The exit of a node's last tasks is withheld until the controller knows that the step has ended, or for a short time. A
following srun then finds the job's CPUs free.

Events normally come from the stepd. If it never started or has died, they are synthesised here so that srun does not
wait forever.
"""

import signal
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any

from flurm.node import spool
from flurm.node.daemon import messages as m
from flurm.node.error_numbers import ESLURMD_FORK_FAILED
from flurm.node.step_events import StepEnded, StepFailedToStart, TaskEvent
from flurm.otp import Sender
from flurm.slurm.launch.spec import StepKey
from protocol.errno import Errno

_PROLOG_FAILED = (Errno.ESLURMD_PROLOG_FAILED & 0xFF) << 8


class PendingSrunEvents:
    """The undelivered task events and deferred launch replies of this node's srun steps.

    Used only by the steps actor. `cast` sends to other actors, and `reply` answers a deferred launch call.
    """

    def __init__(self, spool_dir: str, cast: Callable[[str, Any], None], reply: Callable[[Sender, int], None]) -> None:
        """Start with no task events or launch replies pending for any srun.

        `cast` sends a message to a named actor, and `reply` answers a deferred launch call with a return code.
        """
        self._spool_dir = Path(spool_dir)
        self._cast = cast
        self._reply = reply
        self._events: dict[StepKey, list[TaskEvent]] = {}
        self._waiting: dict[StepKey, Sender] = {}
        self._failed_in_reply: set[StepKey] = set()
        self._held: set[StepKey] = set()
        """Finished steps whose last events are withheld until the controller knows."""

    def __contains__(self, key: StepKey) -> bool:
        """Return whether a step's task events are still kept because delivery to srun is not complete."""
        return key in self._events

    def running_tasks(self, key: StepKey) -> dict[int, int]:
        """Return the PID of each launched task of a step that has not exited, by task ID."""
        events = self._events.get(key, [])
        ended = {task for task_event in events if task_event.wait_status is not None for task in task_event.ids}
        return {
            task: pid
            for task_event in events
            for task, pid in zip(task_event.ids, task_event.pids, strict=False)
            if task not in ended
        }

    def defer_launch_reply(self, key: StepKey, sender: Sender) -> None:
        """Hold the reply to a launch until the job's prolog finishes or takes too long."""
        self._waiting[key] = sender

    def is_reply_pending(self, key: StepKey) -> bool:
        """Return whether a step's launch has not been answered yet."""
        return key in self._waiting

    def reply_to_launch(self, key: StepKey, rc: int) -> None:
        """Send a deferred launch reply, if one is pending. After an error reply, srun needs no task events."""
        sender = self._waiting.pop(key, None)
        if sender is not None:
            self._reply(sender, rc)
            if rc:
                self._failed_in_reply.add(key)

    def has_launch_error(self, key: StepKey, rc: int) -> bool:
        """Return whether a task event reports this error for a launch that was first answered with success."""
        return any(task_event.rc == rc for task_event in self._events.get(key, ()))

    def add(self, event: TaskEvent) -> None:
        """Store a task event and queue it for srun, withholding the exit of the node's last tasks."""
        self._events.setdefault(event.key, []).append(event)
        if event.is_last:
            self._held.add(event.key)
        else:
            self._cast(m.SRUNS, m.NotifySrun(event))

    def on_step_ended(self, event: StepEnded | StepFailedToStart, recovered: Collection[TaskEvent] = ()) -> None:
        """Finish a step's events, synthesising those for tasks that never launched or were lost.

        `recovered` holds the events that the stepd left in the spool.
        """
        key = event.key
        for task_event in recovered:
            self.add(task_event)
        known = self._events.setdefault(key, [])
        if key in self._failed_in_reply:
            self._failed_in_reply.discard(key)
        elif not known:
            self._add_launch_failure_events(event)
        elif isinstance(event, StepEnded) and event.lost:
            ended = {task for task_event in known if task_event.wait_status is not None for task in task_event.ids}
            if remaining := tuple(task for task in self._task_ids(key) if task not in ended):
                self.add(TaskEvent(key=key, number=len(known), ids=remaining, wait_status=int(signal.SIGKILL)))
        if key not in self._held:
            self._cast(m.SRUNS, m.EndOfSrunEvents(key))

    def release(self, key: StepKey) -> None:
        """Send a step's withheld events, once the controller has acknowledged its end or the wait has expired."""
        if key in self._held:
            self._held.discard(key)
            self._send_events(key, is_complete=True)

    def resend_all(self, running: Collection[StepKey]) -> None:
        """Pass all stored task events to the actor that delivers them to srun, after it has restarted.

        `running` lists the steps that may still produce events.
        """
        for key in self._events:
            self._send_events(key, is_complete=key not in running and key not in self._held)

    def discard(self, key: StepKey) -> None:
        """Drop the events of a step after srun has received them all."""
        self._events.pop(key, None)

    def _add_launch_failure_events(self, event: StepEnded | StepFailedToStart) -> None:
        """Add an exit event and then a launch failure event for tasks that never launched.

        Slurm's srun takes its exit status only from task exits, and exits with 0 on a launch failure alone. After a
        failed prolog, the status matches that of an srun whose launch was refused for that reason.
        """
        key, ids = event.key, self._task_ids(event.key)
        status = _PROLOG_FAILED if event.slurm_rc == Errno.ESLURMD_PROLOG_FAILED else event.wait_status or 1 << 8
        self.add(TaskEvent(key=key, number=0, ids=ids, wait_status=status))
        self.add(TaskEvent(key=key, number=1, ids=ids, rc=event.slurm_rc or ESLURMD_FORK_FAILED))

    def _send_events(self, key: StepKey, *, is_complete: bool) -> None:
        """Queue all of a step's task events for srun, including the final ones only if `is_complete`."""
        for event in self._events.get(key, ()):
            if is_complete or not event.is_last:
                self._cast(m.SRUNS, m.NotifySrun(event))
        if is_complete:
            self._cast(m.SRUNS, m.EndOfSrunEvents(key))

    def _task_ids(self, key: StepKey) -> tuple[int, ...]:
        """Return the IDs of a step's tasks on this node from its spooled plan; empty if that is missing."""
        plan = spool.read_plan(self._spool_dir / key.name)
        return tuple(task["id"] for task in plan["tasks"]) if plan and "tasks" in plan else ()
