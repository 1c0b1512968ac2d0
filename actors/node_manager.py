"""Node manager: owns the rules of nodes, the heartbeat monitor, and everything that is sent to node daemons and sruns.

Calls    "status" -> dict
Casts    Carry(LaunchBatch | TerminateJob | SignalJob | PingNodes | AskAgain ...) and TookCharge from the state manager
         Reconfigured from the application
         NodeRequest(RegisterNode | UpdateNode | CreateNodes | DeleteNodes) from the job manager, answered when it
         is committed
         ProbeNodes from the leader, which wants to know which nodes answer this controller
Infos    Sent(...) from the agents; ProbeResult from each peer that was asked; its own timers
Effects  RPCs to node daemons, by a bounded pool of agents; commands to consensus
Errors   a node that does not answer is a fact, not an error; an exception is a bug and crashes the process. What a new
         process would die of again is left out (`Failures`)

Nothing here is remembered that matters: what must happen stands in the cluster's state, and a new node manager takes
it up again (`flurm.core.recovery`). A task that fails is tried again until the state no longer asks for it.
"""

from __future__ import annotations

from typing import Any

import msgspec
import structlog

from actors import messages as m
from actors.backlog import keeps_up
from actors.environment import ControllerEnvironment
from actors.failures import Failures
from actors.names import CONSENSUS
from actors.net import agent, node_probes
from actors.net.agents import Agents
from actors.net.blob_exchange import mend
from actors.net.doubts import Doubts, doubt_about_plugin, sparing
from actors.net.signal_lines import SignalLines
from actors.net.silences import Silences
from actors.tracer import TRACER, Span, Spans
from flurm.bridge.nodes.programs import health_checks, launches_prologs
from flurm.core import commands as c
from flurm.core.effects import (
    AskAgain,
    CallMoreSruns,
    Done,
    Effect,
    LaunchBatch,
    PauseJob,
    PingNodes,
    TerminateJob,
)
from flurm.core.nodes import dynamic, equipment
from flurm.core.nodes.reachability import Survey
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag, NodeState
from flurm.core.records.nodes import Node
from flurm.core.records.steps import NO_STEPS, JobSteps
from flurm.core.recovery import outstanding
from flurm.otp import GenServer, NoReply, Ok, Reply, Sender, TimerRef
from flurm.storage.state import blobs_of_job

REGISTER_BEATS = 20
"""So many heartbeats from one question to all nodes which jobs they have to the next: what was lost is found then."""
HEALTH_TICK_S = 5.0
"""How soon health checks begin, and how often it is looked whether there are any."""
RETRY_S = (0.5, 1.0, 2.0, 5.0, 10.0)
LAUNCHED_S = 5.0
"""How long a launch that was taken is not sent again, though the state may still ask for it until it has been told:
real slurmd fails a job that is launched a second time while it begins."""
HELD_S = 2.0
CALM_S, CALM_LOOKS = 0.1, 10
"""Further sruns are called when their job's steps have not changed for so long, or have changed so often."""

log = structlog.get_logger(__name__)


class Retry(msgspec.Struct, frozen=True):
    """Timer: try this task again."""

    task: agent.Task
    attempt: int


class Launched(msgspec.Struct, frozen=True):
    """Timer: the state knows by now that a node has taken this launch."""

    task: agent.Task


class Held(msgspec.Struct, frozen=True):
    """A registration whose answer waits until its node has been asked; the timer that ends the wait."""

    command: c.RegisterNode
    reply_to: Sender


class Calm(msgspec.Struct, frozen=True):
    """Timer: look whether the steps of a job are still these."""

    job_id: int
    steps: JobSteps
    looks: int = 1


