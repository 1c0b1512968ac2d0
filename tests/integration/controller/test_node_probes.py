"""Limits on the peer call that makes followers ping nodes on behalf of the leader."""

import msgspec
import pytest

from flurm.controller.agent import node_probes
from flurm.controller.peers import PeerError, PeerRemoteError
from flurm.core.nodes.reachability import MAX_TRANSFERS, SAMPLE_SIZE, ReachabilitySurvey, TransferBudget
from tests.support.controller.three_controllers import ThreeControllers

NODES = tuple(f"n{number}" for number in range(1_000))


def test_call_is_bounded_and_served_to_members_only(tmp_path):
    def call(caller, names):
        peers, payload = three.controllers[caller].peering.peers, msgspec.msgpack.encode(names)
        return msgspec.msgpack.decode(peers.call_at("c2", three.raft_address("c2"), node_probes.PROBE_CALL, payload, 5))

    with ThreeControllers(tmp_path, raft_election_timeout=[500, 1000]) as three:
        assert call("c1", ["unknown"]) == []
        with pytest.raises(PeerRemoteError):
            call("c1", NODES)
        three.make_new_member("c4", "127.0.0.4").start()
        with pytest.raises(PeerError):
            call("c4", ["unknown"])


def test_samples_are_weighted_by_the_number_of_nodes_that_they_represent():
    survey = ReachabilitySurvey(silent=NODES[:40], responsive=NODES[40:])
    assert len(survey.sample) == 2 * SAMPLE_SIZE
    assert survey.better_leader({"c2": survey.sample[:-1]}, survey.silent) == "c2"
    assert survey.better_leader({"c2": survey.sample[:-2]}, survey.silent) is None


def test_node_that_has_answered_meanwhile_causes_no_transfer():
    assert ReachabilitySurvey(("n1",), ()).better_leader({"c2": ["n1"], "c3": []}, still_silent=()) is None


def test_transfer_budget_is_refilled_only_by_a_long_term():
    budget = TransferBudget(remaining=0, term=1)
    budget.observe(term=2, now_s=1_000, refill_after_s=100)
    assert not budget.spend(1_000)
    budget.observe(term=2, now_s=1_100, refill_after_s=100)
    assert budget.remaining == MAX_TRANSFERS
