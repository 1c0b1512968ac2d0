"""The node manager actor, which handles node commands, heartbeats and all RPCs to nodes and sruns.

Calls: "status" -> dict.
Casts: ExecuteEffects (launch, terminate, signal, ping ...) and BecameActiveLeader from the state manager; Reconfigured
from the application; NodeRequest from the job manager, which is answered after its commit; ProbeNodes from the leader,
which asks which nodes this controller can reach.
Infos: RPC results from the agents; ProbeResult from each peer that was asked; its own timers.
Effects: sends RPCs to node daemons through a bounded agent pool, and proposes commands to consensus.
Errors: an unresponsive node is not an error. An exception is a bug and crashes the actor, and a task that fails again
is skipped (`FailureTracker`).

The actor's own state is disposable. Outstanding work is recorded in the cluster state, from which a new node manager
resumes it (`flurm.core.recovery`). A failed task is retried until the state no longer requires it.
"""

from __future__ import annotations

from typing import Any

import msgspec
import structlog

from actors.tracer import TRACER, SpanBatch
from flurm.bridge.nodes.prologs_health_checks import health_check_schedule, launches_prologs
from flurm.controller import messages as m
from flurm.controller.agent import node_probes, node_rpcs
from flurm.controller.agent.heartbeat_timeouts import HeartbeatTracker
from flurm.controller.agent.pool import AgentPool
from flurm.controller.agent.signal_queues import SignalQueues
from flurm.controller.agent.suspect_nodes import SuspectNodes, backdate_for_recent_launches, select_plugin_warning
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.failure_tracker import FailureTracker
from flurm.controller.ha.blob_sync import repair_blobs
from flurm.controller.mailbox_depth import is_keeping_up
from flurm.controller.names import CONSENSUS
from flurm.controller.tracing.spans import Span
from flurm.core import commands as c
from flurm.core.effects import (
    Done,
    Effect,
    LaunchBatch,
    PingNodes,
    RequestRegistrationLater,
    SyncSuspendState,
    TerminateJob,
    WakeMoreSruns,
)
from flurm.core.nodes import dynamic, gres_validation
from flurm.core.nodes.reachability import ReachabilitySurvey
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag, NodeState
from flurm.core.records.nodes import Node
from flurm.core.records.steps import NO_STEPS, JobSteps
from flurm.core.recovery import outstanding_effects
from flurm.otp import GenServer, NoReply, Ok, Reply, Sender, TimerRef
from flurm.storage.state import job_blob_digests

HEARTBEATS_PER_REGISTRATION = 20
"""All nodes are asked to register, and so to list their jobs, at this interval. This detects lost jobs."""
HEALTH_TICK_S = 5.0
"""The delay before the first health check, and the polling interval while none is configured."""
RETRY_DELAYS_S = (0.5, 1.0, 2.0, 5.0, 10.0)
LAUNCH_GRACE_S = 5.0
"""An accepted launch is not resent for this long, even if the state has not recorded it yet.

Slurm's slurmd fails a job that is launched again while it starts.
"""
REGISTRATION_HOLD_S = 2.0
STEP_DEBOUNCE_S, MAX_DEBOUNCE_CHECKS = 0.1, 10
"""More waiting sruns are woken once the job's steps have been unchanged for this long, or after this many checks."""

log = structlog.get_logger(__name__)


class Retry(msgspec.Struct, frozen=True):
    """Timer message: retry a failed RPC task."""

    task: node_rpcs.AgentTask
    attempt: int


class LaunchGraceExpired(msgspec.Struct, frozen=True):
    """Timer message: an accepted launch should by now be recorded in the cluster state."""

    task: node_rpcs.AgentTask


class HeldRegistration(msgspec.Struct, frozen=True):
    """A registration whose reply is delayed until the node is verified. Also its timeout message."""

    command: c.RegisterNode
    reply_to: Sender


class StepDebounce(msgspec.Struct, frozen=True):
    """Timer message: check whether a job's steps have stopped changing before waking more sruns."""

    job_id: int
    steps: JobSteps
    checks: int = 1


