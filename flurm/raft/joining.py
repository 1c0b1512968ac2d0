"""How a member with new storage earns its vote.

Raft assumes that a member remembers its term, its vote and the entries that it acknowledged. A member with empty
storage cannot tell a first start from a lost disk, so it neither votes nor answers a leader. It probes its peers, and
their replies decide how the state in its storage identity changes::

    JOINING ---- no peer knows of a cluster ----> BOOTSTRAP ---- first commit with peers ----+
       |                                                                                     v
       +-------- it has stored the log of the current leader ----------------------------> MEMBER

The replies replace what a lost disk held. Their highest term is at least any term that the member promised to respect,
so it cannot help a deposed leader to commit. The leader's last index covers every entry that it acknowledged.

If every voter replies, no clock is involved. Otherwise the member waits until any election that counted its forgotten
vote has timed out, probes again, and accepts replies that overlap every majority.

A member whose last log entry is damaged is JOINING too, but it knows its term and the position of what it lost. It
follows the leader without asking other peers, and votes for a candidate whose log reaches that position.
"""

from msgspec.structs import replace

from flurm.raft import quorum, replication
from flurm.raft.member import JoinState, Member
from flurm.raft.messages import AppendEntries, InstallSnapshot, Message, ProbeReply, RequestVote
from flurm.raft.records import Configuration, HardState, StorageIdentity, StorageState


def identify_storage(me: Member, new_id: str) -> None:
    """Decide after recovery whether a Raft member may vote, or must first catch up as after a lost disk.

    ``new_id`` names the storage if it needs a new identity.
    """
    stored = me.hard_state.identity
    if me.alone and not me.has_stored_members:
        state = StorageState.BOOTSTRAP
    elif stored is None:
        # Storage that has a term but no identity was written by an earlier release, a restore or an import.
        # A snapshot that names no members comes from a single controller, so peers can only share entries after it.
        used = (
            StorageState.MEMBER
            if me.has_stored_members or me.log.last_index > me.snapshot_index
            else StorageState.BOOTSTRAP
        )
        state = used if me.term else StorageState.JOINING
    elif stored.state is StorageState.MEMBER and (stored.member != me.member or not me.log.last_index):
        # The storage is a copy of a peer's, or its log was deleted. The new identity is saved before any entry.
        me.hard_state = HardState(me.term, None, StorageIdentity(new_id, me.member, StorageState.JOINING))
        me.joining = JoinState(new_id)
        return
    else:
        state = stored.state
    lost_entry = stored.lost_entry if stored and stored.member == me.member and me.log.last_index else None
    identity = StorageIdentity(stored.id if stored else new_id, me.member, state, lost_entry)
    # A restart would reach the same decision, so the identity is only written along with the next term or vote.
    me.hard_state = me.saved = replace(me.hard_state, identity=identity)
    if state is StorageState.JOINING:
        me.joining = JoinState(identity.id)


def tick(me: Member, joining: JoinState) -> None:
    """Ask the peers of a Raft member with new storage for their state, once per heartbeat interval.

    When the wait for all voters times out, the replies so far are discarded and collected again.
    """
    assert me.recovered_ms is not None
    if not joining.timed_out and me.now_ms - me.recovered_ms >= me.timing.probe_timeout_ms:
        joining.timed_out = True
        joining.replies.clear()
    if me.now_ms >= joining.probe_due_ms:
        joining.probe_due_ms = me.now_ms + me.timing.heartbeat_ms
        peers = _voters(_best_known_configuration(me, joining)) | joining.contacts
        for name in sorted(peers - {me.member}):
            me.send(name, RequestVote(me.member, 0, 0, 0, pre=True, probe=joining.nonce))


def answer_probe(me: Member, request: RequestVote) -> None:
    """Tell a Raft peer with new storage this member's term, storage state, last index and membership."""
    if request.sender in me.progress:
        me.progress[request.sender].joining = True
    state = me.hard_state.storage_state
    me.send(request.sender, ProbeReply(me.member, me.term, request.probe, state, me.log.last_index, me.configuration))


def admit(me: Member, joining: JoinState, message: Message) -> bool:
    """Take in a message for a Raft member that has new storage and does not vote yet.

    Return whether the ordinary Raft rules may process it.
    """
    match message:
        case ProbeReply() if message.probe == joining.nonce:
            joining.replies[message.sender] = message
            _learn_term(me, message)
        case RequestVote():
            joining.contacts.add(message.sender)
            return _has_lost_entry(me, message) or _is_only_other_voter(me, joining, message.sender)
        case AppendEntries() | InstallSnapshot():
            if message.term > me.term:
                me.adopt_term(message.term)
            if message.term == me.term != joining.target_term and isinstance(message, AppendEntries):
                _confirm_leader(me, joining, message)
            return message.term < me.term or joining.target_term == me.term
    return False


def advance(me: Member) -> None:
    """Promote a Raft member's new storage towards full voting status, if the last event allows it.

    JOINING becomes BOOTSTRAP if no peer knows of a cluster, or MEMBER once the leader's log is stored. BOOTSTRAP
    becomes MEMBER at the first commit with peers.
    """
    joining = me.joining
    if joining is None:
        if me.commit_index and me.leader is not None and replication.has_committed_in_term(me):
            _set_storage_state(me, StorageState.MEMBER)
    elif me.hard_state.storage_state is not StorageState.JOINING:
        if me.saved.identity == me.hard_state.identity:
            me.joining = None
    elif me.term == 0:
        if may_bootstrap(me, joining):
            _set_storage_state(me, StorageState.BOOTSTRAP)
    elif has_caught_up(me, joining):
        # The lost disk may have held a vote in this term, so the member must not be free to cast another.
        me.hard_state = replace(me.hard_state, voted_for=me.hard_state.voted_for or joining.leader)
        _set_storage_state(me, StorageState.MEMBER)


