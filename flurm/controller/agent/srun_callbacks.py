"""RPCs from the controller to srun and salloc: allocation grants, pings, and job and step notifications."""

import contextlib
import socket
from collections.abc import Generator

import structlog
from msgspec.structs import replace

from flurm.bridge.context import LocalNameResolver
from flurm.bridge.jobs import allocations
from flurm.bridge.jobs.srun_messages import build_srun_messages
from flurm.controller.agent.tasks import AgentRpc, AgentTask, TaskCoroutine, TaskKind, TaskResult
from flurm.controller.base_environment import BaseEnvironment
from flurm.core import commands as c
from flurm.core.failover_grace import STEP_GRACE_S
from flurm.core.jobs.interactive import client_endpoint, has_srun_step_ended
from flurm.core.jobs.targets import Target
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.steps import NO_STEPS
from flurm.net import rpc
from flurm.net.transport import for_command
from protocol.auth.munge import ANY
from protocol.constants import MessageType
from protocol.errors import ProtocolError

IMMEDIATE_START_S = 2
"""An allocation that starts this soon after submission may have been granted in the submission's response."""
INACTIVE_RETRIES = 3
"""How many more times an unresponsive client is pinged within InactiveLimit."""
STEP_POLL_INTERVAL_S = 5
"""How often to check whether the steps of an exited client have ended."""
PING_RETRY_DELAYS_S = (120, 600, 1800, 3600)
"""Backoff for pinging an unresponsive client. A stopped salloc prints an error for each ping."""

log = structlog.get_logger(__name__)


def send_allocation(task: AgentTask, attempt: int, cluster: Cluster, env: BaseEnvironment) -> TaskCoroutine:
    """Send a granted allocation to the waiting srun or salloc, and cancel the job if the client is gone."""
    job = cluster.jobs[task.job_id]
    spec, now_s = job.spec, int(env.clock.time())
    message = allocations.build_allocation_response(cluster, job, LocalNameResolver(), env.config)
    address = spec.response_host or "", spec.response_port
    commands: tuple[c.AnyCommand, ...] = (c.LaunchDone(now_s=now_s, job_id=job.id, restarts=job.restarts),)
    if not spec.response_port:
        return TaskResult(task, attempt, reached=False, done=True, commands=commands)
    request = AgentRpc(address, *message, spec.protocol_version, spec.user_id, for_command(spec.response_pin))
    # A client that got the allocation in its response or from an earlier leader no longer listens for it. If a client
    # had to wait and has exited, nothing else would end the job.
    if (
        not (yield from _try_deliver(request))
        and job.start_s > job.submit_s + IMMEDIATE_START_S
        and not (yield from _is_client_reachable(job))
    ):
        log.warning("srun or salloc is no longer waiting for its allocation; releasing it", job=job.id)
        commands = (*commands, c.KillJob(now_s=now_s, user_id=0, target=Target(job.id)))
    return TaskResult(task, attempt, reached=False, done=True, commands=commands)


def enforce_inactive_limit(task: AgentTask, attempt: int, cluster: Cluster, env: BaseEnvironment) -> TaskCoroutine:
    """End an allocation whose salloc or srun has not responded for InactiveLimit."""
    limit_s = env.config.inactive_limit
    if not limit_s or not (error := (yield from _deliver(_make_ping(cluster.jobs[task.job_id])))):
        return TaskResult(task, attempt, reached=True, done=True)
    if attempt < INACTIVE_RETRIES:
        return TaskResult(task, attempt, reached=True, done=False, retry_after_s=limit_s / INACTIVE_RETRIES)
    log.info(
        "allocation ended because srun or salloc did not respond within InactiveLimit", job=task.job_id, reason=error
    )
    ended = c.SubmitterGone(now_s=int(env.clock.time()), job_id=task.job_id)
    return TaskResult(task, attempt, reached=True, done=True, commands=(ended,))


