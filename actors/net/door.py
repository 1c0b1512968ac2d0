"""The door: how many requests may wait for a manager at a time, and what happens to one more.

Handlers are a bounded pool. If all of them waited for commits, there would be nobody left to answer reads, or to tell a
client that the controller is busy. So some are kept free: no more than `most` requests wait inside. One more waits a
moment for a place, which is all it takes while the controller is merely busy. Where requests inside stand still, it is
turned away at once: `Overloaded`, which the client is told in Slurm's terms and tries again. What is turned away has
not been carried out.

The places are a `UserPool`, so a reserve beyond `most` stays open to other users when one user has taken them all.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from actors.net.user_pool import UserPool
from flurm.otp import Overloaded
from flurm.threads import step_aside

PATIENCE_S = 0.5
"""How long a request waits for a place."""
STANDS_STILL_S = 1.0
"""A full house whose oldest request is older than this will not have a place soon."""


class Door:
    """Admits `most` at a time; for many threads."""

    def __init__(self, most: int, clock: Callable[[], float] = time.monotonic) -> None:
        self.most = most
        self._clock = clock
        self._since_s: dict[object, float] = {}  # when each request inside came in; the oldest is first
        self._guard = threading.Lock()
        self._places = UserPool(most)

    def __len__(self) -> int:
        return len(self._since_s)

    @property
    def is_shut(self) -> bool:
        """Whether all places are taken and none will be free soon."""
        if len(self) < self.most:
            return False
        with self._guard:
            return len(self) >= self.most and self._clock() - next(iter(self._since_s.values())) > STANDS_STILL_S

    def check(self, to: str, uid: int = 0) -> None:
        """Turn a request away before anything is done for it, where it would be later. Raises Overloaded."""
        if self.is_shut and not self._places.admits(uid):
            raise self._refusal(to)

    def admitted(self, to: str, uid: int = 0) -> _Ticket:
        """For `with`: wait inside for the process `to`. Raises Overloaded."""
        if not self._places.acquire(uid):
            self.check(to, uid)
            step_aside()
            if not self._places.acquire(uid, timeout_s=PATIENCE_S):
                raise self._refusal(to)
        ticket = _Ticket(self, uid)
        with self._guard:
            self._since_s[ticket] = self._clock()
        return ticket

    def leave(self, ticket: _Ticket) -> None:
        """Give a place back."""
        with self._guard:
            del self._since_s[ticket]
        self._places.release(ticket.uid)

    def _refusal(self, to: str) -> Overloaded:
        return Overloaded(f"the request queue of {to}", len(self))


class _Ticket:
    __slots__ = ("door", "uid")

    def __init__(self, door: Door, uid: int) -> None:
        self.door, self.uid = door, uid

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_error: object) -> None:
        self.door.leave(self)
