"""RPCs from the controller to node daemons.

Each kind of agent task has a generator that yields RPCs for one node and returns a result with commands for the state
machine. A `TaskRun` drives one generator. `AgentPool` runs many concurrently, and `run_task` runs one synchronously.
Node daemons handle every task idempotently.
"""

import contextlib
from collections.abc import Callable
from typing import Any

import msgspec
import structlog

from flurm.bridge import config_files, configure
from flurm.bridge.info.nodes import NodeLoad
from flurm.bridge.jobs import owner
from flurm.bridge.nodes import control_messages, health_reports, launch, signers, step_launch
from flurm.bridge.nodes.identities import missing_groups_error
from flurm.bridge.nodes.run_options import is_supervised, time_left_s
from flurm.config.records import Config
from flurm.config.select_types import slurmd_select_plugin
from flurm.controller.agent import output_directory, srun_callbacks
from flurm.controller.agent.tasks import (
    AgentRpc,
    AgentTask,
    LaunchOutcome,
    RpcCoroutine,
    TaskCoroutine,
    TaskKind,
    TaskResult,
    is_task_needed,
    tasks_for_effect,
)
from flurm.controller.base_environment import BaseEnvironment
from flurm.core import commands as c
from flurm.core import failover_grace
from flurm.core.nodes import gres_validation
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.storage import SPOOL_FULL_REASON
from flurm.core.storage.full_disks import keeps_earlier_reason
from flurm.net import rpc
from flurm.slurm import name_service
from flurm.slurm.launch import return_codes
from flurm.slurm.sanitize import sanitize_text
from flurm.storage.blobs import BlobMissingError
from flurm.storage.errors import CorruptBlobError, StorageError
from flurm.util.threads import create_thread_pool
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.extensions import PromptRenewal, encode_request
from protocol.messages import AcctGatherNodeResponse, PingResponse, ReturnCode, ShutdownRequest
from protocol.run_messages import TimeLeft
from protocol.versions import OLDEST, Version

__all__ = [
    "AgentRpc",
    "AgentTask",
    "TaskKind",
    "TaskResult",
    "TaskRun",
    "is_task_needed",
    "reconfigure_sackds",
    "run_task",
    "shut_down_node_daemons",
    "tasks_for_effect",
]

SHUTDOWN_THREADS = 16
SHUTDOWN_DOWN_NODES_S = 10.0
"""How long a shutdown goes on contacting nodes that are not up, each of which may take a timeout."""
TERMINATE_RETRY_DELAY_S = 30.0
UNANSWERED_LAUNCH_RETRIES = 3
MAX_REVOKED_RETRIES = 8
"""About a minute of retries. slurmd rejects a launch that appears older than the job's last termination on that node.

This lasts for a second, or for as long as the clocks were set back.
"""
MAX_PARENT_RETRIES = 8
"""About a minute of retries. slurmd rejects a completion for a step that has not started there or is no longer waiting
for it.
"""
_FALLBACK_VERSIONS = (OLDEST, Version.V23_02, Version.V24_11)
"""A daemon closes the connection on an unknown protocol version. Every release since 22.05 supports one of these."""
_VERSION_MISMATCH_ERRORS = (rpc.NoResponseError, ProtocolError)
"""Slurm 26.05 replies in HTTP to a message that it does not recognize."""
_REJECTION_MESSAGES: dict[int, str] = {
    Errno.ESLURM_USER_ID_MISSING: "access denied: this controller does not run as the node's SlurmUser",
    Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET: (
        "the node daemon cannot read the request; check that its authentication key, clock and user match the "
        "controller's"
    ),
}

log = structlog.get_logger(__name__)


