"""The state machine with which the leader tracks each node's heartbeats, registrations and lost launches.

`step` takes a node's `Liveness` record and an event, and returns the new record and the effects to execute. The records
are local to the leader, and a new leader starts every node as `HEALTHY`. Only conclusions are replicated, as the
commands NodesMissing, NodesResponded and LaunchDone.

Durations are counted in heartbeats. Nodes are also pinged after a leader change and on each reconfigure, but those
pings can fall within one second, so each heartbeat counts as missed at most once.

A node can fail in three independent ways, so its state has three parts. Events that are not listed for a state leave it
unchanged. "The limit" is `Context.max_missed_heartbeats`.

Contact: does anything answer at the node's address? A missed ping marks nothing if the node is already DOWN, or while
consensus has a backlog. A node that was not MARKED is then SILENT, and the next missed ping tries again.

    State       Event                                   Next state  Effect
    any         PingMissed during power saving          ASLEEP
    not MARKED  PingMissed                              MARKED      mark not responding
    any         PingMissed at the limit, without peers  MARKED      mark DOWN
    any         PingMissed at the limit, with peers     MARKED      probe from peers
    any         SilenceConfirmed at the limit                       mark DOWN
    any         RpcAnswered                             RESPONDING  mark responding, unless OVERDUE or QUARANTINED
    any         RegistrationAccepted                    RESPONDING

Registration: is it the node's own, working daemon? One that answers pings may belong to another node, be unable to
reach the controller, or hang on its spool directory. None of these registers on request, so every heartbeat asks a
flurmd again until it does. An OVERDUE node gets no new jobs, but is not set DOWN, because its jobs may be fine and the
controller merely slow. The same request verifies a registration that may come from another daemon (`daemon_identity`).

    State       Event                                   Next state  Effect
    CURRENT     HeartbeatDue(register), LaunchFailed    REQUESTED
    CURRENT     RegistrationReceived, unverified        REQUESTED   defer it, ask the node to register
    REQUESTED   PingMissed                              REQUESTED   the timeout starts again
    REQUESTED   HeartbeatDue after the timeout          OVERDUE     if RESPONDING: warn, mark not responding
    OVERDUE     HeartbeatDue                            OVERDUE     if RESPONDING: warn, mark not responding
    OVERDUE     PingAnswered                                        accept a new cloud instance's deferred registration
    any         PingMissed, and the host is gone                    the same, and the ping does not count as missed
    any         HeartbeatDue, but no flurmd is awake    CURRENT
    any         RegistrationAccepted                    CURRENT     reply to the deferred registration
    any         RegistrationAccepted with orphan jobs   REQUESTED   after a restore: terminate them instead of proposing

Launches: do large messages arrive? A launch that gets no answer while pings do is retried for as long as a silent node
would be given, and then expires. Only another launch can show that the node has recovered, so it is quarantined for a
while and then tried again. The registration timeout is paused meanwhile.

    State        Event                                      Next state   Effect
    any          HeartbeatDue with an expired launch                     ask the node to register
    any          RegistrationProposed without that job      QUARANTINED  mark not responding, requeue the job
    QUARANTINED  RegistrationProposed                       QUARANTINED  mark not responding again
    QUARANTINED  HeartbeatDue                               QUARANTINED  if RESPONDING: warn, mark not responding
    QUARANTINED  HeartbeatDue at its end, or while offline  ALLOWED
    QUARANTINED  RegistrationAccepted from a new daemon     ALLOWED
    QUARANTINED  ResumeRequested by an administrator        ALLOWED      ping
"""

import enum
from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from flurm.core.commands import LaunchDone, NodesMissing, NodesResponded, RegisterNode, UpdateNode
from flurm.core.effects import Done, Rejected
from flurm.core.nodes.gres_validation import needs_gres_report
from flurm.core.nodes.heartbeats import daemon_identity, events
from flurm.core.nodes.heartbeats.effects import (
    AcceptRegistration,
    DeferRegistration,
    Effect,
    LogSilence,
    ProbeFromPeers,
    Propose,
    ReplyToHeld,
    ReportProblem,
    SendPing,
    TerminateOrphans,
)
from flurm.core.nodes.reachability import ReachabilitySurvey
from flurm.core.nodes.updates import update
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag, NodeState
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.select.node_names import known_nodes

