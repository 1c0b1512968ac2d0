"""The runtime of the controller: processes that talk much with each other share one thread, as on a scheduler of BEAM.

A *dispatched* process is a pykka actor with the same loop as all others (process.py), but no thread of its own. A
message puts it in line (turns.py); in its turn it handles what waits, and pauses. It may do all that a process on a
thread may: where it waits for another one, or takes long, it keeps the thread that it is on and the others go on with
another. That costs what threads cost, so processes that mostly wait or compute are better not dispatched.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from flurm.otp.gen_server import INFINITE_S, E, GenServer
from flurm.otp.messages import Pid
from flurm.otp.runtime.process import PAUSE, TIMED_OUT, WAKE, Process
from flurm.otp.runtime.sender import Sender
from flurm.otp.runtime.system import Target
from flurm.otp.runtime.threads import System, ThreadProcess, running
from flurm.otp.runtime.timers import Timers
from flurm.otp.runtime.turns import Turns
from flurm.threads import step_aside

__all__ = ["Dispatcher"]

MESSAGES_A_TURN: Final = 32


class _Inbox:
    """Messages of a dispatched process; has what `Process` uses of a SimpleQueue, and never waits."""

    def __init__(self) -> None:
        self._items: deque[Any] = deque()
        self.qsize = self._items.__len__
        self.left = 0
        """How many more it gives in this turn."""
        self.claim = threading.Lock()
        """Held while its process is in line or has its turn."""
        self.claim.acquire()  # by whoever will start the process
        self.get_in_line: Callable[[], None]

    def put(self, item: Any) -> None:
        self._items.append(item)
        if self.claim.acquire(False):
            self.get_in_line()

    def get(self) -> Any:
        if not (self._items and self.left):
            return PAUSE
        self.left -= 1
        return self._items.popleft()

    def empty(self) -> bool:
        return not self._items

    def end_turn(self) -> None:
        self.claim.release()
        if self._items and self.claim.acquire(False):
            self.get_in_line()


class DispatchedProcess(ThreadProcess):
    """A process that runs by turns."""

    actor_inbox: Any
    cpu_s: float = 0.0

    def __init__(self, turns: Turns, alarms: Timers, *args: Any) -> None:
        super().__init__(*args)

        self._alarms = alarms
        self._alarm_s = 0.0
        add, turn = turns.add_first if self.module.urgent else turns.add, self._turn
        self.actor_inbox.get_in_line = lambda: add(turn)

    @staticmethod
    def _create_actor_inbox() -> Any:
        return _Inbox()

    def _start_actor_loop(self) -> None:
        self.actor_inbox.get_in_line()

    def _turn(self) -> None:
        thread: Any = threading.current_thread()
        inbox = self.actor_inbox
        inbox.left = MESSAGES_A_TURN
        running.process = thread.process = self
        began_s = time.thread_time()
        try:
            if self.starting:
                step_aside()  # `init` may read files, and call others
                self._live()
            else:
                self._go_on()
        finally:
            self.cpu_s += time.thread_time() - began_s
            running.process = thread.process = None
        if not self.exited:
            inbox.end_turn()
            return
        inbox.left = -1  # no end; the claim is kept, so that it never has another turn
        self._forget_messages()

    def _get_before_deadline(self) -> Any:
        """One alarm serves all deadlines that lie behind it: most are called off long before they come."""
        if not self.actor_inbox.empty():
            return self.actor_inbox.get()
        deadline_s, now_s = self._deadline_s or 0, time.monotonic()
        if deadline_s <= now_s:
            return TIMED_OUT
        if not now_s < self._alarm_s <= deadline_s:
            self._alarm_s = deadline_s
            self._alarms.send_after(deadline_s - now_s, self, WAKE)
        return PAUSE


def _wants_it(module: GenServer) -> bool:
    return module.dispatched


class Dispatcher(System[E]):
    """Runs by turns the processes that `dispatches` picks, by default those whose class says `dispatched`; all others
    on threads. `turns` takes other work too, and watches files."""

    def __init__(self, env: E | None = None, dispatches: Callable[[GenServer], bool] = _wants_it) -> None:
        super().__init__(env)
        self.turns = Turns()
        self._dispatches = dispatches
        self._timers = Timers(self._deliver)

    def _deliver(self, target: Any, message: Any) -> None:
        if message is WAKE:
            target.put(WAKE)
        else:
            self.info(target, message)

    def new_process(
        self, module: GenServer, args: dict[str, Any], pid: Pid, name: str | None, parent: Process | None
    ) -> Process:
        """See SystemCore."""
        if not self._dispatches(module):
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
        """See SystemCore."""
        step_aside()
        return super().launch(start, args, name, parent, timeout_s)

    def await_exit(self, process: Process, timeout_s: float | None = None) -> bool:
        """See SystemCore."""
        step_aside()
        return super().await_exit(process, timeout_s)

    def _wait(self, sender: Sender, caller: Process | None, target: Target, timeout_s: float) -> Any:
        step_aside()
        return super()._wait(sender, caller, target, timeout_s)

    def stop(self, reason: Any = "shutdown", timeout_s: float = 60.0) -> None:
        """See SystemCore."""
        super().stop(reason, timeout_s)
        if self._stopped:
            self.turns.close()
