"""Tests for when power saving starts and stops nodes, and for the effect on their jobs."""

import json

import pytest

from flurm.bridge import configure
from flurm.bridge.info.nodes import node_alias_list
from flurm.bridge.jobs.script_environment import build_script_request
from flurm.config.errors import ConfigError
from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import Done, LaunchBatch
from flurm.core.records.enums import JobFlag, JobState, NodeFlag, NodeState, Refusal
from flurm.core.records.gres import Device
from flurm.core.records.nodes import Node
from flurm.core.records.power import POWER_SAVING_OFF
from flurm.core.records.reservations import Reservation
from flurm.core.records.tables import put_job
from flurm.core.restore import prepare_restored_state
from tests.support.core.configured_site import load_config
from tests.support.core.world import ALICE, ROOT, rejection_code, spec_and_script
from tests.support.power.site import POWER_SAVING, CloudSite

EXCLUDE_STATIC_NODES = "SuspendExcNodes=n[1-2]"


def is_configuring(site, job):
    return bool(site.job(job).flags & JobFlag.CONFIGURING)


@pytest.mark.keys("ResumeProgram", "SuspendProgram", "SuspendTime", "SuspendTimeout")
def test_nodes_power_up_for_job_and_down_after_it():
    site = CloudSite(EXCLUDE_STATIC_NODES, "SuspendTimeout=20")
    job = site.allocate("c[1-2]")
    assert site.effects == () and site.advance() == ["/up c[1-2]"] and site.node_states("c1", "c3") == "mix# idle~"
    site.boot_node("c1")
    assert site.advance(5) == [] and is_configuring(site, job)
    site.boot_node("c2")
    site.advance(5)
    assert LaunchBatch(job) in site.effects and not is_configuring(site, job)
    site.end(job)
    assert (site.advance(99), site.advance(1), site.node_states("c1")) == ([], ["/down c[1-2]"], "idle%")
    waiting = site.submit(required_nodes="c1")
    site.boot_node("c1")
    assert (site.advance(19), site.schedule(), site.node_states("c1")) == ([], [], "idle%")
    assert (site.advance(1), site.schedule(), site.advance()) == ([], [waiting], ["/up c1"])


def test_time_limit_starts_after_nodes_boot():
    site = CloudSite(EXCLUDE_STATIC_NODES, "ResumeTimeout=600")
    job = site.allocate("c1", time_limit_min=1)
    site.advance()
    site.advance(300)
    site.boot_node("c1")
    site.advance()
    assert (site.state(job), site.job(job).start_s, site.job(job).end_s) == (JobState.RUNNING, 1300, 1360)


@pytest.mark.parametrize("node_first", [True, False])
def test_a_job_waits_for_both_its_nodes_and_its_prolog(node_first):
    site = CloudSite("PrologSlurmctld=/before")
    job = site.allocate("c1")
    site.advance()
    events = [lambda: site.boot_node("c1"), lambda: site.do(c.ProgramDone(now_s=1000, id=site.job(job).prolog_run))]
    for event in events if node_first else events[::-1]:
        assert is_configuring(site, job)
        event()
        site.advance()
    assert site.job(job).launch == "wanted"


def test_running_then_booting_nodes_are_preferred_regardless_of_weight():
    site = CloudSite()
    site.do(c.UpdateNode(now_s=1000, user_id=ROOT, names="n[1-2]", changes={"weight": 99}))
    site.set_node_state("c3", "power_up")
    assert site.advance() == ["/up c3"]
    job = site.submit(min_nodes=3)
    assert site.schedule() == [job] and site.nodes_of(job) == ["c3", "n1", "n2"]


