"""Tests of RPC fan-out without a network: building the tree and reporting unreachable nodes."""

import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flurm.node.daemon.forward import origin_address
from protocol.constants import MessageType
from protocol.forward import (
    MAX_FAILED_HEADS,
    MAX_IN_FLIGHT,
    MAX_NODES,
    BranchRequest,
    FanOut,
    compute_tree_depth,
    make_forwarded_frame,
    max_relay_timeout_ms,
    split_branches,
    tree_timeout_ms,
)
from protocol.frame import Forward, Frame, RetItem, decode_frame, encode_frame
from protocol.hostlist import expand, fold
from protocol.versions import Version
from protocol.wire import Address

OLD, NEW = Version.V22_05, Version.V24_11
FAILED = MessageType.RESPONSE_FORWARD_FAILED
PING = MessageType.RESPONSE_PING_SLURMD

LIBSLURM_22_05 = (
    (2, 3, "3"), (2, 4, "3 1"), (2, 6, "3 3"), (2, 7, "4 3"), (2, 8, "5 3"), (2, 11, "6 5"), (2, 20, "11 9"),
    (3, 5, "4 1"), (3, 11, "4 4 3"), (3, 12, "4 4 4"), (3, 13, "5 4 4"), (3, 16, "7 5 4"), (3, 20, "7 7 6"),
    (3, 25, "10 8 7"), (3, 30, "10 10 10"), (5, 7, "6 1"), (5, 17, "6 6 5"), (5, 30, "6 6 6 6 6"),
)  # fmt: skip
"""(tree width, node count, branch sizes), observed when libslurm sent a request to that many listening sockets."""

LIBSLURM_24_11 = (
    (2, 4, "2 2", 2), (2, 5, "3 2", 2), (2, 7, "4 3", 3), (2, 11, "6 5", 3), (2, 20, "10 10", 4),
    (3, 4, "2 1 1", 2), (3, 5, "2 2 1", 2), (3, 11, "4 4 3", 2), (3, 20, "7 7 6", 3),
)  # fmt: skip
"""As LIBSLURM_22_05, plus the tree depth in the header."""


def node_names(node_count):
    return [f"n{index}" for index in range(1, node_count + 1)]


def branch_sizes(node_count, width, version):
    return " ".join(str(len(branch)) for branch in split_branches(node_names(node_count), width, version))


def make_sender(node_count, width=2, version=NEW, timeout_ms=20_000):
    nodes = node_names(node_count)
    tree_ms = tree_timeout_ms(node_count, width, timeout_ms, version)
    depth = compute_tree_depth(node_count, max(width, 1))
    return FanOut(Forward(fold(nodes), tree_ms, width, tree_depth=depth, count=node_count), nodes, version)


def make_relay(nodes, own_name="n0", version=NEW, **header):
    return FanOut(Forward(**header), expand(nodes), version, relay_name=own_name)


def response_types_by_node(fan_out):
    assert fan_out.is_done
    assert len(fan_out.replies) == len({item.node_name for item in fan_out.replies})
    return {item.node_name: item.msg_type for item in fan_out.replies}


def simulate_delivery(fan_out, version, dead, hops, now_s=0.0):
    """Deliver a fan-out's requests recursively, skipping `dead` nodes, and append each recipient to `hops`."""
    sends = fan_out.start(now_s)
    while sends:
        send = sends.pop()
        assert len(sends) < MAX_IN_FLIGHT
        if send.node in dead:
            sends += fan_out.on_failure(send.node, now_s)
            continue
        hops.append(send.node)
        relayed = []
        if send.forward is not None:
            subtree = FanOut(send.forward, expand(send.forward.nodes), version, relay_name=send.node)
            simulate_delivery(subtree, version, dead, hops, now_s)
            relayed = subtree.replies
        sends += fan_out.on_reply(send.node, RetItem(None, PING), relayed, now_s)


@pytest.mark.parametrize(("width", "node_count", "expected"), LIBSLURM_22_05)
def test_node_list_is_split_as_in_22_05(width, node_count, expected):
    assert branch_sizes(node_count, width, OLD) == expected


@pytest.mark.parametrize(("width", "node_count", "expected", "levels"), LIBSLURM_24_11)
def test_node_list_is_split_as_in_24_11(width, node_count, expected, levels):
    assert branch_sizes(node_count, width, NEW) == expected
    assert compute_tree_depth(node_count, width) == levels


@given(st.integers(0, 3000), st.integers(1, 100), st.sampled_from((OLD, NEW)))
def test_branches_partition_node_list_in_order(node_count, width, version):
    groups = split_branches(node_names(node_count), width, version)
    assert [name for branch in groups for name in branch] == node_names(node_count)
    assert len(groups) <= width
    assert all(groups)


