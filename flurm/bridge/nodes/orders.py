"""What node daemons are told beside launches: to end, signal and pause what runs, to say something in a job, to reboot.

The credential in a termination travels from the controller itself, and is signed only where it is a token.
"""

from __future__ import annotations

from flurm.bridge import step_ids
from flurm.bridge.nodes.credentials import sluid_of
from flurm.bridge.nodes.for_all_nodes import for_all
from flurm.bridge.readable import as_given
from flurm.core.effects import SignalJob, TellParent
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Reason
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from protocol import messages as wire
from protocol.constants import (
    BATCH_STEP,
    NO_VAL,
    NO_VAL16,
    SELECT_CONS_TRES,
    JobStateFlag,
    KillFlag,
    MessageType,
    SuspendOp,
)
from protocol.credential import unsigned_or_token
from protocol.hostlist import fold
from protocol.versions import Version

__all__ = ["branch_ended", "notice", "pause", "reboot", "signal", "step_timeout", "termination"]

_ALL_STEPS_22_05 = 40001
"""22.05 names all steps of a job by the step after the last possible one (MaxStepCount is 40000)."""


def termination(
    job_id: int,
    job: Job | None,
    node: Node,
    *,
    version: int,
    now_s: int,
    cluster: Cluster | None = None,
    signer: object = None,
    plugin: int = SELECT_CONS_TRES,
) -> tuple[MessageType, wire.KillJob]:
    """The message that ends all of a job on a node; a job that the cluster does not know is aborted.

    With `cluster` it carries the job's credential, from which a real slurmd makes the epilog's environment;
    `signer` is the controller's, `plugin` the number of that slurmd's SelectType.
    """
    step_id = wire.StepId(sluid=sluid_of(job, version), job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL)
    record = wire.KillJob(step_id=step_id, nodes=node.name, time=now_s, select_jobinfo=plugin)
    if job is None:
        return MessageType.REQUEST_ABORT_JOB, record
    record.job_uid = job.spec.user_id
    record.job_gid = job.spec.group_id
    record.het_job_id = job.parts[0] if job.parts else 0
    record.job_state = _wire_state(job)
    record.start_time = job.start_s
    record.work_dir = as_given(job.script.work_dir)
    record.exit_code = job.exit_status
    record.derived_ec = job.derived_exit_status
    record.spank_job_env = [as_given(each) for each in job.spec.spank_environment]
    if cluster is not None and job.allocation is not None:
        nodes, record.job_gres_prep, body = for_all(job, cluster, now_s, version, NO_VAL)
        record.has_slurm_cred, record.slurm_cred = 1, unsigned_or_token(body, version, signer, now_s)
    else:
        nodes = fold(job.node_names)
    record.nodes = nodes or node.name
    if job.preempted_s and job.state in (JobState.PREEMPTED, JobState.PENDING):
        return MessageType.REQUEST_KILL_PREEMPTED, record
    expired = job.state is JobState.TIMEOUT and not job.exit_status
    return MessageType.REQUEST_KILL_TIMELIMIT if expired else MessageType.REQUEST_TERMINATE_JOB, record


def step_timeout(job: Job, step_id: int, node: Node, *, now_s: int, plugin: int) -> wire.KillJob:
    """The record of REQUEST_KILL_TIMELIMIT for a step."""
    return wire.KillJob(
        step_id=step_ids.to_wire(job.id, step_id), job_uid=job.spec.user_id,
        job_gid=job.spec.group_id, nodes=node.name, time=now_s, start_time=job.start_s, select_jobinfo=plugin,
    )  # fmt: skip


def branch_ended(job: Job, effect: TellParent, *, version: int) -> wire.StepComplete:
    """The record of REQUEST_STEP_COMPLETE, as a slurmd has it from one below: nothing was used, nothing has failed."""
    step_id = step_ids.to_wire(job.id, effect.step_id, sluid_of(job, version))
    return wire.StepComplete(step_id=step_id, range_first=effect.first, range_last=effect.last)


def signal(job: Job, effect: SignalJob, *, version: int) -> wire.SignalTasks:
    """The record of REQUEST_SIGNAL_TASKS: to the batch script, to that and all steps, to all steps, or to one."""
    step, flags = BATCH_STEP, KillFlag.STEPS_ONLY
    if effect.step_id is not None:
        step, flags = effect.step_id, KillFlag(0)
    elif effect.whole_job:
        flags = KillFlag.FULL_JOB
    elif effect.batch_only:
        flags = KillFlag.JOB_BATCH
    else:
        step = _ALL_STEPS_22_05 if version <= Version.V22_05 else NO_VAL
    return wire.SignalTasks(step_id=step_ids.to_wire(job.id, step), flags=int(flags), signal=effect.signal)


def pause(job: Job) -> wire.SuspendStep:
    """The record of REQUEST_SUSPEND_INT: stop, or go on."""
    step_id = wire.StepId(job_id=job.id, step_id=NO_VAL, step_het_comp=NO_VAL)
    op = SuspendOp.SUSPEND if job.state is JobState.SUSPENDED else SuspendOp.RESUME
    return wire.SuspendStep(job_core_spec=NO_VAL16, job_id=job.id, step_id=step_id, op=op)


def notice(job_id: int, text: str) -> wire.JobNotify:
    """The record of REQUEST_JOB_NOTIFY: a line for the output of the job's script."""
    return wire.JobNotify(wire.StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL), text)


def reboot(node: Node) -> wire.RebootRequest:
    """The record of REQUEST_REBOOT_NODES to a node."""
    return wire.RebootRequest(next_state=NO_VAL, node_list=node.name, reason=node.reason)


def _wire_state(job: Job) -> int:
    """State with flags; a job that is put back in the queue is still seen as requeued until its nodes are clean, or as
    failed where it has lost one of them: that is what its output is to say."""
    if job.state is JobState.PENDING and job.reason is Reason.NODE_DOWN:
        return int(JobState.NODE_FAIL) | JobStateFlag.COMPLETING
    state = int(job.state) | JobStateFlag.COMPLETING
    return state | JobStateFlag.REQUEUE if job.state is JobState.PENDING else state
