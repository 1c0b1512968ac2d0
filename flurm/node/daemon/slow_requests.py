"""Background threads for slow requests, such as forwarded ones or those whose client reads slowly.

There are few handlers, so each slow request gets its own thread. The threads and their outgoing connections are
limited. Controllers have a separate quota, and no single user can exhaust the quota for users.
"""

import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Mapping

from flurm.net.server.user_pool import UserPool
from flurm.util.threads import background_thread

MAX_CONTROLLER_REQUESTS = 32
"""slurmctld has about twenty multi-node requests in progress at once."""
MAX_USER_REQUESTS = 16
MAX_REQUESTS_PER_USER = 4
MAX_WAITS, MAX_WAITS_PER_USER = 32, 4
MAX_LAUNCHES = 256
MAX_LAUNCHES_PER_USER = 64
"""Generous, because srun does not retry a refused launch and a controller has already authorized the step."""
MAX_CONTROLLER_CONNECTIONS = 128
MAX_USER_CONNECTIONS = 64


def has_capacity(
    active: Mapping[int, int],
    uid: int,
    trusted_uids: Collection[int],
    max_total: int = MAX_USER_REQUESTS,
    max_per_user: int = MAX_REQUESTS_PER_USER,
) -> bool:
    """Return whether `uid` may occupy another of flurmd's threads for slow RPCs.

    `active` counts the running requests by UID. `trusted_uids` share a fixed quota; the two limits apply to other
    users.
    """
    same_class = sum(count for other, count in active.items() if (other in trusted_uids) == (uid in trusted_uids))
    if uid in trusted_uids:
        return same_class < MAX_CONTROLLER_REQUESTS
    return same_class < max_total and active.get(uid, 0) < max_per_user


class SlowRequestPool:
    """A thread-safe, quota-limited pool of threads for slow requests. `trusted_uids` count as controllers."""

    def __init__(
        self,
        trusted_uids: Collection[int],
        max_total: int = MAX_USER_REQUESTS,
        max_per_user: int = MAX_REQUESTS_PER_USER,
    ) -> None:
        """Set the quotas for flurmd's slow RPCs. Threads are started on demand.

        `max_total` and `max_per_user` limit ordinary users. `trusted_uids` count as controllers and have their own
        quota.
        """
        self.trusted_uids = trusted_uids
        self._limits = max_total, max_per_user
        self._active: Counter[int] = Counter()
        self._changed = threading.Condition()
        self._for_controllers = UserPool(MAX_CONTROLLER_CONNECTIONS)
        self._for_users = UserPool(MAX_USER_CONNECTIONS)

    def try_start(self, uid: int, work: Callable[[], None]) -> bool:
        """Run `work` in a new thread for a user. Return False without running it if the quota is exhausted."""
        with self._changed:
            if not has_capacity(self._active, uid, self.trusted_uids, *self._limits):
                return False
            self._active[uid] += 1
        try:
            background_thread("handles a long-running request", lambda: self._run(uid, work)).start()
        except RuntimeError:  # No thread could be started.
            self._release_slot(uid)
            return False
        return True

    def connections_for(self, uid: int) -> UserPool:
        """Return the pool that limits outgoing connections opened on behalf of a user."""
        return self._for_controllers if uid in self.trusted_uids else self._for_users

    def wait(self, timeout_s: float) -> None:
        """Wait until no request is active, for at most `timeout_s`."""
        deadline_s = time.monotonic() + timeout_s
        with self._changed:
            while self._active and (remaining_s := deadline_s - time.monotonic()) > 0:
                self._changed.wait(remaining_s)

    def _run(self, uid: int, work: Callable[[], None]) -> None:
        """Run a slow request's `work`, then return its slot to the user's quota, even after an error."""
        try:
            work()
        finally:
            self._release_slot(uid)

    def _release_slot(self, uid: int) -> None:
        """Count one of a user's slow requests as finished, and wake threads waiting for an idle pool."""
        with self._changed:
            self._active[uid] -= 1
            if not self._active[uid]:
                del self._active[uid]
            self._changed.notify_all()