@pytest.mark.keys("ResumeFailProgram")
def test_job_is_requeued_to_other_nodes_after_partial_boot_failure():
    site = CloudSite(EXCLUDE_STATIC_NODES)
    job = site.submit(partition="cloud", min_nodes=2)
    site.schedule(), site.advance(), site.boot_node("c1")
    assert (site.advance(60), site.advance(1)) == ([], ["/fail c2"])
    assert (site.node_states("c2"), site.node("c2").reason) == ("down~", "ResumeTimeout reached")
    site.finish_epilogs(job)
    assert site.schedule() == [job] and site.nodes_of(job) == ["c1", "c3"]


def test_resume_timeout_fails_no_requeue_job_and_kills_program():
    site = CloudSite(EXCLUDE_STATIC_NODES)
    job = site.allocate("c[1-2]", requeue=False)
    assert site.advance(finish_programs=False) == ["/up c[1-2]"]
    site.advance(61)
    assert site.state(job) is JobState.NODE_FAIL and not site.cluster.active and not site.cluster.programs


@pytest.mark.keys("SchedulerParameters.requeue_on_resume_failure")
def test_requeue_on_resume_failure_applies_only_before_launch():
    site = CloudSite(EXCLUDE_STATIC_NODES, "SchedulerParameters=requeue_on_resume_failure")
    waiting, running = site.allocate("c1", requeue=False), site.allocate("n1", requeue=False)
    site.advance(), site.advance(61), site.set_node_state("n1", "down", reason="broken")
    assert (site.state(waiting), site.state(running)) == (JobState.PENDING, JobState.NODE_FAIL)


@pytest.mark.keys("SlurmctldParameters.max_powered_nodes")
def test_max_powered_nodes_is_enforced():
    site = CloudSite(EXCLUDE_STATIC_NODES, "SlurmctldParameters=max_powered_nodes=3")
    first, second, same_node, small = (site.submit(required_nodes=name) for name in ("c1", "c2", "c1", "n1"))
    assert site.schedule() == [first, same_node, small] and site.job(second).reason == "MaxPoweredUpNodes"
    assert rejection_code(site.set_node_state("c3", "power_up")) is Refusal.MAX_POWERED_NODES
    assert site.advance() == ["/up c1"] and site.schedule() == []
    site.set_node_state("n2", "power_down"), site.advance()
    assert site.schedule() == [second]


def test_max_powered_nodes_counts_all_hetjob_components():
    site = CloudSite(EXCLUDE_STATIC_NODES, "SlurmctldParameters=max_powered_nodes=3")
    first, second = (
        c.SubmitJob(**spec_and_script(user_id=ALICE, required_nodes=name), now_s=site.now_s) for name in ("c1", "c2")
    )
    job = site.do(first.with_(other_components=(second,))).job_id
    assert site.schedule() == [] and site.job(job).reason == "MaxPoweredUpNodes"


@pytest.mark.parametrize("names", [("n1", "c1"), ("c1", "n1"), ("c2", "c1")])
def test_hetjob_time_limit_starts_after_last_node_boots(names):
    site = CloudSite(EXCLUDE_STATIC_NODES, "ResumeTimeout=600")
    first, second = (
        spec_and_script(user_id=ALICE, required_nodes=name, time_limit_min=2) | {"now_s": site.now_s} for name in names
    )
    site.do(c.SubmitJob(**first, other_components=(c.SubmitJob(**second),)))
    components = site.schedule()
    site.advance(), site.boot_node("c2"), site.advance(), site.advance(200), site.boot_node("c1"), site.advance()
    assert [(site.job(job_id).launch, site.job(job_id).end_s) for job_id in components] == [
        ("wanted", site.now_s + 120)
    ] * 2


def test_late_node_stays_down_and_is_powered_down():
    site = CloudSite(EXCLUDE_STATIC_NODES)
    site.set_node_state("c1", "power_up"), site.advance(), site.advance(61), site.boot_node("c1")
    assert (site.node_states("c1"), site.advance(100)) == ("down", ["/down c1"])
    assert site.set_node_state("c1", "resume") == Done() and site.node_states("c1") == "idle~"


