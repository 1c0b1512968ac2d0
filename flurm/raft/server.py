"""The Raft server: ``handle(event)`` updates one member's state and returns the effects.

After recovery, a member is a follower, a candidate or a leader. This module dispatches each event to a rule module
(``election``, ``following``, ``replication``, ``membership``, ``snapshotting``, ``reads``, ``transfer``), which
operates on ``member``. Handlers record new information, and ``_advance`` then does any work that has become possible.

A sole voter uses the same code with a majority of one. It campaigns right after recovery, is elected by its own durable
vote and commits on its own durable append.

If storage fails an append, the entries are dropped. A member that is alone rejects their proposals immediately. A
leader that may have sent them to others steps down, because it must not reuse their indexes in the same term. A new
epoch separates late results for dropped entries from results for new ones.

Election timeouts and heartbeats fire on the first ``Tick`` at or after ``next_deadline_ms``. Other events occur at the
time passed to ``handle``, or else at the last tick.
"""

from flurm.raft import (
    election,
    following,
    joining,
    machine_versions,
    membership,
    reads,
    replication,
    rollback,
    snapshotting,
    transfer,
)
from flurm.raft.effects import Effect, RejectReason
from flurm.raft.events import (
    Appended,
    AppendFailed,
    Campaign,
    ChangeMembership,
    ChunkFailed,
    ChunkStored,
    Event,
    FailureKind,
    MachineKnown,
    Propose,
    ProposeBatch,
    Read,
    Received,
    Recovered,
    SnapshotStored,
    SnapshotTaken,
    StateLags,
    Tick,
    TransferLeadership,
)
from flurm.raft.limits import Limits, Timing
from flurm.raft.log import LogView
from flurm.raft.member import Member, PendingProposal
from flurm.raft.messages import (
    AppendEntries,
    AppendReply,
    InstallSnapshot,
    Message,
    ProbeReply,
    RequestVote,
    SnapshotReply,
    TimeoutNow,
    VoteReply,
)
from flurm.raft.records import (
    Configuration,
    Entry,
    EntryKind,
    HardState,
    Hints,
    MemberStatus,
    Role,
    Status,
    StorageState,
)

__all__ = ["Limits", "RaftServer", "Timing"]


_RETRY_MS = 10
"""The delay before a failed storage write is retried."""


