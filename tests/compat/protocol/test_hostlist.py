"""Tests of hostlist expressions against recorded `scontrol show` output and against ClusterShell.

ClusterShell is used only where its grammar agrees with Slurm's.
"""

import json
import time
from pathlib import Path

import pytest
from ClusterShell.NodeSet import NodeSet
from hypothesis import given
from hypothesis import strategies as st

from protocol import hostlist
from protocol.hostlist import (
    HostlistError,
    contains,
    count,
    difference,
    expand,
    fold,
    fold_sorted,
    intersect,
)

RECORDED = json.loads((Path(__file__).parents[2] / "data" / "hostlists" / "scontrol.json").read_text())
"""The output of `scontrol show hostnames|hostlist|hostlistsorted TEXT` in 24.11, or null if rejected.

The output of 22.05 is included where it differs.
"""

REJECTED_ONLY_BY_FLURM = {
    "n]1": "the brackets are unbalanced",
    "]": "the brackets are unbalanced",
    "n[1,2]],n3": "the brackets are malformed; 22.05 also rejects this",
    "n[[1]]": "the brackets are malformed; 22.05 also rejects this",
    "n[+1]": "a range cannot contain a sign",
}
ACCEPTED_ONLY_BY_FLURM = {
    "n[1-100000]": "a range may be longer than 65536",
    "n[1-65537]": "a range may be longer than 65536",
    "n[0-65536]": "a range may be longer than 65536",
    "n[18446744073709551614-18446744073709551615]": "the largest 64-bit numbers are valid",
}
OVERSIZED_NUMBERS = ("n999999999999999999999", "n[99999999999999999999]", "n18446744073709551616")
"""Numbers wider than 64 bits, which Slurm clamps to the largest 64-bit value."""
FOLDED_BY_NAME = ("n[1-2][3-4]", "a[1-2][1-2][1-2]", "a1b2c3[4-5]", "n[1-2]m3,n1m4")
"""Expressions that Slurm folds at their original bracket position, which the names alone do not reveal."""
KNOWN_DIFFERENCES = {*REJECTED_ONLY_BY_FLURM, *ACCEPTED_ONLY_BY_FLURM, *OVERSIZED_NUMBERS, *FOLDED_BY_NAME}

NAMES = st.lists(
    st.builds(
        lambda prefix, number: f"{prefix}{number}",
        st.sampled_from(("n", "gpu", "rack1-node")),
        st.one_of(st.integers(0, 120), st.integers(0, 99).map("{:03d}".format)),
    ),
    max_size=40,
)
ANY_TEXT = st.text(alphabet="n0129[],- ", max_size=30)


@pytest.mark.parametrize(
    "row", [row for row in RECORDED if row["text"] not in KNOWN_DIFFERENCES], ids=lambda row: row["text"]
)
def test_expand_and_fold_match_scontrol(row):
    if row["hostnames"] is None:
        with pytest.raises(HostlistError):
            expand(row["text"])
        return
    names = expand(row["text"])
    assert names == row["hostnames"]
    assert count(row["text"]) == len(names)
    assert fold(names) == row["hostlist"]
    assert fold_sorted(names) == row["hostlistsorted"]


@pytest.mark.parametrize("text", REJECTED_ONLY_BY_FLURM)
def test_malformed_input_that_scontrol_accepts_is_rejected(text):
    assert recorded_row(text)["hostnames"] is not None
    with pytest.raises(HostlistError):
        expand(text)


@pytest.mark.parametrize("text", ACCEPTED_ONLY_BY_FLURM)
def test_ranges_too_large_for_scontrol_are_accepted(text):
    assert recorded_row(text)["hostnames"] is None
    assert fold(expand(text)) == text


@pytest.mark.parametrize("text", OVERSIZED_NUMBERS)
def test_number_wider_than_64_bits_is_preserved(text):
    assert expand(text) == [text.replace("[", "").replace("]", "")] == [fold(expand(text))]


@pytest.mark.parametrize("text", FOLDED_BY_NAME)
def test_names_fold_at_last_number_regardless_of_original_brackets(text):
    row = recorded_row(text)
    assert expand(text) == row["hostnames"]
    assert expand(fold(expand(text))) == row["hostnames"]


def recorded_row(text):
    return next(row for row in RECORDED if row["text"] == text)


def test_empty_input_is_empty_list():
    assert expand(None) == expand("") == []
    assert count(None) == 0
    assert fold([]) == fold_sorted([]) == ""


def test_fold_sorted_accepts_a_set():
    assert fold_sorted({"n3", "n1", "n2"}) == "n[1-3]"


@given(NAMES)
def test_fold_preserves_order_and_duplicates(names):
    assert expand(fold(names)) == names
    assert count(fold(names)) == len(names)


@given(NAMES)
def test_fold_sorted_keeps_all_names_and_ignores_input_order(names):
    assert sorted(expand(fold_sorted(names))) == sorted(names)
    assert fold_sorted(names) == fold_sorted(reversed(names))


