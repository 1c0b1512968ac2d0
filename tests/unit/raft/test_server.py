"""Tests that feed events to a single Raft server and compare all resulting effects."""

import pytest

from flurm.raft.effects import Append, BecameLeader, Commit, Reject, RejectReason, Send
from flurm.raft.events import Appended, AppendFailed, FailureKind, Propose, ProposeBatch, Received, Recovered, Tick
from flurm.raft.messages import AppendEntries, AppendReply, VoteReply
from flurm.raft.records import Configuration, Entry, EntryKind, HardState, Role
from flurm.raft.server import Limits, RaftServer


def noop(index, term):
    return Entry(index, term, EntryKind.NOOP)


def command(index, term, payload):
    return Entry(index, term, EntryKind.COMMAND, payload)


def sole_leader(limits=Limits()):  # noqa: B008
    """Build a single-member leader in term 1, with its no-op committed at index 1."""
    server = RaftServer("a", Configuration(("a",)), limits=limits)
    server.handle(Recovered())
    server.handle(Appended(0, 0, HardState(1, "a")))
    server.handle(Appended(1, 1))
    assert server.role is Role.LEADER and server.commit_index == 1
    return server


def test_single_member_elects_itself_and_commits_when_durable():
    server = RaftServer("a", Configuration(("a",)))
    vote = HardState(1, "a")
    assert server.handle(Recovered()) == (Append(hard_state=vote),)
    assert server.role is Role.CANDIDATE
    assert server.handle(Appended(0, 0, vote)) == (BecameLeader(1), Append((noop(1, 1),)))
    assert server.handle(Appended(1, 1)) == (Commit((noop(1, 1),), (None,)),)
    assert server.handle(Propose(b"x", "t")) == (Append((command(2, 1, b"x"),)),)
    assert server.handle(Appended(2, 1)) == (Commit((command(2, 1, b"x"),), ("t",)),)


def test_one_durable_append_commits_everything_before_it_in_order():
    server = sole_leader()
    for payload in (b"x", b"y", b"z"):
        server.handle(Propose(payload, payload))
    entries = tuple(command(index, 1, payload) for index, payload in ((2, b"x"), (3, b"y"), (4, b"z")))
    assert server.handle(Appended(3, 1)) == (Commit(entries[:2], (b"x", b"y")),)
    assert server.handle(Appended(4, 1)) == (Commit(entries[2:], (b"z",)),)
    assert server.handle(Appended(4, 1)) == ()


def test_batch_of_proposals_shares_one_append_and_each_is_checked_on_its_own():
    server = sole_leader(Limits(command_bytes=3, waiting_entries=2))
    batch = ProposeBatch(tuple(Propose(payload, payload) for payload in (b"x", b"large", b"y", b"z")))
    too_large, busy, append = server.handle(batch)
    entries = command(2, 1, b"x"), command(3, 1, b"y")
    assert (too_large.token, too_large.reason) == (b"large", RejectReason.TOO_LARGE)
    assert (busy.token, busy.reason) == (b"z", RejectReason.BUSY)
    assert append == Append(entries)
    assert server.handle(Appended(3, 1)) == (Commit(entries, (b"x", b"y")),)


def test_self_vote_counts_only_when_durable():
    server = RaftServer("a", Configuration(("a",)))
    server.handle(Recovered())
    assert server.handle(Appended(0, 0)) == ()
    assert server.handle(Appended(0, 0, HardState(1, None))) == ()
    assert server.role is Role.CANDIDATE


def test_earlier_entries_commit_with_first_entry_of_current_term():
    server = RaftServer("a", Configuration(("a",)))
    old_entries = (command(5, 2, b"x"), command(6, 3, b"y"))
    server.handle(Recovered(HardState(3, "a"), snapshot_index=4, snapshot_term=2, entries=old_entries))
    assert server.commit_index == 4
    effects = server.handle(Appended(6, 3, HardState(4, "a")))
    assert effects == (BecameLeader(4), Append((noop(7, 4),)))
    server.durable_index = 4  # Pretend that those entries have not been synced yet.
    assert server.handle(Appended(6, 3)) == ()
    assert server.durable_index == 6
    assert server.handle(Appended(7, 4)) == (Commit((*old_entries, noop(7, 4)), (None, None, None)),)


def test_non_leader_rejects_proposal_with_its_token():
    server = RaftServer("a", Configuration(("a",)))
    (reject,) = server.handle(Propose(b"x", "early"))
    assert (reject.token, reject.reason) == ("early", RejectReason.NOT_LEADER)
    server.handle(Recovered())
    (reject,) = server.handle(Propose(b"x", "candidate"))
    assert (reject.token, reject.reason) == ("candidate", RejectReason.NOT_LEADER)


