"""Queues webhook events without blocking, and delivers them in order from one thread per endpoint.

Only the active leader sends. A follower cannot know what the leader has delivered, so it keeps the events of the last
STANDBY_S seconds and sends them if it takes over. Receivers discard the duplicates by their IDs.
"""

from collections import deque
from collections.abc import Sequence
from http import HTTPStatus

import structlog

from flurm.config.values import WebhookConfig
from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.delivery_queue import DeliveryQueue, close_queues
from flurm.controller.webhooks.events import Event, events_for_change
from flurm.controller.webhooks.transport import post_event
from flurm.core.change_set import ChangeSet
from flurm.net.http_post import HttpPoster
from flurm.util.os_errors import describe_error

MAX_QUEUED = 10_000
MAX_AGE_S, STANDBY_S = 24 * 3600, 60
MAX_REJECTIONS = 5
"""An event is dropped after this many error responses, so that it cannot hold up the others."""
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
        close_queues(list(self.senders.values()))


class WebhookSender(DeliveryQueue[Event]):
    """The queue of one webhook. Its thread ends when the webhook is removed from the configuration."""

    def __init__(self, env: BaseEnvironment, name: str) -> None:
        """Start the thread that delivers to the webhook called `name`."""
        self._env, self._name, self._poster = env, name, HttpPoster()
        self._standby: deque[Event] = deque(maxlen=MAX_QUEUED)
        self._last_rejected: Event | None = None
        self._rejections = 0
        super().__init__(f"sending to the webhook {name}", env.failures, self._post, MAX_QUEUED)

    def add(self, event: Event) -> None:
        """Queue an event, or keep it on standby if this controller is not the leader."""
        with self._lock:
            self._standby.append(event)
            if self._env.published.is_active_leader:
                self._adopt_standby()

    def is_needed(self) -> bool:
        """Return whether the webhook is still configured."""
        return self._find_webhook() is not None

    def next_batch(self) -> Sequence[Event]:
        """Discard expired events, and return the one to send now, if any."""
        published, now_s = self._env.published, self._env.clock.time()
        if is_leader := published.is_active_leader:
            self._adopt_standby()
        elif published.leader not in (None, self._env.config.member_name):  # An election may take any time.
            while self._standby and self._standby[0].time_s < now_s - STANDBY_S:
                self._standby.popleft()
        while (batch := super().next_batch()) and batch[0].time_s < now_s - MAX_AGE_S:
            self.drop_batch()
        return batch if is_leader else ()

    def _find_webhook(self) -> WebhookConfig | None:
        return next((webhook for webhook in self._env.config.webhooks if webhook.name == self._name), None)

    def _adopt_standby(self) -> None:
        while self._standby:
            self.put(self._standby.popleft())

    def _post(self, batch: Sequence[Event]) -> None:
        """Make one attempt to deliver an event. Raises OSError to retry it, and ValueError to drop it."""
        [event], cluster, now_s = batch, self._env.config.cluster_name, int(self._env.clock.time())
        if (webhook := self._find_webhook()) is None:
            return
        status = post_event(self._poster, webhook, event.message_id(cluster), now_s, event.encode(cluster))
        if HTTPStatus.OK <= status < HTTPStatus.MULTIPLE_CHOICES:
            return
        if event is not self._last_rejected:
            self._last_rejected, self._rejections = event, 0
        self._rejections += status not in _UNAVAILABLE
        raise (OSError if self._rejections < MAX_REJECTIONS else ValueError)(f"the endpoint returned HTTP {status}")
