"""Handlers for the RPCs that signal, terminate, suspend or notify a job on this node."""

import msgspec
import structlog

from flurm.node.daemon import messages as m
from flurm.node.daemon import reports
from flurm.node.daemon.batch_launch import job_info_for_request, verify_job_credential
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S, Response, RpcExchange, rc_response
from flurm.node.daemon.settings import FlurmdSettings
from flurm.node.launch.from_wire import job_info_from_kill_request
from flurm.node.prolog_epilog import PrologJobInfo, epilog_environment
from flurm.slurm.launch.spec import SignalTarget
from protocol.constants import BATCH_STEP, JOB_STATE_BASE, NO_VAL, JobState, KillFlag, MessageType, Signal
from protocol.errno import Errno
from protocol.messages import UpdateJobMem
from protocol.messages.job_control import JobNotify
from protocol.messages.launch import PAUSE_SIGNAL_FLAG, STOP_SIGNAL_FLAG, KillJob, SignalTasks, SuspendStep

RESUME = 1
MAX_NOTICE_LENGTH = 1 << 14
"""Longer messages to a job are truncated to this many characters."""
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
"""The reason in a job's cancellation notice, by the state that the controller gave the job."""

log = structlog.get_logger(__name__)


def signal_tasks(exchange: RpcExchange, system: NodeSystem) -> Response:
    """Handle REQUEST_SIGNAL_TASKS and REQUEST_TERMINATE_TASKS.

    The latter always sends SIGKILL, since `scancel -s KILL` of a step names no signal. It also succeeds for a step that
    is gone, because scancel may send it twice and the first takes effect immediately.
    """
    record: SignalTasks = exchange.record
    terminates = exchange.frame.msg_type == MessageType.REQUEST_TERMINATE_TASKS
    signum = int(Signal.KILL) if terminates else record.signal
    is_pause, is_stop = bool(record.flags & PAUSE_SIGNAL_FLAG), bool(record.flags & STOP_SIGNAL_FLAG)
    target, step_id = _signal_target(record), _signalled_step(record)
    request = m.Signal(record.step_id.job_id, signum, target, step_id, is_pause, is_stop)
    reached = system.call(m.STEPS, request, CALL_TIMEOUT_S)
    return rc_response(0 if reached or terminates else Errno.ESLURM_INVALID_JOB_ID)


def terminate(exchange: RpcExchange, system: NodeSystem) -> Response:
    """Terminate a job on this node, or a single step that timed out or was preempted."""
    record: KillJob = exchange.record
    msg_type = exchange.frame.msg_type
    settings = system.env.settings
    grace_s = settings.kill_wait_s
    reason = REASONS.get(msg_type) or STATE_REASONS.get(record.job_state & JOB_STATE_BASE, "")
    if msg_type == MessageType.REQUEST_ABORT_JOB:  # An unknown job has state 0, which would read as PENDING.
        grace_s, reason = 0, reason if record.job_state else ""
    if msg_type in REASONS and record.step_id.step_id < BATCH_STEP:
        system.call(
            m.STEPS, m.TerminateStep(record.step_id.job_id, record.step_id.step_id, grace_s, reason), CALL_TIMEOUT_S
        )
        return rc_response(0)
    request = _with_credential(m.Terminate(record.step_id.job_id, grace_s, reason, record.time), exchange, system)
    system.env.displays.close(request.job_id)
    result = system.call(m.STEPS, request, CALL_TIMEOUT_S)
    if msg_type == MessageType.REQUEST_ABORT_JOB and system.env.controllers.is_slurmctld:
        return rc_response(0)  # slurmctld treats any other reply as an unresponsive node.
    return rc_response(Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE if result is m.TerminateResult.GONE else 0)


def decline_memory_update(exchange: RpcExchange, system: NodeSystem) -> Response:
    """Answer REQUEST_UPDATE_JOB_MEM without changing the job's memory limit.

    slurmctld 26.05 lets the job start no step until it has an answer.
    """
    record: UpdateJobMem = exchange.record
    log.warning(
        "ignoring a request to change a running job's memory limit, which flurmd does not support",
        job=record.step_id.job_id,
    )
    if record.notify_ctld:
        system.cast(m.REPORTER, reports.memory_update_declined(record, system.env.settings.node_name))
    return rc_response(0)


