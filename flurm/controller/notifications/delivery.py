"""Queues notifications without blocking, and delivers them in order for each destination.

As with webhooks, every controller queues the same notifications in memory and only the active leader sends. People do
not discard duplicates, so the leader logs the result of each attempt. The other controllers then drop what is done, and
a new leader continues with the rest.

A mail server may take minutes to answer, so mail and HTTP each have a few threads. A user occupies at most one of each
kind, and the destination that has waited longest is next.
"""

import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

import structlog

from flurm.config.notifications import MAIL
from flurm.controller import messages as m
from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.notifications import transport
from flurm.controller.notifications.events import Kind, Notification, notifications_for_change
from flurm.controller.notifications.transport import Message, Result
from flurm.controller.webhooks.delivery import MAX_AGE_S
from flurm.core import destinations
from flurm.core.change_set import ChangeSet
from flurm.core.commands import RecordDelivery
from flurm.core.records.notifications import Destination
from flurm.util.backoff import next_delay_s
from flurm.util.os_errors import describe_error
from flurm.util.supervised_threads import ServiceThread

MAX_THREADS = 4
"""The limit on attempts in progress, for mail and for HTTP."""
MAX_QUEUED = 200
"""The limit for each destination."""
INTERVAL_S = 1.0
"""The pause after each message to a destination. Slack accepts one message per second."""
MAX_DELAY_S = 300.0
POLL_S = 0.5
"""How often an idle thread checks for changes of leadership, and for retries that are due."""

Composer = Callable[[Notification, Destination], Message]
"""Writes a notification's text. It may block while it reads the job's output."""

log = structlog.get_logger(__name__)


@dataclass
class _Outbox:
    """The notifications that wait for one destination."""

    owner: int
    name: str
    due_s: float
    queue: deque[Notification] = field(default_factory=lambda: deque(maxlen=MAX_QUEUED))
    last_position: tuple[int, int] = (0, 0)
    delay_s: float = 0.0
    dropped: int = 0
    """The number of notifications that were discarded unsent. The next message mentions it."""
    composed: tuple[Notification, Message] | None = None
    """The message of the last attempt, so that a retry need not read the job's output again."""
    sending_to: Destination | None = None
    """The destination of the attempt in progress."""


_Work = tuple[_Outbox, Destination, Notification]


