"""The timers of one actor system: a heap, and one thread that delivers the messages that are due.

Cancelled timers stay in the heap until they expire or make up more than half of it.
"""

import heapq
import threading
import time
from collections.abc import Callable
from typing import Any

from flurm.util.supervised_threads import ServiceThread


class TimerRef:
    """A handle for a message that is scheduled for `due_s` on the monotonic clock."""

    __slots__ = ("due_s", "message", "number", "state", "target")

    def __init__(self, due_s: float, number: int, target: Any, message: Any) -> None:
        """Record a `message` for the actor `target`, due at monotonic time `due_s`; `number` breaks ties."""
        self.due_s = due_s
        self.number = number
        self.target = target
        self.message = message
        self.state = "waiting"

    def __lt__(self, other: TimerRef) -> bool:
        """Order timers by due time, then by sequence number."""
        return (self.due_s, self.number) < (other.due_s, other.number)


class Timers:
    """A thread-safe timer queue that calls `deliver(target, message)` when a timer expires."""

    def __init__(self, deliver: Callable[[Any, Any], None]) -> None:
        """Set up timers that call `deliver(target, message)` from a thread that starts on first use."""
        self._deliver = deliver
        self._heap: list[TimerRef] = []
        self._cancelled = 0
        self._sequence = 0
        self._stopped = False
        self._changed = threading.Condition()
        self._thread: threading.Thread | None = None

    def send_after(self, delay_s: float, target: Any, message: Any) -> TimerRef:
        """Schedule `message` for delivery to `target` after `delay_s` seconds."""
        with self._changed:
            self._sequence += 1
            ref = TimerRef(time.monotonic() + max(delay_s, 0), self._sequence, target, message)
            if self._stopped:
                return ref
            heapq.heappush(self._heap, ref)
            if self._thread is None:
                thread = ServiceThread("delivers timer messages", self._run)
                thread.start()
                self._thread = thread
            elif self._heap[0] is ref:
                self._changed.notify()
        return ref

    def cancel(self, ref: TimerRef) -> float | None:
        """Cancel a timer. Return its remaining seconds, or None if it is no longer pending."""
        with self._changed:
            if ref.state != "waiting":
                return None
            ref.state = "cancelled"
            ref.message = None
            self._cancelled += 1
            if self._cancelled > 64 and self._cancelled * 2 > len(self._heap):
                self._heap = [timer for timer in self._heap if timer.state == "waiting"]
                heapq.heapify(self._heap)
                self._cancelled = 0
            return max(ref.due_s - time.monotonic(), 0)

    def stop(self) -> None:
        """Discard all timers and stop the timer thread."""
        with self._changed:
            self._stopped = True
            self._heap.clear()
            self._changed.notify()

    def __len__(self) -> int:
        """Return the number of timers that have neither fired nor been cancelled."""
        return len(self._heap) - self._cancelled

    def _run(self) -> None:
        """Deliver the messages of expired timers until `stop` is called."""
        while True:
            timer = self._wait_for_next()
            if timer is None:
                return
            self._deliver(timer.target, timer.message)

    def _wait_for_next(self) -> TimerRef | None:
        """Wait for the next timer to expire and return it. Return None once stopped."""
        with self._changed:
            while not self._stopped:
                wait_s = None
                if self._heap:
                    wait_s = self._heap[0].due_s - time.monotonic()
                    if wait_s <= 0:
                        ref = heapq.heappop(self._heap)
                        if ref.state == "waiting":
                            ref.state = "fired"
                            return ref
                        self._cancelled -= 1
                        continue
                self._changed.wait(wait_s)
        return None
