"""Leader election (Raft paper, sections 5.2 and 5.4.1), with pre-vote and check-quorum.

After an election timeout, a member first holds a pre-vote (Raft thesis, section 9.6). Only if it wins does it start a
new term, persist its own vote and request votes. A partitioned or removed member therefore cannot raise the term.

A member that has heard from a leader within the minimum election timeout ignores elections, except for leadership
transfers (thesis, section 4.2.3). A leader that has not heard from a majority for an election timeout steps down
(section 6.2), so that clients look elsewhere and a new leader can be elected.

These timeouts grow on a slow host (``backoff``), and they exclude the time for which the member itself did not run.

A member whose state machine lags cannot serve yet and lets others campaign first. If it must refuse a candidate with a
shorter log, it campaigns instead, replicates the entries and transfers leadership to that candidate.

With leases (``reads``), leaders rely on members ignoring elections. Only the leader can lift that obligation; a crash,
a newer term or an administrator cannot.
"""

from flurm.raft import quorum, replication
from flurm.raft.member import Ballot, FollowerState, Member
from flurm.raft.messages import RequestVote, TimeoutNow, VoteReply
from flurm.raft.records import HardState, Role
from flurm.raft.transfer import try_transfer_to


def tick(me: Member) -> None:
    """Start a Raft election or resend vote requests if that is due; called only on non-leaders."""
    if me.election_due_ms is None:
        me.reset_election_timer()
    if me.sole_voter and not me.installing:
        if me.role is Role.FOLLOWER and not is_bound_by_lease(me):
            campaign(me)
    elif me.now_ms >= deadline_ms(me):
        _suspect_leader(me)
        me.reset_election_timer()
        start_pre_vote(me)
    elif me.ballot is not None and me.ballot.requests_sent and me.now_ms >= me.ballot.resend_due_ms:
        _send_vote_requests(me, me.ballot)


def deadline_ms(me: Member) -> int:
    """Return when the election timer expires, with backoff."""
    due_ms = me.election_due_ms or 0
    extended_ms = due_ms + me.backoff.extend(me.election_timeout_ms) - me.election_timeout_ms
    if me.ballot is not None and not me.ballot.pre:
        # A voter that loses its disk relies on its forgotten vote expiring (``joining``).
        return max(due_ms, min(extended_ms, me.ballot.started_ms + me.timing.max_candidacy_ms))
    return extended_ms


def discount_stall(me: Member, stalled_ms: int) -> None:
    """Exclude from the timeouts a period in which this member could neither send nor receive.

    Leases and a candidate's votes still expire by the clock.
    """
    me.backoff.record_delay(stalled_ms)
    if me.role is Role.LEADER:
        me.silent_since_ms = max(me.silent_since_ms, _quorum_contact_ms(me))
    elif me.role is Role.FOLLOWER and me.election_due_ms is not None:
        me.election_due_ms += stalled_ms
    me.silent_since_ms = min(me.silent_since_ms + stalled_ms, me.now_ms)


def start_pre_vote(me: Member, successor: str | None = None) -> None:
    """Start a Raft pre-vote for the next term, which changes no persistent state.

    `successor` is the member to hand leadership to if this one is elected while its state machine lags.
    """
    if not can_campaign(me) or me.installing:
        return
    me.become_follower(None)
    me.ballot = Ballot(term=me.term + 1, pre=True, successor=successor, votes={me.member: True})
    _send_vote_requests(me, me.ballot)
    _tally_votes(me, me.ballot)


def campaign(me: Member, transfer: bool = False, successor: str | None = None) -> None:
    """Become a Raft candidate in a new term, requesting votes once the member's own vote is durable.

    Otherwise, a member could lose its term, vote and log tail in a crash, campaign again in the same term with a
    shorter log, and be elected by replies to its first request.

    With `transfer`, voters do not wait for the current leader to time out. `successor` is the member to hand leadership
    to if this one is elected while its state machine lags.
    """
    if not can_campaign(me) or me.installing:
        return
    me.become_follower(None)
    me.role = Role.CANDIDATE
    me.hard_state = HardState(me.term + 1, me.member, me.hard_state.identity)
    me.following = FollowerState()
    me.ballot = Ballot(term=me.term, pre=False, transfer=transfer, successor=successor, votes={}, started_ms=me.now_ms)
    if not transfer:
        me.backoff.record_campaign()
    me.reset_election_timer()
    me.save_hard_state()


