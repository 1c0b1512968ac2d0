"""Conditions under which a leader steps down: an essential task keeps failing, or its disk stalls."""

import msgspec

from flurm.raft.records import Role, Status

FAILURE_THRESHOLD_S = 15.0
"""Step down after a task has failed for this long without a single success."""
STEP_DOWN_COOLDOWN_S = 600.0
"""Prevents leadership from rotating constantly when the task fails on every controller."""
DISK_STALL_THRESHOLD_S = 3.0
"""Well below a client's timeout."""


class FailureStreak(msgspec.Struct):
    """The consecutive failures of one essential task, used to decide when the leader steps down."""

    since_s: float | None = None
    """The time of the first failure since the last success."""
    cooldown_until_s: float = 0.0

    def record_success(self) -> None:
        """End the current streak of failures."""
        self.since_s = None

    def record_failure(self, now_s: float) -> bool:
        """Record a failure, and return whether the leader should now transfer leadership."""
        if self.since_s is None:
            self.since_s = now_s
        if now_s < max(self.since_s + FAILURE_THRESHOLD_S, self.cooldown_until_s):
            return False
        self.cooldown_until_s = now_s + STEP_DOWN_COOLDOWN_S
        return True


class DiskStallDetector(msgspec.Struct):
    """A detector for stalled Raft log writes on the leader's disk.

    Such a leader commits nothing, but its heartbeats continue.
    """

    durable_index: int = 0
    since_s: float | None = None
    """Since when a majority has been ahead while the local disk has made no progress."""

    def should_step_down(self, status: Status, now_s: float) -> bool:
        """Record the replication progress, and return whether a disk stall calls for a leadership transfer.

        This is never the case unless the other voters can form a majority by themselves.
        """
        ahead = [
            name
            for name, progress in status.progress.items()
            if name in status.voters and progress.match_index > status.durable_index
        ]
        if status.role is not Role.LEADER or 2 * len(ahead) <= len(status.voters):
            self.since_s = None
        elif self.since_s is None or status.durable_index != self.durable_index:
            self.durable_index, self.since_s = status.durable_index, now_s
        elif now_s >= self.since_s + DISK_STALL_THRESHOLD_S:
            self.since_s = None
            return True
        return False