@given(NAMES)
def test_expressions_interoperate_with_clustershell(names):
    assert set(NodeSet(fold(names))) == set(NodeSet(fold_sorted(names))) == set(names)
    assert set(expand(str(NodeSet(",".join(names))))) == set(names)


@given(NAMES, NAMES)
def test_intersection_and_difference_match_clustershell(names, others):
    first, second = fold(names), fold(others)
    assert set(intersect(first, second)) == set(NodeSet(first) & NodeSet(second))
    assert set(difference(first, second)) == set(NodeSet(first) - NodeSet(second))


def test_set_operations_keep_order_and_duplicates_of_first_list():
    assert intersect("n[3,1-2,1]", "n[1,3]") == ["n3", "n1", "n1"]
    assert difference("n[3,1-2,1],login", "n[1,3]") == ["n2", "login"]


@given(ANY_TEXT, st.text(alphabet="n0129", max_size=6))
def test_a_list_contains_the_names_that_it_expands_to(text, other):
    try:
        names = expand(text)
    except HostlistError:
        return
    for name in (*names[:20], other):
        assert contains(text, name) == (name in names)


@pytest.mark.parametrize(
    ("text", "present", "absent"),
    (
        ("n[1-10000],login", ("n1", "n10000", "login"), ("n0", "n01", "n10001", "n", "n1x", "m1", "")),
        ("n[01-3]-ib", ("n01-ib", "n03-ib"), ("n1-ib", "n01", "n-ib", "n01-i")),
        ("r[1-2]n[01-20]", ("r1n01", "r2n20"), ("r3n01", "r1n1", "r1n21", "rn")),
        ("[08-100]", ("08", "99", "100"), ("8", "008", "101")),
    ),
)
def test_contains_matches_names_without_expanding(text, present, absent):
    assert all(contains(text, name) for name in present)
    assert not any(contains(text, name) for name in absent)


@pytest.mark.parametrize(
    ("text", "message"),
    (
        ("n[3-1]", "the range '3-1' is descending at character 3, near 'n[3-1]'"),
        ("a,n[1,x]", "'x' is neither a number nor a range at character 7, near 'a,n[1,x]'"),
        ("login,n[1-2", "unmatched opening bracket at character 8, near 'login,n[1-2'"),
        ("n[1-2]]", "unmatched closing bracket at character 7, near 'n[1-2]]'"),
        ("n[0-99999999]", "more than 1048576 hosts in 'n[0-99999999]'"),
    ),
)
def test_error_message_has_cause_and_position(text, message):
    with pytest.raises(HostlistError) as caught:
        expand(text)
    assert str(caught.value) == message


@pytest.mark.parametrize(
    "text",
    (
        "n[0-99999999]",
        "a[1-9999]b[1-9999]",
        "n[0-999999999999999999999999999999]",
        "n" + "[0-9]" * 200,
        "n[" + "0" * 300 + "1-9]",
        "n[1-1048576],m",
        "x" * 300 + "[1-9]",
        "n[" + "9" * 10_000 + "]",
    ),
    ids=lambda text: text[:20],
)
def test_oversized_hostlist_is_rejected(text):
    for parse in (expand, count, lambda text: contains(text, "n1")):
        with pytest.raises(HostlistError):
            parse(text)


@given(ANY_TEXT)
def test_arbitrary_input_expands_or_raises_hostlist_error(text):
    try:
        names = expand(text)
    except HostlistError:
        return
    assert len(names) == count(text)
    assert expand(fold(names)) == names


@pytest.mark.parametrize(
    "text",
    ("n[1]," * 20_000, "n[" + "1," * 50_000 + "1]", "n," * 100_000, "[" * 100_000, "n[1" * 50_000, "n]" * 50_000),
    ids=lambda text: text[:6],
)
def test_parse_time_is_linear_in_input_length(text):
    started_s = time.thread_time()
    try:
        expand(text)
    except HostlistError as error:
        assert len(str(error)) < 200
    assert time.thread_time() - started_s < 2


def test_fold_and_expand_time_is_linear_in_name_count():
    names = [f"node{number:06d}" for number in range(100_000)]
    started_s = time.thread_time()
    assert fold(names) == fold_sorted(reversed(names)) == "node[000000-099999]"
    assert expand("node[000000-099999]") == names
    assert time.thread_time() - started_s < 5


def test_input_at_size_limits_is_accepted():
    assert count(f"n[1-{hostlist.MAX_HOSTS}]") == hostlist.MAX_HOSTS
    assert len(expand("x" * (hostlist.MAX_NAME_LENGTH - 1) + "[1]")[0]) == hostlist.MAX_NAME_LENGTH


@pytest.mark.parametrize(
    "length", [hostlist.MAX_NAME_LENGTH - 1, hostlist.MAX_NAME_LENGTH, hostlist.MAX_NAME_LENGTH + 40]
)
def test_names_too_long_for_an_expression_are_not_folded_into_one(length):
    names = ["x" * (length - 1) + "8", "x" * (length - 1) + "9", "x" * (length - 1) + "10"]
    assert expand(fold(names)) == names
    assert sorted(expand(fold_sorted(names[::-1]))) == sorted(names)
