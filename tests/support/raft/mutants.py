"""Plausible bugs to inject into the Raft core, each of which the simulation must detect.

`MUTANTS` maps a bug's name to a function that installs it with pytest's `monkeypatch`.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from flurm.raft import effects as e
from flurm.raft import election, following, joining, membership, quorum, reads, replication, snapshotting
from flurm.raft.limits import Timing
from flurm.raft.member import Member
from flurm.raft.messages import VoteReply
from flurm.raft.records import HardState
from flurm.raft.server import RaftServer


def forget_the_vote_in_a_restart(patch: Any) -> None:
    recovered = RaftServer._on_recovered

    def recover_without_vote(server, event):
        recovered(
            server,
            msgspec.structs.replace(
                event, hard_state=HardState(event.hard_state.term, None, event.hard_state.identity)
            ),
        )

    patch.setattr(RaftServer, "_on_recovered", recover_without_vote)


def forget_the_term_in_a_restart(patch: Any) -> None:
    recovered = RaftServer._on_recovered

    def recover_with_log_term(server, event):
        term = event.entries[-1].term if event.entries else event.snapshot_term
        recovered(server, msgspec.structs.replace(event, hard_state=HardState(term, None, event.hard_state.identity)))

    patch.setattr(RaftServer, "_on_recovered", recover_with_log_term)


def commit_an_entry_of_an_old_term_by_count(patch: Any) -> None:
    patch.setattr(replication, "may_commit", lambda member, index: True)


def acknowledge_before_the_sync(patch: Any) -> None:
    append = Member.append

    def append_and_mark_durable(member, entries):
        append(member, entries)
        member.durable_index = member.log.last_index

    patch.setattr(Member, "append", append_and_mark_durable)


def vote_before_the_sync(patch: Any) -> None:
    save = Member.save_hard_state

    def save_and_reply_early(member):
        save(member)
        voted_for = member.hard_state.voted_for
        if voted_for not in (None, member.member):
            member.send(voted_for, VoteReply(member.member, member.term, granted=True))

    patch.setattr(Member, "save_hard_state", save_and_reply_early)


def vote_for_any_log(patch: Any) -> None:
    patch.setattr(election, "log_is_current", lambda member, request: True)


def vote_for_a_longer_log_of_an_older_term(patch: Any) -> None:
    patch.setattr(election, "log_is_current", lambda member, request: request.last_index >= member.log.last_index)


def forget_the_outgoing_voters(patch: Any) -> None:
    patch.setattr(quorum, "joint_index", lambda voters, outgoing, match: quorum.committed_index(voters, match))
    patch.setattr(quorum, "joint_tally", lambda voters, outgoing, votes: quorum.tally(voters, votes))


def skip_the_joint_configuration(patch: Any) -> None:
    patch.setattr(membership, "_enter_joint", membership._append_final)


def apply_more_than_is_committed(patch: Any) -> None:
    def commit_without_leader(member):
        index = min(member.following.verified_index, member.durable_index)
        if index > member.commit_index:
            member.commit(index)

    patch.setattr(following, "advance_commit", commit_without_leader)


def apply_unverified_entries(patch: Any) -> None:
    def commit_unverified(member):
        index = min(member.following.leader_commit, member.durable_index)
        if index > member.commit_index:
            member.commit(index)

    patch.setattr(following, "advance_commit", commit_unverified)


def skip_previous_term_check(patch: Any) -> None:
    patch.setattr(following, "_log_matches", lambda member, index, term: index <= member.log.last_index)


def keep_entries_that_the_leader_contradicts(patch: Any) -> None:
    def missing_by_index_only(member, entries):
        return [entry for entry in entries if entry.index > member.log.last_index]

    patch.setattr(following, "_new_entries", missing_by_index_only)


def acknowledge_unverified_entries(patch: Any) -> None:
    acknowledge = following.acknowledge

    def acknowledge_whole_log(member):
        member.following.verified_index = member.log.last_index
        acknowledge(member)

    patch.setattr(following, "acknowledge", acknowledge_whole_log)


def serve_reads_without_quorum(patch: Any) -> None:
    patch.setattr(reads, "confirmed_round", lambda member: member.round + 1)


def ignore_clock_drift_in_lease(patch: Any) -> None:
    def full_timeout_lease_ms(timing):
        return 0 if timing.clock_drift_bound is None else timing.election_ms[0]

    patch.setattr(Timing, "lease_ms", property(full_timeout_lease_ms))


def trust_a_lease_for_two_election_timeouts(patch: Any) -> None:
    def doubled_lease_ms(timing):
        return 0 if timing.clock_drift_bound is None else 2 * timing.election_ms[0]

    patch.setattr(Timing, "lease_ms", property(doubled_lease_ms))


def keep_lease_during_leadership_transfer(patch: Any) -> None:
    has_lease = reads.has_lease

    def has_lease_ignoring_transfer(member):
        member.last_transfer_term = 0
        return has_lease(member)

    patch.setattr(reads, "has_lease", has_lease_ignoring_transfer)


def ignore_lease_in_forced_election(patch: Any) -> None:
    patch.setattr(election, "force_campaign", lambda member: election.campaign(member, transfer=True))


def serve_reads_before_first_commit(patch: Any) -> None:
    patch.setattr(replication, "has_committed_in_term", lambda member: True)


def keep_log_after_snapshot_install(patch: Any) -> None:
    patch.setattr(snapshotting.following, "replace_log", lambda member, index, term: None)


def lose_the_token_of_a_commit(patch: Any) -> None:
    commit = Member.commit

    def commit_dropping_last_entry(member, index):
        commit(member, index)
        last = member.effects[-1]
        member.effects[-1] = e.Commit(last.entries[:-1], last.tokens[:-1]) if len(last.entries) > 1 else last

    patch.setattr(Member, "commit", commit_dropping_last_entry)


MUTANTS: dict[str, Callable[[Any], None]] = {
    mutant.__name__: mutant
    for mutant in (
        forget_the_vote_in_a_restart,
        forget_the_term_in_a_restart,
        commit_an_entry_of_an_old_term_by_count,
        acknowledge_before_the_sync,
        vote_before_the_sync,
        vote_for_any_log,
        vote_for_a_longer_log_of_an_older_term,
        forget_the_outgoing_voters,
        skip_the_joint_configuration,
        apply_more_than_is_committed,
        apply_unverified_entries,
        skip_previous_term_check,
        keep_entries_that_the_leader_contradicts,
        acknowledge_unverified_entries,
        serve_reads_without_quorum,
        serve_reads_before_first_commit,
        ignore_clock_drift_in_lease,
        trust_a_lease_for_two_election_timeouts,
        keep_lease_during_leadership_transfer,
        ignore_lease_in_forced_election,
        keep_log_after_snapshot_install,
        lose_the_token_of_a_commit,
    )
}

WIPE_MUTANTS: dict[str, Callable[[Any], None]] = {
    "trust_empty_storage": lambda patch: patch.setattr(joining, "may_bootstrap", lambda *_: True),
    "vote_before_catching_up": lambda patch: patch.setattr(joining, "has_caught_up", lambda *_: True),
    "follow_an_unconfirmed_leader": lambda patch: patch.setattr(joining, "knows_current_term", lambda *_: True),
}
"""Bugs that appear only when disks are wiped."""

TAIL_MUTANTS: dict[str, Callable[[Any], None]] = {
    "keep_the_vote": lambda patch: patch.setattr("flurm.simulation.disk.find_lost_tail", lambda *_: None),
    "vote_for_a_log_without_the_lost_entry": lambda patch: patch.setattr(joining, "_has_lost_entry", lambda *_: True),
}
"""Bugs that appear only when the end of a log is damaged."""

MAX_SEEDS = 600
"""Every mutant is detected within this many seeds."""
