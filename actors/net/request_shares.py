"""Each user's share of the connection handlers and of the memory that authenticated requests hold.

A request beyond its user's share of handlers is not rejected, because older clients do not retry. It waits in that
user's queue without occupying a handler, and goes back to the listener when a handler is granted to it.
"""

from __future__ import annotations

import threading
from collections import deque

from actors.net.descriptors import room
from actors.net.exchange import Exchange
from actors.net.listener import Arrival
from actors.net.request_memory import SMALL
from actors.net.user_pool import UserPool
from flurm.core.pools import reserve_of
from flurm.otp import Overloaded

__all__ = ["RequestShares"]


class RequestShares:
    """Thread-safe admission of ordinary users' requests to the connection handlers."""

    def __init__(self, handlers: int, max_connections: int, max_memory_bytes: int) -> None:
        self.handlers = UserPool(handlers)
        # With their reserves, these two pools stay below the limits, which also cover unauthenticated connections.
        self.queued = UserPool(room(max_connections) * 3 // 4)
        self.memory = UserPool(max_memory_bytes * 3 // 4)
        self._queues: dict[int, deque[tuple[Arrival, Exchange]]] = {}
        self._lock = threading.Lock()

    @property
    def max_handlers(self) -> int:
        """The number of handlers that leaves some for daemons and for authentication when users hold all they may."""
        reserve = reserve_of(self.handlers.capacity)
        return self.handlers.capacity + reserve + reserve // 2

    def enter(self, arrival: Arrival, exchange: Exchange) -> bool:
        """Grant a handler to a request, or queue the request and return False. Raises Overloaded."""
        uid, size = exchange.identity.uid, self._charged_bytes(exchange)
        with self._lock:
            if size and not self.memory.acquire(uid, size):
                raise Overloaded(f"the request memory of uid {uid}", self.handlers.held_by(uid))
            if self.handlers.acquire(uid):
                exchange.holds_share = True
                return True
            if not self.queued.acquire(uid):
                self.memory.release(uid, size)
                raise Overloaded(f"the request queue of uid {uid}", self.queued.held_by(uid))
            self._queues.setdefault(uid, deque()).append((arrival, exchange))
            return False

    def leave(self, exchange: Exchange) -> Arrival | None:
        """Release the share of a finished request, and return the queued request that gets its handler, if any."""
        with self._lock:
            self.memory.release(exchange.identity.uid, self._charged_bytes(exchange))
            self.handlers.release(exchange.identity.uid)
            uid = min(self._queues, key=self.handlers.held_by, default=None)
            if uid is None or not self.handlers.acquire(uid):
                return None
            queue = self._queues.pop(uid)
            arrival, granted = queue.popleft()
            if queue:
                self._queues[uid] = queue  # Moving to the end makes users with equal usage take turns.
            self.queued.release(uid)
            granted.holds_share = True
            return arrival._replace(exchange=granted)

    def _charged_bytes(self, exchange: Exchange) -> int:
        """Return a request's size, but nothing for a small one and never more than an empty pool can grant."""
        return 0 if len(exchange.data) <= SMALL else min(len(exchange.data), self.memory.capacity)
