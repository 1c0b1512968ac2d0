"""A job in a reservation has the nodes of that one alone."""

import pytest

from flurm.core.commands import Reserve, UpdateNode, UpdatePartition
from flurm.core.effects import Done
from flurm.core.records.enums import Refusal
from flurm.core.records.reservations import Wish
from flurm.core.reservations import upkeep
from protocol.message_types import MessageType
from tests.bridge.sent import description
from tests.resources.gpu_site import GpuSite
from tests.scheduling.site import Site


@pytest.mark.parametrize("asked", [{"required_nodes": "n2"}, {"excluded_nodes": "n1"}, {"num_tasks": 3}])
def test_what_its_nodes_can_never_give_is_refused_unless_jobs_may_leave_it(asked):
    site, lenient = Site(), Site()
    site.reserve(nodes="n1")
    lenient.reserve(nodes="n1", flags="FLEX")
    assert site.submit(reservation="r", **asked) is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    assert lenient.job(lenient.submit(reservation="r", **asked)).is_pending
    assert site.job(site.submit(reservation="r", required_nodes="n1")).is_pending


def test_a_job_that_names_no_partition_goes_to_that_of_its_only_reservation():
    site = Site("NodeName=g1 RealMemory=1000", "PartitionName=course Nodes=g1")
    assert site.submit(reservation="r", partitions=()) is Refusal.RESERVATION_INVALID
    site.reserve(nodes="g1", plain={"partition": "course"})
    site.reserve("s", nodes="n1")
    job = site.job(site.run(reservation="r", partitions=()))
    assert (job.partition, job.node_names) == ("course", ("g1",))
    assert [site.job(site.submit(reservation=each, partitions=())).partition for each in ("s", "r,s")] == ["debug"] * 2


def test_the_default_partition_need_not_be_open_to_such_a_job():
    site = Site("PartitionName=course Nodes=n1", "PartitionName=staff Nodes=n2 Default=YES State=DRAIN")
    site.reserve(nodes="n1", plain={"partition": "course"})
    reply = site.ask(MessageType.REQUEST_SUBMIT_BATCH_JOB, description(reservation="r"))
    assert site.job(reply.job_id).partition == "course"


@pytest.mark.parametrize(("first", "second"), [("MAINT", ""), ("OVERLAP", ""), ("", "OVERLAP")])
def test_nodes_of_another_reservation_are_the_last_to_be_chosen(first, second):
    site = Site(nodes=2)
    site.reserve(nodes="n1", flags=first)
    site.reserve("one", node_count=1, flags=second)
    site.reserve("both", node_count=2, flags="OVERLAP")
    assert [site.cluster.reservations[name].nodes for name in ("one", "both")] == [("n2",), ("n1", "n2")]


def change(site, **wish):
    return site.do(Reserve(0, "r", Wish(**wish), False, now_s=site.now_s))


@pytest.mark.parametrize(
    ("wish", "nodes", "follows"),
    [
        ({"nodes": "n2"}, ("n2",), False),
        ({"nodes": "-n2"}, ("n1",), False),
        ({"node_count": 1}, ("n1",), False),
        ({"core_counts": (1, 1)}, ("n1", "n2"), False),
        ({"nodes": "ALL"}, ("n1", "n2"), True),
        ({"duration_s": 600}, ("n1", "n2"), True),
    ],
)
def test_one_that_is_given_other_nodes_no_longer_follows_its_partition(wish, nodes, follows):
    site = Site(nodes=2)
    site.reserve(nodes="ALL", flags="PART_NODES", plain={"partition": "debug"})
    assert change(site, **wish) == Done()
    site.wait()
    reservation = site.cluster.reservations["r"]
    assert (reservation.nodes, reservation.has("PART_NODES")) == (nodes, follows)


def test_one_is_made_to_follow_its_partition_only_by_asking_for_all_its_nodes():
    site = Site(nodes=2)
    assert site.reserve(nodes="n1", flags="PART_NODES", plain={"partition": "debug"}).code is Refusal.INVALID_NODE_NAME
    site.reserve(nodes="n1", plain={"partition": "debug"})
    assert change(site, flags=("PART_NODES",)).code is Refusal.INVALID_NODE_NAME
    assert change(site, flags=("PART_NODES",), nodes="ALL") == Done()
    assert change(site, flags=("PART_NODES",)) == Done()


@pytest.mark.parametrize("state", ["drain", "fail", "down"])
def test_a_node_that_takes_no_more_jobs_is_replaced(state):
    site = Site(nodes=2)
    site.reserve(node_count=1)
    site.do(UpdateNode(now_s=site.now_s, user_id=0, names="n1", state=state, reason="fan"))
    site.wait()
    assert site.cluster.reservations["r"].nodes == ("n2",)


