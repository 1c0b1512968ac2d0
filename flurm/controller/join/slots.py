"""Connection slots of the join server, with eviction of unauthenticated connections.

When all slots are taken, the oldest unauthenticated connection from the address with the most of them is evicted, after
a short grace period. Idle or slow clients therefore cannot block others, and a flooding address displaces only itself.
A connection that has presented a valid token is never evicted.
"""

import contextlib
import socket
import threading
import time
from collections import Counter

GRACE_S = 0.5
"""A prompt node is never evicted, because the handshake and token take only milliseconds."""


class ConnectionSlots:
    """A thread-safe limit on concurrent connections that favors authenticated ones."""

    def __init__(self, max_connections: int, grace_s: float = GRACE_S) -> None:
        """Allow `max_connections` at once. An unauthenticated one may be evicted after `grace_s`."""
        self._max_connections = max_connections
        self._grace_s = grace_s
        self._unauthenticated: dict[socket.socket, tuple[str, float]] = {}
        self._authenticated: set[socket.socket] = set()
        self._changed = threading.Condition()

    def acquire(self, sock: socket.socket, address: str) -> None:
        """Take a slot, blocking until one is released or an unauthenticated connection can be evicted."""
        with self._changed:
            while (
                len(self._unauthenticated) + len(self._authenticated) >= self._max_connections and not self._evict_one()
            ):
                self._changed.wait(self._grace_s)
            self._unauthenticated[sock] = (address, time.monotonic())

    def mark_authenticated(self, sock: socket.socket) -> None:
        """Protect a connection from eviction after it has presented a valid token."""
        with self._changed:
            if self._unauthenticated.pop(sock, None) is not None:
                self._authenticated.add(sock)

    def release(self, sock: socket.socket) -> None:
        """Release a connection's slot, unless it was already evicted."""
        with self._changed:
            self._unauthenticated.pop(sock, None)
            self._authenticated.discard(sock)
            self._changed.notify()

    def _evict_one(self) -> bool:
        """Evict the busiest address's oldest unauthenticated connection if its grace is over. Return whether it was."""
        if not self._unauthenticated:
            return False
        ((busiest, _),) = Counter(address for address, _ in self._unauthenticated.values()).most_common(1)
        oldest, since_s = next(
            (sock, start_s) for sock, (address, start_s) in self._unauthenticated.items() if address == busiest
        )
        if time.monotonic() - since_s < self._grace_s:
            return False
        del self._unauthenticated[oldest]
        with contextlib.suppress(OSError):
            oldest.shutdown(socket.SHUT_RDWR)
        return True
