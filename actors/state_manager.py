"""The state manager actor, which applies committed Raft entries to the cluster state.

Calls: Request from the scheduler engine and the application, which is proposed unchanged; Reload after a repair.
Casts: Committed, ProposalRejected, LeadershipChanged, SnapshotInstalled and TakeSnapshot from consensus;
DivergenceChanged.
Effects: publishes each applied state, replies to proposers and queues accounting events, or leaves those to the read
replica, to which it reports each batch. On the active leader, it also routes effects to the responsible actors and logs
the nodes that leave or enter service.
Errors: a command whose rule raises is logged and gets a reply, and the state stays intact.

Readers use `system.env.published.cluster`, an immutable value that needs no lock or message.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import msgspec
import structlog

from flurm.controller import messages as m
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.names import (
    COMPLETION_RECORDER,
    CONFIG_PROPOSER,
    CONSENSUS,
    FEDERATION_MANAGER,
    HOOK_RUNNER,
    NODE_AGENT,
    SCHEDULER,
)
from flurm.controller.node_log import log_service_changes
from flurm.controller.published import PublishedState
from flurm.controller.read_replica import history
from flurm.controller.read_replica.messages import FEEDER, Applied, Batch, StateReplaced
from flurm.controller.rpc.routing import LEADER_CHANGE_REASONS
from flurm.controller.snapshots import write_snapshot
from flurm.core import commands, snapshot, versions
from flurm.core.apply import apply
from flurm.core.change_set import apply_tracked
from flurm.core.effects import (
    Effect,
    JobEnded,
    ProgramsChanged,
    Reply,
    RequestRegistrationLater,
    RuleFailed,
    ScheduleSoon,
    SiblingsChanged,
)
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.otp import GenServer, NoReply, Ok, Sender
from flurm.raft import machine_versions as log_machine
from flurm.raft.effects import TakeSnapshot
from flurm.raft.events import SnapshotTaken
from flurm.raft.records import Configuration, Entry, EntryKind
from flurm.storage.errors import BlobsLostError, StorageError
from flurm.util.os_errors import describe_error
from flurm.util.throttle import PauseTimer, throttled

SNAPSHOT_RETRY = "snapshot retry"
SNAPSHOT_COOLDOWN_ENDED = "snapshot cooldown ended"
CHECKPOINT = "checkpoint"
SNAPSHOT_RETRY_DELAY_S = 30.0
"""Freeing a full disk takes an operator some time, and each attempt loads the disk as much as a snapshot does."""
JOBS_PER_INTERVAL = 100_000
"""With n times this many jobs, snapshots are n intervals apart, so replay at startup takes about as long as loading."""
SNAPSHOT_COOLDOWN_FACTOR = 25
"""Under heavy load, a snapshot is followed by a cooldown of this multiple of its cost."""
JOBS_PER_INTERVAL_IN_COOLDOWN = 10_000
"""Replaces JOBS_PER_INTERVAL during a cooldown. At this spacing, snapshots cost one written job per log entry."""
MAX_REPLAY_S = 1.0
"""A snapshot is also due once the entries since the last one have taken this long to apply, per JOBS_PER_INTERVAL.

A restart repeats that work, and one entry can cost a thousand times as much as another.
"""
REPLAY_FACTOR_IN_COOLDOWN = 3
"""During a cooldown, the entries must also have taken this multiple of the last snapshot's cost."""

log = structlog.get_logger(__name__)


class State(msgspec.Struct):
    """The applied cluster state, its position in the log, and the leadership and snapshot status."""

    cluster: Cluster
    index: int = 0
    term: int = 0
    recovered_index: int = 0
    """The index of the last entry that was loaded from disk."""
    snapshot_index: int = 0
    snapshot_in_progress: bool = False
    """Whether a snapshot is being written, or has failed and awaits its retry."""
    refused: int = 0
    configuration: Configuration | None = None
    """The Raft membership at `index`, or None while it is the initial one."""
    leading_term: int = 0
    is_active_leader: bool = False
    cooldowns: int = 0
    """The number of recent snapshots whose cooldown has not ended."""
    replay_s: float = 0.0
    """The time spent applying entries since the last snapshot began."""
    snapshot_cost_s: float = 0.0
    """The duration of the last snapshot without its throttling pauses."""

    @property
    def applied(self) -> PublishedState:
        """The cluster state with its Raft index, term and membership, as a snapshot stores them."""
        return PublishedState(self.cluster, self.index, self.term, self.configuration)


