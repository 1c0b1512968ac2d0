"""Formatting of RPC statistics, shared by sdiag and sacctmgr."""

from typing import NamedTuple

from flurm.client import formatting


class RpcStats(NamedTuple):
    """The RPC count and total time for one message type or uid, identified by `key`."""

    key: int
    calls: int
    total_us: int

    @property
    def mean_us(self) -> int:
        """The mean time per RPC in microseconds."""
        return self.total_us // (self.calls or 1)

    def __str__(self) -> str:
        """Format the `count`, `ave_time` and `total_time` fields, with times in microseconds."""
        return f"count:{self.calls:<6} ave_time:{self.mean_us:<6} total_time:{self.total_us}"


def format_time_with_epoch(time_s: int) -> str:
    """Format a time as a date followed by its Unix timestamp in parentheses."""
    return f"{formatting.format_ctime(time_s)} ({time_s})"