def test_setting_booting_node_down_requeues_job():
    site = CloudSite(EXCLUDE_STATIC_NODES)
    job = site.allocate("c1")
    site.advance(), site.set_node_state("c1", "down", reason="no capacity")
    assert site.state(job) is JobState.PENDING
    assert (site.advance(61), site.node_states("c1"), site.node("c1").reason) == (["/fail c1"], "down~", "no capacity")


def test_cancelled_job_does_not_wait_for_booting_nodes():
    site = CloudSite(EXCLUDE_STATIC_NODES)
    job = site.allocate("c1")
    site.advance(), site.kill(job), site.advance()
    assert not site.cluster.active and site.node_states("c1") == "idle#"


def test_missed_heartbeats_are_ignored_for_off_or_booting_nodes():
    site = CloudSite(EXCLUDE_STATIC_NODES)
    site.allocate("c1"), site.advance()
    site.do(c.NodesMissing(now_s=1000, names=("c1", "c2"), down=True))
    assert site.node_states("c1", "c2") == "mix# idle~"


@pytest.mark.parametrize("case", ["too small", "with an earlier run"])
def test_job_is_requeued_if_node_boots_invalid_or_with_stale_job(case):
    site = CloudSite(EXCLUDE_STATIC_NODES)
    job = site.allocate("c1")
    site.advance()
    site.do(c.BatchEnded(now_s=1000, job_id=job, node="c1", exit_status=9))
    site.boot_node("c1", **({"cpus": 1} if case == "too small" else {"jobs": (job,)}))
    assert (site.state(job), site.job(job).restarts) == (JobState.PENDING, 1)


def test_gpus_are_allocated_by_count_and_bound_at_registration():
    site = CloudSite(EXCLUDE_STATIC_NODES, "GresTypes=gpu", "NodeName=g CPUs=2 RealMemory=1000 Gres=gpu:3 State=CLOUD")
    jobs = [site.allocate("g", tres_per_node=f"gres:gpu:{count}") for count in (1, 2)]
    site.advance()
    site.boot_node("g", reported_gres=tuple(Device("gpu", index, "a100") for index in range(3)))
    assert [[device.index for device in site.job(job).allocation.shares[0].gres] for job in jobs] == [[0], [1, 2]]
    site.advance()
    for job in jobs:
        site.end(job)
    assert site.node("g").used_gres == ()


@pytest.mark.keys("ResumeRate", "SuspendRate")
def test_resume_and_suspend_rates_apply_with_oldest_job_first():
    site = CloudSite("ResumeRate=3", "SuspendRate=1", "ResumeTimeout=500")
    site.allocate("c[3-4]"), site.allocate("c[1-2]")
    assert (site.advance(), site.advance(59), site.advance(1)) == (["/up c[1,3-4]"], [], ["/up c2"])
    assert (site.advance(40), site.advance(59), site.advance(1)) == (["/down n1"], [], ["/down n2"])


@pytest.mark.keys("SuspendExcNodes", "SuspendExcParts", "SuspendExcStates")
@pytest.mark.parametrize(
    ("lines", "powered_down"),
    [
        ((), "c[1-3],n[1-2]"),
        (("SuspendExcNodes=n1,c[1-4]:1",), "c[2-3],n2"),
        (("NodeSet=own Nodes=n[1-2]", "SuspendExcNodes=own"), "c[1-3]"),
        (("SuspendExcParts=cloud",), "n[1-2]"),
        (("SuspendExcStates=drain",), "c[1-2],n[1-2]"),
        (("SuspendExcStates=CLOUD",), "n[1-2]"),
    ],
)
def test_excluded_nodes_stay_up(lines, powered_down):
    site = CloudSite(*lines)
    site.boot_node("c1"), site.boot_node("c2"), site.boot_node("c3"), site.set_node_state("c3", "drain", reason="fan")
    assert site.advance(100) == [f"/down {powered_down}"]
    assert site.advance(1000) == []