class Notifier:
    """The queues of all destinations. Its threads exist only while there are notifications, and outlive the actors."""

    def __init__(self, env: BaseEnvironment, compose: Composer, propose: Callable[[m.Request], object]) -> None:
        """Start with nothing queued. `propose` passes a command to the job manager without waiting."""
        self._env, self._compose, self._propose = env, compose, propose
        self._outboxes: dict[tuple[int, str], _Outbox] = {}
        self._changed = threading.Condition()
        self._threads = 0
        self._is_closed = False

    @property
    def queued(self) -> int:
        """The number of notifications that this controller does not know to be done."""
        with self._changed:
            return sum(len(outbox.queue) for outbox in self._outboxes.values())

    def on_change(self, change: ChangeSet, index: int) -> None:
        """Queue the notifications of a committed command. A replay of the log queues nothing twice."""
        try:
            for owner, name, notification in notifications_for_change(change, index):
                self._add(owner, name, notification)
        except Exception as error:  # This would otherwise crash the state manager on every controller.
            log.exception("cannot queue the notifications of a state change", index=index)
            self._env.failures.report("queueing notifications", describe_error(error))

    def close(self) -> None:
        """Make the threads end after their current attempts."""
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()

    def _add(self, owner: int, name: str, notification: Notification) -> None:
        with self._changed:
            now_s = self._env.clock.monotonic()
            outbox = self._outboxes.setdefault((owner, name), _Outbox(owner, name, now_s))
            if notification.position <= outbox.last_position:
                return
            outbox.dropped += len(outbox.queue) == MAX_QUEUED and self._env.published.is_active_leader
            outbox.queue.append(notification)
            outbox.last_position = notification.position
            if notification.kind is Kind.TEST:  # The user is waiting, and may just have repaired the destination.
                outbox.due_s = min(outbox.due_s, now_s + INTERVAL_S)
            if self._threads < min(2 * MAX_THREADS, len(self._outboxes)):
                ServiceThread("sends notifications", self._run).start()
                self._threads += 1

    def _run(self) -> None:
        while (work := self._take()) is not None:
            outbox, destination, notification = work
            try:
                self._deliver(outbox, destination, notification)
            finally:
                with self._changed:
                    outbox.sending_to = None

    def _take(self) -> _Work | None:
        """Wait for a notification to send. Return None if the calling thread is no longer needed."""
        with self._changed:
            while not self._is_closed:
                due = [
                    (outbox, destination, outbox.queue[0])
                    for outbox in list(self._outboxes.values())
                    if outbox.sending_to is None and (destination := self._prune(outbox)) is not None
                ]
                if self._threads > len(self._outboxes):
                    break
                if self._env.published.is_active_leader and (ready := self._within_limits(due)):
                    work = min(ready, key=lambda item: item[0].due_s)
                    work[0].sending_to = work[1]
                    return work
                self._changed.wait(POLL_S)
            self._threads -= 1
            return None

    def _within_limits(self, due: list[_Work]) -> list[_Work]:
        """Return the work for which a thread of its kind is free, and whose user has no other of that kind."""
        senders: dict[bool, set[int]] = {True: set(), False: set()}
        for outbox in self._outboxes.values():
            if outbox.sending_to is not None:
                senders[outbox.sending_to.service == MAIL].add(outbox.owner)
        return [
            (outbox, destination, notification)
            for outbox, destination, notification in due
            if len(users := senders[destination.service == MAIL]) < MAX_THREADS and outbox.owner not in users
        ]

    def _prune(self, outbox: _Outbox) -> Destination | None:
        """Discard what is done or expired, and return the outbox's destination if a notification is due."""
        applied_index, queue = self._env.published.cluster_index, outbox.queue
        destination = destinations.find(self._env.published.cluster, outbox.owner, outbox.name)
        while queue and queue[0].position[0] <= applied_index:  # A later entry is applied but not published yet.
            if destination is not None and not _is_done(queue[0], destination):
                if queue[0].time_s >= self._env.clock.time() - MAX_AGE_S:
                    return destination if outbox.due_s <= self._env.clock.monotonic() else None
                outbox.dropped += 1
            queue.popleft()
            outbox.due_s, outbox.delay_s = min(outbox.due_s, self._env.clock.monotonic() + INTERVAL_S), 0.0
        if not queue and outbox.due_s <= self._env.clock.monotonic():
            del self._outboxes[outbox.owner, outbox.name]
        return None

    def _deliver(self, outbox: _Outbox, destination: Destination, notification: Notification) -> None:
        """Make one attempt, and log its result."""
        dropped = outbox.dropped
        result = self._attempt(outbox, destination, notification, dropped)
        is_done = not result.may_retry or notification.kind is Kind.TEST
        if result.error and not outbox.delay_s:
            log.warning("cannot deliver a notification", uid=outbox.owner, destination=outbox.name, reason=result.error)
        with self._changed:
            if is_done and outbox.queue and outbox.queue[0] is notification:
                outbox.queue.popleft()
            outbox.dropped -= 0 if result.error else dropped
            outbox.delay_s = 0.0 if is_done else next_delay_s(outbox.delay_s, INTERVAL_S, MAX_DELAY_S)
            outbox.due_s = self._env.clock.monotonic() + (outbox.delay_s or INTERVAL_S)
        command = RecordDelivery(
            outbox.owner, outbox.name, destination.added_s, notification.position if is_done else None, result.error,
            now_s=max(int(self._env.clock.time()), notification.time_s),
        )  # fmt: skip
        self._propose(m.Request(command))

    def _attempt(self, outbox: _Outbox, destination: Destination, notification: Notification, dropped: int) -> Result:
        try:
            if outbox.composed is None or outbox.composed[0] is not notification:
                outbox.composed = notification, self._compose(notification, destination)
            id_parts = (notification.time_s, *notification.position, outbox.owner, outbox.name)
            message = outbox.composed[1]._replace(id=".".join(map(str, id_parts)))
            if dropped:
                note = f"{dropped} earlier notifications were dropped, because too many were waiting or they expired."
                message = message._replace(facts=(*message.facts, note))
            return transport.send(self._env.config, destination, message)
        except Exception as error:  # One unusual record must not exhaust the thread's restart intensity.
            log.exception("cannot send a notification; dropping it", uid=outbox.owner, destination=outbox.name)
            return Result(f"internal error ({type(error).__name__}); see the controller's log")


def _is_done(notification: Notification, destination: Destination) -> bool:
    """Return whether a leader has dealt with a notification, or it was for an earlier destination of the same name."""
    status = destination.status
    # After the restore of a backup, the stored position belongs to another log, and only the time tells.
    is_logged = notification.position <= status.position and notification.time_s <= status.time_s
    return is_logged or notification.time_s < destination.added_s