REGISTRATION_TIMEOUT_BEATS = 3
QUARANTINE_BEATS = 60
ORPHAN_TIMEOUT_S = 60
"""How long after KillWait a restored node stays out of service for jobs that do not end."""
_POWER_OFF_FLAGS = NodeFlag.POWERED_DOWN | NodeFlag.POWERING_DOWN
_LOST_LAUNCH_HINT = (
    "the network may be dropping large packets (check the MTU), or user lookups on the node may be hanging"
)


class Contact(enum.Enum):
    """Whether a node answers the leader."""

    RESPONDING = enum.auto()
    ASLEEP = enum.auto()
    """It does not answer and is not expected to. ResumeTimeout covers a node that is powering up."""
    SILENT = enum.auto()
    """It has missed a ping, and nothing has been proposed yet."""
    MARKED = enum.auto()
    """It has missed a ping, and NodesMissing has been proposed."""


class Registration(enum.Enum):
    """Whether the leader is waiting for a node to register."""

    CURRENT = enum.auto()
    REQUESTED = enum.auto()
    OVERDUE = enum.auto()


class Launches(enum.Enum):
    """Whether a node is kept out of service because a job launch never reached it."""

    ALLOWED = enum.auto()
    QUARANTINED = enum.auto()


class Liveness(msgspec.Struct, frozen=True):
    """The leader's record of one node's heartbeats, registration and launches."""

    contact: Contact = Contact.RESPONDING
    is_heartbeat_pending: bool = False
    """Whether the latest heartbeat has been neither answered nor counted as missed."""
    missed_pings: int = 0
    missed_heartbeats: int = 0

    registration: Registration = Registration.CURRENT
    registration_beats: int = 0
    """The number of heartbeats since the registration was requested."""
    unverified: RegisterNode | None = None
    """The latest deferred registration."""
    orphan_deadline_s: int = 0
    """When a restored node returns to service even if it still has orphan jobs, or 0 if it has none."""

    launches: Launches = Launches.ALLOWED
    quarantine_beats: int = 0
    """The number of heartbeats until the quarantine ends."""
    unanswered_launches: Mapping[events.JobRun, int] = {}
    """For each launch without an answer, the number of pings that the node has answered since."""
    oversized_jobs: frozenset[int] = frozenset()
    """The jobs whose launch was too large to deliver."""


class Context(msgspec.Struct, frozen=True):
    """The cluster state, time and heartbeat limit under which a node liveness event is handled."""

    cluster: Cluster
    now_s: int
    max_missed_heartbeats: int


HEALTHY = Liveness()
"""The initial state of every node."""

Transition = tuple[Liveness, list[Effect]]


def step(name: str, state: Liveness, event: events.Event, context: Context) -> Transition:
    """Apply a ping, registration or launch event to the leader's liveness record of the node `name`.

    Return the new record and the effects to execute.
    """
    # The node is unknown if it was deleted while an RPC was in flight, or is a dynamic node that has yet to join.
    node = context.cluster.nodes.get(name)
    match event:
        case events.RpcAnswered():
            return _on_rpc_answered(state, name, node, context)
        case events.HeartbeatDue() if node is not None:
            return _on_heartbeat_due(state, event, node, context)
        case events.PingAnswered() if node is not None:
            return _on_ping_answered(state, node, context)
        case events.PingMissed():
            return _on_ping_missed(state, event, node, context)
        case events.RpcUnanswered(error) if state.contact is Contact.RESPONDING:
            return state, [LogSilence(error)]
        case events.SilenceConfirmed() if state.missed_heartbeats >= context.max_missed_heartbeats:
            return state, [Propose(NodesMissing((name,), down=True, now_s=context.now_s), is_optional=True)]
        case events.LaunchSettled(run) if node is not None:
            return _on_launch_settled(state, run)
        case events.LaunchUnanswered() if node is not None:
            return _on_launch_unanswered(state, event, node)
        case events.LaunchFailed() if node is not None:
            return _request_registration(state), []
        case events.RegistrationReceived(command) if node is not None:
            return _on_registration_received(state, command, node)
        case events.RegistrationAccepted():
            return _on_registration_accepted(state, event, node, context)
        case events.RegistrationProposed(command):
            return _on_registration_proposed(state, command, node, context)
        case events.ResumeRequested(command) if state.launches is Launches.QUARANTINED:
            return _on_resume_requested(state, command, name, context)
    return state, []


