"""The pure policy that decides when a controller runs a read replica.

A replica doubles the memory of the state and applies every entry again, which pays only for a large or busy cluster.
"""

import msgspec

from flurm.core.records.cluster import Cluster

MIN_JOBS = 2000
MIN_NODES = 500
MIN_ENTRIES_PER_S = 100
BUSY_S = 3.0
"""How long the log must grow at that rate."""
IDLE_S = 600.0
"""A replica stops when nothing has called for it for this long."""
FIRST_DELAY_S, MAX_DELAY_S = 1.0, 300.0


class Demand(msgspec.Struct):
    """The recent load of a controller and the recent failures of its replica. Times are monotonic."""

    sampled_s: float = 0.0
    index: int = 0
    busy_since_s: float = 0.0
    needed_until_s: float = 0.0
    failures: int = 0
    next_start_s: float = 0.0

    def sample(self, cluster: Cluster, index: int, now_s: float, *, is_serving: bool) -> None:
        """Record the state at a log index. `is_serving` says whether this controller leads or has had reads."""
        if not self.sampled_s or index - self.index < MIN_ENTRIES_PER_S * (now_s - self.sampled_s):
            self.busy_since_s = now_s
        self.sampled_s, self.index = now_s, index
        is_large = len(cluster.jobs) >= MIN_JOBS or len(cluster.nodes) >= MIN_NODES
        if is_serving and (is_large or now_s - self.busy_since_s >= BUSY_S):
            self.needed_until_s = now_s + IDLE_S

    def is_wanted(self, mode: str, now_s: float) -> bool:
        """Return whether a replica should run, given the `read_replica` setting."""
        return mode == "always" or (mode == "auto" and now_s < self.needed_until_s)

    def record_failure(self, now_s: float) -> float:
        """Postpone the next start, twice as long as after the previous failure if that was recent. Return the delay."""
        self.failures = self.failures + 1 if now_s < self.next_start_s + MAX_DELAY_S else 1
        delay_s = min(FIRST_DELAY_S * 2.0 ** min(self.failures - 1, 20), MAX_DELAY_S)
        self.next_start_s = now_s + delay_s
        return delay_s