def test_22_05_forward_header_matches_slurmctld():
    assert make_sender(3, version=OLD).start(0.0) == [
        BranchRequest("n1", Forward("n[2-3]", timeout_ms=20_000, tree_width=2, tree_depth=2, count=2), 22_000)
    ]


def test_24_11_forward_header_matches_slurmctld():
    header = {"timeout_ms": 80_000, "tree_width": 2, "tree_depth": 2, "count": 1}
    assert make_sender(4).start(0.0) == [
        BranchRequest("n1", Forward("n2", **header), 88_000),
        BranchRequest("n3", Forward("n4", **header), 88_000),
    ]


def test_three_level_tree_has_longer_timeout():
    sends = make_sender(11, timeout_ms=3000).start(1234.5678)
    assert [(send.forward.timeout_ms, send.forward.tree_depth) for send in sends] == [(18_000, 3)] * 2


def test_timeout_shrinks_at_each_hop():
    known = make_relay("n[1-6]", timeout_ms=18_000, tree_width=2, tree_depth=3).start(0.0)[0]
    assert (known.forward.timeout_ms, known.timeout_ms, known.forward.tree_depth) == (12_000, 18_000, 2)
    unknown = make_relay("n[1-6]", timeout_ms=20_000, tree_width=2, version=OLD).start(0.0)[0]
    assert (unknown.forward.timeout_ms, unknown.timeout_ms) == (18_000, 20_000)


def test_elapsed_time_is_deducted_from_retry_timeout():
    fan_out = make_relay("n[1-6]", timeout_ms=20_000, tree_width=1, version=OLD)
    fan_out.start(0.0)
    assert {send.timeout_ms for send in fan_out.on_failure("n1", 15.0)} == {5000}


def test_branch_responses_include_head_and_descendants():
    fan_out = make_sender(4)
    fan_out.start(0.0)
    assert fan_out.on_reply("n3", RetItem(None, PING), [RetItem("n4", PING)], 1.0) == []
    assert not fan_out.is_done
    fan_out.on_reply("n1", RetItem(None, PING), [RetItem("n2", FAILED, 1001)], 1.0)
    assert response_types_by_node(fan_out) == {"n1": PING, "n2": FAILED, "n3": PING, "n4": PING}
    assert fan_out.replies[-1] == RetItem("n2", FAILED, 1001)


def test_a_relay_makes_the_next_node_the_head_as_slurmd_does():
    fan_out = make_relay("n[1-4]", timeout_ms=20_000, tree_width=1, version=OLD)
    fan_out.start(0.0)
    (send,) = fan_out.on_failure("n1", 1.0)
    assert (send.node, send.forward.nodes, send.forward.count) == ("n2", "n[3-4]", 2)


def test_relay_sends_directly_after_several_heads_fail():
    fan_out = make_relay("n[1-9]", timeout_ms=20_000, tree_width=1, version=OLD)
    sends = fan_out.start(0.0)
    for _ in range(MAX_FAILED_HEADS):
        assert len(sends) == 1
        sends = fan_out.on_failure(sends[0].node, 1.0)
    assert [(send.node, send.forward) for send in sends] == [(f"n{index}", None) for index in range(5, 10)]


def test_sender_contacts_descendants_of_failed_head_directly():
    fan_out = make_sender(8, version=OLD)
    fan_out.start(0.0)
    sends = fan_out.on_failure("n1", 1.0)
    assert [(send.node, send.forward) for send in sends] == [(f"n{index}", None) for index in range(2, 6)]
    for send in sends:
        fan_out.on_reply(send.node, RetItem(None, PING), [], 1.0)
    fan_out.on_failure("n6", 1.0)
    fan_out.on_failure("n7", 1.0)
    fan_out.on_reply("n8", RetItem(None, PING), [], 1.0)
    assert [name for name, msg_type in response_types_by_node(fan_out).items() if msg_type == FAILED] == [
        "n1",
        "n6",
        "n7",
    ]


def test_node_missing_from_heads_response_has_failed():
    fan_out = make_sender(4)
    fan_out.start(0.0)
    fan_out.on_reply("n1", RetItem(None, PING), [], 1.0)
    fan_out.on_reply("n3", RetItem(None, PING), [RetItem("n4", PING)], 1.0)
    assert response_types_by_node(fan_out) == {"n1": PING, "n2": FAILED, "n3": PING, "n4": PING}


def test_foreign_and_duplicate_responses_from_head_are_ignored():
    fan_out = make_sender(4)
    fan_out.start(0.0)
    others = [
        RetItem("n3", PING),
        RetItem("n1", FAILED),
        RetItem("n2", PING),
        RetItem("n2", FAILED),
        RetItem("m", PING),
    ]
    fan_out.on_reply("n1", RetItem("n4", PING), others, 1.0)
    fan_out.on_failure("n3", 1.0)
    fan_out.on_failure("n4", 1.0)
    assert response_types_by_node(fan_out) == {"n1": PING, "n2": PING, "n3": FAILED, "n4": FAILED}


