"""When a leader had better let another controller lead: some work that the cluster lives on fails here every time."""

from __future__ import annotations

import msgspec

__all__ = ["Failing"]

HAND_OVER_S = 15.0
"""So long it has failed, and not once succeeded."""
HAND_OVER_AGAIN_S = 600.0
"""Where the others cannot either, it does not go round all the time."""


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
