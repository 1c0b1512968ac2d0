"""Tests for how reservations select and replace nodes, and confine their jobs to them."""

import pytest

from flurm.core.commands import SetReservation, UpdateNode, UpdatePartition
from flurm.core.effects import Done
from flurm.core.records.enums import Refusal
from flurm.core.records.reservations import ReservationRequest
from flurm.core.reservations import maintenance
from protocol.message_types import MessageType
from tests.support.bridge.request_helpers import make_job_description
from tests.support.resources.gpu_site import GpuSite
from tests.support.scheduling.site import SchedulingSite


@pytest.mark.parametrize("options", [{"required_nodes": "n2"}, {"excluded_nodes": "n1"}, {"num_tasks": 3}])
def test_job_that_cannot_fit_reservation_is_rejected_unless_flex(options):
    site, flex_site = SchedulingSite(), SchedulingSite()
    site.reserve(nodes="n1")
    flex_site.reserve(nodes="n1", flags="FLEX")
    assert site.submit(reservation="r", **options) is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    assert flex_site.job(flex_site.submit(reservation="r", **options)).is_pending
    assert site.job(site.submit(reservation="r", required_nodes="n1")).is_pending


def test_job_defaults_to_partition_of_its_only_reservation():
    site = SchedulingSite("NodeName=g1 RealMemory=1000", "PartitionName=course Nodes=g1")
    assert site.submit(reservation="r", partitions=()) is Refusal.RESERVATION_INVALID
    site.reserve(nodes="g1", plain={"partition": "course"})
    site.reserve("s", nodes="n1")
    job = site.job(site.run(reservation="r", partitions=()))
    assert (job.partition, job.node_names) == ("course", ("g1",))
    assert [site.job(site.submit(reservation=names, partitions=())).partition for names in ("s", "r,s")] == [
        "debug"
    ] * 2


def test_reservation_job_does_not_need_default_partition():
    site = SchedulingSite("PartitionName=course Nodes=n1", "PartitionName=staff Nodes=n2 Default=YES State=DRAIN")
    site.reserve(nodes="n1", plain={"partition": "course"})
    reply = site.send_rpc(MessageType.REQUEST_SUBMIT_BATCH_JOB, make_job_description(reservation="r"))
    assert site.job(reply.job_id).partition == "course"


@pytest.mark.parametrize(("first", "second"), [("MAINT", ""), ("OVERLAP", ""), ("", "OVERLAP")])
def test_already_reserved_nodes_are_selected_last(first, second):
    site = SchedulingSite(nodes=2)
    site.reserve(nodes="n1", flags=first)
    site.reserve("one", node_count=1, flags=second)
    site.reserve("both", node_count=2, flags="OVERLAP")
    assert [site.cluster.reservations[name].nodes for name in ("one", "both")] == [("n2",), ("n1", "n2")]


def update_reservation(site, **fields):
    return site.execute(SetReservation(0, "r", ReservationRequest(**fields), False, now_s=site.now_s))


@pytest.mark.parametrize(
    ("fields", "nodes", "has_part_nodes"),
    [
        ({"nodes": "n2"}, ("n2",), False),
        ({"nodes": "-n2"}, ("n1",), False),
        ({"node_count": 1}, ("n1",), False),
        ({"core_counts": (1, 1)}, ("n1", "n2"), False),
        ({"nodes": "ALL"}, ("n1", "n2"), True),
        ({"duration_s": 600}, ("n1", "n2"), True),
    ],
)
def test_changing_nodes_clears_part_nodes_flag(fields, nodes, has_part_nodes):
    site = SchedulingSite(nodes=2)
    site.reserve(nodes="ALL", flags="PART_NODES", plain={"partition": "debug"})
    assert update_reservation(site, **fields) == Done()
    site.wait()
    reservation = site.cluster.reservations["r"]
    assert (reservation.nodes, reservation.has_flag("PART_NODES")) == (nodes, has_part_nodes)


def test_part_nodes_flag_requires_nodes_all():
    site = SchedulingSite(nodes=2)
    assert site.reserve(nodes="n1", flags="PART_NODES", plain={"partition": "debug"}).code is Refusal.INVALID_NODE_NAME
    site.reserve(nodes="n1", plain={"partition": "debug"})
    assert update_reservation(site, flags=("PART_NODES",)).code is Refusal.INVALID_NODE_NAME
    assert update_reservation(site, flags=("PART_NODES",), nodes="ALL") == Done()
    assert update_reservation(site, flags=("PART_NODES",)) == Done()


