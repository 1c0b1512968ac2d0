"""Agent tasks: units of outgoing work for one node or one srun.

`tasks_for_effect` splits an effect into tasks, and `is_task_needed` checks a task against the current state. A running
task yields `AgentRpc` requests and returns a `TaskResult`.
"""

import enum
from collections.abc import Collection, Generator
from typing import Any, NamedTuple

import msgspec

from flurm.bridge.info.nodes import NodeLoad
from flurm.core import commands as c
from flurm.core import gpu_use
from flurm.core.effects import (
    Effect,
    ExpireStep,
    ForwardStepCompletion,
    LaunchBatch,
    LaunchStep,
    NotifyJob,
    NotifySruns,
    PingNodes,
    PromptRenewal,
    RebootNode,
    SignalJob,
    SrunEvent,
    SyncSuspendState,
    TerminateJob,
)
from flurm.core.jobs import interactive
from flurm.core.nodes.heartbeats.liveness import awaits_launch
from flurm.core.nodes.reboots import has_unsent_reboot
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeState
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.steps import NO_STEPS, Srun
from flurm.core.steps import completion_tree
from flurm.net import rpc
from flurm.net.transport import Transport


class TaskKind(enum.Enum):
    """The kind of request that the controller sends to a node daemon, an srun or a salloc."""

    PROLOG = "prolog"
    LAUNCH = "launch"
    TERMINATE = "terminate"
    SIGNAL = "signal"
    PAUSE = "pause"
    TIME_LIMIT = "time limit"
    LAUNCH_STEP = "launch step"
    EXPIRE_STEP = "expire step"
    FORWARD_STEP_COMPLETION = "tell parent"
    NOTIFY = "notify"
    PING = "ping"
    PROBE = "probe"
    REGISTER = "register"
    RECONFIGURE = "reconfigure"
    REBOOT = "reboot"
    HEALTH = "health"
    BUILTIN_CHECKS = "built-in health checks"
    PROMPT_RENEWAL = "prompt lease renewal"
    NOTIFY_SRUN = "call srun"
    CHECK_INACTIVE = "look for submitter"
    PING_CLIENT = "roll call"
    PING_CLIENT_AFTER_OUTAGE = "roll call after a gap"


CLIENT_CHECKS = (TaskKind.PING_CLIENT, TaskKind.CHECK_INACTIVE)
LAUNCH_GRACE_S = 5.0
"""An accepted launch is not resent for this long, even if the state has not recorded it yet.

Slurm's slurmd fails a job that is launched again while it starts.
"""


class AgentTask(msgspec.Struct, frozen=True):
    """A request to deliver to one node or one srun. Tasks that compare equal are duplicates."""

    kind: TaskKind
    node: str
    """The target node, or an empty string if the target is an srun."""
    job_id: int = 0
    restarts: int = 0
    signal: SignalJob | None = None
    text: str = ""
    srun: Srun | None = None
    step_id: int | None = None
    notification: SrunEvent = SrunEvent.OVER
    branch: ForwardStepCompletion | None = None


class LaunchOutcome(enum.Enum):
    """Whether a node accepted a batch job, or else where the cause of the failure may lie."""

    ACCEPTED = "accepted"
    JOB_FAULT = "job fault"
    NODE_FAULT = "node fault"
    CONTROLLER_FAULT = "controller fault"


class TaskResult(msgspec.Struct, frozen=True):
    """The outcome of one attempt to deliver a controller's request to a node or srun.

    `reached` is whether the target counts as having responded, and `done` means that no retry is needed. `commands` are
    to be proposed to Raft.
    """

    task: AgentTask
    attempt: int
    reached: bool
    done: bool
    commands: tuple[c.AnyCommand, ...] = ()
    error: str = ""
    retry_after_s: float | None = None
    duration_us: int = 0
    load: NodeLoad | None = None
    """The load that the node reported."""
    lacks_blobs: bool = False
    """Whether the task failed because a script or environment is missing or corrupt on this controller."""
    is_stuck: bool = False
    """Whether the node daemon responds but does not get around to the task."""
    is_too_large: bool = False
    """Whether the daemon stopped waiting before it had received the whole request."""
    is_host_up: bool = False
    """For an unanswered heartbeat, whether the host accepted or actively refused the connection."""
    was_sent: bool = True
    """False if the attempt ended before any RPC, so that it says nothing about the node."""
    outcome: LaunchOutcome | None = None
    """For a launch, the outcome that counts toward the controller's health. None if it is not known yet."""

    @property
    def was_answered(self) -> bool:
        """Whether the attempt proves that the target responds."""
        return self.reached and self.was_sent


