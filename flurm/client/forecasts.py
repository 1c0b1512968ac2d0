"""The unknown times among the scheduler's estimates in a job listing."""

from collections.abc import Iterable, Sequence

from flurm.client import jobs
from flurm.core.jobs.unknown_times import NOMINAL_LIMIT_S, OpenRun, is_start_unknown
from protocol.constants import INFINITE, NO_VAL, JobState
from protocol.hostlist import expand
from protocol.messages.job_info import JobInfo

_YEAR_MIN = 365 * 24 * 60
"""The time that the scheduler assumes for an unlimited job."""


def has_unknown_end(job: JobInfo) -> bool:
    """Return whether a job has no time limit, or the maximum that a job gets without --time."""
    return job.time_limit in (INFINITE, NO_VAL, NOMINAL_LIMIT_S // 60)


def list_open_runs(records: Sequence[JobInfo]) -> list[OpenRun]:
    """Return the running and planned jobs whose end is unknown."""
    return [
        OpenRun(job.start_time + 60 * min(job.time_limit, _YEAR_MIN), expand(job.nodes or job.sched_nodes))
        for job in records
        if job.start_time and jobs.base_state(job) <= JobState.RUNNING and has_unknown_end(job)
    ]


def has_unknown_start(job: JobInfo, open_runs: Iterable[OpenRun]) -> bool:
    """Return whether a pending job's estimated start rests on one of these runs."""
    is_estimated = jobs.is_pending(job) and job.start_time > job.eligible_time
    return is_estimated and is_start_unknown(job.start_time, expand(job.sched_nodes), open_runs)