def is_monitored(node: Node) -> bool:
    """Return whether a node gets heartbeats: it is not FUTURE, powered down or powering down."""
    return node.state is not NodeState.FUTURE and not (node.flags and node.flags & _POWER_OFF_FLAGS)


def awaits_launch(job: Job | None, restarts: int, name: str) -> bool:
    """Return whether this run of a job still has to be launched on the node `name`."""
    if job is None or (job.restarts, job.batch_host) != (restarts, name):
        return False  # The launch is left over from an earlier run of the job.
    return job.state is JobState.RUNNING and job.launch == "wanted"


def unresponsive_nodes(states: Mapping[str, Liveness]) -> dict[str, int]:
    """Return the number of missed pings of each node that is not RESPONDING."""
    return {name: state.missed_pings for name, state in states.items() if state.contact is not Contact.RESPONDING}


def survey_nodes(states: Mapping[str, Liveness], cluster: Cluster) -> ReachabilitySurvey:
    """Divide the nodes in service into silent and responsive ones. A node that is ASLEEP is neither."""
    missed_pings = unresponsive_nodes(states)
    nodes = (cluster.nodes[name] for name in cluster.node_order)
    names = [node.name for node in nodes if is_monitored(node) and node.state is not NodeState.DOWN]
    return ReachabilitySurvey(
        silent=tuple(name for name in names if missed_pings.get(name)),
        responsive=tuple(name for name in names if name not in missed_pings),
    )


def nodes_to_resume(states: Mapping[str, Liveness], command: UpdateNode, cluster: Cluster) -> list[str]:
    """Return the nodes that an update resumes among those kept out of service for a lost job launch."""
    if command.state not in ("idle", "resume", "undrain"):
        return []
    quarantined = {name for name, state in states.items() if state.launches is Launches.QUARANTINED}
    if not quarantined:
        return []
    return [name for name in dict.fromkeys(known_nodes(cluster, command.names) or ()) if name in quarantined]


# Heartbeats and pings


def _on_heartbeat_due(state: Liveness, event: events.HeartbeatDue, node: Node, context: Context) -> Transition:
    """Advance a node's liveness timeouts by one heartbeat, and ping it or ask it to register.

    A node that answers pings but fails to register or to receive launches is reported and marked as not responding.
    """
    state, problem = _advance_quarantine(replace(state, is_heartbeat_pending=True), node)
    if problem is None:
        state, problem = _advance_registration(_request_registration(state) if event.register else state, node)
    effects: list[Effect] = []
    if problem is not None and state.contact is Contact.RESPONDING:
        effects.append(ReportProblem(problem))
        if node.is_up:
            effects.append(Propose(NodesMissing((node.name,), now_s=context.now_s), is_optional=True))
    if is_monitored(node):
        register = (
            event.register
            or state.registration is not Registration.CURRENT
            or needs_gres_report(context.cluster, node)
            or bool(_expired_launches(state, node, context))
        )
        effects.append(SendPing(register))
    return state, effects


