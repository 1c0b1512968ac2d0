"""Whether nodes that miss heartbeats are dead, or only cut off from the leader.

Before the leader marks a node down, its peers ping a sample of the silent nodes and a sample of the responsive ones.
If a peer reaches more nodes than the leader, that peer should lead. Otherwise the silent nodes are marked down.

Every new leader starts to count missed heartbeats from zero. So that a flapping network cannot keep dead nodes up for
ever, each controller has a budget of transfers that only a long period under one leader refills.
"""

from collections.abc import Collection, Mapping, Sequence

import msgspec

SAMPLE_SIZE = 32
MAX_TRANSFERS = 3


class ReachabilitySurvey(msgspec.Struct, frozen=True):
    """The nodes in service, divided by whether they answer the leader."""

    silent: tuple[str, ...]
    responsive: tuple[str, ...]

    @property
    def sample(self) -> tuple[str, ...]:
        """The sample of silent and responsive nodes that each other controller pings for the leader."""
        return (*_sample(self.silent), *_sample(self.responsive))

    def better_leader(self, reached: Mapping[str, Collection[str]], still_silent: Collection[str]) -> str | None:
        """Return the peer controller that reaches the most nodes, if it reaches more than the leader.

        `reached` has the sampled nodes that answered each peer, and `still_silent` the nodes that still do not answer
        the leader.
        """
        gains = {peer: self._gain(names, still_silent) for peer, names in sorted(reached.items())}
        if gains and max(gains.values()) > 0:
            return max(gains, key=gains.__getitem__)
        return None

    def _gain(self, reached: Collection[str], still_silent: Collection[str]) -> float:
        """Estimate how many more nodes a peer controller reaches than the leader does.

        `reached` has the sampled nodes that answered the peer, and `still_silent` the nodes that do not answer the
        leader.
        """
        won = [name in reached and name in still_silent for name in _sample(self.silent)]
        lost = [name not in reached and name not in still_silent for name in _sample(self.responsive)]
        return _extrapolate(won, len(self.silent)) - _extrapolate(lost, len(self.responsive))


class TransferBudget(msgspec.Struct):
    """How many more times this controller may give up leadership because of silent nodes."""

    remaining: int = MAX_TRANSFERS
    term: int = 0
    stable_since_s: float = 0.0

    def observe(self, term: int, now_s: float, refill_after_s: float) -> None:
        """Note the Raft term, and restore the allowed leadership transfers after a stable period.

        That requires no election and no attempted transfer for `refill_after_s`.
        """
        if term != self.term:
            self.term, self.stable_since_s = term, now_s
        elif now_s - self.stable_since_s >= refill_after_s:
            self.remaining = MAX_TRANSFERS

    def spend(self, now_s: float) -> bool:
        """Use up one allowed Raft leadership transfer, and return False if none was left."""
        if not self.remaining:
            return False
        self.remaining, self.stable_since_s = self.remaining - 1, now_s
        return True


def _sample(names: Sequence[str]) -> list[str]:
    """Return up to `SAMPLE_SIZE` evenly spaced names."""
    count = min(len(names), SAMPLE_SIZE)
    return [names[position * len(names) // count] for position in range(count)]


def _extrapolate(results: Sequence[bool], population: int) -> float:
    """Scale the fraction of true results in a sample to the whole population."""
    return sum(results) * population / len(results) if results else 0.0
