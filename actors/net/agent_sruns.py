"""What agents tell srun and salloc: that their allocation is there, and what becomes of it and of their steps."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Generator

import structlog
from msgspec.structs import replace

from actors.net.agent_tasks import Kind, Question, Sent, Steps, Task
from actors.surroundings import Surroundings
from flurm.bridge.context import HostNames
from flurm.bridge.jobs import allocations
from flurm.bridge.jobs.news import messages_of
from flurm.core import commands as c
from flurm.core.hearing import STEPS_S
from flurm.core.jobs.allocators import has_own_end, listener
from flurm.core.jobs.targets import Target
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.steps import NO_STEPS
from flurm.net import rpc
from protocol.auth.munge import ANY
from protocol.constants import MessageType
from protocol.errors import ProtocolError

__all__ = ["call", "grant", "look_for_submitter", "roll_call"]

AT_ONCE_S = 2
"""An allocation that begins so soon after it was asked for may have been the answer itself."""
FURTHER_LOOKS = 3
"""So often somebody who does not answer is looked for again within InactiveLimit."""
STEPS_AGAIN_S = 5
"""So often it is looked whether the steps of somebody who has left are over."""
SILENT_S = (120, 600, 1800, 3600)
"""After so long somebody who is silent is asked again: a salloc that was stopped prints an error for each question."""

log = structlog.get_logger(__name__)


def grant(task: Task, attempt: int, cluster: Cluster, env: Surroundings) -> Steps:
    """Tell whoever waits for an allocation that it is there. Who knows it already, by the answer or from an earlier
    leader, waits no more; where somebody has had to wait and is gone, nobody would ever end the job."""
    job = cluster.jobs[task.job_id]
    spec, now_s = job.spec, int(env.clock.time())
    message = allocations.told(cluster, job, HostNames(), env.config)
    address = spec.response_host or "", spec.response_port
    commands: tuple[c.AnyCommand, ...] = (c.LaunchDone(now_s=now_s, job_id=job.id, restarts=job.restarts),)
    if not spec.response_port:
        return Sent(task, attempt, reached=False, done=True, commands=commands)
    told = Question(address, *message, spec.protocol_version, spec.user_id)
    if not (yield from _is_taken(told)) and job.start_s > job.submit_s + AT_ONCE_S and not (yield from _is_there(job)):
        log.warning("srun or salloc is no longer waiting for its allocation; releasing it", job=job.id)
        commands = (*commands, c.KillJob(now_s=now_s, user_id=0, target=Target(job.id)))
    return Sent(task, attempt, reached=False, done=True, commands=commands)


def look_for_submitter(task: Task, attempt: int, cluster: Cluster, env: Surroundings) -> Steps:
    """End an allocation whose salloc or srun has not answered for InactiveLimit."""
    limit_s = env.config.inactive_limit
    if not limit_s or not (silence := (yield from _why_not_taken(_ping(cluster.jobs[task.job_id])))):
        return Sent(task, attempt, reached=True, done=True)
    if attempt < FURTHER_LOOKS:
        return Sent(task, attempt, reached=True, done=False, retry_after_s=limit_s / FURTHER_LOOKS)
    log.info(
        "allocation ended because srun or salloc did not respond within InactiveLimit", job=task.job_id, reason=silence
    )
    ended = c.SubmitterGone(now_s=int(env.clock.time()), job_id=task.job_id)
    return Sent(task, attempt, reached=True, done=True, commands=(ended,))


def roll_call(task: Task, attempt: int, cluster: Cluster, env: Surroundings) -> Steps:
    """Note whether a salloc or srun is there. Who has left while no controller was could not give his allocation back:
    it is cancelled, unless its result is known, or a step goes on in it. Silence proves nothing, nor does a refusal
    where it was another controller that he has answered."""
    job, now_s = cluster.jobs[task.job_id], int(env.clock.time())
    asker = f"{env.config.member_name}@{socket.gethostname()}"  # one that moves keeps its name
    sent = Sent(task, attempt, reached=False, done=True)
    try:
        with contextlib.suppress(rpc.NoAnswer, ProtocolError):
            yield _ping(job)
        heard_by = asker
    except rpc.NobodyListens:
        heard_by = ""
    except rpc.Unreachable:
        if task.kind is Kind.ROLL_CALL_AFTER_GAP:
            return sent
        return replace(sent, reached=True, done=False, retry_after_s=SILENT_S[min(attempt, len(SILENT_S) - 1)])
    has_left = task.kind is Kind.ROLL_CALL_AFTER_GAP and not heard_by and (job.heard_by == asker or attempt > 0)
    if has_left and not has_own_end(cluster, job):
        if not any(cluster.steps.get(each.id, NO_STEPS).running for each in cluster.parts_of(job)):
            log.warning(
                "allocation cancelled because its srun or salloc exited while no controller was available", job=job.id
            )
            return replace(sent, commands=(c.KillJob(now_s=now_s, user_id=0, target=Target(job.id)),))
        if attempt * STEPS_AGAIN_S <= STEPS_S:
            return replace(sent, reached=True, done=False, retry_after_s=STEPS_AGAIN_S)
    if heard_by == job.heard_by:
        return sent
    return replace(sent, commands=(c.SubmitterSeen(job.id, heard_by, now_s=now_s),))


def call(task: Task, attempt: int, cluster: Cluster, env: Surroundings) -> Steps:
    """Bring an srun news, to which it gives no answer. One that is away needs none."""
    assert task.srun is not None
    srun, job = task.srun, cluster.jobs.get(task.job_id)
    if job is None and task.text:  # The owner is unknown, and a user's text must not be signed for every reader.
        return Sent(task, attempt, reached=False, done=True)
    reader = job.spec.user_id if job is not None else ANY
    for message in messages_of(task.news, task.job_id, task.step_id, task.text, int(env.clock.time())):
        yield from _is_taken(Question((srun.address, srun.port), *message, srun.protocol_version, reader))
    return Sent(task, attempt, reached=False, done=True)


def _is_there(job: Job) -> Generator[Question, rpc.Answer, bool]:
    return bool(job.spec.notice_port) and (yield from _is_taken(_ping(job)))


def _ping(job: Job) -> Question:
    who = listener(job)
    return Question((who.address, who.port), MessageType.SRUN_PING, None, who.protocol_version, job.spec.user_id)


def _is_taken(question: Question) -> Generator[Question, rpc.Answer, bool]:
    """Whether somebody takes a message, whatever he makes of it."""
    return not (yield from _why_not_taken(question))


def _why_not_taken(question: Question) -> Generator[Question, rpc.Answer, str]:
    """Nothing where it is."""
    try:
        with contextlib.suppress(rpc.NoAnswer, ProtocolError):
            yield question
    except rpc.Unreachable as error:
        return str(error) or "no answer"
    return ""