@pytest.mark.parametrize("state", ["drain", "fail", "down"])
def test_unavailable_node_is_replaced(state):
    site = SchedulingSite(nodes=2)
    site.reserve(node_count=1)
    site.execute(UpdateNode(now_s=site.now_s, user_id=0, names="n1", state=state, reason="fan"))
    site.wait()
    assert site.cluster.reservations["r"].nodes == ("n2",)


@pytest.mark.parametrize(
    ("fields", "cores"),
    [
        ({"node_count": 3, "core_counts": (6,)}, [2, 2, 2]),
        ({"node_count": 3, "core_counts": (9,)}, [2, 1, 6]),
        ({"node_count": 2, "core_counts": (8,)}, [2, 6]),
        ({"nodes": "n2,wide", "core_counts": (7,)}, [1, 6]),
        ({"nodes": "n2,wide", "core_counts": (9,)}, None),
        ({"node_count": 2, "core_counts": (3,), "is_per_node": True}, None),
    ],
    ids=str,
)
def test_larger_nodes_supply_remaining_cores(fields, cores):
    site = SchedulingSite("NodeName=wide CPUs=6")
    site.reserve(**fields)
    reservation = site.cluster.reservations.get("r")
    assert (reservation and [mask.bit_count() for mask in reservation.cores.values()]) == cores


@pytest.mark.parametrize(
    "fields",
    [
        {"nodes": "n[1-2]", "core_counts": (1,)},
        {"nodes": "ALL", "core_counts": (2,)},
        {"nodes": "ALL", "core_counts": (1, 1)},
        {"nodes": "n[1-2]", "node_count": 1, "core_counts": (1,)},
        {"node_count": 2, "core_counts": (1,)},
    ],
    ids=str,
)
def test_fewer_cores_than_nodes_are_refused(fields):
    site = SchedulingSite("NodeName=wide CPUs=6")
    assert site.reserve(**fields).code is Refusal.INVALID_CORE_CNT


@pytest.mark.parametrize("fields", [{"nodes": "ALL"}, {"node_count": 3}, {"core_counts": (1,)}], ids=str)
def test_update_to_fewer_cores_than_nodes_is_refused(fields):
    site = SchedulingSite("NodeName=wide CPUs=6")
    site.reserve(nodes="n[1-2]", core_counts=(2,))
    reply = site.execute(SetReservation(0, "r", ReservationRequest(**fields), now_s=site.now_s))
    assert reply.code is Refusal.INVALID_CORE_CNT


@pytest.mark.old_machine_version
def test_reservation_of_version_7_with_too_few_cores_can_still_be_extended():
    site = SchedulingSite()
    newest, site.cluster = site.cluster.machine_version, site.cluster.with_(machine_version=7)
    site.reserve(nodes="n[1-2]", core_counts=(1,))
    assert site.cluster.reservations["r"].nodes == ("n1",)
    site.cluster = site.cluster.with_(machine_version=newest)
    assert site.execute(SetReservation(0, "r", ReservationRequest(longer_s=60), now_s=site.now_s)) == Done()


def make_n1_unusable(site, cause):
    """Remove n1 from its partition or set its state to `cause`, and return the reservation."""
    if cause == "partition":
        site.execute(UpdatePartition(0, "debug", changes={"nodes": "-n1"}, now_s=site.now_s))
    else:
        site.execute(UpdateNode(0, "n1", cause, reason="fan", now_s=site.now_s))
    site.wait()
    return site.cluster.reservations["r"]


@pytest.mark.parametrize("cause", ["drain", "down", "partition"])
@pytest.mark.parametrize("fields", [{"node_count": 1}, {"core_counts": (1,)}, {"core_counts": (2,), "node_count": 1}])
def test_jobs_run_on_replacement_for_unusable_node(cause, fields):
    site = SchedulingSite()
    site.reserve(**fields)
    before, after = site.cluster.reservations["r"], make_n1_unusable(site, cause)
    assert (after.nodes, [*after.cores.values()]) == (("n2",), [*before.cores.values()])
    assert site.job(site.run(reservation="r")).node_names == ("n2",)


