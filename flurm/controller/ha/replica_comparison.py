"""Pure decisions: at which log indexes controllers compute digests, and what a set of digests means."""

import enum
from collections.abc import Mapping

import msgspec

from flurm.raft.records import Configuration

SAMPLE_PERIOD_S = 10
JOBS_PER_PERIOD = 20_000
"""The sample period doubles at this number of jobs, and again each time that the number doubles."""
MAX_CLOCK_SKEW_S = 600


class Sampler:
    """Selects the Raft entries after which controllers hash their state in order to compare it.

    Every controller selects the same entries, without any message between them. An entry is selected if its command is
    the first whose timestamp lies in a new period.
    """

    def __init__(self) -> None:
        """Start with no command seen, so that the first one is selected for a digest of the cluster state."""
        self._latest_s = 0

    def selects(self, timestamp_s: int, job_count: int) -> bool:
        """Return whether to hash the cluster state after the command with this timestamp.

        Call this for every command, in log order. A larger `job_count` makes digests rarer.
        """
        # Timestamps come from several clocks, so a small step back is normal. A large one is a corrected clock.
        if self._latest_s - MAX_CLOCK_SKEW_S < timestamp_s <= self._latest_s:
            return False
        period_s = SAMPLE_PERIOD_S << (job_count // JOBS_PER_PERIOD).bit_length()
        previous_s, self._latest_s = self._latest_s, timestamp_s
        return timestamp_s // period_s != previous_s // period_s


class Agreement(enum.Enum):
    """How the state of this controller relates to that of the others."""

    UNKNOWN = "unknown"
    """Too few controllers have reported a digest for the same index."""
    AGREES = "agrees"
    DIVERGED = "diverged"
    """A majority of the voters has another state."""
    DISPUTED = "disputed"
    """The states differ, and none of them has a majority."""


class Comparison(msgspec.Struct, frozen=True):
    """The result of comparing the digests of the controllers' cluster states at one Raft log index."""

    agreement: Agreement = Agreement.UNKNOWN
    index: int = 0
    others: tuple[str, ...] = ()
    """The majority if this controller has diverged; the controllers that differ if the state is disputed."""

    @property
    def problem(self) -> str | None:
        """A description of how the controllers' states differ, for operators, or None if nothing is wrong."""
        differs = f"this controller's state differs from that of {', '.join(self.others)} at log index {self.index}"
        match self.agreement:
            case Agreement.DIVERGED:
                return f"{differs}; it refuses clients until it has been repaired"
            case Agreement.DISPUTED:
                return f"{differs}, and no majority agrees on one state; it keeps serving"
        return None


def compare(member: str, digests: Mapping[str, Mapping[int, bytes]], members: Configuration) -> Comparison:
    """Compare the cluster state digests of the controller `member` with those of the others.

    `digests` holds the recent digests of each controller by log index. A controller that reports none, because it is
    unreachable or runs a release without digests, counts neither for nor against any state.
    """
    dispute = None
    for index, local_digest in sorted(digests[member].items(), reverse=True):
        reported = {name: by_index[index] for name, by_index in sorted(digests.items()) if index in by_index}
        if majority := _majority(reported, members):
            if reported[majority[0]] != local_digest:
                return Comparison(Agreement.DIVERGED, index, majority)
            return dispute or Comparison(Agreement.AGREES, index)
        if differing := tuple(name for name, digest in reported.items() if digest != local_digest):
            # A slower controller may have decided the question at an earlier index.
            dispute = dispute or Comparison(Agreement.DISPUTED, index, differing)
    return dispute or Comparison()


def _majority(reported: Mapping[str, bytes], members: Configuration) -> tuple[str, ...]:
    """Return the controllers that share a digest with a majority of the voters (of both sets, in a joint consensus)."""
    voter_sets = (members.voters, members.outgoing or members.voters)
    for digest in set(reported.values()):
        group = tuple(name for name in reported if reported[name] == digest)
        if all(2 * len(set(group) & set(voters)) > len(voters) for voters in voter_sets):
            return group
    return ()
