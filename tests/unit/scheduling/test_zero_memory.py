"""Tests for jobs that are allocated no memory (DefMemPerCPU=0) or that explicitly request zero."""

import pytest

from flurm.core.commands import UpdateJob
from flurm.core.effects import Rejected
from flurm.core.jobs.targets import Target
from flurm.core.policy.effective_limits import DENY_LIMIT
from flurm.core.records.registry import MEMORY
from flurm.sched.diagnostics.why_resources import describe_resource_shortage
from tests.support.core.world import ALICE
from tests.support.scheduling.site import SchedulingSite


@pytest.mark.parametrize("mib", [0, 1000])
@pytest.mark.parametrize("options", [{}, {"required_nodes": "n1"}, {"cpus": 2}])
def test_zero_memory_job_does_not_start_on_node_without_free_memory(mib, options):
    site = SchedulingSite("DefMemPerCPU=0", nodes=1, cpus=4)
    first, second = site.run(memory_per_node_mib=mib), site.run(**options)
    assert site.states(first, second) == "RUNNING PENDING"
    explanation = describe_resource_shortage(
        site.cluster, site.job(second), site.cluster.partitions["debug"], site.now_s
    )
    assert "on nodes with free memory" in explanation
    site.cancel(first)
    assert site.states(second) == "RUNNING"


def test_zero_memory_job_selects_node_with_free_memory():
    site = SchedulingSite("DefMemPerCPU=0")
    site.run(memory_per_node_mib=0)
    assert site.job(site.run()).node_names == ("n2",)


def test_zero_memory_job_needs_one_free_mib_and_reserves_none():
    site = SchedulingSite("DefMemPerCPU=0")
    assert site.states(site.run(memory_per_node_mib=999, required_nodes="n1"), site.run(required_nodes="n1")) == (
        "RUNNING RUNNING"
    )
    assert site.states(site.run(), site.run(memory_per_node_mib=0)) == "RUNNING RUNNING"


@pytest.mark.parametrize("select_params", ["CR_Core", "CR_Core_Memory"])
def test_zero_memory_job_runs_on_node_without_allocatable_memory(select_params):
    site = SchedulingSite("DefMemPerCPU=0", f"SelectTypeParameters={select_params}", nodes=1)
    node = site.cluster.nodes["n1"].with_(system_memory_mib=1000)
    site.cluster = site.cluster.with_(nodes=site.cluster.nodes.set("n1", node), shape_version=99)
    assert site.states(site.run()) == "RUNNING"


def test_update_to_zero_mem_per_cpu_requests_all_node_memory():
    site = SchedulingSite("AccountingStorageEnforce=limits,qos", "PartitionName=shut Nodes=ALL State=DOWN")
    site.add_qos("small", DENY_LIMIT, max_tres_pj={MEMORY: 500})
    unlimited, limited = site.run(partition="shut"), site.run(partition="shut", qos="small")
    changes = {"memory_per_cpu_mib": 0, "memory_per_node_mib": None}
    replies = [site.execute(UpdateJob(ALICE, Target(job), changes, now_s=site.now_s)) for job in (unlimited, limited)]
    assert [isinstance(reply, Rejected) for reply in replies] == [False, True]
    assert (site.job(unlimited).spec.memory_per_cpu_mib, site.job(unlimited).spec.memory_per_node_mib) == (None, 0)
