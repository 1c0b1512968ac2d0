"""Limits the memory that requests hold across all connections, from the first byte to the reply.

`max_connections` frames of `max_message_size` bytes would exceed any host's memory. Only received bytes are charged, so
a client cannot reserve memory with a length prefix alone. Over the limit, the connection that holds the most is
dropped, which never affects requests of ordinary size.
"""

import threading
from collections.abc import Iterable

SMALL_REQUEST_BYTES = 16_384
"""Connections that hold at most this much are never dropped. Even the maximum number of them is harmless."""


class MemoryAccount:
    """The request bytes charged to one connection."""

    __slots__ = ("closed", "used_bytes")

    def __init__(self) -> None:
        """Start a connection's open account with no request bytes charged."""
        self.used_bytes = 0
        self.closed = False


class RequestMemory:
    """The thread-safe total of request bytes over all connections, and its limit."""

    def __init__(self, limit_bytes: int) -> None:
        """Start with no request bytes in use. `limit_bytes` applies to all connections together."""
        self.limit_bytes = limit_bytes
        self.used_bytes = 0
        self.peak_bytes = 0
        self._lock = threading.Lock()

    def add(self, account: MemoryAccount, size: int) -> bool:
        """Charge received bytes to a connection, and return whether all requests now exceed the limit.

        Nothing is charged if the connection's account is closed.
        """
        with self._lock:
            if not account.closed:
                account.used_bytes += size
                self.used_bytes += size
                self.peak_bytes = max(self.peak_bytes, self.used_bytes)
            return self.used_bytes > self.limit_bytes

    def release(self, account: MemoryAccount) -> None:
        """Release the request bytes charged to a connection, and ignore later charges. Idempotent."""
        with self._lock:
            self.used_bytes -= account.used_bytes
            account.used_bytes = 0
            account.closed = True


def largest_account(accounts: Iterable[MemoryAccount]) -> MemoryAccount | None:
    """Return the connection's account with the most request bytes, or None if all requests are small."""
    candidate = max(accounts, key=lambda account: account.used_bytes, default=None)
    return candidate if candidate is not None and candidate.used_bytes > SMALL_REQUEST_BYTES else None