class TaskRun:
    """One attempt at an exchange of RPCs with a node or srun, which needs no thread while it waits."""

    def __init__(
        self,
        task: AgentTask,
        attempt: int,
        cluster: Cluster,
        env: BaseEnvironment,
        tell: Callable[[TaskResult], None],
    ) -> None:
        """Prepare an attempt at the RPCs of `task`, without sending anything yet.

        `attempt` counts from 0, and `tell` is called with the result when the task finishes.
        """
        self.task = task
        self.env = env
        self._attempt, self._on_done = attempt, tell
        self._start_s = env.clock.monotonic()
        self._coroutine = self._run_handler(cluster)

    def _run_handler(self, cluster: Cluster) -> TaskCoroutine:
        """Run the generator for this kind of task, yielding its RPCs to a node or srun until its result."""
        if self.task.kind in _SRUN_HANDLERS:
            return (yield from _SRUN_HANDLERS[self.task.kind](self.task, self._attempt, cluster, self.env))
        return (
            yield from _NODE_HANDLERS[self.task.kind](
                self.task, self._attempt, cluster, cluster.nodes[self.task.node], self.env
            )
        )

    def advance(self, response: rpc.RpcResponse | Exception | None = None) -> AgentRpc | None:
        """Resume the task with the last RPC's response or error, and return its next RPC.

        Return None when the task has finished and its completion callback has received the result. Never raises.
        """
        task = self.task
        try:
            if isinstance(response, Exception):
                return self._coroutine.throw(response)
            return next(self._coroutine) if response is None else self._coroutine.send(response)
        except StopIteration as stop:
            result: TaskResult = stop.value
        except rpc.UnreachableError as error:
            result = TaskResult(
                task, self._attempt, reached=False, done=False, error=str(error),
                is_too_large=isinstance(error, rpc.SlowUploadError),
                is_host_up=isinstance(error, rpc.PortClosedError) or not isinstance(error, rpc.NotConnectedError),
                outcome=_classify_unanswered(error, self._attempt),
            )  # fmt: skip
        except (ProtocolError, StorageError) as error:
            log.error(
                "request to a node failed", task=task.kind.value, node=task.node, job=task.job_id, reason=str(error)
            )
            lacks_blobs = isinstance(error, BlobMissingError | CorruptBlobError)
            result = TaskResult(
                task,
                self._attempt,
                reached=True,
                done=False,
                error=str(error),
                lacks_blobs=lacks_blobs,
                outcome=LaunchOutcome.JOB_FAULT,
            )
        except Exception as error:
            log.exception(
                "unexpected error while sending a request to a node",
                task=task.kind.value,
                node=task.node,
                job=task.job_id,
            )
            result = TaskResult(
                task,
                self._attempt,
                reached=True,
                done=False,
                error=repr(error),
                retry_after_s=10.0,
                outcome=LaunchOutcome.CONTROLLER_FAULT,
            )
        elapsed_s = self.env.clock.monotonic() - self._start_s
        self._on_done(msgspec.structs.replace(result, duration_us=int(elapsed_s * 1e6), was_sent=response is not None))
        return None


def _classify_unanswered(error: rpc.UnreachableError, attempt: int) -> LaunchOutcome | None:
    """Return the outcome of a launch that got no response, or None while the node daemon may just be restarting."""
    if isinstance(error, rpc.SlowUploadError):
        return LaunchOutcome.JOB_FAULT
    return LaunchOutcome.NODE_FAULT if attempt >= UNANSWERED_LAUNCH_RETRIES else None


def run_task(
    task: AgentTask, attempt: int, cluster: Cluster, env: BaseEnvironment, on_done: Callable[[TaskResult], None]
) -> None:
    """Run a task's RPCs to a node or srun on this thread, and pass the result to `on_done`.

    The RPCs are sent with `env.call_node`.
    """
    task_run = TaskRun(task, attempt, cluster, env, on_done)
    request = task_run.advance()
    while request is not None:
        try:
            request = task_run.advance(_call_blocking(request, env))
        except Exception as error:
            request = task_run.advance(error)


def _call_blocking(request: AgentRpc, env: BaseEnvironment) -> rpc.RpcResponse:
    """Send an RPC and wait for its response."""
    return env.call_node(
        request.address, request.msg_type, request.record, version=request.version,
        signer=env.authority.signer_for(request.uid), restrict_uid=request.uid,
        timeout_s=env.config.message_timeout, connect_s=env.config.tcp_timeout or None,
    )  # fmt: skip


def _now_s(env: BaseEnvironment) -> int:
    """Return the controller's clock as whole seconds since the Unix epoch."""
    return int(env.clock.time())


def _protocol_version(node: Node) -> int:
    """Return the protocol version that the node registered with, or the oldest supported one."""
    return node.facts.protocol_version if node.facts and node.facts.protocol_version else OLDEST


def _call_node(
    node: Node, msg_type: int, record: Any, env: BaseEnvironment, version: int | None = None
) -> RpcCoroutine:
    """Send an RPC to a node daemon, trying each user that the daemon may run as.

    Only that user can decode the credential, so it is useless to another user who intercepts the request.
    """
    if node.is_displaced:  # The other node would answer for it, and launch or end its jobs.
        raise rpc.NotConnectedError(f"another node has registered at {node.endpoint}")
    address = (node.address or node.hostname or node.name, node.port)
    daemon_uids = env.node_uids
    for uid in sorted(
        _candidate_daemon_uids(env.config), key=lambda candidate: candidate != daemon_uids.get(node.name)
    ):
        response = yield AgentRpc(address, msg_type, record, version or _protocol_version(node), uid)
        if not _is_decode_failure(response):
            daemon_uids[node.name] = uid
            break
    return response


