"""Tests for reconfiguring a cluster with changed configuration files while jobs run."""

import pytest

from flurm.bridge.info.nodes import node_info
from flurm.bridge.info.resources import job_resources
from flurm.bridge.nodes import control_messages
from flurm.core import commands as c
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.resources import NO_RESOURCES
from flurm.core.records.steps import StepSpec
from flurm.slurm.cores import iter_job_nodes
from protocol.codec import decode_body, encode_body
from protocol.versions import NEWEST, Version
from tests.support.core.world import ALICE
from tests.support.scheduling.site import SchedulingSite, reconfigure

NODE_WITHOUT_SMT = "NodeName=x CPUs=4 RealMemory=1000"
NODE_WITH_SMT = "NodeName=x CPUs=4 Sockets=1 CoresPerSocket=2 ThreadsPerCore=2 RealMemory=1000"
PARTITION = "PartitionName=p Nodes=x"


@pytest.mark.parametrize("at_start", [False, True])
@pytest.mark.parametrize("state", ["DOWN", "DRAIN", "FAIL"])
def test_node_listed_in_down_nodes_gets_no_jobs(state, at_start):
    site = SchedulingSite()
    reconfigure(site, f"DownNodes=n1 State={state} Reason=fan", at_start=at_start)
    assert site.job(site.run()).node_names == ("n2",)
    reconfigure(site)
    assert site.cluster.nodes["n1"].reason == "fan", "only scontrol resumes the node, as with slurmctld"


@pytest.mark.parametrize(("state", "keeps_running"), [("DOWN", False), ("DRAIN", True), ("FUTURE", True)])
def test_only_state_down_ends_running_jobs(state, keeps_running):
    site = SchedulingSite(NODE_WITHOUT_SMT, PARTITION)
    job = site.run(partition="p")
    reconfigure(site, f"{NODE_WITHOUT_SMT} State={state}", PARTITION)
    assert (site.states(job) == "RUNNING") is keeps_running
    assert site.states(site.run(partition="p")) == "PENDING"


def test_unchanged_down_nodes_line_does_not_affect_resumed_node():
    site = SchedulingSite()
    reconfigure(site, "DownNodes=n1")
    site.execute(c.UpdateNode(now_s=site.now_s, user_id=0, names="n1", state="resume"))
    job = site.run(4)
    reconfigure(site, "DownNodes=n1", "KillWait=5")
    assert site.states(job) == "RUNNING"


def test_future_state_follows_config_unless_set_by_administrator():
    site = SchedulingSite()
    site.execute(c.UpdateNode(now_s=site.now_s, user_id=0, names="n1", state="future"))
    for option, state in (("", NodeState.UNKNOWN), ("State=FUTURE", NodeState.FUTURE), ("", NodeState.UNKNOWN)):
        reconfigure(site, f"{NODE_WITHOUT_SMT} {option}")
        assert (site.cluster.nodes["x"].state, site.cluster.nodes["x"].flags) == (state, NodeFlag.NONE)
    assert site.cluster.nodes["n1"].state is NodeState.FUTURE


@pytest.mark.parametrize("oversubscribe", ["NO", "FORCE:1", "FORCE:2"])
@pytest.mark.parametrize(
    ("before", "after"), [(NODE_WITHOUT_SMT, NODE_WITH_SMT), (NODE_WITH_SMT, NODE_WITHOUT_SMT)], ids=["more", "fewer"]
)
def test_jobs_keep_cpus_when_threads_per_core_changes(before, after, oversubscribe):
    site = SchedulingSite(before, partition := f"{PARTITION} OverSubscribe={oversubscribe}")
    site.run(2, partition="p")
    site.run(2, minutes=20, partition="p")
    reconfigure(site, after, partition)
    node = site.cluster.nodes["x"]
    assert (node.used_cores, node.used.cpus) == (node.job_cores, 4)
    site.wait(1800)
    assert (site.cluster.nodes["x"].used_cores, site.cluster.nodes["x"].used) == (0, NO_RESOURCES)


def test_steps_keep_cpus_when_threads_per_core_changes():
    site = SchedulingSite(NODE_WITH_SMT, PARTITION)
    job = site.run(4, partition="p")
    site.execute(c.CreateStep(now_s=site.now_s, user_id=ALICE, job_id=job, spec=StepSpec(num_tasks=2, cpus=2)))
    reconfigure(site, NODE_WITHOUT_SMT, PARTITION)
    assert [share.cores for step in site.cluster.steps[job].running for share in step.shares] == [0b11]


