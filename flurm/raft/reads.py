"""Linearizable reads without a log entry: read-index and lease reads (Raft thesis, section 6.4).

A leader may have been replaced without knowing it. A read therefore waits until a majority acknowledges a heartbeat
sent after the read arrived. It also waits for a commit in the leader's term, which makes the commit index current.
Reads that arrive during a heartbeat share the next one.

With ``Timing.clock_drift_bound``, a read needs no heartbeat of its own. A member that acknowledges a heartbeat ignores
elections for the minimum election timeout (``election``). After a majority does so, the leader holds a lease for that
time, less the possible drift, and serves reads immediately. Two cases need care:

- A leader has no lease once it has sent TimeoutNow, because the target can be elected whenever that message arrives.
- An administrator's ``Campaign`` would break the lease, so a member accepts it only when it is no longer bound by one.
"""

from flurm.raft import quorum, replication
from flurm.raft.effects import ReadReady, RejectReason
from flurm.raft.events import Read
from flurm.raft.member import Member, PendingRead
from flurm.raft.records import Role


def handle_read(me: Member, event: Read) -> None:
    """Queue a linearizable read, or reject it if this member is not the leader or the queue is full."""
    if me.role is not Role.LEADER:
        me.reject(event.token, RejectReason.NOT_LEADER)
    elif len(me.reads) >= me.limits.waiting_reads:
        me.reject(event.token, RejectReason.BUSY)
    else:
        me.reads.append(PendingRead(me.round + 1, event.token))
        if len(me.reads) == 1 and not is_leadership_certain(me):
            replication.heartbeat(me)


def complete_ready(me: Member) -> None:
    """Emit ``ReadReady`` for the linearizable reads that a Raft majority or a lease has confirmed."""
    if not replication.has_committed_in_term(me):
        return
    confirmed = me.round + 1 if is_leadership_certain(me) else confirmed_round(me)
    ready = [read for read in me.reads if read.round <= confirmed]
    me.reads = me.reads[len(ready) :]
    me.effects.extend(ReadReady(read.token, me.commit_index) for read in ready)
    if ready and me.reads and me.reads[0].round > me.round:
        replication.heartbeat(me)


def is_leadership_certain(me: Member) -> bool:
    """Return whether no other leader can exist now, because this member is the only voter or holds a lease."""
    return me.sole_voter or has_lease(me)


def has_lease(me: Member) -> bool:
    """Return whether the latest heartbeat that a majority acknowledged was sent within the lease time."""
    lease_ms = me.timing.lease_ms
    if not lease_ms or me.last_transfer_term == me.term:
        return False
    confirmed = confirmed_round(me)
    sent_ms = next((at_ms for sent_round, at_ms in reversed(me.rounds_sent) if sent_round <= confirmed), None)
    return sent_ms is not None and me.now_ms - sent_ms < lease_ms


def confirmed_round(me: Member) -> int:
    """Return the latest heartbeat round that a majority has acknowledged."""
    rounds = {name: progress.round for name, progress in me.progress.items()}
    rounds[me.member] = me.round
    return quorum.joint_index(me.voters, me.outgoing, rounds)