class LogGapError(Exception):
    """Consensus skipped or repeated a log entry. This is a bug that only a log replay can repair."""


class StateManager(GenServer[ControllerEnvironment]):
    """The only actor that changes the cluster state, by applying committed log entries."""

    vsn = 1
    dispatched = True

    def init(self, args: dict[str, Any]) -> Ok:
        """Restore the cluster state from the snapshot and the Raft log, and start periodic checkpoints."""
        state = State(Cluster())
        if self.system.env.published.leader != self.system.env.config.member_name:  # Loading may take long.
            self.system.env.published.is_active_leader = False
        self._load(state)
        self._poll_checkpoints()
        return Ok(state)

    def _load(self, state: State) -> None:
        """Replace the state with the newest snapshot and the committed entries that follow it."""
        self.system.env.deferred_history.derive_here()
        recovered: m.Recovered = self.call(CONSENSUS, m.Recover(), timeout_s=60)
        state.cluster = self._require_supported_version(
            lambda: snapshot.load(recovered.snapshot) if recovered.snapshot else Cluster()
        )
        state.index = state.snapshot_index = recovered.index
        state.term, state.leading_term = recovered.term, recovered.leading_term
        state.configuration = recovered.configuration
        self._skip_accounting_to_snapshot(state)
        started_s = self.monotonic_s()
        self._replay(state, recovered.entries)
        state.replay_s = self.monotonic_s() - started_s
        state.recovered_index = state.index
        self._publish(state)
        self.cast(FEEDER, StateReplaced())
        self._fetch_missing_blobs()
        self._activate_if_ready(state)
        # A crashed predecessor may have left this set.
        self.system.env.published.is_active_leader = state.is_active_leader
        self._run_primary_hooks(state)
        self._sync_configuration(state)

    def _replay(self, state: State, entries: Sequence[Entry]) -> None:
        """Apply recovered Raft log entries to the cluster state without executing their effects.

        The effects ran originally, and any that did not are still recorded in the state.
        """
        for entry in entries:
            state.index, state.term = entry.index, entry.term
            if entry.kind is EntryKind.COMMAND:
                command = self._decode_command(entry)
                self._store_blobs(command)
                state.cluster = self._apply_command(state.cluster, command, entry.index).cluster
            elif entry.kind is EntryKind.CONFIGURATION:
                state.configuration = Configuration.decode(entry.payload)
            elif entry.kind is EntryKind.MACHINE_VERSION:
                state.cluster = self._switch_machine_version(state.cluster, entry)

    def _apply_command(
        self, cluster: Cluster, command: commands.AnyCommand, index: int, *, is_new: bool = False, defers: bool = False
    ) -> Outcome:
        """Apply a command and queue its accounting events, unless `defers` leaves them to the read replica.

        If `is_new`, also pass the command to tracing and webhooks. The notifier gets replayed commands too.
        """
        env = self.system.env
        accounts = None if defers else env.accounts
        notifier = env.notifier if cluster.destinations else None
        if accounts is None and env.export is None and not env.config.webhooks and notifier is None:
            return apply(cluster, command)
        change = apply_tracked(cluster, command)
        if is_new and env.export is not None:
            env.export.on_change(change)
        if is_new and env.config.webhooks:
            env.webhooks.on_change(change, index)
        if notifier is not None:
            notifier.on_change(change, index)
        if accounts is not None:
            report = partial(env.failures.report, history.TASK)
            accounts.queue_events(
                index, command.now_s, history.derive_events(change, index, env.store.blobs.get, report)
            )
        return change.outcome

    def _skip_accounting_to_snapshot(self, state: State) -> None:
        """Tell the accounting event queues that the entries in the loaded snapshot will produce no events.

        Nothing is missing if the cluster had no accounting.
        """
        for outbox in self.system.env.outboxes if state.cluster.accounting.backend != "nobody" else ():
            outbox.skip_to(state.index)

    def _switch_machine_version(self, cluster: Cluster, entry: Entry) -> Cluster:
        """Return the cluster state after a Raft entry that changes the state machine version.

        Stop the controller and raise if this release does not support that version.
        """
        return self._require_supported_version(
            lambda: versions.switch_version(cluster, log_machine.decode(entry.payload))
        )

    def _require_supported_version(self, build: Callable[[], Cluster]) -> Cluster:
        """Return `build()`. Stop the controller and raise if its state machine version is unsupported."""

        def build_and_check() -> Cluster:
            """Build the cluster state and check that this release supports its state machine version."""
            cluster = build()
            versions.check_supported(cluster.machine_version, self.system.env.machine_versions())
            return cluster

        return self._read_or_stop(build_and_check)

    def _read_or_stop[T](self, read: Callable[[], T]) -> T:
        """Return `read()`. Stop the controller and re-raise if the data needs a newer release.

        The controller could not apply any later entry either.
        """
        try:
            return read()
        except versions.UnsupportedVersionError as error:
            log.error("this release cannot read the cluster state; stopping the controller", reason=str(error))
            self.system.env.control.fail(str(error))
            raise

    def _decode_command(self, entry: Entry) -> commands.AnyCommand:
        """Decode the command in a Raft entry. Stop the controller and raise if it needs a newer release."""
        return self._read_or_stop(lambda: commands.decode(entry.payload))

    def _store_blobs(self, *batch: commands.AnyCommand) -> None:
        """Store the job scripts and environments that commands carry, with one write. Raises StorageError.

        Each comes with the first command that needs it, so it is durable in the log. The store syncs it before a
        snapshot allows that part of the log to be deleted.
        """
        if blobs := {digest: blob for command in batch for digest, blob in commands.get_blobs(command).items()}:
            self.system.env.store.blobs.stage(blobs)

    def _sync_configuration(self, state: State, force: bool = False) -> None:
        """On a follower, reload the local configuration files if the cluster's configuration differs.

        `force` reloads them regardless, because files that the fingerprint does not cover may have changed.
        """
        reading = self.system.env.reading
        fingerprint = state.cluster.fingerprint
        if reading is None or state.is_active_leader or not fingerprint or self.system.env.peers is None:
            return
        if force or reading.fingerprint != fingerprint:
            self.system.beside(self.system.env.control.reload_as_follower, "reloads the configuration")

    def _activate_if_ready(self, state: State) -> None:
        """Become the active leader once an entry of this leader's term is applied, and notify the managers.

        That entry proves that no earlier one is missing.
        """
        if state.is_active_leader or not state.leading_term or state.term != state.leading_term:
            return
        if self.system.env.published.is_diverged or not self.system.env.published.has_live_version:
            return
        state.is_active_leader = True
        self.system.env.published.active_since_s = int(self.now_s())
        self.system.env.published.is_active_leader = True
        log.info("this controller is now the active leader", term=state.term, index=state.index)
        self._run_primary_hooks(state)
        for owner in (CONFIG_PROPOSER, NODE_AGENT, SCHEDULER):
            self.cast(owner, m.BecameActiveLeader())
        if state.cluster.federation is not None:
            self.cast(FEDERATION_MANAGER, m.StateChanged())

    def _deactivate(self, state: State) -> None:
        """Stop acting as the active leader."""
        if state.is_active_leader:
            log.warning("this controller is no longer the active leader", term=state.leading_term, index=state.index)
        state.is_active_leader = self.system.env.published.is_active_leader = False
        self._run_primary_hooks(state)

    def _run_primary_hooks(self, state: State) -> None:
        """Report the leadership status to the runner of SlurmctldPrimaryOnProg and SlurmctldPrimaryOffProg."""
        env = self.system.env
        # A single controller that is still starting up does not count as a backup.
        if env.primary_programs is not None and (state.is_active_leader or env.peers is not None):
            env.primary_programs.set_role(is_leader=state.is_active_leader)

    def _publish(self, state: State) -> None:
        """Make the applied cluster state visible to readers on other threads.

        A killed actor or a log replay never overwrites a newer published state.
        """
        self.ensure_alive()
        if state.index >= self._published_index():
            self.system.env.published.cluster, self.system.env.published.cluster_index = state.cluster, state.index
            self.system.env.published.applied = state.applied
            for watcher in self.system.env.published.watchers.copy():
                watcher.set()

    def _published_index(self) -> int:
        """Return the Raft log index of the cluster state that readers currently see."""
        return self.system.env.published.cluster_index

    def handle_cast(self, message: Any, state: State) -> NoReply:
        """Handle Raft commits, rejected proposals, snapshots, and changes of leadership or divergence."""
        match message:
            case m.Committed(entries, tokens):
                self._apply_batch(state, entries, tokens)
            case m.LeadershipChanged(leading_term):
                self._deactivate(state)
                state.leading_term = leading_term
                self._activate_if_ready(state)
            case m.DivergenceChanged():
                if self.system.env.published.is_diverged:
                    self._deactivate(state)
                self._activate_if_ready(state)
            case m.SnapshotInstalled():
                self._load_leader_snapshot(message, state)
            case TakeSnapshot():
                self._start_snapshot(state)
            case m.ProposalRejected(m.Proposal(reply_to=reply_to), reason, detail):
                state.refused += 1
                if reason not in LEADER_CHANGE_REASONS:  # Otherwise the request is retried with the next leader.
                    log.error("cannot commit a change to the Raft log", reason=reason.value, detail=detail)
                if reply_to is not None:
                    self.reply(reply_to, m.Unavailable(reason, detail))
            case _:
                raise NotImplementedError(repr(message))
        return NoReply(state)

    def handle_call(self, request: Any, sender: Sender, state: State) -> Any:
        """Propose a Request's command to Raft, or for Reload, reload the cluster state from storage."""
        if isinstance(request, m.Request):
            self.cast(CONSENSUS, m.propose(request.command, sender))
            return NoReply(state)
        if isinstance(request, m.Reload):
            self._deactivate(state)
            if self.system.env.accounts is not None:
                self.system.env.deferred_history.derive_here()
                self.system.env.accounts.discard_divergent_history(state.index)
            self._load(state)
            self.reply(sender, None)
            return NoReply(state)
        raise NotImplementedError(repr(request))

    def _apply_batch(self, state: State, entries: Any, tokens: Any) -> None:
        """Apply committed entries, publish the result once, and then send replies and effects.

        This order ensures that no reply refers to a state that is not visible yet.
        """
        cluster, verifier = state.cluster, self.system.env.verifier
        published_index = self._published_index()
        effects: list[Effect] = []
        replies: list[tuple[Sender, Reply]] = []
        configured, started_s = False, self.monotonic_s()
        defers, previous_index = self.system.env.deferred_history.should_defer, state.index
        self._store_blobs(*[token.command for token in tokens if isinstance(token, m.Proposal)])
        for entry, token in zip(entries, tokens, strict=True):
            # If the recovered snapshot was written after a restarted consensus read its storage, the snapshot's entries
            # are committed again.
            if entry.index <= state.recovered_index:
                continue
            if entry.index != state.index + 1:
                raise LogGapError(f"expected Raft log entry {state.index + 1}, got {entry.index}")
            state.index, state.term = entry.index, entry.term
            if entry.kind is EntryKind.CONFIGURATION:
                state.configuration = Configuration.decode(entry.payload)
            if entry.kind is EntryKind.MACHINE_VERSION:
                before, cluster = cluster.machine_version, self._switch_machine_version(cluster, entry)
                log.info(
                    "cluster switched to a new state machine version",
                    before=before,
                    now=cluster.machine_version,
                    index=entry.index,
                )
                if state.is_active_leader:  # The new version may store more of what nodes report.
                    effects.extend(
                        RequestRegistrationLater(name, 1) for name, node in cluster.nodes.items() if node.facts
                    )
            if entry.kind is not EntryKind.COMMAND:
                continue
            if isinstance(token, m.Proposal):
                command = token.command
            else:
                self._store_blobs(command := self._decode_command(entry))
            outcome = self._apply_command(
                cluster, command, entry.index, is_new=entry.index > published_index, defers=defers
            )
            cluster = outcome.cluster
            if verifier is not None:
                verifier.observe(entry.index, command.now_s, cluster)
            configured = configured or isinstance(command, commands.Configure)
            if state.is_active_leader and entry.index > published_index:
                effects.extend(outcome.effects)
            if isinstance(token, m.Proposal) and token.reply_to is not None:
                replies.append((token.reply_to, outcome.reply))
        previous, state.cluster = state.cluster, cluster
        state.replay_s += self.monotonic_s() - started_s
        self._publish_batch(state, previous, Batch(entries[len(entries) - (state.index - previous_index) :], defers))
        if state.is_active_leader and cluster.machine_version != previous.machine_version:
            self.cast(CONFIG_PROPOSER, m.MachineVersionChanged())
        for sender, reply in replies:
            self.reply(sender, reply)
        self._dispatch_effects(effects)
        if state.is_active_leader and state.index > published_index:  # Otherwise another leader or run has logged it.
            log_service_changes(previous, cluster)
        if configured:
            self._sync_configuration(state, force=True)
        self._activate_if_ready(state)
        self._maybe_snapshot(state)

    def _publish_batch(self, state: State, previous: Cluster, batch: Batch) -> None:
        """Publish the state after a batch, and report the batch to the read replica before any reply is sent."""
        env = self.system.env
        if batch.entries and batch.is_deferred:
            self.ensure_alive()
            env.deferred_history.defer(previous, batch.entries)
        self._publish(state)
        if batch.entries and env.read_replica.is_attached:
            self.cast(FEEDER, Applied(previous, state.cluster, batch))

    def _load_leader_snapshot(self, restored: m.SnapshotInstalled, state: State) -> None:
        """Load a snapshot from the leader, sent because this member fell behind the retained log."""
        if restored.index <= state.index:
            return
        newest = self.system.env.store.snapshots.newest().snapshot
        if newest is None or newest.index < restored.index:
            raise LogGapError(f"expected a snapshot at Raft log index {restored.index}, got {newest and newest.index}")
        state.cluster = self._require_supported_version(lambda: snapshot.load(newest.content))
        state.index, state.term, state.snapshot_index = newest.index, newest.term, newest.index
        state.configuration = newest.configuration or restored.configuration
        self.system.env.deferred_history.derive_here()
        self._skip_accounting_to_snapshot(state)
        self._publish(state)
        self.cast(FEEDER, StateReplaced())
        log.info("cluster state loaded from the leader's snapshot", index=state.index, jobs=len(state.cluster.jobs))
        self._fetch_missing_blobs()
        self._sync_configuration(state)

    def _fetch_missing_blobs(self) -> None:
        """Fetch missing job scripts from peers in the background. Snapshots only refer to them."""
        exchange = self.system.env.blob_exchange
        if exchange is not None:
            self.system.beside(exchange.fetch_missing, "fetches job scripts from other controllers")

    def _dispatch_effects(self, effects: list[Effect]) -> None:
        """Route each effect to the actor that executes it."""
        for_nodes, ended = [], []
        schedule = for_siblings = for_hooks = False
        for effect in effects:
            match effect:
                case ScheduleSoon():
                    schedule = True
                case SiblingsChanged():
                    for_siblings = True
                case JobEnded():
                    ended.append(effect)
                case ProgramsChanged():
                    for_hooks = True
                case RuleFailed(command, traceback):
                    log.error(
                        "unexpected error while applying a command to the cluster state",
                        command=command,
                        traceback=traceback,
                    )
                case _:
                    for_nodes.append(effect)
        if for_nodes:
            self.cast(NODE_AGENT, m.ExecuteEffects(tuple(for_nodes)))
        # Waking the engine's thread for each commit of a burst would cost the dispatcher the GIL each time.
        if schedule and (published := self.system.env.published).batched_nodes is not published.cluster.nodes:
            self.cast(SCHEDULER, m.StateChanged())
        if for_siblings:
            self.cast(FEDERATION_MANAGER, m.StateChanged())
        if ended:
            self.cast(COMPLETION_RECORDER, m.JobsEnded(tuple(ended)))
        if for_hooks:
            self.cast(HOOK_RUNNER, ProgramsChanged())

    def _maybe_snapshot(self, state: State) -> None:
        """Start a snapshot if the entries since the last one are numerous or slow to replay."""
        # The members' limits are spread over the upper half of the maximum replay time.
        half_s = self._max_replay_s(state) / 2
        if state.replay_s > half_s and state.replay_s >= half_s * (2 - self._stagger_fraction()):
            self._start_snapshot(state)
            return
        config = self.system.env.config
        jobs = JOBS_PER_INTERVAL_IN_COOLDOWN if state.cooldowns else JOBS_PER_INTERVAL
        interval = config.raft_snapshot_interval * max(1, len(state.cluster.jobs) // jobs)
        if state.index - state.snapshot_index <= interval // 2:
            return
        offset = int(interval * self._stagger_fraction())
        if (state.index + offset) // interval > (state.snapshot_index + offset) // interval:
            self._start_snapshot(state)

    def _stagger_fraction(self) -> float:
        """Return this controller's position among the members, from 0 to below 1.

        The members take snapshots at different times, because a controller is slower while it writes a large state.
        """
        name, members = self.system.env.config.member_name, sorted(self.system.env.published.members.members)
        return members.index(name) / len(members) if name in members else 0.0

    def _max_replay_s(self, state: State) -> float:
        """Return the time spent applying entries after which the next snapshot is due."""
        limit_s = MAX_REPLAY_S * max(1, len(state.cluster.jobs) // JOBS_PER_INTERVAL)
        if state.cooldowns:
            return max(limit_s, REPLAY_FACTOR_IN_COOLDOWN * state.snapshot_cost_s)
        return limit_s

    def _start_snapshot(self, state: State) -> None:
        """Start writing a snapshot of the cluster state in the background.

        Do nothing if one is in progress or the state has diverged from that of the other controllers.
        """
        if state.snapshot_in_progress or self.system.env.published.is_diverged:
            return
        state.snapshot_in_progress, state.replay_s = True, 0.0
        applied = state.applied
        self.system.beside(lambda: self._take_snapshot(applied), "takes a snapshot")

    def _take_snapshot(self, applied: PublishedState) -> None:
        """Write a snapshot on a background thread, and send the result to the actor.

        The state is immutable, so the actor need not wait. Every failure is reported, because without snapshots the log
        grows and startup slows down.
        """
        error, lost, started_s = None, None, self.monotonic_s()
        pauses = PauseTimer(self.monotonic_s)
        try:
            if self.system.env.published.log_writer is None:
                raise StorageError("the Raft log is being reopened")
            with throttled(pauses=pauses):
                write_snapshot(self.system.env, applied)
        except (StorageError, OSError) as problem:
            error, lost = str(problem), problem if isinstance(problem, BlobsLostError) else None
        except Exception as problem:
            log.exception("unexpected error while taking a snapshot")
            error = describe_error(problem)
        duration_s = self.monotonic_s() - started_s
        result = m.SnapshotFinished(applied.index, applied.term, error, duration_s, lost, pauses.total_s)
        self.system.info(self.pid, result)

    def handle_info(self, message: Any, state: State) -> NoReply:
        """Handle a finished snapshot, or the timer for a snapshot retry, cooldown or checkpoint."""
        if isinstance(message, m.SnapshotFinished):
            stats = self.system.env.published.snapshots
            if message.error is None:
                self._on_snapshot_taken(message, stats, state)
            else:
                self._on_snapshot_failed(message, message.error, stats)
        elif message == SNAPSHOT_RETRY:
            state.snapshot_in_progress = False
            self._start_snapshot(state)
        elif message == SNAPSHOT_COOLDOWN_ENDED:
            state.cooldowns -= 1
            self._maybe_snapshot(state)
        elif message == CHECKPOINT:
            self._poll_checkpoints()
        return NoReply(state)

    def _poll_checkpoints(self) -> None:
        """Start a checkpoint if one is due, and schedule the next check."""
        checkpoints = self.system.env.checkpoints
        if checkpoints is not None:
            self.send_after(checkpoints.start_if_due(self.system.beside), CHECKPOINT)

    def _on_snapshot_taken(self, result: m.SnapshotFinished, stats: m.SnapshotStats, state: State) -> None:
        """Record a successful snapshot, notify consensus, and start a cooldown."""
        state.snapshot_in_progress, state.snapshot_index = False, max(state.snapshot_index, result.index)
        state.snapshot_cost_s = result.took_s - result.paused_s
        self.system.env.published.snapshots = m.SnapshotStats(stats.taken + 1, result.took_s, stats.failed)
        log.info("cluster state snapshot taken", index=result.index, took_s=round(result.took_s, 3))
        self.cast(CONSENSUS, SnapshotTaken(result.index, result.term))
        state.cooldowns += 1
        self.send_after(SNAPSHOT_COOLDOWN_FACTOR * state.snapshot_cost_s, SNAPSHOT_COOLDOWN_ENDED)

    def _on_snapshot_failed(self, result: m.SnapshotFinished, reason: str, stats: m.SnapshotStats) -> None:
        """Record a failed snapshot and schedule a retry, or crash if job scripts were lost."""
        self.system.env.published.snapshots = m.SnapshotStats(stats.taken, stats.took_s, stats.failed + 1, reason)
        log.error("cluster state snapshot failed", index=result.index, reason=reason, again_s=SNAPSHOT_RETRY_DELAY_S)
        if result.lost is not None:
            raise result.lost  # The restart replays the log, which stores the blobs again.
        self.send_after(SNAPSHOT_RETRY_DELAY_S, SNAPSHOT_RETRY)

    def terminate(self, reason: Any, state: State) -> None:
        """Stop acting as the leader if the supervisor stops this actor, as it does when consensus has failed."""
        if reason == "shutdown":
            self.system.env.published.is_active_leader = False

    def format_status(self, state: State) -> Any:
        """Return the applied Raft index, the number of jobs and the index of the last snapshot."""
        return {"index": state.index, "jobs": len(state.cluster.jobs), "snapshot_index": state.snapshot_index}