def _on_rpc_answered(state: Liveness, name: str, node: Node | None, context: Context) -> Transition:
    """Reset a node's missed pings after any answer, and propose marking a silent node as responding.

    It stays marked while its registration is overdue or it is out of service for a lost job launch.
    """
    # A previous leader may have set the flag.
    was_silent = state.missed_pings or (node is not None and node.flags and node.flags & NodeFlag.NO_RESPOND)
    if was_silent and state.registration is not Registration.OVERDUE and state.launches is Launches.ALLOWED:
        return _restore_contact(state), [Propose(NodesResponded((name,), now_s=context.now_s))]
    return _restore_contact(state), []


def _on_ping_answered(state: Liveness, node: Node, context: Context) -> Transition:
    """Count an answered ping against each job launch that the node has not answered.

    If the node's registration is overdue and a new cloud instance is waiting to register, accept that instead.
    """
    # Addresses are reused, so a daemon that answers but never registers shows that the old cloud instance is gone.
    if state.registration is Registration.OVERDUE and (effects := _accept_replacement(state, node, context)):
        return state, effects
    if not state.unanswered_launches:
        return state, []
    aged = {run: pings + 1 for run, pings in state.unanswered_launches.items() if run[0] in node.jobs}
    return replace(state, unanswered_launches=aged), []


def _on_ping_missed(state: Liveness, event: events.PingMissed, node: Node | None, context: Context) -> Transition:
    """Count a node's missed ping, which may mark it as not responding or DOWN.

    If the host is gone and a new cloud instance is waiting to register, accept that instead.
    """
    effects: list[Effect] = []
    if node is not None:
        # Jobs outlive a stopped or hung daemon, so the host itself must be gone before another takes its place.
        if not event.is_host_up and (replacement := _accept_replacement(state, node, context)):
            return state, replacement
        if state.unverified is not None:
            problem = f"the node daemon is running, but the controller cannot reach it ({event.error})"
            effects.append(ReportProblem(problem))
        # The silence explains why launches and registration requests have had no effect.
        state = replace(state, unverified=None, unanswered_launches={})
        if state.registration is Registration.REQUESTED:
            state = replace(state, registration_beats=0)
    if state.contact is Contact.RESPONDING:
        effects.append(LogSilence(event.error))
    state, consequences = _count_missed_ping(state, event, node, context)
    return state, effects + consequences


def _count_missed_ping(state: Liveness, event: events.PingMissed, node: Node | None, context: Context) -> Transition:
    """Mark a node as not responding on its first missed ping, and as DOWN after too many missed heartbeats."""
    if node is not None and (node.sleep or node.is_powered_off or node.is_booting_for_job):
        return replace(state, contact=Contact.ASLEEP, missed_pings=0, missed_heartbeats=0), []
    state = replace(
        state,
        contact=Contact.MARKED if state.contact is Contact.MARKED else Contact.SILENT,
        is_heartbeat_pending=False,
        missed_pings=state.missed_pings + 1,
        missed_heartbeats=state.missed_heartbeats + state.is_heartbeat_pending,
    )
    if node is None or node.state is NodeState.DOWN:
        return state, []
    is_at_limit = state.missed_heartbeats >= context.max_missed_heartbeats
    effects: list[Effect] = [ProbeFromPeers()] if is_at_limit and event.has_peers else []
    down = is_at_limit and not event.has_peers
    if (down or state.contact is Contact.SILENT) and event.can_propose:
        state = replace(state, contact=Contact.MARKED)
        effects.append(Propose(NodesMissing((node.name,), down=down, now_s=context.now_s)))
    return state, effects


def _restore_contact(state: Liveness) -> Liveness:
    """Return a node's liveness record as responding, with its missed pings and heartbeats reset."""
    return replace(state, contact=Contact.RESPONDING, is_heartbeat_pending=False, missed_pings=0, missed_heartbeats=0)


# Registrations


def _on_registration_received(state: Liveness, command: RegisterNode, node: Node) -> Transition:
    """Defer a registration that may be from another daemon, and ask the node's address to register."""
    was_requested = state.registration is not Registration.CURRENT
    if not daemon_identity.needs_verification(command, node, was_requested=was_requested):
        return state, []
    defer = DeferRegistration(command, hold_reply=daemon_identity.may_have_orphan_jobs(command, node))
    if not is_monitored(node):
        return state, [defer]
    return replace(_request_registration(state), unverified=command), [SendPing(register=True), defer]