def check_client_alive(task: AgentTask, attempt: int, cluster: Cluster, env: BaseEnvironment) -> TaskCoroutine:
    """Ping a job's salloc or srun and record whether it is reachable.

    A client that exited during a controller outage could not release its allocation. The job is then cancelled, unless
    its result is known or it has a running step.
    """
    job, now_s = cluster.jobs[task.job_id], int(env.clock.time())
    controller_id = f"{env.config.member_name}@{socket.gethostname()}"  # A controller keeps its name on a new host.
    result = TaskResult(task, attempt, reached=False, done=True)
    try:
        with contextlib.suppress(rpc.NoResponseError, ProtocolError):
            yield _make_ping(job)
        reached_by = controller_id
    except rpc.PortClosedError:
        reached_by = ""
    except rpc.UnreachableError:
        # A timeout does not prove that the client has exited.
        if task.kind is TaskKind.PING_CLIENT_AFTER_OUTAGE:
            return result
        return replace(
            result,
            reached=True,
            done=False,
            retry_after_s=PING_RETRY_DELAYS_S[min(attempt, len(PING_RETRY_DELAYS_S) - 1)],
        )
    # A refused connection proves nothing if only another controller has reached the client before.
    has_exited = (
        task.kind is TaskKind.PING_CLIENT_AFTER_OUTAGE
        and not reached_by
        and (job.pinged_by == controller_id or attempt > 0)
    )
    if has_exited and not has_srun_step_ended(cluster, job):
        if not any(cluster.steps.get(component.id, NO_STEPS).running for component in cluster.components_of(job)):
            log.warning(
                "allocation cancelled because its srun or salloc exited while no controller was available", job=job.id
            )
            return replace(result, commands=(c.KillJob(now_s=now_s, user_id=0, target=Target(job.id)),))
        if attempt * STEP_POLL_INTERVAL_S <= STEP_GRACE_S:
            return replace(result, reached=True, done=False, retry_after_s=STEP_POLL_INTERVAL_S)
    if reached_by == job.pinged_by:
        return result
    return replace(result, commands=(c.SubmitterSeen(job.id, reached_by, now_s=now_s),))


def notify_srun(task: AgentTask, attempt: int, cluster: Cluster, env: BaseEnvironment) -> TaskCoroutine:
    """Send a one-way notification to an srun, without retrying if it is unreachable."""
    assert task.srun is not None
    srun, job = task.srun, cluster.jobs.get(task.job_id)
    if job is None and task.text:  # The owner is unknown, and a user's text must not be signed for every reader.
        return TaskResult(task, attempt, reached=False, done=True)
    restrict_uid = job.spec.user_id if job is not None else ANY
    for message in build_srun_messages(task.notification, task.job_id, task.step_id, task.text, int(env.clock.time())):
        address, transport = (srun.address, srun.port), for_command(srun.pin)
        yield from _try_deliver(AgentRpc(address, *message, srun.protocol_version, restrict_uid, transport))
    return TaskResult(task, attempt, reached=False, done=True)


def _is_client_reachable(job: Job) -> Generator[AgentRpc, rpc.RpcResponse, bool]:
    """Ping the job's srun or salloc, and return whether it has a port and the ping was delivered."""
    return bool(job.spec.notice_port) and (yield from _try_deliver(_make_ping(job)))


def _make_ping(job: Job) -> AgentRpc:
    """Build the SRUN_PING request for the srun or salloc that holds a job's allocation."""
    client = client_endpoint(job)
    address, transport = (client.address, client.port), for_command(client.pin)
    return AgentRpc(address, MessageType.SRUN_PING, None, client.protocol_version, job.spec.user_id, transport)


def _try_deliver(request: AgentRpc) -> Generator[AgentRpc, rpc.RpcResponse, bool]:
    """Send a message to srun or salloc and return whether it was delivered, whatever the response."""
    return not (yield from _deliver(request))


def _deliver(request: AgentRpc) -> Generator[AgentRpc, rpc.RpcResponse, str]:
    """Send a message to srun or salloc and return why delivery failed, or an empty string on success."""
    try:
        with contextlib.suppress(rpc.NoResponseError, ProtocolError):
            yield request
    except rpc.UnreachableError as error:
        return str(error) or "no answer"
    return ""
