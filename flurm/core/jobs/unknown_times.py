"""Which times of a forecast are unknown, because they rest on a job without a time limit."""

from collections.abc import Collection, Iterable
from typing import NamedTuple

NOMINAL_LIMIT_S = 30 * 86400
"""The default `max_time_limit`, which every job without --time gets on a cluster from `flurm init`."""
START_TOLERANCE_S = 60
"""An expected start that moves by no more than this does not cause a record update."""


class OpenRun(NamedTuple):
    """A running or planned job without a time limit. `end_s` is the end that the scheduler assumes."""

    end_s: int
    nodes: Collection[str]


def is_start_unknown(start_s: int, nodes: Iterable[str], open_runs: Iterable[OpenRun]) -> bool:
    """Return whether a planned start follows one of the runs on its nodes, or directly, as under a quota."""
    names = set(nodes)
    return any(
        abs(run.end_s - start_s) <= START_TOLERANCE_S or (run.end_s < start_s and not names.isdisjoint(run.nodes))
        for run in open_runs
    )
