"""A thread pool whose workers are linked to the actor that owns it.

ThreadPoolExecutor neither reports nor replaces a worker that dies, so it suits only pools that serve one operation.
"""

import contextlib
import queue
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial
from typing import Any

import structlog

from flurm.util.supervised_threads import LinkedThread, call_if_killed, current_actor
from flurm.util.threads import format_thread_name

log = structlog.get_logger(__name__)


class LinkedPool(Executor):
    """An executor that starts up to `max_workers` threads on demand.

    A failed worker crashes the actor that created the pool. A failed task does not, because one user's job may be the
    cause. Its exception is stored in its future, and is logged unless it is an instance of `expected`.
    """

    def __init__(self, purpose: str, max_workers: int, expected: tuple[type[Exception], ...] = ()) -> None:
        """Create a pool without threads, which are later named after the calling actor and `purpose`."""
        self._name, self._actor = format_thread_name(purpose), current_actor()
        self._max_workers, self._expected = max_workers, expected
        self._tasks: queue.SimpleQueue[tuple[Future[Any], Callable[[], Any]] | None] = queue.SimpleQueue()
        self._workers: list[LinkedThread] = []
        self._unfinished = 0
        self._is_shut_down = False
        self._lock = threading.Lock()
        call_if_killed(partial(self.shutdown, wait=False, cancel_futures=True))

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Queue a call and return its future.

        Raises RuntimeError after `shutdown`, or if a needed worker cannot start, in which case the call stays queued.
        """
        future: Future[T] = Future()
        with self._lock:
            if self._is_shut_down:
                raise RuntimeError(f"the thread pool {self._name!r} has been shut down")
            self._tasks.put((future, partial(fn, *args, **kwargs)))
            self._unfinished += 1
            if len(self._workers) < min(self._unfinished, self._max_workers):
                worker = LinkedThread("", self._run_worker)
                worker.name, worker.actor = self._name, self._actor  # Any thread may submit a task.
                worker.start()
                self._workers.append(worker)
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Make the workers exit after the queued tasks, or after the running ones if `cancel_futures` is set."""
        with self._lock:
            self._is_shut_down = True
        with contextlib.suppress(queue.Empty):
            while cancel_futures and (task := self._tasks.get_nowait()) is not None:
                task[0].cancel()
        for _ in self._workers:
            self._tasks.put(None)
        for worker in self._workers if wait else ():
            worker.join()

    def _run_worker(self) -> None:
        """Run queued tasks until the pool shuts down."""
        while (task := self._tasks.get()) is not None:
            self._run_task(*task)
            del task  # An idle worker must not keep an old cluster state alive.
            with self._lock:
                self._unfinished -= 1

    def _run_task[T](self, future: Future[T], work: Callable[[], T]) -> None:
        """Run a task unless it was cancelled, and store its result or exception."""
        if not future.set_running_or_notify_cancel():
            return
        try:
            future.set_result(work())
        except Exception as error:
            if not isinstance(error, self._expected):
                log.exception("background task failed", thread=self._name)
            future.set_exception(error)