def _on_registration_accepted(
    state: Liveness, event: events.RegistrationAccepted, node: Node | None, context: Context
) -> Transition:
    """Mark a node as responding and registered, and answer any deferred registration under its name.

    Warn of conflicting daemons. A restarted daemon ends the quarantine that follows a lost job launch.
    """
    state, command = _restore_contact(state), event.command
    if node is None:
        return state, []
    effects: list[Effect] = []
    if event.held is not None:
        was_requested = state.registration is not Registration.CURRENT
        reply = daemon_identity.reply_to_unverified(event.held, command, context.cluster) if was_requested else Done()
        effects.append(ReplyToHeld(reply))
    if problem := daemon_identity.conflict_warning(state.unverified, command, node):
        effects.append(ReportProblem(problem))
    if daemon_identity.is_flurmd_startup(command) or daemon_identity.is_new_daemon(command, node):
        state = _end_quarantine(state)
    state = replace(state, registration=Registration.CURRENT, registration_beats=0, unverified=None)
    state, terminations = _terminate_orphans_after_restore(state, command, node, context)
    return state, effects + terminations


def _terminate_orphans_after_restore(
    state: Liveness, command: RegisterNode, node: Node, context: Context
) -> Transition:
    """Keep a node out of service until the jobs that it started after the restored backup have ended.

    Such a job is pending again. If it restarted on this node at once, the exit of its old run would end the new one.
    """
    # A node that has moved cannot be reached until its registration is applied.
    orphans = set(command.jobs) - set(node.jobs) if node.is_restored and not _has_moved(command, node) else set()
    deadline_s = state.orphan_deadline_s or context.now_s + context.cluster.settings.kill_wait_s + ORPHAN_TIMEOUT_S
    if not orphans or context.now_s >= deadline_s:
        return replace(state, orphan_deadline_s=0), []
    state = replace(_request_registration(state), orphan_deadline_s=deadline_s)
    return state, [TerminateOrphans(tuple(sorted(orphans)))]


def _has_moved(command: RegisterNode, node: Node) -> bool:
    """Return whether a registration gives the node another address or port."""
    joining = command.dynamic_node or node
    address = command.reached_at[0] if command.reached_at else joining.address
    return (address, joining.port) != (node.address, node.port)


def _request_registration(state: Liveness) -> Liveness:
    """Record that the leader is waiting for the node to register, unless it already is."""
    return replace(state, registration=Registration.REQUESTED) if state.registration is Registration.CURRENT else state


def _advance_registration(state: Liveness, node: Node) -> tuple[Liveness, str | None]:
    """Count a heartbeat against a requested registration. Also return a warning if it is overdue."""
    if state.registration is Registration.CURRENT:
        return state, None
    if not daemon_identity.is_awake_flurmd(node):
        return replace(state, registration=Registration.CURRENT, registration_beats=0), None
    state = replace(state, registration_beats=state.registration_beats + 1)
    if state.registration_beats <= REGISTRATION_TIMEOUT_BEATS:
        return state, None
    return replace(state, registration=Registration.OVERDUE), (
        f"{daemon_identity.format_address(node)} answers pings, but the node does not register: the address may belong "
        "to another node's daemon, the node may be unable to reach this controller, or its spool directory may be "
        "unresponsive"
    )


def _accept_replacement(state: Liveness, node: Node, context: Context) -> list[Effect]:
    """Return the effect that accepts the deferred registration, if it comes from a new cloud instance."""
    if state.unverified is None or not daemon_identity.is_replacement_instance(state.unverified, node):
        return []
    return [AcceptRegistration(state.unverified.with_(now_s=context.now_s))]


# Lost launches and quarantine