def suspend(exchange: RpcExchange, system: NodeSystem) -> Response:
    """Suspend or resume all processes of a job."""
    record: SuspendStep = exchange.record
    job_id = record.job_id or record.step_id.job_id
    reached = system.call(m.STEPS, m.Suspend(job_id, record.op == RESUME), CALL_TIMEOUT_S)
    return rc_response(0 if reached else Errno.ESLURMD_JOB_NOTRUNNING)


def notify(exchange: RpcExchange, system: NodeSystem) -> Response:
    """Write a `scontrol notify` message to a job's output."""
    record: JobNotify = exchange.record
    # Invalid text would crash the stepd and end the job. A very long text would keep the root-owned stepd too busy to
    # terminate the job.
    text = (record.message or "")[:MAX_NOTICE_LENGTH].encode(errors="surrogateescape").decode(errors="replace")
    reached = system.call(m.STEPS, m.Notify(record.step_id.job_id, text), CALL_TIMEOUT_S)
    return rc_response(0 if reached else Errno.ESLURM_INVALID_JOB_ID)


def _signalled_step(record: SignalTasks) -> int:
    """Return the ID of the step that a signal is for, or NO_VAL for all srun steps.

    The step ID in a signal to all steps is meaningless. --full addresses the batch script and its children; the other
    steps get a separate request.
    """
    if record.flags & (KillFlag.JOB_BATCH | KillFlag.FULL_JOB):
        return BATCH_STEP
    return NO_VAL if record.flags & KillFlag.STEPS_ONLY else record.step_id.step_id


def _signal_target(record: SignalTasks) -> SignalTarget | None:
    """Return which processes receive a signal, or None for the job's srun steps only.

    As in slurmd, a plain signal to a job reaches neither the batch script nor its children.
    """
    if record.flags & KillFlag.JOB_BATCH:
        return SignalTarget.SCRIPT
    steps_only = record.flags & KillFlag.STEPS_ONLY or record.step_id.step_id == NO_VAL
    return None if steps_only and not record.flags & KillFlag.FULL_JOB else SignalTarget.ALL


def _with_credential(request: m.Terminate, exchange: RpcExchange, system: NodeSystem) -> m.Terminate:
    """Complete a job termination request with data from the RPC's job credential.

    This adds the first restart count that may still launch and, if an Epilog is configured, its environment.
    """
    record: KillJob = exchange.record
    settings = system.env.settings
    # A job that lost this node may have no credential, and the request for an unknown job lacks even the user.
    if not record.has_slurm_cred:
        if not settings.programs.epilog:
            return request
        # On a joined cluster, the request's uid need not be this host's.
        is_unknown = exchange.frame.msg_type == MessageType.REQUEST_ABORT_JOB or system.env.authority.host is not None
        owner = system.call(m.STEPS, m.GetJobOwner(request.job_id), CALL_TIMEOUT_S) if is_unknown else None
        return _with_epilog(request, record, job_info_from_kill_request(record, owner), settings)
    job_id = record.step_id.job_id
    credential = verify_job_credential(record.slurm_cred, job_id, exchange, exchange.frame.version, system)
    if credential is None:
        return request
    # A requeued job already has the restart count of its next run.
    is_requeued = record.job_state & JOB_STATE_BASE == JobState.PENDING
    request = msgspec.structs.replace(request, next_run=credential.job_restart_cnt + (not is_requeued))
    if not settings.programs.epilog:
        return request
    return _with_epilog(
        request, record, job_info_for_request(credential, record, settings, exchange.frame.version), settings
    )


def _with_epilog(
    request: m.Terminate, record: KillJob, job_info: PrologJobInfo, settings: FlurmdSettings
) -> m.Terminate:
    """Add the Epilog's environment and the job's start time, restart count and UID to a termination."""
    environment = epilog_environment(
        job_info, settings.node_name, settings.cluster_name, settings.programs.slurm_conf,
        exit_status=record.exit_code, derived_status=record.derived_ec,
    )  # fmt: skip
    return msgspec.structs.replace(
        request,
        epilog=environment,
        started_s=record.start_time,
        restart_count=job_info.restart_count,
        uid=job_info.uid,
    )
