"""The timers of one actor system: a heap, from which a loop delivers the messages that are due.

That loop is the run queue of a dispatcher, and otherwise a thread of its own.

Cancelled timers stay in the heap until they expire or make up more than half of it.
"""

import heapq
import math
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

    def __init__(self, deliver: Callable[[Any, Any], None], wake: Callable[[], None]) -> None:
        """Set up timers for a loop that calls `deliver_due`. `wake` must make it ask for `seconds_to_next` again."""
        self._deliver, self._wake = deliver, wake
        self.next_due_s = math.inf
        """No timer is due before this monotonic time. Reading it needs no lock."""
        self._heap: list[TimerRef] = []
        self._cancelled = 0
        self._sequence = 0
        self._stopped = self._has_woken = False
        self._lock = threading.RLock()

    def send_after(self, delay_s: float, target: Any, message: Any) -> TimerRef:
        """Schedule `message` for delivery to `target` after `delay_s` seconds."""
        with self._lock:
            self._sequence += 1
            ref = TimerRef(time.monotonic() + max(delay_s, 0), self._sequence, target, message)
            if self._stopped:
                return ref
            heapq.heappush(self._heap, ref)
            self.next_due_s = self._heap[0].due_s
            is_first = self._heap[0] is ref
        if is_first or not self._has_woken:  # The first attempt to start the loop's thread may have failed.
            self._wake()
            self._has_woken = True
        return ref

    def cancel(self, ref: TimerRef) -> float | None:
        """Cancel a timer. Return its remaining seconds, or None if it is no longer pending."""
        with self._lock:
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
        """Discard all timers, and accept no more."""
        with self._lock:
            self._stopped = True
            self._heap.clear()
        if self._has_woken:
            self._wake()

    def __len__(self) -> int:
        """Return the number of timers that have neither fired nor been cancelled."""
        return len(self._heap) - self._cancelled

    def seconds_to_next(self) -> float | None:
        """Return the time until `deliver_due` has work, or None if no timer is pending."""
        with self._lock:
            while self._heap and self._heap[0].state != "waiting":
                heapq.heappop(self._heap)
                self._cancelled -= 1
            self.next_due_s = self._heap[0].due_s if self._heap else math.inf
            return max(self.next_due_s - time.monotonic(), 0) if self._heap else None

    def deliver_due(self) -> None:
        """Deliver the messages of the timers that had expired when this was called."""
        now_s = time.monotonic()
        while (timer := self._take_due(now_s)) is not None:
            self._deliver(timer.target, timer.message)

    def _take_due(self, now_s: float) -> TimerRef | None:
        """Remove and return the first timer that is due at `now_s`, if any."""
        with self._lock:
            while self._heap and self._heap[0].due_s <= now_s:
                ref = heapq.heappop(self._heap)
                if ref.state == "waiting":
                    ref.state = "fired"
                    return ref
                self._cancelled -= 1
            self.next_due_s = self._heap[0].due_s if self._heap else math.inf
        return None


class ThreadTimers(Timers):
    """Timers with their own thread, which starts on first use."""

    def __init__(self, deliver: Callable[[Any, Any], None]) -> None:
        """Set up timers that call `deliver(target, message)` from that thread."""
        super().__init__(deliver, self._wake_thread)
        self._changed = threading.Event()
        self._thread: threading.Thread | None = None

    def _wake_thread(self) -> None:
        with self._lock:
            if self._thread is None and not self._stopped:
                thread = ServiceThread("delivers timer messages", self._run)
                thread.start()
                self._thread = thread
        self._changed.set()

    def _run(self) -> None:
        """Deliver the messages of expired timers until `stop` is called."""
        while True:
            self._changed.clear()  # Before the checks, so that any later change ends the wait.
            if self._stopped:
                return
            self.deliver_due()
            self._changed.wait(self.seconds_to_next())