def test_nodes_that_are_reserved_or_planned_for_a_job_may_be_excluded():
    site = CloudSite("SuspendExcStates=RESERVED,PLANNED")
    site.boot_node("c1")
    waiting = site.job(site.submit()).with_(planned_nodes=site.cluster.mask_of(["n2"]))
    reservation = Reservation(id=1, name="r", start_s=0, end_s=9999, nodes=("n1",), has_begun=True)
    site.cluster = put_job(site.cluster, waiting).with_(reservations=site.cluster.reservations.set("r", reservation))
    assert site.advance(100) == ["/down c1"]


def test_power_up_cancels_power_down_but_keeps_earlier_drain():
    site = CloudSite(EXCLUDE_STATIC_NODES)
    (
        site.set_node_state("n2", "drain", reason="fan"),
        site.set_node_state("n[1-2]", "power_down_asap"),
        site.set_node_state("n[1-2]", "power_up"),
    )
    assert (site.advance(), site.node_states("n1", "n2")) == ([], "idle drain")


@pytest.mark.keys("ReconfigFlags.KeepPowerSaveSettings")
@pytest.mark.parametrize(("flags", "powered_down"), [("", "n[1-2]"), ("ReconfigFlags=KeepPowerSaveSettings", "n2")])
def test_runtime_exclusions_are_admin_only_and_reset_by_reconfigure(flags, powered_down):
    site = CloudSite(flags)
    command = c.SetSuspendExclusions(now_s=1000, user_id=ROOT, kind="nodes", values=("n1",))
    assert rejection_code(site.do(command.with_(user_id=ALICE))) is Refusal.PERMISSION
    assert rejection_code(site.do(command.with_(values=("n1:x",)))) is Refusal.INVALID_NODE_NAME
    assert rejection_code(site.do(command.with_(kind="states"))) is Refusal.INVALID_NODE_STATE
    assert site.do(command) == Done()
    site.configure(*POWER_SAVING, flags)
    assert site.advance(100) == [f"/down {powered_down}"]


def test_runtime_exclusions_survive_restart_with_same_config():
    site = CloudSite()
    site.do(c.SetSuspendExclusions(now_s=1000, user_id=ROOT, kind="nodes", values=("n1",)))
    site.do(configure.build_configure_command(site.config, now_s=1000, keep_changes=True))
    assert site.advance(100) == ["/down n2"]


@pytest.mark.keys("PartitionName.SuspendTime", "PartitionName.SuspendTimeout", "PartitionName.ResumeTimeout")
def test_node_uses_longest_timeouts_of_its_partitions():
    site = CloudSite(
        "PartitionName=a Nodes=n[1-2],c1 SuspendTime=10 SuspendTimeout=5 ResumeTimeout=7",
        "PartitionName=b Nodes=n2 SuspendTime=INFINITE",
    )
    site.set_node_state("c1", "power_up"), site.advance()
    assert (site.advance(8), site.advance(2), site.advance(5)) == (["/fail c1"], ["/down n1"], [])
    assert (site.advance(10_000), site.node_states("n1", "n2")) == ([], "idle~ idle")


@pytest.mark.keys("PartitionName.PowerDownOnIdle")
def test_power_down_on_idle_stops_node_after_job():
    site = CloudSite("PartitionName=once Nodes=n1 PowerDownOnIdle=YES")
    job = site.start(partition="once")
    assert site.advance() == []
    site.end(job)
    assert site.advance() == ["/down n1"]


@pytest.mark.keys("SlurmctldParameters.idle_on_node_suspend")
@pytest.mark.parametrize(
    ("line", "expected"), [("", "down% drain%"), ("SlurmctldParameters=idle_on_node_suspend", "idle% idle%")]
)
def test_idle_on_node_suspend_clears_down_and_drain(line, expected):
    site = CloudSite(line)
    site.set_node_state("n1", "down", reason="x"), site.set_node_state("n2", "drain", reason="x"), site.advance(100)
    assert site.node_states("n1", "n2") == expected