@pytest.mark.parametrize(
    ("wish", "cores"),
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
def test_larger_nodes_give_the_cores_that_smaller_ones_lack(wish, cores):
    site = Site("NodeName=wide CPUs=6")
    site.reserve(**wish)
    made = site.cluster.reservations.get("r")
    assert (made and [each.bit_count() for each in made.cores.values()]) == cores


def loses_n1(site, how):
    if how == "partition":
        site.do(UpdatePartition(0, "debug", changes={"nodes": "-n1"}, now_s=site.now_s))
    else:
        site.do(UpdateNode(0, "n1", how, reason="fan", now_s=site.now_s))
    site.wait()
    return site.cluster.reservations["r"]


@pytest.mark.parametrize("how", ["drain", "down", "partition"])
@pytest.mark.parametrize("wish", [{"node_count": 1}, {"core_counts": (1,)}, {"core_counts": (2,), "node_count": 1}])
def test_its_jobs_get_another_node_for_one_that_is_of_no_use_to_them(how, wish):
    site = Site()
    site.reserve(**wish)
    before, after = site.cluster.reservations["r"], loses_n1(site, how)
    assert (after.nodes, [*after.cores.values()]) == (("n2",), [*before.cores.values()])
    assert site.job(site.run(reservation="r")).node_names == ("n2",)


@pytest.mark.parametrize("how", ["drain", "partition"])
@pytest.mark.parametrize("cores", [(), (1,)])
@pytest.mark.parametrize(
    ("wish", "is_full"),
    [({"nodes": "n1"}, False), ({"node_count": 1, "flags": "STATIC"}, False), ({"node_count": 1}, True)],
)
def test_it_keeps_a_node_that_is_meant_or_for_which_there_is_no_other(how, cores, wish, is_full):
    site = Site()
    site.reserve(core_counts=cores, **wish)
    if is_full:
        site.reserve("other", nodes="n2")
    assert site.cluster.reservations["r"] == loses_n1(site, how)


def test_it_gets_cards_of_another_node_for_those_of_one_that_is_down():
    site = GpuSite()
    site.reserve(plain={"gres": "gres/gpu=3"}, core_counts=(3,))
    site.do(UpdateNode(0, "g1", "down", reason="fan", now_s=site.now_s))
    site.wait()
    outside = site.gres("gpu:2", on="g2")
    assert site.states(outside, site.gres("gpu:3", on="g2", reservation="r")) == "PENDING RUNNING"


def changed(site, **wish):
    assert site.do(Reserve(now_s=site.now_s, user_id=0, name="r", wish=Wish(**wish), is_new=False)) == Done()
    return site.cluster.reservations["r"].nodes


@pytest.mark.parametrize("wish", [{"nodes": "n1"}, {"node_count": 1, "flags": "STATIC"}])
def test_a_new_count_leaves_it_a_node_that_is_meant_and_outside_its_partition(wish):
    site = Site(nodes=4)
    site.reserve(plain={"partition": "debug"}, **wish)
    loses_n1(site, "partition")
    assert changed(site, node_count=1) == ("n1",)
    assert changed(site, node_count=2) == ("n1", "n2")
    assert site.cluster.reservations["r"].partition == "debug"
    assert changed(site, node_count=1) == ("n2",)


@pytest.mark.parametrize(("flags", "kept"), [("", "n2"), ("MAINT", "n1")])
def test_with_fewer_nodes_it_keeps_those_that_work_unless_it_is_for_maintenance(flags, kept):
    site = Site(nodes=4)
    site.reserve(nodes="n[1-2]", flags=flags)
    loses_n1(site, "drain")
    assert changed(site, node_count=1) == (kept,)


def test_with_fewer_nodes_it_keeps_those_on_which_its_jobs_run():
    site = Site(nodes=4)
    site.reserve(node_count=3)
    site.run(reservation="r", required_nodes="n2")
    assert changed(site, node_count=1) == ("n2",)


def test_other_features_give_it_other_nodes():
    site = Site("NodeName=x RealMemory=1000 Feature=big")
    site.reserve(node_count=1)
    assert changed(site, plain={"features": "big"}) == ("x",)


def test_a_job_on_a_node_that_it_has_is_in_the_way_of_no_change_but_an_earlier_start():
    site = Site()
    site.run(minutes=50, required_nodes="n1")
    site.reserve(nodes="n1", in_s=1800, flags="IGN_JOBS")
    assert changed(site, without_flags=("IGN_JOBS",), duration_s=600) == ("n1",)
    earlier = Reserve(now_s=site.now_s, user_id=0, name="r", wish=Wish(start_s=site.now_s + 900), is_new=False)
    assert site.do(earlier).code is Refusal.NODES_BUSY


def test_nodes_are_not_chosen_again_and_again_while_none_is_free(monkeypatch):
    site = Site(nodes=2)
    site.reserve(node_count=1)
    job = site.run()
    site.do(UpdateNode(now_s=site.now_s, user_id=0, names="n1", state="drain", reason="fan"))
    with monkeypatch.context() as patch:
        patch.setattr(upkeep, "chosen", lambda *_: pytest.fail("it has searched"))
        site.wait(5)
    site.cancel(job)
    site.wait(1)
    assert site.cluster.reservations["r"].nodes == ("n2",)
