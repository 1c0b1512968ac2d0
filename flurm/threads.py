"""Threads that are no processes of a tree: each has an owner, and its name says whose it is and what it is for.

    flurm_consensus: writes the log
    application: serves the MUNGE socket

A helper belongs to the process that begins it, one that a helper begins to the same owner, and all others to the
application, whose helpers outlive every process. There is no list of them beside their names, so `flurm tree`, py-spy
and a debugger say the same. Of several trees in one program each shows the helpers of all.
"""

from __future__ import annotations

import contextlib
import re
import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, TypeVar

__all__ = [
    "APPLICATION",
    "Helpers",
    "ProcessThread",
    "adopt",
    "begun",
    "by_owner",
    "helper",
    "name_of",
    "pool",
    "step_aside",
    "take_name",
    "waiting",
    "when_waiting",
]

APPLICATION = "application"
Helpers = dict[str, Counter[str]]
"""Owner -> purpose -> how many threads."""
Waiting = Callable[[], contextlib.AbstractContextManager[None]]
"""Gives what is entered while a thread waits."""
_NUMBER = re.compile(r"_\d+$")  # a pool counts its threads
_adopted: dict[str, str] = {}
_T = TypeVar("_T")


class ProcessThread(threading.Thread):
    """A thread that runs a process: what it begins is that process's own."""

    process: Any = None
    waiting: Waiting | None = None

    def step_aside(self) -> None:
        """Have others that would wait for this thread go on without it."""


def step_aside() -> None:
    """What follows may wait or take long. Where processes share the running thread, they go on with another one."""
    thread = threading.current_thread()
    if isinstance(thread, ProcessThread):
        thread.step_aside()


@contextlib.contextmanager
def waiting() -> Iterator[None]:
    """What is done inside waits for something outside, a name service for one; see `when_waiting`."""
    step_aside()
    thread = threading.current_thread()
    with thread.waiting() if isinstance(thread, ProcessThread) and thread.waiting else contextlib.nullcontext():
        yield


def when_waiting(enter: Waiting | None) -> None:
    """Have the running process know of `waiting` in what it calls, until it says None."""
    thread = threading.current_thread()
    if isinstance(thread, ProcessThread):
        thread.waiting = enter


def helper(purpose: str, work: Callable[[], object], *, owner: str | None = None) -> threading.Thread:
    """A thread that does `work` once it is started; its owner is whoever makes it, where none is given."""
    return threading.Thread(target=work, name=name_of(purpose, owner), daemon=True)


def begun(purpose: str, work: Callable[[], _T]) -> Future[_T]:
    """What a helper makes of `work` that may hang for ever: nobody has to wait for it, not even the program's end."""
    outcome: Future[_T] = Future()

    def do() -> None:
        try:
            outcome.set_result(work())
        except Exception as error:
            outcome.set_exception(error)

    helper(purpose, do).start()
    return outcome


def pool(purpose: str, most: int) -> ThreadPoolExecutor:
    """At most so many helpers for the same purpose."""
    return ThreadPoolExecutor(most, thread_name_prefix=name_of(purpose))


def take_name(purpose: str) -> None:
    """Have the running thread, which somebody else has begun, say what it is for."""
    threading.current_thread().name = name_of(purpose)


def adopt(name: str, purpose: str) -> None:
    """Threads of this `name` are a library's: they work for whoever says so here."""
    _adopted[name] = name_of(purpose)


def by_owner() -> Helpers:
    """The helpers that run."""
    found: Helpers = defaultdict(Counter)
    for thread in threading.enumerate():
        owner, colon, purpose = _adopted.get(thread.name, thread.name).partition(": ")
        if colon:
            found[owner][_NUMBER.sub("", purpose)] += 1
    return found


def name_of(purpose: str, owner: str | None = None) -> str:
    """What a thread is called that is begun here for this purpose."""
    return f"{owner or _owner()}: {purpose}"


def _owner() -> str:
    thread = threading.current_thread()
    if isinstance(thread, ProcessThread) and thread.process is not None:
        return thread.process.label
    owner, colon, _ = _adopted.get(thread.name, thread.name).partition(": ")
    return owner if colon else APPLICATION
