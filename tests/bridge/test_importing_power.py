"""A slurmctld's nodes that are being powered up or down, or rebooted, go on with that, and so do the jobs that wait."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from flurm.bridge import configure
from flurm.bridge.importing.answers import Answers
from flurm.bridge.importing.cluster import cluster_of
from flurm.bridge.shown.nodes import node_info
from flurm.core import commands as c
from flurm.core.effects import LaunchBatch
from flurm.core.records.enums import JobFlag, JobState, NodeFlag, NodeState
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.power import Kept
from flurm.core.recovery import outstanding
from protocol.constants import NO_VAL, NodeStateFlag
from protocol.versions import Version
from tests.bridge.importing import ENVIRONMENT, NOW_S, SCRIPT, running
from tests.power.site import Cloud

UP = NodeState.IDLE | NodeFlag.CLOUD
PREEMPTS = "PreemptType=preempt/partition_prio"


class Imported(Cloud):
    """`told` has, by node, the fields in which it differs from a site to which nothing has happened."""

    def __init__(self, *jobs, lines: tuple[str, ...] = (), kept: Kept | None = None, **told: dict) -> None:
        super().__init__("ResumeTimeout=300", "SuspendExcNodes=n[1-2]", *lines)
        self.now_s = NOW_S
        nodes = [node_info(node.with_(last_busy_s=NOW_S), None) for node in self.cluster.nodes.values()]
        answers = Answers(
            cluster_name="testc", release="22.05.8", version=Version.V22_05, asked_s=NOW_S, next_job_id=100, jobs=jobs,
            nodes=tuple(replace(each, **told.get(each.name, {})) for each in nodes), partitions=(),
            scripts={7: SCRIPT}, environments={7: ENVIRONMENT}, kept=kept,
        )  # fmt: skip
        self.command = configure.command(self.config, now_s=NOW_S, keep_changes=True)
        found = cluster_of(answers, self.command, {1001: "alice"}.get)
        self.cluster, self.notes = found.cluster, [each for each in found.differs if "partition" not in each[0]]
        self.do(self.command)


def configuring(node: str):
    return running(7, node, job_state=JobState.RUNNING | JobFlag.CONFIGURING, requeue=0, start_time=NOW_S - 90)


def test_a_job_goes_on_waiting_for_its_node_that_is_powering_up():
    site = Imported(configuring("c1"), c1={"node_state": UP | NodeFlag.POWERING_UP | NodeFlag.NO_RESPOND})
    assert (site.after(200), site.shown("c1"), outstanding(site.cluster), site.notes) == ([], "mix#", (), [])
    site.comes("c1")
    site.after()
    assert (outstanding(site.cluster), site.job(7).start_s) == ((LaunchBatch(7),), NOW_S + 200)


def test_the_node_of_a_job_is_sent_for_if_slurmctld_has_not_come_to_that():
    site = Imported(configuring("c1"))
    assert (site.after(), outstanding(site.cluster)) == (["/up c1"], ())


def test_a_node_that_is_powering_down_takes_no_job_and_one_that_is_to_go_goes():
    site = Imported(c1={"node_state": UP | NodeFlag.POWERING_DOWN}, c2={"node_state": UP | NodeFlag.POWER_DOWN})
    assert (site.after(), site.shown("c1", "c2")) == (["/down c2"], "idle% idle%")
    assert (site.after(30), site.shown("c1", "c2")) == ([], "idle~ idle~")


def test_a_cloud_node_is_where_it_has_been_said_to_be_for_as_long_as_it_is_up():
    site = Imported(c1={"node_state": UP, "node_addr": "10.0.0.7", "node_hostname": "ip-10-0-0-7"})
    site.do(site.command.with_(keep_changes=False))
    assert (site.node("c1").address, site.node("c1").hostname) == ("10.0.0.7", "ip-10-0-0-7")
    site.after(100), site.after(30)
    assert site.node("c1").address == "c1"


def test_reboots_go_on_and_end_as_they_were_to():
    asked = {"node_state": NodeState.IDLE | NodeFlag.DRAIN | NodeFlag.REBOOT_REQUESTED, "reason": "Reboot ASAP"}
    issued = {"node_state": NodeState.DOWN | NodeFlag.DRAIN | NodeFlag.REBOOT_ISSUED, "reason": "new kernel"}
    site = Imported(n1=asked, n2=issued | {"reason_time": NOW_S - 20, "next_state": NodeStateFlag.RESUME})
    site.after(1)
    for name, boot_s in (("n1", NOW_S + 2), ("n2", NOW_S - 5)):
        site.comes(name, facts=NodeFacts(cpus=2, real_memory_mib=1000, boot_s=boot_s))
    assert (site.shown("n1", "n2"), site.notes) == ("idle idle", [])


@pytest.mark.parametrize(("then", "shown"), [(0x40, "idle"), (0x41, "down"), (NO_VAL, "drain")])
def test_the_drain_of_a_reboot_ends_with_it_where_the_next_state_says_so(then, shown):
    state = NodeState.IDLE | NodeFlag.DRAIN | NodeFlag.REBOOT_REQUESTED
    site = Imported(n1={"node_state": state, "reason": "new kernel", "next_state": then})
    site.after(1)
    site.comes("n1", facts=NodeFacts(cpus=2, real_memory_mib=1000, boot_s=NOW_S + 2))
    assert site.shown("n1") == shown


def test_a_prolog_of_the_controller_that_had_not_ended_is_run_anew():
    site = Imported(configuring("n1"), lines=("PrologSlurmctld=/before",))
    ((number, run),) = site.cluster.programs.items()
    assert (run.programs, outstanding(site.cluster)) == (("/before",), ())
    site.do(c.ProgramDone(number, now_s=NOW_S))
    assert outstanding(site.cluster) == (LaunchBatch(7),)


def test_a_burst_buffer_is_made_ready_for_a_job_that_has_not_been_launched():
    job = replace(configuring("n1"), burst_buffer="#BB_LUA capacity=1M pool=fast", burst_buffer_state="pre-run")
    site = Imported(job, lines=("BurstBufferType=burst_buffer/lua",))
    assert ([run.kind for run in site.cluster.programs.values()], outstanding(site.cluster)) == (["slurm_bb_paths"], ())


@pytest.mark.parametrize("state", [JobState.COMPLETED, JobState.PENDING])
def test_a_job_that_only_the_controllers_epilog_keeps_completing_comes_along(state):
    site = Imported(running(7, job_state=state | JobFlag.COMPLETING, nodes=""), lines=("EpilogSlurmctld=/after",))
    ((number, run),) = site.cluster.programs.items()
    assert (run.programs, run.job.node_names, site.job(7).is_completing) == (("/after",), ("n1",), True)
    assert (site.node("n1").jobs, site.schedule()) == ((), [])
    site.do(c.ProgramDone(number, now_s=NOW_S))
    job = site.job(7)
    assert (job.state, job.is_completing, job.node_names) == (state, False, ("n1",) if state.is_finished else ())
    assert site.notes == [("job 7", "was COMPLETING; EpilogSlurmctld will run again because it may not have finished")]


def test_a_job_that_is_completing_on_a_node_waits_for_that_and_for_the_controllers_epilog():
    site = Imported(running(7, job_state=JobState.FAILED | JobFlag.COMPLETING), lines=("EpilogSlurmctld=/after",))
    site.do(c.EpilogDone(7, "n1", now_s=NOW_S))
    assert site.job(7).is_completing
    site.do(c.ProgramDone(*site.cluster.programs, now_s=NOW_S))
    assert not site.job(7).is_completing


def test_what_an_administrator_has_excluded_from_power_saving_stays_up():
    site = Imported(kept=Kept(("n1", "c1"), (), ("down",)), c1={"node_state": UP})
    assert (site.after(100), site.cluster.settings.power.kept.states) == (["/down n2"], ("down",))


def test_the_nodes_of_an_excluded_set_stay_up_though_only_its_name_is_told():
    site = Imported(kept=Kept(("login", "c1")), c1={"node_state": UP}, c2={"node_state": UP})
    assert site.after(100) == ["/down c2"]


def test_a_job_that_has_been_given_notice_is_preempted_when_that_is_over():
    site = Imported(running(7, preempt_time=NOW_S - 10, end_time=NOW_S + 20), lines=("PreemptMode=CANCEL", PREEMPTS))
    site.do(c.ExpireJobs((7,), now_s=NOW_S + 20))
    assert site.job(7).state is JobState.PREEMPTED


@pytest.mark.parametrize(("cpus", "shown"), [(1, "inval"), (2, "idle")])
def test_an_invalid_node_stays_out_until_it_registers_with_all_that_it_should_have(cpus, shown):
    site = Imported(n1={"node_state": NodeState.IDLE | NodeFlag.DRAIN | NodeFlag.INVALID_REG, "reason": "Low CPUs"})
    site.order("n1", "resume")
    assert site.shown("n1") == "inval"
    site.comes("n1", cpus=cpus)
    assert site.shown("n1") == shown