def _call_node_checked(
    node: Node, msg_type: int, record: Any, env: BaseEnvironment, version: int | None = None
) -> RpcCoroutine:
    """Send an RPC that a node daemon must accept, and raise if the daemon denies access or cannot read it.

    Such a daemon cannot run jobs, so it counts as not responding.
    """
    response = yield from _call_node(node, msg_type, record, env, version)
    if isinstance(response.body, ReturnCode) and response.body.return_code in _REJECTION_MESSAGES:
        raise rpc.NoResponseError(_REJECTION_MESSAGES[response.body.return_code])
    if isinstance(response.body, PingResponse) and (response.body.node_name or node.name) != node.name:
        raise rpc.NotConnectedError(f"node {response.body.node_name} answers at {node.endpoint}")
    return response


def _candidate_daemon_uids(config: Config) -> list[int]:
    """Return the UIDs that a node daemon may run as: SlurmdUser, then SlurmUser for single-user setups."""
    slurmd_uid, slurm_uid = name_service.uid_of(config.slurmd_user), configure.slurm_user_id(config)
    return [slurm_uid] if slurmd_uid in (None, slurm_uid) else [slurmd_uid, slurm_uid]


def _is_decode_failure(response: rpc.RpcResponse) -> bool:
    """Return whether the node daemon could not decode the request, which therefore had no effect."""
    return (
        isinstance(response.body, ReturnCode) and response.body.return_code == Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET
    )


def _hold_if_user_unusable(task: AgentTask, attempt: int, cluster: Cluster, env: BaseEnvironment) -> TaskResult | None:
    """Return a result that holds the job if its uid is now another user's, or its groups cannot be resolved."""
    job = cluster.jobs[task.job_id]
    reason = owner.check_job_user(job.spec, env.authority) or missing_groups_error(job, cluster, env.config)
    if reason is None:
        return None
    log.warning("job cannot be launched; holding it", job=job.id, reason=reason)
    commands = owner.hold_for_unknown_user(job, reason, _now_s(env))
    return TaskResult(
        task, attempt, reached=False, done=True, error=reason, commands=commands, outcome=LaunchOutcome.JOB_FAULT
    )


def _launch_prolog(task: AgentTask, attempt: int, cluster: Cluster, node: Node, env: BaseEnvironment) -> TaskCoroutine:
    """Ask a node to run a job's prolog.

    The daemon delays the launch until the prolog ends, and runs it only once however often it is requested.
    """
    job = cluster.jobs[task.job_id]
    if refusal := _hold_if_user_unusable(task, attempt, cluster, env):
        return refusal
    record = launch.prolog_launch(
        job,
        cluster,
        version=_protocol_version(node),
        config=env.config,
        signer=env.authority.launch_signer,
        now_s=_now_s(env),
    )
    response = yield from _call_node(node, MessageType.REQUEST_LAUNCH_PROLOG, record, env)
    verdict = return_codes.parse_launch_response(response.msg_type, response.body)
    if verdict.error is not None:
        log.warning("node refused to launch the job's prolog", job=task.job_id, node=node.name, reason=verdict.error)
    commands: tuple[c.AnyCommand, ...] = ()
    if job.prolog_nodes and not verdict.retry:
        if verdict.error is not None:  # The node will never report completion.
            commands = (c.PrologDone(job.id, node.name, now_s=_now_s(env)),)
        elif not (node.facts and node.facts.is_flurm):
            # slurmd responds to a repeated request by reporting the prolog as finished, so record that it has the
            # request.
            commands = (c.PrologAccepted(job.id, job.restarts, node.name, now_s=_now_s(env)),)
    return TaskResult(task, attempt, reached=True, done=not verdict.retry, error=verdict.error or "", commands=commands)


