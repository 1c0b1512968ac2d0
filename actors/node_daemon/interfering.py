"""Requests that interfere with what runs here: signals, its end, a pause, a line in its output."""

from __future__ import annotations

import msgspec
import structlog

from actors.node_daemon import messages as m
from actors.node_daemon import reports
from actors.node_daemon.environment import NodeSystem
from actors.node_daemon.exchange import CALL_TIMEOUT_S, Exchange, Response, code
from actors.node_daemon.launching import facts_of, proven
from actors.node_daemon.settings import Settings
from flurm.node.from_wire import bare_facts
from flurm.node.programs import JobFacts, epilog_environment
from flurm.node.spec import SignalTarget
from protocol.constants import BATCH_STEP, JOB_STATE_BASE, NO_VAL, JobState, KillFlag, MessageType, Signal
from protocol.errno import Errno
from protocol.messages import UpdateJobMem
from protocol.messages.job_control import JobNotify
from protocol.messages.launch import KillJob, SignalTasks, SuspendStep

__all__ = ["LONGEST_NOTICE", "keep_memory", "notify", "signal_tasks", "suspend", "terminate"]

RESUME = 1
LONGEST_NOTICE = 1 << 14
"""Characters of a message to a job; the rest is left out."""
REASONS: dict[int, str] = {
    MessageType.REQUEST_KILL_TIMELIMIT: "DUE TO TIME LIMIT",
    MessageType.REQUEST_KILL_PREEMPTED: "DUE TO PREEMPTION",
}
STATE_REASONS: dict[int, str] = {
    JobState.PENDING: "DUE TO JOB REQUEUE",
    JobState.TIMEOUT: "DUE TO TIME LIMIT",
    JobState.NODE_FAIL: "DUE TO NODE FAILURE, SEE SLURMCTLD LOG FOR DETAILS",
    JobState.PREEMPTED: "DUE TO PREEMPTION",
}
"""What a job's output says about its end, by the state that the controller has given it."""

log = structlog.get_logger(__name__)


def signal_tasks(exchange: Exchange, system: NodeSystem) -> Response:
    """Also REQUEST_TERMINATE_TASKS, which kills whatever its signal: `scancel -s KILL` of a step names none.

    A step that is gone has what that asks for: scancel may send it twice, and the first is carried out at once here.
    """
    record: SignalTasks = exchange.record
    terminates = exchange.frame.msg_type == MessageType.REQUEST_TERMINATE_TASKS
    signum = int(Signal.KILL) if terminates else record.signal
    request = m.Signal(record.step_id.job_id, signum, _signal_target(record), _signalled_step(record))
    reached = system.call(m.STEPS, request, CALL_TIMEOUT_S)
    return code(0 if reached or terminates else Errno.ESLURM_INVALID_JOB_ID)


def terminate(exchange: Exchange, system: NodeSystem) -> Response:
    """End a job here, or a step whose time is up."""
    record: KillJob = exchange.record
    msg_type = exchange.frame.msg_type
    settings = system.env.settings
    grace_s = settings.kill_wait_s
    reason = REASONS.get(msg_type) or STATE_REASONS.get(record.job_state & JOB_STATE_BASE, "")
    if msg_type == MessageType.REQUEST_ABORT_JOB:  # of a job that is not known it has no state, which reads as PENDING
        grace_s, reason = 0, reason if record.job_state else ""
    if msg_type in REASONS and record.step_id.step_id < BATCH_STEP:
        system.call(m.STEPS, m.EndStep(record.step_id.job_id, record.step_id.step_id, grace_s, reason), CALL_TIMEOUT_S)
        return code(0)
    request = _with_credential(m.Terminate(record.step_id.job_id, grace_s, reason, record.time), exchange, system)
    system.env.displays.close(request.job_id)
    fate = system.call(m.STEPS, request, CALL_TIMEOUT_S)
    if msg_type == MessageType.REQUEST_ABORT_JOB and system.env.controllers.is_slurmctld:
        return code(0)  # after any other answer it takes the node for one that does not respond
    return code(Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE if fate is m.Fate.GONE else 0)