class State(msgspec.Struct):
    """Tasks under way, missed heartbeats by node, and the agents that send."""

    agents: Agents
    busy: set[agent.Task] = msgspec.field(default_factory=set)
    retrying: set[agent.Task] = msgspec.field(default_factory=set)
    """Tasks with a timer. Each heartbeat sends those for nodes as well, and must not leave one more behind."""
    unreached: set[agent.Task] = msgspec.field(default_factory=set)
    """Those of them that nobody has answered."""
    silences: Silences = msgspec.field(default_factory=Silences)
    in_doubt: set[str] = msgspec.field(default_factory=set)
    """Nodes that are asked to register once more in a while."""
    calling: set[int] = msgspec.field(default_factory=set)
    """Jobs of which further sruns are to be called."""
    waiting: dict[int, Sender] = msgspec.field(default_factory=dict)
    requests: int = 0
    beats: int = 1
    checked: str = ""
    """The last node whose health was checked, where the checks go round."""
    timers: dict[str, TimerRef] = msgspec.field(default_factory=dict)
    """Those whose interval is configured, by their message."""
    signals: SignalLines = msgspec.field(default_factory=SignalLines)
    doubts: Doubts = msgspec.field(default_factory=Doubts)
    held: dict[str, Held] = msgspec.field(default_factory=dict)
    taken: set[agent.Task] = msgspec.field(default_factory=set)
    """Launches that nodes have taken within LAUNCHED_S."""
    peer_check: node_probes.PeerCheck = msgspec.field(default_factory=node_probes.PeerCheck)


