"""Each user's share of the connection handlers and of the memory that authenticated requests hold.

A request beyond its user's share of handlers is not rejected, because older clients do not retry. It waits in that
user's queue without occupying a handler, and goes back to the listener when a handler is granted to it.
"""

import threading
from collections import deque

from flurm.controller.rpc.exchange import RpcRequest
from flurm.core.pools import reserve_of
from flurm.net.server.fd_budget import allowed_connections
from flurm.net.server.listener import IncomingRequest
from flurm.net.server.request_memory import SMALL_REQUEST_BYTES
from flurm.net.server.user_pool import UserPool
from flurm.otp import Overloaded


class RequestShares:
    """Thread-safe admission of ordinary users' requests to the connection handlers."""

    def __init__(self, handlers: int, max_connections: int, max_memory_bytes: int) -> None:
        """Create the pools of connection handlers, queued requests and request memory that users share.

        The latter two get three quarters of the connection limit and of `max_memory_bytes`.
        """
        self.handlers = UserPool(handlers)
        # With their reserves, these two pools stay below the limits, which also cover unauthenticated connections.
        self.queued = UserPool(allowed_connections(max_connections) * 3 // 4)
        self.memory = UserPool(max_memory_bytes * 3 // 4)
        self._queues: dict[int, deque[tuple[IncomingRequest, RpcRequest]]] = {}
        self._lock = threading.Lock()

    @property
    def max_handlers(self) -> int:
        """The pool size that leaves handlers for daemons and authentication when users hold their full shares."""
        reserve = reserve_of(self.handlers.capacity)
        return self.handlers.capacity + reserve + reserve // 2

    def enter(self, incoming: IncomingRequest, rpc_request: RpcRequest) -> bool:
        """Grant a handler to a request, or queue the request and return False. Raises Overloaded."""
        uid, size = rpc_request.identity.uid, self._charged_bytes(rpc_request)
        with self._lock:
            if size and not self.memory.acquire(uid, size):
                raise Overloaded(f"the request memory of uid {uid}", self.handlers.held_by(uid))
            if self.handlers.acquire(uid):
                rpc_request.holds_share = True
                return True
            if not self.queued.acquire(uid):
                self.memory.release(uid, size)
                raise Overloaded(f"the request queue of uid {uid}", self.queued.held_by(uid))
            self._queues.setdefault(uid, deque()).append((incoming, rpc_request))
            return False

    def leave(self, rpc_request: RpcRequest) -> IncomingRequest | None:
        """Release the connection handler and memory charged to a finished request's user.

        Return the queued request that gets the handler, if any.
        """
        with self._lock:
            self.memory.release(rpc_request.identity.uid, self._charged_bytes(rpc_request))
            self.handlers.release(rpc_request.identity.uid)
            uid = min(self._queues, key=self.handlers.held_by, default=None)
            if uid is None or not self.handlers.acquire(uid):
                return None
            queue = self._queues.pop(uid)
            incoming, granted = queue.popleft()
            if queue:
                self._queues[uid] = queue  # Moving to the end makes users with equal usage take turns.
            self.queued.release(uid)
            granted.holds_share = True
            return incoming._replace(rpc_request=granted)

    def _charged_bytes(self, rpc_request: RpcRequest) -> int:
        """Return the bytes of a request that count against its user's memory quota.

        A small request is free, and none is charged more than the whole pool.
        """
        return 0 if len(rpc_request.data) <= SMALL_REQUEST_BYTES else min(len(rpc_request.data), self.memory.capacity)
