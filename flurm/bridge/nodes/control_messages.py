"""Requests to node daemons other than launches: terminate, signal, suspend, notify and reboot.

The controller sends a termination's credential directly, so it is signed only if it is a token.
"""

from signal import SIGTERM

from flurm.bridge.nodes.credentials import sluid_of
from flurm.bridge.nodes.shared_job_data import get_shared_job_data
from flurm.core.effects import ForwardStepCompletion, SignalJob
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Reason
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.slurm import step_ids
from flurm.slurm.sanitize import restore_text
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
from protocol.credential import make_job_credential
from protocol.hostlist import fold
from protocol.messages.launch import PAUSE_SIGNAL_FLAG, STOP_SIGNAL_FLAG
from protocol.versions import Version

_ALL_STEPS_22_05 = 40001
"""22.05 selects all steps of a job with the ID after the last possible one (MaxStepCount is 40000)."""


def build_termination(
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
    """Build the message that terminates a job on a node, or aborts it if the job is unknown.

    If `cluster` is given, the message includes the job's credential, from which slurmd builds the epilog's environment.
    `signer` is the controller's signer and `plugin` is the ID of that slurmd's SelectType.
    """
    step_id = wire.StepId(sluid=sluid_of(job, version), job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL)
    record = wire.KillJob(step_id=step_id, nodes=node.name, time=now_s, select_jobinfo=plugin)
    if job is None:
        return MessageType.REQUEST_ABORT_JOB, record
    record.job_uid = job.spec.user_id
    record.job_gid = job.spec.group_id
    record.het_job_id = job.het_components[0] if job.het_components else 0
    record.job_state = _wire_state(job)
    record.start_time = job.start_s
    record.work_dir = restore_text(job.script.work_dir)
    record.exit_code = job.exit_status
    record.derived_ec = job.derived_exit_status
    record.spank_job_env = [restore_text(entry) for entry in job.spec.spank_environment]
    if cluster is not None and job.allocation is not None:
        nodes, record.job_gres_prep, body = get_shared_job_data(job, cluster, now_s, version, NO_VAL)
        record.has_slurm_cred, record.slurm_cred = 1, make_job_credential(body, version, signer, now_s)
    else:
        nodes = fold(job.node_names)
    record.nodes = nodes or node.name
    if job.preempted_s and job.state in (JobState.PREEMPTED, JobState.PENDING):
        return MessageType.REQUEST_KILL_PREEMPTED, record
    expired = job.state is JobState.TIMEOUT and not job.exit_status
    return MessageType.REQUEST_KILL_TIMELIMIT if expired else MessageType.REQUEST_TERMINATE_JOB, record


def build_step_timeout(job: Job, step_id: int, node: Node, *, now_s: int, plugin: int) -> wire.KillJob:
    """Build the REQUEST_KILL_TIMELIMIT record for a step."""
    return wire.KillJob(
        step_id=step_ids.to_wire(job.id, step_id), job_uid=job.spec.user_id,
        job_gid=job.spec.group_id, nodes=node.name, time=now_s, start_time=job.start_s, select_jobinfo=plugin,
    )  # fmt: skip


def build_subtree_complete(job: Job, effect: ForwardStepCompletion, *, version: int) -> wire.StepComplete:
    """Build the REQUEST_STEP_COMPLETE that a slurmd expects from its child in a step's reverse tree.

    It covers the node ranks `effect.first` to `effect.last` and reports no usage or failure.
    """
    step_id = step_ids.to_wire(job.id, effect.step_id, sluid_of(job, version))
    return wire.StepComplete(step_id=step_id, range_first=effect.first, range_last=effect.last)


def build_signal(job: Job, effect: SignalJob, *, version: int, has_lab_defaults: bool = False) -> wire.SignalTasks:
    """Build the REQUEST_SIGNAL_TASKS record for the batch script, the whole job, all steps or one step."""
    step, flags = BATCH_STEP, KillFlag.STEPS_ONLY
    if effect.step_id is not None:
        step, flags = effect.step_id, KillFlag(0)
    elif effect.whole_job:
        flags = KillFlag.FULL_JOB
    elif effect.batch_only:
        flags = KillFlag.JOB_BATCH
    else:
        step = _ALL_STEPS_22_05 if version <= Version.V22_05 else NO_VAL
    wire_flags = int(flags) | (PAUSE_SIGNAL_FLAG if job.is_paused else 0)
    begins_grace_time = job.preempted_s and effect.signal in (SIGTERM, job.spec.warn_signal) and effect.step_id is None
    if begins_grace_time and (job.is_paused or has_lab_defaults):
        wire_flags |= STOP_SIGNAL_FLAG
    return wire.SignalTasks(step_id=step_ids.to_wire(job.id, step), flags=wire_flags, signal=effect.signal)


def build_suspend(job: Job) -> wire.SuspendStep:
    """Build the REQUEST_SUSPEND_INT record that suspends or resumes a job, according to its state."""
    step_id = wire.StepId(job_id=job.id, step_id=NO_VAL, step_het_comp=NO_VAL)
    op = SuspendOp.SUSPEND if job.state is JobState.SUSPENDED else SuspendOp.RESUME
    return wire.SuspendStep(job_core_spec=NO_VAL16, job_id=job.id, step_id=step_id, op=op)


def build_notify(job_id: int, text: str) -> wire.JobNotify:
    """Build the REQUEST_JOB_NOTIFY record that writes a line to the batch script's output."""
    return wire.JobNotify(wire.StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL), text)


def build_reboot(node: Node) -> wire.RebootRequest:
    """Build the REQUEST_REBOOT_NODES record for one node."""
    features = ",".join(node.job_boot.features) if node.job_boot else ""
    action = node.reboot.action if node.reboot and not node.job_boot else None
    return wire.RebootRequest(
        features=features or None, next_state=NO_VAL, node_list=node.name, reason=node.reason, power_action_name=action
    )


def _wire_state(job: Job) -> int:
    """Return the job state for a termination request, which determines the message in the job's output.

    A requeued job is reported as REQUEUE until its nodes are cleaned up, or as NODE_FAIL if it lost a node.
    """
    if job.state is JobState.PENDING and job.reason is Reason.NODE_DOWN:
        return int(JobState.NODE_FAIL) | JobStateFlag.COMPLETING
    state = int(job.state) | int(JobStateFlag.COMPLETING)
    return state | JobStateFlag.REQUEUE if job.state is JobState.PENDING else state