def _launch_job(task: AgentTask, attempt: int, cluster: Cluster, node: Node, env: BaseEnvironment) -> TaskCoroutine:
    """Launch a batch job on its batch host, or send the allocation to the waiting srun or salloc."""
    job = cluster.jobs[task.job_id]
    reason = owner.check_job_group(job.spec, cluster)
    if reason is not None:
        log.warning("job cannot be launched; holding it", job=job.id, reason=reason)
        hold_commands = owner.hold_for_unverified_group(job, reason, _now_s(env))
        return TaskResult(task, attempt, reached=False, done=True, error=reason, commands=hold_commands)
    if job.is_het_follower:
        nothing_to_run = c.LaunchDone(job.id, job.restarts, now_s=_now_s(env))
        return TaskResult(task, attempt, reached=False, done=True, commands=(nothing_to_run,))
    if any(component.launch == "prolog" for component in cluster.components_of(job)):
        return TaskResult(
            task,
            attempt,
            reached=True,
            done=False,
            error="a heterogeneous job component is not ready yet",
            retry_after_s=0.2,
        )
    if job.is_interactive:
        return (yield from srun_callbacks.send_allocation(task, attempt, cluster, env))
    if job.prolog_nodes and "deferbatch" in env.config.prolog_flags:
        return TaskResult(
            task, attempt, reached=True, done=False, error="the job's prolog is still running", retry_after_s=0.2
        )
    if refusal := _hold_if_user_unusable(task, attempt, cluster, env):
        return refusal
    if job.spec.needs_supervision and not is_supervised(job, cluster):
        return TaskResult(task, attempt, reached=True, done=False, error="a node of the job has not registered yet")
    if output_directory.should_wait_for_directory(job, node, _now_s(env)):
        return TaskResult(
            task,
            attempt,
            reached=True,
            done=False,
            error="the job's output directory does not exist yet",
            retry_after_s=0.2,
        )
    record = launch.batch_launch(
        job, cluster, version=_protocol_version(node), blobs=env.store.blobs, config=env.config,
        signer=env.authority.launch_signer, now_s=_now_s(env),
    )  # fmt: skip
    launch.allow_fast_completion(record, job, cluster, env.config)
    response = yield from _call_node(node, MessageType.REQUEST_BATCH_JOB_LAUNCH, record, env)
    verdict = return_codes.parse_launch_response(response.msg_type, response.body)
    now_s = _now_s(env)
    code = getattr(response.body, "return_code", 0)
    is_revoked = code == Errno.ESLURMD_CREDENTIAL_REVOKED
    if verdict.retry and not (is_revoked and attempt >= MAX_REVOKED_RETRIES):
        return TaskResult(
            task,
            attempt,
            reached=True,
            done=False,
            error=verdict.error or "busy",
            is_stuck=code == return_codes.LAUNCH_TIMED_OUT,
            outcome=LaunchOutcome.NODE_FAULT if code == return_codes.LAUNCH_TIMED_OUT else None,
        )
    commands = _record_launch(cluster, job, node, verdict, now_s)
    outcome = LaunchOutcome.ACCEPTED
    if verdict.error is not None:
        is_node_fault = verdict.drains or code in _REJECTION_MESSAGES or code == Errno.ESLURMD_INVALID_JOB_CREDENTIAL
        outcome = LaunchOutcome.NODE_FAULT if is_node_fault else LaunchOutcome.JOB_FAULT
        log.error(
            "node refused to launch the job",
            job=job.id,
            node=node.name,
            reason=_REJECTION_MESSAGES.get(code, verdict.error),
        )
    conflict = sanitize_text(getattr(response.body, "err_msg", None) or "")
    notes = (owner.note_unknown_user(job, node.name, now_s, conflict),) if code == Errno.ESLURMD_UID_NOT_FOUND else ()
    return TaskResult(
        task, attempt, reached=True, done=True, commands=(*notes, *commands), error=verdict.error or "", outcome=outcome
    )


def _record_launch(
    cluster: Cluster, job: Job, node: Node, verdict: return_codes.LaunchResult, now_s: int
) -> tuple[c.AnyCommand, ...]:
    """Return the commands that record a node's final response to a batch launch."""
    done = c.LaunchDone(now_s=now_s, job_id=job.id, restarts=job.restarts, error=verdict.error)
    if not verdict.drains:
        return (done,)
    if verdict.error != SPOOL_FULL_REASON or not cluster.settings.has_lab_defaults:
        return (msgspec.structs.replace(done, drain_node=node.name),)
    # Nobody may be there to release a held job, so it is only requeued.
    drain = c.UpdateNode(0, node.name, "drain", SPOOL_FULL_REASON, now_s=now_s)
    return (done,) if keeps_earlier_reason(cluster, node.name, verdict.error) else (drain, done)


