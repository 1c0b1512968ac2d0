"""Tests for the core's minimal hostlist implementation."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flurm.core.select.node_names import NodeListError, compress, expand, node_mask
from protocol.hostlist import fold
from tests.support.sched.builders import cluster_of


def test_ranges_expand_with_zero_padding():
    assert expand("n[1-3,07],x,a[1-2]b[1-2]") == ["n1", "n2", "n3", "n07", "x", "a1b1", "a1b2", "a2b1", "a2b2"]


@pytest.mark.parametrize(
    "text", ["n[1", "n1]", "n[]", "n[2-1]", "n[a-b]", "n[1-]", "n[0-99999999]", "n[[1]]", "n[0-999][0-999]"]
)
def test_malformed_or_huge_hostlist_is_rejected(text):
    with pytest.raises(NodeListError):
        expand(text)


@given(st.lists(st.sampled_from([f"n{i}" for i in range(20)] + ["n01", "n02", "login", "r1c2"]), max_size=12))
def test_compress_and_expand_round_trip(names):
    assert expand(compress(names)) == names


def test_names_become_a_mask_of_the_nodes():
    cluster = cluster_of(nodes=4).state
    assert node_mask(cluster, "n[1,3]") == 0b101
    assert node_mask(cluster, "ALL") == 0b1111
    assert node_mask(cluster, None) == 0
    with pytest.raises(KeyError):
        node_mask(cluster, "n9")


@given(st.lists(st.sampled_from(["n0", "n8", "n9", "n10", "n11", "n08", "n09", "n99", "n099", "n100", "g9", "login"])))
def test_compression_matches_protocol_hostlist(names):
    assert compress(names) == fold(names)
    assert expand(compress(names)) == names
