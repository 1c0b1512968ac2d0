"""Requests about a job that another cluster has to answer: the client is told which, and asks there by itself."""

from __future__ import annotations

import re

from flurm.bridge.calls import Answer
from flurm.bridge.context import Context
from flurm.bridge.federation.shown import cluster_record
from flurm.core.federation.post import federation_of
from flurm.core.records.jobs import Job
from flurm.core.records.ties import Phase, origin_of
from protocol import messages as wire
from protocol.constants import NO_VAL, JobStateFlag, MessageType
from protocol.schema import Record

__all__ = ["rerouted"]

_NUMBER = re.compile(r"\+?([0-9]{1,10})")


def rerouted(msg_type: int, record: Record | None, context: Context) -> Answer | None:
    """None where this cluster answers."""
    match record:
        case wire.JobDescription() if msg_type == MessageType.REQUEST_UPDATE_JOB:
            sibling = _who_decides(_job_id(record.job_id_str, record.step_id.job_id or record.job_id), context)
        case wire.RequeueJob() if not record.flags & JobStateFlag.LAUNCH_FAILED:
            sibling = _who_decides(_job_id(record.job_id_str, record.job_id or record.step_id.job_id), context)
        case wire.KillStep() if msg_type == MessageType.REQUEST_KILL_JOB or record.step_id.step_id == NO_VAL:
            sibling = _who_cancels(_job_id(record.sjob_id, record.step_id.job_id), context)
        case wire.KillStep():
            sibling = _who_runs(_job_id(record.sjob_id, record.step_id.job_id), context)
        case wire.SuspendJob():
            sibling = _who_runs(_job_id(record.job_id_str, record.job_id or record.step_id.job_id), context)
        case wire.JobNotify():
            sibling = _who_runs(record.step_id.job_id, context)
        case wire.AllocationInfoRequest() if (job_id := record.job_id or record.step_id.job_id) in context.cluster.jobs:
            sibling = _who_runs(job_id, context)
        case _:
            return None
    federation = federation_of(context.cluster)
    if sibling not in federation.siblings or not (there := cluster_record(sibling, context)).control_port:
        return None
    return MessageType.RESPONSE_SLURM_REROUTE_MSG, wire.Reroute(1, there)


def _who_decides(job_id: int, context: Context) -> int:
    """The origin; but a job from before the federation was what it is now has no other than this cluster."""
    job = context.cluster.jobs.get(job_id)
    return origin_of(job_id) if job is None or job.tie is not None else 0


def _who_cancels(job_id: int, context: Context) -> int:
    """The origin, unless the job runs here. While that is away, a copy is cancelled here, and the origin told later."""
    job, contact = context.cluster.jobs.get(job_id), context.contacts.get(origin_of(job_id))
    is_reached = contact is not None and contact.is_open
    return origin_of(job_id) if job is None or (is_reached and _is_waiting_copy(job)) else 0


def _who_runs(job_id: int, context: Context) -> int:
    job = context.cluster.jobs.get(job_id)
    if job is None:
        return origin_of(job_id)
    return job.tie.holder if job.tie is not None and job.tie.phase is Phase.AWAY else 0


def _is_waiting_copy(job: Job) -> bool:
    return job.tie is not None and job.tie.phase is Phase.OFFERED


def _job_id(text: str | None, number: int) -> int:
    named = _NUMBER.match(text or "")
    return int(named[1]) if named else 0 if text or number == NO_VAL else number