def test_timeout_fails_remaining_nodes_and_ignores_late_responses():
    fan_out = make_sender(6)
    fan_out.start(0.0)
    fan_out.on_reply("n1", RetItem(None, PING), [RetItem("n2", PING), RetItem("n3", PING)], 1.0)
    fan_out.on_timeout()
    assert fan_out.on_reply("n4", RetItem(None, PING), [], 99.0) == []
    assert [name for name, msg_type in response_types_by_node(fan_out).items() if msg_type == FAILED] == [
        "n4",
        "n5",
        "n6",
    ]


def test_no_retry_after_deadline():
    fan_out = make_sender(4)
    fan_out.start(0.0)
    assert fan_out.on_failure("n1", fan_out.deadline_s) == []
    assert set(response_types_by_node(fan_out).values()) == {FAILED}


def test_relay_skips_itself_and_duplicate_nodes():
    fan_out = make_relay("n[0-2],n1,n0", timeout_ms=1000, tree_width=8)
    assert [send.node for send in fan_out.start(0.0)] == ["n1", "n2"]
    alone = make_relay("n0,n0")
    assert alone.start(0.0) == []
    assert alone.is_done


def test_width_and_timeout_have_defaults():
    sends = make_relay("n[1-40]").start(0.0)
    assert len(sends) == 16
    assert sends[0].timeout_ms == 10_000


def test_extreme_widths_and_timeouts_are_bounded():
    wide = make_relay("n[1-10000]", timeout_ms=0xFFFFFFFF, tree_width=0xFFFF)
    sends = wide.start(0.0)
    assert len(sends) == MAX_IN_FLIGHT
    assert sends[0].timeout_ms == 600_000
    assert [send.node for send in wide.on_reply("n1", RetItem(None, PING), [], 1.0)] == [f"n{MAX_IN_FLIGHT + 1}"]
    (chain,) = make_relay("n[1-10000]", timeout_ms=1, tree_width=1).start(0.0)
    assert chain.forward.count == 9999
    assert chain.forward.timeout_ms == 1


def test_more_nodes_than_a_header_can_count_are_refused():
    with pytest.raises(ValueError, match="65536 nodes"):
        make_relay(f"n[1-{MAX_NODES + 1}]")


@given(
    st.integers(1, 60), st.integers(1, 5), st.sampled_from((OLD, NEW)), st.sets(st.integers(1, 60).map("n{}".format))
)
def test_live_nodes_get_request_once_and_dead_nodes_are_reported(node_count, width, version, dead):
    fan_out, hops = make_sender(node_count, width, version), []
    simulate_delivery(fan_out, version, dead, hops)
    assert sorted(hops) == sorted(set(node_names(node_count)) - dead)
    assert response_types_by_node(fan_out) == {
        name: FAILED if name in dead else PING for name in node_names(node_count)
    }


@pytest.mark.parametrize("version", (OLD, NEW))
def test_ten_thousand_nodes_take_little_time(version):
    started_s = time.thread_time()
    fan_out, hops = make_sender(10_000, 16, version), []
    simulate_delivery(fan_out, version, {"n1", "n5000"}, hops)
    assert len(hops) == 9_998
    assert time.thread_time() - started_s < 5


def test_forwarded_frame_keeps_credential_body_and_origin():
    caller, header = Address("10.0.0.1", 44806), Forward("n3", 9000, 2, count=1)
    frame = Frame(1011, OLD, body=b"body", forward=Forward("n[2-3]", 20_000, 2, count=2), ret_list=[])
    first = make_forwarded_frame(frame, BranchRequest("n2", header, 9000), caller)
    assert (first.body, first.auth, first.forward, first.orig_addr) == (b"body", frame.auth, header, caller)
    second = make_forwarded_frame(
        first, BranchRequest("n3", None, 9000), origin_address(first, Address("10.0.0.12", 50000))
    )
    assert (second.forward, second.orig_addr) == (None, caller)


def test_forward_header_round_trips():
    (send, _) = make_sender(4, version=NEW).start(0.0)
    no_credential = 0x40
    frame = make_forwarded_frame(Frame(1008, NEW, flags=no_credential), send, Address("10.0.0.1", 1))
    decoded = decode_frame(encode_frame(frame)[4:])
    assert decoded.forward == send.forward
    assert decoded.orig_addr == frame.orig_addr


@pytest.mark.parametrize(("requested_ms", "expected_s"), [(5000, 5), (0xFFFFFFFF, 80), (0, 10)])
def test_relay_caps_timeout_requested_by_sender(requested_ms, expected_s):
    header = Forward(timeout_ms=requested_ms)
    fan_out = FanOut(header, ["n1"], NEW, relay_name="n0", max_timeout_ms=max_relay_timeout_ms(10_000))
    fan_out.start(now_s=0)
    assert fan_out.deadline_s == expected_s
