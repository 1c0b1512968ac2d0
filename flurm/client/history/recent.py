"""The query for a user's recent jobs, which `flurm history`, `flurm stats` and the history page share."""

from typing import Any

from flurm.client.accounting.connection import open_accounting
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError
from flurm.client.purged_jobs import to_job_info
from flurm.config.accounting import accounting_backend
from protocol.constants import DbdMessageType
from protocol.dbd_constants import JobCondFlag
from protocol.job_history import MAX_LAST, Fold, Selection
from protocol.messages import DbJobCond, JobInfo


def select_last(count: int, *, by_end: bool = False, only_failed: bool = False, array_id: int = 0) -> Selection:
    """Return the selection for a listing of `count` jobs, or of all if that is 0.

    It has one job more, which tells whether the listing leaves any out.
    """
    return Selection(count + 1 if 0 < count < MAX_LAST else 0, by_end, only_failed, array_id, Fold.TASKS)


def recent_jobs_filter(uid: int, since_s: int, selection: Selection) -> dict[str, Any]:
    """Return the fields of a `DbJobCond` for a user's jobs that had not ended by a time, including held ones."""
    details = JobCondFlag.DUP if selection.fold is Fold.DAYS else JobCondFlag.NO_STEP
    return {
        "flags": details | JobCondFlag.NO_TRUNC | JobCondFlag.NO_DEFAULT_USAGE,
        "userid_list": [str(uid)],
        "usage_start": since_s,
        "format_list": selection.to_format_list(),
    }


def search_jobs(
    controller: ControllerClient, uid: int, since_s: int, selection: Selection, **fields: Any
) -> list[JobInfo]:
    """Return a user's jobs from accounting, or none if a site has no accounting. Raises CommandError or RpcError."""
    try:
        with open_accounting("history", controller) as session:
            cond = DbJobCond(cluster_list=[session.cluster], **recent_jobs_filter(uid, since_s, selection), **fields)
            return [to_job_info(job, session) for job in session.fetch_items(DbdMessageType.DBD_GET_JOBS_COND, cond)]
    except CommandError:
        if accounting_backend(controller.config) == "controllers":  # An outage must not look like a missing job.
            raise
        return []
