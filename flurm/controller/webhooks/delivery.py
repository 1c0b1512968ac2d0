"""Queues webhook events without blocking, and delivers them in order from one thread per endpoint.

Only the active leader sends. A follower cannot know what the leader has delivered, so it keeps the events of the last
STANDBY_S seconds and sends them if it takes over. Receivers discard the duplicates by their IDs.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from http import HTTPStatus

import structlog

from flurm.config.values import WebhookConfig
from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.webhooks.events import Event, events_for_change
from flurm.controller.webhooks.transport import Transport
from flurm.core.change_set import ChangeSet
from flurm.util.os_errors import describe_error
from flurm.util.supervised_threads import ServiceThread

MAX_QUEUED = 10_000
MAX_AGE_S, STANDBY_S = 24 * 3600, 60
MAX_REJECTIONS = 5
"""An event is dropped after this many error responses, so that it cannot hold up the others."""
FIRST_DELAY_S, MAX_DELAY_S = 1.0, 30.0
POLL_S = 1.0
"""How often an idle sender checks for changes of leadership and configuration."""
CLOSE_TIMEOUT_S = 1.0
_UNAVAILABLE = (408, 429, 502, 503, 504)
"""The HTTP statuses that concern the endpoint and not the event."""

log = structlog.get_logger(__name__)


class Webhooks:
    """The senders of the configured webhooks. Each is created for its first event and outlives the actors."""

    def __init__(self, env: BaseEnvironment) -> None:
        """Start with no senders."""
        self._env = env
        self.senders: dict[str, WebhookSender] = {}

    def on_change(self, change: ChangeSet, index: int) -> None:
        """Queue the events of a committed command for the webhooks that select them."""
        try:
            for event in events_for_change(change, index):
                for webhook in self._env.config.webhooks:
                    if event.type in webhook.events:
                        self._sender(webhook.name).add(event)
        except Exception as error:  # This would otherwise crash the state manager on every controller.
            log.exception("cannot queue the webhook events of a state change", index=index)
            self._env.failures.report("queueing webhook events", describe_error(error))

    def _sender(self, name: str) -> WebhookSender:
        if name not in self.senders or not self.senders[name].thread.is_alive():
            self.senders[name] = WebhookSender(self._env, name)
        return self.senders[name]

    def close(self) -> None:
        """Stop the senders, waiting briefly for queued events to be delivered."""
        deadline_s = time.monotonic() + CLOSE_TIMEOUT_S
        for sender in self.senders.values():
            sender.close()
        for sender in self.senders.values():
            sender.thread.join(max(0, deadline_s - time.monotonic()))


class WebhookSender:
    """The queue and thread of one webhook. The thread ends when the webhook is removed from the configuration."""

    def __init__(self, env: BaseEnvironment, name: str) -> None:
        """Start the thread that delivers to the webhook called `name`."""
        self._env, self._name, self._transport = env, name, Transport()
        self._queue: deque[Event] = deque(maxlen=MAX_QUEUED)
        self._standby: deque[Event] = deque(maxlen=MAX_QUEUED)
        self._current: Event | None = None
        self._rejections, self._delay_s = 0, 0.0
        self._lock, self._wake, self._closed = threading.Lock(), threading.Event(), threading.Event()
        self.delivered = self.failures = self.dropped = 0
        self.thread = ServiceThread(f"sends events to the webhook {name}", self._run)
        self.thread.start()

    @property
    def queued(self) -> int:
        """The number of events that this controller has yet to deliver."""
        return len(self._queue) + (self._current is not None)

    def add(self, event: Event) -> None:
        """Queue an event, dropping the oldest if the queue is full."""
        with self._lock:
            self._standby.append(event)
            if self._env.published.is_active_leader:
                self._adopt_standby()
                self._wake.set()

    def close(self) -> None:
        """Make the thread end once the queue is empty or a delivery fails."""
        self._closed.set()
        self._wake.set()

    def _adopt_standby(self) -> None:
        self.dropped += max(0, len(self._queue) + len(self._standby) - MAX_QUEUED)
        self._queue += self._standby
        self._standby.clear()

    def _run(self) -> None:
        while webhook := next((item for item in self._env.config.webhooks if item.name == self._name), None):
            self._wake.clear()
            is_closing, event = self._closed.is_set(), self._next_event()
            if event is not None and self._deliver(webhook, event):
                continue
            self._transport.disconnect()
            if is_closing:
                return
            if event is None:
                self._wake.wait(POLL_S)
            else:
                self._closed.wait(self._delay_s)
        self._transport.disconnect()
        with self._lock:
            self._queue.clear()
            self._standby.clear()
            self._current = None

    def _next_event(self) -> Event | None:
        """Discard expired events, and return the one to send now, if any."""
        published, now_s = self._env.published, self._env.clock.time()
        with self._lock:
            if is_leader := published.is_active_leader:
                self._adopt_standby()
            elif published.leader not in (None, self._env.config.member_name):  # An election may take any time.
                while self._standby and self._standby[0].time_s < now_s - STANDBY_S:
                    self._standby.popleft()
            while self._current or self._queue:
                if self._current is None:
                    self._current, self._rejections = self._queue.popleft(), 0
                if self._current.time_s >= now_s - MAX_AGE_S and self._rejections < MAX_REJECTIONS:
                    break
                self._current, self.dropped = None, self.dropped + 1
            return self._current if is_leader else None

    def _deliver(self, webhook: WebhookConfig, event: Event) -> bool:
        """Make one attempt to deliver an event, and return whether it succeeded."""
        cluster, now_s = self._env.config.cluster_name, int(self._env.clock.time())
        try:
            status = self._transport.post(webhook, event.message_id(cluster), now_s, event.encode(cluster))
        except OSError as error:
            reason = str(error)
        except Exception as error:  # One unusual record must not exhaust the thread's restart intensity.
            log.exception("cannot send a webhook event; dropping it", webhook=self._name)
            reason, self._rejections = describe_error(error), MAX_REJECTIONS
        else:
            if HTTPStatus.OK <= status < HTTPStatus.MULTIPLE_CHOICES:
                self._current, self._delay_s, self.delivered = None, 0.0, self.delivered + 1
                return True
            reason = f"the endpoint returned HTTP {status}"
            self._rejections += status not in _UNAVAILABLE
        if not self._delay_s:
            log.warning("webhook delivery failed; will retry", webhook=self._name, reason=reason)
        self._env.failures.report(f"sending to the webhook {self._name}", reason)
        self.failures += 1
        self._delay_s = min(2 * self._delay_s or FIRST_DELAY_S, MAX_DELAY_S)
        return False
