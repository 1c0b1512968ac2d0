"""The leader's side of log replication (Raft paper, sections 5.3 and 5.4.2).

Entries are sent before they are durable locally, and are pipelined up to the window size. While the window is full, new
proposals accumulate and are sent as one message. A heartbeat refers to the last entry sent, so a member that missed
entries rejects it and the leader backtracks to that member's hint. Unresponsive members get only empty messages.

Only entries of the leader's own term are committed by counting replicas. Earlier entries commit with them.
"""

from flurm.raft import quorum
from flurm.raft.effects import BecameLeader, SendChunk, TakeSnapshot
from flurm.raft.member import Member
from flurm.raft.messages import AppendEntries, AppendReply
from flurm.raft.progress import OutgoingSnapshot, Phase, Progress, payload_bytes
from flurm.raft.records import Entry, EntryKind, Role

_MAX_RETRY_BACKOFF = 16


def become_leader(me: Member) -> None:
    """Become leader and append a no-op entry, whose commit also commits all earlier entries."""
    me.role = Role.LEADER
    me.leader = me.member
    me.leader_run = (me.term, me.run)
    me.ballot = None
    me.progress = {}
    me.backoff.record_leader()
    me.quorum_silence_ms = 0
    me.rounds_sent.clear()
    me.snapshot_wanted = me.sent_index = me.machine_proposed = 0
    me.heartbeat_due_ms = me.now_ms + me.timing.heartbeat_ms
    sync_progress(me)
    me.effects.append(BecameLeader(me.term))
    me.append([me.next_entry(EntryKind.NOOP)])


def sync_progress(me: Member) -> None:
    """Start replicating to new Raft members, and keep removed ones briefly so that they learn of it."""
    # A member that returns right after its removal may have discarded its storage.
    known = {name for name, progress in me.progress.items() if progress.leaving_until_ms is None}
    for name in sorted(me.others - known):
        me.progress[name] = Progress(me.log.last_index + 1, last_contact_ms=me.now_ms, last_stored_ms=me.now_ms)
    for name, progress in me.progress.items():
        if name not in me.others and progress.leaving_until_ms is None:
            progress.leaving_until_ms = me.now_ms + 2 * me.reply_timeout_ms


def heartbeat(me: Member) -> None:
    """Start a heartbeat round, and retry probes and snapshot chunks that may have been lost."""
    me.round += 1
    if me.timing.lease_ms:
        _record_round(me)
    me.heartbeat_due_ms = me.now_ms + me.timing.heartbeat_ms
    expired = [
        name for name, progress in me.progress.items() if (progress.leaving_until_ms or me.now_ms + 1) <= me.now_ms
    ]
    for name in expired:
        del me.progress[name]
    for name, progress in me.progress.items():
        progress.probing = False
        if progress.phase is Phase.REPLICATE and progress.next_index <= me.log.base_index:
            # The entry that would reveal a gap in the member's log has been released.
            progress.await_snapshot(me.snapshot_index)
        if progress.phase is Phase.REPLICATE:
            _send_append(me, name, progress.next_index - 1, ())
        elif progress.phase is Phase.SNAPSHOT:
            _send_append(me, name, 0, ())
            _retry_chunk(me, progress)
        elif not is_responsive(me, progress):
            _send_append(me, name, progress.next_index - 1, ())
            progress.probing = True


def _record_round(me: Member) -> None:
    """Record the current heartbeat's send time for leases, and drop expired rounds."""
    while me.rounds_sent and me.now_ms - me.rounds_sent[0][1] >= me.timing.lease_ms:
        me.rounds_sent.popleft()
    me.rounds_sent.append((me.round, me.now_ms))


def send_entries(me: Member) -> None:
    """Send each Raft peer the entries or snapshot chunk that it needs, within the in-flight limits."""
    for name, progress in me.progress.items():
        if progress.phase is Phase.PROBE:
            _probe(me, name, progress)
        if progress.phase is Phase.REPLICATE:
            _stream(me, name, progress)
            _send_commit_index(me, name, progress)
        if progress.phase is Phase.SNAPSHOT:
            send_chunk(me, name, progress)


def _probe(me: Member, name: str, progress: Progress) -> None:
    """Send one AppendEntries to find where a Raft peer's log matches, unless one is in flight.

    Switch to sending a snapshot if the entries are no longer in memory.
    """
    if progress.probing:
        return
    if progress.next_index <= me.log.base_index:
        progress.await_snapshot(me.snapshot_index)
        return
    progress.probing = True
    _send_append(me, name, progress.next_index - 1, _batch(me, progress.next_index))


def _stream(me: Member, name: str, progress: Progress) -> None:
    """Send a Raft peer batches of log entries until the limit on unacknowledged data is reached.

    Switch to sending a snapshot if the entries are no longer in memory.
    """
    while progress.next_index <= me.log.last_index and progress.can_send(me.limits):
        if progress.next_index <= me.log.base_index:
            progress.await_snapshot(me.snapshot_index)
            return
        entries = _batch(me, progress.next_index)
        _send_append(me, name, progress.next_index - 1, entries)
        progress.record_sent(entries[-1].index, payload_bytes(entries))


def _send_commit_index(me: Member, name: str, progress: Progress) -> None:
    """Send a new commit index immediately, unless entries are in flight and another message will follow soon.

    A member that forwarded a client request replies only after applying it, so this reduces latency.
    """
    if progress.sent_commit < me.commit_index and not progress.window and progress.next_index > me.log.base_index:
        _send_append(me, name, progress.next_index - 1, ())


