"""The requests that wait for a job to start or to end (`protocol.job_waits`).

Each occupies a connection handler, so there are few of them, and further clients poll. The state manager wakes them
whenever it publishes a state.
"""

import threading
import time
from collections.abc import Callable

from flurm.bridge.jobs.waits import is_over
from flurm.controller.published import Published
from flurm.net.server.user_pool import UserPool
from protocol.job_waits import AwaitJob

MAX_PER_USER = 4
MAX_PAUSE_S = 0.1
"""On a busy cluster, a request that has waited for a while looks at the state only this often."""
DRAIN_CHECK_S = 0.5
PAUSE_PER_CHECK = 50
"""A check of a large array takes long, so the pause after it is this many times its CPU time."""


class JobWaits:
    """The waiting requests of one controller. Thread-safe."""

    def __init__(self, published: Published, is_draining: Callable[[], bool], capacity: int) -> None:
        """Allow `capacity` requests to wait, and a few more from users who have none."""
        self._published, self._is_draining, self._waiting = published, is_draining, UserPool(capacity)

    def wait(self, request: AwaitJob, uid: int) -> bool:
        """Block until a request is to be answered. Return False at once if too many are waiting."""
        if not self._waiting.acquire(uid):
            return False
        changed = threading.Event()
        try:
            if self._waiting.held_by(uid) > MAX_PER_USER:
                return False
            self._published.watchers.add(changed)
            self._wait_for_changes(request, changed)
            return True
        finally:
            self._published.watchers.discard(changed)
            self._waiting.release(uid)

    def _wait_for_changes(self, request: AwaitJob, changed: threading.Event) -> None:
        start_s = time.monotonic()
        deadline_s = start_s + request.wait_ms / 1000
        while (left_s := deadline_s - time.monotonic()) > 0 and not self._is_draining():
            changed.clear()
            cpu_before_s = time.thread_time()
            if is_over(self._published.cluster, request):
                return
            check_s, waited_s = time.thread_time() - cpu_before_s, time.monotonic() - start_s
            time.sleep(min(left_s, max(PAUSE_PER_CHECK * check_s, min(waited_s / 10, MAX_PAUSE_S))))
            changed.wait(min(deadline_s - time.monotonic(), DRAIN_CHECK_S))
