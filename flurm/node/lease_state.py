"""A node's view of the lease of one fenced run (`flurm.core.fencing`). Pure code."""

import enum
from typing import NamedTuple

RENEWALS_PER_LEASE, RETRIES_PER_LEASE = 4, 10


class Verdict(enum.Enum):
    """The action that a lease requires for the processes of a fenced step."""

    RUN = "run"
    FREEZE = "freeze"
    KILL = "kill"


class LeaseState(NamedTuple):
    """A lease on a node. The default value has not been granted yet."""

    until_s: float = 0.0
    frozen_s: float = 0.0
    """The total time between each earlier expiry and the renewal that followed it."""
    is_ending: bool = False
    is_revoked: bool = False

    def total_frozen_s(self, now_s: float) -> float:
        """Return for how long the run has been frozen, including a freeze that still lasts."""
        return self.frozen_s + (max(0.0, now_s - self.until_s) if self.until_s else 0.0)

    def renewed(self, sent_s: float, duration_s: float, is_ending: bool, now_s: float) -> LeaseState:
        """Return the lease after a grant, which answers a request that was sent at `sent_s`."""
        if self.is_revoked or (is_ending and now_s >= self.until_s):
            return REVOKED
        if sent_s + duration_s <= max(now_s, self.until_s):
            return self
        return LeaseState(sent_s + duration_s, self.total_frozen_s(now_s), is_ending or self.is_ending)

    def verdict(self, now_s: float, *, is_running: bool) -> Verdict:
        """Decide about a step. `is_running` is False if it is frozen or has not started."""
        if self.is_revoked or (self.is_ending and not is_running):
            return Verdict.KILL
        return Verdict.RUN if now_s < self.until_s else Verdict.FREEZE


REVOKED = LeaseState(is_revoked=True)