def _batch(me: Member, first: int) -> tuple[Entry, ...]:
    """Return as many Raft log entries from the index ``first`` as fit in one AppendEntries message."""
    return me.log.batch(first, me.limits.message_entries, me.limits.message_bytes)


def _send_append(me: Member, name: str, previous: int, entries: tuple[Entry, ...]) -> None:
    """Send the Raft peer ``name`` an AppendEntries with the ``entries`` after the index ``previous``.

    If that entry is no longer in memory, send a heartbeat at index 0.
    """
    term = me.log.term_at(previous)
    if term is None:
        assert not entries
        previous, term = 0, 0
    if entries:
        me.sent_index = max(me.sent_index, entries[-1].index)
    me.progress[name].sent_commit = me.commit_index
    run, stored = me.leader_run[1], {} if entries else me.stored
    me.send(name, AppendEntries(me.member, me.term, previous, term, entries, me.commit_index, me.round, run, stored))


def is_responsive(me: Member, progress: Progress) -> bool:
    """Return whether a member has replied within the maximum election timeout."""
    return me.now_ms - progress.last_contact_ms < me.reply_timeout_ms


def handle_append_reply(me: Member, reply: AppendReply) -> None:
    """Update a member's progress from its reply, then advance the commit index or backtrack."""
    progress = me.progress.get(reply.sender)
    if me.role is not Role.LEADER or progress is None:
        me.backoff.record_late_message(reply.term)
        return
    if not reply.accepted and reply.round > progress.round and reply.index < progress.match_index:
        progress.match_index = 0  # not a stale reply, so the member lost its disk and must start over
    progress.last_contact_ms = me.now_ms
    progress.round = max(progress.round, reply.round)
    progress.supported_versions, progress.state_lags, progress.joining = reply.machines, reply.state_lags, reply.joining
    if not reply.accepted:
        _backtrack(me, progress, reply)
        return
    advanced = progress.record_match(reply.index)
    if advanced or progress.match_index >= me.log.last_index:
        progress.last_stored_ms = me.now_ms
    if progress.phase is Phase.PROBE or (progress.phase is Phase.SNAPSHOT and reply.index >= me.log.base_index):
        progress.replicate()
    if advanced:
        advance_commit(me)


def _backtrack(me: Member, progress: Progress, reply: AppendReply) -> None:
    """After a Raft peer rejects AppendEntries, retry from the newest entry that its log may share."""
    if progress.phase is Phase.SNAPSHOT or reply.index < progress.match_index:
        return
    candidate = me.log.find_match_hint(reply.index, reply.index_term)
    if (me.log.term_at(candidate) or 0) > reply.index_term:
        candidate -= 1
    next_index = min(candidate, reply.index) + 1
    if next_index < progress.next_index:
        progress.probe(next_index)


def advance_commit(me: Member) -> None:
    """Commit the entries that are durable on a majority and on this leader (Raft paper, section 5.4.2)."""
    match = {name: progress.match_index for name, progress in me.progress.items()}
    match[me.member] = me.durable_index
    index = min(quorum.joint_index(me.voters, me.outgoing, match), me.durable_index)
    if index > me.commit_index and may_commit(me, index):
        me.commit(index)
    if me.run_id and me.others:
        me.record_stored({name: min(matched, me.commit_index) for name, matched in match.items()})


def may_commit(me: Member, index: int) -> bool:
    """Return whether the entry at ``index`` is from the current term and may be committed by counting replicas."""
    return me.log.term_at(index) == me.term


def has_committed_in_term(me: Member) -> bool:
    """Return whether an entry of the current term is committed, which makes the commit index current."""
    return me.log.term_at(me.commit_index) == me.term


def send_chunk(me: Member, name: str, progress: Progress) -> None:
    """Send a member the next snapshot chunk, first requesting a new snapshot if the newest is too old."""
    outgoing = progress.snapshot
    assert outgoing is not None
    if outgoing.index < me.log.base_index:
        if me.snapshot_index < me.log.base_index:
            _request_snapshot(me)
            return
        outgoing = progress.snapshot = OutgoingSnapshot(me.snapshot_index)
    if not outgoing.in_flight and is_responsive(me, progress):
        outgoing.in_flight, outgoing.sent_ms = True, me.now_ms
        me.effects.append(SendChunk(name, me.term, outgoing.index, outgoing.offset, me.round, me.configurations[0][1]))


def _request_snapshot(me: Member) -> None:
    """Request a snapshot that covers the Raft entries released from memory, unless already requested."""
    if me.snapshot_wanted < me.log.base_index:
        me.snapshot_wanted = me.log.base_index
        me.effects.append(TakeSnapshot(me.log.base_index))


def _retry_chunk(me: Member, progress: Progress) -> None:
    """Mark a timed-out snapshot chunk for resending, and double the backoff."""
    outgoing = progress.snapshot
    if (
        outgoing is not None
        and outgoing.in_flight
        and me.now_ms - outgoing.sent_ms >= outgoing.retry_backoff * me.timing.election_ms[1]
    ):
        outgoing.in_flight, outgoing.is_resent = False, True
        outgoing.retry_backoff = min(2 * outgoing.retry_backoff, _MAX_RETRY_BACKOFF)
