"""Long-lived threads, each linked to a supervised process so that its failure cannot go unnoticed.

A *linked* thread works for one actor. Its failure crashes that actor, whose restart creates a new thread.

A *service* thread outlives the actors, like the thread that serves the MUNGE socket, or is needed to run them, like the
timer thread. It is linked to the root supervisor. After a failure its function is called again, and the root supervisor
crashes only if the thread exceeds its restart intensity.

Both kinds count failures against a restart intensity, so they must handle the errors of a single request themselves. A
thread that serves one request is a plain `flurm.util.threads.background_thread`, whose failure is only logged.
"""

import contextlib
import threading
import time
import weakref
from collections import Counter, deque
from collections.abc import Callable
from typing import Any, Final, Protocol

import structlog

from flurm.util.os_errors import is_resource_exhausted
from flurm.util.threads import APPLICATION, ProcessThread, adopt_library_threads, background_thread, format_thread_name

MAX_RESTARTS: Final = 10
PERIOD_S: Final = 60.0
FIRST_DELAY_S: Final = 0.01
MAX_DELAY_S: Final = 1.0
SHORTAGE_DELAY_S: Final = 0.2

log = structlog.get_logger(__name__)


class Actor(Protocol):
    """The part of an actor process that the threads linked to it use."""

    exited: bool

    def put_signal(self, *signal: Any) -> None:
        """Queue a signal, which is handled ahead of ordinary messages."""


_roots: weakref.WeakKeyDictionary[Actor, None] = weakref.WeakKeyDictionary()
_library_owners: weakref.WeakValueDictionary[str, Actor] = weakref.WeakValueDictionary()
_cleanups: dict[Actor, list[Callable[[], object]]] = {}


class ThreadFailedError(Exception):
    """The exception with which an actor crashes when a thread that is linked to it fails."""


def current_actor() -> Actor | None:
    """Return the actor that the calling thread runs, if any."""
    thread = threading.current_thread()
    actor: Actor | None = thread.process if isinstance(thread, ProcessThread) else None
    return actor


class LinkedThread(threading.Thread):
    """A thread whose failure crashes the actor that created it. The actor's `terminate` must stop the thread."""

    def __init__(self, purpose: str, work: Callable[[], object]) -> None:
        """Create an unstarted daemon thread for `work`, named after the calling actor and `purpose`."""
        super().__init__(target=work, name=format_thread_name(purpose), daemon=True)
        self.actor = current_actor()

    def run(self) -> None:
        """Run the thread's function, and pass its exception to the actor if that is still alive."""
        try:
            super().run()
        except BaseException as error:
            if not _crash(self.actor, self.name, error):
                raise


class RestartIntensity:
    """The recent failures of one service thread, which decide when it restarts and when the failure escalates."""

    def __init__(self) -> None:
        """Start with no failures."""
        self._failures_s: deque[float] = deque(maxlen=MAX_RESTARTS + 1)

    def record(self, now_s: float) -> float:
        """Count a failure, and return the delay before the restart, which doubles with each recent failure."""
        self._failures_s.append(now_s)
        while self._failures_s[0] < now_s - PERIOD_S:
            self._failures_s.popleft()
        return min(FIRST_DELAY_S * 2.0 ** (len(self._failures_s) - 1), MAX_DELAY_S)

    @property
    def is_exceeded(self) -> bool:
        """Whether more than MAX_RESTARTS failures occurred in the period that ends with the last one."""
        return len(self._failures_s) > MAX_RESTARTS


class ServiceThread(threading.Thread):
    """A thread of the application that calls its function again after each failure, until the function returns.

    The function must keep its sockets and queues outside its own frame, and must return once its service is closed.
    """

    def __init__(self, purpose: str, work: Callable[[], object]) -> None:
        """Create an unstarted daemon thread for `work`, named after `purpose`."""
        super().__init__(name=format_thread_name(purpose, APPLICATION), daemon=True)
        self.purpose, self.restarts = purpose, 0
        self._work = work

    def run(self) -> None:
        """Run the thread's function until it returns."""
        intensity = RestartIntensity()
        while True:
            try:
                self._work()
            except BaseException as error:
                time.sleep(self._report_failure(error, intensity))
                self.restarts += 1
            else:
                del self._work  # The function usually refers to the object that holds this thread.
                return

    def _report_failure(self, error: BaseException, intensity: RestartIntensity) -> float:
        """Log a failure, escalate it if the intensity is exceeded, and return the delay before the restart."""
        with contextlib.suppress(Exception):  # The restart must not depend on a working log.
            log.error("service thread failed; restarting it", thread=self.purpose, exc_info=error)
        if is_resource_exhausted(error):  # Any user can cause a shortage, and an exit would not end it.
            return SHORTAGE_DELAY_S
        delay_s = intensity.record(time.monotonic())
        if intensity.is_exceeded:  # The thread still restarts, because an orderly shutdown may need it.
            for root in _roots.keyrefs():
                _crash(root(), self.name, error)
        return delay_s


def link_service_threads(root: Actor) -> None:
    """Make a root supervisor crash when any service thread of this program exceeds its restart intensity."""
    _roots[root] = None


def count_service_restarts() -> dict[str, int]:
    """Return how often the running service threads have restarted, by purpose."""
    restarts: Counter[str] = Counter()
    for thread in threading.enumerate():
        if isinstance(thread, ServiceThread):
            restarts[thread.purpose] += thread.restarts
    return dict(restarts)


def link_library_threads(name: str, purpose: str) -> None:
    """Link a library's threads called `name` to the calling actor. This relies on `handle_uncaught_exception`."""
    adopt_library_threads(name, purpose)
    if (actor := current_actor()) is not None:
        _library_owners[name] = actor


def handle_uncaught_exception(failure: threading.ExceptHookArgs) -> None:
    """Crash the owner of a failed library thread, or else log the failure, as a daemon's `threading.excepthook`."""
    name, error = failure.thread.name if failure.thread else "", failure.exc_value or failure.exc_type()
    if not _crash(_library_owners.get(name), name, error):
        log.error("background thread failed", thread=name, exc_info=error)


def call_if_killed(cleanup: Callable[[], object]) -> None:
    """Run `cleanup` in the background if the calling actor is killed, because a kill skips its `terminate`."""
    if (actor := current_actor()) is not None:
        _cleanups.setdefault(actor, []).append(cleanup)
        if actor.exited:
            release_actor(actor, is_killed=True)


def release_actor(actor: Actor, *, is_killed: bool) -> None:
    """Forget the `call_if_killed` functions of an actor that has exited, and start them if it was killed."""
    for cleanup in _cleanups.pop(actor, ()):
        if not is_killed:
            return
        try:  # The function may need a lock that the killed actor still holds.
            background_thread("stops the threads of a killed process", cleanup, owner=APPLICATION).start()
        except RuntimeError as error:
            log.error("cannot stop the threads of a killed process", reason=str(error))


def _crash(actor: Actor | None, thread_name: str, error: BaseException) -> bool:
    """Crash an actor because a thread failed with `error`. Return False if there is no live actor."""
    if actor is None or actor.exited:
        return False
    failure = ThreadFailedError(f"the thread {thread_name!r} failed: {error!r}")
    failure.__cause__ = error
    # The daemons recognize a shortage by the exception with which an actor crashes.
    actor.put_signal("crash", error if is_resource_exhausted(error) else failure)
    return True
