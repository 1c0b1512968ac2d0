"""When a leader had better let another controller lead: some work that the cluster lives on fails here every time, or
its disk hangs."""

from __future__ import annotations

import msgspec

from flurm.raft.records import Role, Status

__all__ = ["Failing", "Hanging"]

HAND_OVER_S = 15.0
"""So long it has failed, and not once succeeded."""
HAND_OVER_AGAIN_S = 600.0
"""Where the others cannot either, it does not go round all the time."""
HANGS_S = 3.0
"""Well within the time that a client waits."""


class Failing(msgspec.Struct):
    """Of one kind of work."""

    since_s: float | None = None
    """When it first failed since it last succeeded."""
    stays_until_s: float = 0.0

    def succeeded(self) -> None:
        """This time."""
        self.since_s = None

    def is_reason_to_go(self, now_s: float) -> bool:
        """Note that it has failed; whether to hand over now."""
        if self.since_s is None:
            self.since_s = now_s
        if now_s < max(self.since_s + HAND_OVER_S, self.stays_until_s):
            return False
        self.stays_until_s = now_s + HAND_OVER_AGAIN_S
        return True


class Hanging(msgspec.Struct):
    """Of the own disk. A leader commits nothing that is not on it, and its heartbeats go out all the same."""

    durable_index: int = 0
    since_s: float | None = None
    """Since when the others have stored more, and this disk nothing."""

    def is_reason_to_go(self, status: Status, now_s: float) -> bool:
        """Note how far all are; whether to hand over now. Not where the others could not go on alone."""
        ahead = [
            name
            for name, its in status.progress.items()
            if name in status.voters and its.match_index > status.durable_index
        ]
        if status.role is not Role.LEADER or 2 * len(ahead) <= len(status.voters):
            self.since_s = None
        elif self.since_s is None or status.durable_index != self.durable_index:
            self.durable_index, self.since_s = status.durable_index, now_s
        elif now_s >= self.since_s + HANGS_S:
            self.since_s = None
            return True
        return False