class NodeManager(GenServer[ControllerEnvironment]):
    """Talks to node daemons on behalf of the cluster."""

    vsn = 1
    dispatched = True

    def init(self, args: dict[str, Any]) -> Ok:
        state = State(self.system.env.agents(self.system.env))
        self._arm("heartbeat", self._heartbeat_s(), state)
        self._arm("health", HEALTH_TICK_S, state)
        return Ok(state, continue_="recover")

    def handle_continue(self, what: Any, state: State) -> NoReply:
        if self.system.env.published.in_charge:
            self._recover(state)
        return NoReply(state)

    def _recover(self, state: State) -> None:
        """Take up what the state says is still to be done, and ask all nodes what they have."""
        cluster = self._cluster()
        state.silences = Silences()  # another controller has watched the nodes until now
        state.peer_check.survey = None
        state.signals, state.doubts = SignalLines(), Doubts()
        effects: tuple[Effect, ...] = ()
        with self._failures.of("resuming node requests after a leader change"):
            effects = outstanding(cluster)
        with self._failures.of("checking node heartbeats"):
            effects += (PingNodes(tuple(name for name in cluster.node_order if _is_watched(cluster.nodes[name]))),)
        self._carry(effects, state)
        with self._failures.of("checking that srun and salloc are still running"):
            for job_id in cluster.active:
                self._send(agent.Task(agent.Kind.ROLL_CALL_AFTER_GAP, "", job_id), state)

    @property
    def _failures(self) -> Failures:
        return self.system.env.failures

    def handle_call(self, request: Any, sender: Sender, state: State) -> Reply | NoReply:
        match request:
            case "status":
                return Reply(self.format_status(state), state)
        raise NotImplementedError(repr(request))

    def handle_cast(self, message: Any, state: State) -> NoReply:
        match message:
            case m.Carry(effects):
                self._carry(effects, state)
            case m.TookCharge():
                self._recover(state)
            case node_probes.ProbeNodes():
                node_probes.ping_nodes(message, self._cluster(), state.agents)
            case m.Reconfigured():
                self._tell_of_new_configuration(state)
                self._hasten("heartbeat", self._heartbeat_s(), state)
                self._hasten("health", health_checks(self.system.env.config).tick_s or HEALTH_TICK_S, state)
            case m.NodeRequest(c.RegisterNode() as command, reply_to):
                self._take_registration(command, reply_to, state)
            case m.NodeRequest(command, reply_to):
                self.cast(CONSENSUS, m.propose(command, reply_to))
                if isinstance(command, c.UpdateNode):
                    with self._failures.of("handling lost job launches"):
                        self._carry((PingNodes(tuple(state.doubts.forgiven(command, self._cluster()))),), state)
            case _:
                raise NotImplementedError(repr(message))
        return NoReply(state)

    def handle_info(self, message: Any, state: State) -> NoReply:
        match message:
            case agent.Sent():
                with self._failures.of("processing node replies"):
                    self._sent(message, state)
            case node_probes.ProbeResult():
                with self._failures.of("checking node heartbeats"):
                    self._mark_down(state.peer_check.record(self.system, message, state.silences.by_node), state)
            case AskAgain(name):
                state.in_doubt.discard(name)
                self._send(agent.Task(agent.Kind.REGISTER, name), state)
            case Held(command) if state.held.get(command.name) is message:
                self.reply(state.held.pop(command.name).reply_to, Done())
            case Calm():
                self._call_more(message, state)
            case Launched(task):
                state.taken.discard(task)
                state.busy.discard(task)
                self._send(agent.Task(agent.Kind.ROLL_CALL, "", task.job_id), state)
            case Retry(task, attempt):
                state.retrying.discard(task)
                state.unreached.discard(task)
                (self._signal if task.kind is agent.Kind.SIGNAL else self._send)(task, state, attempt)
            case "heartbeat":
                self._arm("heartbeat", self._heartbeat_s(), state)
                self._forget_deleted_nodes()
                state.peer_check.heartbeat(self.system)
                self._beat(state)
            case "health":
                tick_s = HEALTH_TICK_S
                with self._failures.of("scheduling node health checks"):
                    tick_s = self._check_health(state)
                self._arm("health", tick_s, state)
        self._count(state)
        return NoReply(state)

    def _count(self, state: State) -> None:
        """For sdiag."""
        counters = self.system.env.counters
        counters.agents, counters.agent_queue = len(state.busy) - len(state.taken), len(state.unreached)

    def _arm(self, timer: str, after_s: float, state: State) -> None:
        state.timers[timer] = self.send_after(after_s, timer)

    def _hasten(self, timer: str, within_s: float, state: State) -> None:
        """A new interval does not wait for the end of a longer one."""
        if (left_s := self.cancel_timer(state.timers[timer])) is not None:
            self._arm(timer, min(left_s, within_s), state)

    def _tell_of_new_configuration(self, state: State) -> None:
        for name, node in self._cluster().nodes.items():
            if node.facts is not None and _is_watched(node):
                self._send(agent.Task(agent.Kind.RECONFIGURE, name), state)

    def _take_registration(self, command: c.RegisterNode, reply_to: Sender | None, state: State) -> None:
        with self._failures.of("processing node registrations"):
            node = self._cluster().nodes.get(command.name)
            if node is not None and self.system.env.published.in_charge and state.doubts.is_hearsay(command, node):
                self._check(command, node, reply_to, state)
                return
        self._register(command, reply_to, state)

    def _register(self, command: c.RegisterNode, reply_to: Sender | None, state: State) -> None:
        env = self.system.env
        with self._failures.of("processing node registrations"):
            if (node := self._cluster().nodes.get(command.name)) is not None:
                if (held := state.held.pop(node.name, None)) is not None:
                    self.reply(held.reply_to, state.doubts.answer_to(held.command, command, self._cluster()))
                self._tell_of(node, state.doubts.registered(command, node))
                self._tell_of(node, doubt_about_plugin(command, env.config, env.published.registered_s))
                command = sparing(command, state.taken, self._cluster())
            self._registered(command, state)
        self.cast(CONSENSUS, m.propose(msgspec.structs.replace(command, unheard=False, sender=""), reply_to))
        with self._failures.of("handling lost job launches"):
            for each in state.doubts.after(command, self._cluster(), env.config.beats_until_down):
                self.cast(CONSENSUS, m.propose(each))

    def _check(self, hearsay: c.RegisterNode, node: Node, reply_to: Sender | None, state: State) -> None:
        if _is_watched(node):
            state.doubts.check(hearsay)
            self._send(agent.Task(agent.Kind.REGISTER, node.name), state)
        if reply_to is None:
            return
        if node.name not in state.held and state.doubts.may_be_left_over(hearsay, node):
            held = state.held[node.name] = Held(hearsay, reply_to)
            self.send_after(HELD_S, held)
        else:
            self.reply(reply_to, Done())

    def _tell_of(self, node: Node, doubt: str | None) -> None:
        if doubt is not None:
            log.warning("node problem detected", node=node.name, reason=doubt)
            self._failures.tell("nodes", f"{node.name}: {doubt}")

    def _registered(self, command: c.RegisterNode, state: State) -> None:
        state.silences.heard(command.name)
        self.system.env.published.registered_s[command.name] = self.now_s()
        self.system.env.published.registered_under[command.name] = self._cluster().fingerprint
        if command.startup and command.joins is not None:
            for name, why in dynamic.left_out(self._cluster(), command.joins).items():
                log.warning(
                    "node was not added to a partition that it requested", node=command.name, partition=name, reason=why
                )

    def _carry(self, effects: tuple[Effect, ...], state: State) -> None:
        for effect in effects:
            if isinstance(effect, AskAgain) and effect.node not in state.in_doubt:
                state.in_doubt.add(effect.node)
                self.send_after(effect.after_s, effect)
            if isinstance(effect, CallMoreSruns) and effect.job_id not in state.calling:
                state.calling.add(effect.job_id)
                self.send_after(CALM_S, Calm(effect.job_id, self._cluster().steps.get(effect.job_id, NO_STEPS)))
            with self._failures.of("sending requests to nodes"):
                for task in agent.tasks_of(effect, self._cluster(), prologs=launches_prologs(self.system.env.config)):
                    if task.kind is agent.Kind.SIGNAL:
                        self._line_up(task, state)
                    else:
                        self._send(task, state)

    def _line_up(self, task: agent.Task, state: State) -> None:
        job = self._cluster().jobs.get(task.job_id)
        if job is not None and any(each.node == task.node for each in job.owed_signals):
            state.signals.hold_up(task)  # so that the state hears when they have arrived
        state.signals.join(task)
        self._signal(task, state)

    def _signal(self, task: agent.Task, state: State, attempt: int = 0) -> None:
        """Send a signal whose turn it is; where that is wanted no more, the next one."""
        turn = task if state.signals.is_first(task) and task not in state.busy else None
        while turn is not None:
            self._send(turn, state, attempt)
            turn, attempt = None if turn in state.busy else state.signals.leave(turn), 0
        self._note_signals(task, state)

    def _signalled(self, sent: agent.Sent, state: State) -> None:
        """One that fails for another reason than its node's absence keeps none waiting."""
        if not (sent.done or sent.reached):
            state.signals.hold_up(sent.task)
        elif (turn := state.signals.leave(sent.task)) is not None:
            self._signal(turn, state)
        self._note_signals(sent.task, state)

    def _note_signals(self, task: agent.Task, state: State) -> None:
        news = state.signals.news(task, int(self.now_s()))
        if news is not None and self.system.env.published.in_charge and self._cluster().machine_version >= 2:
            self.cast(CONSENSUS, m.propose(news))

    def _call_more(self, calm: Calm, state: State) -> None:
        steps = self._cluster().steps.get(calm.job_id, NO_STEPS)
        if steps is not calm.steps and calm.looks < CALM_LOOKS:
            self.send_after(CALM_S, Calm(calm.job_id, steps, calm.looks + 1))
            return
        state.calling.discard(calm.job_id)
        if self.system.env.published.in_charge and not all(each.called for each in steps.waiting):
            self.cast(CONSENSUS, m.propose(c.CallWaitingSteps(calm.job_id, now_s=int(self.now_s()))))

    def _send(self, task: agent.Task, state: State, attempt: int = 0) -> None:
        """Give a task to an agent, unless it is under way already or the state no longer asks for it."""
        cluster = self._cluster()
        if not self.system.env.published.in_charge:
            return
        if task in state.busy or not agent.is_wanted(task, cluster, again=attempt > 0):
            return
        state.busy.add(task)
        state.requests += 1
        self._count(state)
        system, target = self.system, self.pid
        state.agents.start(task, attempt, cluster, lambda sent: system.info(target, sent))

    def _sent(self, sent: agent.Sent, state: State) -> None:
        if sent.done and sent.task.kind is agent.Kind.LAUNCH:
            state.taken.add(sent.task)
            self.send_after(LAUNCHED_S, Launched(sent.task))
        else:
            state.busy.discard(sent.task)
        if sent.task.kind is agent.Kind.SIGNAL:
            self._signalled(sent, state)
        name = sent.task.node
        facts: dict[str, str | int] = {"node": name, "job": sent.task.job_id, "error": sent.error}
        began_s = self.now_s() - sent.duration_us / 1e6
        self.cast(TRACER, Spans((Span(f"node {sent.task.kind.value}", began_s, sent.duration_us, facts),)))
        if sent.reached:
            self._heard(name, state)
        if sent.load is not None:
            self.system.env.published.loads[name] = sent.load
        for command in sent.commands:
            self.cast(CONSENSUS, m.propose(command))
        if (node := self._cluster().nodes.get(name)) is not None:
            if (successor := state.doubts.successor(sent, node)) is not None:
                self._register(successor.with_(now_s=int(self.now_s())), None, state)
                return
            self._tell_of(node, state.doubts.sent(sent, node))
        if sent.done:
            return
        self._see_to_obstacle(sent)
        if not sent.reached and name not in state.silences.by_node:
            log.info("node did not answer", node=name, reason=sent.error)
        if sent.task.kind in (agent.Kind.PING, agent.Kind.REGISTER):
            if not sent.reached:
                self._silent(name, state)
            return
        if sent.task not in state.retrying:
            state.retrying.add(sent.task)
            if not sent.reached:
                state.unreached.add(sent.task)
            delay_s = sent.retry_after_s or RETRY_S[min(sent.attempt, len(RETRY_S) - 1)]
            self.send_after(delay_s, Retry(sent.task, sent.attempt + 1))

    def _see_to_obstacle(self, sent: agent.Sent) -> None:
        """A job that cannot be launched is RUNNING all the same, so the administrator has to be told."""
        env, task = self.system.env, sent.task
        if sent.is_stuck:
            self._failures.tell(
                "launching jobs",
                f"node {task.node} is stuck launching job {task.job_id}: its spool directory may be unresponsive",
            )
        if sent.lacks_blobs and task.job_id in self._cluster().jobs:
            self._failures.tell("reading job scripts", f"job {task.job_id}: {sent.error}")
            digests = blobs_of_job(self._cluster().jobs[task.job_id])
            self.system.beside(
                lambda: mend(env.store.blobs, digests, env.blob_exchange), "repairs a missing or damaged job script"
            )

    def _heard(self, name: str, state: State) -> None:
        """A node has answered; it may have been marked as silent by the controller that was in charge before."""
        node = self._cluster().nodes.get(name)
        was_silent = state.silences.heard(name) or (node is not None and node.flags & NodeFlag.NO_RESPOND)
        if was_silent and not state.doubts.is_overdue(name) and name not in state.doubts.shunned:
            self.cast(CONSENSUS, m.propose(c.NodesResponded(now_s=int(self.now_s()), names=(name,))))

    def _silent(self, name: str, state: State) -> None:
        """A ping was not answered: the first marks the node, and so many heartbeats set it down."""
        node = self._cluster().nodes.get(name)
        if node is not None and (node.sleep or node.is_off):  # one that is powering up has ResumeTimeout
            state.silences.excuse(name)
            return
        silence = state.silences.unanswered(name)
        if node is None or node.state is NodeState.DOWN:
            return
        down = silence.heartbeats >= self.system.env.config.beats_until_down
        if down and (peers := node_probes.other_voters(self.system.env)):
            self._consult_peers(peers, state)
            down = False
        if (down or not silence.marked) and keeps_up(self.system, CONSENSUS):  # else at the next heartbeat
            silence.marked = True
            self.cast(CONSENSUS, m.propose(c.NodesMissing(now_s=int(self.now_s()), names=(name,), down=down)))

    def _consult_peers(self, peers: list[str], state: State) -> None:
        if not state.peer_check.is_idle(self.monotonic_s()):
            return
        cluster, unanswered = self._cluster(), state.silences.by_node
        nodes = (cluster.nodes[name] for name in cluster.node_order)
        names = [node.name for node in nodes if _is_watched(node) and node.state is not NodeState.DOWN]
        silent = tuple(name for name in names if name in unanswered and unanswered[name].questions)
        responsive = tuple(name for name in names if name not in unanswered)
        state.peer_check.start(self.system, Survey(silent, responsive), peers)

    def _mark_down(self, silent: list[str], state: State) -> None:
        """Mark those of the silent nodes down that have missed enough heartbeats."""
        limit = self.system.env.config.beats_until_down
        for name in silent:
            if state.silences.by_node[name].heartbeats >= limit and keeps_up(self.system, CONSENSUS):
                self.cast(CONSENSUS, m.propose(c.NodesMissing(now_s=int(self.now_s()), names=(name,), down=True)))

    def _forget_deleted_nodes(self) -> None:
        """In a cloud no name comes twice."""
        env, nodes = self.system.env, self._cluster().nodes
        for table in (env.published.loads, env.published.registered_s, env.published.registered_under, env.node_uids):
            for name in [name for name in list(table) if name not in nodes]:
                del table[name]

    def _beat(self, state: State) -> None:
        if not self.system.env.published.in_charge:
            return
        cluster = self._cluster()
        asks_all = state.beats % REGISTER_BEATS == 0
        state.beats += 1
        state.silences.beat(cluster.nodes)
        state.doubts.keep_to(cluster.nodes)
        for name, node in cluster.nodes.items():
            with self._failures.of("checking node heartbeats"):
                if (doubt := state.doubts.beat(node, asks=asks_all)) and name not in state.silences.by_node:
                    self._set_aside(node, doubt)
                if _is_watched(node):
                    is_untold = equipment.is_untold(cluster, node)
                    hopeless = state.doubts.hopeless(name, cluster, self.system.env.config.beats_until_down)
                    asks = asks_all or is_untold or hopeless or name in state.doubts.owing
                    self._send(agent.Task(agent.Kind.REGISTER if asks else agent.Kind.PING, name), state)
            if node.lost and node.is_up:
                self._carry(tuple(TerminateJob(job_id, (name,)) for job_id in node.lost), state)
        for job_id in cluster.active:
            job = cluster.jobs[job_id]
            if job.heard_by:
                self._ask_submitter(agent.Kind.ROLL_CALL, job_id, state)
            if job.completing:
                self._carry((TerminateJob(job_id, tuple(cluster.names_in(job.completing))),), state)
            elif job.state is JobState.RUNNING and job.launch == "wanted":
                self._carry((LaunchBatch(job_id),), state)
            elif job.pause.untold:
                self._carry((PauseJob(job_id, job.pause.untold),), state)
            elif job.is_awaited and self.system.env.config.inactive_limit:
                self._ask_submitter(agent.Kind.LOOK_FOR_SUBMITTER, job_id, state)

    def _set_aside(self, node: Node, doubt: str) -> None:
        """Mark a node as a silent one is, for as long as it is in doubt."""
        self._tell_of(node, doubt)
        if node.is_up and keeps_up(self.system, CONSENSUS):
            self.cast(CONSENSUS, m.propose(c.NodesMissing(now_s=int(self.now_s()), names=(node.name,))))

    def _ask_submitter(self, kind: agent.Kind, job_id: int, state: State) -> None:
        """Not one who is silent: his timer counts the attempts, and is lost where it finds a question under way."""
        if (task := agent.Task(kind, "", job_id)) not in state.retrying:
            self._send(task, state)

    def _check_health(self, state: State) -> float:
        """Have the nodes checked whose turn it is, and say when the next turn is: that may be configured otherwise."""
        checks = health_checks(self.system.env.config)
        if checks.interval_s and self.system.env.published.in_charge:
            cluster = self._cluster()
            for name in checks.due(cluster, state.checked):
                self._send(agent.Task(agent.Kind.HEALTH, name), state)
            state.checked = checks.last(cluster, state.checked)
        return checks.tick_s or HEALTH_TICK_S

    def _heartbeat_s(self) -> float:
        interval_ms: int = self.system.env.config.heartbeat_interval
        return interval_ms / 1000

    def _cluster(self) -> Cluster:
        return self.system.env.published.cluster

    def terminate(self, reason: Any, state: State) -> None:
        state.agents.close()

    def format_status(self, state: State) -> Any:
        failures = {name: silence.questions for name, silence in state.silences.by_node.items()}
        return {"under_way": len(state.busy), "failures": failures, "requests": state.requests}


def _is_watched(node: Node) -> bool:
    return node.state is not NodeState.FUTURE and not node.flags & (NodeFlag.POWERED_DOWN | NodeFlag.POWERING_DOWN)
