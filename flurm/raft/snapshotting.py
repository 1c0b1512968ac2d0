"""Log compaction and snapshot transfer (Raft paper, section 7).

Committed entries stay in memory until a snapshot covers them, and ``kept_entries`` more are retained for members that
are slightly behind. A member that is further behind gets the newest snapshot in chunks. It stores each chunk and
replies with its durable offset, from which the leader continues. A single-member cluster keeps no committed entries in
memory.

A member installs a snapshot only if its log lacks the snapshot's last entry. Otherwise it already has the contents,
which are committed. No existing entry can therefore follow an installed snapshot.
"""

from flurm.raft import following, replication
from flurm.raft.effects import Restore, StoreChunk
from flurm.raft.events import ChunkFailed, ChunkStored, SnapshotStored, SnapshotTaken
from flurm.raft.member import IncomingSnapshot, Member
from flurm.raft.messages import InstallSnapshot, SnapshotReply
from flurm.raft.progress import Phase
from flurm.raft.records import Role


def on_snapshot_taken(me: Member, event: SnapshotTaken) -> None:
    """Release the entries that a new snapshot covers, except those that slow members may need.

    Entries after a snapshot being sent to a responsive member are kept, or that member would need another snapshot.
    """
    if event.index <= me.snapshot_index or event.index > me.commit_index:
        return
    me.snapshot_index = event.index
    me.compact_configurations(event.index)
    being_sent = [
        progress.snapshot.index
        for progress in me.progress.values()
        if progress.snapshot and replication.is_responsive(me, progress)
    ]
    upto = min([event.index - me.limits.kept_entries, *being_sent])
    if not me.alone and upto > me.log.base_index:
        me.log.release(upto)


def handle_snapshot_reply(me: Member, message: SnapshotReply) -> None:
    """Update a member's progress on the leader after it stored a chunk or installed the snapshot."""
    progress = me.progress.get(message.sender)
    if me.role is not Role.LEADER or progress is None:
        return
    progress.last_contact_ms = me.now_ms
    progress.round = max(progress.round, message.round)
    outgoing = progress.snapshot
    if message.done or (outgoing is not None and message.offset > outgoing.offset):
        progress.last_stored_ms = me.now_ms
    if message.done:
        advanced = progress.record_match(message.index)
        if progress.phase is Phase.SNAPSHOT and progress.match_index >= me.log.base_index:
            progress.replicate()
        if advanced:
            replication.advance_commit(me)
    elif outgoing is not None and message.index >= outgoing.index:
        if (message.index, message.offset) == (outgoing.index, outgoing.offset):
            return  # a duplicate reply: the requested chunk is already in flight
        if not outgoing.is_resent:
            outgoing.retry_backoff = min(
                outgoing.retry_backoff, 2 * (me.now_ms - outgoing.sent_ms) // me.timing.election_ms[1] + 1
            )
        outgoing.index, outgoing.offset, outgoing.in_flight, outgoing.is_resent = (
            message.index,
            message.offset,
            False,
            False,
        )


def handle_install_snapshot(me: Member, message: InstallSnapshot) -> None:
    """Store a snapshot chunk on a follower, or reply that its log already covers the snapshot."""
    following.record_leader_contact(me, message.sender)
    me.following.round = max(me.following.round, message.round)
    if _has_entry(me, message.index, message.index_term):
        me.following.verified_index = max(me.following.verified_index, message.index)
        me.following.leader_commit = max(me.following.leader_commit, message.index)
        following.advance_commit(me)
        _send_reply(me, message.index, message.offset, done=True)
    elif me.receiving is None or not me.receiving.storing:
        _store_chunk(me, message)


def _has_entry(me: Member, index: int, term: int) -> bool:
    """Return whether the entry is already committed or is durable in the local log."""
    return index <= me.commit_index or (index <= me.durable_index and me.log.term_at(index) == term)


def _store_chunk(me: Member, message: InstallSnapshot) -> None:
    """Store a chunk of the Raft leader's snapshot if it is next, or else reply with the expected offset."""
    receiving = me.receiving
    origin = (message.sender, message.index, message.index_term)
    if receiving is None or (receiving.sender, receiving.index, receiving.term) != origin:
        receiving = me.receiving = IncomingSnapshot(*origin)
    if message.offset != receiving.stored_bytes:
        _send_reply(me, receiving.index, receiving.stored_bytes)
        return
    me.save_term_first()
    if message.done and (me.storage_is_busy() or me.saved.term < me.term):
        return
    receiving.storing, receiving.installing = True, message.done
    chunk = (message.index, message.index_term, message.configuration, message.offset, message.data, message.done)
    me.effects.append(StoreChunk(*chunk))


def on_chunk_stored(me: Member, event: ChunkStored) -> None:
    """Acknowledge a durable snapshot chunk, which prompts the Raft leader to send the next one."""
    receiving = me.receiving
    if receiving is None or receiving.index != event.index or not receiving.storing or receiving.installing:
        return
    receiving.storing, receiving.stored_bytes = False, event.offset
    _send_reply(me, event.index, event.offset)


def on_chunk_failed(me: Member, event: ChunkFailed) -> None:
    """Rewind an incoming Raft snapshot's expected offset after a chunk could not be stored.

    The leader learns the offset when it retries.
    """
    receiving = me.receiving
    if receiving is None or receiving.index != event.index:
        return
    receiving.storing = receiving.installing = False
    receiving.stored_bytes = event.offset


def on_snapshot_stored(me: Member, event: SnapshotStored) -> None:
    """Reset the log and configuration to a fully stored snapshot, and restore the state machine from it."""
    assert me.installing, f"a snapshot at index {event.index} was stored, but no snapshot installation was in progress"
    me.receiving = None
    me.snapshot_index = event.index
    following.replace_log(me, event.index, event.term)
    me.reset_configuration(event.index, event.configuration)
    me.effects.append(Restore(event.index))
    _send_reply(me, event.index, 0, done=True)


def _send_reply(me: Member, index: int, offset: int, done: bool = False) -> None:
    """Send a SnapshotReply if the current term is durable. Otherwise, the leader's retry asks again."""
    if me.leader is not None and me.leader != me.member and me.saved.term == me.term:
        me.send(me.leader, SnapshotReply(me.member, me.term, index, offset, done, me.following.round))