def test_idle_on_node_suspend_keeps_reason_until_next_boot():
    site = CloudSite(EXCLUDE_STATIC_NODES, "SlurmctldParameters=idle_on_node_suspend")
    site.set_node_state("c[1-2]", "power_down_force", reason="none in stock"), site.advance(), site.advance(30)
    assert (site.node_states("c1"), site.node("c1").reason) == ("idle~", "none in stock")
    site.set_node_state("c[1-2]", "power_up"), site.advance(), site.boot_node("c1"), site.advance(61)
    assert (site.node("c1").reason, site.node("c2").reason) == (None, "ResumeTimeout reached")


@pytest.mark.parametrize(("state", "expected"), [("idle", "idle%"), ("resume", "idle~")])
def test_only_resume_clears_powering_down(state, expected):
    site = CloudSite(EXCLUDE_STATIC_NODES)
    site.set_node_state("c1", "down", reason="x"), site.set_node_state("c1", "power_down"), site.advance()
    site.set_node_state("c1", state)
    assert site.node_states("c1") == expected


@pytest.mark.parametrize(
    ("state", "expected", "is_schedulable", "job_state"),
    [
        ("power_down", "mix!", True, JobState.RUNNING),
        ("power_down_asap", "drng!", False, JobState.RUNNING),
        ("power_down_force", "drng!", False, JobState.PENDING),
    ],
)
def test_admin_can_power_down_busy_excluded_node(state, expected, is_schedulable, job_state):
    site = CloudSite(EXCLUDE_STATIC_NODES)
    job = site.start(required_nodes="n1")
    assert rejection_code(site.set_node_state("n1", state, user=ALICE)) is Refusal.USER_ID_MISSING
    site.set_node_state("n1", state)
    assert (site.node_states("n1"), site.node("n1").is_schedulable, site.state(job)) == (
        expected,
        is_schedulable,
        job_state,
    )
    assert site.advance() == []
    site.end(job)
    assert (site.advance(), site.advance(30), site.node_states("n1")) == (["/down n1"], [], "idle~")


@pytest.mark.parametrize("state", ["power_down", "power_down_asap"])
def test_booting_node_set_down_is_powered_down_immediately(state):
    site = CloudSite(EXCLUDE_STATIC_NODES, "ResumeTimeout=500")
    site.set_node_state("c[1-2]", "power_up"), site.advance()
    site.set_node_state("c1", "down", reason="none in stock"), site.set_node_state("c[1-2]", state)
    assert site.advance() == ["/down c1"]
    assert site.node("c2").flags & NodeFlag.POWERING_UP


def set_instances(site, names, ids, types="small"):
    changes = {"instance_id": ids, "instance_type": types}
    return site.do(c.UpdateNode(now_s=site.now_s, user_id=0, names=names, changes=changes))


def instances(site, *names):
    return [(site.node(name).instance_id, site.node(name).instance_type) for name in names]


def test_instance_lists_are_assigned_one_per_node():
    site = CloudSite(EXCLUDE_STATIC_NODES)
    set_instances(site, "c[1-2]", "i-0a1,i-0b2")
    assert rejection_code(set_instances(site, "c[1-2]", "i-[1-3]")) is Refusal.INVALID_NODE_NAME
    assert instances(site, "c1", "c2") == [("i-0a1", "small"), ("i-0b2", "small")]
    set_instances(site, "c[1-2]", None, "small,large")
    assert instances(site, "c1", "c2") == [(None, "small"), (None, "large")]


def test_instance_fields_are_cleared_after_power_down_completes():
    site = CloudSite(EXCLUDE_STATIC_NODES)
    site.set_node_state("c[1-2]", "power_up"), site.advance(), set_instances(site, "c[1-2]", "i-[1-2]")
    site.set_node_state("c[1-2]", "power_down_force")
    assert (site.advance(), instances(site, "c1", "c2")) == (["/down c[1-2]"], [("i-1", "small"), ("i-2", "small")])
    site.set_node_state("c2", "resume"), site.advance(30)
    assert instances(site, "c1", "c2") == [(None, None)] * 2


