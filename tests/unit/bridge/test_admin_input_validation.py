"""Sloppy or mistaken scontrol input from an administrator must be either applied or rejected."""

import pytest

from flurm.core.effects import Done, Rejected
from flurm.sched.partition_access import has_allowed_group
from flurm.slurm import name_service
from protocol import messages as wire
from protocol.constants import NO_VAL, NodeStateFlag
from protocol.constants import MessageType as M
from tests.support.bridge.node_requests import drain, nodes_with_flag, partition_nodes, update
from tests.support.scheduling.site import ALICE, BOB, SchedulingSite


def change_partition(site, **fields):
    return site.send_rpc(M.REQUEST_UPDATE_PARTITION, wire.PartitionUpdate(name="debug", **fields), 0)


def test_all_is_case_insensitive_in_allow_groups_and_literal_in_alternate():
    site = SchedulingSite("PartitionName=ALL Nodes=n1")
    change_partition(site, allow_groups="all", alternate="ALL")
    debug = site.cluster.partitions["debug"]
    assert has_allowed_group(site.cluster, debug, ALICE, lambda _: frozenset()) and debug.alternate == "ALL"


def test_new_partition_ignores_default_time_above_max_time():
    site = SchedulingSite()
    site.send_rpc(
        M.REQUEST_CREATE_PARTITION, wire.PartitionUpdate(name="p", nodes="n1", max_time=10, default_time=20), 0
    )
    assert site.cluster.partitions["p"].default_time_min is None


@pytest.mark.parametrize(
    ("weights", "is_accepted"),
    [("CPUs=1", False), ("cpu=1,gpu=5", False), ("CPU=1,Mem=1G,GRES/gpu=5,License/a=1", True)],
)
def test_billing_weights_require_valid_tres_names(weights, is_accepted):
    assert (change_partition(SchedulingSite(), billing_weights_str=weights) == Done()) is is_accepted


@pytest.mark.parametrize("nodes", ["n1 n3", "n1\nn3\n", "n1, n[3]"])
def test_whitespace_separates_node_names(nodes):
    site = SchedulingSite(nodes=3)
    change_partition(site, nodes=nodes)
    drain(site, nodes)
    assert partition_nodes(site, "debug") == nodes_with_flag(site) == ["n1", "n3"]


def test_a_node_that_is_named_twice_is_resumed_once():
    site = SchedulingSite()
    drain(site)
    assert update(site, "n1,n1", node_state=NodeStateFlag.RESUME) == Done()


@pytest.fixture
def site_with_reservation(monkeypatch):
    monkeypatch.setattr(name_service, "uid_of", {"alice": ALICE, "bob": BOB, "root": 0}.get)
    site = SchedulingSite("NodeName=big1 Feature=big", nodes=4)
    site.reserve(in_s=600, nodes="n[1-2]", lists={"users": ("alice",), "accounts": ("physics",)})
    return site


def change_reservation(site, **fields):
    return site.send_rpc(M.REQUEST_UPDATE_RESERVATION, wire.ReservationUpdate(name="r", duration=NO_VAL, **fields), 0)


@pytest.mark.parametrize(("change", "nodes"), [("+n3,-n1", "n2 n3"), ("-n1,+n3", "n2 n3"), ("+n3,n4", "n1 n2 n3 n4")])
def test_one_reservation_update_can_add_and_remove_nodes(site_with_reservation, change, nodes):
    change_reservation(site_with_reservation, node_list=change)
    assert " ".join(site_with_reservation.cluster.reservations["r"].nodes) == nodes


@pytest.mark.parametrize(
    "fields",
    [
        {"node_list": "n3,+n4"},
        {"users": "-alcie"},
        {"users": "-bob"},
        {"users": "bob,+root"},
        {"accounts": "-arts"},
        {"features": "big"},
        {"node_cnt": 0},
    ],
    ids=str,
)
def test_reservation_update_that_cannot_take_effect_is_rejected(site_with_reservation, fields):
    before = site_with_reservation.cluster.reservations
    assert (
        isinstance(change_reservation(site_with_reservation, **fields), Rejected)
        and site_with_reservation.cluster.reservations == before
    )