def tasks_for_effect(effect: Effect, cluster: Cluster, *, prologs: bool = False) -> list[AgentTask]:
    """Split a state machine effect, such as a job launch, into one RPC task per target node or srun.

    With `prologs`, a launch is preceded by a prolog task on each node of the job.
    """
    match effect:
        case LaunchBatch(job_id):
            job = cluster.jobs.get(job_id)
            if job is None or not job.batch_host:
                return []
            names = cluster.names_in(job.prolog_nodes) or (job.node_names if prologs else ())
            prolog_tasks = [AgentTask(TaskKind.PROLOG, name, job_id, job.restarts) for name in names]
            return [*prolog_tasks, AgentTask(TaskKind.LAUNCH, job.batch_host, job_id, job.restarts)]
        case TerminateJob(job_id, nodes):
            job = cluster.jobs.get(job_id)
            restarts = job.restarts if job else 0
            return [AgentTask(TaskKind.TERMINATE, name, job_id, restarts) for name in nodes]
        case SignalJob(job_id, nodes):
            signal = msgspec.structs.replace(effect, nodes=())  # Avoid hashing all node names per task.
            job = cluster.jobs.get(job_id)
            return [AgentTask(TaskKind.SIGNAL, name, job_id, job.restarts if job else 0, signal) for name in nodes]
        case SyncSuspendState(job_id, nodes):
            return [AgentTask(TaskKind.PAUSE, name, job_id) for name in nodes]
        case LaunchStep(job_id, step_id, nodes):
            return [AgentTask(TaskKind.LAUNCH_STEP, name, job_id, step_id=step_id) for name in nodes]
        case ExpireStep(job_id, step_id, nodes):
            return [AgentTask(TaskKind.EXPIRE_STEP, name, job_id, step_id=step_id) for name in nodes]
        case ForwardStepCompletion(job_id, _, name):
            return [AgentTask(TaskKind.FORWARD_STEP_COMPLETION, name, job_id, branch=effect)]
        case NotifySruns(job_id, sruns, notification, text):
            return [
                AgentTask(
                    TaskKind.NOTIFY_SRUN, "", job_id, srun=srun, step_id=step, notification=notification, text=text
                )
                for srun, step in sruns
            ]
        case NotifyJob(job_id, text):
            job = cluster.jobs.get(job_id)
            if job is not None and job.is_interactive:
                return [
                    task
                    for call in interactive.notify_client(job, SrunEvent.MESSAGE, text)
                    for task in tasks_for_effect(call, cluster)
                ]
            return [AgentTask(TaskKind.NOTIFY, job.batch_host, job_id, text=text)] if job and job.batch_host else []
        case PingNodes(nodes):
            return [AgentTask(TaskKind.PING, name) for name in nodes]
        case PromptRenewal(nodes):
            return [AgentTask(TaskKind.PROMPT_RENEWAL, name) for name in nodes]
        case RebootNode(name):
            return [AgentTask(TaskKind.REBOOT, name)]
    return []


