"""Looks up the `db_index` of job records that this controller did not number.

From 24.11 on, the controller assigns the index and slurmdbd finds a record by that index alone. A job that another
controller started before an import would stay RUNNING forever if FLURM reported it under its own index. A pending job
needs no lookup, because its start gives the record FLURM's index. An older slurmdbd assigns indexes itself and finds
records by submit time, except for a record that a resize ends.

In each function, `call_dbd` sends a request to the accounting daemon and returns the response.
"""

from collections.abc import Callable, Iterable
from typing import Any

from flurm.accounting.events.jobs import is_running_or_suspended, make_db_index
from flurm.core.records.jobs import Job
from protocol import messages as wire
from protocol.constants import NO_VAL, JobState
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import DbJobFlag, JobCondFlag

_ALL_RECORDS = JobCondFlag.DUP | JobCondFlag.NO_STEP | JobCondFlag.NO_TRUNC


def fetch_db_index(call_dbd: Callable[[int, Any], Any], cluster: str, job_id: int, submit_s: int) -> int:
    """Return the accounting daemon's `db_index` for a job record, or 0 if it has no such record."""
    records = _fetch_job_records(call_dbd, cluster, [job_id])
    return next((job.db_index for job in records if (job.jobid, job.submit) == (job_id, submit_s)), 0)


def fetch_db_index_map(call_dbd: Callable[[int, Any], Any], cluster: str, jobs: Iterable[Job]) -> dict[int, int]:
    """Map FLURM's `db_index` to the daemon's for running and suspended jobs where the two differ.

    Earlier records of resized `jobs` are included, because a step ends in the record in which it began.
    """
    states: list[str | None] = [str(int(state)) for state in (JobState.RUNNING, JobState.SUSPENDED)]
    records = call_dbd(
        Dbd.DBD_GET_JOBS_COND, wire.DbJobCond(cluster_list=[cluster], state_list=states, flags=_ALL_RECORDS)
    )
    earlier = _fetch_job_records(call_dbd, cluster, [job.id for job in jobs if job.resized_s])
    indexes = ((make_db_index(job.jobid, job.submit), job.db_index) for job in (*earlier, *(records.items or ())))
    return {local: remote for local, remote in indexes if local != remote}


def find_unrecorded_jobs(call_dbd: Callable[[int, Any], Any], cluster: str, jobs: Iterable[Job]) -> list[int]:
    """Return the ids of the running `jobs` that the accounting daemon has not recorded as running.

    Given a step of an unknown job, slurmdbd creates a record that was never eligible and is not charged.
    """
    if not (running := {job.id for job in jobs if is_running_or_suspended(job)}):
        return []
    cond = wire.DbJobCond(cluster_list=[cluster], flags=_ALL_RECORDS, db_flags=DbJobFlag.NOTSET)
    cond.state_list = [str(int(state)) for state in (JobState.RUNNING, JobState.SUSPENDED)]
    records = call_dbd(Dbd.DBD_GET_JOBS_COND, cond).items or ()
    return sorted(running - {job.jobid for job in records if job.start and job.eligible})


def _fetch_job_records(call_dbd: Callable[[int, Any], Any], cluster: str, job_ids: list[int]) -> Iterable[wire.DbJob]:
    """Fetch all records of these jobs from the accounting daemon, with duplicates but without steps.

    `call_dbd` sends a request to the daemon and returns the response.
    """
    if not job_ids:
        return ()
    selected = [wire.SelectedStep(wire.StepId(0, job_id, NO_VAL, NO_VAL), NO_VAL, NO_VAL) for job_id in job_ids]
    cond = wire.DbJobCond(cluster_list=[cluster], step_list=selected, flags=_ALL_RECORDS, db_flags=DbJobFlag.NOTSET)
    return call_dbd(Dbd.DBD_GET_JOBS_COND, cond).items or ()
