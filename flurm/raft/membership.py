"""Membership changes by joint consensus (Raft paper, section 6; thesis, chapter 4).

A change takes up to three entries, each appended after the previous one commits: new voters as learners until they
catch up, then the joint configuration, then the final one. One entry suffices if only learners or addresses change. A
configuration takes effect when it is appended, and is rolled back if it is truncated.

A new leader completes any joint configuration that it finds. A change that is still in the learner phase is abandoned,
and the new members remain learners. A removed leader keeps leading until the final configuration commits, announces the
commit, picks a successor and steps down.
"""

import msgspec

from flurm.raft import machine_versions, replication, transfer
from flurm.raft.effects import RejectReason
from flurm.raft.events import ChangeMembership
from flurm.raft.limits import MAX_CATCH_UP_FACTOR
from flurm.raft.member import Member, PendingChange, PendingProposal
from flurm.raft.messages import TimeoutNow
from flurm.raft.records import Configuration, EntryKind, Role


def begin_change(me: Member, event: ChangeMembership) -> None:
    """Start a membership change, or reject the request."""
    reason, detail = _check_request(me, event)
    if reason is not None:
        me.reject(event.token, reason, detail)
        return
    me.change = PendingChange(event, me.configuration, me.now_ms)
    target = _target_configuration(me, event)
    if _lagging_new_voters(me, target):
        learners = {*me.configuration.learners, *target.learners, *target.voters} - me.voters
        _append_configuration(
            me,
            msgspec.structs.replace(
                me.configuration, learners=_sorted_names(learners), addresses=_merged_addresses(me, event)
            ),
        )
    else:
        _enter_joint(me, target)


def _check_request(me: Member, event: ChangeMembership) -> tuple[RejectReason | None, str]:
    """Return (reason, detail) if a membership change cannot start, otherwise (None, "")."""
    if me.role is not Role.LEADER:
        return RejectReason.NOT_LEADER, ""
    if me.transfer is not None:
        return RejectReason.TRANSFERRING, ""
    if me.change is not None or me.configuration.outgoing or not _newest_is_committed(me):
        return RejectReason.BUSY, "another membership change is in progress"
    if not replication.has_committed_in_term(me):
        return RejectReason.BUSY, "the new leader has not committed an entry yet; try again"
    problem = _validate_configuration(me, event)
    return (RejectReason.INVALID, problem) if problem else (None, "")


def _validate_configuration(me: Member, event: ChangeMembership) -> str:
    """Return an error message for an invalid requested configuration, or "" if it is valid."""
    voters, learners = set(event.voters), set(event.learners)
    if not voters:
        return "a cluster needs at least one voter (a controller that votes in Raft elections)"
    if "" in voters | learners:
        return "invalid list of controllers: a member needs a name"
    if len(voters) < len(event.voters) or len(learners) < len(event.learners):
        return "a cluster member is listed twice"
    if voters & learners:
        return f"{min(voters & learners)} cannot be voter and learner at once (a learner is a non-voting controller)"
    if event.addresses.keys() - voters - learners:
        return (
            f"{min(event.addresses.keys() - voters - learners)} has an address and is neither voter nor learner "
            "(non-voting controller) in the new Raft membership"
        )
    addresses = _merged_addresses(me, event)
    unreachable = (voters | learners) - addresses.keys()
    if addresses and unreachable:
        return f"the address of controller {min(unreachable)} is unknown: specify it"
    if (_target_configuration(me, event) == me.configuration) != event.repeats:
        return (
            "the cluster membership changed while the request was pending"
            if event.repeats
            else "the cluster already has these members"
        )
    return _check_machine_versions(me, event)


def _check_machine_versions(me: Member, event: ChangeMembership) -> str:
    """Return an error message if a new voter is known to lack the state machine version, otherwise ""."""
    return next(
        (
            detail
            for name in sorted(set(event.voters) - me.voters)
            if (detail := machine_versions.describe_incompatibility(me, name))
        ),
        "",
    )


def _target_configuration(me: Member, event: ChangeMembership) -> Configuration:
    """Return the Raft membership that will be in effect once the requested change is complete."""
    members = {*event.voters, *event.learners}
    addresses = {name: address for name, address in _merged_addresses(me, event).items() if name in members}
    return Configuration(_sorted_names(event.voters), _sorted_names(event.learners), (), addresses)