@pytest.fixture(params=[NODE_WITHOUT_SMT, NODE_WITH_SMT], ids=["fewer cores", "no threads"])
def job_on_removed_cores(request):
    """Return (site, job), where the node shrank from four CPUs to two and the job holds the removed two."""
    site = SchedulingSite(request.param, PARTITION)
    site.run(2, partition="p")
    job = site.run(2, partition="p")
    reconfigure(site, "NodeName=x CPUs=2 RealMemory=1000", PARTITION)
    return site, site.job(job)


@pytest.mark.parametrize("version", [Version.V22_05, NEWEST])
def test_job_on_removed_cores_can_be_terminated(job_on_removed_cores, version):
    site, job = job_on_removed_cores
    node = site.cluster.nodes["x"]
    msg_type, record = control_messages.build_termination(
        job.id, job, node, version=version, now_s=1, cluster=site.cluster
    )
    assert decode_body(msg_type, encode_body(msg_type, record, version), version).step_id.job_id == job.id


def test_job_on_removed_cores_can_run_steps(job_on_removed_cores):
    site, job = job_on_removed_cores
    site.execute(c.CreateStep(now_s=site.now_s, user_id=ALICE, job_id=job.id, spec=StepSpec(num_tasks=2, cpus=2)))
    assert [share.cores for step in site.cluster.steps[job.id].running for share in step.shares] == [0b1100]


def test_job_reports_removed_cores_but_node_usage_is_capped(job_on_removed_cores):
    site, job = job_on_removed_cores
    assert [share.cores for share in iter_job_nodes(job_resources(site.cluster, job, 2))] == [[2, 3]]
    info = node_info(site.cluster.nodes["x"], None)
    assert (info.alloc_cpus, info.select_nodeinfo.alloc_cpus) == (2, 2)


def test_job_ids_respect_lowered_max_job_id():
    site = SchedulingSite()
    site.cluster = site.cluster.with_(next_job_id=5000)
    reconfigure(site, "FirstJobId=7", "MaxJobId=100", "MaxJobCount=50")
    assert site.run() == 7


@pytest.mark.parametrize("line", ["NodeName=x CPUs=2 RealMemory=1000", f"{NODE_WITHOUT_SMT} CoreSpecCount=2"])
@pytest.mark.parametrize("partition", ["high", "p"], ids=["preempting", "sharing"])
def test_removed_cores_are_not_allocated_to_new_jobs(line, partition):
    common_lines = (
        f"{PARTITION} OverSubscribe=FORCE:2", "PartitionName=high Nodes=x PriorityTier=2",
        "PreemptType=preempt/partition_prio", "PreemptMode=CANCEL",
    )  # fmt: skip
    site = SchedulingSite(NODE_WITHOUT_SMT, *common_lines)
    site.run(4, partition="p")
    reconfigure(site, line, *common_lines)
    jobs = [site.job(site.run(2, partition=partition)) for _ in range(2)]
    assert [job.state.name for job in jobs] == ["RUNNING", "PENDING"]
    assert jobs[0].allocation.shares[0].cores == site.cluster.nodes["x"].job_cores


@pytest.mark.parametrize("first", [0, 1])
@pytest.mark.parametrize("oversubscribe", ["NO", "FORCE:2"])
def test_merged_core_is_freed_only_after_both_jobs_end(oversubscribe, first):
    partitions = PARTITION, f"PartitionName=q Nodes=x OverSubscribe={oversubscribe}"
    site = SchedulingSite(NODE_WITHOUT_SMT, *partitions)
    jobs = [site.run(partition=name) for name in "pq"]
    reconfigure(site, NODE_WITH_SMT, *partitions)
    site.cancel(jobs[first])
    assert site.cluster.nodes["x"].used_cores == 1
    site.cancel(jobs[1 - first])
    assert (site.cluster.nodes["x"].used_cores, site.cluster.nodes["x"].used) == (0, NO_RESOURCES)


@pytest.mark.parametrize(
    ("lines", "at_start", "preserved"), [((), True, True), (("KillWait=5",), True, False), ((), False, False)]
)
def test_scontrol_changes_survive_only_restart_with_unchanged_config(lines, at_start, preserved):
    site = SchedulingSite()
    site.execute(c.UpdateNode(0, "n1", changes={"weight": 9, "features": ("x",)}, now_s=site.now_s))
    site.execute(c.UpdatePartition(0, "debug", changes={"max_nodes": 1}, now_s=site.now_s))
    reconfigure(site, *lines, at_start=at_start)
    node, partition = site.cluster.nodes["n1"], site.cluster.partitions["debug"]
    assert [node.weight == 9, node.features == ("x",), partition.max_nodes == 1] == [preserved] * 3
