"""Tests for the effect of NodeName, DownNodes, NodeSet and PartitionName lines on job placement."""

import pytest

from flurm.core import commands as c
from flurm.core.records.enums import NodeFlag, NodeState, Reason, Refusal
from tests.support.core.configured_site import ConfiguredSite
from tests.support.core.world import ROOT

BIG_NODE = "NodeName=big CPUs=16 Sockets=4 CoresPerSocket=2 ThreadsPerCore=2 RealMemory=4000 TmpDisk=500 Feature=fat"
DEFAULT_MEMORY = "DefMemPerCPU=100"


@pytest.mark.keys(
    "NodeName.CPUs", "NodeName.Sockets", "NodeName.CoresPerSocket", "NodeName.ThreadsPerCore", "NodeName.RealMemory",
    "NodeName.TmpDisk", "NodeName.Feature",
)  # fmt: skip
@pytest.mark.parametrize(
    "options",
    [
        {"num_tasks": 3, "min_cpus": 3, "max_nodes": 1}, {"sockets_per_node": 4}, {"cores_per_socket": 2},
        {"threads_per_core": 2}, {"memory_per_node_mib": 2000}, {"tmp_disk_mib": 400}, {"features": "fat"},
    ],
)  # fmt: skip
def test_job_runs_on_node_with_requested_hardware(options):
    site = ConfiguredSite(DEFAULT_MEMORY, BIG_NODE)
    job = site.start(**options)
    assert site.nodes_of(job) == ["big"]
    assert ConfiguredSite(DEFAULT_MEMORY).submit_rejected(strict=True, **options) in (
        Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE,
        Refusal.INVALID_FEATURE,
    )


@pytest.mark.keys("NodeName.Boards", "NodeName.SocketsPerBoard")
def test_sockets_are_counted_over_boards():
    site = ConfiguredSite(
        DEFAULT_MEMORY, "NodeName=big CPUs=8 Boards=2 SocketsPerBoard=2 CoresPerSocket=2 RealMemory=4000"
    )
    assert site.start(sockets_per_node=4)


@pytest.mark.keys("NodeName.Weight")
@pytest.mark.parametrize(("weight", "first"), [(0, "big"), (9, "n1")])
def test_lower_weight_nodes_are_selected_first(weight, first):
    site = ConfiguredSite(
        DEFAULT_MEMORY, f"NodeName=big CPUs=8 RealMemory=4000 Weight={weight}", "NodeName=DEFAULT Weight=5"
    )
    site.do(c.UpdateNode(now_s=site.now_s, user_id=ROOT, names="n[1-2]", changes={"weight": 5}))
    assert site.nodes_of(site.start()) == [first]


@pytest.mark.keys("NodeName.State", "NodeName.Reason", "DownNodes.State", "DownNodes.Reason")
@pytest.mark.parametrize(
    "lines",
    [
        ("NodeName=big CPUs=8 RealMemory=4000 State=DOWN Reason=fan",),
        ("NodeName=big CPUs=8 RealMemory=4000", "DownNodes=big State=DOWN Reason=fan"),
    ],
)
def test_node_configured_down_stays_down_after_registration(lines):
    node = ConfiguredSite(DEFAULT_MEMORY, *lines).node("big")
    assert (node.state, node.reason) == (NodeState.DOWN, "fan")


def test_a_node_that_is_configured_drained_gets_no_jobs():
    site = ConfiguredSite(DEFAULT_MEMORY, "NodeName=big CPUs=8 RealMemory=4000 State=DRAIN")
    assert site.node("big").flags & NodeFlag.DRAIN
    site.submit(memory_per_node_mib=2000)
    assert site.schedule() == []


@pytest.mark.keys("NodeName.NodeAddr", "NodeName.NodeHostname", "NodeName.Port", "SlurmdPort")
def test_node_address_and_port_come_from_config():
    site = ConfiguredSite(
        "SlurmdPort=7001", "NodeName=a NodeHostname=h NodeAddr=10.0.0.9 Port=7002", "NodeName=b NodeHostname=h"
    )
    assert (site.node("a").address, site.node("a").port) == ("10.0.0.9", 7002)
    assert (site.node("b").address, site.node("b").port) == ("h", 7001)


@pytest.mark.keys("NodeSet.Feature", "NodeSet.Nodes", "PartitionName.Nodes", "PartitionName.Default")
@pytest.mark.parametrize("nodes", ["Feature=fat", "Nodes=big"])
def test_partition_uses_node_set_and_last_default_wins(nodes):
    site = ConfiguredSite(
        DEFAULT_MEMORY, BIG_NODE, f"NodeSet=these {nodes}", "PartitionName=mine Nodes=these Default=YES"
    )
    job = site.start()
    assert site.job(job).partition == "mine"
    assert site.nodes_of(job) == ["big"]


@pytest.mark.keys("PartitionName.MaxTime", "PartitionName.DefaultTime")
def test_job_without_time_limit_inherits_partition_limit():
    site = ConfiguredSite(
        DEFAULT_MEMORY, "PartitionName=a Nodes=ALL MaxTime=7", "PartitionName=b Nodes=ALL MaxTime=7 DefaultTime=3"
    )
    assert [site.job(site.start(partition=name)).time_limit_min for name in "ab"] == [7, 3]


@pytest.mark.keys("PartitionName.Priority", "PartitionName.PriorityTier")
@pytest.mark.parametrize("key", ["Priority", "PriorityTier"])
def test_higher_priority_tier_is_scheduled_first(key):
    site = ConfiguredSite(DEFAULT_MEMORY, f"PartitionName=first Nodes=ALL {key}=9")
    site.submit(exclusive=0, min_nodes=2)
    urgent = site.submit(exclusive=0, min_nodes=2, partition="first")
    assert site.schedule() == [urgent]


