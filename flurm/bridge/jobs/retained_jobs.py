"""The replies about purged jobs that the history still has (`job_retention`), for `flurm show` and `flurm retry`.

A retained job is shown and rebuilt by the same code, and with the same permissions, as one in the cluster state.
"""

import dataclasses
from collections.abc import Mapping

from immutables import Map

from flurm.bridge.authorization import may_see_job, without_others_command_lines
from flurm.bridge.context import Context
from flurm.bridge.handler_results import RetainedJobQuery, RpcResponse
from flurm.bridge.info.job_templates import JobEncoder
from flurm.bridge.info.listing import encode_header
from flurm.bridge.jobs.resubmission import describe_submission
from flurm.bridge.replies import rc_response
from flurm.core.effects import Rejected
from flurm.core.records.jobs import Job
from protocol.constants import MessageType, ShowFlag
from protocol.errno import Errno
from protocol.extensions import GetRetainedJob

_NO_SUCH_JOB = rc_response(Errno.ESLURM_INVALID_JOB_ID)


def handle_request(request: GetRetainedJob, context: Context) -> RpcResponse | RetainedJobQuery:
    """Handle a request for the records of a purged job."""
    return look_up(request.job_id, context, wants_submission=False)


def look_up(job_id: int, context: Context, *, wants_submission: bool) -> RpcResponse | RetainedJobQuery:
    """Return the query for a purged job, or the refusal if the cluster retains none."""
    is_retained = context.cluster.job_retention_s and context.cluster.accounting.backend == "controllers"
    return RetainedJobQuery(job_id, wants_submission) if is_retained and job_id else _NO_SUCH_JOB


def build_response(
    query: RetainedJobQuery, jobs: list[Job], texts: Mapping[str, bytes], context: Context
) -> RpcResponse | Rejected:
    """Answer a query, given the job records and the scripts and environments that the history has for it."""
    # An array is purged when its last task has ended, and expires as a whole.
    is_expired = all(job.end_s + context.cluster.job_retention_s <= context.now_s for job in jobs)
    if is_expired or not (jobs := [job for job in jobs if may_see_job(context, job)]):
        return _NO_SUCH_JOB
    if query.wants_submission:
        return describe_submission(jobs[0], dataclasses.replace(context, read_blob=texts.__getitem__))
    jobs = without_others_command_lines(context, [*map(_without_node_indexes, jobs)])
    cluster = context.cluster.with_(jobs=Map({job.id: job for job in jobs}))  # Components refer to each other.
    records = JobEncoder(context.version, int(ShowFlag.ALL)).encode(cluster, context.names.user, jobs)
    return MessageType.RESPONSE_JOB_INFO, b"".join([encode_header(len(records), context.now_s, 0), *records])


def _without_node_indexes(job: Job) -> Job:
    """Treat the job's nodes as deleted, which keeps their names. Their indexes may have changed since the purge."""
    if (allocation := job.allocation) is not None:
        allocation = allocation.with_(shares=(), deleted_shares=allocation.shares + allocation.deleted_shares)
    return job.with_(allocation=allocation, planned_nodes=0)
