"""What a crontab is (scrontab(1)): a user's text, and a job for each of its entries."""

from flurm.core.records.record import Record


class Recurrence(Record, frozen=True):
    """When an entry is due: bit n stands for the number n, Sunday is 0."""

    minutes: int
    hours: int
    days: int
    months: int
    weekdays: int
    either_day: bool = False
    """Both kinds of day were named, and one is enough."""
    lines: tuple[int, int] = (0, 0)
    """Its first and its last in the text."""


class Crontab(Record, frozen=True):
    """One user's."""

    text: str
    entries: dict[int, Recurrence] = {}
    """By job id."""
