"""What agents are given to do: one task for one node, or for one srun.

`tasks_of` breaks an effect into tasks, `is_wanted` asks the state whether a task still makes sense. A task is done by
asking `Question`s, and ends as `Sent`.
"""

from __future__ import annotations

import enum
from collections.abc import Generator
from typing import Any, NamedTuple

import msgspec

from flurm.bridge.shown.nodes import Load
from flurm.core import commands as c
from flurm.core.effects import (
    CallSruns,
    Effect,
    ExpireStep,
    LaunchBatch,
    LaunchStep,
    News,
    NotifyJob,
    PauseJob,
    PingNodes,
    RebootNode,
    SignalJob,
    TellParent,
    TerminateJob,
)
from flurm.core.jobs import allocators, step_tree
from flurm.core.nodes.reboots import must_be_told
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeState
from flurm.core.records.steps import NO_STEPS, Srun
from flurm.net import rpc


class Kind(enum.Enum):
    """What a task is about."""

    PROLOG = "prolog"
    LAUNCH = "launch"
    TERMINATE = "terminate"
    SIGNAL = "signal"
    PAUSE = "pause"
    LAUNCH_STEP = "launch step"
    EXPIRE_STEP = "expire step"
    TELL_PARENT = "tell parent"
    NOTIFY = "notify"
    PING = "ping"
    PROBE = "probe"
    REGISTER = "register"
    RECONFIGURE = "reconfigure"
    REBOOT = "reboot"
    HEALTH = "health"
    CALL_SRUN = "call srun"
    LOOK_FOR_SUBMITTER = "look for submitter"
    ROLL_CALL = "roll call"
    ROLL_CALL_AFTER_GAP = "roll call after a gap"


class Task(msgspec.Struct, frozen=True):
    """Something to tell one node, or one srun; equal tasks are the same task."""

    kind: Kind
    node: str
    """Empty where an srun is told."""
    job_id: int = 0
    restarts: int = 0
    signal: SignalJob | None = None
    text: str = ""
    srun: Srun | None = None
    step_id: int | None = None
    news: News = News.OVER
    branch: TellParent | None = None


class Sent(msgspec.Struct, frozen=True):
    """What came of a task."""

    task: Task
    attempt: int
    reached: bool
    done: bool
    commands: tuple[c.AnyCommand, ...] = ()
    error: str = ""
    retry_after_s: float | None = None
    duration_us: int = 0
    load: Load | None = None
    """What a node has said of it."""
    lacks_blobs: bool = False
    """Whether it failed for a script or environment that is missing or damaged on this controller."""
    is_stuck: bool = False
    """Whether the node's daemon answers, and does not come to the task."""
    is_too_large: bool = False
    """Whether it was on its way, and the daemon would not wait for all of it."""
    has_machine: bool = False
    """Of a heartbeat without an answer: whether a machine has taken its connection, or refused it."""


