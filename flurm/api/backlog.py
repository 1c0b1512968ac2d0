"""The calls of an executor that have no result yet."""

from __future__ import annotations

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
from flurm.api.interruptible import Condition

__all__ = ["Backlog", "Call"]

AWAKE_S = 0.5
"""Who waits for a result looks up so often."""


class _Future(Future[Any]):
    """Ctrl-C may be given to a thread that is just starting; the main one learns of it only when it runs again."""

    def __init__(self) -> None:
        super().__init__()
        self._condition = Condition()

    def result(self, timeout: float | None = None) -> Any:
        """As that of any future."""
        until_s = time.monotonic() + (math.inf if timeout is None else timeout)
        while not self.done() and (left_s := until_s - time.monotonic()) > 0:
            with contextlib.suppress(TimeoutError):
                self.exception(min(left_s, AWAKE_S))
        value = super().result(0)
        if (error := self.exception(0)) is not None:  # Python passes over one that is false, as with a length of 0
            raise error
        return value


@dataclass(eq=False)
class Call:
    """A function and its arguments, pickled; `losses` is how many workers have died with it."""

    function: bytes
    arguments: bytes
    future: Future[Any] = field(default_factory=_Future)
    losses: int = 0

    def begins(self) -> bool:
        """Whether it is still wanted; from now on it cannot be cancelled."""
        return self.future.running() or self.future.set_running_or_notify_cancel()

    def settle(self, value: memoryview, traceback: memoryview, where: str) -> None:
        """Give the future what a worker has answered, whatever comes of unpickling that."""
        told = bytes(traceback).decode().rstrip()
        try:
            outcome = pickle.loads(value)  # noqa: S301 sealed by the user's own worker
        except BaseException as error:
            if not told:
                self.future.set_exception(error)
                return
            outcome = None
        if not told:
            self.future.set_result(outcome)
        elif isinstance(outcome, BaseException):
            with contextlib.suppress(Exception):  # a frozen one takes no note
                outcome.add_note(f"\nRaised {where}:\n{told}")
            self.future.set_exception(outcome)
        else:
            self.future.set_exception(Error(f"the function call {where} raised an exception:\n{told}"))


class Backlog:
    """Calls in the order of their coming. Futures are settled outside of its lock: their callbacks may submit."""

    def __init__(self) -> None:
        self._changed = Condition()
        self._waiting: deque[Call] = deque()
        self._taken = 0
        self._refusal: BaseException | None = None
        self._end: BaseException | None = None

    @property
    def waiting(self) -> int:
        """How many no worker has."""
        with self._changed:
            while self._waiting and self._waiting[0].future.cancelled():
                self._waiting.popleft().begins()
            return len(self._waiting)

    @property
    def unfinished(self) -> int:
        """How many wait or run."""
        with self._changed:
            return self.waiting + self._taken

    @property
    def is_done(self) -> bool:
        """Whether no call is left, and none can come."""
        with self._changed:
            return self._refusal is not None and not self.unfinished

    def add(self, call: Call) -> None:
        """Raises what it was closed with."""
        with self._changed:
            if self._refusal is not None:
                raise self._refusal.with_traceback(None)
            self._waiting.append(call)
            self._changed.notify()
        if self._end is not None:  # by a signal's handler, in the midst of this
            self.fail(self._end)

    def take(self, is_wanted: Callable[[], bool]) -> Call | None:
        """The next call, to be `finished` or `put_back`; None once the worker is not wanted. `wake` has it look."""
        with self._changed:
            while is_wanted():
                if not self._waiting:
                    self._changed.wait()
                elif (call := self._waiting.popleft()).begins():
                    self._taken += 1
                    return call
            self._changed.notify()  # the call that this one was woken for is another's
            return None

    def finished(self) -> None:
        """A call that was taken has its outcome."""
        with self._changed:
            self._taken -= 1

    def put_back(self, call: Call) -> None:
        """A call that was taken is the next, unless all were given up."""
        with self._changed:
            if (end := self._end) is None:
                self._waiting.appendleft(call)
                self._changed.notify()
        if end is not None:
            call.future.set_exception(end)
        self.finished()

    def wake(self) -> None:
        """Have all workers that wait look whether they are wanted."""
        with self._changed:
            self._changed.notify_all()

    def close(self, refusal: BaseException) -> None:
        """Take no more calls."""
        with self._changed:
            self._refusal = self._refusal or refusal

    def cancel(self) -> None:
        """Cancel the calls that have not begun."""
        with self._changed:
            waiting = list(self._waiting)
        for call in waiting:
            call.future.cancel()

    def give_up(self, why: BaseException) -> None:
        """Have the calls that wait fail, and those that are put back. It has been closed."""
        with self._changed:
            self._end = self._end or why
        self.fail(why)

    def fail(self, why: BaseException) -> None:
        """Have the calls that wait now fail."""
        with self._changed:
            waiting, self._waiting = self._waiting, deque()
        for call in waiting:
            if call.begins():
                call.future.set_exception(why)

    @property
    def is_given_up(self) -> bool:
        """Whether no call is to run any more."""
        return self._end is not None
