"""Records for scrontab(1): a user's crontab text and the job for each entry."""

from flurm.core.records.record import Record


class CronSchedule(Record, frozen=True):
    """The schedule of a crontab entry. In each mask, bit n stands for the value n; Sunday is 0."""

    minutes: int
    hours: int
    days: int
    months: int
    weekdays: int
    either_day: bool = False
    """Whether both day of month and weekday were specified, so that matching either is enough."""
    lines: tuple[int, int] = (0, 0)
    """The entry's first and last line in the crontab."""


class Crontab(Record, frozen=True):
    """One user's crontab."""

    text: str
    entries: dict[int, CronSchedule] = {}
    """Schedules by job ID."""
    user_name: str | None = None
    """The owner's name (`flurm.util.user_names`). None before machine version 8."""
