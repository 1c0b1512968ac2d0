"""The follower's side of log replication (Raft paper, section 5.3).

Entries are written as they arrive and acknowledged once durable. The log matches the leader's up to ``verified_index``,
is on disk up to ``durable_index``, and is committed up to ``leader_commit``. The follower acknowledges the minimum of
the first two and applies the minimum of all three.

Heartbeats are answered immediately, so that a slow disk does not look like a failed member. However, nothing is
acknowledged before the current term is durable, because after a crash the member would accept older leaders again.
"""

from flurm.raft.log import LogView
from flurm.raft.member import FollowerState, Member
from flurm.raft.messages import AppendEntries, AppendReply
from flurm.raft.records import Entry, Role


def record_leader_contact(me: Member, leader: str) -> None:
    """Follow the current term's leader, from which a message arrived, and reset the election timer."""
    assert me.role is not Role.LEADER, f"{leader} and {me.member} are both Raft leaders in term {me.term}"
    if me.role is not Role.FOLLOWER or me.leader != leader or me.ballot is not None:
        me.become_follower(leader)
        me.longest_silence_ms = 0
    elif me.last_contact_ms is not None:
        me.longest_silence_ms = max(me.longest_silence_ms, me.now_ms - me.last_contact_ms)
    me.last_contact_ms = me.silent_since_ms = me.now_ms
    me.backoff.record_leader()
    me.reset_election_timer()


def handle_append_entries(me: Member, message: AppendEntries) -> None:
    """Append the leader's entries if the logs match, or else reject them with a hint where they may match."""
    following = me.following
    if message.round > following.round > 0:
        # Heartbeats that were sent on time but lost, as in a partition, do not count as a delay.
        expected_ms = (message.round - following.round) * me.timing.heartbeat_ms
        me.backoff.record_delay(me.now_ms - me.silent_since_ms - expected_ms)
    record_leader_contact(me, message.sender)
    following.round = max(following.round, message.round)
    following.leader_commit = max(following.leader_commit, message.commit_index)
    following.postponed = None
    if me.installing:
        acknowledge(me)
    elif not _log_matches(me, message.previous_index, message.previous_term):
        _reject_append(me, message)
    else:
        _accept_entries(me, message, following)


def _log_matches(me: Member, index: int, term: int) -> bool:
    """Return whether the Raft log matches the leader's entry (``index``, ``term``); committed ones do."""
    return index <= me.commit_index or me.log.term_at(index) == term


def _accept_entries(me: Member, message: AppendEntries, following: FollowerState) -> None:
    """Append new entries, truncating conflicting ones. Defer the message if truncation must wait for storage."""
    missing = _new_entries(me, message.entries)
    if missing and (missing[0].index <= me.log.last_index or me.disk_has_stale_tail):
        if me.storage_is_busy():
            following.postponed = message
            acknowledge(me)
            return
        if missing[0].index <= me.log.last_index:
            me.truncate_from(missing[0].index)
    if missing:
        me.append(missing)
    following.verified_index = max(following.verified_index, message.previous_index + len(message.entries))
    advance_commit(me)
    if not missing:
        acknowledge(me)


def _new_entries(me: Member, entries: tuple[Entry, ...]) -> list[Entry]:
    """Return the suffix of ``entries`` that the log does not already contain."""
    for position, entry in enumerate(entries):
        if entry.index > me.commit_index and me.log.term_at(entry.index) != entry.term:
            return list(entries[position:])
    return []


def _reject_append(me: Member, message: AppendEntries) -> None:
    """Reject an AppendEntries, naming the newest local entry that may match the leader's log."""
    index = me.log.find_match_hint(message.previous_index, message.previous_term)
    term = me.log.term_at(index) or 0
    me.send(message.sender, _build_reply(me, False, index, term))


def _build_reply(me: Member, accepted: bool, index: int, term: int = 0) -> AppendReply:
    """Build a Raft follower's reply to AppendEntries, echoing the latest heartbeat number.

    If `accepted`, `index` is the last durable entry that matches the leader's log. Otherwise, `index` and `term`
    identify the newest entry that may match.
    """
    joining = me.joining is not None
    return AppendReply(
        me.member, me.term, accepted, index, term, me.following.round, me.supported_versions, me.state_lags, joining
    )


def on_entries_durable(me: Member) -> None:
    """Commit and acknowledge newly durable entries, and process any deferred AppendEntries."""
    advance_commit(me)
    postponed = me.following.postponed
    if postponed is not None and not me.storage_is_busy():
        me.following.postponed = None
        _accept_entries(me, postponed, me.following)
    else:
        acknowledge(me)


def on_term_saved(me: Member) -> None:
    """Send the Raft leader the AppendEntries reply that was waiting for the term to become durable."""
    if me.following.reply_due:
        acknowledge(me)


def acknowledge(me: Member) -> None:
    """Send the leader the last index that is both matching and durable, once the term is durable."""
    if me.leader is None or me.leader == me.member:
        return
    me.following.reply_due = me.saved.term != me.term
    if not me.following.reply_due:
        index = min(me.following.verified_index, me.durable_index)
        me.send(me.leader, _build_reply(me, True, index))


def advance_commit(me: Member) -> None:
    """Commit up to the Raft leader's commit index, as far as the local log matches and is durable."""
    index = min(me.following.leader_commit, me.following.verified_index, me.durable_index)
    if index > me.commit_index:
        me.commit(index)


def replace_log(me: Member, index: int, term: int) -> None:
    """Reset the log to start after an installed snapshot at (``index``, ``term``)."""
    me.log = LogView(index, term)
    me.commit_index = me.durable_index = me.following.verified_index = index
    me.replacing_from, me.disk_has_stale_tail = None, False
