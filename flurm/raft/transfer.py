"""Leadership transfer (Raft thesis, section 3.10).

The leader stops accepting proposals, waits until the target has the whole log, and sends it TimeoutNow. The target then
campaigns immediately with an up-to-date log. If it has not taken over within an election timeout, the leader resumes
normal operation.
"""

from flurm.raft import replication
from flurm.raft.effects import RejectReason, TransferEnded
from flurm.raft.events import TransferLeadership
from flurm.raft.member import Member, PendingTransfer
from flurm.raft.messages import TimeoutNow
from flurm.raft.records import Role


def begin(me: Member, event: TransferLeadership) -> None:
    """Start a leadership transfer, or reject the request."""
    if me.role is not Role.LEADER:
        me.reject(event.token, RejectReason.NOT_LEADER)
        return
    if me.transfer is not None:
        me.reject(
            event.token, RejectReason.BUSY, f"a leadership transfer to {me.transfer.target} is already in progress"
        )
        return
    target = event.to if event.to is not None else best_successor(me)
    problem = _validate_target(me, target)
    if problem is not None or target is None:
        me.reject(event.token, RejectReason.INVALID, problem or "")
        return
    me.transfer = PendingTransfer(target, event.token, me.term, me.now_ms + me.reply_timeout_ms)


def try_transfer_to(me: Member, successor: str) -> None:
    """Start an unrequested leadership transfer if the successor is eligible and none is in progress."""
    if me.transfer is None and _validate_target(me, successor) is None:
        begin(me, TransferLeadership(successor))


def _validate_target(me: Member, target: str | None) -> str | None:
    """Return an error message if leadership cannot be transferred to the target, otherwise None."""
    if target is None:
        return "there is no other voting controller to transfer leadership to"
    if target == me.member:
        return f"{target} is already the leader"
    if target not in me.configuration.members:
        return f"{target} does not belong to the cluster"
    return None if target in me.voters else f"{target} is not a voter and cannot lead"


def best_successor(me: Member) -> str | None:
    """Return the responsive voter best suited to lead, or None if there is none.

    Voters that can serve immediately come first, then the longest log, then the most recent contact.
    """

    def fitness(name: str) -> tuple[bool, int, int]:
        """Return the sort key (ready to serve, match index, last contact) of a voter."""
        progress = me.progress[name]
        is_ready = (
            not (progress.state_lags or progress.joining)
            and me.commit_index - progress.match_index <= me.limits.learner_lag
        )
        return is_ready, progress.match_index, progress.last_contact_ms

    voters = [
        name for name in sorted(me.voters & me.progress.keys()) if replication.is_responsive(me, me.progress[name])
    ]
    return max(voters, key=fitness, default=None)


def tick(me: Member) -> None:
    """Abandon the Raft leadership transfer if its deadline has passed."""
    if me.transfer is not None and me.now_ms >= me.transfer.deadline_ms:
        _end_transfer(me, me.transfer)


def retry_timeout_now(me: Member) -> None:
    """Mark the TimeoutNow message of a Raft leadership transfer for resending, in case it was lost."""
    if me.transfer is not None:
        me.transfer.timeout_now_sent = False


def advance(me: Member) -> None:
    """Take the next step of the Raft leadership transfer in progress.

    Send TimeoutNow once the target has the whole log, and end the transfer when a new leader is known.
    """
    transfer = me.transfer
    assert transfer is not None
    if me.role is Role.LEADER and me.term == transfer.term:
        progress = me.progress.get(transfer.target)
        if not transfer.timeout_now_sent and progress is not None and progress.match_index == me.log.last_index:
            transfer.timeout_now_sent = True
            me.last_transfer_term = me.term
            me.send(transfer.target, TimeoutNow(me.member, me.term))
    elif me.leader is not None:
        _end_transfer(me, transfer)


def _end_transfer(me: Member, transfer: PendingTransfer) -> None:
    """Clear the Raft leadership transfer, successful or not, and tell its requester who leads now."""
    me.transfer = None
    me.effects.append(TransferEnded(transfer.token, me.leader))