@pytest.mark.keys("NodeName.Procs", "NodeName.Features")
def test_procs_and_features_aliases():
    site = ConfiguredSite(DEFAULT_MEMORY, "NodeName=old Procs=16 RealMemory=4000 Features=fat")
    assert site.nodes_of(site.start(features="fat", num_tasks=16, min_cpus=16)) == ["old"]


@pytest.mark.keys("PartitionName.Shared")
def test_shared_is_alias_of_oversubscribe():
    site = ConfiguredSite(DEFAULT_MEMORY, "PartitionName=alone Nodes=ALL Shared=EXCLUSIVE")
    assert site.job(site.start(partition="alone")).allocation.whole_nodes


@pytest.mark.keys("MaxMemPerCPU")
def test_max_mem_per_cpu_raises_cpu_count():
    job = (site := ConfiguredSite(DEFAULT_MEMORY, "MaxMemPerCPU=100")).start(memory_per_cpu_mib=200)
    assert site.job(job).allocation.shares[0].held.cpus == 2


@pytest.mark.keys("SelectTypeParameters")
@pytest.mark.parametrize(("value", "started"), [("CR_Core", 4), ("CR_Core_Memory", 2)])
def test_memory_is_consumable_only_with_cr_core_memory(value, started):
    site = ConfiguredSite(f"SelectTypeParameters={value}")
    for _ in range(4):
        site.submit(memory_per_node_mib=900)
    assert len(site.schedule()) == started


@pytest.mark.keys("MaxNodeCount")
def test_max_node_count_allows_node_creation():
    def can_create_node(*lines: str) -> bool:
        site = ConfiguredSite(*lines)
        site.do(c.CreateNodes(now_s=site.now_s, user_id=ROOT, nodes=(site.node("n1").with_(name="late"),)))
        return "late" in site.cluster.nodes

    assert (can_create_node(), can_create_node("MaxNodeCount=3")) == (False, True)


@pytest.mark.keys("ResumeTimeout", "SlurmctldParameters.reboot_from_controller")
@pytest.mark.parametrize(
    ("lines", "rebooted_by", "down_after_s"),
    [
        ((), "node", 60),
        (("ResumeTimeout=20",), "node", 20),
        (("SlurmctldParameters=reboot_from_controller",), "program", 60),
    ],
)
def test_reboot_follows_reboot_from_controller_and_resume_timeout(lines, rebooted_by, down_after_s):
    site = ConfiguredSite("RebootProgram=/r", *lines)
    site.do(c.RebootNodes(now_s=site.now_s, user_id=ROOT, names="n1"))
    site.do(c.RebootTick(now_s=site.now_s))
    assert ("program" if site.cluster.programs else "node") == rebooted_by
    site.now_s += down_after_s
    site.do(c.RebootTick(now_s=site.now_s))
    assert "timed out" not in str(site.node("n1").reason)
    site.now_s += 2
    site.do(c.RebootTick(now_s=site.now_s))
    assert "timed out" in str(site.node("n1").reason)


def pending_reason(site, job):
    """Run a scheduling cycle, assert that nothing starts and return the job's reason."""
    assert site.schedule() == []
    return site.job(job).reason


@pytest.mark.keys("PartitionName.MaxCPUsPerNode")
def test_max_cpus_per_node_limits_total_of_partitions_jobs():
    site = ConfiguredSite(DEFAULT_MEMORY, "PartitionName=few Nodes=n1 MaxCPUsPerNode=1")
    first = site.start(partition="few")
    second = site.submit(partition="few")
    assert pending_reason(site, second) is Reason.RESOURCES
    assert pending_reason(site, site.submit(partition="few", num_tasks=2, min_cpus=2)) is Reason.PARTITION_CONFIG
    assert site.nodes_of(site.start(required_nodes="n1")) == ["n1"]
    site.end(first)
    assert site.schedule() == [second]


@pytest.mark.keys("PartitionName.MaxCPUsPerSocket")
def test_max_cpus_per_socket_limits_total_of_partitions_jobs():
    site = ConfiguredSite(
        DEFAULT_MEMORY, "NodeName=big CPUs=4 Sockets=2 CoresPerSocket=2 RealMemory=4000",
        "PartitionName=few Nodes=big MaxCPUsPerSocket=1",
    )  # fmt: skip
    jobs = [site.start(partition="few") for _ in range(2)]
    assert [site.job(job).allocation.shares[0].cores for job in jobs] == [0b0001, 0b0100]
    assert pending_reason(site, site.submit(partition="few")) is Reason.RESOURCES
    error = site.submit_rejected(strict=True, partition="few", num_tasks=3, min_cpus=3)
    assert error is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE


def test_job_that_needs_specialized_cores_is_rejected():
    site = ConfiguredSite(
        DEFAULT_MEMORY,
        "NodeName=kept Sockets=2 CoresPerSocket=28 RealMemory=9000 CoreSpecCount=2",
        "PartitionName=p Nodes=kept",
    )
    for tasks in (55, 56):
        assert (
            site.submit_rejected(partition="p", num_tasks=tasks, min_cpus=tasks)
            is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
        )
    assert pending_reason(site, site.submit(partition="p", num_tasks=57, min_cpus=57)) is Reason.PARTITION_CONFIG
    assert site.nodes_of(site.start(partition="p", num_tasks=54, min_cpus=54)) == ["kept"]
