"""The consensus actor, which drives this controller's Raft server and owns the log writer.

Calls: Recover -> Recovered; "status" -> Status; TransferLeadership -> TransferEnded or Reject; ChangeMembership ->
Configuration or Reject.
Casts: Propose from managers; Received and `MembershipInfo` from peer threads; Appended, AppendFailed, ChunkStored,
ChunkFailed and SnapshotStored from the log writer; SnapshotTaken from the state manager; Read from the job manager;
Campaign; TransferLeadership from a failing worker.
Effects: passes Append and StoreChunk to the log writer, Send and SendChunk to the peers, and Commit, Reject and Restore
to the state manager. Publishes the current leader.
Errors: a poisoned log crashes the actor, and the restart reopens storage.

Proposals that are in the mailbox together go to Raft as one batch, and so share an append and a disk sync. The batch
ends when the mailbox is empty or another message is next, so no proposal waits for a later one.

The actor does not block on a disk or a peer, so heartbeats go out on time. If the local disk stalls, it transfers
leadership. A single controller runs the same code with no peers.
"""

import time
import uuid
from typing import Any

import msgspec
import structlog

from flurm.config import Config
from flurm.controller import messages as m
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.ha import snapshot_sender
from flurm.controller.ha.discovery import MembershipInfo
from flurm.controller.ha.step_down import DiskStallDetector
from flurm.controller.names import STATE_MANAGER
from flurm.core.versions import OLDEST_LIVE_VERSION
from flurm.otp import GenServer, NoReply, Ok, Pid, Reply, Sender
from flurm.raft import effects as e
from flurm.raft import events as v
from flurm.raft.records import Configuration, EntryKind, Role
from flurm.raft.server import Limits, RaftServer, Timing
from flurm.storage.damaged import Part
from flurm.storage.layout import Store
from flurm.storage.writer import LogWriter

TICK_MS = 200
"""The maximum interval between ticks, even if no Raft deadline is due."""
MIN_STALL_MS = 20
"""A tick that is at least this late means that the actor was kept from running."""
MAX_APPLY_LAG = 200
"""How many entries a candidate's applied state may lag behind its log. This many can be applied during an election."""
MAX_BATCH_PROPOSALS, MAX_BATCH_BYTES = 256, 1 << 20
"""A batch of proposals ends once it has this many commands or bytes."""
RECOVERY_TIMEOUT_S = 5.0
HA_RECOVERY_TIMEOUT_S = 0.5
"""With several controllers, one may start while the others are down.

It then serves its own state without being the active leader.
"""
_INTERNAL_TRANSFER = "internal transfer"
"""The token of a leadership transfer that no caller is waiting for."""

log = structlog.get_logger(__name__)


class State(msgspec.Struct):
    """The consensus actor's Raft server, log writer, storage and peer connections."""

    server: RaftServer
    writer: LogWriter
    store: Store
    peers: Any = None
    """The `Peers` transport, or None if this controller can never have peers."""
    initial_configuration: Configuration = Configuration()
    """The membership from the configuration file, used unless the log has one."""
    startup_index: int = 0
    """The last log index when storage was opened. Recovery waits for it to be committed."""
    recovery_waiter: Sender | None = None
    """The state manager's pending `Recover` call."""
    peer_addresses: dict[str, str] = {}
    """The address of each peer that this controller communicates with."""
    discovered: MembershipInfo | None = None
    """Membership reported by another controller that is newer than the local log."""
    next_tick_ms: int | None = None
    """When the next tick is scheduled."""
    subscriber: Pid | None = None
    """The state manager that receives commits.

    A restarted one must call `Recover` itself, because a commit that arrived before its log replay would leave a gap.
    """
    disk_stall: DiskStallDetector = msgspec.field(default_factory=DiskStallDetector)
    proposals: list[v.Propose] = []
    """The batch that is being collected."""
    proposed_bytes: int = 0


class RecoveryTimeout(msgspec.Struct, frozen=True):
    """Timer message: answer the state manager's `Recover` call without waiting for more Raft commits."""

    sender: Sender


class StoragePoisonedError(Exception):
    """The Raft log rejects all writes until it is reopened."""


