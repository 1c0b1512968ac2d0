"""Automatic placement of voters on the hosts of a small cluster.

An *automatic* host runs a controller exactly while it is a member, and is a *spare* otherwise. The leader therefore
starts and stops controllers by changing the membership, and there is no other state to recover::

    spare --- added ---> learner --- all new voters have caught up ---> voter
      ^                     |                                             |
      +------ stalled ------+---------- replaced, or not needed ----------+

The cluster has three voters if it can, and otherwise one. New voters wait as learners, and then one joint change makes
all of them voters and drops those that they replace. One voter thus becomes three, and three become one, without a
stop at two. A voter that is gone stays a member until it can be replaced.

Members that an administrator has added are *dedicated*. They are never removed, and automatic hosts only fill their
number up to an odd one.
"""

from collections.abc import Iterable, Mapping

import msgspec

from flurm.raft import quorum
from flurm.raft.events import ChangeMembership
from flurm.raft.records import Configuration, Role, Status

VOTERS = 3


class Host(msgspec.Struct, frozen=True):
    """An automatic host."""

    offered_address: str = ""
    """Its Raft address, if it is a spare that is up and could start a controller with empty storage."""
    is_leaving: bool = False


class Timeouts(msgspec.Struct, frozen=True):
    """For how long a member may store nothing before it counts as failed, and before it loses its place."""

    failed_ms: int = 3_000
    learner_ms: int = 120_000
    voter_ms: int = 600_000


class Tolerance(msgspec.Struct, frozen=True):
    """How many more voters may fail without stopping the cluster, and the voters that have failed already."""

    failures: int
    failed: tuple[str, ...]


def next_change(status: Status, hosts: Mapping[str, Host], timeouts: Timeouts) -> ChangeMembership | None:
    """Return the membership change that a leader should make now, if any."""
    current = status.configuration
    if status.role is not Role.LEADER or current.outgoing or not hosts:
        return None
    target = _choose_voters(status, hosts, timeouts)
    new = target - status.voters
    dedicated_learners = status.learners - hosts.keys()
    working = {name for name in target if is_working(status, name, timeouts)}
    if new <= working and len(working) >= quorum.majority(target):
        voters, learners = target, dedicated_learners
    else:
        voters, learners = status.voters, dedicated_learners | new
    if (voters, learners) == (status.voters, status.learners):
        return None
    addresses = {name: hosts[name].offered_address for name in sorted(new - current.members)}
    return ChangeMembership(tuple(sorted(voters)), tuple(sorted(learners)), addresses)


def _choose_voters(status: Status, hosts: Mapping[str, Host], timeouts: Timeouts) -> frozenset[str]:
    """Return the voters that the cluster should have, given the hosts that are available now."""
    dedicated = sorted(status.voters - hosts.keys())
    staying = sorted(name for name, host in hosts.items() if not host.is_leaving)
    voters = [name for name in staying if name in status.voters]
    voters.sort(key=lambda name: (name != status.member, not is_working(status, name, timeouts)))
    gone = [name for name in voters if _stalled_ms(status, name) >= timeouts.voter_ms]
    learners = [name for name in staying if name in status.learners and _stalled_ms(status, name) < timeouts.learner_ms]
    spares = [name for name in staying if hosts[name].offered_address and name not in status.configuration.members]
    ranked = [*dedicated, *(name for name in voters if name not in gone), *learners, *spares, *gone]
    size = max(VOTERS, len(dedicated) | 1)
    if len(ranked) >= size:
        return frozenset(ranked[:size])
    if dedicated:
        return frozenset((*dedicated, *voters))
    return frozenset(ranked[:1]) or status.voters


def is_working(status: Status, name: str, timeouts: Timeouts) -> bool:
    """Return whether, in the leader's view, a member stores the log and could vote."""
    if name == status.member:
        return True
    # The leader briefly keeps the progress of a removed member, whose storage may be gone.
    peer = status.progress.get(name) if name in status.configuration.members else None
    return peer is not None and peer.match_index > 0 and not peer.joining and peer.stalled_ms < timeouts.failed_ms


def stalled_learners(status: Status, timeouts: Timeouts) -> list[str]:
    """Return the learners that have used up their time to start a controller and store the log."""
    return [name for name in sorted(status.learners) if _stalled_ms(status, name) >= timeouts.learner_ms]


def _stalled_ms(status: Status, name: str) -> int:
    return status.progress[name].stalled_ms if name in status.progress else 0


def needs_controller(name: str, configurations: Iterable[Configuration]) -> bool:
    """Return whether a host must run a controller, given the leader's latest and last committed configurations."""
    return any(name in configuration.members for configuration in configurations)


def may_discard_storage(own: Status, leader_term: int, leader_index: int, is_needed: bool) -> bool:
    """Return whether a controller may become a spare on the word of a leader whose log then ended at `leader_index`.

    The answer is out of date if the controller has since seen a later term, or a later entry, which may add it again.
    """
    return not is_needed and leader_term >= own.term and (leader_term, leader_index) >= (own.last_term, own.last_index)


def fault_tolerance(status: Status, timeouts: Timeouts) -> Tolerance:
    """Return the leader's view of how many voters may fail. During a change, both majorities are needed."""
    groups = [set(group) for group in (status.configuration.voters, status.configuration.outgoing) if group]
    failed = {name for group in groups for name in group if not is_working(status, name, timeouts)}
    margin = min(len(group - failed) - quorum.majority(frozenset(group)) for group in groups)
    return Tolerance(max(margin, 0), tuple(sorted(failed)))
