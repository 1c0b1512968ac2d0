"""Records of running jobs that another controller has opened in an accounting daemon's history, before an import.

From 24.11 on the controller numbers a job's record, and slurmdbd finds it by that number alone: told of under ours,
such a job would stay RUNNING there for ever. One that waits needs nothing, as its start gives the record our number.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from flurm.accounting.chronicle.jobs import index_of
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.constants import JobState
from protocol.dbd_constants import JobCondFlag

__all__ = ["record_numbers"]


def record_numbers(ask: Callable[[int, Any], Any], cluster: str) -> dict[int, int]:
    """Their numbers by those that we would give them; `ask` gives the daemon's answer to a request."""
    states: list[str | None] = [str(int(each)) for each in (JobState.RUNNING, JobState.SUSPENDED)]
    flags = JobCondFlag.DUP | JobCondFlag.NO_STEP | JobCondFlag.NO_TRUNC
    found = ask(Dbd.DBD_GET_JOBS_COND, wire.DbJobCond(cluster_list=[cluster], state_list=states, flags=flags))
    numbers = ((index_of(job.jobid, job.submit), job.db_index) for job in found.items or ())
    return {own: theirs for own, theirs in numbers if own != theirs}
