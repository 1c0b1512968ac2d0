"""A stepd's enforcement of its job's time limit.

The controller normally ends a job first. If the step is still running `GRACE_S` later, the limit may have been extended
without the node's knowledge, so the stepd has flurmd ask the controller. It ends the step only if the controller
confirms the limit or repeatedly cannot be reached. Times are on the `RunClock`.
"""

import math

GRACE_S = 10.0
RETRY_DELAY_S = 5.0
MAX_UNANSWERED = 3
"""Enough queries to outlast a leader election."""


class TimeLimit:
    """Decides when to ask the controller about a time limit, and when the limit has expired."""

    def __init__(self) -> None:
        """Start without a limit."""
        self.due_s = math.inf
        """The time of the next query."""
        self.is_expired = False
        self.unanswered = 0
        self._last_query = 0
        self._open_query: int | None = None

    def set(self, left_s: float | None, now_s: float) -> None:
        """Replace the limit, which makes any open query obsolete. None removes it."""
        self.due_s = math.inf if left_s is None else now_s + left_s + GRACE_S
        self.is_expired, self.unanswered, self._open_query = False, 0, None

    def start_query(self) -> int:
        """Return the number of a new query. Nothing else is due until its result arrives."""
        self._open_query = self._last_query = self._last_query + 1
        self.due_s = math.inf
        return self._last_query

    def on_answer(self, query: int, left_s: float | None, now_s: float) -> None:
        """Apply the controller's answer to a query."""
        if query == self._open_query:
            self.set(left_s, now_s)
            self.is_expired = left_s == 0

    def on_unreachable(self, query: int, now_s: float) -> None:
        """Count a query that reached no controller."""
        if query == self._open_query:
            self.due_s, self._open_query = now_s + RETRY_DELAY_S, None
            self.unanswered += 1
            self.is_expired = self.unanswered >= MAX_UNANSWERED
