"""The node manager actor, which decides whether each node is alive from its heartbeats and registrations.

Calls: "status" -> dict.
Casts: NodeRequest from the job manager, which is answered after its commit, if it needs one; TaskResults,
RequestRegistrationLater and BecameActiveLeader from the agent; Reconfigured from the application; ProbeNodes from the
leader, which asks which nodes this controller can reach.
Infos: ProbeResult from each peer that was asked; its own timers.
Effects: has the agent (`actors.nodes.agent`) ping nodes, and publishes their loads and registration times. Proposes
node commands, and the commands that follow from RPC results, because their order relative to registrations matters.

`flurm.core.nodes.heartbeats.liveness` makes the decisions. This actor feeds it events and executes its effects.
"""

from collections.abc import Iterable, Iterator
from itertools import takewhile
from math import ceil
from typing import Any

import msgspec
import structlog

from flurm.bridge.info.nodes import NodeLoad
from flurm.bridge.nodes.prologs_health_checks import is_check_due_after_boot
from flurm.config.select_types import select_type_warning
from flurm.controller import messages as m
from flurm.controller.agent import node_probes
from flurm.controller.agent.messages import CheckJobs, StartTasks, TaskResults
from flurm.controller.agent.tasks import LAUNCH_GRACE_S, AgentTask, TaskKind, TaskResult, backdate_for_recent_launches
from flurm.controller.agent.tree_forwarding import forwardable_pings, is_large_cluster
from flurm.controller.mailbox_depth import is_keeping_up
from flurm.controller.names import CONSENSUS, JOB_RECONCILER, NODE_AGENT
from flurm.controller.worker import Worker
from flurm.core import commands as c
from flurm.core import failover_grace
from flurm.core.effects import Done, PingNodes, RequestRegistrationLater, TerminateJob
from flurm.core.nodes import dynamic, registration
from flurm.core.nodes.heartbeats import effects as liveness_effects
from flurm.core.nodes.heartbeats import events, liveness
from flurm.core.records.nodes import Node
from flurm.otp import Reply, Sender, TimerRef

HEARTBEATS_PER_REGISTRATION = 20
"""All nodes are asked to register, and so to list their jobs, at this interval. This detects lost jobs.

In a large cluster, the nodes take turns, because thousands of registrations at once would saturate the controller.
"""
HEARTBEAT_SLICE_S = 0.1
NODES_PER_SLICE, JOBS_PER_SLICE = 16, 1000
"""A heartbeat round is split into slices of this size, `HEARTBEAT_SLICE_S` apart, so that launches do not wait for it.

Slices are larger if the round would otherwise take more than half of the heartbeat interval.
"""
NODES_PER_RECOVERY_SLICE = 32
"""A new leader also pings in slices. Pinging all nodes at once could delay Raft enough to cause another election."""
ORPHAN_RECHECK_S = 2
"""How often a restored node is asked whether its orphan jobs have ended."""
REGISTRATION_HOLD_S = 2.0

log = structlog.get_logger(__name__)


class Heartbeat(msgspec.Struct, frozen=True):
    """Timer message: start a heartbeat round."""


class HeartbeatSlice(msgspec.Struct, frozen=True):
    """Timer message: do one part of a heartbeat round."""

    event: events.HeartbeatDue
    nodes: list[str]
    job_ids: list[int]


class HeldRegistration(msgspec.Struct, frozen=True):
    """A registration whose reply is delayed until the node is verified. Also its timeout message."""

    command: c.RegisterNode
    reply_to: Sender


class RecheckDue(msgspec.Struct, frozen=True):
    """Timer message: ask a node to register again."""

    node: str


Message = (
    TaskResults | m.NodeRequest | HeldRegistration | RequestRegistrationLater | RecheckDue
    | Heartbeat | HeartbeatSlice | PingNodes | node_probes.ProbeNodes | node_probes.ProbeResult
    | m.BecameActiveLeader | m.Reconfigured
)  # fmt: skip


class State(msgspec.Struct):
    """This leader's observations of the nodes."""

    timer: TimerRef
    heartbeats: int = 1
    requests: int = 0
    nodes: dict[str, liveness.Liveness] = {}
    """The liveness of each node whose state differs from `liveness.HEALTHY`."""
    held: dict[str, HeldRegistration] = {}
    recheck_nodes: set[str] = set()
    """Nodes for which another registration request is scheduled."""
    recent_launches: dict[AgentTask, float] = {}
    """The launches that nodes have accepted, oldest first, with the end of their grace period."""
    peer_check: node_probes.PeerCheck = msgspec.field(default_factory=node_probes.PeerCheck)


