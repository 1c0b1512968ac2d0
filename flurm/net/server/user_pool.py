"""An in-memory resource pool that users share according to the rules in `flurm.core.pools`."""

import threading

from flurm.core import pools


class UserPool:
    """A thread-safe record of how much of a shared resource, such as handlers or bytes, each user holds."""

    def __init__(self, capacity: int) -> None:
        """Create an unused pool of `capacity` units, beyond which only a reserve for light users remains."""
        self.capacity = capacity
        self.total = 0
        self._usage: dict[int, int] = {}
        self._lock = threading.Lock()
        self._released = threading.Condition(self._lock)
        self._waiters = 0

    def held_by(self, uid: int) -> int:
        """Return how much a user holds."""
        return self._usage.get(uid, 0)

    def admits(self, uid: int) -> bool:
        """Return whether a user could acquire one unit now."""
        with self._lock:
            return self._admits(uid, 1)

    def acquire(self, uid: int, amount: int = 1, timeout_s: float = 0.0) -> bool:
        """Take an amount for a user, waiting up to `timeout_s` for it. Return whether it was granted."""
        with self._lock:
            if not (self._admits(uid, amount) or (timeout_s > 0 and self._wait(uid, amount, timeout_s))):
                return False
            self._usage[uid] = self.held_by(uid) + amount
            self.total += amount
            return True

    def release(self, uid: int, amount: int = 1) -> None:
        """Release an amount that `acquire` granted."""
        with self._lock:
            self.total -= amount
            if remaining := self._usage.pop(uid, 0) - amount:
                self._usage[uid] = remaining
            if self._waiters:
                # Any waiter can use a unit below the capacity, but only some can use the reserve.
                self._released.notify(amount if self.total < self.capacity else self._waiters)

    def _admits(self, uid: int, amount: int) -> bool:
        """Return whether `amount` more units fit in the pool or in the reserve open to this user.

        The caller must hold the lock.
        """
        return self.total + amount <= self.capacity or pools.admits(self.capacity, self._usage, uid, amount)

    def _wait(self, uid: int, amount: int, timeout_s: float) -> bool:
        """Wait up to `timeout_s` until a user could acquire `amount`, and return whether that happened.

        The caller must hold the lock.
        """
        self._waiters += 1
        try:
            return self._released.wait_for(lambda: self._admits(uid, amount), timeout_s)
        finally:
            self._waiters -= 1
