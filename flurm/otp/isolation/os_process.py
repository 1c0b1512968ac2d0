"""The parent's handle on the OS process of an isolated actor."""

import contextlib
import selectors
import signal
import socket
import threading
from collections import Counter
from functools import partial
from operator import methodcaller
from typing import Any, Final

import structlog

from flurm.otp.code.children import start_python
from flurm.otp.errors import OtpError
from flurm.otp.isolation.channel import (
    METHOD,
    TICK_INTERVAL_S,
    Channel,
    Log,
    Operation,
    Outcome,
    Reference,
    Tick,
    attempt,
)
from flurm.otp.messages import MonitorRef, Pid
from flurm.otp.runtime.process import Process
from flurm.otp.runtime.sender import Sender
from flurm.otp.runtime.system import SystemCore
from flurm.otp.runtime.timers import TimerRef
from flurm.util.supervised_threads import LinkedThread

__all__ = ["ENTRY_POINT", "OsProcess", "OsProcessError"]

ENTRY_POINT: Final = "flurm.otp.isolation.child:main"
MAX_MISSED_TICKS = 6
MAX_MISSED_TICKS_AT_START = 120
"""Ticks are counted instead of seconds, so that a pause of the whole machine counts as one."""
_REFERENCED = (Pid, MonitorRef, TimerRef, Sender, Process, SystemCore)

log = structlog.get_logger(__name__)


class OsProcessError(OtpError):
    """The OS process of an isolated actor has exited or has stopped responding."""


class OsProcess:
    """A child process that runs an actor's callbacks. Only the actor's own thread may call `run`."""

    def __init__(self, process: Any, code: dict[str, str]) -> None:
        """Start a child for the actor `process`, with the code that `code` describes. Raises OSError."""
        self.code = code
        self._process = process
        self._objects: dict[int, Any] = {}
        self._exports = Counter[int]()
        """How often each of the `_objects` has been sent and not yet released."""
        self._lock = threading.Lock()
        self._has_ticked = self._is_dismissed = False
        self._failure = ""
        with contextlib.ExitStack() as on_failure, contextlib.ExitStack() as theirs:
            pairs = [
                (on_failure.enter_context(first), theirs.enter_context(second))
                for first, second in (socket.socketpair() for _ in range(2))
            ]
            stdin, other = (second.fileno() for _, second in pairs)
            self._child = start_python(ENTRY_POINT, code, stdin, [str(other), process.label], [other])
            on_failure.callback(self._reap)
            self._callbacks, self._background = (
                Channel(first, _REFERENCED, self._export, lambda reference: self._objects[reference.number])
                for first, _ in pairs
            )
            LinkedThread("reads from its OS process", self._read_background).start()
            on_failure.pop_all()

    @property
    def pid(self) -> int:
        """The child's process ID."""
        return self._child.pid

    @property
    def is_running(self) -> bool:
        """Whether the child can be expected to run another callback."""
        return not (self._is_dismissed or self._failure)

    @property
    def has_exited(self) -> bool:
        """Whether the child is gone."""
        return self._child.returncode is not None

    def run(self, method: str, *args: Any) -> Any:
        """Call a method of the child's `ActorHost` and return its result. Raises its exception or OsProcessError."""
        try:
            self._callbacks.send((method, args))
            while not isinstance(message := self._callbacks.receive(), Outcome):
                if isinstance(message, Tick):
                    self._release(message.released)
                else:
                    self._perform(message, self._callbacks)
        except EOFError, OSError:
            raise OsProcessError(self._reap()) from None
        return message.unwrap()

    def retire(self) -> None:
        """Let the child exit once its background threads have finished."""
        if self.is_running:
            self._is_dismissed = True
            with contextlib.suppress(OSError):
                self._callbacks.send(("retire", ()))
        self._callbacks.socket.close()

    def kill(self) -> None:
        """Kill the child and wait until it is gone. Any thread may call this."""
        self._is_dismissed = True
        self._reap()
        self._callbacks.socket.close()

    def _reap(self) -> str:
        """Make sure that the child has exited, and return why it did."""
        self._child.kill()
        code = self._child.wait()
        cause = f"was ended by signal {-code} ({signal.strsignal(-code)})" if code < 0 else f"exited with status {code}"
        self._failure = self._failure or f"OS process {self.pid} {cause}"
        return self._failure

    def _export(self, value: Any) -> Reference:
        """Keep an object for the child until it releases the returned reference."""
        with self._lock:
            self._objects[id(value)] = value
            self._exports[id(value)] += 2  # Each channel must release it, because either may still carry a use of it.
        return Reference(id(value), repr(value))

    def _release(self, released: list[tuple[int, int]]) -> None:
        """Forget the objects to which the child has no references, unless more are on their way to it."""
        with self._lock:
            for number, count in released:
                self._exports[number] -= count
                if not self._exports[number]:
                    del self._exports[number], self._objects[number]

    def _perform(self, operation: Operation, channel: Channel) -> None:
        """Perform an operation for the child, and send the outcome if it waits for one. Raises OSError."""
        work = partial(methodcaller(operation.method, *operation.args, **operation.kwargs), operation.target)
        if not operation.number:
            work()
            return
        outcome = attempt(operation.number, work)
        is_method = operation.method == "__getattribute__" and callable(outcome.value)
        channel.send_outcome(outcome._replace(value=METHOD) if is_method else outcome)

    def _perform_in_background(self, operation: Operation) -> None:
        """Perform an operation of one of the child's threads, which may be gone before it is complete."""
        with contextlib.suppress(OSError):
            self._perform(operation, self._background)

    def _read_background(self) -> None:
        """Serve the child's background threads until it exits, and then crash the actor unless that was intended."""
        with self._background.socket, selectors.PollSelector() as selector:
            selector.register(self._background.socket, selectors.EVENT_READ)
            try:
                while True:
                    self._handle_background(self._background.receive(partial(self._await_data, selector)))
            except EOFError, OSError:
                was_dismissed = self._is_dismissed
            finally:
                reason = self._reap()
        if not was_dismissed:
            self._process.put_signal("crash", OsProcessError(reason))

    def _await_data(self, selector: selectors.BaseSelector) -> None:
        """Wait until the background channel is readable. Raises TimeoutError if the child misses too many ticks."""
        limit = MAX_MISSED_TICKS if self._has_ticked else MAX_MISSED_TICKS_AT_START
        if not any(selector.select(TICK_INTERVAL_S) for _ in range(limit)):
            self._failure = f"OS process {self.pid} was killed after {limit * TICK_INTERVAL_S:g} s without a response"
            raise TimeoutError

    def _handle_background(self, message: Tick | Log | Operation) -> None:
        """Handle one message of the child's background threads, without waiting for anything."""
        match message:
            case Tick(released):
                self._has_ticked = True
                self._release(released)
            case Log(level, fields):
                getattr(log, level)(**{"process": self._process.label, **fields})
            case Operation(number=0):
                self._perform(message, self._background)
            case Operation():
                work = partial(self._perform_in_background, message)
                self._process.system.beside(work, "acts for a thread of its OS process")
