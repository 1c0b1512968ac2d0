"""The controller's runtime, in which busy processes share one thread, as on a BEAM scheduler.

A *dispatched* process is a pykka actor with the usual message loop (process.py) but no thread of its own. A message
puts it on the run queue (run_queue.py). In its turn, it handles its queued messages and then yields. It may do anything
that a threaded process may: if it blocks or runs for long, it keeps the current thread and the run queue moves to
another. That is as expensive as using threads, so processes that mostly wait or compute should not be dispatched.
"""

import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from flurm.otp.gen_server import INFINITE_S, GenServer
from flurm.otp.messages import Pid
from flurm.otp.runtime.process import PAUSE, TIMED_OUT, WAKE, Process
from flurm.otp.runtime.run_queue import RunQueue
from flurm.otp.runtime.sender import Sender
from flurm.otp.runtime.system import Target
from flurm.otp.runtime.threads import System, ThreadProcess, thread_state
from flurm.otp.runtime.timers import Timers
from flurm.util.threads import hand_off_dispatcher

__all__ = ["Dispatcher"]

MAX_MESSAGES_PER_TURN: Final = 32


class _Inbox:
    """The non-blocking mailbox of an actor that shares a thread, with the SimpleQueue methods it needs."""

    def __init__(self) -> None:
        """Create an empty actor mailbox, marked as scheduled so that no message runs it before its start."""
        self._items: deque[Any] = deque()
        self.qsize = self._items.__len__
        self.budget = 0
        """The number of messages that may still be handled in this turn."""
        self.scheduled = threading.Lock()
        """Held while the process is on the run queue or running."""
        self.scheduled.acquire()  # On behalf of the caller that will start the process.
        self.schedule: Callable[[], None]

    def put(self, item: Any) -> None:
        """Queue a message, and put the actor on the shared run queue unless it is already there or running."""
        self._items.append(item)
        if self.scheduled.acquire(False):
            self.schedule()

    def get(self) -> Any:
        """Return the next message, or PAUSE if there is none or the actor must yield the shared thread."""
        if not (self._items and self.budget):
            return PAUSE
        self.budget -= 1
        return self._items.popleft()

    def empty(self) -> bool:
        """Return whether no message is queued for the actor."""
        return not self._items

    def end_turn(self) -> None:
        """End the actor's turn on the shared thread, and schedule it again if messages remain."""
        self.scheduled.release()
        if self._items and self.scheduled.acquire(False):
            self.schedule()


class DispatchedProcess(ThreadProcess):
    """An actor process that takes turns with others on the dispatcher's shared thread."""

    actor_inbox: Any
    cpu_s: float = 0.0

    def __init__(self, run_queue: RunQueue, alarms: Timers, *args: Any) -> None:
        """Create an unstarted actor that takes turns on `run_queue` instead of having its own thread.

        `alarms` wakes it for its idle timeout. `args` are those of `Process`.
        """
        super().__init__(*args)

        self._alarms = alarms
        self._alarm_s = 0.0
        add, turn = run_queue.add_first if self.module.urgent else run_queue.add, self._run_turn
        self.actor_inbox.schedule = lambda: add(turn)

    @staticmethod
    def _create_inbox() -> Any:
        """Create a non-blocking mailbox that schedules the actor when a message arrives."""
        return _Inbox()

    def run(self) -> None:
        """Queue the actor's first turn on the shared run queue instead of starting a thread."""
        self.actor_inbox.schedule()

    def _run_turn(self) -> None:
        """Handle one batch of messages on the current thread, after running `init` on the first turn."""
        thread: Any = threading.current_thread()
        inbox = self.actor_inbox
        inbox.budget = MAX_MESSAGES_PER_TURN
        thread_state.process = thread.process = self
        # Reading this clock is a system call, so the end of one turn also serves as the start of the next.
        is_consecutive = thread.timed_callbacks == thread.callbacks_run - 1
        start_cpu_s = thread.timed_cpu_s if is_consecutive else time.thread_time()
        try:
            if self.starting:
                hand_off_dispatcher()  # `init` may read files and call other processes.
                self._init_and_run()
            else:
                self._run_loop()
        finally:
            thread.timed_callbacks, thread.timed_cpu_s = thread.callbacks_run, time.thread_time()
            self.cpu_s += thread.timed_cpu_s - start_cpu_s
            thread_state.process = thread.process = None
        if not self.exited:
            inbox.end_turn()
            return
        inbox.budget = -1  # Unlimited, for draining. `scheduled` stays held, so the process never runs again.
        self._release_memory()

    def _get_before_deadline(self) -> Any:
        """Return the next message, TIMED_OUT after the deadline, or PAUSE with a wake-up timer set."""
        if not self.actor_inbox.empty():
            return self.actor_inbox.get()
        deadline_s, now_s = self._deadline_s or 0, time.monotonic()
        if deadline_s <= now_s:
            return TIMED_OUT
        # Reuse a timer that fires before the deadline, because most deadlines are cancelled early.
        if not now_s < self._alarm_s <= deadline_s:
            self._alarm_s = deadline_s
            self._alarms.send_after(deadline_s - now_s, self, WAKE)
        return PAUSE


