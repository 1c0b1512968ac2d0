"""What the statistics of sdiag and of sacctmgr write alike."""

from typing import NamedTuple

from flurm.client import texts

__all__ = ["Calls", "stamp"]


class Calls(NamedTuple):
    """Requests of one kind, or of one user."""

    number: int
    made: int
    total_us: int

    @property
    def mean_us(self) -> int:
        """What one has taken."""
        return self.total_us // (self.made or 1)

    def __str__(self) -> str:
        return f"count:{self.made:<6} ave_time:{self.mean_us:<6} total_time:{self.total_us}"


def stamp(when_s: int) -> str:
    """A moment in words and in seconds."""
    return f"{texts.clock(when_s)} ({when_s})"
