"""The actor that sends all of the controller's RPCs to nodes and sruns, and retries them.

Casts: ExecuteEffects (launch, terminate, signal ...) and BecameActiveLeader from the state manager; StartTasks and
PingOnce from the other node actors; Reconfigured from the application.
Infos: Callback for its sockets; the result of each task; its own timers.
Effects: sends RPCs without blocking (`AgentPool`). Passes their results to the node manager in batches, and the effects
that are not RPCs to the actors that execute them.

The state is disposable. Outstanding work is recorded in the cluster state, from which a new agent resumes it
(`flurm.core.recovery`). A failed task is retried until the state no longer requires it.
"""

from functools import partial
from math import ceil
from typing import Any

import msgspec

from actors.tracer import TRACER, SpanBatch
from flurm.bridge.cluster_config import may_have_stale_nodes
from flurm.bridge.nodes.prologs_health_checks import launches_prologs
from flurm.controller import messages as m
from flurm.controller.agent.actor_loop import ActorLoop, Callback
from flurm.controller.agent.messages import PingOnce, StartTasks, TaskResults
from flurm.controller.agent.pool import AgentPool
from flurm.controller.agent.signal_queues import SignalQueues
from flurm.controller.agent.tasks import (
    CLIENT_CHECKS,
    LAUNCH_GRACE_S,
    AgentTask,
    TaskKind,
    TaskResult,
    is_task_needed,
    tasks_for_effect,
)
from flurm.controller.agent.tree_forwarding import forwardable_tasks
from flurm.controller.ha.blob_sync import repair_blobs
from flurm.controller.names import FAILURE_PROBER, JOB_RECONCILER, NODE_MANAGER, STEP_WAKER
from flurm.controller.tracing.spans import Span
from flurm.controller.worker import Worker
from flurm.core.effects import Effect, ProbeJobNodes, RequestRegistrationLater, SendTimeLimit, WakeMoreSruns
from flurm.core.nodes.heartbeats.liveness import is_monitored
from flurm.core.recovery import outstanding_effects
from flurm.storage.state import job_blob_digests

RETRY_DELAYS_S = (0.5, 1.0, 2.0, 5.0, 10.0)
TIMER_RESOLUTION_S = 0.05
"""Retries and grace periods that end within this time share one timer. Every job has at least one of each."""


class Retry(msgspec.Struct, frozen=True):
    """Delayed work: retry a failed RPC."""

    task: AgentTask
    attempt: int


class LaunchGraceEnd(msgspec.Struct, frozen=True):
    """Delayed work: allow an accepted launch to be resent, and check that its job's client is alive."""

    task: AgentTask


class WorkDue(msgspec.Struct, frozen=True):
    """Timer message: do the work in `State.delayed[tick]`."""

    tick: int


class FlushResults(msgspec.Struct, frozen=True):
    """A message that the agent queues behind the results that are already in its mailbox."""


Message = (
    m.ExecuteEffects | StartTasks | PingOnce | m.BecameActiveLeader | m.Reconfigured
    | Callback | TaskResult | FlushResults | WorkDue
)  # fmt: skip


class State(msgspec.Struct):
    """The tasks that are in flight or await a retry."""

    pool: AgentPool
    in_flight: set[AgentTask] = set()
    retrying: dict[AgentTask, bool] = {}
    """The tasks that have a retry timer, and whether their target responded."""
    unreached: int = 0
    """The number of tasks in `retrying` whose target did not respond."""
    accepted: int = 0
    """The number of launches in `in_flight` that have been accepted, and stay there for their grace period."""
    delayed: dict[int, list[Retry | LaunchGraceEnd]] = {}
    """The work that is due at each multiple of TIMER_RESOLUTION_S on the monotonic clock."""
    results: list[TaskResult] = []
    """The results that the node manager has yet to get."""
    signals: SignalQueues = msgspec.field(default_factory=SignalQueues)
    unnotified: set[str] = set()
    """Nodes that may have missed a change of the managed configuration. They are notified when they next answer."""