class RaftServer(Member):
    """One Raft member. Pass it ``Recovered`` first, then all other events, and execute the effects in order.

    ``configuration`` applies if neither a snapshot nor the log has one. A member that will be added to an existing
    cluster starts with an empty one. ``seed`` determines the election timeouts.
    """

    def __init__(
        self,
        member: str,
        configuration: Configuration,
        timing: Timing = Timing(),  # noqa: B008
        limits: Limits = Limits(),  # noqa: B008
        seed: int = 0,
    ) -> None:
        """Create the server of the Raft member named ``member``; its first event must be ``Recovered``.

        ``configuration`` is the membership to use if neither a snapshot nor the log has one. ``seed`` determines the
        election timeouts.
        """
        super().__init__(member, configuration, timing, limits, seed)

    def status(self) -> Status:
        """Return an immutable summary of the server's current state."""
        return Status(
            member=self.member,
            role=self.role,
            term=self.term,
            leader=self.leader,
            voters=self.voters,
            commit_index=self.commit_index,
            last_index=self.log.last_index,
            durable_index=self.durable_index,
            waiting=len(self.waiting),
            learners=frozenset(self.configuration.learners),
            configuration=self.configuration,
            snapshot_index=self.snapshot_index,
            progress={
                name: MemberStatus(
                    p.match_index,
                    p.next_index,
                    p.phase.value,
                    self.now_ms - p.last_contact_ms,
                    p.joining,
                    self.now_ms - p.last_stored_ms,
                )
                for name, p in self.progress.items()
            },
            longest_silence_ms=self.longest_silence_ms,
            known_commit=max(self.commit_index, self.following.leader_commit),
            last_term=self.log.last_term,
            has_stored_members=self.has_stored_members,
            not_voting=self.conflict or (joining.describe(self, self.joining) if self.joining else ""),
            timeout_factor=round(self.backoff.factor, 2),
            is_contact_overdue=election.is_contact_overdue(self),
            rollback=self.rollback,
            has_conflict=bool(self.conflict),
        )

    def hints(self) -> Hints | None:
        """Return what the driver should store, without a sync, for the next ``Recovered``; None if nothing."""
        return rollback.build_hints(self)

    @property
    def next_deadline_ms(self) -> int | None:
        """The time at which the next tick is needed, or None if no timer is pending."""
        if self.role is Role.LEADER:
            return (
                self.heartbeat_due_ms
                if self.progress
                else self.now_ms + _RETRY_MS
                if self._needs_storage_retry
                else None
            )
        due = [self.now_ms + _RETRY_MS] if self._needs_storage_retry or self.sole_voter else []
        if self.election_due_ms is not None and election.can_campaign(self):
            due.append(election.deadline_ms(self))
        if self.ballot is not None and self.ballot.requests_sent:
            due.append(self.ballot.resend_due_ms)
        if self.transfer is not None:
            due.append(self.transfer.deadline_ms)
        if self.joining is not None:
            due.append(self.joining.probe_due_ms)
        return min(due, default=None)

    @property
    def _needs_storage_retry(self) -> bool:
        """Whether a failed write of the hard state or of the leader's no-op entry must be retried."""
        if self.role is Role.LEADER and self.log.last_term < self.term:
            return True
        return self.saved != self.hard_state and not self.hard_state_in_flight

    def handle(self, event: Event, now_ms: int | None = None) -> tuple[Effect, ...]:
        """Process one event and return the effects to execute, in order.

        ``now_ms`` is the current time on the tick clock. It defaults to the time of the last tick.
        """
        if now_ms is not None and now_ms > self.now_ms:
            self.now_ms = now_ms
        match event:
            case ProposeBatch():
                self._propose(event.proposals)
            case Appended():
                self._on_appended(event)
            case Received():
                self._receive(event.message)
            case Tick():
                self._tick(event)
            case Propose():
                self._propose((event,))
            case AppendFailed():
                self._on_append_failed(event)
            case Recovered():
                self._on_recovered(event)
            case _:
                self._handle_control_event(event)
        self._advance()
        effects, self.effects = tuple(self.effects), []
        return effects

    def _handle_control_event(self, event: Event) -> None:
        """Dispatch read, membership, leadership, state machine and snapshot events."""
        match event:
            case Read():
                reads.handle_read(self, event)
            case ChangeMembership():
                membership.begin_change(self, event)
            case TransferLeadership():
                transfer.begin(self, event)
            case Campaign() if self.role in (Role.FOLLOWER, Role.CANDIDATE):
                election.force_campaign(self)
            case StateLags(lags):
                self.state_lags = lags
            case MachineKnown():
                machine_versions.record_versions(self, event)
            case SnapshotTaken():
                snapshotting.on_snapshot_taken(self, event)
            case ChunkStored():
                snapshotting.on_chunk_stored(self, event)
            case SnapshotStored():
                snapshotting.on_snapshot_stored(self, event)
            case ChunkFailed():
                snapshotting.on_chunk_failed(self, event)

    def _advance(self) -> None:
        """Continue joins, membership changes, reads, version switches, transfers and replication after an event."""
        if self.joining is not None or (self.others and self.hard_state.storage_state is StorageState.BOOTSTRAP):
            joining.advance(self)
        if self.role is Role.LEADER:
            if self.change is not None or self.outgoing or not self.is_voter:
                membership.advance(self)
            if self.reads:
                reads.complete_ready(self)
            machine_versions.advance(self)
        if self.transfer is not None:
            transfer.advance(self)
        if self.progress:
            replication.send_entries(self)

    def _on_recovered(self, event: Recovered) -> None:
        """Initialize from stored state and become a follower. A sole voter campaigns immediately if it can."""
        assert self.role is Role.RECOVERING, "a Raft server can recover only once"
        self.hard_state = self.saved = event.hard_state
        self.log = LogView(event.snapshot_index, event.snapshot_term)
        self.commit_index = self.snapshot_index = event.snapshot_index
        self.recover_log(event.entries, event.configuration)
        self.durable_index = self.log.last_index
        assert self.log.last_term <= self.term, (
            f"the Raft log is in term {self.log.last_term}, ahead of this controller's saved term {self.term}"
        )
        self.role = Role.FOLLOWER
        if event.new_storage_id is not None:
            self.run_id = event.new_storage_id
            rollback.recover(self, event.hints)
            joining.identify_storage(self, event.new_storage_id)
        if self.sole_voter and not election.is_bound_by_lease(self):
            election.campaign(self)

    def _tick(self, event: Tick) -> None:
        """Advance the clock, retry failed writes and run the timers of the current role."""
        self.now_ms = max(self.now_ms, event.now_ms)
        self.backoff.decay(self.now_ms)
        if event.stalled_ms:
            election.discount_stall(self, event.stalled_ms)
        if event.is_leader_down and self.role is Role.FOLLOWER:
            self.backoff.is_leader_down = True
        self.save_term_first()
        if self.recovered_ms is None and self.role is not Role.RECOVERING:
            self.recovered_ms = self.now_ms
        if self.joining is not None:
            joining.tick(self, self.joining)
        transfer.tick(self)
        if self.role is not Role.LEADER:
            if self.role is not Role.RECOVERING:
                election.tick(self)
        elif self.alone:
            if self.log.last_term < self.term:
                self.append([self.next_entry(EntryKind.NOOP)])
        else:
            self._tick_leader()

    def _tick_leader(self) -> None:
        """Check the quorum and send a heartbeat if one is due."""
        election.check_quorum(self)
        if self.role is Role.LEADER and self.now_ms >= self.heartbeat_due_ms:
            replication.heartbeat(self)
            transfer.retry_timeout_now(self)

    def _propose(self, proposals: tuple[Propose, ...]) -> None:
        """Append the acceptable proposals to the log together, and reject the others."""
        entries: list[Entry] = []
        for proposal in proposals:
            if (refusal := self._check_proposal(proposal)) is not None:
                self.reject(proposal.token, refusal)
                continue
            if not entries and self.log.last_term < self.term:
                entries.append(self.next_entry(EntryKind.NOOP))
            entry = self.next_entry(proposal.kind, proposal.command, offset=len(entries))
            entries.append(entry)
            self.waiting[entry.index] = PendingProposal(proposal.token, len(proposal.command))
            self.waiting_bytes += len(proposal.command)
        if entries:
            self.append(entries)

    def _check_proposal(self, event: Propose) -> RejectReason | None:
        """Return the reason to reject a proposal, or None to accept it."""
        if self.role is not Role.LEADER:
            return RejectReason.NOT_LEADER
        if self.transfer is not None:
            return RejectReason.TRANSFERRING
        if event.kind not in (EntryKind.COMMAND, EntryKind.MACHINE_VERSION):
            return RejectReason.INVALID
        if len(event.command) > self.limits.command_bytes:
            return RejectReason.TOO_LARGE
        full = len(self.waiting) >= self.limits.waiting_entries
        if full or self.waiting_bytes + len(event.command) > self.limits.waiting_bytes:
            return RejectReason.BUSY
        return None

    def _on_appended(self, event: Appended) -> None:
        """Record a durable write, and commit or acknowledge the entries that it covers."""
        if event.epoch != self.epoch:
            return
        if event.hard_state is not None:
            self._on_hard_state_saved(event.hard_state)
        if event.last_index > self.durable_index and self.log.term_at(event.last_index) == event.last_term:
            self.mark_durable(event.last_index)
            if self.role is Role.LEADER:
                replication.advance_commit(self)
            else:
                following.on_entries_durable(self)

    def _on_hard_state_saved(self, saved: HardState) -> None:
        """Record the durable hard state and, if it is current, send the messages that were waiting for it."""
        self.saved = saved
        if saved == self.hard_state:
            self.hard_state_in_flight = False
            election.on_vote_saved(self)
            following.on_term_saved(self)

    def _on_append_failed(self, event: AppendFailed) -> None:
        """Drop the log entries that storage failed to write.

        The only member of a cluster rejects their proposals if it never sent them to a peer. Any other member steps
        down and delays campaigning.
        """
        if event.epoch != self.epoch:
            return
        self.epoch += 1
        self.hard_state_in_flight = False
        never_sent = self.alone and self.sent_index <= event.last_index
        self.discard_unstored(event.last_index, poisoned=event.kind is FailureKind.POISONED)
        if never_sent:
            full = event.kind is FailureKind.FULL
            reason = RejectReason.STORAGE_FULL if full else RejectReason.STORAGE_FAILED
            self.reject_waiting(after=event.last_index, reason=reason, detail=event.detail)
            return
        if self.role is Role.LEADER:
            self.become_follower(None)
        election.delay_election(self)

    def _receive(self, message: Message) -> None:
        """Route a peer's message to the ordinary Raft rules or to those for members with new storage."""
        if self.role is Role.RECOVERING or message.sender == self.member or self.conflict:
            return
        rollback.check_own_log(self, message)
        if isinstance(message, RequestVote) and message.probe:
            joining.answer_probe(self, message)
        elif self.joining is not None:
            if joining.admit(self, self.joining, message):
                self._step(message)
        elif not isinstance(message, ProbeReply):
            self._step(message)

    def _step(self, message: Message) -> None:
        """Apply the pre-vote and term rules to a message, then dispatch it."""
        if isinstance(message, RequestVote):
            if message.last_index < self.stored.get(message.sender, 0):
                self.send(message.sender, VoteReply(self.member, self.term, False, message.pre, self.stored))
                return
            if message.pre:
                election.handle_pre_vote(self, message)
                return
            if message.term > self.term and not election.should_consider_vote(self, message):
                return
        elif isinstance(message, VoteReply) and message.pre and message.granted:
            election.handle_vote_reply(self, message)
            return
        if message.term < self.term:
            self._reject_stale(message)
            return
        if isinstance(message, AppendEntries | InstallSnapshot) and rollback.stop_on_conflict(self, message):
            return
        if message.term > self.term:
            self.adopt_term(message.term)
        self._dispatch(message)

    def _dispatch(self, message: Message) -> None:
        """Pass a message of the current term to its handler."""
        match message:
            case AppendEntries():
                following.handle_append_entries(self, message)
            case AppendReply():
                replication.handle_append_reply(self, message)
            case RequestVote():
                election.handle_request_vote(self, message)
            case VoteReply():
                election.handle_vote_reply(self, message)
            case InstallSnapshot():
                snapshotting.handle_install_snapshot(self, message)
            case SnapshotReply():
                snapshotting.handle_snapshot_reply(self, message)
            case TimeoutNow():
                election.handle_timeout_now(self, message)

    def _reject_stale(self, message: Message) -> None:
        """Reply with the current term to a leader or candidate of an older term, so that it steps down."""
        match message:
            case AppendEntries() | InstallSnapshot():
                self.backoff.record_late_message(message.term)
                self.send(message.sender, AppendReply(self.member, self.term, accepted=False, index=0))
            case RequestVote():
                self.send(message.sender, VoteReply(self.member, self.term, granted=False))
