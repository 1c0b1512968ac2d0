"""The pure decisions behind the comparison of state digests."""

import pytest

from flurm.controller.ha.replica_comparison import Agreement, Comparison, Sampler, compare
from flurm.raft.records import Configuration

THREE = Configuration(("a", "b", "c"), learners=("d",))
X, Y, Z = b"x", b"y", b"z"


@pytest.mark.parametrize(
    ("others", "expected"),
    [
        ({"b": {9: X}, "c": {9: Y}}, Comparison(Agreement.AGREES, 9)),
        ({"b": {9: Y}, "c": {9: Y}}, Comparison(Agreement.DIVERGED, 9, ("b", "c"))),
        ({"b": {9: Y}, "c": {9: Z}}, Comparison(Agreement.DISPUTED, 9, ("b", "c"))),
        pytest.param({"b": {9: X}, "c": {}}, Comparison(Agreement.AGREES, 9), id="one release without digests"),
        pytest.param({"b": {}, "c": {}}, Comparison(), id="two releases without digests"),
        pytest.param({"b": {8: Y}, "c": {8: Y}}, Comparison(), id="no common index"),
        pytest.param({"b": {9: Y}, "d": {9: Y}}, Comparison(Agreement.DISPUTED, 9, ("b", "d")), id="learner"),
        pytest.param({"b": {5: Y, 9: Y}, "c": {5: Y}}, Comparison(Agreement.DIVERGED, 5, ("b", "c")), id="slow peer"),
        pytest.param({"b": {5: X, 9: Y}}, Comparison(Agreement.DISPUTED, 9, ("b",)), id="agreement has ended"),
    ],
)
def test_only_a_majority_of_voters_at_one_index_decides(others, expected):
    assert compare("a", {"a": {5: X, 9: X}, **others}, THREE) == expected


def test_joint_consensus_needs_a_majority_of_both_voter_sets():
    joint = Configuration(("a", "b", "c"), outgoing=("a", "d", "e"))
    digests = {"a": {1: X}, "b": {1: Y}, "c": {1: Y}}
    assert compare("a", digests, joint).agreement is Agreement.DISPUTED
    assert compare("a", digests | {"d": {1: Y}, "e": {1: Y}}, joint).agreement is Agreement.DIVERGED


def select_samples(timestamps, job_count=0):
    sampler = Sampler()
    return [timestamp for timestamp in timestamps if sampler.selects(timestamp, job_count)]


def test_sampler_selects_one_entry_per_period_despite_clock_skew():
    assert select_samples([1008, 1009, 1011, 1009, 1012, 1007, 1020]) == [1008, 1011, 1020]


def test_sampler_continues_after_a_clock_correction():
    assert select_samples([9000, 1001, 1002, 1010]) == [9000, 1001, 1010]


def test_sampler_selects_fewer_entries_of_a_large_state():
    assert select_samples(range(800, 1000), job_count=100_000) == [800, 880, 960]
