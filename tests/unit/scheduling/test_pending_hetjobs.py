"""A heterogeneous job pends for the same reasons as any other job, and for no others."""

import pytest

from flurm.core import commands as c
from flurm.core.records.enums import NodeState
from flurm.core.records.tables import put_node
from flurm.sched.policies import Backfill, Fifo
from tests.support.core.world import BOB
from tests.support.scheduling.site import SchedulingSite, make_spec


def run_hetjob(site, *components):
    """Submit Bob's heterogeneous job, run the scheduler and return the leader's ID."""
    first, *others = (c.SubmitJob(make_spec(user=BOB, **options), now_s=site.now_s) for options in components)
    job = site.execute(first.with_(other_components=tuple(others))).job_id
    site.wait()
    return job


def hetjob_before_maintenance(policy):
    """Return (site, ID of a hetjob whose second component would overlap a maintenance reservation)."""
    site = SchedulingSite(policies=(policy(),))
    site.reserve(in_s=1200, nodes="ALL", flags="MAINT")
    return site, run_hetjob(site, {"minutes": 10}, {"minutes": 50})


def test_hetjob_reports_maintenance_and_starts_after_it():
    site, job = hetjob_before_maintenance(Backfill)
    assert site.reason(job) == "ReqNodeNotAvail, Reserved for maintenance"
    assert f"must start together with component {job}+1, which would overlap reservation r" in site.explain(job)
    assert site.plan.verdicts[job].start_s == site.now_s + 4800
    site.wait(4801)
    assert site.states(job, job + 1) == "RUNNING RUNNING"


@pytest.mark.parametrize("policy", [Fifo, Backfill])
def test_hetjob_waiting_for_maintenance_does_not_block_short_jobs(policy):
    site, _ = hetjob_before_maintenance(policy)
    assert site.states(site.run(minutes=5, user=BOB)) == "RUNNING"


def test_exclusive_user_hetjob_gets_backfill_reservation():
    site = SchedulingSite()
    site.run(2, minutes=5, min_nodes=2)
    job = run_hetjob(site, {"exclusive": 2}, {"exclusive": 2})
    assert site.plan.verdicts[job].start_s == site.now_s + 300
    assert site.states(site.run(minutes=6), site.run(minutes=4)) == "PENDING RUNNING"


@pytest.mark.parametrize(
    ("max_nodes", "expected"), [((4, 1), [3, 1]), ((1, 4), [1, 3]), ((4, 4), [1, 1]), ((2, 2), [2, 2])]
)
def test_component_with_node_range_leaves_nodes_for_others(max_nodes, expected):
    site = SchedulingSite(nodes=4)
    job = run_hetjob(site, *({"num_tasks": None, "max_nodes": value, "exclusive": 0} for value in max_nodes))
    assert [len(site.job(value).node_names) for value in (job, job + 1)] == expected


def test_explanation_names_unavailable_nodes_of_component():
    site = SchedulingSite("NodeName=n3 CPUs=2 RealMemory=1000")
    site.cluster = put_node(site.cluster, site.cluster.nodes["n3"].with_(state=NodeState.DOWN))
    job = run_hetjob(site, {}, {"required_nodes": "n3"})
    assert f"must start together with component {job}+1, which needs nodes that are out of service: n3" in site.explain(
        job
    )
    assert site.states(site.run()) == "RUNNING"
