"""Builders for the reports that flurmd sends to its controller through the reporter."""

from msgspec.structs import replace

from flurm.node.daemon import messages as m
from flurm.node.daemon.usage import to_jobacct
from flurm.node.step_events import DiskShortage, StepEnded
from flurm.slurm.launch.spec import StepKey
from flurm.slurm.sanitize import sanitize_text
from protocol.constants import BATCH_STEP, NO_VAL, JobStateFlag, KillFlag, MessageType, NodeStateFlag
from protocol.errno import Errno
from protocol.extensions import encode_request
from protocol.flurm_extensions import BatchCompletionInfo, encode_run_marker
from protocol.messages import ResponseUpdateJobMem, UpdateJobMem
from protocol.messages.common import StepId
from protocol.messages.job_control import KillStep, RequeueJob
from protocol.messages.launch import BatchComplete, EpilogComplete, PrologComplete
from protocol.messages.nodes import NodeUpdate
from protocol.messages.steps import JobAccounting, StepComplete
from protocol.run_messages import DiskFull, RunReport

_SIGKILL = 9


def batch_complete(result: m.StepResult, node_name: str) -> m.Report:
    """Build the REQUEST_COMPLETE_BATCH_SCRIPT report for a finished batch step."""
    event = result.event
    usage, cause = (event.usage, event.cause) if isinstance(event, StepEnded) else (None, None)
    record = BatchComplete(
        jobacct=to_jobacct(usage) if usage else JobAccounting(),
        job_id=event.key.job_id,
        job_rc=event.wait_status,
        slurm_rc=event.slurm_rc,
        step_id=StepId(job_id=event.key.job_id, step_id=BATCH_STEP, step_het_comp=NO_VAL),
        user_id=BatchCompletionInfo(event.key.restart_count, result.nothing_left, cause).wire_value,
        node_name=node_name,
    )
    name = f"end {event.key.restart_count} {event.key.step_id}"
    done = m.Acknowledged(event.key, result.nothing_left)
    return m.Report(
        event.key.job_id, name, MessageType.REQUEST_COMPLETE_BATCH_SCRIPT, record, done, ended_s=_ended_s(result)
    )


def step_complete(result: m.StepResult, node_id: int) -> m.Report:
    """Build the REQUEST_STEP_COMPLETE report for the step's node with index `node_id`."""
    event = result.event
    key = event.key
    record = StepComplete(
        step_id=StepId(job_id=key.job_id, step_id=key.step_id, step_het_comp=key.component),
        range_first=node_id,
        range_last=node_id,
        step_rc=event.wait_status,
        jobacct=to_jobacct(event.usage, node_id) if isinstance(event, StepEnded) else JobAccounting(),
    )
    if record.jobacct.has_user_cpu_sec:
        record.jobacct.has_user_cpu_sec = encode_run_marker(key.restart_count)
    name = f"end {key.restart_count} {key.step_id}"
    return m.Report(
        key.job_id, name, MessageType.REQUEST_STEP_COMPLETE, record, m.Acknowledged(key), ended_s=_ended_s(result)
    )


def _ended_s(result: m.StepResult) -> float:
    return result.event.usage.ended_s if isinstance(result.event, StepEnded) else 0.0


def run_report(message: RunReport) -> m.Report:
    """Build a report with one of FLURM's own messages about a run."""
    name = f"{type(message).__name__} {message.run}"
    record = encode_request(message)
    return m.Report(message.job_id, name, MessageType.REQUEST_FORWARD_DATA, record, accepts_any_reply=True)


def disk_full(key: StepKey, disk: DiskShortage, node_name: str) -> m.Report:
    """Build the report of a full disk. One that requeues the job must arrive before the report of its failure."""
    path = sanitize_text(disk.path)[:1024]
    report = run_report(DiskFull(key.job_id, key.restart_count, node_name, path, disk.free_bytes, disk.needed_bytes))
    return replace(report, accepts_any_reply=not disk.needed_bytes)


def cancel_step(key: StepKey) -> m.Report:
    """Build a REQUEST_CANCEL_JOB_STEP report, which kills the step on all of its nodes."""
    step = StepId(job_id=key.job_id, step_id=key.step_id, step_het_comp=NO_VAL)
    name = f"cancel {key.restart_count} {key.step_id}"
    return m.Report(key.job_id, name, MessageType.REQUEST_CANCEL_JOB_STEP, KillStep(step_id=step, signal=_SIGKILL))


def launch_failed(job_id: int, restart_count: int, *, holds: bool, done: object = None) -> m.Report:
    """Build a report that requeues a job after a failed prolog, as slurmd does, or else kills it.

    With `holds`, the job is also held, which slurmctld shows as "launch failed requeued held".
    """
    flags = int(JobStateFlag.LAUNCH_FAILED | (JobStateFlag.REQUEUE_HOLD if holds else 0))
    requeue = RequeueJob(job_id=job_id, step_id=_whole_job_step_id(job_id), flags=flags)
    kill = KillStep(
        step_id=_whole_job_step_id(job_id), sjob_id=str(job_id), signal=_SIGKILL, flags=int(KillFlag.ARRAY_TASK)
    )
    fallback = m.Report(job_id, f"kill {restart_count}", MessageType.REQUEST_KILL_JOB, kill, done)
    return m.Report(
        job_id, f"requeue {restart_count}", MessageType.REQUEST_JOB_REQUEUE, requeue, done, fallback=fallback
    )


def kill_failed(job_id: int, node_name: str) -> m.Report:
    """Build a report that drains this node because a job's processes cannot be killed."""
    return drain(job_id, node_name, "Kill task failed")


def drain(job_id: int, node_name: str, reason: str) -> m.Report:
    """Build a REQUEST_UPDATE_NODE report that drains this node."""
    record = NodeUpdate(node_names=node_name, node_state=int(NodeStateFlag.DRAIN), reason=reason)
    return m.Report(job_id, "drain", MessageType.REQUEST_UPDATE_NODE, record)


def epilog_complete(job_id: int, node_name: str, return_code: int = 0) -> m.Report:
    """Build the MESSAGE_EPILOG_COMPLETE report, which says that nothing of the job remains on this node."""
    record = EpilogComplete(
        job_id=job_id, step_id=_whole_job_step_id(job_id), node_name=node_name, return_code=int(return_code)
    )
    return m.Report(job_id, "epilog", MessageType.MESSAGE_EPILOG_COMPLETE, record, m.EpilogDelivered(job_id))


def prolog_complete(job_id: int, node_name: str, return_code: int = 0) -> m.Report:
    """Build the REQUEST_COMPLETE_PROLOG report with the prolog's result."""
    record = PrologComplete(
        job_id=job_id, step_id=_whole_job_step_id(job_id), node_name=node_name, prolog_rc=int(return_code)
    )
    return m.Report(job_id, "prolog", MessageType.REQUEST_COMPLETE_PROLOG, record)


def memory_update_declined(request: UpdateJobMem, node_name: str) -> m.Report:
    """Build a RESPONSE_UPDATE_JOB_MEM report saying that the job's memory limit is unchanged."""
    record = ResponseUpdateJobMem(
        request.step_id, node_name, request.job_mem_per_node, return_code=Errno.ESLURM_NOT_SUPPORTED
    )
    return m.Report(request.step_id.job_id, "memory", MessageType.RESPONSE_UPDATE_JOB_MEM, record)


def _whole_job_step_id(job_id: int) -> StepId:
    """Return the wire step ID that refers to a whole job, with NO_VAL as step and component."""
    return StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL)