def tasks_of(effect: Effect, cluster: Cluster, *, prologs: bool = False) -> list[Task]:
    """The tasks of an effect, one for each node that it concerns; `prologs`: a launch begins with one on each node."""
    match effect:
        case LaunchBatch(job_id):
            job = cluster.jobs.get(job_id)
            if job is None or not job.batch_host:
                return []
            names = cluster.names_in(job.preparing) or (job.node_names if prologs else ())
            before = [Task(Kind.PROLOG, name, job_id, job.restarts) for name in names]
            return [*before, Task(Kind.LAUNCH, job.batch_host, job_id, job.restarts)]
        case TerminateJob(job_id, nodes):
            job = cluster.jobs.get(job_id)
            restarts = job.restarts if job else 0
            return [Task(Kind.TERMINATE, name, job_id, restarts) for name in nodes]
        case SignalJob(job_id, nodes):
            signal = msgspec.structs.replace(effect, nodes=())  # or each hash of a task would take all their names
            job = cluster.jobs.get(job_id)
            return [Task(Kind.SIGNAL, name, job_id, job.restarts if job else 0, signal) for name in nodes]
        case PauseJob(job_id, nodes):
            return [Task(Kind.PAUSE, name, job_id) for name in nodes]
        case LaunchStep(job_id, step_id, nodes):
            return [Task(Kind.LAUNCH_STEP, name, job_id, step_id=step_id) for name in nodes]
        case ExpireStep(job_id, step_id, nodes):
            return [Task(Kind.EXPIRE_STEP, name, job_id, step_id=step_id) for name in nodes]
        case TellParent(job_id, _, name):
            return [Task(Kind.TELL_PARENT, name, job_id, branch=effect)]
        case CallSruns(job_id, sruns, news, text):
            return [
                Task(Kind.CALL_SRUN, "", job_id, srun=srun, step_id=step, news=news, text=text) for srun, step in sruns
            ]
        case NotifyJob(job_id, text):
            job = cluster.jobs.get(job_id)
            if job is not None and job.is_awaited:
                return [task for call in allocators.told(job, News.MESSAGE, text) for task in tasks_of(call, cluster)]
            return [Task(Kind.NOTIFY, job.batch_host, job_id, text=text)] if job and job.batch_host else []
        case PingNodes(nodes):
            return [Task(Kind.PING, name) for name in nodes]
        case RebootNode(name):
            return [Task(Kind.REBOOT, name)]
    return []


def is_wanted(task: Task, cluster: Cluster, *, again: bool = False) -> bool:
    """Whether the state still asks for this, or asks `again` after a first attempt."""
    if task.kind is Kind.CALL_SRUN:
        return True
    node, job = cluster.nodes.get(task.node), cluster.jobs.get(task.job_id)
    if task.kind is Kind.LOOK_FOR_SUBMITTER:
        return job is not None and allocators.is_unused(cluster, job)
    if task.kind in (Kind.ROLL_CALL, Kind.ROLL_CALL_AFTER_GAP):
        return job is not None and allocators.can_be_asked(cluster, job)
    if node is None or node.is_off or (node.sleep and task.kind not in (Kind.PING, Kind.REGISTER)):
        return False
    match task.kind:
        case Kind.PING:
            return node.state is not NodeState.FUTURE
        case Kind.PROLOG | Kind.SIGNAL:
            if job is None or job.restarts != task.restarts:
                return False
            if task.kind is Kind.PROLOG and job.prolog_taken >> node.index & 1:
                return False
            return job.state in (JobState.RUNNING, JobState.SUSPENDED)
        case Kind.LAUNCH:
            if job is None or (job.restarts, job.batch_host) != (task.restarts, task.node):
                return False  # a launch that failed and waits to be tried again, of a run that is no more
            return job.state is JobState.RUNNING and job.launch == "wanted"
        case Kind.TERMINATE:
            if job is None or job.completing >> node.index & 1:
                return True
            return job.id not in node.jobs and (not again or node.state is NodeState.DOWN or job.id in node.lost)
        case Kind.NOTIFY:
            return job is not None and job.state is JobState.RUNNING
        case Kind.PAUSE:
            return job is not None and not job.is_completing and job.id in node.jobs and task.node in job.pause.untold
        case Kind.LAUNCH_STEP:
            step = cluster.steps.get(task.job_id, NO_STEPS).find(task.step_id or 0)
            return step is not None and task.node in step.unlaunched
        case Kind.EXPIRE_STEP:
            step = cluster.steps.get(task.job_id, NO_STEPS).find(task.step_id or 0)
            return step is not None and step.expired  # not its namesake in the job's next run
        case Kind.TELL_PARENT:
            told = task.branch
            return told is not None and told in step_tree.to_tell(cluster, told.job_id, told.step_id, told.first)
        case Kind.REBOOT:
            return must_be_told(node)
    return True


class Question(NamedTuple):
    """What a node's daemon is asked."""

    address: tuple[str, int]
    msg_type: int
    record: Any
    version: int
    uid: int
    """The user who may read it."""


Asking = Generator[Question, rpc.Answer, rpc.Answer]
Steps = Generator[Question, rpc.Answer, Sent]
