"""Per-user RPC rate limits (`SlurmctldParameters=rl_enable`): a token bucket for each uid.

A request is charged once, by the controller that the client contacts. The buckets are not replicated.
"""

import errno
import threading
from collections import OrderedDict
from dataclasses import dataclass

import structlog

from flurm.config.records import Config
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.versions import Version

_RETRIED_ON_EAGAIN = frozenset({
    MessageType.REQUEST_SUBMIT_BATCH_JOB, MessageType.REQUEST_SUBMIT_BATCH_HET_JOB,
    MessageType.REQUEST_RESOURCE_ALLOCATION, MessageType.REQUEST_HET_JOB_ALLOCATION,
    MessageType.REQUEST_JOB_STEP_CREATE,
})  # fmt: skip
_NEEDED_BY_ALLOCATIONS = frozenset({
    MessageType.REQUEST_JOB_READY, MessageType.REQUEST_JOB_ALLOCATION_INFO, MessageType.REQUEST_HET_JOB_ALLOC_INFO,
    MessageType.REQUEST_STEP_COMPLETE, MessageType.REQUEST_COMPLETE_JOB_ALLOCATION,
})  # fmt: skip

log = structlog.get_logger(__name__)


def backoff_code(msg_type: int, version: int) -> int | None:
    """Return the error number for a rate-limited request, or None if the request is exempt.

    Clients before Slurm 23.02 do not know the back-off reply. They retry some requests on EAGAIN, and would lose or
    leak an allocation if certain others failed.
    """
    if version < Version.V23_02:
        if msg_type in _NEEDED_BY_ALLOCATIONS:
            return None
        if msg_type in _RETRIED_ON_EAGAIN:
            return errno.EAGAIN
    return int(Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF)


@dataclass(slots=True)
class _Bucket:
    """One user's token bucket for RPC rate limiting, with the times of its last refill and log message."""

    tokens: int
    refilled_s: float
    logged_s: float = float("-inf")


class RateLimiter:
    """Thread-safe per-user token buckets. Each call passes the configuration, so a reconfigure applies at once."""

    def __init__(self) -> None:
        """Start without token buckets. Each user gets a full one on their first request."""
        self._buckets: OrderedDict[int, _Bucket] = OrderedDict()
        self._lock = threading.Lock()

    def take(self, uid: int, config: Config, now_s: float, request: str, peer: str) -> bool:
        """Take a token from a user's bucket. Return False, and log the request, if the bucket is empty."""
        with self._lock:
            bucket = self._refilled_bucket(uid, config, now_s)
            if bucket.tokens:
                bucket.tokens -= 1
                return True
            if not 0 <= config.rl_log_freq <= now_s - bucket.logged_s:
                return False
            bucket.logged_s = now_s
        log.info("RPC rate limit exceeded", uid=uid, request=request, peer=peer)
        return False

    def _refilled_bucket(self, uid: int, config: Config, now_s: float) -> _Bucket:
        """Return a user's token bucket, created if needed and refilled for the periods that have passed.

        The least recently used buckets are dropped beyond rl_table_size. The caller must hold the lock.
        """
        bucket = self._buckets.setdefault(uid, _Bucket(config.rl_bucket_size, now_s))
        self._buckets.move_to_end(uid)
        while len(self._buckets) > config.rl_table_size:
            self._buckets.popitem(last=False)  # The user who has been idle longest starts again with a full bucket.
        periods = max(0, int((now_s - bucket.refilled_s) // config.rl_refill_period))
        bucket.tokens = min(config.rl_bucket_size, bucket.tokens + periods * config.rl_refill_rate)
        bucket.refilled_s += periods * config.rl_refill_period
        return bucket