def _terminate_job(task: AgentTask, attempt: int, cluster: Cluster, node: Node, env: BaseEnvironment) -> TaskCoroutine:
    """Ask a node to terminate a job, repeating the request until the job is gone from the node."""
    job: Job | None = cluster.jobs.get(task.job_id)
    if job is None and node.state is NodeState.DOWN and node.flags & NodeFlag.NO_RESPOND:
        return TaskResult(task, attempt, reached=True, done=True)
    msg_type, record = control_messages.build_termination(
        task.job_id,
        job,
        node,
        version=_protocol_version(node),
        now_s=_now_s(env),
        cluster=cluster,
        signer=env.authority.launch_signer,
        plugin=slurmd_select_plugin(env.config),
    )
    response = yield from _call_node_checked(node, msg_type, record, env)
    if return_codes.is_already_complete(response.msg_type, response.body):
        command = c.EpilogDone(now_s=_now_s(env), job_id=task.job_id, node=node.name)
        return TaskResult(task, attempt, reached=True, done=True, commands=(command,))
    return TaskResult(task, attempt, reached=True, done=job is None, retry_after_s=TERMINATE_RETRY_DELAY_S)


def _signal_job(task: AgentTask, attempt: int, cluster: Cluster, node: Node, env: BaseEnvironment) -> TaskCoroutine:
    """Send the task's signal to a job on one node with REQUEST_SIGNAL_TASKS."""
    assert task.signal is not None
    record = control_messages.build_signal(
        cluster.jobs[task.job_id],
        task.signal,
        version=_protocol_version(node),
        has_lab_defaults=cluster.settings.has_lab_defaults,
    )
    yield from _call_node(node, MessageType.REQUEST_SIGNAL_TASKS, record, env)
    return TaskResult(task, attempt, reached=True, done=True)


def _suspend_or_resume_job(
    task: AgentTask, attempt: int, cluster: Cluster, node: Node, env: BaseEnvironment
) -> TaskCoroutine:
    """Send a node a job's current suspension state. The result records the node's acknowledgement."""
    job = cluster.jobs[task.job_id]
    yield from _call_node(node, MessageType.REQUEST_SUSPEND_INT, control_messages.build_suspend(job), env)
    command = c.SuspendAcked(job.id, node.name, job.suspension.sequence, now_s=_now_s(env))
    return TaskResult(task, attempt, reached=True, done=True, commands=(command,))


def _launch_step(task: AgentTask, attempt: int, cluster: Cluster, node: Node, env: BaseEnvironment) -> TaskCoroutine:
    """Launch a step's tasks on one node from the controller, with REQUEST_LAUNCH_TASKS.

    A busy node is retried. Otherwise the result records whether the node accepted the step.
    """
    job, signer = cluster.jobs[task.job_id], env.authority.launch_signer or signers.NULL_SIGNER
    step = cluster.steps[job.id].find(task.step_id or 0)
    assert step is not None
    record = step_launch.build_step_launch(
        job, step, cluster, version=_protocol_version(node), blobs=env.store.blobs, config=env.config, signer=signer,
        now_s=_now_s(env),
    )  # fmt: skip
    response = yield from _call_node(node, MessageType.REQUEST_LAUNCH_TASKS, record, env)
    return_code = getattr(response.body, "return_code", None)
    if return_code in step_launch.RETRYABLE_CODES:
        return TaskResult(task, attempt, reached=True, done=False, error="busy")
    if is_refused := return_code not in step_launch.ACCEPTED_CODES:
        log.warning(
            "node refused to launch the job step", job=job.id, step=step.id, node=node.name, reason=repr(response.body)
        )
    command = c.StepLaunched(job.id, job.restarts, step.id, node.name, is_refused, now_s=_now_s(env))
    return TaskResult(task, attempt, reached=True, done=True, commands=(command,))


def _expire_step(task: AgentTask, attempt: int, cluster: Cluster, node: Node, env: BaseEnvironment) -> TaskCoroutine:
    """Ask a node to kill a step for its time limit, so that the step is warned and its output shows why."""
    job = cluster.jobs.get(task.job_id)
    if job is not None:
        record = control_messages.build_step_timeout(
            job, task.step_id or 0, node, now_s=_now_s(env), plugin=slurmd_select_plugin(env.config)
        )
        yield from _call_node(node, MessageType.REQUEST_KILL_TIMELIMIT, record, env)
    return TaskResult(task, attempt, reached=job is not None, done=True)


