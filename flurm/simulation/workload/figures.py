"""How well a workload was served."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from statistics import fmean
from typing import NamedTuple

SHORT_S = 10
"""A job that is shorter counts as so long: else its slowdown would outweigh all others."""


class Served(NamedTuple):
    """A job that has run; all its time until the end that it did not run, it has waited."""

    user: str
    cpus: int
    submit_s: int
    run_s: int
    end_s: int

    @property
    def wait_s(self) -> int:
        """In the queue, or suspended."""
        return self.end_s - self.submit_s - self.run_s


def slowdown(jobs: list[Served]) -> float:
    """The mean bounded slowdown: the time from submission to end over the time run."""
    return fmean(max(1, (job.end_s - job.submit_s) / max(job.run_s, SHORT_S)) for job in jobs)


def work(jobs: list[Served]) -> int:
    """CPU seconds."""
    return sum(job.cpus * job.run_s for job in jobs)


def utilisation(jobs: list[Served], cpus: int) -> float:
    """From the first submission to the last end."""
    return work(jobs) / cpus / max(1, max(job.end_s for job in jobs) - min(job.submit_s for job in jobs))


def report(jobs: list[Served], cpus: int) -> Iterator[str]:
    """For people. Fairness is Jain's index of the users' slowdowns: 1 where all are served alike."""
    by_user = defaultdict(list)
    for job in jobs:
        by_user[job.user].append(job)
    waits, slowdowns = sorted(job.wait_s for job in jobs), [slowdown(each) for each in by_user.values()]
    median, most, longest = (_span(waits[(len(waits) - 1) * percent // 100]) for percent in (50, 95, 100))
    yield f"waiting      {_span(fmean(waits))} on average, median {median}, 95th percentile {most}, maximum {longest}"
    yield f"slowdown     {slowdown(jobs):.2f}"
    yield f"utilisation  {100 * utilisation(jobs, cpus):.1f} % of {cpus} CPUs"
    yield f"fairness     {fmean(slowdowns) ** 2 / fmean(each**2 for each in slowdowns):.2f}"
    yield f"\n{'USER':16}{'JOBS':>8}{'CPU TIME':>10}{'WAITING':>12}{'SLOWDOWN':>10}"
    for user, his in sorted(by_user.items(), key=lambda each: -work(each[1]))[:10]:
        part, waited = 100 * work(his) / max(1, work(jobs)), _span(fmean(job.wait_s for job in his))
        yield f"{user:16}{len(his):8}{part:8.1f} %{waited:>12}{slowdown(his):10.2f}"


def _span(seconds: float) -> str:
    whole = round(seconds)
    return f"{whole // 3600}:{whole // 60 % 60:02}:{whole % 60:02}"