def force_campaign(me: Member) -> None:
    """Campaign at an administrator's request despite a current leader, unless that leader may hold a lease.

    Members that are bound by the lease for longer withhold their votes and are asked again.
    """
    if not me.timing.lease_ms:
        campaign(me, transfer=True)
    elif not is_bound_by_lease(me):
        campaign(me)


def can_campaign(me: Member) -> bool:
    """Return whether this member may become a candidate.

    It must be a voter in the newest configuration or, while that is uncommitted, in an earlier one. A removed member
    may be the only one that has the entry that removes it (thesis, section 4.2.2).
    """
    if me.joining is not None or me.conflict:
        return False
    if me.is_voter:
        return True
    for index, configuration in reversed(me.configurations):
        if me.member in configuration.voters or me.member in configuration.outgoing:
            return True
        if index <= me.commit_index:
            return False
    return False


def on_vote_saved(me: Member) -> None:
    """Request votes as a candidate, or send the granted vote, now that the term and vote are durable."""
    voted_for = me.hard_state.voted_for
    if me.role is Role.CANDIDATE and me.ballot is not None and voted_for == me.member:
        me.ballot.votes[me.member] = True
        _send_vote_requests(me, me.ballot)
        _tally_votes(me, me.ballot)
    elif voted_for is not None and voted_for != me.member:
        me.send(voted_for, VoteReply(me.member, me.term, granted=True))


def should_consider_vote(me: Member, request: RequestVote) -> bool:
    """Return whether to process a Raft vote request: only for a leadership transfer or with no leader.

    A leader counts while it has been heard from recently or may hold a lease.
    """
    return request.transfer or not (me.role is Role.LEADER or _has_recent_leader(me))


def handle_request_vote(me: Member, request: RequestVote) -> None:
    """Grant at most one vote in the current term, and only to a candidate whose log is up to date."""
    can_vote = me.hard_state.voted_for in (None, request.sender)
    if not can_vote or me.role is not Role.FOLLOWER or not log_is_current(me, request):
        me.send(request.sender, VoteReply(me.member, me.term, granted=False))
        return
    if me.hard_state.voted_for is None and is_bound_by_lease(me) and not request.transfer:
        return
    me.reset_election_timer()
    if me.hard_state.voted_for is None:
        me.hard_state = HardState(me.term, request.sender, me.hard_state.identity)
        me.ballot = None
        me.save_hard_state()
    elif me.saved == me.hard_state:
        me.send(request.sender, VoteReply(me.member, me.term, granted=True))


def handle_pre_vote(me: Member, request: RequestVote) -> None:
    """Reply to a pre-vote request. A refusal carries this member's term, which the sender may not know."""
    is_willing = request.term > me.term and should_consider_vote(me, request)
    granted = is_willing and log_is_current(me, request)
    me.send(request.sender, VoteReply(me.member, request.term if granted else me.term, granted, pre=True))
    if granted:
        _suspect_leader(me)
    if is_willing and not granted and me.state_lags and me.role is Role.FOLLOWER and me.ballot is None:
        me.reset_election_timer()
        start_pre_vote(me, successor=request.sender)


def log_is_current(me: Member, request: RequestVote) -> bool:
    """Return whether a candidate's log is at least as up to date as this member's (Raft paper, 5.4.1)."""
    return (request.last_term, request.last_index) >= (me.log.last_term, me.log.last_index)


def handle_vote_reply(me: Member, reply: VoteReply) -> None:
    """Count a vote if it belongs to the election in progress."""
    ballot = me.ballot
    if ballot is None or ballot.pre is not reply.pre or (reply.granted and reply.term != ballot.term):
        return
    ballot.votes[reply.sender] = reply.granted
    _tally_votes(me, ballot)


