"""Numbers of jobs' records that this controller has not given, and has to ask the accounting daemon for.

From 24.11 on the controller numbers a job's record, and slurmdbd finds it by that number alone: told of under ours,
a job that another controller has started before an import would stay RUNNING there for ever. One that waits needs
nothing, as its start gives the record our number. An older slurmdbd numbers the records itself and finds them by the
time of submission, all but the one that a resize ends.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from flurm.accounting.chronicle.jobs import index_of, runs
from flurm.core.records.jobs import Job
from protocol import messages as wire
from protocol.constants import NO_VAL, JobState
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import DbJobFlag, JobCondFlag

__all__ = ["record_number", "record_numbers", "unknown_runs"]

_EACH = JobCondFlag.DUP | JobCondFlag.NO_STEP | JobCondFlag.NO_TRUNC


def record_number(ask: Callable[[int, Any], Any], cluster: str, job_id: int, submit_s: int) -> int:
    """That of one record; 0 where the daemon has none such."""
    found = _records_of(ask, cluster, [job_id])
    return next((job.db_index for job in found if (job.jobid, job.submit) == (job_id, submit_s)), 0)


def record_numbers(ask: Callable[[int, Any], Any], cluster: str, jobs: Iterable[Job]) -> dict[int, int]:
    """Their numbers by those that we would give them; `ask` gives the daemon's answer to a request. Of those `jobs`
    that have shrunk the earlier records count too: steps end in the one in which they began."""
    states: list[str | None] = [str(int(each)) for each in (JobState.RUNNING, JobState.SUSPENDED)]
    found = ask(Dbd.DBD_GET_JOBS_COND, wire.DbJobCond(cluster_list=[cluster], state_list=states, flags=_EACH))
    earlier = _records_of(ask, cluster, [job.id for job in jobs if job.resized_s])
    numbers = ((index_of(job.jobid, job.submit), job.db_index) for job in (*earlier, *(found.items or ())))
    return {own: theirs for own, theirs in numbers if own != theirs}


def unknown_runs(ask: Callable[[int, Any], Any], cluster: str, jobs: Iterable[Job]) -> list[int]:
    """The ids of those of these jobs that run, and that the daemon does not have as begun and going on. Told of a
    step of an unknown job, slurmdbd makes a record that was never eligible, and that nobody is charged for."""
    if not (running := {job.id for job in jobs if runs(job)}):
        return []
    unended = wire.DbJobCond(cluster_list=[cluster], flags=_EACH, db_flags=DbJobFlag.NOTSET)
    unended.state_list = [str(int(each)) for each in (JobState.RUNNING, JobState.SUSPENDED)]
    found = ask(Dbd.DBD_GET_JOBS_COND, unended).items or ()
    return sorted(running - {job.jobid for job in found if job.start and job.eligible})


def _records_of(ask: Callable[[int, Any], Any], cluster: str, job_ids: list[int]) -> Iterable[wire.DbJob]:
    if not job_ids:
        return ()
    which = [wire.SelectedStep(wire.StepId(0, job_id, NO_VAL, NO_VAL), NO_VAL, NO_VAL) for job_id in job_ids]
    cond = wire.DbJobCond(cluster_list=[cluster], step_list=which, flags=_EACH, db_flags=DbJobFlag.NOTSET)
    return ask(Dbd.DBD_GET_JOBS_COND, cond).items or ()
