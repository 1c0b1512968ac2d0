"""What NodeName, DownNodes, NodeSet and PartitionName lines of slurm.conf change about where jobs run."""

from __future__ import annotations

import pytest

from flurm.core import commands as c
from flurm.core.records.enums import NodeFlag, NodeState, Reason, Refusal
from tests.core.site import Site
from tests.core.world import ROOT

BIG = "NodeName=big CPUs=16 Sockets=4 CoresPerSocket=2 ThreadsPerCore=2 RealMemory=4000 TmpDisk=500 Feature=fat"
DEF = "DefMemPerCPU=100"


@pytest.mark.keys(
    "NodeName.CPUs", "NodeName.Sockets", "NodeName.CoresPerSocket", "NodeName.ThreadsPerCore", "NodeName.RealMemory",
    "NodeName.TmpDisk", "NodeName.Feature",
)  # fmt: skip
@pytest.mark.parametrize(
    "asked",
    [
        {"num_tasks": 3, "min_cpus": 3, "max_nodes": 1}, {"sockets_per_node": 4}, {"cores_per_socket": 2},
        {"threads_per_core": 2}, {"memory_per_node_mib": 2000}, {"tmp_disk_mib": 400}, {"features": "fat"},
    ],
)  # fmt: skip
def test_a_job_goes_where_there_is_what_it_asks_for(asked):
    site = Site(DEF, BIG)
    job = site.start(**asked)
    assert site.nodes_of(job) == ["big"]
    assert Site(DEF).refused(strict=True, **asked) in (
        Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE,
        Refusal.INVALID_FEATURE,
    )


@pytest.mark.keys("NodeName.Boards", "NodeName.SocketsPerBoard")
def test_sockets_are_counted_over_boards():
    site = Site(DEF, "NodeName=big CPUs=8 Boards=2 SocketsPerBoard=2 CoresPerSocket=2 RealMemory=4000")
    assert site.start(sockets_per_node=4)


@pytest.mark.keys("NodeName.Weight")
@pytest.mark.parametrize(("weight", "first"), [(0, "big"), (9, "n1")])
def test_nodes_with_less_weight_are_taken_first(weight, first):
    site = Site(DEF, f"NodeName=big CPUs=8 RealMemory=4000 Weight={weight}", "NodeName=DEFAULT Weight=5")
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
def test_a_node_that_is_configured_down_stays_so_when_it_registers(lines):
    node = Site(DEF, *lines).node("big")
    assert (node.state, node.reason) == (NodeState.DOWN, "fan")


def test_a_node_that_is_configured_drained_gets_no_jobs():
    site = Site(DEF, "NodeName=big CPUs=8 RealMemory=4000 State=DRAIN")
    assert site.node("big").flags & NodeFlag.DRAIN
    site.submit(memory_per_node_mib=2000)
    assert site.schedule() == []


@pytest.mark.keys("NodeName.NodeAddr", "NodeName.NodeHostname", "NodeName.Port", "SlurmdPort")
def test_a_node_is_called_where_its_line_says():
    site = Site("SlurmdPort=7001", "NodeName=a NodeHostname=h NodeAddr=10.0.0.9 Port=7002", "NodeName=b NodeHostname=h")
    assert (site.node("a").address, site.node("a").port) == ("10.0.0.9", 7002)
    assert (site.node("b").address, site.node("b").port) == ("h", 7001)


@pytest.mark.keys("NodeSet.Feature", "NodeSet.Nodes", "PartitionName.Nodes", "PartitionName.Default")
@pytest.mark.parametrize("nodes", ["Feature=fat", "Nodes=big"])
def test_a_partition_has_the_nodes_of_a_set_and_the_last_default_one_takes_jobs(nodes):
    site = Site(DEF, BIG, f"NodeSet=these {nodes}", "PartitionName=mine Nodes=these Default=YES")
    job = site.start()
    assert site.job(job).partition == "mine"
    assert site.nodes_of(job) == ["big"]


@pytest.mark.keys("PartitionName.MaxTime", "PartitionName.DefaultTime")
def test_a_job_without_a_limit_has_its_partitions():
    site = Site(DEF, "PartitionName=a Nodes=ALL MaxTime=7", "PartitionName=b Nodes=ALL MaxTime=7 DefaultTime=3")
    assert [site.job(site.start(partition=name)).time_limit_min for name in "ab"] == [7, 3]


@pytest.mark.keys("PartitionName.Priority", "PartitionName.PriorityTier")
@pytest.mark.parametrize("key", ["Priority", "PriorityTier"])
def test_a_partition_goes_before_others(key):
    site = Site(DEF, f"PartitionName=first Nodes=ALL {key}=9")
    site.submit(exclusive=0, min_nodes=2)
    urgent = site.submit(exclusive=0, min_nodes=2, partition="first")
    assert site.schedule() == [urgent]