@pytest.mark.parametrize("cause", ["drain", "partition"])
@pytest.mark.parametrize("cores", [(), (1,)])
@pytest.mark.parametrize(
    ("fields", "is_full"),
    [({"nodes": "n1"}, False), ({"node_count": 1, "flags": "STATIC"}, False), ({"node_count": 1}, True)],
)
def test_node_is_not_replaced_if_explicit_static_or_no_spare(cause, cores, fields, is_full):
    site = SchedulingSite()
    site.reserve(core_counts=cores, **fields)
    if is_full:
        site.reserve("other", nodes="n2")
    assert site.cluster.reservations["r"] == make_n1_unusable(site, cause)


def test_gpus_of_down_node_are_replaced():
    site = GpuSite()
    site.reserve(plain={"gres": "gres/gpu=3"}, core_counts=(3,))
    site.execute(UpdateNode(0, "g1", "down", reason="fan", now_s=site.now_s))
    site.wait()
    outside = site.run_gres("gpu:2", on="g2")
    assert site.states(outside, site.run_gres("gpu:3", on="g2", reservation="r")) == "PENDING RUNNING"


def nodes_after_update(site, **fields):
    assert (
        site.execute(
            SetReservation(now_s=site.now_s, user_id=0, name="r", request=ReservationRequest(**fields), is_new=False)
        )
        == Done()
    )
    return site.cluster.reservations["r"].nodes


@pytest.mark.parametrize("fields", [{"nodes": "n1"}, {"node_count": 1, "flags": "STATIC"}])
def test_resize_keeps_static_node_outside_partition(fields):
    site = SchedulingSite(nodes=4)
    site.reserve(plain={"partition": "debug"}, **fields)
    make_n1_unusable(site, "partition")
    assert nodes_after_update(site, node_count=1) == ("n1",)
    assert nodes_after_update(site, node_count=2) == ("n1", "n2")
    assert site.cluster.reservations["r"].partition == "debug"
    assert nodes_after_update(site, node_count=1) == ("n2",)


@pytest.mark.parametrize(("flags", "remaining"), [("", "n2"), ("MAINT", "n1")])
def test_shrinking_keeps_healthy_nodes_unless_maint(flags, remaining):
    site = SchedulingSite(nodes=4)
    site.reserve(nodes="n[1-2]", flags=flags)
    make_n1_unusable(site, "drain")
    assert nodes_after_update(site, node_count=1) == (remaining,)


def test_shrinking_keeps_nodes_with_running_jobs():
    site = SchedulingSite(nodes=4)
    site.reserve(node_count=3)
    site.run(reservation="r", required_nodes="n2")
    assert nodes_after_update(site, node_count=1) == ("n2",)


def test_changing_features_reselects_nodes():
    site = SchedulingSite("NodeName=x RealMemory=1000 Feature=big")
    site.reserve(node_count=1)
    assert nodes_after_update(site, plain={"features": "big"}) == ("x",)


def test_job_on_reserved_node_blocks_only_earlier_start():
    site = SchedulingSite()
    site.run(minutes=50, required_nodes="n1")
    site.reserve(nodes="n1", in_s=1800, flags="IGN_JOBS")
    assert nodes_after_update(site, without_flags=("IGN_JOBS",), duration_s=600) == ("n1",)
    earlier = SetReservation(
        now_s=site.now_s, user_id=0, name="r", request=ReservationRequest(start_s=site.now_s + 900), is_new=False
    )
    assert site.execute(earlier).code is Refusal.NODES_BUSY


def test_replacement_search_is_skipped_while_no_node_is_free(monkeypatch):
    site = SchedulingSite(nodes=2)
    site.reserve(node_count=1)
    job = site.run()
    site.execute(UpdateNode(now_s=site.now_s, user_id=0, names="n1", state="drain", reason="fan"))
    with monkeypatch.context() as patch:
        patch.setattr(maintenance, "select_resources", lambda *_: pytest.fail("select_resources was called"))
        site.wait(5)
    site.cancel(job)
    site.wait(1)
    assert site.cluster.reservations["r"].nodes == ("n2",)
