"""Redirection of job requests to the federation sibling that must serve them. The client retries there."""

import re

from flurm.bridge.context import Context
from flurm.bridge.federation.info import cluster_record
from flurm.bridge.handler_results import RpcResponse
from flurm.core.federation.outbox import federation_of
from flurm.core.records.federation import FederationPhase, origin_of
from flurm.core.records.jobs import Job
from protocol import messages as wire
from protocol.constants import NO_VAL, JobStateFlag, MessageType
from protocol.schema import Record

_NUMBER = re.compile(r"\+?([0-9]{1,10})")


def reroute_request(msg_type: int, record: Record | None, context: Context) -> RpcResponse | None:
    """Return a response that redirects the client to a sibling, or None to serve the request here."""
    match record:
        case wire.JobDescription() if msg_type == MessageType.REQUEST_UPDATE_JOB:
            sibling = _cluster_for_update(
                _parse_job_id(record.job_id_str, record.step_id.job_id or record.job_id), context
            )
        case wire.RequeueJob() if not record.flags & JobStateFlag.LAUNCH_FAILED:
            sibling = _cluster_for_update(
                _parse_job_id(record.job_id_str, record.job_id or record.step_id.job_id), context
            )
        case wire.KillStep() if msg_type == MessageType.REQUEST_KILL_JOB or record.step_id.step_id == NO_VAL:
            sibling = _cluster_for_cancel(_parse_job_id(record.sjob_id, record.step_id.job_id), context)
        case wire.KillStep():
            sibling = _cluster_running_job(_parse_job_id(record.sjob_id, record.step_id.job_id), context)
        case wire.SuspendJob():
            sibling = _cluster_running_job(
                _parse_job_id(record.job_id_str, record.job_id or record.step_id.job_id), context
            )
        case wire.JobNotify():
            sibling = _cluster_running_job(record.step_id.job_id, context)
        case wire.AllocationInfoRequest() if (job_id := record.job_id or record.step_id.job_id) in context.cluster.jobs:
            sibling = _cluster_running_job(job_id, context)
        case _:
            return None
    federation = federation_of(context.cluster)
    if sibling not in federation.siblings or not (target := cluster_record(sibling, context)).control_port:
        return None
    return MessageType.RESPONSE_SLURM_REROUTE_MSG, wire.Reroute(1, target)


def _cluster_for_update(job_id: int, context: Context) -> int:
    """Return the ID of the federation cluster that must update a job, which is the job's origin.

    Returns 0 for a local job from before the current federation.
    """
    job = context.cluster.jobs.get(job_id)
    return origin_of(job_id) if job is None or job.federation is not None else 0


def _cluster_for_cancel(job_id: int, context: Context) -> int:
    """Return the ID of the cluster that must cancel a job: its origin, or 0 if it runs here.

    While the origin is unreachable, a sibling job is cancelled here and the origin is informed later.
    """
    job, status = context.cluster.jobs.get(job_id), context.sibling_status.get(origin_of(job_id))
    is_connected = status is not None and status.is_open
    return origin_of(job_id) if job is None or (is_connected and _is_pending_sibling_job(job)) else 0


def _cluster_running_job(job_id: int, context: Context) -> int:
    """Return the ID of the sibling that runs a job, the origin's for an unknown job, or otherwise 0."""
    job = context.cluster.jobs.get(job_id)
    if job is None:
        return origin_of(job_id)
    return job.federation.holder if job.federation is not None and job.federation.phase is FederationPhase.AWAY else 0


def _is_pending_sibling_job(job: Job) -> bool:
    """Return whether a federated job is on offer to the siblings and none has claimed it yet."""
    return job.federation is not None and job.federation.phase is FederationPhase.OFFERED


def _parse_job_id(text: str | None, number: int) -> int:
    """Return the job ID at the start of `text`, or `number` if there is no text. 0 means invalid."""
    match = _NUMBER.match(text or "")
    return int(match[1]) if match else 0 if text or number == NO_VAL else number
