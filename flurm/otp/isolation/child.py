"""The program that runs in an isolated actor's OS process. It holds the state and runs the callbacks."""

import contextlib
import itertools
import os
import socket
import sys
import threading
import time
import traceback
import weakref
from collections import deque
from collections.abc import Callable, MutableMapping
from concurrent.futures import Future
from functools import partial
from typing import Any, Final

import msgspec
import structlog

from flurm.otp.code import boot
from flurm.otp.errors import ProcessExit
from flurm.otp.gen_server import GenServer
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
from flurm.otp.messages import NoReply, Ok, Reply, Stop
from flurm.otp.specs import resolve_start
from flurm.portable.clock_steps import guard_timed_waits
from flurm.util.threads import background_thread, create_thread_pool

MAX_THREADS: Final = 256
RETIREMENT_TIMEOUT_S: Final = 60.0
_ONE_WAY: Final = frozenset({"cast", "info", "reply", "send_request"})
"""The operations that return nothing and never wait."""
_PLAIN_TYPES: Final = (str, int, float, bool, type(None))

log = structlog.get_logger(__name__)


class Handle:
    """An object of the parent, such as a pid. It compares by identity, and each use of it is an Operation."""

    __slots__ = ("__weakref__", "_parent", "_reference")

    def __init__(self, parent: Parent, reference: Reference) -> None:
        """Refer to an object that `parent` keeps."""
        object.__setattr__(self, "_parent", parent)
        object.__setattr__(self, "_reference", reference)

    def __getattr__(self, name: str) -> Any:
        """Return an attribute of the object, or a function that calls its method."""
        if name.startswith("__"):
            raise AttributeError(name)
        if name not in _ONE_WAY and (value := self._parent.perform(self, "__getattribute__", name)) != METHOD:
            return value
        return partial(self._parent.perform, self, name)

    def __setattr__(self, name: str, value: Any) -> None:
        """Set an attribute of the object."""
        self._parent.perform(self, "__setattr__", name, value)

    def __repr__(self) -> str:
        return str(self._reference.text)


class RemoteSystem:
    """An isolated actor's `system`. It has clocks and threads of its own, and no environment."""

    env = None
    now_s = staticmethod(time.time)
    monotonic_s = staticmethod(time.monotonic)
    new_event = staticmethod(threading.Event)

    def __init__(self, parent: Parent, system: Handle) -> None:
        """Stand for the parent's actor system."""
        self._perform = partial(parent.perform, system)
        self.threads = create_thread_pool("runs background work", MAX_THREADS)

    def beside(self, function: Callable[[], Any], purpose: str = "runs background work") -> None:
        """Run `function` on a thread of this OS process, as soon as one of MAX_THREADS is free."""

        def run() -> None:
            try:
                function()
            except Exception:
                log.exception("background thread failed", thread=purpose)

        self.threads.submit(run)

    def __getattr__(self, name: str) -> Callable[..., Any]:
        """Return a function that calls a method of the parent's system."""
        return partial(self._perform, name)


class Parent:
    """The connection to the parent. This process exits as soon as the parent closes it."""

    def __init__(self, callbacks: socket.socket, background: socket.socket) -> None:
        """Wrap the two channels, and start the threads that tick and receive background outcomes."""
        self.callbacks, self._background = (
            Channel(sock, (Handle,), lambda handle: handle._reference, self._import) for sock in (callbacks, background)
        )
        self._handles: dict[int, tuple[weakref.ref[Handle], list[int]]] = {}
        """The handle for each reference, and how often that reference has been received for it."""
        self._released = {channel: deque[tuple[int, int]]() for channel in (self.callbacks, self._background)}
        """The dropped references that each channel has yet to report."""
        self._lock = threading.RLock()  # A collection may release a handle while another is being created.
        self._numbers = itertools.count(1)
        self._waiting: dict[int, Future[Outcome]] = {}
        for purpose, work in ("ticks", self._tick), ("receives results", self._receive_outcomes):
            background_thread(purpose, partial(_run_or_exit, work)).start()

    def _import(self, reference: Reference) -> Handle:
        """Return the one handle for a reference."""
        with self._lock:
            known = self._handles.get(reference.number)
            if known is None or (handle := known[0]()) is None:
                handle = Handle(self, reference)
                known = self._handles[reference.number] = weakref.ref(handle), [0]
                weakref.finalize(handle, self._release, reference.number, known[1])
            known[1][0] += 1
            return handle

    def _release(self, number: int, receipts: list[int]) -> None:
        """Note that the handle for a reference is gone."""
        with self._lock:
            if number in self._handles and self._handles[number][1] is receipts:
                del self._handles[number]
        for released in self._released.values():
            released.append((number, receipts[0]))

    def send_tick(self, channel: Channel, *, is_due: bool) -> None:
        """Send a tick if it is due or there are dropped references to report."""
        if (released := self._released[channel]) or is_due:
            channel.send(Tick([released.popleft() for _ in range(len(released))]))

    def perform(self, target: Handle, method: str, /, *args: Any, **kwargs: Any) -> Any:
        """Call a method of an object in the parent. During a callback, this acts as the actor's process."""
        operation = Operation(0 if method in _ONE_WAY else next(self._numbers), target, method, args, kwargs)
        if threading.current_thread() is threading.main_thread():
            self.callbacks.send(operation)
            return self.callbacks.receive().unwrap() if operation.number else None
        if not operation.number:
            return self._background.send(operation)
        future = self._waiting[operation.number] = Future[Outcome]()
        try:
            self._background.send(operation)
            return future.result().unwrap()
        finally:
            del self._waiting[operation.number]

    def log(self, _logger: Any, level: str, event: MutableMapping[str, Any]) -> Any:
        """Send a log event to the parent. This is the last structlog processor."""
        fields = {name: value if isinstance(value, _PLAIN_TYPES) else repr(value) for name, value in event.items()}
        with contextlib.suppress(OSError):
            self._background.send(Log("error" if level == "exception" else level, fields))
        raise structlog.DropEvent

    def _tick(self) -> None:
        """Tell the parent regularly that this process runs, and which references it has dropped."""
        while True:
            self.send_tick(self._background, is_due=True)
            time.sleep(TICK_INTERVAL_S)

    def _receive_outcomes(self) -> None:
        """Pass the outcomes of operations to the threads that wait for them."""
        while True:
            outcome = self._background.receive()
            self._waiting[outcome.number].set_result(outcome)
            del outcome


