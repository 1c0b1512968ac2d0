"""A heterogeneous job waits for what any other does, and for no more."""

import pytest

from flurm.core import commands as c
from flurm.core.records.enums import NodeState
from flurm.core.records.tables import put_node
from flurm.sched.policies import Backfill, Fifo
from tests.core.world import BOB
from tests.scheduling.site import Site, spec_of


def run_parts(site, *parts):
    first, *others = (c.SubmitJob(spec_of(user=BOB, **each), now_s=site.now_s) for each in parts)
    job = site.do(first.with_(followers=tuple(others))).job_id
    site.wait()
    return job


def before_maintenance(policy):
    site = Site(policies=(policy(),))
    site.reserve(in_s=1200, nodes="ALL", flags="MAINT")
    return site, run_parts(site, {"minutes": 10}, {"minutes": 50})


def test_it_is_told_of_the_reservation_and_starts_at_its_end():
    site, job = before_maintenance(Backfill)
    assert site.reason(job) == "ReqNodeNotAvail, Reserved for maintenance"
    assert f"must start together with component {job}+1, which would overlap reservation r" in site.why(job)
    assert site.plan.verdicts[job].start_s == site.now_s + 4800
    site.wait(4801)
    assert site.states(job, job + 1) == "RUNNING RUNNING"


@pytest.mark.parametrize("policy", [Fifo, Backfill])
def test_it_keeps_nobody_from_the_time_until_then(policy):
    site, _ = before_maintenance(policy)
    assert site.states(site.run(minutes=5, user=BOB)) == "RUNNING"


def test_parts_that_share_no_node_with_other_users_are_promised_the_end_of_their_jobs():
    site = Site()
    site.run(2, minutes=5, min_nodes=2)
    job = run_parts(site, {"exclusive": 2}, {"exclusive": 2})
    assert site.plan.verdicts[job].start_s == site.now_s + 300
    assert site.states(site.run(minutes=6), site.run(minutes=4)) == "PENDING RUNNING"


@pytest.mark.parametrize(("most", "got"), [((4, 1), [3, 1]), ((1, 4), [1, 3]), ((4, 4), [1, 1]), ((2, 2), [2, 2])])
def test_a_part_with_a_range_of_nodes_leaves_room_for_the_others(most, got):
    site = Site(nodes=4)
    job = run_parts(site, *({"num_tasks": None, "max_nodes": each, "exclusive": 0} for each in most))
    assert [len(site.job(each).node_names) for each in (job, job + 1)] == got


def test_nodes_out_of_service_that_a_part_needs_are_named():
    site = Site("NodeName=n3 CPUs=2 RealMemory=1000")
    site.cluster = put_node(site.cluster, site.cluster.nodes["n3"].with_(state=NodeState.DOWN))
    job = run_parts(site, {}, {"required_nodes": "n3"})
    assert f"must start together with component {job}+1, which needs nodes that are out of service: n3" in site.why(job)
    assert site.states(site.run()) == "RUNNING"
