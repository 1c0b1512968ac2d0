"""Scheduling quality metrics: wait time, slowdown, utilisation and fairness."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from statistics import fmean
from typing import NamedTuple

SLOWDOWN_MIN_RUN_S = 10
"""Shorter run times are rounded up to this, so that very short jobs do not dominate the mean slowdown."""


class CompletedJob(NamedTuple):
    """The size and timing of a job that ran to completion."""

    user: str
    cpus: int
    submit_s: int
    run_s: int
    end_s: int

    @property
    def wait_s(self) -> int:
        """The time that the job spent pending or suspended."""
        return self.end_s - self.submit_s - self.run_s


def mean_slowdown(jobs: list[CompletedJob]) -> float:
    """Return the mean bounded slowdown: the time from submission to end, divided by the run time."""
    return fmean(max(1, (job.end_s - job.submit_s) / max(job.run_s, SLOWDOWN_MIN_RUN_S)) for job in jobs)


def total_cpu_seconds(jobs: list[CompletedJob]) -> int:
    """Return the CPU seconds allocated to all the jobs."""
    return sum(job.cpus * job.run_s for job in jobs)


def utilisation(jobs: list[CompletedJob], cpus: int) -> float:
    """Return the fraction of CPU capacity used between the first submission and the last job's end."""
    return total_cpu_seconds(jobs) / cpus / max(1, max(job.end_s for job in jobs) - min(job.submit_s for job in jobs))


def format_report(jobs: list[CompletedJob], cpus: int) -> Iterator[str]:
    """Yield the lines of a report with overall metrics and the ten users with the most CPU time.

    Fairness is Jain's index of the users' slowdowns. It is 1 if all users have the same slowdown.
    """
    by_user = defaultdict(list)
    for job in jobs:
        by_user[job.user].append(job)
    waits, slowdowns = sorted(job.wait_s for job in jobs), [mean_slowdown(item) for item in by_user.values()]
    median, p95, longest = (_format_duration(waits[(len(waits) - 1) * percent // 100]) for percent in (50, 95, 100))
    yield (
        f"waiting      {_format_duration(fmean(waits))} on average, median {median}, 95th percentile {p95}, "
        f"maximum {longest}"
    )
    yield f"slowdown     {mean_slowdown(jobs):.2f}"
    yield f"utilisation  {100 * utilisation(jobs, cpus):.1f} % of {cpus} CPUs"
    yield f"fairness     {fmean(slowdowns) ** 2 / fmean(item**2 for item in slowdowns):.2f}"
    yield f"\n{'USER':16}{'JOBS':>8}{'CPU TIME':>10}{'WAITING':>12}{'SLOWDOWN':>10}"
    for user, user_jobs in sorted(by_user.items(), key=lambda item: -total_cpu_seconds(item[1]))[:10]:
        cpu_percent, mean_wait = (
            100 * total_cpu_seconds(user_jobs) / max(1, total_cpu_seconds(jobs)),
            _format_duration(fmean(job.wait_s for job in user_jobs)),
        )
        yield f"{user:16}{len(user_jobs):8}{cpu_percent:8.1f} %{mean_wait:>12}{mean_slowdown(user_jobs):10.2f}"


def _format_duration(seconds: float) -> str:
    """Format a duration as H:MM:SS, rounded to seconds. The hours may exceed 24."""
    total_s = round(seconds)
    return f"{total_s // 3600}:{total_s // 60 % 60:02}:{total_s % 60:02}"