def _forward_step_completion(
    task: AgentTask, attempt: int, cluster: Cluster, node: Node, env: BaseEnvironment
) -> TaskCoroutine:
    """Tell a slurmd that a step has completed on a flurmd's branch of the step completion tree."""
    assert task.branch is not None
    record = control_messages.build_subtree_complete(
        cluster.jobs[task.job_id], task.branch, version=_protocol_version(node)
    )
    response = yield from _call_node(node, MessageType.REQUEST_STEP_COMPLETE, record, env)
    is_accepted = getattr(response.body, "return_code", None) == 0
    return TaskResult(task, attempt, reached=True, done=is_accepted or attempt >= MAX_PARENT_RETRIES)


def _send_time_limit(
    task: AgentTask, attempt: int, cluster: Cluster, node: Node, env: BaseEnvironment
) -> TaskCoroutine:
    """Tell a node for how much longer a job may run."""
    message = TimeLeft(task.job_id, task.restarts, time_left_s(cluster.jobs[task.job_id], cluster, _now_s(env)))
    response = yield from _call_node(node, MessageType.REQUEST_FORWARD_DATA, encode_request(message), env)
    # A node without a step of the job gets the limit with its next launch.
    is_done = getattr(response.body, "return_code", None) in (0, Errno.ESLURM_INVALID_JOB_ID)
    return TaskResult(task, attempt, reached=True, done=is_done or node.lacks_supervision)


def _notify_job(task: AgentTask, attempt: int, cluster: Cluster, node: Node, env: BaseEnvironment) -> TaskCoroutine:
    """Deliver a user's message to a job, without retrying if the node is unreachable."""
    try:
        yield from _call_node(
            node, MessageType.REQUEST_JOB_NOTIFY, control_messages.build_notify(task.job_id, task.text), env
        )
    except rpc.UnreachableError as error:
        return TaskResult(task, attempt, reached=False, done=True, error=str(error))
    return TaskResult(task, attempt, reached=True, done=True)


def _ping(task: AgentTask, attempt: int, cluster: Cluster, node: Node, env: BaseEnvironment) -> TaskCoroutine:
    """Ping a node and collect its load, or ask it to register if a new registration is needed."""
    must_register = gres_validation.needs_gres_report(cluster, node) or _is_unregistered_since_import(
        cluster, node, env
    )
    must_register = must_register or _needs_revalidation(cluster, node, env)
    must_register = must_register or _has_unconfirmed_job(cluster, node, env)
    if node.facts is None or node.state is not NodeState.IDLE or node.sleep or node.job_boot or must_register:
        return (yield from _request_registration(task, attempt, cluster, node, env))
    try:
        body = (yield from _call_node_checked(node, MessageType.REQUEST_PING, None, env)).body
    except _VERSION_MISMATCH_ERRORS as error:
        return (yield from _request_registration_in_other_versions(task, attempt, node, env, error))
    load = NodeLoad(body.cpu_load, body.free_mem) if isinstance(body, PingResponse) else None
    if load is not None and env.config.acct_gather_node_freq and not node.facts.is_flurm:
        with contextlib.suppress(rpc.UnreachableError, ProtocolError):  # A hung sensor must not fail the ping.
            energy = (yield from _call_node(node, MessageType.REQUEST_ACCT_GATHER_UPDATE, None, env)).body
            if isinstance(energy, AcctGatherNodeResponse) and energy.e:
                load = load._replace(watts=energy.e[0].current_watts, mean_watts=energy.e[0].ave_watts)
    return TaskResult(task, attempt, reached=True, done=True, load=load)


def _probe(task: AgentTask, attempt: int, cluster: Cluster, node: Node, env: BaseEnvironment) -> TaskCoroutine:
    """Ping a node on behalf of the leader.

    This never requests a registration, which the leader would mistake for a response to its own ping.
    """
    yield from _call_node_checked(node, MessageType.REQUEST_PING, None, env)
    return TaskResult(task, attempt, reached=True, done=True)


def _is_unregistered_since_import(cluster: Cluster, node: Node, env: BaseEnvironment) -> bool:
    """Return whether the node's daemon predates a state import and has not registered with this controller."""
    is_older = node.facts is not None and node.facts.daemon_start_s <= cluster.imported_s
    return bool(cluster.imported_s) and is_older and node.name not in env.published.registered_s


