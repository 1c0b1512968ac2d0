"""No nodes are emptied for a job that a limit would keep from them."""

import pytest

from flurm.core import commands as c
from flurm.core.records.registry import CPU, MEMORY, NODE
from flurm.sched.policies import Fifo
from tests.scheduling.site import BOB, Site, spec_of

LIMITS = "AccountingStorageEnforce=limits"
WHOLE = {"exclusive": 0, "min_nodes": 2}


def busy(*lines, **limits):
    """Two nodes of four CPUs, with a job of bob's on the first."""
    site = Site(LIMITS, *lines, cpus=4)
    site.limit("physics", **limits)
    site.run(1, 30, user=BOB, required_nodes="n1")
    return site


@pytest.mark.parametrize("policies", [(), (Fifo(),)])
@pytest.mark.parametrize(
    ("limits", "cpus", "asked", "reason"),
    [
        ({"grp_tres": {CPU: 7}}, 2, WHOLE, "AssocGrpCpuLimit"),
        ({"max_tres_pj": {CPU: 7}}, 2, WHOLE, "AssocMaxCpuPerJobLimit"),
        ({"max_tres_mins_pj": {CPU: 70}}, 2, WHOLE, "AssocMaxCpuMinutesPerJobLimit"),
        ({"max_tres_pn": {CPU: 3}}, 8, {}, "AssocMaxCpuPerNode"),
        ({"grp_tres": {MEMORY: 1500}}, 2, {"min_nodes": 2, "memory_per_node_mib": 0}, "AssocGrpMemLimit"),
        ({"grp_tres": {NODE: 1}}, 8, {}, "AssocGrpNodeLimit"),
    ],
)
def test_a_job_that_would_get_more_than_it_may_have_holds_nobody_up(limits, cpus, asked, reason, policies):
    site = Site(LIMITS, cpus=4, policies=policies)
    site.limit("physics", **limits)
    site.run(1, 30, user=BOB)
    job = site.run(cpus, **asked)
    assert (site.reason(job), site.plan.verdicts[job].start_s) == (reason, 0)
    assert site.states(site.run(4, 60, user=BOB)) == "RUNNING"


def test_nor_does_one_that_asks_for_less_than_it_must():
    site = busy()
    site.qos("large", min_tres_pj={CPU: 9})
    assert site.reason(site.run(8, qos="large")) == "QOSMinCpuNotSatisfied"
    assert site.states(site.run(4, 60, user=BOB)) == "RUNNING"


def test_nor_do_parts_that_are_too_much_together():
    site = busy(grp_tres={CPU: 7})
    site.do(c.SubmitJob(spec_of(4), followers=(c.SubmitJob(spec_of(4), now_s=site.now_s),), now_s=site.now_s))
    assert site.states(site.run(4, 60, user=BOB)) == "RUNNING"
    assert site.reason(2) == "AssocGrpCpuLimit"


@pytest.mark.parametrize(("words", "state"), [("bf_continue", "RUNNING"), ("assoc_limit_stop", "PENDING")])
def test_a_site_can_have_whole_nodes_kept_until_the_group_has_room(words, state):
    site = busy(f"SchedulerParameters={words}", grp_tres={CPU: 8})
    site.run(1, 30, required_nodes="n1")
    site.run(2, **WHOLE)
    assert site.states(site.run(4, 60, user=BOB)) == state


def test_a_job_is_promised_a_place_where_smaller_nodes_are_within_its_limit():
    site = busy("NodeName=small CPUs=2 RealMemory=1000 Weight=9", max_tres_pj={CPU: 2})
    site.run(2, 10, user=BOB, required_nodes="small")
    site.run(4, 30, user=BOB, required_nodes="n2")
    job = site.run(exclusive=0)
    assert (site.reason(job), site.plan.verdicts[job].start_s) == ("Resources", site.now_s + 600)


def test_so_is_one_that_can_be_spread_within_it():
    site = busy(max_tres_pn={CPU: 3})
    site.run(3, 30, user=BOB, required_nodes="n1")
    assert site.reason(site.run(6)) == "Resources"
