"""Will-run tests (`sbatch --test-only`): when and where a job would start, were it submitted now, or why it
would be refused. Of a job that is there already, the answer also says why it waits (`flurm why`)."""

from __future__ import annotations

from flurm.bridge import rights, users
from flurm.bridge.calls import Answer
from flurm.bridge.context import Context
from flurm.bridge.jobs.submission import array_in, without_script
from flurm.bridge.shown.requested import requested_cpus
from flurm.bridge.shown.resources import node_list
from flurm.core.effects import Rejected
from flurm.core.jobs import acceptance, entitlement
from flurm.core.jobs.arrays import shown_id
from flurm.core.outcome import may_touch
from flurm.core.places import licenses
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job
from flurm.sched.admission import with_members
from flurm.sched.forecast import will_run
from flurm.sched.why import why
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType, PrivateData

__all__ = ["answer", "job_named", "why_for"]


def job_named(record: wire.JobDescription) -> int | None:
    """The job that a test is about, where it is no new one."""
    return next((each for each in (record.job_id, record.step_id.job_id) if each not in (0, NO_VAL)), None)


def answer(record: wire.JobDescription, context: Context) -> Answer | Rejected:
    """The answer to REQUEST_JOB_WILL_RUN. No job comes of it; the id that it names is the one that is next."""
    job_id = job_named(record)
    found = _forecast(record, context) if job_id is None else _outlook(job_id, context)
    return found if isinstance(found, Rejected) else (MessageType.RESPONSE_JOB_WILL_RUN, found)


def why_for(job: Job, context: Context) -> str:
    """Why a job waits, with no more than PrivateData lets whoever asks know."""
    verdict = context.verdicts.get(job.id)
    is_private = verdict is not None and (
        (verdict.reservation and rights.hides(context, PrivateData.RESERVATIONS))
        or (verdict.excess and verdict.excess.taken and rights.hides(context, PrivateData.USAGE))
        or (verdict.excess and job.spec.user_id != context.uid and rights.hides(context, PrivateData.USERS))
        or (verdict.blocks and rights.hides(context, PrivateData.JOBS))
    )
    if job.is_pending and (rights.hides(context, PrivateData.NODES) or rights.hides(context, PrivateData.PARTITIONS)):
        return f"Job {shown_id(job)} is pending: {job.reason_text or job.reason}."
    return why(context.cluster, job, {} if is_private else context.verdicts, context.now_s)


def _outlook(job_id: int, context: Context) -> wire.WillRunResponse | Rejected:
    cluster, job = context.cluster, context.cluster.jobs.get(job_id)
    if job is None or not rights.may_see_job(context, job):
        return Rejected(Refusal.INVALID_JOB_ID)
    if not may_touch(cluster, job, context.uid):
        return Rejected(Refusal.ACCESS_DENIED)
    return wire.WillRunResponse(
        job_id=job_id,
        step_id=wire.StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL),
        node_list=node_list(cluster, job.planned_nodes),
        part_name=job.partition,
        proc_cnt=requested_cpus(job),
        start_time=job.start_s,
        job_submit_user_msg=why_for(job, context),
    )


def _forecast(record: wire.JobDescription, context: Context) -> wire.WillRunResponse | Rejected:
    cluster = context.cluster
    command, array = without_script(record, context), array_in(record, context)
    if isinstance(command, Rejected):
        return command
    if isinstance(array, Rejected):
        return array
    if array is not None and not record.script:  # a later part of a heterogeneous job
        return Rejected(Refusal.INVALID_ARRAY)
    if (refusal := acceptance.check(cluster, command.with_(array=array))) is not None:
        return refusal
    spec = entitlement.completed(cluster, command.spec)
    if not licenses.are_valid(spec.licenses, licenses.configured(cluster)):  # taken under allow_zero_lic, to wait
        return Rejected(Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE)
    found = will_run(with_members(cluster, [spec.user_id], users.groups_of), spec, context.now_s)
    if isinstance(found, Refusal):
        return Rejected(found)
    job_id = cluster.next_job_id
    return wire.WillRunResponse(
        job_id=job_id,
        step_id=wire.StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL),
        node_list=node_list(cluster, found.nodes),
        part_name=found.partition,
        proc_cnt=found.cpus,
        start_time=found.start_s,
        preemptee_job_id=[each for each in found.victims if rights.may_see_job(context, cluster.jobs[each])] or None,
    )