class NodeManager(Worker[Message, State]):
    """Registers nodes, monitors their heartbeats and marks them down when they stop answering."""

    vsn = 1
    task = "checking node heartbeats"
    essential = (TaskResults,)

    def initial_state(self) -> State:
        """Start the heartbeat timer. The agent starts later, and reports if this controller already leads."""
        return State(self.send_after(self._heartbeat_interval_s(), Heartbeat()))

    def handle_call(self, request: Any, sender: Sender, state: State) -> Reply:
        """Answer "status" with the RPC counts and the unresponsive nodes."""
        if request == "status":
            return Reply(self.format_status(state), state)
        raise m.UnknownMessageError(repr(request))

    def handle(self, message: Message, state: State) -> None:
        """Handle RPC results, a node command, a heartbeat or a probe between controllers."""
        match message:
            case TaskResults(results):
                self._forget_old_launches(state)
                self.for_each(results, lambda result: self._on_result(result, state))
            case m.NodeRequest(command, reply_to):
                self._on_command(command, reply_to, state)
            case HeldRegistration(command):
                if state.held.get(command.name) is message:
                    self.reply(state.held.pop(command.name).reply_to, Done())
            case RequestRegistrationLater(name, after_s):
                self._recheck_later(name, after_s, state)
            case RecheckDue(name):
                state.recheck_nodes.discard(name)
                self._send(TaskKind.REGISTER, (name,))
            case Heartbeat():
                state.timer = self.send_after(self._heartbeat_interval_s(), message)
                self._run_heartbeat(state)
            case HeartbeatSlice():
                self._run_heartbeat_slice(message, state)
            case PingNodes(names):
                self._send(TaskKind.PING, names)
            case node_probes.ProbeNodes():
                node_probes.ping_nodes(self.system, message)
            case node_probes.ProbeResult():
                silent = state.peer_check.record(self.system, message, liveness.unresponsive_nodes(state.nodes))
                self.for_each(silent, lambda name: self._feed(name, events.SilenceConfirmed(), state))
            case m.BecameActiveLeader():
                self._take_over(state)
            case m.Reconfigured():
                state.timer = self.shorten_timer(state.timer, self._heartbeat_interval_s(), Heartbeat())
            case _:
                m.reject_unknown(message)

    def task_of(self, message: Message) -> str:
        """Report failures with replies and with registrations separately from those with heartbeats."""
        if isinstance(message, TaskResults):
            return "processing node replies"
        if not isinstance(message, m.NodeRequest):
            return self.task
        is_update = isinstance(message.command, c.UpdateNode)
        return "handling lost job launches" if is_update else "processing node registrations"

    def format_status(self, state: State) -> Any:
        """Return the numbers of RPCs in flight and finished so far, and the unresponsive nodes."""
        failures = liveness.unresponsive_nodes(state.nodes)
        return {"under_way": self.system.env.counters.agents, "failures": failures, "requests": state.requests}

    def _send(self, kind: TaskKind, names: Iterable[str]) -> None:
        self.cast(NODE_AGENT, StartTasks([AgentTask(kind, name) for name in names]))

    # The liveness state machine

    def _feed(
        self,
        name: str,
        event: events.Event,
        state: State,
        reply_to: Sender | None = None,
        pings: list[AgentTask] | None = None,
    ) -> list[liveness_effects.Effect]:
        """Pass an event to a node's liveness state machine, and execute and return the effects.

        `reply_to` is the sender of the registration, if the event is the arrival of one. If `pings` is given, a ping is
        added to it instead of being sent.
        """
        env = self.system.env
        context = liveness.Context(env.published.cluster, int(self.now_s()), env.config.max_missed_heartbeats)
        after, effects = liveness.step(name, state.nodes.get(name, liveness.HEALTHY), event, context)
        if after == liveness.HEALTHY:
            state.nodes.pop(name, None)
        else:
            state.nodes[name] = after
        for effect in effects:
            if pings is not None and isinstance(effect, liveness_effects.SendPing):
                pings.append(AgentTask(TaskKind.REGISTER if effect.register else TaskKind.PING, name))
            else:
                self._execute(name, effect, reply_to, state)
        return effects

    def _execute(self, name: str, effect: liveness_effects.Effect, reply_to: Sender | None, state: State) -> None:
        match effect:
            case liveness_effects.SendPing():
                self._send(TaskKind.REGISTER if effect.register else TaskKind.PING, (name,))
            case liveness_effects.Propose(command, is_optional):
                if isinstance(command, c.NodesMissing) and command.down:
                    command = command.with_(last_alive_s=self._last_alive_s(name))
                if not is_optional or is_keeping_up(self.system, CONSENSUS):
                    self.propose(command)
            case liveness_effects.ProbeFromPeers():
                if state.peer_check.is_idle(self.monotonic_s()) and (
                    peers := node_probes.other_voters(self.system.env)
                ):
                    state.peer_check.start(self.system, liveness.survey_nodes(state.nodes, self.cluster), peers)
            case liveness_effects.LogSilence(error):
                log.info("node did not answer", node=name, reason=error)
            case liveness_effects.ReportProblem(problem):
                self._report_node_problem(name, problem)
            case liveness_effects.DeferRegistration() if reply_to is not None:
                self._reply_to_deferred(effect, reply_to, state)
            case liveness_effects.AcceptRegistration(deferred):
                self._register(deferred, None, state, is_verified=True)
            case liveness_effects.ReplyToHeld(reply):
                self.reply(state.held.pop(name).reply_to, reply)
            case liveness_effects.TerminateOrphans(job_ids):
                log.info("terminating jobs that started after the restored backup", node=name, jobs=job_ids)
                self._terminate_jobs(name, job_ids)
                self._recheck_later(name, ORPHAN_RECHECK_S, state)

    def _terminate_jobs(self, name: str, job_ids: Iterable[int]) -> None:
        self.cast(NODE_AGENT, m.ExecuteEffects(tuple(TerminateJob(job_id, (name,)) for job_id in job_ids)))

    def _report_node_problem(self, name: str, problem: str) -> None:
        """Log a node's problem and add it to the health status."""
        log.warning("node problem detected", node=name, reason=problem)
        self.system.env.failures.report("nodes", f"{name}: {problem}")

    def _last_alive_s(self, name: str) -> int:
        """Return when a node's jobs last ran, if it has not registered since an outage of the controllers, or 0."""
        published, node = self.published, self.cluster.nodes.get(name)
        if node is None or published.registered_s.get(name, 0) >= published.active_since_s:
            return 0
        return failover_grace.last_alive_s(self.cluster, node, published.active_since_s, int(self.now_s()))

    # RPC results

    def _on_result(self, result: TaskResult, state: State) -> None:
        """Update a node's liveness from an RPC result, and propose the result's commands."""
        task = result.task
        state.requests += 1
        if result.done and task.kind is TaskKind.LAUNCH:
            state.recent_launches.pop(task, None)
            state.recent_launches[task] = self.monotonic_s() + LAUNCH_GRACE_S
        try:
            if result.was_answered:  # The node must be marked as responding before the result's commands are applied.
                self._feed(task.node, events.RpcAnswered(), state)
        finally:
            for command in result.commands:
                self.propose(command)
        if result.load is not None:
            self.published.loads[task.node] = result.load
        for event in self._later_events(result):
            self._feed(task.node, event, state)

    def _later_events(self, result: TaskResult) -> Iterator[events.Event]:
        """Yield the liveness events of a result other than RpcAnswered."""
        task = result.task
        if task.kind in (TaskKind.PING, TaskKind.REGISTER):
            if not result.reached:
                has_peers = bool(node_probes.other_voters(self.system.env))
                yield events.PingMissed(
                    result.error, result.is_host_up, has_peers, is_keeping_up(self.system, CONSENSUS)
                )
            elif result.was_sent:  # A fault of the controller says nothing about the node.
                yield events.PingAnswered()
            return
        if result.is_stuck or any(isinstance(command, c.LaunchDone) and command.error for command in result.commands):
            yield events.LaunchFailed()
        if task.kind is TaskKind.LAUNCH and (result.was_answered or result.done):
            yield events.LaunchSettled((task.job_id, task.restarts))
        elif task.kind is TaskKind.LAUNCH and not result.reached:
            yield events.LaunchUnanswered((task.job_id, task.restarts), result.error, result.is_too_large)
        if not result.done and not result.reached:
            yield events.RpcUnanswered(result.error)

    def _forget_old_launches(self, state: State) -> None:
        now_s, launches = self.monotonic_s(), state.recent_launches
        for task in list(takewhile(lambda task: launches[task] <= now_s, launches)):
            del launches[task]

    # Node commands

    def _on_command(self, command: c.AnyCommand, reply_to: Sender | None, state: State) -> None:
        if isinstance(command, c.RegisterNode):
            self._register(command, reply_to, state)
            return
        self.propose(command, reply_to)
        if isinstance(command, c.UpdateNode):
            names = liveness.nodes_to_resume(state.nodes, command, self.cluster)
            self.for_each(names, lambda name: self._feed(name, events.ResumeRequested(command), state))

    def _register(
        self, command: c.RegisterNode, reply_to: Sender | None, state: State, *, is_verified: bool = False
    ) -> None:
        """Propose a registration, unless it changes nothing, has to be verified first or has orphan jobs."""
        name, node = command.name, self.cluster.nodes.get(command.name)
        # After a missed ping, NodesMissing may be on its way into the log, and the registration has to follow it.
        has_missed_pings = bool(state.nodes.get(name, liveness.HEALTHY).missed_pings)
        accepted: c.RegisterNode | None = command
        is_redundant = False
        try:
            accepted = self._check_registration(command, reply_to, state, is_verified)
            is_redundant = accepted is not None and not has_missed_pings and self._is_redundant(accepted)
        finally:  # Checks that keep failing must not keep every node out of service.
            if accepted is not None and not is_redundant:
                self.propose(accepted.with_(no_controller_contact=False, sender="", load=None), reply_to)
        if is_redundant and reply_to is not None:
            self.reply(reply_to, Done())
        if accepted is not None:
            self._feed(name, events.RegistrationProposed(accepted), state)
            # The check starts after the proposal, so that the registration cannot undo a drain by the check.
            if is_check_due_after_boot(self.system.env.config, node, command.facts.boot_s):
                self._send(TaskKind.HEALTH, (name,))

    def _is_redundant(self, command: c.RegisterNode) -> bool:
        """Return whether a node without jobs reports only what the state has, so that nothing needs to be written."""
        cluster = self.cluster
        if not self.published.is_active_leader or command.jobs or command.name not in cluster.nodes:
            return False
        if cluster.nodes[command.name].jobs:
            return False
        outcome = registration.register(cluster, command)
        return outcome.cluster is cluster and outcome.reply == Done() and not outcome.effects

    def _check_registration(
        self, command: c.RegisterNode, reply_to: Sender | None, state: State, is_verified: bool
    ) -> c.RegisterNode | None:
        """Return the command to propose for a registration, or None if it is withheld and answered here."""
        name = command.name
        if self.published.is_active_leader and not is_verified:
            effects = self._feed(name, events.RegistrationReceived(command), state, reply_to)
            if any(isinstance(effect, liveness_effects.DeferRegistration) for effect in effects):
                return None
        held = state.held.get(name)
        effects = self._feed(name, events.RegistrationAccepted(command, held.command if held else None), state)
        if any(isinstance(effect, liveness_effects.TerminateOrphans) for effect in effects):
            if reply_to is not None:
                self.reply(reply_to, Done())
            return None
        if name in (cluster := self.cluster).nodes:
            self._check_select_plugin(command)
            self._forget_old_launches(state)
            command = backdate_for_recent_launches(command, state.recent_launches, cluster)
            command = command.with_(last_alive_s=self._last_alive_s(name))
        self._record_registration(command)
        return command

    def _reply_to_deferred(self, deferred: liveness_effects.DeferRegistration, reply_to: Sender, state: State) -> None:
        """Acknowledge a node registration that must be verified first, or delay the reply.

        At most one reply per node is held, for up to REGISTRATION_HOLD_S.
        """
        name = deferred.command.name
        if deferred.hold_reply and name not in state.held:
            held = state.held[name] = HeldRegistration(deferred.command, reply_to)
            self.send_after(REGISTRATION_HOLD_S, held)
        else:
            self.reply(reply_to, Done())

    def _recheck_later(self, name: str, after_s: float, state: State) -> None:
        if name not in state.recheck_nodes:
            state.recheck_nodes.add(name)
            self.send_after(after_s, RecheckDue(name))

    def _check_select_plugin(self, command: c.RegisterNode) -> None:
        """Warn if a starting or newly registered slurmd may not work with the select plugin."""
        if command.facts.is_flurm or (not command.startup and command.name in self.published.registered_s):
            return
        if (problem := select_type_warning(self.system.env.config, command.facts.protocol_version)) is not None:
            self._report_node_problem(command.name, problem)

    def _record_registration(self, command: c.RegisterNode) -> None:
        """Record a node's registration time and load, and warn about partitions that it was not allowed to join."""
        name, published = command.name, self.published
        published.registered_s[name] = self.now_s()
        published.registered_under[name] = self.cluster.fingerprint
        if command.load is not None:
            published.loads[name] = NodeLoad(*command.load)
        if command.startup and command.dynamic_node is not None:
            for partition, reason in dynamic.unjoined_partitions(self.cluster, command.dynamic_node).items():
                log.warning(
                    "node was not added to a partition that it requested", node=name, partition=partition, reason=reason
                )

    # Heartbeats

    def _take_over(self, state: State) -> None:
        """Forget what was known before another controller monitored the nodes, and ping all of them."""
        cluster, step = self.cluster, NODES_PER_RECOVERY_SLICE
        state.nodes, state.peer_check.survey = {}, None
        names = tuple(name for name in cluster.node_order if liveness.is_monitored(cluster.nodes[name]))
        self._send(TaskKind.PING, names[:step])
        for start in range(step, len(names), step):
            self.send_after(start // step * HEARTBEAT_SLICE_S, PingNodes(names[start : start + step]))

    def _run_heartbeat(self, state: State) -> None:
        """Split a heartbeat round over all nodes and active jobs into slices, and run the first one."""
        cluster, published = self.cluster, self.published
        # Deleted nodes would accumulate, because cloud node names never repeat.
        tables = published.loads, published.registered_s, published.registered_under, self.system.env.node_uids
        for table in (*tables, state.nodes):
            for name in [name for name in list(table) if name not in cluster.nodes]:
                del table[name]
        state.peer_check.heartbeat(self.system)
        if not published.is_active_leader:
            return
        event = events.HeartbeatDue(register=state.heartbeats % HEARTBEATS_PER_REGISTRATION == 0)
        state.heartbeats += 1
        first, *later = split_heartbeat(event, list(cluster.nodes), list(cluster.active), self._heartbeat_interval_s())
        for position, part in enumerate(later, 1):
            self.send_after(position * HEARTBEAT_SLICE_S, part)
        self._run_heartbeat_slice(first, state)

    def _run_heartbeat_slice(self, part: HeartbeatSlice, state: State) -> None:
        """Ping or re-register a slice's monitored nodes, and have its jobs checked."""
        if not self.published.is_active_leader:
            return
        if part.job_ids:
            self.cast(JOB_RECONCILER, CheckJobs(part.job_ids))
        cluster, is_large = self.cluster, is_large_cluster(self.cluster)
        nodes = [*filter(None, map(cluster.nodes.get, part.nodes))]
        turn = state.heartbeats % HEARTBEATS_PER_REGISTRATION
        pings: list[AgentTask] = []

        def registers(node: Node) -> bool:
            """Return whether this heartbeat asks the node to register."""
            return node.index % HEARTBEATS_PER_REGISTRATION == turn if is_large else part.event.register

        def check(node: Node) -> None:
            """Count the heartbeat, and repeat the termination of the jobs that the node lost while it was down."""
            self._feed(node.name, events.HeartbeatDue(registers(node)), state, pings=pings)
            if node.lost and node.is_up:
                self._terminate_jobs(node.name, node.lost)

        healthy = {node.name for node in nodes if is_large and node.name not in state.nodes}
        try:
            self.for_each(nodes, check)
        finally:
            names = [ping.node for ping in pings if ping.kind is TaskKind.PING and ping.node in healthy]
            branch = forwardable_pings(names, cluster, self.system.env.config.tree_width, state.heartbeats)
            self.cast(NODE_AGENT, StartTasks(pings, branch))

    def _heartbeat_interval_s(self) -> float:
        interval_ms: int = self.system.env.config.heartbeat_interval
        return interval_ms / 1000


def split_heartbeat(
    event: events.HeartbeatDue, nodes: list[str], job_ids: list[int], interval_s: float
) -> list[HeartbeatSlice]:
    """Split a heartbeat round into at least one slice.

    Slices are consecutive ranges, so adding a node barely changes the time between another node's heartbeats.
    """
    max_slices = max(int(interval_s / 2 / HEARTBEAT_SLICE_S), 1)
    node_step = max(NODES_PER_SLICE, ceil(len(nodes) / max_slices))
    job_step = max(JOBS_PER_SLICE, ceil(len(job_ids) / max_slices))
    return [
        HeartbeatSlice(event, nodes[i * node_step : (i + 1) * node_step], job_ids[i * job_step : (i + 1) * job_step])
        for i in range(max(ceil(len(nodes) / node_step), ceil(len(job_ids) / job_step), 1))
    ]
