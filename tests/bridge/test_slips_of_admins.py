"""What an administrator types by mistake into scontrol: it is honoured or refused."""

import pytest

from flurm.bridge import users
from flurm.core.effects import Done, Rejected
from flurm.sched.admission import has_allowed_group
from protocol import messages as wire
from protocol.constants import NO_VAL, NodeStateFlag
from protocol.constants import MessageType as M
from tests.bridge.test_orders_of_admins import drain, flagged, members, update
from tests.scheduling.site import ALICE, BOB, Site


def change_partition(site, **fields):
    return site.ask(M.REQUEST_UPDATE_PARTITION, wire.PartitionUpdate(name="debug", **fields), 0)


def test_all_in_any_case_opens_a_partition_and_is_a_name_elsewhere():
    site = Site("PartitionName=ALL Nodes=n1")
    change_partition(site, allow_groups="all", alternate="ALL")
    debug = site.cluster.partitions["debug"]
    assert has_allowed_group(site.cluster, debug, ALICE, lambda _: frozenset()) and debug.alternate == "ALL"


def test_a_new_partition_gets_no_default_time_beyond_its_longest():
    site = Site()
    site.ask(M.REQUEST_CREATE_PARTITION, wire.PartitionUpdate(name="p", nodes="n1", max_time=10, default_time=20), 0)
    assert site.cluster.partitions["p"].default_time_min is None


@pytest.mark.parametrize(
    ("weights", "is_taken"), [("CPUs=1", False), ("cpu=1,gpu=5", False), ("CPU=1,Mem=1G,GRES/gpu=5,License/a=1", True)]
)
def test_a_billing_weight_is_for_a_kind_of_resource(weights, is_taken):
    assert (change_partition(Site(), billing_weights_str=weights) == Done()) is is_taken


@pytest.mark.parametrize("nodes", ["n1 n3", "n1\nn3\n", "n1, n[3]"])
def test_blanks_and_lines_part_the_nodes_of_a_list(nodes):
    site = Site(nodes=3)
    change_partition(site, nodes=nodes)
    drain(site, nodes)
    assert members(site, "debug") == flagged(site) == ["n1", "n3"]


def test_a_node_that_is_named_twice_is_resumed_once():
    site = Site()
    drain(site)
    assert update(site, "n1,n1", node_state=NodeStateFlag.RESUME) == Done()


@pytest.fixture
def reserved(monkeypatch):
    monkeypatch.setattr(users, "uid_of", {"alice": ALICE, "bob": BOB, "root": 0}.get)
    site = Site("NodeName=big1 Feature=big", nodes=4)
    site.reserve(in_s=600, nodes="n[1-2]", lists={"users": ("alice",), "accounts": ("physics",)})
    return site


def change_reservation(site, **fields):
    return site.ask(M.REQUEST_UPDATE_RESERVATION, wire.ReservationUpdate(name="r", duration=NO_VAL, **fields), 0)


@pytest.mark.parametrize(("change", "nodes"), [("+n3,-n1", "n2 n3"), ("-n1,+n3", "n2 n3"), ("+n3,n4", "n1 n2 n3 n4")])
def test_nodes_come_and_go_in_one_change_of_a_reservation(reserved, change, nodes):
    change_reservation(reserved, node_list=change)
    assert " ".join(reserved.cluster.reservations["r"].nodes) == nodes


@pytest.mark.parametrize(
    "slip",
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
def test_a_change_that_a_reservation_would_not_follow_is_refused(reserved, slip):
    before = reserved.cluster.reservations
    assert isinstance(change_reservation(reserved, **slip), Rejected) and reserved.cluster.reservations == before