class ActorHost:
    """The actor and its state. The parent's `OsProcess.run` calls these methods."""

    def __init__(self, parent: Parent) -> None:
        """Start without an actor."""
        self._parent = parent
        self._state: Any = None

    def create(self, start: str, system: Handle, process: Any, name: str | None, pid: Any) -> None:
        """Create the actor, and connect it to its process in the parent."""
        cls = resolve_start(start)
        boot.check_sources()
        cls.prepare_os_process()
        self._system = RemoteSystem(self._parent, system)
        actor: Any = cls()
        actor.system, actor._process, actor.name, actor.pid = self._system, process, name, pid
        self._actor: GenServer[Any] = actor

    def handle(self, callback: str, *args: Any) -> Any:
        """Run `init` or a message handler, keep the state from its result, and return the rest."""
        result = getattr(self._actor, callback)(*args, *(() if callback == "init" else (self._state,)))
        if not isinstance(result, Ok | Reply | NoReply | Stop):
            return result
        self._state = result.state
        return msgspec.structs.replace(result, state=None)

    def terminate(self, reason: Any) -> None:
        """Run the actor's `terminate`."""
        self._actor.terminate(reason, self._state)

    def show(self) -> Any:
        """Return the actor's view of its state for reports."""
        return self._actor.shown(self._state)

    def get_state(self) -> Any:
        """Return the actor's state."""
        return self._state

    def set_state(self, state: Any) -> None:
        """Replace the actor's state."""
        self._state = state

    def migrate(self, old_vsn: Any, extra: Any) -> Any:
        """Return the state that the actor's `code_change` builds from the current one."""
        return self._actor.code_change(old_vsn, self._state, extra)

    def retire(self) -> None:
        """Exit once the background threads have finished."""
        (waiting := background_thread("waits for the other threads", self._system.threads.shutdown)).start()
        waiting.join(RETIREMENT_TIMEOUT_S)
        os._exit(0)


def _run_or_exit(work: Callable[[], None]) -> None:
    """Run one of this process's loops. Its end is the end of the process, which has nothing to save."""
    try:
        work()
    except EOFError, ConnectionError:
        os._exit(0)
    except BaseException:
        traceback.print_exc()
    os._exit(1)


def _serve(parent: Parent) -> None:
    """Run the methods that the parent requests."""
    host = ActorHost(parent)
    while True:
        _run_request(parent, host)


def _run_request(parent: Parent, host: ActorHost) -> None:
    """Run the next method that the parent requests, and send its outcome."""
    method, args = parent.callbacks.receive()
    outcome = attempt(0, partial(getattr(host, method), *args))
    if (error := outcome.error) is not None and not isinstance(error, ProcessExit):
        error.add_note(f"In OS process {os.getpid()}:\n{''.join(traceback.format_tb(error.__traceback__))}")
    parent.send_tick(parent.callbacks, is_due=False)
    parent.callbacks.send_outcome(outcome)


def main() -> None:
    """Serve the parent, whose channels are standard input and the descriptor in the second argument."""
    callbacks, background = socket.socket(fileno=os.dup(0)), socket.socket(fileno=int(sys.argv[2]))
    background.set_inheritable(False)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    parent = Parent(callbacks, background)
    structlog.configure(processors=[structlog.processors.format_exc_info, parent.log])
    guard_timed_waits()
    _run_or_exit(partial(_serve, parent))
