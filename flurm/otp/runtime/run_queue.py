"""The dispatcher's event loop, which moves to another thread when a callback blocks.

The interpreter runs one thread at a time, so passing a message between threads gains nothing and costs two wake-ups.
Instead, one thread, the *runner*, executes queued callbacks and polls file descriptors when the queue is empty. It
delivers the messages of timers between any two callbacks.

A slow callback does not delay the others. One that expects to block calls `hand_off_dispatcher`, and a watchdog detects
the rest. In both cases a spare thread becomes the runner, while the old runner finishes that callback and then becomes
a spare. Two threads may briefly take work from the queue, so callers must ensure that the same callback is not queued
twice.

An idle program must not pay for the watchdog. While there is little work, the watchdog therefore sleeps until an alarm
rings, which the runner sets when it begins to work and cancels when it has finished.
"""

import sys
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable
from typing import Any, Final

import structlog

from flurm.otp.runtime.switch_interval import next_interval_s
from flurm.otp.runtime.timers import Timers
from flurm.portable.alarm import create_alarm
from flurm.portable.polling import POLL_EXCLUSIVE, POLL_ONESHOT, WakeupFd, create_poller
from flurm.util.supervised_threads import ServiceThread
from flurm.util.threads import ProcessThread

__all__ = ["RunQueue"]

WATCHDOG_INTERVAL_S: Final = 0.01
"""A slow callback delays the others by at most twice this interval."""
CALLBACKS_PER_POLL: Final = 64
"""The maximum number of callbacks between two polls of the file descriptors."""
MAX_ALARMS_PER_WINDOW: Final = 20
ALARM_WINDOW_S: Final = 0.1
"""With more frequent work, it is cheaper to keep the watchdog awake than to set an alarm each time."""
SPARE_IDLE_TIMEOUT_S: Final = 10.0
RUNNER_PURPOSE: Final = "dispatches messages to processes"
_NO_TIMEOUT: Final = -1
_MAX_POLL_S: Final = 86400.0
"""A timer may be later than the longest timeout that the kernel accepts."""

Work = Callable[[], object]

_log = structlog.get_logger(__name__)


class _Runner(ServiceThread, ProcessThread):
    """An actor dispatcher thread: the one serving the run queue, one replaced while blocked, or a spare."""

    def __init__(self, main: Callable[[_Runner], None], replace_runner: Callable[[_Runner], None]) -> None:
        """Create an unstarted actor dispatcher thread that runs `main(self)`.

        `replace_runner` moves the run queue to another thread when this one is about to block.
        """
        super().__init__(RUNNER_PURPOSE, lambda: main(self))
        self.callbacks_run = 0
        self.timed_callbacks, self.timed_cpu_s = -1, 0.0
        """`callbacks_run` and the thread's CPU time at the end of the last actor's turn."""
        self.is_polling = False
        """Whether the thread is waiting for file descriptors."""
        self.needs_wakeup = False
        self.activation = threading.Lock()
        """A spare blocks on this lock, which is released to activate it."""
        self.activation.acquire()
        self._replace_runner = replace_runner

    def hand_off(self) -> None:
        """Hand the run queue to another thread, because this one is about to block."""
        self._replace_runner(self)