def _has_unconfirmed_job(cluster: Cluster, node: Node, env: BaseEnvironment) -> bool:
    """Return whether the time limit or the usage of one of the node's jobs waits for its registration."""
    waiting = [
        job for job in map(cluster.jobs.__getitem__, node.jobs) if failover_grace.waits_for_batch_host(cluster, job)
    ]
    if not (waiting or (node.jobs and cluster.accounting.backend != "nobody")):
        return False
    since_s, now_s = env.published.active_since_s, _now_s(env)
    return env.published.registered_s.get(node.name, 0) < since_s and (
        any(failover_grace.expired_without_leader(job, since_s, now_s) for job in waiting)
        or failover_grace.last_alive_s(cluster, node, since_s, now_s) > 0
    )


def _needs_revalidation(cluster: Cluster, node: Node, env: BaseEnvironment) -> bool:
    """Return whether the node is INVALID_REG and has not been checked against the current configuration."""
    is_invalid = bool(node.flags & NodeFlag.INVALID_REG)
    return is_invalid and env.published.registered_under.get(node.name) != cluster.fingerprint


def _request_registration(
    task: AgentTask, attempt: int, cluster: Cluster, node: Node, env: BaseEnvironment
) -> TaskCoroutine:
    """Ask a node daemon to register."""
    try:
        yield from _call_node_checked(node, MessageType.REQUEST_NODE_REGISTRATION_STATUS, None, env)
    except _VERSION_MISMATCH_ERRORS as error:
        return (yield from _request_registration_in_other_versions(task, attempt, node, env, error))
    return TaskResult(task, attempt, reached=True, done=True)


def _request_registration_in_other_versions(
    task: AgentTask, attempt: int, node: Node, env: BaseEnvironment, first_error: Exception
) -> TaskCoroutine:
    """Request a registration in each fallback protocol version until the daemon accepts one.

    The daemon may never have registered, or may have been replaced by another release. slurmd would not register
    unprompted, and its node would stay down.
    """
    error = first_error
    for version in (candidate for candidate in _FALLBACK_VERSIONS if candidate != _protocol_version(node)):
        try:
            yield from _call_node_checked(node, MessageType.REQUEST_NODE_REGISTRATION_STATUS, None, env, version)
            return TaskResult(task, attempt, reached=True, done=True)
        except _VERSION_MISMATCH_ERRORS as last_error:
            error = first_error if node.facts else last_error
    raise error


def _reconfigure(task: AgentTask, attempt: int, cluster: Cluster, node: Node, env: BaseEnvironment) -> TaskCoroutine:
    """Notify a node daemon of a new configuration.

    The daemon registers again instead of responding. An unreachable daemon reads the configuration when it returns.
    """
    msg_type, record = config_files.build_node_reconfigure(env.config_files, _protocol_version(node))
    try:
        yield from _call_node(node, msg_type, record, env)
    except rpc.NoResponseError:
        log.debug("sent a reconfigure request to the node", node=node.name)
    except rpc.UnreachableError as error:
        log.info("cannot notify the node of the new configuration", node=node.name, reason=str(error))
        return TaskResult(task, attempt, reached=False, done=True, error=str(error))
    return TaskResult(task, attempt, reached=True, done=True)


def reconfigure_sackds(env: BaseEnvironment) -> None:
    """Push the new configuration files to each sackd that fetched them, skipping unreachable ones."""
    files = env.config_files
    if files is None:
        return
    for sackd in env.sackds.list_all():
        msg_type, record = config_files.build_sackd_reconfigure(files, sackd.version)
        try:
            env.call_node(
                sackd.address, msg_type, record, version=sackd.version, signer=env.authority.signer,
                restrict_uid=sackd.uid, timeout_s=env.config.message_timeout, connect_s=env.config.tcp_timeout or None,
            )  # fmt: skip
        except rpc.NoResponseError:
            log.debug("sent a reconfigure request to sackd", host=sackd.address[0])
        except (rpc.UnreachableError, ProtocolError) as error:
            log.info("cannot notify sackd of the new configuration", host=sackd.address[0], reason=str(error))


def _reboot(task: AgentTask, attempt: int, cluster: Cluster, node: Node, env: BaseEnvironment) -> TaskCoroutine:
    """Ask a daemon to reboot its node. No response is expected, and an unreachable node is retried."""
    reboot = node.job_boot or node.reboot
    assert reboot is not None
    request = control_messages.build_reboot(node)
    # flurmd registers in an older protocol version, which has no field for the action.
    version = max(_protocol_version(node), Version.V26_05) if request.power_action_name else None
    try:
        yield from _call_node(node, MessageType.REQUEST_REBOOT_NODES, request, env, version)
    except rpc.NoResponseError:
        log.debug("sent a reboot request to the node", node=node.name)
    command = c.RebootSent(now_s=_now_s(env), name=node.name, issued_s=reboot.issued_s)
    return TaskResult(task, attempt, reached=True, done=True, commands=(command,))