def _on_launch_settled(state: Liveness, run: events.JobRun) -> Transition:
    """Stop tracking a job launch as unanswered by the node. `run` is (job id, restart count)."""
    if run not in state.unanswered_launches:
        return state, []
    remaining = dict(state.unanswered_launches)
    del remaining[run]
    return replace(state, unanswered_launches=remaining), []


def _on_launch_unanswered(state: Liveness, event: events.LaunchUnanswered, node: Node) -> Transition:
    """Track a job launch that the node did not answer, and warn if it was too large or pings succeed."""
    job_id, answered_pings = event.run[0], state.unanswered_launches.get(event.run, 0)
    state = replace(state, unanswered_launches={**state.unanswered_launches, event.run: answered_pings})
    if event.is_too_large:
        state = replace(state, oversized_jobs=(state.oversized_jobs | {job_id}).intersection(node.jobs))
        problem = f"the network is too slow to send the node the script and environment of job {job_id} ({event.error})"
    elif answered_pings:
        problem = (
            f"the node answers heartbeats, but not the launch of job {job_id} ({event.error}): {_LOST_LAUNCH_HINT}"
        )
    else:
        return state, []
    return state, [ReportProblem(problem)]


def _on_registration_proposed(
    state: Liveness, command: RegisterNode, node: Node | None, context: Context
) -> Transition:
    """Fail the long-unanswered job launches that a node's registration does not list.

    Unless they were merely too large, the node is quarantined: it is kept marked as not responding for a while.
    """
    failed = [
        LaunchDone(job_id, restarts, "no answer", now_s=command.now_s)
        for job_id, restarts in _expired_launches(state, node, context)
        if job_id not in command.jobs and not daemon_identity.is_flurmd_startup(command)
    ]
    # An oversized script says nothing about other jobs, and would quarantine one node after another.
    if any(launch.job_id not in state.oversized_jobs for launch in failed):
        state = replace(state, launches=Launches.QUARANTINED, quarantine_beats=QUARANTINE_BEATS)
    effects: list[Effect] = []
    if state.launches is Launches.QUARANTINED:
        effects.append(Propose(NodesMissing((command.name,), now_s=command.now_s)))
    return state, [*effects, *map(Propose, failed)]


def _on_resume_requested(state: Liveness, command: UpdateNode, name: str, context: Context) -> Transition:
    """End the quarantine of a node that lost a job launch and ping it, if the resume is permitted."""
    # The update is not committed yet, so a dry run checks the user's permission and the node's state.
    if isinstance(update(context.cluster, replace(command, names=name, changes={})).reply, Rejected):
        return state, []
    return _end_quarantine(state), [SendPing()]


def _expired_launches(state: Liveness, node: Node | None, context: Context) -> list[events.JobRun]:
    """Return the batch launches that are still needed and have been unanswered for too long."""
    if not state.unanswered_launches or node is None or node.sleep or node.is_powered_off:
        return []
    jobs = context.cluster.jobs
    return [
        (job_id, restarts)
        for (job_id, restarts), answered_pings in state.unanswered_launches.items()
        if answered_pings >= context.max_missed_heartbeats
        and awaits_launch(jobs.get(job_id), restarts, node.name)
        and jobs[job_id].is_batch
    ]


def _advance_quarantine(state: Liveness, node: Node) -> tuple[Liveness, str | None]:
    """Count one heartbeat off the time that a node stays out of service after a lost job launch.

    Return the new record, and a warning if this quarantine continues.
    """
    if state.launches is Launches.ALLOWED:
        return state, None
    if state.quarantine_beats <= 1 or daemon_identity.is_offline(node):
        return _end_quarantine(state), None
    return replace(state, quarantine_beats=state.quarantine_beats - 1), (
        "a job launch never reached the node, so it is temporarily quarantined and gets no jobs "
        f"(to end the quarantine, run `scontrol update nodename={node.name} state=idle`): {_LOST_LAUNCH_HINT}"
    )


def _end_quarantine(state: Liveness) -> Liveness:
    """Return a node's liveness record with job launches allowed again after a lost launch."""
    return replace(state, launches=Launches.ALLOWED, quarantine_beats=0)