def handle_timeout_now(me: Member, _message: TimeoutNow) -> None:
    """Campaign immediately for a leadership transfer, so that voters do not wait for the old leader."""
    if me.role is Role.FOLLOWER:
        campaign(me, transfer=True)


def check_quorum(me: Member) -> None:
    """Step down if the leader has not heard from a majority within the maximum election timeout."""
    me.silent_since_ms = max(me.silent_since_ms, _quorum_contact_ms(me))
    silence_ms = me.now_ms - me.silent_since_ms
    if silence_ms < me.quorum_silence_ms:  # Only a silence that has ended shows that the followers are slow.
        me.backoff.record_delay(me.quorum_silence_ms - me.timing.heartbeat_ms)
    me.quorum_silence_ms = silence_ms
    if silence_ms > me.reply_timeout_ms:
        me.backoff.suspected_term = me.term
        me.become_follower(None)


def is_contact_overdue(me: Member) -> bool:
    """Return whether the leader may have been replaced, going by the clock and the configured timeout alone."""
    contact_ms = _quorum_contact_ms(me) if me.role is Role.LEADER else me.last_contact_ms
    return contact_ms is None or me.now_ms - contact_ms > me.timing.election_ms[1]


def _quorum_contact_ms(me: Member) -> int:
    """Return the latest time since which the leader has heard from a majority."""
    contact_ms = {name: progress.last_contact_ms for name, progress in me.progress.items()}
    contact_ms[me.member] = me.now_ms
    return quorum.joint_index(me.voters, me.outgoing, contact_ms)


def _suspect_leader(me: Member) -> None:
    """Remember that this member gave up on its leader, in case that leader turns out to be alive."""
    if me.leader is not None:
        me.backoff.suspected_term = me.term


def delay_election(me: Member) -> None:
    """Postpone this member's next election after a storage failure, so that others campaign first."""
    me.election_timeout_ms = 2 * me.timing.election_ms[1] + me.random.randint(*me.timing.election_ms)
    me.election_due_ms = me.now_ms + me.election_timeout_ms


def is_bound_by_lease(me: Member) -> bool:
    """Return whether a leader's lease may depend on this member not voting.

    That holds for the minimum election timeout after any contact with a leader, whatever has happened since. It also
    holds after recovery, because a crash erases the time of the last contact.
    """
    if not me.timing.lease_ms:
        return False
    since_ms = me.recovered_ms if me.last_contact_ms is None else me.last_contact_ms
    return since_ms is None or me.now_ms - since_ms < me.timing.election_ms[0]


def _has_recent_leader(me: Member) -> bool:
    """Return whether a leader was heard within the minimum election timeout or may still hold a lease."""
    if me.leader is None or me.last_contact_ms is None:
        return is_bound_by_lease(me)
    return me.now_ms - me.silent_since_ms < me.backoff.extend(me.timing.election_ms[0])


def _send_vote_requests(me: Member, ballot: Ballot) -> None:
    """Request a vote from every voter that has not replied yet."""
    ballot.requests_sent = True
    ballot.resend_due_ms = me.now_ms + me.timing.heartbeat_ms
    request = RequestVote(
        me.member, ballot.term, me.log.last_index, me.log.last_term, ballot.pre, ballot.transfer, stored=me.stored
    )
    for name in sorted((me.voters | me.outgoing) - ballot.votes.keys() - {me.member}):
        me.send(name, request)


def _tally_votes(me: Member, ballot: Ballot) -> None:
    """Campaign after winning a pre-vote, become leader after winning a vote, or become follower after losing."""
    outcome = quorum.joint_tally(me.voters, me.outgoing, ballot.votes)
    if outcome is quorum.Vote.WON:
        if ballot.pre:
            campaign(me, successor=ballot.successor)
        else:
            replication.become_leader(me)
            if ballot.successor is not None and me.state_lags:
                try_transfer_to(me, ballot.successor)
    elif outcome is quorum.Vote.LOST:
        me.become_follower(None)