@pytest.mark.parametrize(
    ("limits", "commands", "reason"),
    [
        (Limits(waiting_entries=2), [b"x", b"y", b"z"], RejectReason.BUSY),
        (Limits(waiting_bytes=5), [b"123", b"456"], RejectReason.BUSY),
        (Limits(command_bytes=2), [b"123"], RejectReason.TOO_LARGE),
    ],
)
def test_only_proposal_over_limit_is_rejected(limits, commands, reason):
    server = sole_leader(limits)
    *accepted, rejected = [server.handle(Propose(payload, payload)) for payload in commands]
    assert all(isinstance(effects[0], Append) for effects in accepted)
    assert rejected == (Reject(commands[-1], reason, reason.value, "a"),)


def test_commit_frees_proposal_capacity():
    server = sole_leader(Limits(waiting_entries=1, waiting_bytes=1))
    server.handle(Propose(b"x", 1))
    assert isinstance(server.handle(Propose(b"y", 2))[0], Reject)
    server.handle(Appended(2, 1))
    assert isinstance(server.handle(Propose(b"y", 3))[0], Append)


def test_full_disk_rejects_unstored_proposals_and_reuses_indexes():
    server = sole_leader()
    for payload in (b"x", b"y", b"z"):
        server.handle(Propose(payload, payload))
    server.handle(Appended(2, 1))
    effects = server.handle(AppendFailed(2, FailureKind.FULL, "no space"))
    rejections = [Reject(token, RejectReason.STORAGE_FULL, "no space", "a") for token in (b"y", b"z")]
    assert effects == tuple(rejections)
    assert server.role is Role.LEADER
    assert server.handle(Propose(b"again", "t")) == (Append((command(3, 1, b"again"),), epoch=1),)
    assert server.handle(Appended(3, 1, epoch=1)) == (Commit((command(3, 1, b"again"),), ("t",)),)


def test_storage_reply_from_earlier_epoch_is_ignored():
    server = sole_leader()
    server.handle(Propose(b"x", "x"))
    server.handle(AppendFailed(1, FailureKind.FULL, "no space"))
    server.handle(Propose(b"y", "y"))
    assert server.handle(AppendFailed(1, FailureKind.FULL, "no space", epoch=0)) == ()
    assert server.handle(Appended(2, 1, epoch=0)) == ()
    assert server.handle(Appended(2, 1, epoch=1)) == (Commit((command(2, 1, b"y"),), ("y",)),)


def test_an_append_of_another_term_at_the_same_index_does_not_count():
    server = sole_leader()
    server.handle(Propose(b"x", "x"))
    assert server.handle(Appended(2, 2)) == ()
    assert server.handle(Appended(3, 1)) == ()
    assert server.commit_index == 1


def test_failed_vote_write_is_retried_on_next_tick():
    server = RaftServer("a", Configuration(("a",)))
    server.handle(Recovered())
    assert server.handle(AppendFailed(0, FailureKind.FULL, "no space")) == ()
    assert server.handle(Tick(10)) == (Append(hard_state=HardState(1, "a"), epoch=1),)
    assert server.handle(Tick(20)) == ()
    assert server.handle(Appended(0, 0, HardState(1, "a"), epoch=1))[0] == BecameLeader(1)


def test_failed_noop_is_appended_again_before_other_entries():
    def leader_without_noop():
        server = RaftServer("a", Configuration(("a",)))
        server.handle(Recovered())
        server.handle(Appended(0, 0, HardState(1, "a")))
        server.handle(AppendFailed(0, FailureKind.FULL, "no space"))
        return server

    assert leader_without_noop().handle(Tick(10)) == (Append((noop(1, 1),), epoch=1),)
    effects = leader_without_noop().handle(Propose(b"x", "t"))
    assert effects == (Append((noop(1, 1), command(2, 1, b"x")), epoch=1),)


def test_a_member_of_three_waits_for_the_others_and_does_not_elect_itself():
    server = RaftServer("a", Configuration(("a", "b", "c")))
    assert server.handle(Recovered()) == ()
    assert server.handle(Tick(1_000_000)) == ()
    assert server.role is Role.FOLLOWER


def test_newer_term_is_persisted_and_older_term_is_rejected():
    server = RaftServer("a", Configuration(("a", "b", "c")))
    server.handle(Recovered(HardState(3, "a")))
    assert server.handle(Received(VoteReply("b", 5, granted=False))) == (Append(hard_state=HardState(5, None)),)
    assert server.handle(Received(VoteReply("b", 4, granted=True))) == ()
    stale = AppendEntries("c", 4, previous_index=0, previous_term=0)
    assert server.handle(Received(stale)) == (Send("c", AppendReply("a", 5, accepted=False, index=0)),)


def test_the_same_events_give_the_same_effects():
    events = [
        Recovered(HardState(2, "a"), 3, 2, (command(4, 2, b"x"),)),
        Appended(4, 2, HardState(3, "a")),
        Propose(b"y", 1),
        Appended(6, 3),
        AppendFailed(6, FailureKind.FAILED, "broken"),
        Tick(5),
        Propose(b"z", 2),
    ]
    first, second = RaftServer("a", Configuration(("a",))), RaftServer("a", Configuration(("a",)))
    assert [first.handle(event) for event in events] == [second.handle(event) for event in events]
    assert first.status() == second.status()
