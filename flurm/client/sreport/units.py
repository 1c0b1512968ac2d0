"""sreport's display units: a time, a percentage of the cluster's total, or both."""

from collections.abc import Iterable
from typing import NamedTuple


class UsageAmount(NamedTuple):
    """A usage figure in sreport: TRES seconds, or a unitless count if `is_count` is set.

    `totals` holds the per-cluster totals that are the base for percentages.
    """

    seconds: int
    totals: dict[str, int]
    is_count: bool = False

    def plus(self, other: UsageAmount) -> UsageAmount:
        """Return the sum of two amounts, counting each cluster's total only once."""
        if self.is_count:
            return UsageAmount(sum((totals := self.totals | other.totals).values()), totals, is_count=True)
        return UsageAmount(self.seconds + other.seconds, self.totals | other.totals)


class DisplayUnit(NamedTuple):
    """A unit selected with `sreport -t`. A unit without a name shows only the percentage."""

    name: str | None
    seconds: int
    shows_percent: bool = False

    def title(self, resource: str) -> str:
        """Return the unit's heading, such as `CPU Hours/Percentage of Total`."""
        parts = [f"{resource} {self.name}".lstrip()] if self.name else []
        if self.shows_percent:
            parts.append("Percentage of Total")
        return "/".join(parts)

    def format(self, amount: UsageAmount) -> str:
        """Format an amount in this unit, such as `431(25.66%)`."""
        if amount.is_count:
            return str(amount.seconds)
        percent = f"{100 * amount.seconds / (sum(amount.totals.values()) or 1):.2f}%"
        if not self.name:
            return percent
        number = self._format_number(amount)
        return f"{number}({percent})" if self.shows_percent else number

    def column_width(self, amounts: Iterable[UsageAmount], min_width: int) -> int:
        """Return the column width needed for these amounts."""
        return max([min_width, *(len(self._format_number(amount)) for amount in amounts)]) + 9 * bool(
            self.name and self.shows_percent
        )

    def _format_number(self, amount: UsageAmount) -> str:
        """Format the amount's seconds as a rounded number of this unit, without a percentage."""
        return str(round(amount.seconds / self.seconds))


UNITS = {
    "Seconds": DisplayUnit("Seconds", 1), "Minutes": DisplayUnit("Minutes", 60), "Hours": DisplayUnit("Hours", 3600),
    "Percent": DisplayUnit(None, 1, shows_percent=True), "SecPer": DisplayUnit("Seconds", 1, shows_percent=True),
    "MinPer": DisplayUnit("Minutes", 60, shows_percent=True), "HourPer": DisplayUnit("Hours", 3600, shows_percent=True),
}  # fmt: skip
