"""Power-ups, power-downs and reboots in progress continue after an import, with the jobs that wait for them."""

import pytest
from msgspec.structs import replace

from flurm.core import commands as c
from flurm.core.effects import LaunchBatch
from flurm.core.records.enums import JobFlag, JobState, NodeFlag, NodeState
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.power import SuspendExclusions
from flurm.core.recovery import outstanding_effects
from protocol.constants import NO_VAL, NodeStateFlag
from tests.support.bridge.import_builders import NOW_S, running_job_info
from tests.support.bridge.imported_cloud import ImportedCloudCluster

CLOUD_IDLE = NodeState.IDLE | NodeFlag.CLOUD
PREEMPT_TYPE = "PreemptType=preempt/partition_prio"


def configuring_job_info(node: str):
    return running_job_info(7, node, job_state=JobState.RUNNING | JobFlag.CONFIGURING, requeue=0, start_time=NOW_S - 90)


def test_job_keeps_waiting_for_node_that_is_powering_up():
    site = ImportedCloudCluster(
        configuring_job_info("c1"), c1={"node_state": CLOUD_IDLE | NodeFlag.POWERING_UP | NodeFlag.NO_RESPOND}
    )
    assert (site.advance(200), site.node_states("c1"), outstanding_effects(site.cluster), site.notes) == (
        [],
        "mix#",
        (),
        [],
    )
    site.boot_node("c1")
    site.advance()
    assert (outstanding_effects(site.cluster), site.job(7).start_s) == ((LaunchBatch(7),), NOW_S + 200)


def test_allocated_node_is_resumed_if_slurmctld_had_not_resumed_it():
    site = ImportedCloudCluster(configuring_job_info("c1"))
    assert (site.advance(), outstanding_effects(site.cluster)) == (["/up c1"], ())


def test_pending_and_ongoing_power_downs_complete():
    site = ImportedCloudCluster(
        c1={"node_state": CLOUD_IDLE | NodeFlag.POWERING_DOWN}, c2={"node_state": CLOUD_IDLE | NodeFlag.POWER_DOWN}
    )
    assert (site.advance(), site.node_states("c1", "c2")) == (["/down c2"], "idle% idle%")
    assert (site.advance(30), site.node_states("c1", "c2")) == ([], "idle~ idle~")


def test_cloud_node_keeps_its_address_until_powered_down():
    site = ImportedCloudCluster(c1={"node_state": CLOUD_IDLE, "node_addr": "10.0.0.7", "node_hostname": "ip-10-0-0-7"})
    site.do(site.command.with_(keep_changes=False))
    assert (site.node("c1").address, site.node("c1").hostname) == ("10.0.0.7", "ip-10-0-0-7")
    site.advance(100), site.advance(30)
    assert site.node("c1").address == "c1"


def test_requested_and_issued_reboots_complete():
    requested = {"node_state": NodeState.IDLE | NodeFlag.DRAIN | NodeFlag.REBOOT_REQUESTED, "reason": "Reboot ASAP"}
    issued = {"node_state": NodeState.DOWN | NodeFlag.DRAIN | NodeFlag.REBOOT_ISSUED, "reason": "new kernel"}
    site = ImportedCloudCluster(
        n1=requested, n2=issued | {"reason_time": NOW_S - 20, "next_state": NodeStateFlag.RESUME}
    )
    site.advance(1)
    for name, boot_s in (("n1", NOW_S + 2), ("n2", NOW_S - 5)):
        site.boot_node(name, facts=NodeFacts(cpus=2, real_memory_mib=1000, boot_s=boot_s))
    assert (site.node_states("n1", "n2"), site.notes) == ("idle idle", [])


@pytest.mark.parametrize(("next_state", "expected"), [(0x40, "idle"), (0x41, "down"), (NO_VAL, "drain")])
def test_next_state_decides_whether_drain_ends_after_reboot(next_state, expected):
    state = NodeState.IDLE | NodeFlag.DRAIN | NodeFlag.REBOOT_REQUESTED
    site = ImportedCloudCluster(n1={"node_state": state, "reason": "new kernel", "next_state": next_state})
    site.advance(1)
    site.boot_node("n1", facts=NodeFacts(cpus=2, real_memory_mib=1000, boot_s=NOW_S + 2))
    assert site.node_states("n1") == expected


