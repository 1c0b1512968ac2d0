"""Detects storage that has silently gone back in time, as after a restore of a virtual machine's snapshot.

Such storage is consistent in itself, so only other members can tell. They do so in two ways:

- The leader tracks how many committed entries each member has stored, and its heartbeats spread these numbers. Vote
  requests and refusals carry them too. A member whose log is shorter than a peer remembers gives up its vote, as after
  a lost disk (``joining``), before it takes part in the election.
- If no such peer was running, a leader may be elected that lacks committed entries. A member that knows them to be
  committed keeps them and stops: it answers no message until an operator has chosen one of the two histories.

``Hints`` carry this knowledge across a restart.
"""

from flurm.raft.member import JoinState, Member
from flurm.raft.messages import AppendEntries, InstallSnapshot, Message, RequestVote, VoteReply
from flurm.raft.records import Hints, StorageIdentity, StorageState


def recover(me: Member, hints: Hints) -> None:
    """Adopt what an earlier run of this Raft member knew, as far as its log still reaches."""
    me.recovered_commit = min(hints.commit_index, me.log.last_index)
    me.stored, me.leader_run = hints.stored, hints.leader_run


def build_hints(me: Member) -> Hints | None:
    """Return what this Raft member should remember across a restart, or None if nothing can be stored now.

    The term must be durable first, because a leader of an earlier term may rightly lack the committed entries.
    """
    if me.alone or me.saved.term != me.term:
        return None
    return Hints(_known_commit(me), me.leader_run, me.stored)


def check_own_log(me: Member, message: Message) -> None:
    """Learn from a peer what each member has stored, and give up the vote if this member's log is shorter."""
    if not isinstance(message, AppendEntries | RequestVote | VoteReply) or not message.stored or not me.run_id:
        return
    if message.sender not in me.others or me.sole_voter:
        return  # After a restore, former members remember a history that no longer applies.
    me.record_stored(message.stored)
    identity, index = me.hard_state.identity, message.stored.get(me.member, 0)
    if identity is None or not me.term or index <= me.log.last_index:
        return
    if identity.state is StorageState.JOINING and (identity.lost_entry is None or index <= identity.lost_entry[1]):
        return
    me.rollback = (
        f"{message.sender} knows that this controller had stored the Raft log up to entry {index}, but the log ends at "
        f"entry {me.log.last_index}: the state directory was rolled back or has lost data"
    )
    me.become_follower(None)
    me.set_identity(StorageIdentity(me.run_id, me.member, StorageState.JOINING))
    me.joining = JoinState(me.run_id)


def stop_on_conflict(me: Member, message: AppendEntries | InstallSnapshot) -> bool:
    """Stop this member if a current leader's message contradicts its committed entries. Return whether it did."""
    problem = _find_conflict(me, message)
    if problem:
        me.conflict = (
            f"{problem}, so another controller has lost acknowledged data. This controller keeps its state and has "
            "stopped replicating. To continue with its state, stop all controllers and run `flurm storage "
            "accept-loss` here. To continue with that of the others, see Conflicting histories in "
            "docs/administration/storage.md"
        )
        me.become_follower(None)
    elif isinstance(message, AppendEntries) and message.run:
        me.leader_run = (message.term, message.run)
    return bool(problem)


def _find_conflict(me: Member, message: AppendEntries | InstallSnapshot) -> str:
    """Describe how a leader's log differs from the entries that this member knows to be committed, or return ""."""
    commit_index = _known_commit(me)
    if isinstance(message, InstallSnapshot):
        positions = [(message.index, message.index_term)]
    else:
        term, run = me.leader_run
        # Entries are identified by index and term, so those of two leaders of one term would pass for the same.
        if term == message.term == me.log.last_term and run and message.run and run != message.run:
            return f"{message.sender} was elected in term {term}, which already had a leader"
        positions = [(message.previous_index, message.previous_term)]
        if message.previous_index < commit_index:
            positions += ((entry.index, entry.term) for entry in message.entries)
    for index, term in positions:
        if index and _contradicts(me, index, term, commit_index):
            return f"the leader {message.sender} lacks committed entries of the Raft log up to entry {commit_index}"
    return ""


def _contradicts(me: Member, index: int, term: int, commit_index: int) -> bool:
    """Return whether a log with the entry (``index``, ``term``) must differ from this one up to ``commit_index``."""
    nearest = min(max(index, me.log.base_index), commit_index)
    known_term = me.log.term_at(nearest) or 0
    # Terms never decrease along a log.
    return (index <= nearest and term > known_term) or (index >= nearest and term < known_term)


def _known_commit(me: Member) -> int:
    return max(me.commit_index, me.recovered_commit)
