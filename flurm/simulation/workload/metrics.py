"""Scheduling quality metrics: wait time, slowdown, utilisation and fairness."""

from collections import Counter, defaultdict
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
    """The time of its submission, or the later one at which it became eligible."""
    run_s: int
    end_s: int
    gpus: int = 0
    id: int = 0
    """Its ID in the cluster's history."""

    @property
    def wait_s(self) -> int:
        """The time that the job spent pending, suspended or in runs that were preempted."""
        return self.end_s - self.submit_s - self.run_s


class ReplayResult(NamedTuple):
    """The outcome of a trace's jobs, on a cluster with `cpus` and `gpus` in service."""

    done: list[CompletedJob]
    other_outcomes: Counter[str]
    cpus: int
    gpus: int

    @property
    def waits_s(self) -> list[int]:
        """The waits of the completed jobs in ascending order."""
        return sorted(job.wait_s for job in self.done)

    @property
    def gpu_utilisation(self) -> float:
        """The fraction of GPU capacity used between the first submission and the last job's end."""
        return total_gpu_seconds(self.done) / max(1, self.gpus) / _span_s(self.done)

    def by_user(self) -> dict[str, list[CompletedJob]]:
        """Return the completed jobs of each user, beginning with the user with the most GPU time, then CPU time."""
        jobs = defaultdict(list)
        for job in self.done:
            jobs[job.user].append(job)
        return dict(sorted(jobs.items(), key=lambda item: (-total_gpu_seconds(item[1]), -total_cpu_seconds(item[1]))))


def mean_slowdown(jobs: list[CompletedJob]) -> float:
    """Return the mean bounded slowdown: the time from submission to end, divided by the run time."""
    return fmean(max(1, (job.end_s - job.submit_s) / max(job.run_s, SLOWDOWN_MIN_RUN_S)) for job in jobs)


def total_cpu_seconds(jobs: list[CompletedJob]) -> int:
    """Return the CPU seconds allocated to all the jobs."""
    return sum(job.cpus * job.run_s for job in jobs)


def total_gpu_seconds(jobs: list[CompletedJob]) -> int:
    """Return the GPU seconds allocated to all the jobs."""
    return sum(job.gpus * job.run_s for job in jobs)


def utilisation(jobs: list[CompletedJob], cpus: int) -> float:
    """Return the fraction of CPU capacity used between the first submission and the last job's end."""
    return total_cpu_seconds(jobs) / cpus / _span_s(jobs)


def _span_s(jobs: list[CompletedJob]) -> int:
    return max(1, max(job.end_s for job in jobs) - min(job.submit_s for job in jobs))


def percentile(values: list[int], percent: int) -> int:
    """Return a percentile of sorted values, by the nearest-rank method."""
    return values[(len(values) * percent - 1) // 100]


def format_report(result: ReplayResult) -> Iterator[str]:
    """Yield the lines of a report with overall metrics and the ten users with the most GPU or CPU time.

    Fairness is Jain's index of the users' slowdowns. It is 1 if all users have the same slowdown.
    """
    jobs, waits, by_user = result.done, result.waits_s, result.by_user()
    yield ", ".join((f"jobs         {len(jobs)} done", *(f"{n} {name}" for name, n in result.other_outcomes.items())))
    if not jobs:
        return
    slowdowns = [mean_slowdown(item) for item in by_user.values()]
    median, p95, longest = (format_duration(percentile(waits, percent)) for percent in (50, 95, 100))
    yield (
        f"waiting      {format_duration(fmean(waits))} on average, median {median}, 95th percentile {p95}, "
        f"maximum {longest}"
    )
    yield f"slowdown     {mean_slowdown(jobs):.2f}"
    of_gpus = f", {100 * result.gpu_utilisation:.1f} % of {result.gpus} GPUs" if result.gpus else ""
    yield f"utilisation  {100 * utilisation(jobs, result.cpus):.1f} % of {result.cpus} CPUs{of_gpus}"
    yield f"fairness     {fmean(slowdowns) ** 2 / fmean(item**2 for item in slowdowns):.2f}"
    totals = {"GPU TIME": total_gpu_seconds} if total_gpu_seconds(jobs) else {}
    totals["CPU TIME"] = total_cpu_seconds
    yield f"\n{'USER':16}{'JOBS':>8}{''.join(f'{name:>10}' for name in totals)}{'WAITING':>12}{'SLOWDOWN':>10}"
    for user, own in [*by_user.items()][:10]:
        shares = "".join(f"{100 * total(own) / max(1, total(jobs)):8.1f} %" for total in totals.values())
        mean_wait = format_duration(fmean(job.wait_s for job in own))
        yield f"{user:16}{len(own):8}{shares}{mean_wait:>12}{mean_slowdown(own):10.2f}"


def format_duration(seconds: float) -> str:
    """Format a duration as H:MM:SS, rounded to seconds. The hours may exceed 24."""
    total_s = round(seconds)
    return f"{total_s // 3600}:{total_s // 60 % 60:02}:{total_s % 60:02}"
