"""Waiting: for a bell that another thread rings, for many files at once, for the end of a process."""

from __future__ import annotations

import contextlib
import os
import select
import threading
import time
from typing import Any, Protocol

from flurm.portable import IS_LINUX, newer_calls, processes

__all__ = ["FOR_ONE", "ONCE", "Bell", "Poller", "end_of", "own_end", "poller"]

FOR_ONE = select.EPOLLIN | newer_calls.EPOLLEXCLUSIVE if IS_LINUX else 0
"""Watches a file that other threads watch too; on Linux only one of them is woken."""
ONCE = select.EPOLLIN | select.EPOLLONESHOT if IS_LINUX else 1
"""Watches a file until it is ready, and again after `modify`."""
_LOOK_AGAIN_S = 0.02


class Bell:
    """A file that is ready for as many answers as it was rung."""

    def __init__(self) -> None:
        if IS_LINUX:
            self._heard = self._rung = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_SEMAPHORE)
        else:
            self._heard, self._rung = os.pipe()
            os.set_blocking(self._heard, False)

    def fileno(self) -> int:
        """What to watch."""
        return self._heard

    def ring(self) -> None:
        """Once more."""
        if IS_LINUX:
            os.eventfd_write(self._rung, 1)
        else:
            os.write(self._rung, b"\0")

    def answer(self) -> bool:
        """Take one ring; False where there is none, or another thread was quicker."""
        try:
            os.read(self._heard, 8 if IS_LINUX else 1)
        except BlockingIOError:
            return False
        return True

    def close(self) -> None:
        """Give its files back."""
        for handle in {self._heard, self._rung}:
            os.close(handle)


class Poller(Protocol):
    """What is used of epoll: files are watched for input, FOR_ONE or ONCE, and may come and go while a thread waits."""

    def register(self, file: Any, how: int, /) -> None: ...
    def modify(self, file: Any, how: int, /) -> None: ...
    def unregister(self, file: Any, /) -> None: ...
    def poll(self, timeout_s: float, /) -> list[tuple[int, int]]: ...
    def close(self) -> None: ...


def poller() -> Poller:
    """A new one."""
    return select.epoll() if IS_LINUX else _ByPoll()


class _ByPoll:
    def __init__(self) -> None:
        self._watched: dict[Any, int] = {}
        self._changed = Bell()
        self._is_stale = False
        self._guard = threading.Lock()

    def register(self, file: Any, how: int) -> None:
        with self._guard:
            self._watched[file] = how
            self._tell()

    modify = register

    def unregister(self, file: Any) -> None:
        with self._guard:
            self._watched.pop(file, None)
            self._tell()

    def _tell(self) -> None:
        if not self._is_stale:
            self._is_stale = True
            self._changed.ring()

    def poll(self, timeout_s: float) -> list[tuple[int, int]]:
        with self._guard:
            self._changed.answer()
            self._is_stale = False
            files = {each if isinstance(each, int) else each.fileno(): each for each in self._watched}
        waiter = select.poll()
        for handle in {self._changed.fileno(), *files} - {-1}:  # that of a socket that was closed
            waiter.register(handle, select.POLLIN)
        ready = [(handle, events) for handle, events in waiter.poll(timeout_s * 1000) if handle in files]
        with self._guard:
            for handle, _ in ready:
                if self._watched.get(files[handle]) == ONCE:
                    del self._watched[files[handle]]
        return ready

    def close(self) -> None:
        self._watched.clear()

    def __del__(self) -> None:
        self._changed.close()


def end_of(pid: int) -> int:
    """A file that is ready once a process has ended, which is not reaped by that. Raises ProcessLookupError."""
    if IS_LINUX and newer_calls.has_pidfd():
        return newer_calls.pidfd_open(pid)
    from flurm.threads import helper

    first = processes.facts_of(pid)
    reader, writer = os.pipe()

    def watch() -> None:
        while first and (now := processes.facts_of(pid)) and now.start == first.start and not now.has_ended:
            time.sleep(_LOOK_AGAIN_S)
        with contextlib.suppress(OSError):
            os.close(writer)

    helper("waits for a process to exit", watch).start()
    return reader


def own_end() -> int:
    """A file for another process, ready once this one has ended; without pidfd, with all that it starts from now on."""
    if IS_LINUX and newer_calls.has_pidfd():
        return newer_calls.pidfd_open(os.getpid())
    reader, writer = os.pipe()
    os.set_inheritable(writer, True)
    return reader