def may_bootstrap(me: Member, joining: JoinState) -> bool:
    """Return whether enough initial Raft members have replied for one with empty storage to vote.

    The caller must have established that none of them knows of an existing cluster.
    """
    invited = any(
        name in me.voters and reply.state is StorageState.BOOTSTRAP for name, reply in joining.replies.items()
    )
    if not (me.is_voter or invited):
        return False
    voters = me.voters | {me.member}
    replied = voters & {me.member, *joining.replies}
    return replied == voters or (joining.timed_out and len(replied) >= quorum.majority(voters))


def has_caught_up(me: Member, joining: JoinState) -> bool:
    """Return whether the durable log holds everything that this member may have acknowledged on a lost disk."""
    index = min(me.following.verified_index, me.durable_index)
    return joining.target_term == me.term and index >= joining.target_index and me.log.term_at(index) == me.term


def knows_current_term(me: Member, joining: JoinState) -> bool:
    """Return whether peers' replies rule out a later Raft leader elected with this member's lost vote."""
    configuration = _best_known_configuration(me, joining)
    if _lost_entry(me) is not None or not _silent_voters(me, joining):
        return True
    if me.member in _voters(configuration) and not joining.timed_out:
        return False
    intact = {name for name, reply in joining.replies.items() if reply.term and reply.state is not StorageState.JOINING}
    sides = (configuration.voters, configuration.outgoing)
    return all(len(set(voters) - intact) < quorum.majority(voters) for voters in sides)


def describe(me: Member, joining: JoinState) -> str:
    """Explain to an operator why a Raft member with new or lost storage does not vote yet."""
    silent = ", ".join(sorted(_silent_voters(me, joining)))
    no_reply = f" (no reply from {silent})" if silent else ""
    if me.term == 0:
        awaited = "a majority of the initial members" if me.is_voter else "a leader"
        return f"its storage is empty, and it is waiting for {awaited}{no_reply}"
    if joining.target_term == me.term:
        return f"its storage is new, and it is copying the log from {joining.leader} up to entry {joining.target_index}"
    if (lost_entry := _lost_entry(me)) is not None:
        waiting = f"entry {lost_entry[1]} of its Raft log is damaged, and it is waiting for a controller that has it"
    else:
        waiting = "its storage is new or was lost, and it is waiting for the other controllers to confirm a leader"
    return (
        f"{waiting}{no_reply}. If a majority has lost data, restore a backup or run `flurm storage accept-loss` on "
        "the controller with the newest state: see Lost storage in docs/administration/storage.md"
    )


def _learn_term(me: Member, reply: ProbeReply) -> None:
    """Adopt an existing Raft cluster's term from a peer's reply to a member with new storage.

    Once such a member has a term, it never bootstraps a new cluster.
    """
    if reply.term > me.term and (me.term or reply.state is not StorageState.BOOTSTRAP):
        me.adopt_term(reply.term)


def _confirm_leader(me: Member, joining: JoinState, message: AppendEntries) -> None:
    """Set the log index that a Raft member with new storage must reach before it votes.

    This happens once its peers' replies confirm that the sender of `message` is the current leader.
    """
    joining.leader = message.sender
    joining.contacts.add(message.sender)
    reply = joining.replies.get(message.sender)
    if reply is None or reply.term != me.term or any(other.term > me.term for other in joining.replies.values()):
        return
    if knows_current_term(me, joining):
        joining.target_index = max(reply.last_index, message.previous_index, message.commit_index)
        joining.target_term = me.term


def _lost_entry(me: Member) -> tuple[int, int] | None:
    """Return the (term, index) beyond which this member has forgotten nothing, or None if that is unknown."""
    return me.hard_state.identity.lost_entry if me.hard_state.identity else None


def _has_lost_entry(me: Member, request: RequestVote) -> bool:
    """Return whether the candidate's log is at least as up to date as this member's was before it was damaged."""
    lost_entry = _lost_entry(me)
    return lost_entry is not None and (request.last_term, request.last_index) >= lost_entry


def _is_only_other_voter(me: Member, joining: JoinState, candidate: str) -> bool:
    """Return whether the candidate and this member are the only two voters.

    The candidate has then been part of every majority, so a vote for it cannot lose anything.
    """
    reply = joining.replies.get(candidate)
    return me.term > 0 and reply is not None and _voters(reply.configuration) == {me.member, candidate}


def _set_storage_state(me: Member, state: StorageState) -> None:
    """Set and persist the state that says whether this Raft member may vote with its storage."""
    assert me.hard_state.identity is not None
    me.set_identity(replace(me.hard_state.identity, state=state, lost_entry=None))


def _best_known_configuration(me: Member, joining: JoinState) -> Configuration:
    """Return the Raft membership that the leader reported, or else the joining member's own.

    The member's own comes from a file or an incomplete log.
    """
    reply = joining.replies.get(joining.leader or "")
    return reply.configuration if reply else me.configuration


def _silent_voters(me: Member, joining: JoinState) -> set[str]:
    """Return the other Raft voters that have not reported their state to this joining member."""
    return _voters(_best_known_configuration(me, joining)) - {me.member, *joining.replies}


def _voters(configuration: Configuration) -> set[str]:
    """Return the names of all Raft voters, including the outgoing ones of a joint configuration."""
    return {*configuration.voters, *configuration.outgoing}
