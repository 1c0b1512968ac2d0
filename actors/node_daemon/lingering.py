"""Exchanges that last: those that wait for further nodes, and those whose client reads slowly.

Handlers are few, so each such exchange goes on in a thread of its own. There is a bound to how many do, and to the
connections that they open. Controllers have room of their own: users can not take it, nor one user that of the others.
"""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Mapping

from actors.net.user_pool import UserPool
from flurm.threads import helper

__all__ = ["LAUNCHES", "LAUNCHES_OF_ONE_USER", "OF_CONTROLLERS", "OF_ONE_USER", "OF_USERS", "Lingering", "has_room"]

OF_CONTROLLERS = 32
"""slurmctld has some twenty requests to many nodes under way at once."""
OF_USERS = 16
OF_ONE_USER = 4
LAUNCHES = 256
LAUNCHES_OF_ONE_USER = 64
"""For srun a launch that is refused has failed, and whoever brings one has a controller's word for its step."""
CONNECTIONS_FOR_CONTROLLERS = 128
CONNECTIONS_FOR_USERS = 64


def has_room(
    under_way: Mapping[int, int],
    uid: int,
    trusted_uids: Collection[int],
    of_users: int = OF_USERS,
    of_one_user: int = OF_ONE_USER,
) -> bool:
    """Whether one more exchange of a user may last, where so many of each uid do."""
    alike = sum(number for other, number in under_way.items() if (other in trusted_uids) == (uid in trusted_uids))
    if uid in trusted_uids:
        return alike < OF_CONTROLLERS
    return alike < of_users and under_way.get(uid, 0) < of_one_user


class Lingering:
    """The exchanges that last; for many threads. `trusted_uids` are those that controllers may have."""

    def __init__(self, trusted_uids: Collection[int], of_users: int = OF_USERS, of_one_user: int = OF_ONE_USER) -> None:
        self.trusted_uids = trusted_uids
        self._most = of_users, of_one_user
        self._under_way: Counter[int] = Counter()
        self._changed = threading.Condition()
        self._for_controllers = UserPool(CONNECTIONS_FOR_CONTROLLERS)
        self._for_users = UserPool(CONNECTIONS_FOR_USERS)

    def begin(self, uid: int, work: Callable[[], None]) -> bool:
        """Have an exchange of a user go on in a thread; False, and nothing is done, where there are too many."""
        with self._changed:
            if not has_room(self._under_way, uid, self.trusted_uids, *self._most):
                return False
            self._under_way[uid] += 1
        try:
            helper("handles a long-running request", lambda: self._run(uid, work)).start()
        except RuntimeError:  # the machine has no thread for it
            self._end(uid)
            return False
        return True

    def connections_for(self, uid: int) -> UserPool:
        """What whoever opens a connection in the name of a user has to hold meanwhile."""
        return self._for_controllers if uid in self.trusted_uids else self._for_users

    def wait(self, patience_s: float) -> None:
        """Wait until no exchange is under way, but not for longer than this."""
        deadline_s = time.monotonic() + patience_s
        with self._changed:
            while self._under_way and (left_s := deadline_s - time.monotonic()) > 0:
                self._changed.wait(left_s)

    def _run(self, uid: int, work: Callable[[], None]) -> None:
        try:
            work()
        finally:
            self._end(uid)

    def _end(self, uid: int) -> None:
        with self._changed:
            self._under_way[uid] -= 1
            if not self._under_way[uid]:
                del self._under_way[uid]
            self._changed.notify_all()
