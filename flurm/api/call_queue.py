"""The queue of an executor's unfinished function calls."""

import contextlib
import math
import pickle
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any

from flurm.api.errors import Error
from flurm.api.interruptible import SignalSafeCondition

__all__ = ["CallQueue", "RemoteCall"]

WAKE_INTERVAL_S = 0.5
"""A thread that waits for a result wakes up at this interval to notice Ctrl-C."""


class _InterruptibleFuture(Future[Any]):
    """A future whose `result` wakes up periodically so that Ctrl-C can interrupt it.

    The signal may be delivered to a starting thread, and the main thread notices it only when it next runs.
    """

    def __init__(self) -> None:
        """Create a pending future whose lock cannot be left held by Ctrl-C."""
        super().__init__()
        self._condition = SignalSafeCondition()

    def result(self, timeout: float | None = None) -> Any:
        """Wait for the call's result or exception, like `Future.result`."""
        deadline_s = time.monotonic() + (math.inf if timeout is None else timeout)
        while not self.done() and (remaining_s := deadline_s - time.monotonic()) > 0:
            with contextlib.suppress(TimeoutError):
                self.exception(min(remaining_s, WAKE_INTERVAL_S))
        value = super().result(0)
        if (error := self.exception(0)) is not None:  # `Future.result` ignores a falsy exception, e.g. one of length 0.
            raise error
        return value


@dataclass(eq=False)
class RemoteCall:
    """A pickled function call and its future. `losses` counts the workers that died running it."""

    function: bytes
    arguments: bytes
    future: Future[Any] = field(default_factory=_InterruptibleFuture)
    losses: int = 0

    def try_start(self) -> bool:
        """Mark the call as running, so that it cannot be cancelled. Return False if it already was cancelled."""
        return self.future.running() or self.future.set_running_or_notify_cancel()

    def complete(self, value: memoryview, traceback: memoryview, location: str) -> None:
        """Set the future's result or exception from a worker's reply, even if unpickling fails.

        An empty `traceback` means success. `location` names the job for the exception's note.
        """
        traceback_text = bytes(traceback).decode().rstrip()
        try:
            outcome = pickle.loads(value)  # noqa: S301  # authenticated as coming from the user's own worker
        except BaseException as error:
            if not traceback_text:
                self.future.set_exception(error)
                return
            outcome = None
        if not traceback_text:
            self.future.set_result(outcome)
        elif isinstance(outcome, BaseException):
            with contextlib.suppress(Exception):  # A frozen exception cannot take a note.
                outcome.add_note(f"\nRaised {location}:\n{traceback_text}")
            self.future.set_exception(outcome)
        else:
            self.future.set_exception(Error(f"the function call {location} raised an exception:\n{traceback_text}"))


class CallQueue:
    """A thread-safe FIFO queue of an executor's calls.

    Futures are completed outside its lock, because their callbacks may submit more calls.
    """

    def __init__(self) -> None:
        """Create an empty queue that accepts function calls for an executor's workers."""
        self._changed = SignalSafeCondition()
        self._waiting: deque[RemoteCall] = deque()
        self._running = 0
        self._closed_error: BaseException | None = None
        self._abort_error: BaseException | None = None

    @property
    def waiting(self) -> int:
        """The number of calls that no worker has taken."""
        with self._changed:
            while self._waiting and self._waiting[0].future.cancelled():
                self._waiting.popleft().try_start()
            return len(self._waiting)

    @property
    def unfinished(self) -> int:
        """The number of queued and running calls."""
        with self._changed:
            return self.waiting + self._running

    @property
    def is_done(self) -> bool:
        """Whether the queue is closed and all calls have finished."""
        with self._changed:
            return self._closed_error is not None and not self.unfinished

    def add(self, call: RemoteCall) -> None:
        """Queue a call. If the queue is closed, raise the error that was passed to `close`."""
        with self._changed:
            if self._closed_error is not None:
                raise self._closed_error.with_traceback(None)
            self._waiting.append(call)
            self._changed.notify()
        if self._abort_error is not None:  # A signal handler aborted the queue during this method.
            self.fail_queued(self._abort_error)

    def take(self, is_active: Callable[[], bool]) -> RemoteCall | None:
        """Wait for the next call, or return None once `is_active()` is false.

        The caller must later call `task_done` or `put_back`. `wake` makes it check `is_active` again.
        """
        with self._changed:
            while is_active():
                if not self._waiting:
                    self._changed.wait()
                elif (call := self._waiting.popleft()).try_start():
                    self._running += 1
                    return call
            self._changed.notify()  # Pass on any wake-up that this worker consumed.
            return None

    def task_done(self) -> None:
        """Record that a call returned by `take` is no longer running."""
        with self._changed:
            self._running -= 1

    def put_back(self, call: RemoteCall) -> None:
        """Return a taken call to the front of the queue, or fail it if the queue was aborted."""
        with self._changed:
            if (abort_error := self._abort_error) is None:
                self._waiting.appendleft(call)
                self._changed.notify()
        if abort_error is not None:
            call.future.set_exception(abort_error)
        self.task_done()

    def wake(self) -> None:
        """Wake all waiting workers so that they check whether they are still active."""
        with self._changed:
            self._changed.notify_all()

    def close(self, error: BaseException) -> None:
        """Stop accepting calls. `add` will raise `error`."""
        with self._changed:
            self._closed_error = self._closed_error or error

    def cancel(self) -> None:
        """Cancel the calls that have not started."""
        with self._changed:
            waiting = list(self._waiting)
        for call in waiting:
            call.future.cancel()

    def abort(self, error: BaseException) -> None:
        """Fail the queued calls and any that are put back later. The queue must already be closed."""
        with self._changed:
            self._abort_error = self._abort_error or error
        self.fail_queued(error)

    def fail_queued(self, error: BaseException) -> None:
        """Fail the currently queued calls with `error`."""
        with self._changed:
            waiting, self._waiting = self._waiting, deque()
        for call in waiting:
            if call.try_start():
                call.future.set_exception(error)

    @property
    def is_aborted(self) -> bool:
        """Whether the queue was aborted, so that no more calls will run."""
        return self._abort_error is not None