def _is_dispatched(module: GenServer[Any]) -> bool:
    """Return whether an actor asks to run on the shared dispatcher thread instead of its own."""
    return module.dispatched


class Dispatcher[E](System[E]):
    """An actor system that runs selected processes on one shared thread, and the rest on their own.

    `dispatches` selects the processes, by default those whose class sets `dispatched`. `turns` is the run queue, which
    also accepts other work and watches file descriptors.
    """

    def __init__(self, env: E | None = None, dispatches: Callable[[GenServer[Any]], bool] = _is_dispatched) -> None:
        """Create an actor system in which the actors that `dispatches` selects share one thread.

        `env` holds the dependencies that the application shares with its actors.
        """
        super().__init__(env)
        self.turns = RunQueue(self._deliver)
        self._dispatches = dispatches
        self._timers = self.turns.timers

    def _deliver(self, target: Any, message: Any) -> None:
        """Deliver an expired timer's message, or wake an actor on the shared thread to check its timeout."""
        if message is WAKE:
            target.put(WAKE)
        else:
            self.info(target, message)

    def new_process(
        self, module: GenServer[Any], args: dict[str, Any], pid: Pid, name: str | None, parent: Process | None
    ) -> Process:
        """Create an unstarted process for the actor `module`, on the shared thread if selected for it."""
        if module.isolated or not self._dispatches(module):
            return super().new_process(module, args, pid, name, parent)
        return DispatchedProcess(self.turns, self._timers, self, module, args, pid, name, parent)

    def launch(
        self,
        start: Any,
        args: dict[str, Any] | None,
        name: str | None,
        parent: Process | None,
        timeout_s: float = INFINITE_S,
    ) -> Process | None:
        """Start a process and wait for its `init`, after handing the run queue to another thread."""
        hand_off_dispatcher()
        return super().launch(start, args, name, parent, timeout_s)

    def await_exit(self, process: Process, timeout_s: float | None = None) -> bool:
        """Hand the run queue to another thread and wait for a process to exit. Return False on timeout."""
        hand_off_dispatcher()
        return super().await_exit(process, timeout_s)

    def _await_reply(self, sender: Sender, caller: Process | None, target: Target, timeout_s: float) -> Any:
        """Wait for a call's reply, first handing the run queue to another thread so other actors can run."""
        hand_off_dispatcher()
        return super()._await_reply(sender, caller, target, timeout_s)

    def stop(self, reason: Any = "shutdown", timeout_s: float = 60.0) -> None:
        """Stop all processes, then close the run queue."""
        super().stop(reason, timeout_s)
        if self._stopped:
            self.turns.close()
