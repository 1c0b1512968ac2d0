"""Usage as sreport writes it: as a time, as a part of what the cluster has had, or as both."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

__all__ = ["UNITS", "Amount"]


class Amount(NamedTuple):
    """Seconds of a TRES, and by cluster those of which they are a part; or a count of things, which has no unit."""

    seconds: int
    wholes: dict[str, int]
    is_count: bool = False

    def plus(self, other: Amount) -> Amount:
        """Both; a cluster counts once."""
        if self.is_count:
            return Amount(sum((wholes := self.wholes | other.wholes).values()), wholes, is_count=True)
        return Amount(self.seconds + other.seconds, self.wholes | other.wholes)


class Unit(NamedTuple):
    """One of `-t`; without a name there is the part alone."""

    name: str | None
    seconds: int
    has_part: bool = False

    def title(self, of_what: str) -> str:
        """`CPU Hours/Percentage of Total`."""
        return "/".join([f"{of_what} {self.name}".lstrip()] * bool(self.name) + ["Percentage of Total"] * self.has_part)

    def text(self, amount: Amount) -> str:
        """`431(25.66%)`."""
        if amount.is_count:
            return str(amount.seconds)
        part = f"{100 * amount.seconds / (sum(amount.wholes.values()) or 1):.2f}%"
        return self._count(amount) + f"({part})" * self.has_part if self.name else part

    def width(self, amounts: Iterable[Amount], least: int) -> int:
        """Of a column with these."""
        return max([least, *(len(self._count(each)) for each in amounts)]) + 9 * bool(self.name and self.has_part)

    def _count(self, amount: Amount) -> str:
        return str(round(amount.seconds / self.seconds))


UNITS = {
    "Seconds": Unit("Seconds", 1), "Minutes": Unit("Minutes", 60), "Hours": Unit("Hours", 3600),
    "Percent": Unit(None, 1, has_part=True), "SecPer": Unit("Seconds", 1, has_part=True),
    "MinPer": Unit("Minutes", 60, has_part=True), "HourPer": Unit("Hours", 3600, has_part=True),
}  # fmt: skip