class NodeAgent(Worker[Message, State]):
    """Sends launches, terminations, signals and pings to nodes, and retries them."""

    task = "sending requests to nodes"
    essential = (m.ExecuteEffects, Callback, TaskResult, FlushResults)

    def initial_state(self) -> State:
        """Create the pool that runs the tasks, and resume the outstanding work if this controller leads."""
        if self.published.is_active_leader:
            self.cast(self.pid, m.BecameActiveLeader())
        return State(self.system.env.agents(self.system.env, ActorLoop(self.system, self.pid)))

    def handle(self, message: Message, state: State) -> None:
        """Start tasks, continue their I/O or process their results."""
        match message:
            case Callback(run):
                run()
            case TaskResult():
                self._on_result(message, state)
            case FlushResults():
                self._flush_results(state)
            case m.ExecuteEffects(effects):
                self.for_each(effects, lambda effect: self._execute(effect, state))
            case StartTasks():
                self._start_requested(message, state)
            case PingOnce(nodes, on_done):
                for name in nodes:
                    state.pool.start(AgentTask(TaskKind.PROBE, name), 0, self.cluster, on_done)
            case WorkDue(tick):
                self.for_each(state.delayed.pop(tick, ()), lambda work: self._do_delayed(work, state))
            case m.BecameActiveLeader():
                self._recover(state)
            case m.Reconfigured():
                nodes = [name for name, node in self.cluster.nodes.items() if node.facts and is_monitored(node)]
                self.for_each(nodes, lambda name: self._reconfigure_node(name, state))
            case _:
                m.reject_unknown(message)
        counters = self.system.env.counters  # sdiag shows these.
        counters.agents, counters.agent_queue = len(state.in_flight) - state.accepted, state.unreached

    def task_of(self, message: Message) -> str:
        """Report a failure to resume the outstanding work separately."""
        is_recovery = isinstance(message, m.BecameActiveLeader)
        return "resuming node requests after a leader change" if is_recovery else self.task

    def _recover(self, state: State) -> None:
        """Resume the RPCs that the cluster state records, and have the actors that rely on the agent start afresh."""
        for name in (NODE_MANAGER, FAILURE_PROBER, JOB_RECONCILER):
            self.cast(name, m.BecameActiveLeader())
        cluster, state.signals = self.cluster, SignalQueues()
        may_be_stale = self._is_managed and may_have_stale_nodes(cluster, self.now_s())
        state.unnotified = set(cluster.nodes if may_be_stale or self.system.env.config.reconfig_on_restart else ())
        self.cast(self.pid, m.ExecuteEffects(outstanding_effects(cluster)))

    def _execute(self, effect: Effect, state: State) -> None:
        """Start the RPCs that an effect of the state machine asks for, or pass it on."""
        match effect:
            case ProbeJobNodes():
                self.cast(FAILURE_PROBER, effect)
            case SendTimeLimit():
                self.cast(JOB_RECONCILER, effect)
            case WakeMoreSruns():
                self.cast(STEP_WAKER, effect)
            case RequestRegistrationLater():
                self.cast(NODE_MANAGER, effect)
            case _:
                cluster, config = self.cluster, self.system.env.config
                tasks = tasks_for_effect(effect, cluster, prologs=launches_prologs(config))
                if len(tasks) > config.tree_width:
                    unsent = [task for task in tasks if task not in state.in_flight and task not in state.retrying]
                    self._start_forwarded(forwardable_tasks(unsent, cluster, config.tree_width), state)
                for task in tasks:
                    (self._enqueue_signal if task.kind is TaskKind.SIGNAL else self._start)(task, state)

    def _start_requested(self, request: StartTasks, state: State) -> None:
        if request.forwardable:
            unreached = {task.node for task, reached in state.retrying.items() if not reached}
            pings = [task for task in request.forwardable if task.node not in unreached and task not in state.in_flight]
            self._start_forwarded(pings, state)
        # The retry timer of a client check carries the attempt count, which an overlapping check would lose.
        tasks = [task for task in request.tasks if task.kind not in CLIENT_CHECKS or task not in state.retrying]
        self.for_each(tasks, lambda task: self._start(task, state))

    def _start(self, task: AgentTask, state: State, attempt: int = 0) -> None:
        """Send an RPC, unless it is in flight or obsolete, or this is not the active leader."""
        published = self.published
        cluster = published.cluster
        if (
            published.is_active_leader
            and task not in state.in_flight
            and is_task_needed(task, cluster, is_retry=attempt > 0)
        ):
            state.pool.start(task, attempt, cluster, partial(self.system.info, self.pid))
            state.in_flight.add(task)

    def _start_forwarded(self, tasks: list[AgentTask], state: State) -> None:
        if tasks and self.published.is_active_leader:
            state.pool.start_forwarded(tasks, self.cluster, partial(self.system.info, self.pid))
            state.in_flight.update(tasks)

    def _on_result(self, result: TaskResult, state: State) -> None:
        """Queue a result for the node manager, and start what follows from it, such as a retry."""
        task = result.task
        if not state.results:
            self.cast(self.pid, FlushResults())
        state.results.append(result)
        if result.done and task.kind is TaskKind.LAUNCH:
            state.accepted += 1
            self._delay(LAUNCH_GRACE_S, LaunchGraceEnd(task), state)
        else:
            state.in_flight.discard(task)
        # The next heartbeat is the retry of a ping.
        if not result.done and task.kind not in (TaskKind.PING, TaskKind.REGISTER):
            self._retry_later(result, state)
        if task.kind is TaskKind.SIGNAL:
            self._on_signal_result(result, state)
        if result.was_answered and task.node in state.unnotified:
            self._reconfigure_node(task.node, state)
        elif not result.reached and task.kind is TaskKind.RECONFIGURE and self._is_managed:
            state.unnotified.add(task.node)
        if task.kind is TaskKind.LAUNCH and result.outcome and (job := self.cluster.jobs.get(task.job_id)):
            launches = self.system.env.launches
            launches.record(result.outcome, task.node, job.spec.user_id, result.error, self.monotonic_s())

    def _flush_results(self, state: State) -> None:
        results, state.results, now_s = state.results, [], self.now_s()
        self.cast(NODE_MANAGER, TaskResults(results))
        self.cast(TRACER, SpanBatch(tuple(_span_of(result, now_s) for result in results)))
        if state.unnotified:
            state.unnotified = {name for name in state.unnotified if name in self.cluster.nodes}

    def _retry_later(self, result: TaskResult, state: State) -> None:
        task = result.task
        if task not in state.retrying:  # Heartbeats also resend tasks, and must not add a second timer.
            state.retrying[task] = result.reached
            state.unreached += not result.reached
            delay_s = result.retry_after_s or RETRY_DELAYS_S[min(result.attempt, len(RETRY_DELAYS_S) - 1)]
            self._delay(delay_s, Retry(task, result.attempt + 1), state)
        if not result.reached and task.kind is TaskKind.TERMINATE:  # A job's retry must not wait for a dead node.
            self.cast(FAILURE_PROBER, ProbeJobNodes(task.job_id))
        self._report_blocked_launch(result)

    def _delay(self, delay_s: float, work: Retry | LaunchGraceEnd, state: State) -> None:
        now_s = self.monotonic_s()
        if (tick := ceil((now_s + delay_s) / TIMER_RESOLUTION_S)) not in state.delayed:
            state.delayed[tick] = []
            self.send_after(tick * TIMER_RESOLUTION_S - now_s, WorkDue(tick))
        state.delayed[tick].append(work)

    def _do_delayed(self, work: Retry | LaunchGraceEnd, state: State) -> None:
        task = work.task
        if isinstance(work, Retry):
            state.unreached -= not state.retrying.pop(task)
            (self._send_signal if task.kind is TaskKind.SIGNAL else self._start)(task, state, work.attempt)
        else:
            state.accepted -= 1
            state.in_flight.discard(task)
            self._start(AgentTask(TaskKind.PING_CLIENT, "", task.job_id), state)

    def _report_blocked_launch(self, result: TaskResult) -> None:
        """Report a stuck launch or a missing job script, and start repairing the script.

        The job shows as RUNNING regardless, so the administrator would not notice otherwise.
        """
        env, task = self.system.env, result.task
        if result.is_stuck:
            env.failures.report(
                "launching jobs",
                f"node {task.node} is stuck launching job {task.job_id}: its spool directory may be unresponsive",
            )
        if result.lacks_blobs and task.job_id in self.cluster.jobs:
            env.failures.report("reading job scripts", f"job {task.job_id}: {result.error}")
            digests = job_blob_digests(self.cluster.jobs[task.job_id])
            self.system.beside(
                lambda: repair_blobs(env.store.blobs, digests, env.blob_exchange),
                "repairs a missing or damaged job script",
            )

    @property
    def _is_managed(self) -> bool:
        return self.system.env.config.host_role is not None

    def _reconfigure_node(self, name: str, state: State) -> None:
        task = AgentTask(TaskKind.RECONFIGURE, name)
        if task in state.in_flight and self._is_managed:  # That RPC may predate the change.
            state.unnotified.add(name)
        else:
            state.unnotified.discard(name)
            self._start(task, state)

    def _enqueue_signal(self, task: AgentTask, state: State) -> None:
        """Queue a job signal for in-order delivery to a node, and send it if it is first in its queue."""
        job = self.cluster.jobs.get(task.job_id)
        if job is not None and any(undelivered.node == task.node for undelivered in job.pending_signals):
            state.signals.mark_blocked(task)  # So that their delivery is recorded in the state.
        state.signals.enqueue(task)
        self._send_signal(task, state)

    def _send_signal(self, task: AgentTask, state: State, attempt: int = 0) -> None:
        """Send a job signal to its node if it is first in its queue. If it is obsolete, send the next one."""
        next_task = task if state.signals.is_first(task) and task not in state.in_flight else None
        while next_task is not None:
            self._start(next_task, state, attempt)
            next_task, attempt = None if next_task in state.in_flight else state.signals.dequeue(next_task), 0
        self._persist_signal_queue(task, state)

    def _on_signal_result(self, result: TaskResult, state: State) -> None:
        """Advance the signal queue after a delivery attempt. Only an unreachable node blocks the queue."""
        if not (result.done or result.reached):
            state.signals.mark_blocked(result.task)
        elif (next_task := state.signals.dequeue(result.task)) is not None:
            self._send_signal(next_task, state)
        self._persist_signal_queue(result.task, state)

    def _persist_signal_queue(self, task: AgentTask, state: State) -> None:
        """Propose an update of a job's undelivered signals, if they have changed."""
        command = state.signals.persist_command(task, int(self.now_s()))
        if command and self.published.is_active_leader:
            self.propose(command)

    def terminate(self, reason: Any, state: State) -> None:
        """Close the connections to the nodes."""
        state.pool.close()

    def format_status(self, state: State) -> Any:
        """Return the numbers of tasks that are in flight and that await a retry."""
        return {"in_flight": len(state.in_flight) - state.accepted, "retrying": len(state.retrying)}


def _span_of(result: TaskResult, now_s: float) -> Span:
    task = result.task
    attributes: dict[str, str | int] = {"node": task.node, "job": task.job_id, "error": result.error}
    return Span(f"node {task.kind.value}", now_s - result.duration_us / 1e6, result.duration_us, attributes)