def update_node(site, names, **changes):
    return site.do(c.UpdateNode(now_s=site.now_s, user_id=ROOT, names=names, changes=changes))


def address_and_hostname(site, name):
    return site.node(name).address, site.node(name).hostname


@pytest.mark.parametrize("line", ["", "NodeAddr=10.9.9.9 NodeHostname=gate"])
@pytest.mark.parametrize("is_resumed", [False, True])
def test_updated_cloud_address_lasts_until_power_down(line, is_resumed):
    lines = EXCLUDE_STATIC_NODES, f"NodeName=far State=CLOUD {line}"
    site = CloudSite(*lines)
    before = address_and_hostname(site, "far")
    site.set_node_state("far", "power_up"), site.advance()
    update_node(site, "far", address="10.0.0.6"), update_node(site, "far", address="10.0.0.7", hostname="vm")
    site.configure(*POWER_SAVING, *lines, "MinJobAge=5")
    site.set_node_state("far", "power_down_force")
    assert (site.advance(), address_and_hostname(site, "far")) == (["/down far"], ("10.0.0.7", "vm"))
    site.set_node_state("far", "resume") if is_resumed else site.advance(30)
    assert address_and_hostname(site, "far") == before


def test_power_down_restores_currently_configured_address():
    site = CloudSite(EXCLUDE_STATIC_NODES, "NodeName=far State=CLOUD NodeAddr=10.9.9.8")
    update_node(site, "far", address="10.0.0.7")
    site.configure(*POWER_SAVING, EXCLUDE_STATIC_NODES, "NodeName=far State=CLOUD NodeAddr=10.9.9.9")
    site.set_node_state("far", "power_down"), site.advance(), site.advance(30)
    assert site.node("far").address == "10.9.9.9"


def test_non_cloud_node_keeps_updated_address():
    site = CloudSite()
    (
        update_node(site, "n1", address="10.0.0.7"),
        site.set_node_state("n1", "power_down"),
        site.advance(),
        site.advance(30),
    )
    assert (site.node_states("n1"), site.node("n1").address) == ("idle~", "10.0.0.7")


@pytest.mark.parametrize("case", ["in time", "resumed", "never came"])
def test_active_features_are_reset_for_next_instance(case):
    site = CloudSite(EXCLUDE_STATIC_NODES)
    update_node(site, "c1", features=("red", "blue"), active_features=("red",), instance_id="i-1")
    site.set_node_state("c1", "power_up"), site.advance()
    if case != "never came":
        site.set_node_state("c1", "power_down_force"), site.advance()
    shape = site.cluster.shape_version
    if case != "resumed":
        site.advance(61)
    site.set_node_state("c1", "resume")
    assert site.cluster.shape_version > shape and site.node("c1").instance_id is None
    site.allocate("c1", features="blue")


@pytest.mark.parametrize(
    ("state", "next_state", "expected"),
    [
        ("power_down", "resume", "mix!"),
        ("power_down", "idle", "mix!"),
        ("power_down_asap", "resume", "mix!"),
        ("power_down_asap", "idle", "drng!"),
    ],
)
def test_resume_does_not_cancel_power_down(state, next_state, expected):
    site = CloudSite(EXCLUDE_STATIC_NODES)
    job = site.allocate("n1")
    site.set_node_state("n1", state), site.set_node_state("n1", next_state)
    assert site.node_states("n1") == expected
    site.end(job)
    assert site.advance() == ["/down n1"]


def test_forced_power_down_runs_despite_immediate_resume():
    site = CloudSite(EXCLUDE_STATIC_NODES)
    site.set_node_state("c1", "power_up"), site.advance()
    site.set_node_state("c1", "power_down_force"), site.set_node_state("c1", "resume")
    assert site.advance() == ["/down c1"]