def _request_health_check(
    task: AgentTask, attempt: int, cluster: Cluster, node: Node, env: BaseEnvironment
) -> TaskCoroutine:
    """Ask a node to run its health check. An unreachable node is skipped until the next round."""
    try:
        if task.kind is TaskKind.HEALTH:
            yield from _call_node(node, MessageType.REQUEST_HEALTH_CHECK, None, env)
        else:
            request = encode_request(health_reports.checks_for(node, env.config))
            yield from _call_node(node, MessageType.REQUEST_FORWARD_DATA, request, env)
    except rpc.UnreachableError as error:
        return TaskResult(task, attempt, reached=False, done=True, error=str(error))
    return TaskResult(task, attempt, reached=True, done=True)


def _prompt_renewal(task: AgentTask, attempt: int, cluster: Cluster, node: Node, env: BaseEnvironment) -> TaskCoroutine:
    """Ask a node to renew its leases. The next check of the leases is the retry."""
    try:
        yield from _call_node(node, MessageType.REQUEST_FORWARD_DATA, encode_request(PromptRenewal()), env)
    except rpc.UnreachableError as error:
        return TaskResult(task, attempt, reached=False, done=True, error=str(error))
    return TaskResult(task, attempt, reached=True, done=True)


def shut_down_node_daemons(cluster: Cluster, env: BaseEnvironment) -> None:
    """Ask all node daemons to shut down, including those of DOWN and suspended nodes."""

    def send_shutdown(node: Node) -> None:
        """Send REQUEST_SHUTDOWN to one node's daemon. A failure is only logged."""
        try:
            for request in _call_node(node, MessageType.REQUEST_SHUTDOWN, ShutdownRequest(), env):
                _call_blocking(request, env)
        except rpc.NoResponseError:
            log.debug("sent a shutdown request to the node", node=node.name)
        except (rpc.UnreachableError, ProtocolError) as error:
            log.info("cannot send a shutdown request to the node", node=node.name, reason=str(error))

    with create_thread_pool("sends shutdown requests to nodes", SHUTDOWN_THREADS) as executor:
        list(executor.map(send_shutdown, (node for node in cluster.nodes.values() if node.is_up)))
        others = [
            node
            for node in cluster.nodes.values()
            if not (node.is_up or node.state is NodeState.FUTURE or (node.is_powered_off and node.facts is None))
        ]
        others.sort(key=lambda node: (node.is_powered_off, bool(node.flags & NodeFlag.NO_RESPOND)))
        deadline_s = env.clock.monotonic() + SHUTDOWN_DOWN_NODES_S
        list(executor.map(lambda node: send_shutdown(node) if env.clock.monotonic() < deadline_s else None, others))


_SRUN_HANDLERS = {
    TaskKind.NOTIFY_SRUN: srun_callbacks.notify_srun,
    TaskKind.CHECK_INACTIVE: srun_callbacks.enforce_inactive_limit,
    TaskKind.PING_CLIENT: srun_callbacks.check_client_alive,
    TaskKind.PING_CLIENT_AFTER_OUTAGE: srun_callbacks.check_client_alive,
}
_NODE_HANDLERS = {
    TaskKind.PROLOG: _launch_prolog,
    TaskKind.LAUNCH: _launch_job,
    TaskKind.TERMINATE: _terminate_job,
    TaskKind.SIGNAL: _signal_job,
    TaskKind.PAUSE: _suspend_or_resume_job,
    TaskKind.LAUNCH_STEP: _launch_step,
    TaskKind.EXPIRE_STEP: _expire_step,
    TaskKind.FORWARD_STEP_COMPLETION: _forward_step_completion,
    TaskKind.TIME_LIMIT: _send_time_limit,
    TaskKind.NOTIFY: _notify_job,
    TaskKind.PING: _ping,
    TaskKind.PROBE: _probe,
    TaskKind.REGISTER: _request_registration,
    TaskKind.RECONFIGURE: _reconfigure,
    TaskKind.PROMPT_RENEWAL: _prompt_renewal,
    TaskKind.REBOOT: _reboot,
    TaskKind.HEALTH: _request_health_check,
    TaskKind.BUILTIN_CHECKS: _request_health_check,
}
