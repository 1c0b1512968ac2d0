"""The timeouts and size limits of a Raft server.

Members may use different values without affecting safety, except with leases. If one member sets ``clock_drift_bound``,
all need the same bound and the same minimum election timeout.
"""

import msgspec

MAX_CATCH_UP_FACTOR = 4
"""The most by which backoff multiplies the time that a new member has to answer and to catch up."""


class Timing(msgspec.Struct, frozen=True):
    """The timeouts of a Raft server. Each election timeout is drawn at random from the range ``election_ms``."""

    election_ms: tuple[int, int] = (150, 300)
    heartbeat_ms: int = 50
    catch_up_ms: int = 60_000
    """The time that a new voter has to catch up before the membership change is aborted."""
    answer_ms: int = 20_000
    """The time that a new voter has to send its first reply."""
    clock_drift_bound: float | None = None
    """The maximum relative clock drift: while the fastest clock advances 1 s, the slowest advances at least 1 s minus
    this value.

    None disables leases (``reads``).
    """
    min_probe_timeout_ms: int = 3_000
    """The time that running peers need to connect to a member that has just started."""
    max_election_ms: int = 6_000
    """The limit to which ``backoff`` extends the maximum election timeout. Clients wait for ten seconds."""

    @property
    def probe_timeout_ms(self) -> int:
        """How long a Raft member with new storage waits for every voter before it settles for a quorum.

        This is longer than any election.
        """
        return max(self.min_probe_timeout_ms, 4 * self.election_ms[1])

    @property
    def max_candidacy_ms(self) -> int:
        """The limit to which backoff extends an election. Votes must expire well within ``probe_timeout_ms``."""
        return self.probe_timeout_ms // 2

    @property
    def lease_ms(self) -> int:
        """The duration of the leader's lease from a confirmed heartbeat, by its own clock, or 0 without leases.

        One millisecond is subtracted because all times are truncated to whole milliseconds.
        """
        if self.clock_drift_bound is None:
            return 0
        return max(int(self.election_ms[0] * (1 - self.clock_drift_bound)) - 1, 0)


class Limits(msgspec.Struct, frozen=True):
    """The limits on a Raft server's pending requests, retained entries and in-flight data per member."""

    waiting_entries: int = 10_000
    waiting_bytes: int = 64 * 1024 * 1024
    command_bytes: int = 16 * 1024 * 1024
    waiting_reads: int = 10_000
    message_entries: int = 1_024
    message_bytes: int = 1024 * 1024
    window_messages: int = 16
    window_bytes: int = 8 * 1024 * 1024
    kept_entries: int = 5_000
    """The number of entries before a snapshot that stay in memory for members that are slightly behind."""
    learner_lag: int = 100
    """The most entries that a learner may lack to be promoted, or a voter to be preferred as successor."""