class State(msgspec.Struct):
    """The node manager's agent pool, in-flight RPC tasks and heartbeat tracking."""

    agents: AgentPool
    in_flight: set[node_rpcs.AgentTask] = msgspec.field(default_factory=set)
    retrying: set[node_rpcs.AgentTask] = msgspec.field(default_factory=set)
    """Tasks with a retry timer. Heartbeats also resend node tasks, and must not add a second timer."""
    unreached: set[node_rpcs.AgentTask] = msgspec.field(default_factory=set)
    """The tasks in `retrying` whose target did not respond."""
    missed_heartbeats: HeartbeatTracker = msgspec.field(default_factory=HeartbeatTracker)
    recheck_nodes: set[str] = msgspec.field(default_factory=set)
    """Nodes for which another registration request is scheduled."""
    debouncing_jobs: set[int] = msgspec.field(default_factory=set)
    """Jobs for which more waiting sruns are about to be woken."""
    waiting: dict[int, Sender] = msgspec.field(default_factory=dict)
    requests: int = 0
    heartbeats: int = 1
    last_health_checked: str = ""
    """The last node that was health-checked, when the checks cycle through the nodes."""
    timers: dict[str, TimerRef] = msgspec.field(default_factory=dict)
    """The timers with a configurable interval, by message."""
    signals: SignalQueues = msgspec.field(default_factory=SignalQueues)
    suspects: SuspectNodes = msgspec.field(default_factory=SuspectNodes)
    held: dict[str, HeldRegistration] = msgspec.field(default_factory=dict)
    accepted_launches: set[node_rpcs.AgentTask] = msgspec.field(default_factory=set)
    """Launches that nodes have accepted within LAUNCH_GRACE_S."""
    peer_check: node_probes.PeerCheck = msgspec.field(default_factory=node_probes.PeerCheck)