@pytest.mark.keys("NodeName.Procs", "NodeName.Features")
def test_the_other_names_of_cpus_and_feature_are_taken():
    site = Site(DEF, "NodeName=old Procs=16 RealMemory=4000 Features=fat")
    assert site.nodes_of(site.start(features="fat", num_tasks=16, min_cpus=16)) == ["old"]


@pytest.mark.keys("PartitionName.Shared")
def test_the_old_name_of_oversubscribe_is_taken():
    site = Site(DEF, "PartitionName=alone Nodes=ALL Shared=EXCLUSIVE")
    assert site.job(site.start(partition="alone")).allocation.whole_nodes


@pytest.mark.keys("MaxMemPerCPU")
def test_a_site_may_count_memory_in_cpus():
    job = (site := Site(DEF, "MaxMemPerCPU=100")).start(memory_per_cpu_mib=200)
    assert site.job(job).allocation.shares[0].held.cpus == 2


@pytest.mark.keys("SelectTypeParameters")
@pytest.mark.parametrize(("value", "started"), [("CR_Core", 4), ("CR_Core_Memory", 2)])
def test_memory_is_given_out_where_the_site_counts_it(value, started):
    site = Site(f"SelectTypeParameters={value}")
    for _ in range(4):
        site.submit(memory_per_node_mib=900)
    assert len(site.schedule()) == started


@pytest.mark.keys("MaxNodeCount")
def test_nodes_join_where_the_site_has_room_for_them():
    def joins(*lines: str) -> bool:
        site = Site(*lines)
        site.do(c.CreateNodes(now_s=site.now_s, user_id=ROOT, nodes=(site.node("n1").with_(name="late"),)))
        return "late" in site.cluster.nodes

    assert (joins(), joins("MaxNodeCount=3")) == (False, True)


@pytest.mark.keys("ResumeTimeout", "SlurmctldParameters.reboot_from_controller")
@pytest.mark.parametrize(
    ("lines", "asked", "down_after_s"),
    [
        ((), "node", 60),
        (("ResumeTimeout=20",), "node", 20),
        (("SlurmctldParameters=reboot_from_controller",), "program", 60),
    ],
)
def test_a_reboot_is_done_by_whom_the_site_says_and_may_take_as_long(lines, asked, down_after_s):
    site = Site("RebootProgram=/r", *lines)
    site.do(c.RebootNodes(now_s=site.now_s, user_id=ROOT, names="n1"))
    site.do(c.LookAtReboots(now_s=site.now_s))
    assert ("program" if site.cluster.programs else "node") == asked
    site.now_s += down_after_s
    site.do(c.LookAtReboots(now_s=site.now_s))
    assert "timed out" not in str(site.node("n1").reason)
    site.now_s += 2
    site.do(c.LookAtReboots(now_s=site.now_s))
    assert "timed out" in str(site.node("n1").reason)


def why_waiting(site, job):
    """What a pass says of a job that it does not start."""
    assert site.schedule() == []
    return site.job(job).reason


@pytest.mark.keys("PartitionName.MaxCPUsPerNode")
def test_the_jobs_of_a_partition_have_so_many_cpus_of_a_node_together_and_leave_the_rest_to_others():
    site = Site(DEF, "PartitionName=few Nodes=n1 MaxCPUsPerNode=1")
    first = site.start(partition="few")
    second = site.submit(partition="few")
    assert why_waiting(site, second) is Reason.RESOURCES
    assert why_waiting(site, site.submit(partition="few", num_tasks=2, min_cpus=2)) is Reason.PARTITION_CONFIG
    assert site.nodes_of(site.start(required_nodes="n1")) == ["n1"]
    site.end(first)
    assert site.schedule() == [second]


@pytest.mark.keys("PartitionName.MaxCPUsPerSocket")
def test_the_jobs_of_a_partition_have_so_many_cpus_of_a_socket_together():
    site = Site(
        DEF, "NodeName=big CPUs=4 Sockets=2 CoresPerSocket=2 RealMemory=4000",
        "PartitionName=few Nodes=big MaxCPUsPerSocket=1",
    )  # fmt: skip
    jobs = [site.start(partition="few") for _ in range(2)]
    assert [site.job(job).allocation.shares[0].cores for job in jobs] == [0b0001, 0b0100]
    assert why_waiting(site, site.submit(partition="few")) is Reason.RESOURCES
    refused = site.refused(strict=True, partition="few", num_tasks=3, min_cpus=3)
    assert refused is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE


def test_a_job_that_needs_the_cores_kept_for_the_system_is_refused_and_does_not_wait_for_ever():
    site = Site(
        DEF, "NodeName=kept Sockets=2 CoresPerSocket=28 RealMemory=9000 CoreSpecCount=2", "PartitionName=p Nodes=kept"
    )
    for tasks in (55, 56):
        assert site.refused(partition="p", num_tasks=tasks, min_cpus=tasks) is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    assert why_waiting(site, site.submit(partition="p", num_tasks=57, min_cpus=57)) is Reason.PARTITION_CONFIG
    assert site.nodes_of(site.start(partition="p", num_tasks=54, min_cpus=54)) == ["kept"]