def test_unfinished_prolog_slurmctld_runs_again():
    site = ImportedCloudCluster(configuring_job_info("n1"), lines=("PrologSlurmctld=/before",))
    ((run_id, run),) = site.cluster.programs.items()
    assert (run.programs, outstanding_effects(site.cluster)) == (("/before",), ())
    site.do(c.ProgramDone(run_id, now_s=NOW_S))
    assert outstanding_effects(site.cluster) == (LaunchBatch(7),)


def test_burst_buffer_is_prepared_for_job_not_yet_launched():
    job = replace(
        configuring_job_info("n1"), burst_buffer="#BB_LUA capacity=1M pool=fast", burst_buffer_state="pre-run"
    )
    site = ImportedCloudCluster(job, lines=("BurstBufferType=burst_buffer/lua",))
    assert ([run.kind for run in site.cluster.programs.values()], outstanding_effects(site.cluster)) == (
        ["slurm_bb_paths"],
        (),
    )


@pytest.mark.parametrize("state", [JobState.COMPLETED, JobState.PENDING])
def test_job_waiting_only_for_epilog_slurmctld_is_imported(state):
    site = ImportedCloudCluster(
        running_job_info(7, job_state=state | JobFlag.COMPLETING, nodes=""), lines=("EpilogSlurmctld=/after",)
    )
    ((run_id, run),) = site.cluster.programs.items()
    assert (run.programs, run.job.node_names, site.job(7).is_completing) == (("/after",), ("n1",), True)
    assert (site.node("n1").jobs, site.schedule()) == ((), [])
    site.do(c.ProgramDone(run_id, now_s=NOW_S))
    job = site.job(7)
    assert (job.state, job.is_completing, job.node_names) == (state, False, ("n1",) if state.is_finished else ())
    assert site.notes == [("job 7", "was COMPLETING; EpilogSlurmctld will run again because it may not have finished")]


def test_completing_job_waits_for_node_epilog_and_epilog_slurmctld():
    site = ImportedCloudCluster(
        running_job_info(7, job_state=JobState.FAILED | JobFlag.COMPLETING), lines=("EpilogSlurmctld=/after",)
    )
    site.do(c.EpilogDone(7, "n1", now_s=NOW_S))
    assert site.job(7).is_completing
    site.do(c.ProgramDone(*site.cluster.programs, now_s=NOW_S))
    assert not site.job(7).is_completing


def test_runtime_suspend_exclusions_are_imported():
    site = ImportedCloudCluster(
        exclusions=SuspendExclusions(("n1", "c1"), (), ("down",)), c1={"node_state": CLOUD_IDLE}
    )
    assert (site.advance(100), site.cluster.settings.power.exclusions.states) == (["/down n2"], ("down",))


def test_suspend_exclusion_by_nodeset_name_keeps_nodes_up():
    site = ImportedCloudCluster(
        exclusions=SuspendExclusions(("login", "c1")), c1={"node_state": CLOUD_IDLE}, c2={"node_state": CLOUD_IDLE}
    )
    assert site.advance(100) == ["/down c2"]


def test_job_in_grace_time_is_preempted_when_it_expires():
    site = ImportedCloudCluster(
        running_job_info(7, preempt_time=NOW_S - 10, end_time=NOW_S + 20), lines=("PreemptMode=CANCEL", PREEMPT_TYPE)
    )
    site.do(c.ExpireJobs((7,), now_s=NOW_S + 20))
    assert site.job(7).state is JobState.PREEMPTED


@pytest.mark.parametrize(("cpus", "expected"), [(1, "inval"), (2, "idle")])
def test_invalid_node_stays_invalid_until_valid_registration(cpus, expected):
    site = ImportedCloudCluster(
        n1={"node_state": NodeState.IDLE | NodeFlag.DRAIN | NodeFlag.INVALID_REG, "reason": "Low CPUs"}
    )
    site.set_node_state("n1", "resume")
    assert site.node_states("n1") == "inval"
    site.boot_node("n1", cpus=cpus)
    assert site.node_states("n1") == expected