class RunQueue:
    """A thread-safe queue of callbacks and watched file descriptors. Its threads start on first use."""

    def __init__(self, deliver: Callable[[Any, Any], None] = lambda target, message: None) -> None:
        """Create an empty callback queue, whose `timers` call `deliver(target, message)` when they expire."""
        self.timers = Timers(deliver, self._wake)
        self.overruns = 0
        """How many times the watchdog has replaced a blocked runner."""
        self._ready: deque[Work] = deque()
        self._watched: dict[int, Work] = {}
        self._poller, self._waker = create_poller(), WakeupFd()
        weakref.finalize(self, self._waker.close).atexit = False  # Not in `close`: a thread may still signal it.
        self._runner: _Runner | None = None
        self._spares: list[_Runner] = []
        self._lock = threading.Lock()
        self._alarm = create_alarm()
        self._is_watchdog_asleep = self._is_alarm_set = False
        self._alarm_count, self._alarm_window_end_s = 0, 0.0
        self._closed = False
        self._watched[self._waker.fileno()] = self._waker.consume
        self._poller.register(self._waker.fileno(), POLL_EXCLUSIVE)

    def add(self, work: Work) -> None:
        """Queue a callback behind those that are already queued."""
        self._ready.append(work)
        self._wake()

    def add_first(self, work: Work) -> None:
        """Queue a callback to run next."""
        self._ready.appendleft(work)
        self._wake()

    def watch(self, fd: int, work: Work) -> None:
        """Run `work` repeatedly whenever `fd` is readable."""
        self._watched[fd] = work
        self._poller.register(fd, POLL_EXCLUSIVE)
        if self._runner is None:
            self._start_threads()

    def watch_once(self, fd: int, work: Work, *, rearm: bool = False) -> None:
        """Run `work` once when `fd` is readable. Set `rearm` if `fd` is still registered from an earlier call."""
        self._watched[fd] = work
        (self._poller.modify if rearm else self._poller.register)(fd, POLL_ONESHOT)
        if self._runner is None:
            self._start_threads()

    def unwatch(self, fd: int) -> None:
        """Stop watching a file descriptor. Call this before closing it. A queued callback still runs."""
        if self._watched.pop(fd, None) is not None:
            self._poller.unregister(fd)

    def close(self) -> None:
        """Let the threads exit after they have run the queued callbacks."""
        with self._lock:
            self._closed = True
            while self._spares:
                self._spares.pop().activation.release()
            self._alarm.set(WATCHDOG_INTERVAL_S)
        self._waker.notify()

    def _wake(self) -> None:
        """Wake the thread that runs the callbacks if it is polling, or start it if there is none."""
        runner = self._runner
        if runner is None:
            self._start_threads()
        elif runner.needs_wakeup:
            runner.needs_wakeup = False
            self._waker.notify()

    def _start_threads(self) -> None:
        """Start the thread that runs the callbacks and its watchdog, unless they are running."""
        with self._lock:
            if self._runner is None:
                self._runner = _Runner(self._thread_main, self._replace_runner)
                self._runner.start()
                ServiceThread("replaces the dispatcher thread when a callback blocks", self._run_watchdog).start()

    def _thread_main(self, thread: _Runner) -> None:
        """Alternate between running the queue and waiting as a spare, until the thread is not needed."""
        try:
            while True:
                while self._runner is thread and self._run_batch(thread):
                    pass
                self._wake_successor()
                if not self._wait_as_spare(thread):
                    return
        except BaseException:
            with self._lock:  # The thread restarts in the state of a new one.
                if thread in self._spares:
                    self._spares.remove(thread)
                thread.activation.acquire(blocking=False)
            raise

    def _wake_successor(self) -> None:
        """Wake the thread that took over the queue, in case this one consumed its only wake-up."""
        runner = self._runner
        if runner is not None and runner.is_polling and not runner.needs_wakeup:
            self._waker.notify()
        elif self._ready:
            self._wake()

    def _run_batch(self, thread: _Runner) -> bool:
        """Run a batch of callbacks, then poll. Return False once the queue is closed and empty."""
        ready, timers = self._ready, self.timers
        for _ in range(CALLBACKS_PER_POLL):
            try:
                work = timers.deliver_due if timers.next_due_s <= time.monotonic() else ready.popleft()
            except IndexError:
                break
            thread.callbacks_run += 1
            try:
                work()
            except Exception:
                _log.exception("unexpected error in the actor dispatcher", work=repr(work))
            if self._runner is not thread:
                return True
        if self._closed:
            return bool(ready)
        self._poll(thread)
        return True

    def _poll(self, thread: _Runner) -> None:
        """Queue the callbacks of readable file descriptors, blocking only if the queue is empty."""
        # Set before checking the queue, so that a later `add` wakes the poll.
        thread.is_polling = thread.needs_wakeup = True
        timeout_s = 0 if self._ready else self.timers.seconds_to_next()
        if self._is_watchdog_asleep and timeout_s != 0:
            self._cancel_alarm(thread)
        events = self._poller.poll(_NO_TIMEOUT if timeout_s is None else min(timeout_s, _MAX_POLL_S))
        thread.is_polling = thread.needs_wakeup = False
        if self._is_watchdog_asleep:
            self._set_alarm()
        for fd, _ in events:
            if (work := self._watched.get(fd)) is not None:
                self._ready.append(work)

    def _set_alarm(self) -> None:
        """Have the watchdog woken if the work that begins now takes long."""
        if (now_s := time.monotonic()) >= self._alarm_window_end_s:
            self._alarm_count, self._alarm_window_end_s = 0, now_s + ALARM_WINDOW_S
        self._alarm_count += 1
        with self._lock:
            if self._is_watchdog_asleep and not self._is_alarm_set:  # Constant work must not postpone it.
                self._is_alarm_set = True
                self._alarm.set(WATCHDOG_INTERVAL_S)

    def _cancel_alarm(self, thread: _Runner) -> None:
        """Let the watchdog sleep on, because the work has ended."""
        with self._lock:
            if self._runner is thread and self._alarm_count <= MAX_ALARMS_PER_WINDOW and not self._closed:
                self._is_alarm_set = False
                self._alarm.cancel()

    def _wait_as_spare(self, thread: _Runner) -> bool:
        """Park an idle thread until it is needed to run the queue's callbacks.

        Return False if the queue is closed or the idle timeout expires.
        """
        with self._lock:
            if self._closed:
                return False
            self._spares.append(thread)
        if thread.activation.acquire(timeout=SPARE_IDLE_TIMEOUT_S):
            return True
        with self._lock:
            if thread not in self._spares:
                return thread.activation.acquire()
            self._spares.remove(thread)
            return False

    def _replace_runner(self, runner: _Runner) -> None:
        """Move the queue from the thread `runner` to a spare or new thread, unless it has already moved."""
        if self._runner is not runner:
            return
        with self._lock:
            if self._runner is not runner:
                return
            if self._spares:
                self._runner = self._spares.pop()
                self._runner.activation.release()
                return
            self._runner = _Runner(self._thread_main, self._replace_runner)
            try:
                self._runner.start()
            except RuntimeError as error:
                self._runner = runner
                _log.error(
                    "cannot start a new dispatcher thread; other actors must wait for a slow callback",
                    reason=str(error),
                )

    def _run_watchdog(self) -> None:
        """Move the queue to another thread whenever one callback runs for a whole watchdog interval.

        How late the watchdog wakes up also measures contention for the GIL, which sets the switch interval.
        """
        while not self._closed:
            runner = self._runner
            assert runner is not None
            callbacks_run = runner.callbacks_run
            due_s = time.monotonic() + WATCHDOG_INTERVAL_S
            time.sleep(WATCHDOG_INTERVAL_S)
            sys.setswitchinterval(next_interval_s(sys.getswitchinterval(), time.monotonic() - due_s))
            if runner is not self._runner or runner.callbacks_run != callbacks_run:
                continue
            self._is_watchdog_asleep = True  # Before checking the runner, which sets the alarm if it wakes later.
            try:
                if not runner.is_polling:
                    self.overruns += 1
                    self._replace_runner(runner)
                elif not self._closed:
                    self._alarm.wait()
            finally:
                with self._lock:
                    self._is_watchdog_asleep = self._is_alarm_set = False
