"""Portable waiting for a wakeup from another thread, for many descriptors, or for a process to exit."""

import contextlib
import os
import select
import threading
import time
from typing import Any, Protocol

from flurm.portable import IS_LINUX, processes, syscalls

POLL_EXCLUSIVE = select.EPOLLIN | syscalls.EPOLLEXCLUSIVE if IS_LINUX else 0
"""Watch a descriptor that other threads also watch. On Linux only one of them wakes up."""
POLL_ONESHOT = select.EPOLLIN | select.EPOLLONESHOT if IS_LINUX else 1
"""Watch a descriptor until it is ready once. `modify` rearms it."""
_POLL_INTERVAL_S = 0.02


class WakeupFd:
    """A pollable semaphore: a descriptor that is readable until every `notify` has been consumed."""

    def __init__(self) -> None:
        """Create a pollable semaphore with no pending wakeups: an eventfd on Linux, else a pipe."""
        if IS_LINUX:
            self._read_fd = self._write_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_SEMAPHORE)
        else:
            self._read_fd, self._write_fd = os.pipe()
            os.set_blocking(self._read_fd, False)

    def fileno(self) -> int:
        """Return the descriptor to poll."""
        return self._read_fd

    def notify(self) -> None:
        """Add one wakeup, which keeps the descriptor readable for polling threads until it is consumed."""
        if IS_LINUX:
            os.eventfd_write(self._write_fd, 1)
        else:
            os.write(self._write_fd, b"\0")

    def consume(self) -> bool:
        """Take one wakeup without blocking. Return False if there is none or another thread took it."""
        try:
            os.read(self._read_fd, 8 if IS_LINUX else 1)
        except BlockingIOError:
            return False
        return True

    def close(self) -> None:
        """Close the eventfd, or both ends of the pipe, that carries the wakeups."""
        for fd in {self._read_fd, self._write_fd}:
            os.close(fd)


class Poller(Protocol):
    """The subset of epoll that FLURM uses to wait for input, with POLL_EXCLUSIVE or POLL_ONESHOT.

    Descriptors may be added and removed while a thread is waiting.
    """

    def register(self, file: Any, mode: int, /) -> None:
        """Watch a descriptor or file object for input. `mode` is POLL_EXCLUSIVE or POLL_ONESHOT."""
        ...

    def modify(self, file: Any, mode: int, /) -> None:
        """Set the mode of a registered file, which rearms it after a POLL_ONESHOT event."""
        ...

    def unregister(self, file: Any, /) -> None:
        """Stop watching a descriptor or file object for input."""
        ...

    def poll(self, timeout_s: float, /) -> list[tuple[int, int]]:
        """Wait up to `timeout_s` for input, and return (descriptor, event mask) for each ready file."""
        ...

    def close(self) -> None:
        """Stop watching all files, without closing them."""
        ...


def create_poller() -> Poller:
    """Return a new epoll object, or an emulation of one outside Linux."""
    return select.epoll() if IS_LINUX else _PollEmulation()


class _PollEmulation:
    """A `Poller` implemented with poll(2), for systems without epoll."""

    def __init__(self) -> None:
        """Create an epoll substitute that watches nothing, with a descriptor for interrupting `poll`."""
        self._watched: dict[Any, int] = {}
        self._changed = WakeupFd()
        self._is_stale = False
        self._lock = threading.Lock()

    def register(self, file: Any, mode: int) -> None:
        """Watch a file for input, only once if `mode` is POLL_ONESHOT, and interrupt a running `poll`."""
        with self._lock:
            self._watched[file] = mode
            self._wake_poller()

    modify = register

    def unregister(self, file: Any) -> None:
        """Stop watching a file, if it is watched, and interrupt a running `poll`."""
        with self._lock:
            self._watched.pop(file, None)
            self._wake_poller()

    def _wake_poller(self) -> None:
        """Interrupt a running `poll` because the watched files changed. The caller holds the lock."""
        if not self._is_stale:
            self._is_stale = True
            self._changed.notify()

    def poll(self, timeout_s: float) -> list[tuple[int, int]]:
        """Wait up to `timeout_s` for input, and return (descriptor, event mask) for each ready file.

        Ready POLL_ONESHOT files are no longer watched. A change to the watched files ends the wait early.
        """
        with self._lock:
            self._changed.consume()
            self._is_stale = False
            files = {file if isinstance(file, int) else file.fileno(): file for file in self._watched}
        waiter = select.poll()
        for fd in {self._changed.fileno(), *files} - {-1}:  # A closed socket has descriptor -1.
            waiter.register(fd, select.POLLIN)
        ready = [(fd, events) for fd, events in waiter.poll(timeout_s * 1000) if fd in files]
        with self._lock:
            for fd, _ in ready:
                if self._watched.get(files[fd]) == POLL_ONESHOT:
                    del self._watched[files[fd]]
        return ready

    def close(self) -> None:
        """Stop watching all files. The internal wakeup descriptor stays open until garbage collection."""
        self._watched.clear()

    def __del__(self) -> None:
        """Close the internal descriptor that interrupts `poll`."""
        self._changed.close()


def open_exit_fd(pid: int) -> int:
    """Return a descriptor that becomes readable when a process exits, without reaping it.

    Raises ProcessLookupError.
    """
    if IS_LINUX and syscalls.has_pidfd():
        return syscalls.pidfd_open(pid)
    from flurm.util.threads import background_thread

    initial = processes.get_process_info(pid)
    reader, writer = os.pipe()

    def watch() -> None:
        """Poll until the process has exited, then close the pipe's write end."""
        while (
            initial
            and (current := processes.get_process_info(pid))
            and current.start == initial.start
            and not current.has_ended
        ):
            time.sleep(_POLL_INTERVAL_S)
        with contextlib.suppress(OSError):
            os.close(writer)

    background_thread("waits for a process to exit", watch).start()
    return reader


def open_own_exit_fd() -> int:
    """Return a descriptor, for another process, that becomes readable when this process exits.

    Without pidfds, it also waits for all children that this process starts afterwards.
    """
    if IS_LINUX and syscalls.has_pidfd():
        return syscalls.pidfd_open(os.getpid())
    reader, writer = os.pipe()
    os.set_inheritable(writer, True)
    return reader