def is_task_needed(task: AgentTask, cluster: Cluster, *, is_retry: bool = False) -> bool:
    """Return whether the cluster state still requires an RPC to a node or srun, or a retry of it."""
    if task.kind is TaskKind.NOTIFY_SRUN:
        return True
    node, job = cluster.nodes.get(task.node), cluster.jobs.get(task.job_id)
    if task.kind is TaskKind.CHECK_INACTIVE:
        return job is not None and interactive.is_inactive(cluster, job)
    if task.kind in (TaskKind.PING_CLIENT, TaskKind.PING_CLIENT_AFTER_OUTAGE):
        return job is not None and interactive.can_ping_client(cluster, job)
    if node is None or node.is_powered_off or (node.sleep and task.kind not in (TaskKind.PING, TaskKind.REGISTER)):
        return False
    match task.kind:
        case TaskKind.PING:
            return node.state is not NodeState.FUTURE
        case TaskKind.LAUNCH:
            return awaits_launch(job, task.restarts, task.node)
        case TaskKind.TERMINATE:
            return job is None or _is_termination_needed(job, node, is_retry)
        case TaskKind.PROLOG | TaskKind.SIGNAL | TaskKind.NOTIFY | TaskKind.PAUSE | TaskKind.TIME_LIMIT:
            return job is not None and _is_job_task_needed(task, job, node)
        case TaskKind.LAUNCH_STEP | TaskKind.EXPIRE_STEP | TaskKind.FORWARD_STEP_COMPLETION:
            return _is_step_task_needed(task, cluster)
        case TaskKind.REBOOT:
            return has_unsent_reboot(node)
    return True


def _is_termination_needed(job: Job, node: Node, is_retry: bool) -> bool:
    """Return whether a job is completing on a node, or may have processes there without an allocation."""
    if job.completing >> node.index & 1:
        return True
    return job.id not in node.jobs and (not is_retry or node.state is NodeState.DOWN or job.id in node.lost)


def _is_job_task_needed(task: AgentTask, job: Job, node: Node) -> bool:
    """Return whether a message, suspension, time limit, prolog or signal still applies to a job."""
    if task.kind is TaskKind.NOTIFY:  # A job that is being ended for its use of a GPU is told why.
        return job.state is JobState.RUNNING or (job.is_completing and gpu_use.has_overdrawn(job))
    if task.kind is TaskKind.PAUSE:
        return not job.is_completing and job.id in node.jobs and task.node in job.suspension.unacked_nodes
    if task.kind is TaskKind.PROLOG and job.prolog_accepted >> node.index & 1:
        return False
    return job.restarts == task.restarts and job.state in (JobState.RUNNING, JobState.SUSPENDED)


def _is_step_task_needed(task: AgentTask, cluster: Cluster) -> bool:
    """Return whether a step's completion, launch or expiry still has to reach the node."""
    if task.kind is TaskKind.FORWARD_STEP_COMPLETION:
        branch = task.branch
        return branch is not None and branch in completion_tree.forward_effects(
            cluster, branch.job_id, branch.step_id, branch.first
        )
    step = cluster.steps.get(task.job_id, NO_STEPS).find(task.step_id or 0)
    if task.kind is TaskKind.LAUNCH_STEP:
        return step is not None and task.node in step.unlaunched_nodes
    return step is not None and step.expired  # The job's next run may reuse the step ID.


def backdate_for_recent_launches(
    command: c.RegisterNode, launches: Collection[AgentTask], cluster: Cluster
) -> c.RegisterNode:
    """Backdate a registration's `since_s` so that launches which may have raced with it are not declared lost.

    The state machine compares job start times, which can be long before the launch if PrologSlurmctld, a burst buffer
    or an outage intervened. Backdating makes it query the node again for those jobs.
    """
    name = command.name
    jobs = map(cluster.jobs.__getitem__, cluster.nodes[name].jobs)
    starts_s = (job.start_s for job in jobs if AgentTask(TaskKind.LAUNCH, name, job.id, job.restarts) in launches)
    return command.with_(since_s=min((command.since_s, *starts_s)))


class AgentRpc(NamedTuple):
    """An RPC that an agent task sends to a node daemon or an srun."""

    address: tuple[str, int]
    msg_type: int
    record: Any
    version: int
    uid: int
    """The user who may decode the credential."""
    transport: Transport | None = None
    """The way to an srun. None is the way to a node daemon."""


RpcCoroutine = Generator[AgentRpc, rpc.RpcResponse, rpc.RpcResponse]
TaskCoroutine = Generator[AgentRpc, rpc.RpcResponse, TaskResult]