def keep_memory(exchange: Exchange, system: NodeSystem) -> Response:
    """slurmctld 26.05 wants a running job to have less, and lets it begin no step until it is answered."""
    record: UpdateJobMem = exchange.record
    log.warning(
        "ignoring a request to change a running job's memory limit, which flurmd does not support",
        job=record.step_id.job_id,
    )
    if record.notify_ctld:
        system.cast(m.REPORTER, reports.memory_kept(record, system.env.settings.node_name))
    return code(0)


def suspend(exchange: Exchange, system: NodeSystem) -> Response:
    """Stop all processes of a job, or let them go on."""
    record: SuspendStep = exchange.record
    job_id = record.job_id or record.step_id.job_id
    reached = system.call(m.STEPS, m.Suspend(job_id, record.op == RESUME), CALL_TIMEOUT_S)
    return code(0 if reached else Errno.ESLURMD_JOB_NOTRUNNING)


def notify(exchange: Exchange, system: NodeSystem) -> Response:
    """Bytes that are no text would end the job: its step manager can not write them. Nor is it to be busy with a text
    for minutes, as it is root's and nothing ends the job meanwhile."""
    record: JobNotify = exchange.record
    text = (record.message or "")[:LONGEST_NOTICE].encode(errors="surrogateescape").decode(errors="replace")
    reached = system.call(m.STEPS, m.Notify(record.step_id.job_id, text), CALL_TIMEOUT_S)
    return code(0 if reached else Errno.ESLURM_INVALID_JOB_ID)


def _signalled_step(record: SignalTasks) -> int:
    """Which step a signal is for. One to all steps of srun has a number that means nothing; --full is for the batch
    script and its children, and the steps get one of their own."""
    if record.flags & (KillFlag.JOB_BATCH | KillFlag.FULL_JOB):
        return BATCH_STEP
    return NO_VAL if record.flags & KillFlag.STEPS_ONLY else record.step_id.step_id


def _signal_target(record: SignalTasks) -> SignalTarget | None:
    """Whom a signal to a job or a step is for. One to the job as such is for its steps of srun alone: seen with slurmd,
    neither the batch script nor its children get it."""
    if record.flags & KillFlag.JOB_BATCH:
        return SignalTarget.SCRIPT
    of_steps = record.flags & KillFlag.STEPS_ONLY or record.step_id.step_id == NO_VAL
    return None if of_steps and not record.flags & KillFlag.FULL_JOB else SignalTarget.ALL


def _with_credential(request: m.Terminate, exchange: Exchange, system: NodeSystem) -> m.Terminate:
    """Which run ends and what the epilog is told come with the order to end the job, in its credential. A job that is
    back in the queue has the count of its next run already; one that has lost this node may have no credential any
    more, and of an unknown job not even the user is said."""
    record: KillJob = exchange.record
    settings = system.env.settings
    if not record.has_slurm_cred:
        if not settings.programs.epilog:
            return request
        is_unknown = exchange.frame.msg_type == MessageType.REQUEST_ABORT_JOB
        owner = system.call(m.STEPS, m.OwnerOf(request.job_id), CALL_TIMEOUT_S) if is_unknown else None
        return _with_epilog(request, record, bare_facts(record, owner), settings)
    job_id = record.step_id.job_id
    credential = proven(record.slurm_cred, job_id, exchange, exchange.frame.version, system)
    if credential is None:
        return request
    is_requeued = record.job_state & JOB_STATE_BASE == JobState.PENDING
    request = msgspec.structs.replace(request, next_run=credential.job_restart_cnt + (not is_requeued))
    if not settings.programs.epilog:
        return request
    return _with_epilog(request, record, facts_of(credential, record, settings, exchange.frame.version), settings)


def _with_epilog(request: m.Terminate, record: KillJob, facts: JobFacts, settings: Settings) -> m.Terminate:
    environment = epilog_environment(
        facts, settings.node_name, settings.cluster_name, settings.programs.slurm_conf,
        exit_status=record.exit_code, derived_status=record.derived_ec,
    )  # fmt: skip
    return msgspec.structs.replace(
        request,
        epilog=environment,
        started_s=record.start_time,
        restart_count=facts.restart_count,
        uid=facts.uid,
    )
