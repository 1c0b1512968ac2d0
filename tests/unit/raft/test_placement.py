"""Which membership change a leader makes for its automatic hosts, and how many voters may fail."""

import pytest

from flurm.raft import placement
from flurm.raft.events import ChangeMembership
from flurm.raft.placement import Host, Timeouts, Tolerance
from flurm.raft.records import Configuration, MemberStatus, Role, Status

TIMEOUTS = Timeouts()
DOWN, GONE = TIMEOUTS.failed_ms, TIMEOUTS.voter_ms


def leader(voters, learners="", outgoing="", starting="", **stalled_ms):
    """Return the status of the leader `a`. Each letter is a member."""
    members = Configuration(tuple(voters), tuple(learners), tuple(outgoing))
    progress = {
        name: MemberStatus(0 if name in starting else 9, 10, "replicate", 0, stalled_ms=stalled_ms.get(name, 0))
        for name in members.members - {"a"}
    }
    return Status("a", Role.LEADER, 1, "a", frozenset(voters), 9, 9, 9, 0, frozenset(learners), members, 0, progress)


def change(status, automatic, spares="", leaving=""):
    """Return the next (voters, learners), or None."""
    hosts = {name: Host(f"{name}:1" if name in spares else "", name in leaving) for name in automatic + spares}
    result = placement.next_change(status, hosts, TIMEOUTS)
    return result and ("".join(result.voters), "".join(result.learners))


def test_two_hosts_keep_one_voter():
    assert change(leader("a"), "a", spares="b") is None
    assert change(leader("a"), "ac", spares="b") is None  # c is off.


def test_new_voters_start_as_learners_with_their_addresses():
    hosts = {"a": Host(), "b": Host("b:1"), "c": Host("c:1"), "d": Host("d:1")}
    expected = ChangeMembership(("a",), ("b", "c"), {"b": "b:1", "c": "c:1"})
    assert placement.next_change(leader("a"), hosts, TIMEOUTS) == expected


def test_learners_become_voters_only_together():
    assert change(leader("a", "bc", starting="c"), "abc") is None
    assert change(leader("a", "bc"), "abc") == ("abc", "")


def test_stalled_learner_is_replaced_or_takes_the_other_one_with_it():
    status = leader("a", "bc", c=TIMEOUTS.learner_ms)
    assert placement.stalled_learners(status, TIMEOUTS) == ["c"]
    assert change(status, "abc") == ("a", "")
    assert change(status, "abc", spares="d") == ("a", "bd")


def test_voter_is_replaced_only_after_its_timeout_and_by_a_spare_that_is_up():
    assert change(leader("abc", c=GONE - 1), "abc", spares="d") is None
    assert change(leader("abc", c=GONE), "abcd") is None
    assert change(leader("abc", c=GONE), "abc", spares="d") == ("abc", "d")
    assert change(leader("abc", "d", c=GONE), "abcd") == ("abd", "")


def test_voter_that_returns_before_its_replacement_is_ready_stays():
    assert change(leader("abc", "d", starting="d"), "abcd") == ("abc", "")


def test_leaving_voter_waits_for_a_spare():
    assert change(leader("abc"), "abc", spares="d", leaving="a") == ("abc", "d")
    assert change(leader("abc", "d"), "abcd", leaving="a") == ("bcd", "")


def test_three_voters_become_the_one_that_works():
    assert change(leader("abc"), "abc", leaving="b") == ("a", "")
    assert change(leader("abc", b=DOWN), "abc", leaving="a") == ("c", "")


def test_only_voter_stays_until_another_host_can_take_over():
    assert change(leader("a"), "ab", leaving="a") is None
    assert change(leader("a", "b", starting="b"), "ab", leaving="a") is None
    assert change(leader("a", "b"), "ab", leaving="a") == ("b", "")


def test_no_change_leaves_the_voters_without_a_working_majority():
    assert change(leader("abc", "d", b=DOWN, c=DOWN), "abcd", leaving="a") is None


def test_no_change_starts_during_another():
    assert change(leader("abd", outgoing="abc"), "abcd", leaving="a") is None


@pytest.mark.parametrize(
    ("status", "automatic", "spares", "expected"),
    [
        (leader("ax"), "a", "", None),
        (leader("ax"), "a", "b", ("ax", "b")),
        (leader("axy", x=GONE), "a", "b", None),
        (leader("abcx"), "abc", "", ("abx", "")),
        (leader("awxyz"), "a", "b", None),
        (leader("abc", "x"), "abc", "", None),
    ],
)
def test_dedicated_controllers_stay_and_are_filled_up_to_an_odd_number(status, automatic, spares, expected):
    assert change(status, automatic, spares) == expected


def test_controller_ignores_an_answer_that_is_out_of_date():
    own = Status("b", Role.FOLLOWER, 3, None, frozenset(), 9, 9, 9, 0, last_term=3)
    assert placement.may_discard_storage(own, leader_term=3, leader_index=9, is_needed=False)
    assert placement.may_discard_storage(own, leader_term=4, leader_index=8, is_needed=False)
    assert not placement.may_discard_storage(own, leader_term=2, leader_index=9, is_needed=False)
    assert not placement.may_discard_storage(own, leader_term=3, leader_index=8, is_needed=False)


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        (leader("a", "bc"), Tolerance(0, ())),
        (leader("abc"), Tolerance(1, ())),
        (leader("abc", c=DOWN), Tolerance(0, ("c",))),
        (leader("abcde", starting="e"), Tolerance(1, ("e",))),
        (leader("abd", outgoing="abc", c=GONE), Tolerance(0, ("c",))),
    ],
)
def test_tolerance_counts_the_voters_that_store_changes(status, expected):
    assert placement.fault_tolerance(status, TIMEOUTS) == expected
