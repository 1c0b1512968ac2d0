"""A bounded queue in memory, and the thread that delivers its items to a system outside the cluster.

Webhooks, trace spans and job completion records use it. Adding an item never blocks, so a receiver that is slow or down
costs only bounded memory. Items are sent in order, and a failed batch is retried with exponential backoff.
"""

import threading
import time
from collections import deque
from collections.abc import Callable, Sequence

import structlog

from flurm.controller.failure_tracker import FailureTracker
from flurm.util.backoff import next_delay_s
from flurm.util.supervised_threads import ServiceThread

FIRST_DELAY_S, MAX_DELAY_S = 1.0, 30.0
POLL_S = 1.0
"""How often an idle thread asks `next_batch` and `is_needed` again."""
CLOSE_TIMEOUT_S = 1.0


log = structlog.get_logger(__name__)


class DeliveryQueue[T]:
    """The items for one receiver. It outlives the actors that fill it."""

    def __init__(
        self,
        activity: str,
        failure_tracker: FailureTracker,
        send: Callable[[Sequence[T]], None],
        max_queued: int,
        *,
        batch_size: int = 1,
        pause_s: float = 0.0,
    ) -> None:
        """Start a thread that passes batches to `send`, and waits `pause_s` after each.

        `send` raises OSError if a retry may succeed. ValueError drops the batch, as does any other exception,
        which is logged with its traceback. Failures appear in the log and the health status under the name `activity`.
        """
        self._activity, self._failure_tracker, self._send = activity, failure_tracker, send
        self._batch_size, self._pause_s = batch_size, pause_s
        self._queue: deque[T] = deque(maxlen=max_queued)
        self._batch: list[T] = []
        self._lock, self._wake, self._closed = threading.RLock(), threading.Event(), threading.Event()
        self.retry_delay_s = 0.0
        self.delivered = self.failures = self.dropped = 0
        self.thread = ServiceThread(activity, self._run)
        self.thread.start()

    @property
    def queued(self) -> int:
        """The number of items that are yet to be delivered."""
        return len(self._queue) + len(self._batch)

    def put(self, item: T) -> bool:
        """Queue an item. If the queue is full, drop the oldest and return False."""
        with self._lock:
            is_full = len(self._queue) == self._queue.maxlen
            self.dropped += is_full
            self._queue.append(item)
        if not self._wake.is_set():
            self._wake.set()
        return not is_full

    def close(self) -> None:
        """Make the thread end once the queue is empty or a delivery fails."""
        self._closed.set()
        self._wake.set()

    def is_needed(self) -> bool:
        """Return whether the receiver still exists. Otherwise the thread discards the items and ends."""
        return True

    def next_batch(self) -> Sequence[T]:
        """Return the items to send now. The caller holds the lock."""
        if not self._batch:
            self._batch = [self._queue.popleft() for _ in range(min(len(self._queue), self._batch_size))]
        return self._batch

    def drop_batch(self) -> None:
        """Give up the current batch."""
        with self._lock:
            self.dropped, self._batch = self.dropped + len(self._batch), []

    def _run(self) -> None:
        while self.is_needed():
            self._wake.clear()
            with self._lock:
                is_closing, batch = self._closed.is_set(), self.next_batch()
            if batch and self._attempt(batch):
                self._closed.wait(self._pause_s)
            elif is_closing:
                return
            elif batch:
                self._closed.wait(self.retry_delay_s)
            else:
                self._wake.wait(POLL_S)
        with self._lock:
            self._queue.clear()
            self._batch = []

    def _attempt(self, batch: Sequence[T]) -> bool:
        """Send a batch once. Return False if it should be retried, and True if it was delivered or dropped."""
        try:
            self._send(batch)
        except OSError as error:
            if not self.retry_delay_s:
                log.warning("delivery failed; will retry", activity=self._activity, reason=str(error))
            self._report(error)
            self.retry_delay_s = next_delay_s(self.retry_delay_s, FIRST_DELAY_S, MAX_DELAY_S)
            return False
        except Exception as error:  # One unusual item must not exhaust the thread's restart intensity.
            log.error(
                "delivery failed; dropping it",
                activity=self._activity,
                count=len(batch),
                reason=str(error),
                exc_info=not isinstance(error, ValueError),
            )
            self._report(error)
            self.drop_batch()
        else:
            self.delivered, self._batch = self.delivered + len(batch), []
        self.retry_delay_s = 0.0
        return True

    def _report(self, error: Exception) -> None:
        self._failure_tracker.report(self._activity, str(error))
        self.failures += 1


def close_queues[T](queues: Sequence[DeliveryQueue[T]]) -> None:
    """Stop the threads of some queues, and wait briefly for those whose receivers are up."""
    deadline_s = time.monotonic() + CLOSE_TIMEOUT_S
    for queue in queues:
        queue.close()
    for queue in queues:
        queue.thread.join(0 if queue.retry_delay_s else max(0, deadline_s - time.monotonic()))