@pytest.mark.parametrize("next_state", ["resume", "idle"])
def test_resuming_powered_down_node_ignores_reason(next_state):
    site = CloudSite(EXCLUDE_STATIC_NODES)
    site.set_node_state("c1", "down", reason="failed"), site.set_node_state("c1", next_state, reason="recovered")
    assert (site.node_states("c1"), site.node("c1").reason) == ("idle~", None)


def test_a_cloud_node_can_be_powered_up_as_soon_as_it_is_created():
    site = CloudSite(EXCLUDE_STATIC_NODES, "MaxNodeCount=10")
    flags = NodeFlag.CLOUD | NodeFlag.POWERED_DOWN
    node = Node("d", 0, state=NodeState.IDLE, flags=flags, declared="created")
    site.do(c.CreateNodes(now_s=1000, user_id=ROOT, nodes=(node,)))
    update_node(site, "d", instance_id="i-1"), site.set_node_state("d", "power_up")
    assert (site.advance(), site.node("d").instance_id) == (["/up d"], "i-1")


def test_one_program_at_a_time_is_run_for_a_node():
    site = CloudSite(EXCLUDE_STATIC_NODES, "ResumeTimeout=500")
    site.allocate("c1"), site.advance(finish_programs=False), site.set_node_state("c1", "power_down_force")
    assert site.advance(10) == []
    site.do(c.ProgramDone(now_s=site.now_s, id=site.node("c1").power_run))
    assert (site.advance(finish_programs=False), site.advance(100), site.node_states("c1")) == (
        ["/down c1"],
        [],
        "idle%",
    )
    assert site.cluster.programs[site.node("c1").power_run].limit_s == 500


def test_new_leader_restarts_resume_timeout():
    site = CloudSite(EXCLUDE_STATIC_NODES, "ResumeRate=1")
    site.allocate("c[1-2]"), site.advance(finish_programs=False)
    assert snapshot.load(snapshot.dump(site.cluster)) == site.cluster
    site.now_s += 50
    site.do(c.PowerSaveTick(now_s=site.now_s, is_new_leader=True))
    assert (site.advance(9), site.advance(51), site.advance(1)) == ([], ["/up c2"], ["/fail c1"])


def test_disabling_power_saving_requeues_jobs_waiting_for_boot():
    site = CloudSite()
    job = site.allocate("n1,c1")
    site.advance(), site.configure(), site.finish_epilogs(job)
    assert site.state(job) is JobState.PENDING and site.schedule() == [] and site.node_states("c1") == "idle~"
    assert rejection_code(site.set_node_state("c1", "power_up")) is Refusal.INVALID_NODE_STATE
    site.boot_node("c1")
    assert site.schedule() == [job] and not is_configuring(site, job)


def test_created_cloud_node_is_powered_up_on_demand():
    site = CloudSite("MaxNodeCount=10")
    flags = NodeFlag.CLOUD | NodeFlag.POWERED_DOWN
    node = Node("d", 0, cpus=2, real_memory_mib=1000, state=NodeState.IDLE, flags=flags, declared="created")
    site.do(c.CreateNodes(now_s=1000, user_id=ROOT, nodes=(node,))), site.advance()
    job = site.allocate("d")
    assert site.advance() == ["/up d"]
    site.boot_node("d", dynamic_node=node.with_(address="10.0.0.9")), site.advance()
    assert node_alias_list(site.cluster, site.job(job)) == "d:[10.0.0.9]:d" and not is_configuring(site, job)


def test_address_list_is_assigned_one_per_node():
    site = CloudSite()
    command = c.UpdateNode(now_s=1000, user_id=ROOT, names="c[1-2]", changes={"address": "10.0.0.7,fd00::9"})
    assert rejection_code(site.do(command.with_(names="c[1-3]"))) is Refusal.INVALID_NODE_NAME
    site.do(command)
    assert (site.node("c1").address, site.node("c2").address) == ("10.0.0.7", "fd00::9")


