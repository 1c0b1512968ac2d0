"""Model of a network that loses, delays, duplicates and reorders messages.

Each direction of a link can be cut separately. The model holds no messages and has no clock. It only chooses the delays
after which the copies of a message arrive.
"""

import random
from collections.abc import Iterable


class Network:
    """The simulated links between members. Messages get independent delays, so they can be reordered."""

    def __init__(self, rng: random.Random, delay_ms: tuple[float, float]) -> None:
        """Create a fault-free simulated network. `delay_ms` is the (minimum, maximum) message delay."""
        self._rng = rng
        self._delay_ms = delay_ms
        self.loss = 0.0
        self.duplication = 0.0
        self.extra_ms = 0.0
        self._cut_counts: dict[tuple[str, str], int] = {}

    def delivery_delays_ms(self, sender: str, to: str) -> tuple[float, ...]:
        """Return the delay of each delivery of a message: none if it is lost, two if it is duplicated."""
        if self._cut_counts.get((sender, to)) or (self.loss and self._rng.random() < self.loss):
            return ()
        if self.duplication and self._rng.random() < self.duplication:
            return self._random_delay_ms(), self._random_delay_ms()
        return (self._random_delay_ms(),)

    def _random_delay_ms(self) -> float:
        """Draw one message's delay from the normal range, plus a random part of any injected extra delay."""
        low, high = self._delay_ms
        delay_ms = low + (high - low) * self._rng.random()
        return delay_ms + self.extra_ms * self._rng.random() if self.extra_ms else delay_ms

    def cut(self, links: Iterable[tuple[str, str]]) -> None:
        """Block the given (sender, receiver) links until each is restored as often as it was cut."""
        for link in links:
            self._cut_counts[link] = self._cut_counts.get(link, 0) + 1

    def restore(self, links: Iterable[tuple[str, str]]) -> None:
        """Undo one `cut` of the given links."""
        for link in links:
            self._cut_counts[link] -= 1

    def heal(self) -> None:
        """Remove all network faults and use short delays from now on."""
        self._delay_ms = (0.2, 5.0)
        self.loss = self.duplication = self.extra_ms = 0.0
        self._cut_counts.clear()


def links_between(side: Iterable[str], others: Iterable[str]) -> list[tuple[str, str]]:
    """Return the links between the two sides of a partition, in both directions."""
    return [link for member in side for other in others for link in ((member, other), (other, member))]
