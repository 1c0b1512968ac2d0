"""What is changed in the files while jobs run counts after a reconfiguration."""

import pytest

from flurm.bridge import configure
from flurm.bridge.nodes import orders
from flurm.bridge.shown.cores import on_nodes
from flurm.bridge.shown.nodes import node_info
from flurm.bridge.shown.resources import job_resources
from flurm.core import commands as c
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.resources import NOTHING
from flurm.core.records.steps import StepSpec
from protocol.codec import decode_body, encode_body
from protocol.versions import NEWEST, Version
from tests.core.world import ALICE
from tests.scheduling.site import Site, config_of

SINGLE = "NodeName=x CPUs=4 RealMemory=1000"
DOUBLE = "NodeName=x CPUs=4 Sockets=1 CoresPerSocket=2 ThreadsPerCore=2 RealMemory=1000"
OWN = "PartitionName=p Nodes=x"


def reconfigure(site, *lines, at_start=False):
    site.do(configure.command(config_of(*lines), now_s=site.now_s, keep_changes=at_start))
    site.wait()


@pytest.mark.parametrize("at_start", [False, True])
@pytest.mark.parametrize("state", ["DOWN", "DRAIN", "FAIL"])
def test_a_node_that_the_file_takes_out_of_service_gets_no_job(state, at_start):
    site = Site()
    reconfigure(site, f"DownNodes=n1 State={state} Reason=fan", at_start=at_start)
    assert site.job(site.run()).node_names == ("n2",)
    reconfigure(site)
    assert site.cluster.nodes["n1"].reason == "fan", "as with slurmctld it takes scontrol to bring it back"


@pytest.mark.parametrize(("state", "runs_on"), [("DOWN", False), ("DRAIN", True), ("FUTURE", True)])
def test_only_a_node_that_is_set_down_loses_its_jobs(state, runs_on):
    site = Site(SINGLE, OWN)
    job = site.run(partition="p")
    reconfigure(site, f"{SINGLE} State={state}", OWN)
    assert (site.states(job) == "RUNNING") is runs_on
    assert site.states(site.run(partition="p")) == "PENDING"


def test_a_node_that_was_resumed_keeps_its_jobs_though_its_line_is_still_there():
    site = Site()
    reconfigure(site, "DownNodes=n1")
    site.do(c.UpdateNode(now_s=site.now_s, user_id=0, names="n1", state="resume"))
    job = site.run(4)
    reconfigure(site, "DownNodes=n1", "KillWait=5")
    assert site.states(job) == "RUNNING"


def test_a_node_is_of_the_future_as_long_as_its_line_or_an_administrator_says_so():
    site = Site()
    site.do(c.UpdateNode(now_s=site.now_s, user_id=0, names="n1", state="future"))
    for word, state in (("", NodeState.UNKNOWN), ("State=FUTURE", NodeState.FUTURE), ("", NodeState.UNKNOWN)):
        reconfigure(site, f"{SINGLE} {word}")
        assert (site.cluster.nodes["x"].state, site.cluster.nodes["x"].flags) == (state, NodeFlag.NONE)
    assert site.cluster.nodes["n1"].state is NodeState.FUTURE


@pytest.mark.parametrize("sharing", ["NO", "FORCE:1", "FORCE:2"])
@pytest.mark.parametrize(("before", "after"), [(SINGLE, DOUBLE), (DOUBLE, SINGLE)], ids=["more", "fewer"])
def test_jobs_keep_their_cpus_when_cores_get_other_threads(before, after, sharing):
    site = Site(before, partition := f"{OWN} OverSubscribe={sharing}")
    site.run(2, partition="p")
    site.run(2, minutes=20, partition="p")
    reconfigure(site, after, partition)
    node = site.cluster.nodes["x"]
    assert (node.used_cores, node.used.cpus) == (node.job_cores, 4)
    site.wait(1800)
    assert (site.cluster.nodes["x"].used_cores, site.cluster.nodes["x"].used) == (0, NOTHING)


def test_so_do_their_steps():
    site = Site(DOUBLE, OWN)
    job = site.run(4, partition="p")
    site.do(c.CreateStep(now_s=site.now_s, user_id=ALICE, job_id=job, spec=StepSpec(num_tasks=2, cpus=2)))
    reconfigure(site, SINGLE, OWN)
    assert [share.cores for step in site.cluster.steps[job].running for share in step.shares] == [0b11]


