"""State manager: owns the applied state.

Calls    Request(command), proposed as it is: from the scheduler engine and the application; Reload after a repair
Casts    Committed, Refused, LeadershipChanged, Restored and TakeSnapshot from consensus; DivergenceChanged
Effects  publishes every applied state as `Published.cluster`; answers proposers; while this controller is in charge,
         hands effects to their owners; on every controller, puts reports into accounting's outbox
Errors   none of its own: rules that fail are answered and logged, the state stays whole

Who reads takes `system.env.published.cluster`: an immutable value, no lock, no message.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import msgspec
import structlog

from actors import messages as m
from actors.environment import ControllerEnvironment
from actors.names import CONSENSUS, FEDERATION_MANAGER, JOB_MANAGER, NODE_MANAGER, SCHEDULER
from actors.net.routing import LEADERSHIP
from actors.published import Applied
from actors.snapshots import write_snapshot
from flurm.accounting.chronicle import reports_of
from flurm.core import commands, machine, snapshot
from flurm.core.apply import apply
from flurm.core.effects import (
    AskAgain,
    Effect,
    JobEnded,
    ProgramsChanged,
    Reply,
    RuleFailed,
    ScheduleSoon,
    SiblingsChanged,
)
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.watching import watched
from flurm.os_errors import in_words
from flurm.otp import GenServer, NoReply, Ok, Sender
from flurm.raft import machine as log_machine
from flurm.raft.effects import TakeSnapshot
from flurm.raft.events import SnapshotTaken
from flurm.raft.records import Configuration, Entry, EntryKind
from flurm.storage.errors import BlobsLost, StorageError

SNAPSHOT_AGAIN = "snapshot again"
SNAPSHOT_RESTED = "snapshot rested"
CHECKPOINT = "checkpoint"
SNAPSHOT_AGAIN_S = 30.0
"""After a failure: a full disk takes somebody some time, and each try costs the disk as much as a snapshot does."""
JOBS_AN_INTERVAL = 100_000
"""With n times as many jobs, snapshots are n intervals apart: a start replays about as long as it reads."""
SNAPSHOT_REST = 25
"""In a rush of entries they are further apart yet: after one that took a second there is none for so many."""
JOBS_AN_INTERVAL_IN_A_RUSH = 10_000
"""But no further than this makes them, where each entry pays for writing one job."""

T = TypeVar("T")
log = structlog.get_logger(__name__)


class State(msgspec.Struct):
    """The applied state and where in the log it stands."""

    cluster: Cluster
    index: int = 0
    term: int = 0
    began_index: int = 0
    """The last entry that it has read from disk."""
    snapshot_index: int = 0
    snapshot_begun: bool = False
    """One is being taken, or has failed and is soon tried again."""
    refused: int = 0
    configuration: Configuration | None = None
    """Of the cluster of controllers at `index`; None while it is the one that consensus began with."""
    leading_term: int = 0
    in_charge: bool = False
    rests: int = 0
    """Snapshots that were taken a moment ago."""

    @property
    def applied(self) -> Applied:
        """An immutable copy of what a snapshot of this state holds."""
        return Applied(self.cluster, self.index, self.term, self.configuration)


class MissingEntries(Exception):
    """Consensus has left out or repeated an entry: a bug, after which only a replay of the log makes things right."""


class StateManager(GenServer[ControllerEnvironment]):
    """The only process that changes what the cluster is."""

    vsn = 1
    dispatched = True

    def init(self, args: dict[str, Any]) -> Ok:
        state = State(Cluster())
        self._load(state)
        self._look_after_checkpoints()
        return Ok(state)

    def _load(self, state: State) -> None:
        """Replace the state with the newest snapshot and the committed entries that follow it."""
        recovered: m.Recovered = self.call(CONSENSUS, m.Recover(), timeout_s=60)
        state.cluster = self._known(lambda: snapshot.load(recovered.snapshot) if recovered.snapshot else Cluster())
        state.index = state.snapshot_index = recovered.index
        state.term, state.leading_term = recovered.term, recovered.leading_term
        state.configuration = recovered.configuration
        self._report_from(state)
        self._replay(state, recovered.entries)
        state.began_index = state.index
        self._publish(state)
        self._bring_blobs()
        self._take_charge_if_due(state)
        self.system.env.published.in_charge = state.in_charge  # its predecessor may have died before it heard otherwise
        self._tell_host(state)
        self._follow_configuration(state)

    def _replay(self, state: State, entries: Sequence[Entry]) -> None:
        """Apply what the log holds. Its effects were carried out then; what was not, the state still says."""
        for entry in entries:
            state.index, state.term = entry.index, entry.term
            if entry.kind is EntryKind.COMMAND:
                command = self._decoded(entry)
                self._keep_blobs(command)
                state.cluster = self._applied(state.cluster, command, entry.index).cluster
            elif entry.kind is EntryKind.CONFIGURATION:
                state.configuration = Configuration.decode(entry.payload)
            elif entry.kind is EntryKind.MACHINE_VERSION:
                state.cluster = self._switched(state.cluster, entry)

    def _applied(self, cluster: Cluster, command: commands.AnyCommand, index: int, *, is_new: bool = False) -> Outcome:
        """Apply a command, and leave what it has changed to whoever keeps accounts; a new one to the traces too."""
        env = self.system.env
        if env.accounts is None and env.export is None:
            return apply(cluster, command)
        change = watched(cluster, command)
        if is_new and env.export is not None:
            env.export.note(change)
        if env.accounts is None:
            return change.outcome
        try:
            env.accounts.note(index, command.now_s, list(reports_of(change, env.store.blobs.get)))
        except Exception as error:  # every controller would die of it, again and again
            log.exception(
                "cannot create accounting records for a state change; it will be missing from the history", index=index
            )
            env.failures.tell("creating accounting records", in_words(error))
        return change.outcome

    def _report_from(self, state: State) -> None:
        """Of what led up to a snapshot nothing is reported here; where nobody kept accounts, nothing is missed."""
        for outbox in self.system.env.outboxes if state.cluster.accounting.keeper != "nobody" else ():
            outbox.go_on_behind(state.index)

    def _switched(self, cluster: Cluster, entry: Entry) -> Cluster:
        """The cluster from here on, with another version of the state machine. Raises Unsupported."""
        return self._known(lambda: machine.switch(cluster, log_machine.decode(entry.payload)))

    def _known(self, make: Callable[[], Cluster]) -> Cluster:
        """What `make` makes, of a machine version that this controller knows. Raises Unsupported."""

        def known() -> Cluster:
            cluster = make()
            machine.check(cluster.machine_version, self.system.env.machine_versions())
            return cluster

        return self._readable(known)

    def _readable(self, read: Callable[[], T]) -> T:
        """What `read` gives. Where a newer release has written it, this controller ends: what others apply from here
        on it cannot. Raises Unsupported."""
        try:
            return read()
        except machine.Unsupported as error:
            log.error("this release cannot read the cluster state; stopping the controller", reason=str(error))
            self.system.env.control.fail(str(error))
            raise

    def _decoded(self, entry: Entry) -> commands.AnyCommand:
        return self._readable(lambda: commands.decode(entry.payload))

    def _keep_blobs(self, command: commands.AnyCommand) -> None:
        """Scripts and environments come with the command that needs them first. They are durable in the log; the
        store syncs them before a snapshot lets the log go. Raises StorageError."""
        if blobs := commands.blobs_in(command):
            self.system.env.store.blobs.keep(blobs)

    def _follow_configuration(self, state: State, again: bool = False) -> None:
        """The cluster may have been configured otherwise than this controller is, by another one; `again`: even if not,
        the files beside what is compared may be new."""
        reading = self.system.env.reading
        wanted = state.cluster.fingerprint
        if reading is None or state.in_charge or not wanted or self.system.env.peers is None:
            return
        if again or reading.fingerprint != wanted:
            self.system.beside(self.system.env.control.follow, "reloads the configuration")

    def _take_charge_if_due(self, state: State) -> None:
        """The first entry of the own term that is applied shows that nothing from before is missing."""
        if state.in_charge or not state.leading_term or state.term != state.leading_term:
            return
        if self.system.env.published.is_diverged:
            return
        state.in_charge = True
        self.system.env.published.in_charge_s = int(self.now_s())
        self.system.env.published.in_charge = True
        log.info("this controller is now the active leader", term=state.term, index=state.index)
        self._tell_host(state)
        for owner in (NODE_MANAGER, JOB_MANAGER, SCHEDULER):
            self.cast(owner, m.TookCharge())
        if state.cluster.federation is not None:
            self.cast(FEDERATION_MANAGER, m.Changed())

    def _give_up_charge(self, state: State) -> None:
        if state.in_charge:
            log.warning("this controller is no longer the active leader", term=state.leading_term, index=state.index)
        state.in_charge = self.system.env.published.in_charge = False
        self._tell_host(state)

    def _tell_host(self, state: State) -> None:
        """One that is alone is no backup while it takes charge."""
        env = self.system.env
        if env.primary_programs is not None and (state.in_charge or env.peers is not None):
            env.primary_programs.tell(leads=state.in_charge)

    def _publish(self, state: State) -> None:
        """Let everybody see the state; neither a ghost nor a replay may put an old one in the place of a newer."""
        self.ensure_alive()
        if state.index >= self._published_index():
            self.system.env.published.cluster, self.system.env.published.cluster_index = state.cluster, state.index
            self.system.env.published.applied = state.applied

    def _published_index(self) -> int:
        return self.system.env.published.cluster_index

    def handle_cast(self, message: Any, state: State) -> NoReply:
        match message:
            case m.Committed(entries, tokens):
                self._apply_all(state, entries, tokens)
            case m.LeadershipChanged(leading_term):
                self._give_up_charge(state)
                state.leading_term = leading_term
                self._take_charge_if_due(state)
            case m.DivergenceChanged():
                if self.system.env.published.is_diverged:
                    self._give_up_charge(state)
                self._take_charge_if_due(state)
            case m.Restored():
                self._restore(message, state)
            case TakeSnapshot():
                self._snapshot(state)
            case m.Refused(m.Proposal(reply_to=reply_to), reason, detail):
                state.refused += 1
                if reason not in LEADERSHIP:  # else whoever leads next is asked again
                    log.error("cannot commit a change to the Raft log", reason=reason.value, detail=detail)
                if reply_to is not None:
                    self.reply(reply_to, m.Unavailable(reason, detail))
            case _:
                raise NotImplementedError(repr(message))
        return NoReply(state)

    def handle_call(self, request: Any, sender: Sender, state: State) -> Any:
        if isinstance(request, m.Request):
            self.cast(CONSENSUS, m.propose(request.command, sender))
            return NoReply(state)
        if isinstance(request, m.Reload):
            self._give_up_charge(state)
            if self.system.env.accounts is not None:
                self.system.env.accounts.discard_divergent_history(state.index)
            self._load(state)
            self.reply(sender, None)
            return NoReply(state)
        raise NotImplementedError(repr(request))

    def _apply_all(self, state: State, entries: Any, tokens: Any) -> None:
        """Apply a batch, publish the result once, then answer and act: nobody is told of a state not yet visible.

        What the snapshot holds that this process began with is committed once more where that came to be after
        consensus, which had begun anew, had read what there was.
        """
        cluster, verifier = state.cluster, self.system.env.verifier
        published_index = self._published_index()
        effects: list[Effect] = []
        replies: list[tuple[Sender, Reply]] = []
        configured = False
        for entry, token in zip(entries, tokens, strict=True):
            if entry.index <= state.began_index:
                continue
            if entry.index != state.index + 1:
                raise MissingEntries(f"expected Raft log entry {state.index + 1}, got {entry.index}")
            state.index, state.term = entry.index, entry.term
            if entry.kind is EntryKind.CONFIGURATION:
                state.configuration = Configuration.decode(entry.payload)
            if entry.kind is EntryKind.MACHINE_VERSION:
                before, cluster = cluster.machine_version, self._switched(cluster, entry)
                log.info(
                    "cluster switched to a new state machine version",
                    before=before,
                    now=cluster.machine_version,
                    index=entry.index,
                )
                if state.in_charge:  # what nodes have told, their GPUs for one, was not all kept
                    effects.extend(AskAgain(name, 1) for name, node in cluster.nodes.items() if node.facts)
            if entry.kind is not EntryKind.COMMAND:
                continue
            command = token.command if isinstance(token, m.Proposal) else self._decoded(entry)
            self._keep_blobs(command)
            outcome = self._applied(cluster, command, entry.index, is_new=entry.index > published_index)
            cluster = outcome.cluster
            if verifier is not None:
                verifier.observe(entry.index, command.now_s, cluster)
            configured = configured or isinstance(command, commands.Configure)
            if state.in_charge and entry.index > published_index:
                effects.extend(outcome.effects)
            if isinstance(token, m.Proposal) and token.reply_to is not None:
                replies.append((token.reply_to, outcome.reply))
        state.cluster = cluster
        self._publish(state)
        for sender, reply in replies:
            self.reply(sender, reply)
        self._carry_out(effects)
        if configured:
            self._follow_configuration(state, again=True)
        self._take_charge_if_due(state)
        self._maybe_snapshot(state)

    def _restore(self, restored: m.Restored, state: State) -> None:
        """Go on from a leader's snapshot: this member was away for longer than the others' logs reach back."""
        if restored.index <= state.index:
            return
        newest = self.system.env.store.snapshots.newest().snapshot
        if newest is None or newest.index < restored.index:
            raise MissingEntries(
                f"expected a snapshot at Raft log index {restored.index}, got {newest and newest.index}"
            )
        state.cluster = self._known(lambda: snapshot.load(newest.content))
        state.index, state.term, state.snapshot_index = newest.index, newest.term, newest.index
        state.configuration = newest.configuration or restored.configuration
        self._report_from(state)
        self._publish(state)
        log.info("cluster state loaded from the leader's snapshot", index=state.index, jobs=len(state.cluster.jobs))
        self._bring_blobs()
        self._follow_configuration(state)

    def _bring_blobs(self) -> None:
        """A snapshot of another member says what scripts there are, and does not hold them."""
        exchange = self.system.env.blob_exchange
        if exchange is not None:
            self.system.beside(exchange.bring, "fetches job scripts from other controllers")

    def _carry_out(self, effects: list[Effect]) -> None:
        """Hand each effect to its owner."""
        for_nodes, for_jobs = [], []
        schedule = for_siblings = False
        for effect in effects:
            match effect:
                case ScheduleSoon():
                    schedule = True
                case SiblingsChanged():
                    for_siblings = True
                case JobEnded() | ProgramsChanged():
                    for_jobs.append(effect)
                case RuleFailed(command, traceback):
                    log.error(
                        "unexpected error while applying a command to the cluster state",
                        command=command,
                        traceback=traceback,
                    )
                case _:
                    for_nodes.append(effect)
        if for_nodes:
            self.cast(NODE_MANAGER, m.Carry(tuple(for_nodes)))
        if schedule:
            self.cast(SCHEDULER, m.Changed())
        if for_siblings:
            self.cast(FEDERATION_MANAGER, m.Changed())
        if for_jobs:
            self.cast(JOB_MANAGER, m.Carry(tuple(for_jobs)))

    def _maybe_snapshot(self, state: State) -> None:
        """Every so many entries; members at different ones, for all are slower while they write a large state out."""
        config = self.system.env.config
        jobs = JOBS_AN_INTERVAL_IN_A_RUSH if state.rests else JOBS_AN_INTERVAL
        every = config.raft_snapshot_interval * max(1, len(state.cluster.jobs) // jobs)
        if state.index - state.snapshot_index <= every // 2:
            return
        members = sorted(self.system.env.published.members.members)
        place = members.index(config.member_name) if config.member_name in members else 0
        offset = every * place // max(len(members), 1)
        if (state.index + offset) // every > (state.snapshot_index + offset) // every:
            self._snapshot(state)

    def _snapshot(self, state: State) -> None:
        if state.snapshot_begun or self.system.env.published.is_diverged:
            return
        state.snapshot_begun = True
        applied = state.applied
        self.system.beside(lambda: self._take_snapshot(applied), "takes a snapshot")

    def _take_snapshot(self, applied: Applied) -> None:
        """Runs beside this process: the state is immutable, nobody waits. Whatever fails is told: without snapshots the
        log grows, and each start takes longer."""
        error, lost, began_s = None, None, self.monotonic_s()
        try:
            if self.system.env.published.log_writer is None:
                raise StorageError("the Raft log is being reopened")
            write_snapshot(self.system.env, applied)
        except (StorageError, OSError) as problem:
            error, lost = str(problem), problem if isinstance(problem, BlobsLost) else None
        except Exception as problem:
            log.exception("unexpected error while taking a snapshot")
            error = in_words(problem)
        took_s = self.monotonic_s() - began_s
        self.system.info(self.pid, m.SnapshotTaken(applied.index, applied.term, error, took_s, lost))

    def handle_info(self, message: Any, state: State) -> NoReply:
        if isinstance(message, m.SnapshotTaken):
            before = self.system.env.published.snapshots
            if message.error is None:
                self._snapshot_taken(message, before, state)
            else:
                self._snapshot_failed(message, message.error, before)
        elif message == SNAPSHOT_AGAIN:
            state.snapshot_begun = False
            self._snapshot(state)
        elif message == SNAPSHOT_RESTED:
            state.rests -= 1
            self._maybe_snapshot(state)
        elif message == CHECKPOINT:
            self._look_after_checkpoints()
        return NoReply(state)

    def _look_after_checkpoints(self) -> None:
        checkpoints = self.system.env.checkpoints
        if checkpoints is not None:
            self.send_after(checkpoints.look(self.system.beside), CHECKPOINT)

    def _snapshot_taken(self, done: m.SnapshotTaken, before: m.Snapshots, state: State) -> None:
        state.snapshot_begun, state.snapshot_index = False, done.index
        self.system.env.published.snapshots = m.Snapshots(before.taken + 1, done.took_s, before.failed)
        log.info("cluster state snapshot taken", index=done.index, took_s=round(done.took_s, 3))
        self.cast(CONSENSUS, SnapshotTaken(done.index, done.term))
        if len(state.cluster.jobs) > JOBS_AN_INTERVAL_IN_A_RUSH:
            state.rests += 1
            self.send_after(SNAPSHOT_REST * done.took_s, SNAPSHOT_RESTED)

    def _snapshot_failed(self, done: m.SnapshotTaken, reason: str, before: m.Snapshots) -> None:
        self.system.env.published.snapshots = m.Snapshots(before.taken, before.took_s, before.failed + 1, reason)
        log.error("cluster state snapshot failed", index=done.index, reason=reason, again_s=SNAPSHOT_AGAIN_S)
        if done.lost is not None:
            raise done.lost  # the log is read again, and what was in it kept again
        self.send_after(SNAPSHOT_AGAIN_S, SNAPSHOT_AGAIN)

    def format_status(self, state: State) -> Any:
        return {"index": state.index, "jobs": len(state.cluster.jobs), "snapshot_index": state.snapshot_index}