def test_resume_file_lists_jobs():
    site = CloudSite()
    job = site.allocate("n1,c1")
    site.advance(finish_programs=False)
    (run,) = site.cluster.programs.values()
    resume_file = json.loads(build_script_request(run, 0, site.cluster, site.config)["files"]["SLURM_RESUME_FILE"])
    assert [(entry["job_id"], entry["nodes_resume"]) for entry in resume_file["jobs"]] == [(job, "c1")]
    assert resume_file["all_nodes_resume"] == "c1" and node_alias_list(site.cluster, site.job(job)) == "TBD"


@pytest.mark.parametrize("missing", ["ResumeProgram", "SuspendProgram", "SuspendTime"])
def test_incomplete_config_disables_power_saving_with_warning(missing):
    site = CloudSite()
    site.configure(*(line for line in POWER_SAVING if not line.startswith(missing)))
    assert site.cluster.settings.power is None and POWER_SAVING_OFF in site.config.warnings


@pytest.mark.parametrize("line", ["SuspendExcNodes=n[1-2]:many", "SuspendExcNodes=n[1-", "SuspendExcStates=BUSY"])
def test_invalid_exclusion_is_rejected(line):
    with pytest.raises(ConfigError, match=line.partition("=")[0]):
        load_config(*POWER_SAVING, line)


def test_restore_powers_down_nodes_that_were_off_in_backup():
    """They may have been powered up since the backup was taken."""
    site = CloudSite(EXCLUDE_STATIC_NODES, "SlurmctldParameters=idle_on_node_suspend")
    site.boot_node("c1")
    assert site.advance(100) == ["/down c1"] and site.set_node_state("c3", "drain", reason="too dear")
    job = site.allocate("c4")
    site.cluster = snapshot.load(snapshot.dump(prepare_restored_state(site.cluster)))
    assert site.advance(30) == ["/up c4", "/down c2", "/down c1"]
    site.boot_node("c4")
    assert site.advance(30) == [] and site.node_states("c1", "c2", "c3") == "idle~ idle~ drain~"
    site.end(job)
    assert site.advance(99) == []


def test_cloud_node_that_was_up_in_backup_must_reregister():
    site = CloudSite()
    site.boot_node("c1")
    site.cluster = prepare_restored_state(site.cluster)
    site.configure(*POWER_SAVING)
    assert site.node_states("c1") == "unk"


@pytest.mark.parametrize("state", ["drain", "fail"])
@pytest.mark.parametrize("is_booting", [False, True])
def test_draining_node_before_boot_requeues_its_job(state, is_booting):
    site = CloudSite(EXCLUDE_STATIC_NODES)
    waiting, other, running = site.allocate("c1"), site.allocate("c2"), site.allocate("n1")
    if is_booting:
        site.advance()
    assert site.set_node_state("c1,n1", state, reason="bad image") == Done()
    assert [site.state(job) for job in (waiting, other, running)] == [JobState.PENDING, *[JobState.RUNNING] * 2]
    site.advance()
    assert (site.node("c1").jobs, site.node("c1").is_out_of_service, site.node("c1").reason) == ((), True, "bad image")


@pytest.mark.parametrize("next_state", ["resume", "idle"])
def test_resumed_node_gets_no_job_until_forced_power_down_completes(next_state):
    site = CloudSite(EXCLUDE_STATIC_NODES)
    site.set_node_state("c1", "power_up"), site.advance()
    job = site.submit(required_nodes="c1")
    site.set_node_state("c1", "power_down_force"), site.set_node_state("c1", next_state)
    assert (site.schedule(), site.advance(), site.advance(30), site.node_states("c1")) == (
        [],
        ["/down c1"],
        [],
        "idle~",
    )
    assert site.schedule() == [job]