class NodeManager(GenServer[ControllerEnvironment]):
    """An actor that sends the controller's RPCs to node daemons and monitors their heartbeats."""

    vsn = 1
    dispatched = True

    def init(self, args: dict[str, Any]) -> Ok:
        state = State(self.system.env.agents(self.system.env))
        self._start_timer("heartbeat", self._heartbeat_interval_s(), state)
        self._start_timer("health", HEALTH_TICK_S, state)
        return Ok(state, continue_="recover")

    def handle_continue(self, what: Any, state: State) -> NoReply:
        if self.system.env.published.is_active_leader:
            self._recover(state)
        return NoReply(state)

    def _recover(self, state: State) -> None:
        """Resume the outstanding work recorded in the cluster state, and poll all nodes and submitters."""
        cluster = self._cluster()
        state.missed_heartbeats = HeartbeatTracker()  # Another controller has monitored the nodes until now.
        state.peer_check.survey = None
        state.signals, state.suspects = SignalQueues(), SuspectNodes()
        effects: tuple[Effect, ...] = ()
        with self._failures.guard("resuming node requests after a leader change"):
            effects = outstanding_effects(cluster)
        with self._failures.guard("checking node heartbeats"):
            effects += (PingNodes(tuple(name for name in cluster.node_order if _is_monitored(cluster.nodes[name]))),)
        self._execute_effects(effects, state)
        with self._failures.guard("checking that srun and salloc are still running"):
            for job_id in cluster.active:
                self._start_task(node_rpcs.AgentTask(node_rpcs.TaskKind.PING_CLIENT_AFTER_OUTAGE, "", job_id), state)

    @property
    def _failures(self) -> FailureTracker:
        return self.system.env.failures

    def handle_call(self, request: Any, sender: Sender, state: State) -> Reply | NoReply:
        match request:
            case "status":
                return Reply(self.format_status(state), state)
        raise NotImplementedError(repr(request))

    def handle_cast(self, message: Any, state: State) -> NoReply:
        match message:
            case m.ExecuteEffects(effects):
                self._execute_effects(effects, state)
            case m.BecameActiveLeader():
                self._recover(state)
            case node_probes.ProbeNodes():
                node_probes.ping_nodes(message, self._cluster(), state.agents)
            case m.Reconfigured():
                self._reconfigure_nodes(state)
                self._shorten_timer("heartbeat", self._heartbeat_interval_s(), state)
                self._shorten_timer(
                    "health", health_check_schedule(self.system.env.config).tick_s or HEALTH_TICK_S, state
                )
            case m.NodeRequest(c.RegisterNode() as command, reply_to):
                self._handle_registration(command, reply_to, state)
            case m.NodeRequest(command, reply_to):
                self.cast(CONSENSUS, m.propose(command, reply_to))
                if isinstance(command, c.UpdateNode):
                    with self._failures.guard("handling lost job launches"):
                        self._execute_effects(
                            (PingNodes(tuple(state.suspects.release_quarantine(command, self._cluster()))),), state
                        )
            case _:
                raise NotImplementedError(repr(message))
        return NoReply(state)

    def handle_info(self, message: Any, state: State) -> NoReply:
        match message:
            case node_rpcs.TaskResult():
                with self._failures.guard("processing node replies"):
                    self._handle_task_result(message, state)
            case node_probes.ProbeResult():
                with self._failures.guard("checking node heartbeats"):
                    self._mark_down(
                        state.peer_check.record(self.system, message, state.missed_heartbeats.by_node), state
                    )
            case RequestRegistrationLater(name):
                state.recheck_nodes.discard(name)
                self._start_task(node_rpcs.AgentTask(node_rpcs.TaskKind.REGISTER, name), state)
            case HeldRegistration(command) if state.held.get(command.name) is message:
                self.reply(state.held.pop(command.name).reply_to, Done())
            case StepDebounce():
                self._wake_waiting_sruns(message, state)
            case LaunchGraceExpired(task):
                state.accepted_launches.discard(task)
                state.in_flight.discard(task)
                self._start_task(node_rpcs.AgentTask(node_rpcs.TaskKind.PING_CLIENT, "", task.job_id), state)
            case Retry(task, attempt):
                state.retrying.discard(task)
                state.unreached.discard(task)
                (self._send_signal if task.kind is node_rpcs.TaskKind.SIGNAL else self._start_task)(
                    task, state, attempt
                )
            case "heartbeat":
                self._start_timer("heartbeat", self._heartbeat_interval_s(), state)
                self._prune_deleted_nodes()
                state.peer_check.heartbeat(self.system)
                self._run_heartbeat(state)
            case "health":
                tick_s = HEALTH_TICK_S
                with self._failures.guard("scheduling node health checks"):
                    tick_s = self._run_health_checks(state)
                self._start_timer("health", tick_s, state)
        self._update_agent_counters(state)
        return NoReply(state)

    def _update_agent_counters(self, state: State) -> None:
        """Update the agent count and agent queue size that sdiag shows."""
        counters = self.system.env.counters
        counters.agents, counters.agent_queue = (
            len(state.in_flight) - len(state.accepted_launches),
            len(state.unreached),
        )

    def _start_timer(self, timer: str, after_s: float, state: State) -> None:
        state.timers[timer] = self.send_after(after_s, timer)

    def _shorten_timer(self, timer: str, within_s: float, state: State) -> None:
        """Make a pending timer fire within `within_s`, so that a shorter interval takes effect promptly."""
        if (remaining_s := self.cancel_timer(state.timers[timer])) is not None:
            self._start_timer(timer, min(remaining_s, within_s), state)

    def _reconfigure_nodes(self, state: State) -> None:
        """Send a reconfigure RPC to every registered, monitored node."""
        for name, node in self._cluster().nodes.items():
            if node.facts is not None and _is_monitored(node):
                self._start_task(node_rpcs.AgentTask(node_rpcs.TaskKind.RECONFIGURE, name), state)

    def _handle_registration(self, command: c.RegisterNode, reply_to: Sender | None, state: State) -> None:
        """Accept a node registration, or first check with the node if the registration is unverified."""
        with self._failures.guard("processing node registrations"):
            node = self._cluster().nodes.get(command.name)
            if (
                node is not None
                and self.system.env.published.is_active_leader
                and state.suspects.needs_verification(command, node)
            ):
                self._verify_registration(command, node, reply_to, state)
                return
        self._accept_registration(command, reply_to, state)

    def _accept_registration(self, command: c.RegisterNode, reply_to: Sender | None, state: State) -> None:
        """Propose a node registration, report problems that it reveals, and handle lost launches."""
        env = self.system.env
        with self._failures.guard("processing node registrations"):
            if (node := self._cluster().nodes.get(command.name)) is not None:
                if (held := state.held.pop(node.name, None)) is not None:
                    self.reply(
                        held.reply_to, state.suspects.reply_to_unverified(held.command, command, self._cluster())
                    )
                self._report_node_problem(node, state.suspects.on_registration(command, node))
                self._report_node_problem(node, select_plugin_warning(command, env.config, env.published.registered_s))
                command = backdate_for_recent_launches(command, state.accepted_launches, self._cluster())
            self._record_registration(command, state)
        self.cast(
            CONSENSUS, m.propose(msgspec.structs.replace(command, no_controller_contact=False, sender=""), reply_to)
        )
        with self._failures.guard("handling lost job launches"):
            for follow_up in state.suspects.commands_after_registration(
                command, self._cluster(), env.config.max_missed_heartbeats
            ):
                self.cast(CONSENSUS, m.propose(follow_up))

    def _verify_registration(
        self, unverified: c.RegisterNode, node: Node, reply_to: Sender | None, state: State
    ) -> None:
        """Ask a node to register again, instead of trusting an unverified registration.

        If the sender may be a leftover daemon, its reply is held until the node responds or REGISTRATION_HOLD_S passes.
        """
        if _is_monitored(node):
            state.suspects.start_verification(unverified)
            self._start_task(node_rpcs.AgentTask(node_rpcs.TaskKind.REGISTER, node.name), state)
        if reply_to is None:
            return
        if node.name not in state.held and state.suspects.may_have_orphan_jobs(unverified, node):
            held = state.held[node.name] = HeldRegistration(unverified, reply_to)
            self.send_after(REGISTRATION_HOLD_S, held)
        else:
            self.reply(reply_to, Done())

    def _report_node_problem(self, node: Node, problem: str | None) -> None:
        """Log a node's problem, if any, and add it to the health status."""
        if problem is not None:
            log.warning("node problem detected", node=node.name, reason=problem)
            self._failures.report("nodes", f"{node.name}: {problem}")

    def _record_registration(self, command: c.RegisterNode, state: State) -> None:
        """Record when a node registered, and warn about partitions that it was not allowed to join."""
        state.missed_heartbeats.record_response(command.name)
        self.system.env.published.registered_s[command.name] = self.now_s()
        self.system.env.published.registered_under[command.name] = self._cluster().fingerprint
        if command.startup and command.dynamic_node is not None:
            for name, reason in dynamic.unjoined_partitions(self._cluster(), command.dynamic_node).items():
                log.warning(
                    "node was not added to a partition that it requested",
                    node=command.name,
                    partition=name,
                    reason=reason,
                )

    def _execute_effects(self, effects: tuple[Effect, ...], state: State) -> None:
        """Turn committed effects into RPC tasks and timers."""
        for effect in effects:
            if isinstance(effect, RequestRegistrationLater) and effect.node not in state.recheck_nodes:
                state.recheck_nodes.add(effect.node)
                self.send_after(effect.after_s, effect)
            if isinstance(effect, WakeMoreSruns) and effect.job_id not in state.debouncing_jobs:
                state.debouncing_jobs.add(effect.job_id)
                self.send_after(
                    STEP_DEBOUNCE_S, StepDebounce(effect.job_id, self._cluster().steps.get(effect.job_id, NO_STEPS))
                )
            with self._failures.guard("sending requests to nodes"):
                for task in node_rpcs.tasks_for_effect(
                    effect, self._cluster(), prologs=launches_prologs(self.system.env.config)
                ):
                    if task.kind is node_rpcs.TaskKind.SIGNAL:
                        self._enqueue_signal(task, state)
                    else:
                        self._start_task(task, state)

    def _enqueue_signal(self, task: node_rpcs.AgentTask, state: State) -> None:
        """Queue a signal for in-order delivery, and send it if it is first."""
        job = self._cluster().jobs.get(task.job_id)
        if job is not None and any(undelivered.node == task.node for undelivered in job.pending_signals):
            state.signals.mark_blocked(task)  # So that their delivery is recorded in the state.
        state.signals.enqueue(task)
        self._send_signal(task, state)

    def _send_signal(self, task: node_rpcs.AgentTask, state: State, attempt: int = 0) -> None:
        """Send a signal if it is first in its queue. If it is obsolete, send the next one instead."""
        next_task = task if state.signals.is_first(task) and task not in state.in_flight else None
        while next_task is not None:
            self._start_task(next_task, state, attempt)
            next_task, attempt = None if next_task in state.in_flight else state.signals.dequeue(next_task), 0
        self._persist_signal_queue(task, state)

    def _handle_signal_result(self, result: node_rpcs.TaskResult, state: State) -> None:
        """Advance the signal queue after a delivery attempt. Only an unreachable node blocks the queue."""
        if not (result.done or result.reached):
            state.signals.mark_blocked(result.task)
        elif (next_task := state.signals.dequeue(result.task)) is not None:
            self._send_signal(next_task, state)
        self._persist_signal_queue(result.task, state)

    def _persist_signal_queue(self, task: node_rpcs.AgentTask, state: State) -> None:
        """Propose an update of a job's undelivered signals, if they have changed."""
        command = state.signals.persist_command(task, int(self.now_s()))
        if command is not None and self.system.env.published.is_active_leader and self._cluster().machine_version >= 2:
            self.cast(CONSENSUS, m.propose(command))

    def _wake_waiting_sruns(self, debounce: StepDebounce, state: State) -> None:
        """Propose waking more of a job's waiting sruns, or check again later if its steps are changing."""
        steps = self._cluster().steps.get(debounce.job_id, NO_STEPS)
        if steps is not debounce.steps and debounce.checks < MAX_DEBOUNCE_CHECKS:
            self.send_after(STEP_DEBOUNCE_S, StepDebounce(debounce.job_id, steps, debounce.checks + 1))
            return
        state.debouncing_jobs.discard(debounce.job_id)
        if self.system.env.published.is_active_leader and not all(waiter.is_notified for waiter in steps.waiting):
            self.cast(CONSENSUS, m.propose(c.WakeWaitingSteps(debounce.job_id, now_s=int(self.now_s()))))

    def _start_task(self, task: node_rpcs.AgentTask, state: State, attempt: int = 0) -> None:
        """Give a task to an agent, unless it is in flight or obsolete, or this is not the active leader."""
        cluster = self._cluster()
        if not self.system.env.published.is_active_leader:
            return
        if task in state.in_flight or not node_rpcs.is_task_needed(task, cluster, is_retry=attempt > 0):
            return
        state.in_flight.add(task)
        state.requests += 1
        self._update_agent_counters(state)
        system, target = self.system, self.pid
        state.agents.start(task, attempt, cluster, lambda result: system.info(target, result))

    def _handle_task_result(self, result: node_rpcs.TaskResult, state: State) -> None:
        """Process an RPC result: update the node's liveness, propose its commands and retry a failure."""
        if result.done and result.task.kind is node_rpcs.TaskKind.LAUNCH:
            state.accepted_launches.add(result.task)
            self.send_after(LAUNCH_GRACE_S, LaunchGraceExpired(result.task))
        else:
            state.in_flight.discard(result.task)
        if result.task.kind is node_rpcs.TaskKind.SIGNAL:
            self._handle_signal_result(result, state)
        name = result.task.node
        attributes: dict[str, str | int] = {"node": name, "job": result.task.job_id, "error": result.error}
        started_s = self.now_s() - result.duration_us / 1e6
        self.cast(
            TRACER, SpanBatch((Span(f"node {result.task.kind.value}", started_s, result.duration_us, attributes),))
        )
        if result.reached:
            self._mark_responding(name, state)
        if result.load is not None:
            self.system.env.published.loads[name] = result.load
        for command in result.commands:
            self.cast(CONSENSUS, m.propose(command))
        if (node := self._cluster().nodes.get(name)) is not None:
            if (successor := state.suspects.replacement_registration(result, node)) is not None:
                self._accept_registration(successor.with_(now_s=int(self.now_s())), None, state)
                return
            self._report_node_problem(node, state.suspects.on_task_result(result, node))
        if result.done:
            return
        self._report_blocked_launch(result)
        if not result.reached and name not in state.missed_heartbeats.by_node:
            log.info("node did not answer", node=name, reason=result.error)
        if result.task.kind in (node_rpcs.TaskKind.PING, node_rpcs.TaskKind.REGISTER):
            if not result.reached:
                self._handle_missed_ping(name, state)
            return
        if result.task not in state.retrying:
            state.retrying.add(result.task)
            if not result.reached:
                state.unreached.add(result.task)
            delay_s = result.retry_after_s or RETRY_DELAYS_S[min(result.attempt, len(RETRY_DELAYS_S) - 1)]
            self.send_after(delay_s, Retry(result.task, result.attempt + 1))

    def _report_blocked_launch(self, result: node_rpcs.TaskResult) -> None:
        """Report a stuck launch or a missing job script, and start repairing the script.

        The job shows as RUNNING regardless, so the administrator would not notice otherwise.
        """
        env, task = self.system.env, result.task
        if result.is_stuck:
            self._failures.report(
                "launching jobs",
                f"node {task.node} is stuck launching job {task.job_id}: its spool directory may be unresponsive",
            )
        if result.lacks_blobs and task.job_id in self._cluster().jobs:
            self._failures.report("reading job scripts", f"job {task.job_id}: {result.error}")
            digests = job_blob_digests(self._cluster().jobs[task.job_id])
            self.system.beside(
                lambda: repair_blobs(env.store.blobs, digests, env.blob_exchange),
                "repairs a missing or damaged job script",
            )

    def _mark_responding(self, name: str, state: State) -> None:
        """Record a node's response, and clear its not-responding flag unless the node is suspect.

        A previous leader may have set the flag.
        """
        node = self._cluster().nodes.get(name)
        was_silent = state.missed_heartbeats.record_response(name) or (
            node is not None and node.flags & NodeFlag.NO_RESPOND
        )
        if was_silent and not state.suspects.is_overdue(name) and name not in state.suspects.quarantined:
            self.cast(CONSENSUS, m.propose(c.NodesResponded(now_s=int(self.now_s()), names=(name,))))

    def _handle_missed_ping(self, name: str, state: State) -> None:
        """Mark a node as not responding on its first missed ping, and as down after too many heartbeats.

        If there are other voting controllers, they probe the node before it is marked down.
        """
        node = self._cluster().nodes.get(name)
        if node is not None and (node.sleep or node.is_powered_off):  # ResumeTimeout covers a node that is powering up.
            state.missed_heartbeats.reset(name)
            return
        silence = state.missed_heartbeats.record_miss(name)
        if node is None or node.state is NodeState.DOWN:
            return
        down = silence.heartbeats >= self.system.env.config.max_missed_heartbeats
        if down and (peers := node_probes.other_voters(self.system.env)):
            self._start_peer_probe(peers, state)
            down = False
        # Otherwise retry at the next heartbeat.
        if (down or not silence.marked) and is_keeping_up(self.system, CONSENSUS):
            silence.marked = True
            self.cast(CONSENSUS, m.propose(c.NodesMissing(now_s=int(self.now_s()), names=(name,), down=down)))

    def _start_peer_probe(self, peers: list[str], state: State) -> None:
        """Ask the other controllers whether they can reach the unresponsive nodes, unless already asked."""
        if not state.peer_check.is_idle(self.monotonic_s()):
            return
        cluster, unanswered = self._cluster(), state.missed_heartbeats.by_node
        nodes = (cluster.nodes[name] for name in cluster.node_order)
        names = [node.name for node in nodes if _is_monitored(node) and node.state is not NodeState.DOWN]
        silent = tuple(name for name in names if name in unanswered and unanswered[name].requests)
        responsive = tuple(name for name in names if name not in unanswered)
        state.peer_check.start(self.system, ReachabilitySurvey(silent, responsive), peers)

    def _mark_down(self, silent: list[str], state: State) -> None:
        """Mark each of the unresponsive nodes down if it has missed enough heartbeats."""
        limit = self.system.env.config.max_missed_heartbeats
        for name in silent:
            if state.missed_heartbeats.by_node[name].heartbeats >= limit and is_keeping_up(self.system, CONSENSUS):
                self.cast(CONSENSUS, m.propose(c.NodesMissing(now_s=int(self.now_s()), names=(name,), down=True)))

    def _prune_deleted_nodes(self) -> None:
        """Remove the entries of deleted nodes, which would accumulate because cloud node names never repeat."""
        env, nodes = self.system.env, self._cluster().nodes
        for table in (env.published.loads, env.published.registered_s, env.published.registered_under, env.node_uids):
            for name in [name for name in list(table) if name not in nodes]:
                del table[name]

    def _run_heartbeat(self, state: State) -> None:
        """Ping or re-register every monitored node, and resend the outstanding RPCs of active jobs."""
        if not self.system.env.published.is_active_leader:
            return
        cluster = self._cluster()
        register_all = state.heartbeats % HEARTBEATS_PER_REGISTRATION == 0
        state.heartbeats += 1
        state.missed_heartbeats.start_round(cluster.nodes)
        state.suspects.retain_nodes(cluster.nodes)
        for name, node in cluster.nodes.items():
            with self._failures.guard("checking node heartbeats"):
                if (
                    problem := state.suspects.on_heartbeat(node, requests_registration=register_all)
                ) and name not in state.missed_heartbeats.by_node:
                    self._mark_suspect(node, problem)
                if _is_monitored(node):
                    lacks_gres_report = gres_validation.needs_gres_report(cluster, node)
                    lost_launches = state.suspects.expired_launches(
                        name, cluster, self.system.env.config.max_missed_heartbeats
                    )
                    should_register = (
                        register_all
                        or lacks_gres_report
                        or lost_launches
                        or name in state.suspects.awaiting_registration
                    )
                    self._start_task(
                        node_rpcs.AgentTask(
                            node_rpcs.TaskKind.REGISTER if should_register else node_rpcs.TaskKind.PING, name
                        ),
                        state,
                    )
            if node.lost and node.is_up:
                self._execute_effects(tuple(TerminateJob(job_id, (name,)) for job_id in node.lost), state)
        for job_id in cluster.active:
            job = cluster.jobs[job_id]
            if job.pinged_by:
                self._ping_submitter(node_rpcs.TaskKind.PING_CLIENT, job_id, state)
            if job.completing:
                self._execute_effects((TerminateJob(job_id, tuple(cluster.names_in(job.completing))),), state)
            elif job.state is JobState.RUNNING and job.launch == "wanted":
                self._execute_effects((LaunchBatch(job_id),), state)
            elif job.suspension.unacked_nodes:
                self._execute_effects((SyncSuspendState(job_id, job.suspension.unacked_nodes),), state)
            elif job.is_interactive and self.system.env.config.inactive_limit:
                self._ping_submitter(node_rpcs.TaskKind.CHECK_INACTIVE, job_id, state)

    def _mark_suspect(self, node: Node, problem: str) -> None:
        """Report a suspect node and mark it as not responding."""
        self._report_node_problem(node, problem)
        if node.is_up and is_keeping_up(self.system, CONSENSUS):
            self.cast(CONSENSUS, m.propose(c.NodesMissing(now_s=int(self.now_s()), names=(node.name,))))

    def _ping_submitter(self, kind: node_rpcs.TaskKind, job_id: int, state: State) -> None:
        """Check that a job's srun or salloc is alive, unless a retry is already scheduled.

        The retry timer carries the attempt count, which would be lost if it fired while another check was in flight.
        """
        if (task := node_rpcs.AgentTask(kind, "", job_id)) not in state.retrying:
            self._start_task(task, state)

    def _run_health_checks(self, state: State) -> float:
        """Start the node health checks that are due, and return the currently configured delay to the next round."""
        checks = health_check_schedule(self.system.env.config)
        if checks.interval_s and self.system.env.published.is_active_leader:
            cluster = self._cluster()
            for name in checks.due_nodes(cluster, state.last_health_checked):
                self._start_task(node_rpcs.AgentTask(node_rpcs.TaskKind.HEALTH, name), state)
            state.last_health_checked = checks.last_in_batch(cluster, state.last_health_checked)
        return checks.tick_s or HEALTH_TICK_S

    def _heartbeat_interval_s(self) -> float:
        interval_ms: int = self.system.env.config.heartbeat_interval
        return interval_ms / 1000

    def _cluster(self) -> Cluster:
        return self.system.env.published.cluster

    def terminate(self, reason: Any, state: State) -> None:
        state.agents.close()

    def format_status(self, state: State) -> Any:
        failures = {name: silence.requests for name, silence in state.missed_heartbeats.by_node.items()}
        return {"under_way": len(state.in_flight), "failures": failures, "requests": state.requests}


def _is_monitored(node: Node) -> bool:
    """Return whether a node gets heartbeats: it is not FUTURE, powered down or powering down."""
    return node.state is not NodeState.FUTURE and not node.flags & (NodeFlag.POWERED_DOWN | NodeFlag.POWERING_DOWN)
