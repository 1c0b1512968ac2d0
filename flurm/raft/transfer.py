"""Handing leadership over (Raft thesis, section 3.10).

The leader takes no more proposals, waits until the target has the whole log, and tells it to stand at once. The target
then has the best log and no election timeout to wait for. Where it has not taken over within an election timeout, the
leader goes on as before.
"""

from __future__ import annotations

from flurm.raft import replication
from flurm.raft.effects import RejectReason, TransferEnded
from flurm.raft.events import TransferLeadership
from flurm.raft.member import Member, Transfer
from flurm.raft.messages import TimeoutNow
from flurm.raft.records import Role


def begin(me: Member, event: TransferLeadership) -> None:
    """Begin a transfer, or say why not."""
    if me.role is not Role.LEADER:
        me.reject(event.token, RejectReason.NOT_LEADER)
        return
    if me.transfer is not None:
        me.reject(
            event.token, RejectReason.BUSY, f"a leadership transfer to {me.transfer.target} is already in progress"
        )
        return
    target = event.to if event.to is not None else best_successor(me)
    problem = _problem(me, target)
    if problem is not None or target is None:
        me.reject(event.token, RejectReason.INVALID, problem or "")
        return
    me.transfer = Transfer(target, event.token, me.term, me.now_ms + me.timing.election_ms[1])


def pass_on(me: Member, heir: str) -> None:
    """Begin one that nobody has asked for, where it can be."""
    if me.transfer is None and _problem(me, heir) is None:
        begin(me, TransferLeadership(heir))


def _problem(me: Member, target: str | None) -> str | None:
    if target is None:
        return "there is no other voting controller to transfer leadership to"
    if target == me.member:
        return f"{target} is already the leader"
    if target not in me.configuration.members:
        return f"{target} does not belong to the cluster"
    return None if target in me.voters else f"{target} is not a voter and cannot lead"


def best_successor(me: Member) -> str | None:
    """Of the other voters that answer, one that could serve at once; then by how much of the log it has, and when it
    was heard."""

    def fitness(name: str) -> tuple[bool, int, int]:
        its = me.progress[name]
        is_ready = not (its.state_lags or its.joining) and me.commit_index - its.match_index <= me.limits.learner_lag
        return is_ready, its.match_index, its.heard_ms

    voters = [name for name in sorted(me.voters & me.progress.keys()) if replication.answers(me, me.progress[name])]
    return max(voters, key=fitness, default=None)


def tick(me: Member) -> None:
    """Give the transfer up where it has taken too long."""
    if me.transfer is not None and me.now_ms >= me.transfer.give_up_ms:
        _end(me, me.transfer)


def tell_again(me: Member) -> None:
    """What told the target may have been lost."""
    if me.transfer is not None:
        me.transfer.told = False


def advance(me: Member) -> None:
    """After any event: tell the target once it has everything; the transfer is over when somebody else leads."""
    transfer = me.transfer
    assert transfer is not None
    if me.role is Role.LEADER and me.term == transfer.term:
        progress = me.progress.get(transfer.target)
        if not transfer.told and progress is not None and progress.match_index == me.log.last_index:
            transfer.told = True
            me.handed_over_in = me.term
            me.send(transfer.target, TimeoutNow(me.member, me.term))
    elif me.leader is not None:
        _end(me, transfer)


def _end(me: Member, transfer: Transfer) -> None:
    me.transfer = None
    me.effects.append(TransferEnded(transfer.token, me.leader))
