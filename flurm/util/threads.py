"""Background threads, each named after its owner and its purpose.

    flurm_consensus: writes the log
    application: serves the MUNGE socket

A thread belongs to the actor that creates it, or to the owner of the background thread that creates it. All others
belong to the application and outlive the actors. The names are the only registry, so `flurm tree`, py-spy and debuggers
agree. If one program has several supervision trees, each shows the threads of all.
"""

import contextlib
import re
import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from concurrent import futures
from typing import Any

APPLICATION = "application"
ThreadCounts = dict[str, Counter[str]]
"""The number of threads by owner and purpose."""
BlockingHook = Callable[[], contextlib.AbstractContextManager[None]]
"""Returns a context manager to enter while a thread is blocked."""
_POOL_SUFFIX = re.compile(r"_\d+$")  # ThreadPoolExecutor numbers its threads.
_library_threads: dict[str, str] = {}


class ProcessThread(threading.Thread):
    """A thread that runs an actor. Threads that it creates belong to that actor."""

    process: Any = None
    blocking_depth = 0
    """The number of nested `blocking_section` blocks that the thread is in."""
    blocking_hook: BlockingHook | None = None

    def hand_off(self) -> None:
        """Move other actors that share this thread to another one. A dedicated thread does nothing."""


def hand_off_dispatcher() -> None:
    """Move other actors off the current thread, if they share it. Call this before slow or blocking work."""
    thread = threading.current_thread()
    if isinstance(thread, ProcessThread):
        thread.hand_off()


@contextlib.contextmanager
def blocking_section() -> Iterator[None]:
    """Mark a block that waits for an external service, such as a name service.

    This moves any other actors that share the thread to another one, and enters the hook that was set with
    `set_blocking_hook`. The watchdog does not restart an actor for the time that it spends in the block.
    """
    hand_off_dispatcher()
    thread = threading.current_thread()
    if not isinstance(thread, ProcessThread):
        yield
        return
    thread.blocking_depth += 1
    try:
        with thread.blocking_hook() if thread.blocking_hook else contextlib.nullcontext():
            yield
    finally:
        thread.blocking_depth -= 1


def set_blocking_hook(hook: BlockingHook | None) -> None:
    """Set a context manager factory to use while this actor thread waits for an external service.

    `blocking_section` enters it. None clears it.
    """
    thread = threading.current_thread()
    if isinstance(thread, ProcessThread):
        thread.blocking_hook = hook


def background_thread(purpose: str, work: Callable[[], object], *, owner: str | None = None) -> threading.Thread:
    """Create an unstarted daemon thread for `work`, named `owner: purpose`.

    `owner` defaults to the actor that the calling thread belongs to, or else the application. Nothing restarts this
    thread, so use `flurm.util.supervised_threads` for work that lasts longer than one operation.
    """
    return threading.Thread(target=work, name=format_thread_name(purpose, owner), daemon=True)


def run_in_thread[T](purpose: str, work: Callable[[], T]) -> futures.Future[T]:
    """Run `work` on a daemon thread and return its future. A hang does not block the program's exit."""
    future: futures.Future[T] = futures.Future()
    unfinished = [future]

    def run() -> None:
        """Run the work and store its result or exception in the future."""
        try:
            unfinished[0].set_result(work())
        except Exception as error:
            unfinished[0].set_exception(error)
        unfinished.clear()  # An exception's traceback keeps this frame, which must not lead back to the future.

    background_thread(purpose, run).start()
    return future


def create_thread_pool(purpose: str, max_workers: int) -> futures.ThreadPoolExecutor:
    """Create a thread pool for one operation. Its threads are named after the calling actor, if any, and `purpose`."""
    return futures.ThreadPoolExecutor(max_workers, thread_name_prefix=format_thread_name(purpose))


def adopt_current_thread(purpose: str) -> None:
    """Give the current thread a purpose. Renaming the main thread would change the name that ps and pkill see."""
    adopt_library_threads(threading.current_thread().name, purpose)


def adopt_library_threads(name: str, purpose: str) -> None:
    """Attribute a library's threads called `name` to the calling actor or application, with a purpose."""
    _library_threads[name] = format_thread_name(purpose)


def count_threads_by_owner() -> ThreadCounts:
    """Return the number of running background threads by owning actor (or application) and purpose."""
    counts: ThreadCounts = defaultdict(Counter)
    for thread in threading.enumerate():
        owner, colon, purpose = _library_threads.get(thread.name, thread.name).partition(": ")
        if colon:
            counts[owner][_POOL_SUFFIX.sub("", purpose)] += 1
    return counts


def format_thread_name(purpose: str, owner: str | None = None) -> str:
    """Return the thread name `owner: purpose`.

    `owner` defaults to the actor that the calling thread belongs to, or else the application.
    """
    return f"{owner or _current_owner()}: {purpose}"


def _current_owner() -> str:
    """Return the label of the actor that this thread runs or was created for, or else APPLICATION."""
    thread = threading.current_thread()
    if isinstance(thread, ProcessThread) and thread.process is not None:
        label: str = thread.process.label
        return label
    owner, colon, _ = _library_threads.get(thread.name, thread.name).partition(": ")
    return owner if colon else APPLICATION
