"""Jobs that count for no memory (DefMemPerCPU=0), and those that ask for none in so many words."""

import pytest

from flurm.core.commands import UpdateJob
from flurm.core.effects import Rejected
from flurm.core.jobs.targets import Target
from flurm.core.policy.terms import DENY_LIMIT
from flurm.core.records.registry import MEMORY
from flurm.sched.why_no_room import no_room
from tests.core.world import ALICE
from tests.scheduling.site import Site


@pytest.mark.parametrize("mib", [0, 1000])
@pytest.mark.parametrize("asked", [{}, {"required_nodes": "n1"}, {"cpus": 2}])
def test_none_starts_on_a_node_whose_memory_is_all_given_away(mib, asked):
    site = Site("DefMemPerCPU=0", nodes=1, cpus=4)
    first, second = site.run(memory_per_node_mib=mib), site.run(**asked)
    assert site.states(first, second) == "RUNNING PENDING"
    said = no_room(site.cluster, site.job(second), site.cluster.partitions["debug"], site.now_s)
    assert "on nodes with free memory" in said
    site.cancel(first)
    assert site.states(second) == "RUNNING"


def test_it_takes_another_node_then():
    site = Site("DefMemPerCPU=0")
    site.run(memory_per_node_mib=0)
    assert site.job(site.run()).node_names == ("n2",)


def test_one_mebibyte_that_is_left_will_do_and_all_memory_may_come_later():
    site = Site("DefMemPerCPU=0")
    assert site.states(site.run(memory_per_node_mib=999, required_nodes="n1"), site.run(required_nodes="n1")) == (
        "RUNNING RUNNING"
    )
    assert site.states(site.run(), site.run(memory_per_node_mib=0)) == "RUNNING RUNNING"


@pytest.mark.parametrize("counted", ["CR_Core", "CR_Core_Memory"])
def test_a_node_that_has_no_memory_to_give_still_runs_them(counted):
    site = Site("DefMemPerCPU=0", f"SelectTypeParameters={counted}", nodes=1)
    node = site.cluster.nodes["n1"].with_(system_memory_mib=1000)
    site.cluster = site.cluster.with_(nodes=site.cluster.nodes.set("n1", node), shape_version=99)
    assert site.states(site.run()) == "RUNNING"


def test_no_memory_for_each_cpu_is_all_of_a_nodes_in_an_update_too():
    site = Site("AccountingStorageEnforce=limits,qos", "PartitionName=shut Nodes=ALL State=DOWN")
    site.qos("small", DENY_LIMIT, max_tres_pj={MEMORY: 500})
    free, bound = site.run(partition="shut"), site.run(partition="shut", qos="small")
    none = {"memory_per_cpu_mib": 0, "memory_per_node_mib": None}
    replies = [site.do(UpdateJob(ALICE, Target(job), none, now_s=site.now_s)) for job in (free, bound)]
    assert [isinstance(each, Rejected) for each in replies] == [False, True]
    assert (site.job(free).spec.memory_per_cpu_mib, site.job(free).spec.memory_per_node_mib) == (None, 0)