@pytest.fixture(params=[SINGLE, DOUBLE], ids=["fewer cores", "no threads"])
def shrunk(request):
    """A site whose node has two CPUs left of four, and the job that has the other two."""
    site = Site(request.param, OWN)
    site.run(2, partition="p")
    job = site.run(2, partition="p")
    reconfigure(site, "NodeName=x CPUs=2 RealMemory=1000", OWN)
    return site, site.job(job)


@pytest.mark.parametrize("version", [Version.V22_05, NEWEST])
def test_a_job_on_cores_that_its_node_no_longer_has_can_be_ended(shrunk, version):
    site, job = shrunk
    node = site.cluster.nodes["x"]
    msg_type, record = orders.termination(job.id, job, node, version=version, now_s=1, cluster=site.cluster)
    assert decode_body(msg_type, encode_body(msg_type, record, version), version).step_id.job_id == job.id


def test_such_a_job_has_its_cores_for_steps(shrunk):
    site, job = shrunk
    site.do(c.CreateStep(now_s=site.now_s, user_id=ALICE, job_id=job.id, spec=StepSpec(num_tasks=2, cpus=2)))
    assert [share.cores for step in site.cluster.steps[job.id].running for share in step.shares] == [0b1100]


def test_it_is_shown_with_them_and_its_node_with_no_more_in_use_than_it_has(shrunk):
    site, job = shrunk
    assert [each.cores for each in on_nodes(job_resources(site.cluster, job, 2))] == [[2, 3]]
    shown = node_info(site.cluster.nodes["x"], None)
    assert (shown.alloc_cpus, shown.select_nodeinfo.alloc_cpus) == (2, 2)


def test_no_job_gets_an_id_beyond_a_highest_one_that_was_lowered():
    site = Site()
    site.cluster = site.cluster.with_(next_job_id=5000)
    reconfigure(site, "FirstJobId=7", "MaxJobId=100", "MaxJobCount=50")
    assert site.run() == 7


@pytest.mark.parametrize("line", ["NodeName=x CPUs=2 RealMemory=1000", f"{SINGLE} CoreSpecCount=2"])
@pytest.mark.parametrize("partition", ["high", "p"], ids=["preempting", "sharing"])
def test_cores_that_jobs_hold_and_their_node_no_longer_gives_out_go_to_no_other(line, partition):
    rest = (
        f"{OWN} OverSubscribe=FORCE:2", "PartitionName=high Nodes=x PriorityTier=2",
        "PreemptType=preempt/partition_prio", "PreemptMode=CANCEL",
    )  # fmt: skip
    site = Site(SINGLE, *rest)
    site.run(4, partition="p")
    reconfigure(site, line, *rest)
    jobs = [site.job(site.run(2, partition=partition)) for _ in range(2)]
    assert [job.state.name for job in jobs] == ["RUNNING", "PENDING"]
    assert jobs[0].allocation.shares[0].cores == site.cluster.nodes["x"].job_cores


@pytest.mark.parametrize("first", [0, 1])
@pytest.mark.parametrize("sharing", ["NO", "FORCE:2"])
def test_a_core_that_two_jobs_have_come_to_be_on_is_free_when_both_are_gone(sharing, first):
    partitions = OWN, f"PartitionName=q Nodes=x OverSubscribe={sharing}"
    site = Site(SINGLE, *partitions)
    jobs = [site.run(partition=each) for each in "pq"]
    reconfigure(site, DOUBLE, *partitions)
    site.cancel(jobs[first])
    assert site.cluster.nodes["x"].used_cores == 1
    site.cancel(jobs[1 - first])
    assert (site.cluster.nodes["x"].used_cores, site.cluster.nodes["x"].used) == (0, NOTHING)


@pytest.mark.parametrize(
    ("lines", "at_start", "stays"), [((), True, True), (("KillWait=5",), True, False), ((), False, False)]
)
def test_what_scontrol_has_changed_outlasts_only_a_start_with_the_same_files(lines, at_start, stays):
    site = Site()
    site.do(c.UpdateNode(0, "n1", changes={"weight": 9, "features": ("x",)}, now_s=site.now_s))
    site.do(c.UpdatePartition(0, "debug", changes={"max_nodes": 1}, now_s=site.now_s))
    reconfigure(site, *lines, at_start=at_start)
    node, partition = site.cluster.nodes["n1"], site.cluster.partitions["debug"]
    assert [node.weight == 9, node.features == ("x",), partition.max_nodes == 1] == [stays] * 3
