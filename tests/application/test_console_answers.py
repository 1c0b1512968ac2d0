"""What the console tells of jobs and nodes, on a cluster of virtual time."""

from types import SimpleNamespace

import pytest

from actors.published import Published
from flurm.console import names
from flurm.console.refused import Refused
from flurm.core.commands import RegisterNode
from flurm.core.jobs.targets import parse_array
from flurm.core.records.gres import Device
from flurm.core.records.nodes import NodeFacts
from tests.scheduling.site import Site


def console(part, site):
    published = Published()
    published.cluster = site.cluster
    env = SimpleNamespace(published=published, config=site.config)
    return part(SimpleNamespace(env=env, now_s=lambda: site.now_s))


def free(site):
    found = console(names.NodeManagerCalls, site).available_resources()
    return [found[name] for name in ("usable_nodes", "free_cpus", "free_memory_mib", "free_gpus")]


def test_a_task_is_not_taken_for_the_job_with_its_digits():
    site = Site()
    site.run(array=parse_array("1-6%1"))
    scheduler, jobs = console(names.Scheduler, site), console(names.JobManagerCalls, site)
    assert "1_[2-6%1] waits because its array runs 1 task" in scheduler.debug_job("1_5")
    assert scheduler.debug_job("1_1") == "Job 1_1 does not wait: it is RUNNING."
    assert scheduler.debug_job("1_9") == "There is no job 1_9."
    assert jobs.job("1_1").array.task_id == 1
    with pytest.raises(Refused, match="expected a job such as"):
        scheduler.debug_job("train")


def test_what_a_node_keeps_for_itself_is_not_available_and_gpus_are():
    site = Site("GresTypes=gpu", "NodeName=g1 CPUs=4 RealMemory=900 MemSpecLimit=400 CoreSpecCount=1 Gres=gpu:2")
    cards = (Device("gpu", 0), Device("gpu", 1))
    site.do(RegisterNode("g1", NodeFacts(cpus=4, sockets=4, real_memory_mib=900), (), found=cards, now_s=site.now_s))
    assert free(site) == [3, 7, 2500, 2]
    site.run(tres_per_node="gres:gpu:1")
    assert free(site) == [3, 6, 2400, 1]


def test_what_is_reserved_is_not_available_from_when_it_begins():
    site = Site(nodes=3)
    site.reserve("work", in_s=600, flags="MAINT", nodes="n1")
    site.reserve("course", in_s=600, nodes="n2", core_counts=(1,))
    assert free(site) == [3, 6, 3000, 0]
    site.wait(610)
    assert free(site) == [2, 3, 2000, 0]
    listed = console(names.NodeManagerCalls, site).list_nodes()
    assert [row["state"] for row in listed] == ["IDLE+MAINT", "IDLE+RESERVED", "IDLE"]


def test_a_controller_that_is_no_member_says_so_rather_than_wait_for_a_leader():
    with pytest.raises(Refused, match="is no member of the cluster"):
        console(names.ClusterCalls, Site()).resume()
