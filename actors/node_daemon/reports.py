"""The reports that a node owes its controller, as messages for the reporter."""

from __future__ import annotations

from actors.node_daemon import messages as m
from actors.node_daemon.usage import gathered
from flurm.node.spec import StepEnded, StepKey
from protocol.constants import BATCH_STEP, NO_VAL, JobStateFlag, KillFlag, MessageType, NodeStateFlag
from protocol.errno import Errno
from protocol.messages import ResponseUpdateJobMem, UpdateJobMem
from protocol.messages.common import StepId
from protocol.messages.job_control import KillStep, RequeueJob
from protocol.messages.launch import BatchComplete, EpilogComplete, PrologComplete
from protocol.messages.nodes import NodeUpdate
from protocol.messages.steps import JobAccounting, StepComplete
from protocol.nothing_left import ScriptEnd, mark_of_run

_SIGKILL = 9


def batch_complete(ended: m.Ended, node_name: str) -> m.Report:
    """REQUEST_COMPLETE_BATCH_SCRIPT for a step that ended."""
    event = ended.event
    usage = event.usage if isinstance(event, StepEnded) else None
    record = BatchComplete(
        jobacct=gathered(usage) if usage else JobAccounting(),
        job_id=event.key.job_id,
        job_rc=event.wait_status,
        slurm_rc=event.slurm_rc,
        step_id=StepId(job_id=event.key.job_id, step_id=BATCH_STEP, step_het_comp=NO_VAL),
        user_id=ScriptEnd(event.key.restart_count, ended.nothing_left).number,
        node_name=node_name,
    )
    name = f"end {event.key.restart_count} {event.key.step_id}"
    done = m.Acknowledged(event.key, ended.nothing_left)
    return m.Report(event.key.job_id, name, MessageType.REQUEST_COMPLETE_BATCH_SCRIPT, record, done)


def step_complete(ended: m.Ended, node_id: int) -> m.Report:
    """REQUEST_STEP_COMPLETE: a step of srun has ended on the node that has this place among the step's."""
    event = ended.event
    key = event.key
    record = StepComplete(
        step_id=StepId(job_id=key.job_id, step_id=key.step_id, step_het_comp=key.part),
        range_first=node_id,
        range_last=node_id,
        step_rc=event.wait_status,
        jobacct=gathered(event.usage, node_id) if isinstance(event, StepEnded) else JobAccounting(),
    )
    if record.jobacct.has_user_cpu_sec:
        record.jobacct.has_user_cpu_sec = mark_of_run(key.restart_count)
    name = f"end {key.restart_count} {key.step_id}"
    return m.Report(key.job_id, name, MessageType.REQUEST_STEP_COMPLETE, record, m.Acknowledged(key))


def cancel_step(key: StepKey) -> m.Report:
    """REQUEST_CANCEL_JOB_STEP: a task of the step wants all of it ended, on its other nodes too."""
    step = StepId(job_id=key.job_id, step_id=key.step_id, step_het_comp=NO_VAL)
    name = f"cancel {key.restart_count} {key.step_id}"
    return m.Report(key.job_id, name, MessageType.REQUEST_CANCEL_JOB_STEP, KillStep(step_id=step, signal=_SIGKILL))


def launch_failed(job_id: int, restart_count: int, *, holds: bool, done: object = None) -> m.Report:
    """REQUEST_JOB_REQUEUE for a job whose prolog failed, as slurmd sends it; REQUEST_KILL_JOB where it may not be
    put back in the queue. A real slurmctld calls a job held so "launch failed requeued held"."""
    flags = int(JobStateFlag.LAUNCH_FAILED | (JobStateFlag.REQUEUE_HOLD if holds else 0))
    requeue = RequeueJob(job_id=job_id, step_id=_whole_job(job_id), flags=flags)
    kill = KillStep(step_id=_whole_job(job_id), sjob_id=str(job_id), signal=_SIGKILL, flags=int(KillFlag.ARRAY_TASK))
    otherwise = m.Report(job_id, f"kill {restart_count}", MessageType.REQUEST_KILL_JOB, kill, done)
    return m.Report(
        job_id, f"requeue {restart_count}", MessageType.REQUEST_JOB_REQUEUE, requeue, done, otherwise=otherwise
    )


def kill_failed(job_id: int, node_name: str) -> m.Report:
    """REQUEST_UPDATE_NODE: processes of a job cannot be killed, so that this node shall get no further jobs."""
    return drain(job_id, node_name, "Kill task failed")


def drain(job_id: int, node_name: str, reason: str) -> m.Report:
    """REQUEST_UPDATE_NODE: further jobs would fare here as this one has."""
    record = NodeUpdate(node_names=node_name, node_state=int(NodeStateFlag.DRAIN), reason=reason)
    return m.Report(job_id, "drain", MessageType.REQUEST_UPDATE_NODE, record)


def epilog_complete(job_id: int, node_name: str, return_code: int = 0) -> m.Report:
    """MESSAGE_EPILOG_COMPLETE: nothing of the job is left on this node."""
    record = EpilogComplete(
        job_id=job_id, step_id=_whole_job(job_id), node_name=node_name, return_code=int(return_code)
    )
    return m.Report(job_id, "epilog", MessageType.MESSAGE_EPILOG_COMPLETE, record, m.EpilogDelivered(job_id))


def prolog_complete(job_id: int, node_name: str, return_code: int = 0) -> m.Report:
    """REQUEST_COMPLETE_PROLOG: the job may start here, or may not."""
    record = PrologComplete(job_id=job_id, step_id=_whole_job(job_id), node_name=node_name, prolog_rc=int(return_code))
    return m.Report(job_id, "prolog", MessageType.REQUEST_COMPLETE_PROLOG, record)


def memory_kept(asked: UpdateJobMem, node_name: str) -> m.Report:
    """RESPONSE_UPDATE_JOB_MEM: the job has here what it had."""
    record = ResponseUpdateJobMem(
        asked.step_id, node_name, asked.job_mem_per_node, return_code=Errno.ESLURM_NOT_SUPPORTED
    )
    return m.Report(asked.step_id.job_id, "memory", MessageType.RESPONSE_UPDATE_JOB_MEM, record)


def _whole_job(job_id: int) -> StepId:
    return StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL)
