"""Admission control: limits how many requests wait for a manager at the same time.

The handler pool is bounded. If every handler waited for a commit, none could serve reads or report that the controller
is busy. A request over the limit waits briefly for a slot, which is enough under ordinary load. If the admitted
requests are stalled, it is rejected immediately with `Overloaded`. A rejected request has not been executed, and the
client gets a Slurm error that makes it retry.

A reserve beyond the limit stays available to other users when one user holds all slots.
"""

import threading
import time
from collections.abc import Callable

from flurm.net.server.user_pool import UserPool
from flurm.otp import Overloaded
from flurm.util.threads import hand_off_dispatcher

ADMISSION_TIMEOUT_S = 0.5
"""How long a request waits for a slot."""
STALL_THRESHOLD_S = 1.0
"""If all slots are taken and the oldest request is older than this, no slot is expected soon."""


class AdmissionControl:
    """A thread-safe limit on the number of requests that wait for a manager concurrently."""

    def __init__(self, limit: int, clock: Callable[[], float] = time.monotonic) -> None:
        """Allow `limit` requests to wait for an actor at once. `clock` times them to detect a stall."""
        self.limit = limit
        self._clock = clock
        self._admitted_s: dict[object, float] = {}  # Admission time by ticket, oldest first.
        self._lock = threading.Lock()
        self._slots = UserPool(limit)

    def __len__(self) -> int:
        """Return the number of requests that are currently admitted."""
        return len(self._admitted_s)

    @property
    def is_stalled(self) -> bool:
        """Whether all slots are taken and none is expected to free up soon."""
        if len(self) < self.limit:
            return False
        with self._lock:
            return len(self) >= self.limit and self._clock() - next(iter(self._admitted_s.values())) > STALL_THRESHOLD_S

    def check(self, manager: str, uid: int = 0) -> None:
        """Raise `Overloaded` early, before any work is done, if the request would not be admitted."""
        if self.is_stalled and not self._slots.admits(uid):
            raise self._overloaded_error(manager)

    def admit(self, manager: str, uid: int = 0) -> _Ticket:
        """Acquire a slot for a call to `manager`, and return a context manager that releases it.

        Raises `Overloaded` if no slot is available in time.
        """
        if not self._slots.acquire(uid):
            self.check(manager, uid)
            hand_off_dispatcher()
            if not self._slots.acquire(uid, timeout_s=ADMISSION_TIMEOUT_S):
                raise self._overloaded_error(manager)
        ticket = _Ticket(self, uid)
        with self._lock:
            self._admitted_s[ticket] = self._clock()
        return ticket

    def release(self, ticket: _Ticket) -> None:
        """Free the slot of an admitted request that has finished."""
        with self._lock:
            del self._admitted_s[ticket]
        self._slots.release(ticket.uid)

    def _overloaded_error(self, manager: str) -> Overloaded:
        """Return the error for a request that was refused because too many wait for the actor `manager`."""
        return Overloaded(f"the request queue of {manager}", len(self))


class _Ticket:
    """A context manager that releases an admission slot on exit."""

    __slots__ = ("admission", "uid")

    def __init__(self, admission: AdmissionControl, uid: int) -> None:
        """Represent a slot that the user `uid` has already acquired from `admission`."""
        self.admission, self.uid = admission, uid

    def __enter__(self) -> None:
        """Do nothing, because the request's admission slot is already held."""

    def __exit__(self, *_error: object) -> None:
        """Release the request's admission slot, without suppressing an exception."""
        self.admission.release(self)