def _merged_addresses(me: Member, event: ChangeMembership) -> dict[str, str]:
    """Return the Raft members' addresses by name, with the request's overriding the current ones."""
    return {**me.configuration.addresses, **event.addresses}


def _sorted_names(names: set[str] | tuple[str, ...]) -> tuple[str, ...]:
    return tuple(sorted(names))


def _lagging_new_voters(me: Member, target: Configuration) -> list[str]:
    """Return the new voters that are too far behind or lack the entry that made them members."""
    min_index = max(me.log.last_index - me.limits.learner_lag, me.configurations[-1][0], 1)
    newcomers = set(target.voters) - me.voters
    ready = {
        name for name, progress in me.progress.items() if progress.match_index >= min_index and not progress.joining
    }
    return sorted(newcomers - ready)


def advance(me: Member) -> None:
    """Take the next step of a membership change once the previous one is committed."""
    if not _newest_is_committed(me) or not replication.has_committed_in_term(me):
        return
    if me.configuration.outgoing:
        _leave_joint(me)
    elif me.change is not None:
        _await_learners(me, me.change)
    elif not me.is_voter:
        _step_down_after_removal(me)


def _newest_is_committed(me: Member) -> bool:
    """Return whether the latest membership configuration in the Raft log is committed."""
    return me.configurations[-1][0] <= me.commit_index


def _await_learners(me: Member, pending: PendingChange) -> None:
    """Promote the new voters once they have caught up, or abort if they are incompatible or time out."""
    target = _target_configuration(me, pending.request)
    behind, version_error = _lagging_new_voters(me, target), _check_machine_versions(me, pending.request)
    silent = [name for name in behind if name in me.progress and me.progress[name].supported_versions is None]
    elapsed_ms = me.now_ms - pending.started_ms
    factor = min(me.backoff.factor, MAX_CATCH_UP_FACTOR)
    answer_ms, catch_up_ms = int(factor * me.timing.answer_ms), int(factor * me.timing.catch_up_ms)
    if version_error:
        _abort_change(me, pending, version_error)
    elif not behind:
        _enter_joint(me, target)
    elif silent and elapsed_ms >= answer_ms:
        _abort_change(me, pending, f"{', '.join(silent)} did not answer within {answer_ms} ms", RejectReason.SILENT)
    elif elapsed_ms >= catch_up_ms:
        _abort_change(me, pending, f"{', '.join(behind)} did not catch up with the Raft log within {catch_up_ms} ms")


def _abort_change(me: Member, pending: PendingChange, detail: str, reason: RejectReason = RejectReason.INVALID) -> None:
    """Reject a membership change and restore the previous configuration."""
    me.reject(pending.request.token, reason, f"membership change aborted: {detail}")
    me.change = None
    _append_configuration(me, pending.before)


def _enter_joint(me: Member, target: Configuration) -> None:
    """Append the joint Raft configuration that leads to `target`, or `target` if no voter changes."""
    if me.voters == set(target.voters):
        _append_final(me, target)
        return
    addresses = {**me.configuration.addresses, **target.addresses}
    _append_configuration(me, msgspec.structs.replace(target, outgoing=me.configuration.voters, addresses=addresses))


def _leave_joint(me: Member) -> None:
    """Append the final configuration after a joint one, even if an earlier leader started the change."""
    joint = me.configuration
    members = {*joint.voters, *joint.learners}
    addresses = {name: address for name, address in joint.addresses.items() if name in members}
    _append_final(me, msgspec.structs.replace(joint, outgoing=(), addresses=addresses))


def _append_final(me: Member, final: Configuration) -> None:
    """Append the last entry of a Raft membership change, and answer the request when it commits."""
    if me.change is not None:
        me.waiting[me.log.last_index + 1] = PendingProposal(me.change.request.token, 0)
        me.change = None
    _append_configuration(me, final)


def _append_configuration(me: Member, configuration: Configuration) -> None:
    """Append a membership entry to the Raft leader's log and start replicating to any new members."""
    me.append([me.next_entry(EntryKind.CONFIGURATION, configuration.encode())])
    replication.sync_progress(me)


def _step_down_after_removal(me: Member) -> None:
    """Announce the commit that removed this leader, send TimeoutNow to a successor and become a follower."""
    replication.heartbeat(me)
    replication.send_entries(me)
    successor = transfer.best_successor(me)
    if successor is not None:
        me.send(successor, TimeoutNow(me.member, me.term))
    me.become_follower(None)