class Consensus(GenServer[ControllerEnvironment]):
    """The actor that runs this controller's Raft member."""

    vsn = 1
    dispatched = urgent = True

    def init(self, args: dict[str, Any]) -> Ok:
        """Reopen the Raft storage, start the log writer and restore the Raft server from disk."""
        store = self.system.env.store
        self.system.env.published.leader = None
        with store.writer_lock:
            self.ensure_alive()
            self._stop_writer()
            store.reopen()
            recovered = store.recovery_event()
            writer = self._start_writer(store)
        initial_configuration = _initial_configuration(self.system.env.config)
        server = _create_raft_server(self.system.env.config, initial_configuration, self.system.env.seed)
        startup_index = store.segments.last_index
        state = State(server, writer, store, self.system.env.peers, initial_configuration, startup_index)
        self._set_membership(state, initial_configuration)
        storage_id = uuid.uuid4().hex if self.system.env.seed is None else f"seed-{self.system.env.seed}"
        self._step_raft(state, msgspec.structs.replace(recovered, new_storage_id=storage_id))
        self._publish_status(state)
        return Ok(state)

    def _start_writer(self, store: Store, refused_epoch: int = -1) -> LogWriter:
        """Start and publish a Raft log writer that casts its results to this actor.

        `refused_epoch` is the append epoch in which the previous writer failed. Appends up to that epoch are ignored.
        """
        target, system = self.pid, self.system
        writer = store.writer(lambda event: system.cast(target, event), refused_epoch)
        writer.counters = self.system.env.published.written
        writer.start()
        self.system.env.published.log_writer = writer
        return writer

    def _stop_writer(self) -> None:
        """Stop the log writer, even one that a killed predecessor started. Raises StorageError.

        A log must never have two writers.
        """
        writer = self.system.env.published.log_writer
        if writer is not None:
            writer.stop()
            self.system.env.published.log_writer = None

    def handle_call(self, request: Any, sender: Sender, state: State) -> Reply | NoReply:
        """Handle a request for recovery, the Raft status, a membership change or a leadership transfer.

        All but the status are answered when the operation ends.
        """
        self._propose_batch(state)
        match request:
            case m.Recover():
                state.recovery_waiter = sender
                timeout_s = RECOVERY_TIMEOUT_S if _is_only_member(state) else HA_RECOVERY_TIMEOUT_S
                self.send_after(timeout_s, RecoveryTimeout(sender))
                self._finish_recovery_if_ready(state)
                return NoReply(state)
            case "status":
                return Reply(state.server.status(), state)
            case v.ChangeMembership() | v.TransferLeadership():
                self._step_raft(state, msgspec.structs.replace(request, token=m.CallerToken(sender)))
                return NoReply(state)
        raise NotImplementedError(repr(request))

    def handle_cast(self, message: Any, state: State) -> NoReply:
        """Pass a proposal or another event to the Raft server, or record a peer's view of the membership.

        Raises StoragePoisonedError if the log must be reopened, which the actor's restart does.
        """
        if isinstance(message, m.Propose):
            if not self.system.env.published.has_live_version:
                self._execute_effects(state, (e.Reject(message.token, e.RejectReason.NOT_LEADER),))
                return NoReply(state)
            state.proposals.append(v.Propose(message.data, message.token))
            state.proposed_bytes += len(message.data)
            if len(state.proposals) >= MAX_BATCH_PROPOSALS or state.proposed_bytes >= MAX_BATCH_BYTES:
                self._propose_batch(state)
            return NoReply(state, timeout_s=0)  # `Timeout` arrives as soon as the mailbox is empty.
        self._propose_batch(state)
        match message:
            case MembershipInfo():
                state.discovered = message
                self._update_peers(state)
            case v.AppendFailed(kind=v.FailureKind.POISONED):
                self._step_raft(state, message)
                raise StoragePoisonedError(message.detail)
            case (
                v.Appended() | v.AppendFailed() | v.Received() | v.SnapshotTaken() | v.ChunkStored() | v.ChunkFailed()
                | v.SnapshotStored() | v.Campaign() | v.Read()
            ):  # fmt: skip
                self._step_raft(state, message)
            case v.TransferLeadership():
                self._step_raft(state, v.TransferLeadership(token=_INTERNAL_TRANSFER))
            case _:
                raise NotImplementedError(repr(message))
        return NoReply(state)

    def handle_info(self, message: Any, state: State) -> NoReply:
        """Handle an empty mailbox, and the timers for the Raft tick and for the state manager's recovery."""
        self._propose_batch(state)
        match message:
            case v.Tick(due_ms):
                self._step_raft(state, is_timer_spent=due_ms == state.next_tick_ms)
                self._update_peers(state)
                self._publish_status(state)
                state.writer.save_hints(state.server.hints())
                self._transfer_if_disk_stalled(state)
            case RecoveryTimeout(sender) if sender is state.recovery_waiter:
                log.warning(
                    "timed out waiting for the Raft log to be committed during recovery",
                    commit_index=state.server.commit_index,
                )
                self._finish_recovery(state, sender)
        return NoReply(state)

    def _propose_batch(self, state: State) -> None:
        """Pass the collected proposals, if any, to the Raft server."""
        if state.proposals:
            batch, state.proposals, state.proposed_bytes = v.ProposeBatch(tuple(state.proposals)), [], 0
            self._step_raft(state, batch)

    def _step_raft(self, state: State, event: v.Event | None = None, *, is_timer_spent: bool = False) -> None:
        """Pass any due tick and `event` to the Raft server, execute the effects and schedule the next tick.

        `is_timer_spent` says that the timer for `state.next_tick_ms` has fired.
        """
        now_ms = int(self.monotonic_s() * 1000)
        if now_ms != state.server.now_ms:
            self._update_apply_lag(state)
            self._update_machine_version(state)
        if is_timer_spent or state.next_tick_ms is None or now_ms >= state.next_tick_ms:
            self._execute_effects(state, state.server.handle(_build_tick(state, now_ms)))
        if event is not None:
            self._execute_effects(state, state.server.handle(event, now_ms))
        # Two ticks per election timeout notice a stall or a dead leader before that timeout expires.
        interval_ms = TICK_MS if state.server.alone else min(TICK_MS, state.server.timing.election_ms[0] // 2 + 1)
        deadline_ms, latest_ms = state.server.next_deadline_ms, now_ms + interval_ms
        due_ms = latest_ms if deadline_ms is None else min(max(deadline_ms, now_ms + 1), latest_ms)
        if is_timer_spent or state.next_tick_ms is None or due_ms < state.next_tick_ms:
            state.next_tick_ms = due_ms
            self.send_after((due_ms - now_ms) / 1000, v.Tick(due_ms))

    def _transfer_if_disk_stalled(self, state: State) -> None:
        """Transfer leadership if local log writes are stalled while the followers make progress."""
        status = self.system.env.published.consensus
        if status is not None and state.disk_stall.should_step_down(status, self.monotonic_s()):
            log.error(
                "Raft log writes are stalled on this disk; transferring leadership",
                state_dir=self.system.env.config.state_dir,
            )
            self._step_raft(state, v.TransferLeadership(token=_INTERNAL_TRANSFER))

    def _update_apply_lag(self, state: State) -> None:
        """Notify Raft whether the applied state lags or has diverged, so that it prefers another leader."""
        known_index = max(state.server.commit_index, state.startup_index)
        published = self.system.env.published
        lags = known_index - published.cluster_index > MAX_APPLY_LAG or published.is_diverged
        if lags != state.server.state_lags:
            self._execute_effects(state, state.server.handle(v.StateLags(lags)))

    def _update_machine_version(self, state: State) -> None:
        """Notify Raft when the active or the supported state machine versions change.

        A log entry can change the former, and a hot upgrade the latter.
        """
        cluster = self.system.env.published.known_cluster
        offered = self.system.env.offered_machine_versions or self.system.env.machine_versions
        versions = cluster.machine_version if cluster else 0, offered()
        if versions != (state.server.machine_version, state.server.supported_versions):
            self._execute_effects(state, state.server.handle(v.MachineKnown(*versions, OLDEST_LIVE_VERSION)))

    def _execute_effects(self, state: State, effects: tuple[e.Effect, ...]) -> None:
        """Route Raft effects to the log writer, the peers, the state manager and waiting callers."""
        for effect in effects:
            match effect:
                case e.Append() | e.StoreChunk():
                    state.writer.submit(effect)
                case e.Send() | e.SendChunk() if state.peers is None:
                    pass  # The log lists other members, but there is no transport. Treat them as down.
                case e.Send(to, message):
                    state.peers.send(to, message)
                case e.Commit(entries, tokens):
                    state.writer.save_hints(state.server.hints())
                    self._deliver_committed(state, entries, tokens)
                case e.Reject(token=m.CallerToken(sender)):
                    self.reply(sender, effect)
                case e.Reject(token) if token == _INTERNAL_TRANSFER:
                    pass
                case e.Reject(token, reason, detail):
                    self.cast(STATE_MANAGER, m.ProposalRejected(token, reason, detail))
                case e.ReadReady(m.CallerToken(sender)) | e.TransferEnded(m.CallerToken(sender)):
                    self.reply(sender, effect)
                case e.SendChunk():
                    self._send_chunk(state, effect)
                case e.Restore(index):
                    self._notify_subscriber(state, m.SnapshotInstalled(index, state.server.configuration))
                case e.ConfigurationChanged(configuration):
                    self._set_membership(state, configuration)
                case e.TakeSnapshot():
                    self._notify_subscriber(state, effect)
                case e.BecameLeader(term):
                    log.info("elected Raft leader", term=term)
                    self.system.env.published.leader = state.server.member
                    self._notify_subscriber(state, m.LeadershipChanged(term))
                    self._publish_status(state)
                case e.SteppedDown(term, leader):
                    log.warning("stepped down as Raft leader", term=term, leader=leader)
                    self.system.env.published.leader = leader
                    self._notify_subscriber(state, m.LeadershipChanged(0))
                    self._publish_status(state)
                case e.LeaderChanged(_, leader):
                    self.system.env.published.leader = leader
                    self._publish_status(state)
        self._finish_recovery_if_ready(state)

    def _publish_status(self, state: State) -> None:
        """Publish the Raft status for metrics and health checks, and log changes in voting ability.

        Readers that need the exact status must call the actor.
        """
        previous, status = self.system.env.published.consensus, state.server.status()
        self.system.env.published.consensus = status
        if status.rollback and status.rollback != (previous.rollback if previous else ""):
            state.store.repairs.report(Part.STATE, status.rollback)
        if status.not_voting == (previous.not_voting if previous else ""):
            return
        if status.has_conflict:
            log.error("this controller's Raft log conflicts with the leader's", reason=status.not_voting)
        elif status.not_voting:
            # In term 0 nothing suggests a lost disk: this is how every new cluster starts.
            (log.warning if status.term else log.info)(
                "this controller does not vote in Raft elections yet", reason=status.not_voting
            )
        else:
            log.info("this controller can now vote in Raft elections", term=status.term, last_index=status.last_index)

    def _send_chunk(self, state: State, effect: e.SendChunk) -> None:
        """Send a snapshot chunk to a peer from a background thread, because reading it blocks on the disk."""
        member, store, peers = state.server.member, state.store, state.peers
        self.system.beside(
            lambda: snapshot_sender.send_chunk(effect, member, store, peers),
            "sends a snapshot chunk to another controller",
        )

    def _deliver_committed(self, state: State, entries: Any, tokens: Any) -> None:
        """Pass committed entries to the state manager, and reply to callers of membership changes."""
        for entry, token in zip(entries, tokens, strict=True):
            if entry.kind is EntryKind.CONFIGURATION and isinstance(token, m.CallerToken):
                self.reply(token.sender, Configuration.decode(entry.payload))
        self._notify_subscriber(state, m.Committed(entries, tokens))

    def _notify_subscriber(self, state: State, message: Any) -> None:
        """Cast a message to the state manager that last recovered, if there is one."""
        if state.subscriber is not None:
            self.cast(state.subscriber, message)

    def _set_membership(self, state: State, configuration: Configuration) -> None:
        """Publish a new Raft membership and update the peer connections."""
        self.system.env.published.members = configuration
        self._update_peers(state)

    def _update_peers(self, state: State) -> None:
        """Connect to exactly the members known from the log or from peer discovery.

        Removed members stay connected until they have learned of their removal.
        """
        if state.peers is None:
            return
        discovered, raft_log = state.discovered, state.server.log
        if discovered is not None and not discovered.is_newer_than(raft_log.last_term, raft_log.last_index):
            discovered = state.discovered = None
        members = self.system.env.published.members.addresses | (discovered.addresses if discovered is not None else {})
        is_joining = state.server.member not in members or state.server.joining is not None
        if is_joining and self.system.env.config.host_role is not None:
            # A joining controller's first snapshot may list members that have since been replaced, even itself.
            members = state.initial_configuration.addresses | members
        leaving = {name: address for name, address in state.peer_addresses.items() if name in state.server.progress}
        addresses = {name: address for name, address in (leaving | members).items() if name != state.server.member}
        if addresses != state.peer_addresses:
            state.peer_addresses = addresses
            state.peers.set_members(addresses)

    def _finish_recovery_if_ready(self, state: State) -> None:
        """Answer the state manager's `Recover` call once the Raft entries found at startup are committed.

        Before the term's first commit, readers would see a state that lacks those entries.
        """
        if state.recovery_waiter is not None and state.server.commit_index >= state.startup_index:
            self._finish_recovery(state, state.recovery_waiter)

    def _finish_recovery(self, state: State, sender: Sender) -> None:
        """Send a state manager the newest snapshot and later commits, and subscribe it to future commits.

        The log must not be read while its writer runs, so the writer is stopped and restarted.
        """
        with state.store.writer_lock:
            self.ensure_alive()
            self._stop_writer()
            newest = state.store.snapshots.newest().snapshot
            index, term = (newest.index, newest.term) if newest else (0, 0)
            entries = tuple(state.store.segments.read(index + 1, state.server.commit_index))
            state.writer = self._start_writer(state.store, state.writer.refused_epoch)
        state.recovery_waiter, state.subscriber = None, sender.pid
        content, configuration = (newest.content, newest.configuration) if newest else (None, None)
        if configuration is None and len(state.initial_configuration.voters) > 1:
            configuration = state.initial_configuration  # A single controller does not need it, and may be renamed.
        leading_term = state.server.term if state.server.role is Role.LEADER else 0
        self.reply(sender, m.Recovered(content, index, entries, configuration, leading_term, term))

    def terminate(self, reason: Any, state: State) -> None:
        """Stop the Raft log writer, unless a restarted consensus actor has already replaced it."""
        with state.store.writer_lock:
            if self.system.env.published.log_writer is state.writer:
                self._stop_writer()

    def format_status(self, state: State) -> Any:
        """Return the Raft server's role and status as a dict."""
        return {"role": state.server.role.value, **msgspec.structs.asdict(state.server.status())}


def _build_tick(state: State, now_ms: int) -> v.Tick:
    """Return a Raft tick that says for how long the actor did not run, and whether the leader is down."""
    server = state.server
    late_ms = 0 if state.next_tick_ms is None else now_ms - max(state.next_tick_ms, server.now_ms)
    is_leader_down = state.peers is not None and server.leader is not None and state.peers.is_down(server.leader)
    return v.Tick(now_ms, late_ms if late_ms >= MIN_STALL_MS else 0, is_leader_down)


def _initial_configuration(config: Config) -> Configuration:
    """Return the initial Raft membership from the configuration file.

    Without `raft_bootstrap`, this controller is a learner that waits for a leader.
    """
    members = config.members()
    learners = () if config.raft_bootstrap else (config.member_name,)
    voters = tuple(sorted(members.keys() - set(learners)))
    return Configuration(voters, learners, addresses=members)


def _create_raft_server(config: Config, initial: Configuration, seed: int | None) -> RaftServer:
    """Create this controller's Raft server with the configured timing and the `initial` membership.

    If `seed` is None, the random seed is taken from the clock.
    """
    timing = Timing(
        election_ms=config.raft_election_timeout,
        heartbeat_ms=config.raft_heartbeat_interval,
        clock_drift_bound=config.raft_clock_drift_bound,
    )
    limits = Limits(kept_entries=config.raft_snapshot_interval // 2)
    return RaftServer(config.member_name, initial, timing, limits, seed=time.monotonic_ns() if seed is None else seed)


def _is_only_member(state: State) -> bool:
    """Return whether this controller is the only member of its Raft cluster."""
    return state.server.configuration.members == {state.server.member}
