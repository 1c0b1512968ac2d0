"""Backfill does not reserve nodes for a job that a limit would prevent from using them."""

import pytest

from flurm.core import commands as c
from flurm.core.records.registry import CPU, MEMORY, NODE
from flurm.sched.policies import Fifo
from tests.support.scheduling.site import BOB, SchedulingSite, make_spec

ENFORCE_LIMITS = "AccountingStorageEnforce=limits"
TWO_EXCLUSIVE_NODES = {"exclusive": 0, "min_nodes": 2}


def busy_site(*lines, **limits):
    """Build a cluster of two four-CPU nodes, with one of Bob's jobs running on the first."""
    site = SchedulingSite(ENFORCE_LIMITS, *lines, cpus=4)
    site.set_limits("physics", **limits)
    site.run(1, 30, user=BOB, required_nodes="n1")
    return site


@pytest.mark.parametrize("policies", [(), (Fifo(),)])
@pytest.mark.parametrize(
    ("limits", "cpus", "options", "reason"),
    [
        ({"grp_tres": {CPU: 7}}, 2, TWO_EXCLUSIVE_NODES, "AssocGrpCpuLimit"),
        ({"max_tres_pj": {CPU: 7}}, 2, TWO_EXCLUSIVE_NODES, "AssocMaxCpuPerJobLimit"),
        ({"max_tres_mins_pj": {CPU: 70}}, 2, TWO_EXCLUSIVE_NODES, "AssocMaxCpuMinutesPerJobLimit"),
        ({"max_tres_pn": {CPU: 3}}, 8, {}, "AssocMaxCpuPerNode"),
        ({"grp_tres": {MEMORY: 1500}}, 2, {"min_nodes": 2, "memory_per_node_mib": 0}, "AssocGrpMemLimit"),
        ({"grp_tres": {NODE: 1}}, 8, {}, "AssocGrpNodeLimit"),
    ],
)
def test_job_whose_allocation_would_exceed_limit_does_not_block(limits, cpus, options, reason, policies):
    site = SchedulingSite(ENFORCE_LIMITS, cpus=4, policies=policies)
    site.set_limits("physics", **limits)
    site.run(1, 30, user=BOB)
    job = site.run(cpus, **options)
    assert (site.reason(job), site.plan.verdicts[job].start_s) == (reason, 0)
    assert site.states(site.run(4, 60, user=BOB)) == "RUNNING"


def test_job_below_qos_minimum_does_not_block():
    site = busy_site()
    site.add_qos("large", min_tres_pj={CPU: 9})
    assert site.reason(site.run(8, qos="large")) == "QOSMinCpuNotSatisfied"
    assert site.states(site.run(4, 60, user=BOB)) == "RUNNING"


def test_hetjob_whose_total_exceeds_limit_does_not_block():
    site = busy_site(grp_tres={CPU: 7})
    site.execute(
        c.SubmitJob(make_spec(4), other_components=(c.SubmitJob(make_spec(4), now_s=site.now_s),), now_s=site.now_s)
    )
    assert site.states(site.run(4, 60, user=BOB)) == "RUNNING"
    assert site.reason(2) == "AssocGrpCpuLimit"


@pytest.mark.parametrize(("params", "state"), [("bf_continue", "RUNNING"), ("assoc_limit_stop", "PENDING")])
def test_assoc_limit_stop_reserves_nodes_for_limited_job(params, state):
    site = busy_site(f"SchedulerParameters={params}", grp_tres={CPU: 8})
    site.run(1, 30, required_nodes="n1")
    site.run(2, **TWO_EXCLUSIVE_NODES)
    assert site.states(site.run(4, 60, user=BOB)) == state


def test_job_gets_reservation_on_smaller_node_within_limit():
    site = busy_site("NodeName=small CPUs=2 RealMemory=1000 Weight=9", max_tres_pj={CPU: 2})
    site.run(2, 10, user=BOB, required_nodes="small")
    site.run(4, 30, user=BOB, required_nodes="n2")
    job = site.run(exclusive=0)
    assert (site.reason(job), site.plan.verdicts[job].start_s) == ("Resources", site.now_s + 600)


def test_job_that_can_be_spread_within_limit_pends_for_resources():
    site = busy_site(max_tres_pn={CPU: 3})
    site.run(3, 30, user=BOB, required_nodes="n1")
    assert site.reason(site.run(6)) == "Resources"
