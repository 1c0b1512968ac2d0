"""The rules of power saving: who is powered up and down when, and what becomes of jobs meanwhile."""

from __future__ import annotations

import json

import pytest

from flurm.bridge import configure
from flurm.bridge.jobs.programs import order_of
from flurm.bridge.shown.nodes import aliases
from flurm.config.errors import ConfigError
from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import Done, LaunchBatch
from flurm.core.records.enums import JobFlag, JobState, NodeFlag, NodeState, Refusal
from flurm.core.records.gres import Device
from flurm.core.records.nodes import Node
from flurm.core.records.power import IS_OFF
from flurm.core.records.reservations import Reservation
from flurm.core.records.tables import put
from flurm.core.restoring import restored
from tests.core.site import configured
from tests.core.world import ALICE, ROOT, asked, code
from tests.power.site import SAVING, Cloud

KEPT = "SuspendExcNodes=n[1-2]"


def is_configuring(site, job):
    return bool(site.job(job).flags & JobFlag.CONFIGURING)


@pytest.mark.keys("ResumeProgram", "SuspendProgram", "SuspendTime", "SuspendTimeout")
def test_nodes_come_for_a_job_and_go_after_it():
    site = Cloud(KEPT, "SuspendTimeout=20")
    job = site.place("c[1-2]")
    assert site.effects == () and site.after() == ["/up c[1-2]"] and site.shown("c1", "c3") == "mix# idle~"
    site.comes("c1")
    assert site.after(5) == [] and is_configuring(site, job)
    site.comes("c2")
    site.after(5)
    assert LaunchBatch(job) in site.effects and not is_configuring(site, job)
    site.end(job)
    assert (site.after(99), site.after(1), site.shown("c1")) == ([], ["/down c[1-2]"], "idle%")
    waiting = site.submit(required_nodes="c1")
    site.comes("c1")
    assert (site.after(19), site.schedule(), site.shown("c1")) == ([], [], "idle%")
    assert (site.after(1), site.schedule(), site.after()) == ([], [waiting], ["/up c1"])


def test_the_time_of_a_job_begins_when_its_nodes_are_there():
    site = Cloud(KEPT, "ResumeTimeout=600")
    job = site.place("c1", time_limit_min=1)
    site.after()
    site.after(300)
    site.comes("c1")
    site.after()
    assert (site.state(job), site.job(job).start_s, site.job(job).end_s) == (JobState.RUNNING, 1300, 1360)


@pytest.mark.parametrize("node_first", [True, False])
def test_a_job_waits_for_both_its_nodes_and_its_prolog(node_first):
    site = Cloud("PrologSlurmctld=/before")
    job = site.place("c1")
    site.after()
    events = [lambda: site.comes("c1"), lambda: site.do(c.ProgramDone(now_s=1000, id=site.job(job).prolog_run))]
    for event in events if node_first else events[::-1]:
        assert is_configuring(site, job)
        event()
        site.after()
    assert site.job(job).launch == "wanted"


def test_nodes_that_are_there_come_first_whatever_their_weight_then_those_on_their_way():
    site = Cloud()
    site.do(c.UpdateNode(now_s=1000, user_id=ROOT, names="n[1-2]", changes={"weight": 99}))
    site.order("c3", "power_up")
    assert site.after() == ["/up c3"]
    job = site.submit(min_nodes=3)
    assert site.schedule() == [job] and site.nodes_of(job) == ["c3", "n1", "n2"]


@pytest.mark.keys("ResumeFailProgram")
def test_half_of_the_nodes_come_and_the_job_goes_on_with_others():
    site = Cloud(KEPT)
    job = site.submit(partition="cloud", min_nodes=2)
    site.schedule(), site.after(), site.comes("c1")
    assert (site.after(60), site.after(1)) == ([], ["/fail c2"])
    assert (site.shown("c2"), site.node("c2").reason) == ("down~", "ResumeTimeout reached")
    site.clean(job)
    assert site.schedule() == [job] and site.nodes_of(job) == ["c1", "c3"]


def test_a_job_that_may_not_be_requeued_fails_and_a_program_that_hangs_is_ended():
    site = Cloud(KEPT)
    job = site.place("c[1-2]", requeue=False)
    assert site.after(ending=False) == ["/up c[1-2]"]
    site.after(61)
    assert site.state(job) is JobState.NODE_FAIL and not site.cluster.active and not site.cluster.programs


@pytest.mark.keys("SchedulerParameters.requeue_on_resume_failure")
def test_a_site_may_have_it_requeued_all_the_same_while_nothing_of_it_has_run():
    site = Cloud(KEPT, "SchedulerParameters=requeue_on_resume_failure")
    waiting, running = site.place("c1", requeue=False), site.place("n1", requeue=False)
    site.after(), site.after(61), site.order("n1", "down", reason="broken")
    assert (site.state(waiting), site.state(running)) == (JobState.PENDING, JobState.NODE_FAIL)


@pytest.mark.keys("SlurmctldParameters.max_powered_nodes")
def test_no_more_nodes_are_powered_up_than_the_site_allows():
    site = Cloud(KEPT, "SlurmctldParameters=max_powered_nodes=3")
    first, second, beside, small = (site.submit(required_nodes=name) for name in ("c1", "c2", "c1", "n1"))
    assert site.schedule() == [first, beside, small] and site.job(second).reason == "MaxPoweredUpNodes"
    assert code(site.order("c3", "power_up")) is Refusal.MAX_POWERED_NODES
    assert site.after() == ["/up c1"] and site.schedule() == []
    site.order("n2", "power_down"), site.after()
    assert site.schedule() == [second]


def test_the_parts_of_a_job_count_together_for_that():
    site = Cloud(KEPT, "SlurmctldParameters=max_powered_nodes=3")
    one, other = (c.SubmitJob(**asked(user_id=ALICE, required_nodes=name), now_s=site.now_s) for name in ("c1", "c2"))
    job = site.do(one.with_(followers=(other,))).job_id
    assert site.schedule() == [] and site.job(job).reason == "MaxPoweredUpNodes"


@pytest.mark.parametrize("names", [("n1", "c1"), ("c1", "n1"), ("c2", "c1")])
def test_the_time_of_all_parts_of_a_job_begins_when_the_last_node_is_there(names):
    site = Cloud(KEPT, "ResumeTimeout=600")
    one, other = (asked(user_id=ALICE, required_nodes=name, time_limit_min=2) | {"now_s": site.now_s} for name in names)
    site.do(c.SubmitJob(**one, followers=(c.SubmitJob(**other),)))
    parts = site.schedule()
    site.after(), site.comes("c2"), site.after(), site.after(200), site.comes("c1"), site.after()
    assert [(site.job(each).launch, site.job(each).end_s) for each in parts] == [("wanted", site.now_s + 120)] * 2


def test_a_node_that_comes_too_late_stays_down_and_is_powered_down_again():
    site = Cloud(KEPT)
    site.order("c1", "power_up"), site.after(), site.after(61), site.comes("c1")
    assert (site.shown("c1"), site.after(100)) == ("down", ["/down c1"])
    assert site.order("c1", "resume") == Done() and site.shown("c1") == "idle~"


def test_a_resume_program_may_say_that_a_node_will_not_come():
    site = Cloud(KEPT)
    job = site.place("c1")
    site.after(), site.order("c1", "down", reason="no capacity")
    assert site.state(job) is JobState.PENDING
    assert (site.after(61), site.shown("c1"), site.node("c1").reason) == (["/fail c1"], "down~", "no capacity")


def test_a_cancelled_job_does_not_wait_for_nodes_that_are_not_there():
    site = Cloud(KEPT)
    job = site.place("c1")
    site.after(), site.kill(job), site.after()
    assert not site.cluster.active and site.shown("c1") == "idle#"


def test_silence_is_nothing_against_a_node_that_is_not_there():
    site = Cloud(KEPT)
    site.place("c1"), site.after()
    site.do(c.NodesMissing(now_s=1000, names=("c1", "c2"), down=True))
    assert site.shown("c1", "c2") == "mix# idle~"


@pytest.mark.parametrize("how", ["too small", "with an earlier run"])
def test_a_job_does_not_start_on_a_node_that_comes_unfit(how):
    site = Cloud(KEPT)
    job = site.place("c1")
    site.after()
    site.do(c.BatchEnded(now_s=1000, job_id=job, node="c1", exit_status=9))
    site.comes("c1", **({"cpus": 1} if how == "too small" else {"jobs": (job,)}))
    assert (site.state(job), site.job(job).restarts) == (JobState.PENDING, 1)


def test_cards_are_promised_by_number_and_named_when_the_node_comes():
    site = Cloud(KEPT, "GresTypes=gpu", "NodeName=g CPUs=2 RealMemory=1000 Gres=gpu:3 State=CLOUD")
    jobs = [site.place("g", tres_per_node=f"gres:gpu:{count}") for count in (1, 2)]
    site.after()
    site.comes("g", found=tuple(Device("gpu", index, "a100") for index in range(3)))
    assert [[each.index for each in site.job(job).allocation.shares[0].gres] for job in jobs] == [[0], [1, 2]]
    site.after()
    for job in jobs:
        site.end(job)
    assert site.node("g").used_gres == ()


@pytest.mark.keys("ResumeRate", "SuspendRate")
def test_at_most_so_many_a_minute_and_the_oldest_job_first():
    site = Cloud("ResumeRate=3", "SuspendRate=1", "ResumeTimeout=500")
    site.place("c[3-4]"), site.place("c[1-2]")
    assert (site.after(), site.after(59), site.after(1)) == (["/up c[1,3-4]"], [], ["/up c2"])
    assert (site.after(40), site.after(59), site.after(1)) == (["/down n1"], [], ["/down n2"])


@pytest.mark.keys("SuspendExcNodes", "SuspendExcParts", "SuspendExcStates")
@pytest.mark.parametrize(
    ("lines", "going"),
    [
        ((), "c[1-3],n[1-2]"),
        (("SuspendExcNodes=n1,c[1-4]:1",), "c[2-3],n2"),
        (("NodeSet=own Nodes=n[1-2]", "SuspendExcNodes=own"), "c[1-3]"),
        (("SuspendExcParts=cloud",), "n[1-2]"),
        (("SuspendExcStates=drain",), "c[1-2],n[1-2]"),
        (("SuspendExcStates=CLOUD",), "n[1-2]"),
    ],
)
def test_what_is_excluded_stays(lines, going):
    site = Cloud(*lines)
    site.comes("c1"), site.comes("c2"), site.comes("c3"), site.order("c3", "drain", reason="fan")
    assert site.after(100) == [f"/down {going}"]
    assert site.after(1000) == []


def test_nodes_that_are_reserved_or_planned_for_a_job_may_be_excluded():
    site = Cloud("SuspendExcStates=RESERVED,PLANNED")
    site.comes("c1")
    waiting = site.job(site.submit()).with_(planned_nodes=site.cluster.mask_of(["n2"]))
    reservation = Reservation(id=1, name="r", start_s=0, end_s=9999, nodes=("n1",), has_begun=True)
    site.cluster = put(site.cluster, waiting).with_(reservations=site.cluster.reservations.set("r", reservation))
    assert site.after(100) == ["/down c1"]


def test_an_order_to_power_down_can_be_taken_back_and_leaves_another_drain_alone():
    site = Cloud(KEPT)
    site.order("n2", "drain", reason="fan"), site.order("n[1-2]", "power_down_asap"), site.order("n[1-2]", "power_up")
    assert (site.after(), site.shown("n1", "n2")) == ([], "idle drain")


@pytest.mark.keys("ReconfigFlags.KeepPowerSaveSettings")
@pytest.mark.parametrize(("flags", "going"), [("", "n[1-2]"), ("ReconfigFlags=KeepPowerSaveSettings", "n2")])
def test_administrators_alone_change_what_is_excluded_until_the_next_configuration(flags, going):
    site = Cloud(flags)
    keep = c.KeepPowered(now_s=1000, user_id=ROOT, what="nodes", words=("n1",))
    assert code(site.do(keep.with_(user_id=ALICE))) is Refusal.PERMISSION
    assert code(site.do(keep.with_(words=("n1:x",)))) is Refusal.INVALID_NODE_NAME
    assert code(site.do(keep.with_(what="states"))) is Refusal.INVALID_NODE_STATE
    assert site.do(keep) == Done()
    site.configure(*SAVING, flags)
    assert site.after(100) == [f"/down {going}"]


def test_what_is_excluded_outlasts_a_restart_with_the_same_configuration():
    site = Cloud()
    site.do(c.KeepPowered(now_s=1000, user_id=ROOT, what="nodes", words=("n1",)))
    site.do(configure.command(site.config, now_s=1000, keep_changes=True))
    assert site.after(100) == ["/down n2"]


@pytest.mark.keys("PartitionName.SuspendTime", "PartitionName.SuspendTimeout", "PartitionName.ResumeTimeout")
def test_a_node_has_the_longest_times_of_its_partitions():
    site = Cloud(
        "PartitionName=a Nodes=n[1-2],c1 SuspendTime=10 SuspendTimeout=5 ResumeTimeout=7",
        "PartitionName=b Nodes=n2 SuspendTime=INFINITE",
    )
    site.order("c1", "power_up"), site.after()
    assert (site.after(8), site.after(2), site.after(5)) == (["/fail c1"], ["/down n1"], [])
    assert (site.after(10_000), site.shown("n1", "n2")) == ([], "idle~ idle")


@pytest.mark.keys("PartitionName.PowerDownOnIdle")
def test_a_partition_may_have_its_nodes_go_after_each_job():
    site = Cloud("PartitionName=once Nodes=n1 PowerDownOnIdle=YES")
    job = site.start(partition="once")
    assert site.after() == []
    site.end(job)
    assert site.after() == ["/down n1"]


@pytest.mark.keys("SlurmctldParameters.idle_on_node_suspend")
@pytest.mark.parametrize(
    ("line", "then"), [("", "down% drain%"), ("SlurmctldParameters=idle_on_node_suspend", "idle% idle%")]
)
def test_powering_down_may_mend_nodes(line, then):
    site = Cloud(line)
    site.order("n1", "down", reason="x"), site.order("n2", "drain", reason="x"), site.after(100)
    assert site.shown("n1", "n2") == then


def test_a_node_that_powering_down_has_mended_tells_why_it_was_down_until_it_is_back():
    site = Cloud(KEPT, "SlurmctldParameters=idle_on_node_suspend")
    site.order("c[1-2]", "power_down_force", reason="none in stock"), site.after(), site.after(30)
    assert (site.shown("c1"), site.node("c1").reason) == ("idle~", "none in stock")
    site.order("c[1-2]", "power_up"), site.after(), site.comes("c1"), site.after(61)
    assert (site.node("c1").reason, site.node("c2").reason) == (None, "ResumeTimeout reached")


@pytest.mark.parametrize(("order", "then"), [("idle", "idle%"), ("resume", "idle~")])
def test_only_resume_gives_jobs_to_a_node_whose_instance_may_still_be_ending(order, then):
    site = Cloud(KEPT)
    site.order("c1", "down", reason="x"), site.order("c1", "power_down"), site.after()
    site.order("c1", order)
    assert site.shown("c1") == then


@pytest.mark.parametrize(
    ("order", "shown", "takes_more", "job_is"),
    [
        ("power_down", "mix!", True, JobState.RUNNING),
        ("power_down_asap", "drng!", False, JobState.RUNNING),
        ("power_down_force", "drng!", False, JobState.PENDING),
    ],
)
def test_an_administrator_powers_down_a_busy_node_though_it_is_excluded(order, shown, takes_more, job_is):
    site = Cloud(KEPT)
    job = site.start(required_nodes="n1")
    assert code(site.order("n1", order, user=ALICE)) is Refusal.USER_ID_MISSING
    site.order("n1", order)
    assert (site.shown("n1"), site.node("n1").is_schedulable, site.state(job)) == (shown, takes_more, job_is)
    assert site.after() == []
    site.end(job)
    assert (site.after(), site.after(30), site.shown("n1")) == (["/down n1"], [], "idle~")


@pytest.mark.parametrize("order", ["power_down", "power_down_asap"])
def test_a_node_that_was_given_up_while_it_boots_is_powered_down_without_waiting_for_it(order):
    site = Cloud(KEPT, "ResumeTimeout=500")
    site.order("c[1-2]", "power_up"), site.after()
    site.order("c1", "down", reason="none in stock"), site.order("c[1-2]", order)
    assert site.after() == ["/down c1"]
    assert site.node("c2").flags & NodeFlag.POWERING_UP


def with_instances(site, names, ids, types="small"):
    told = {"instance_id": ids, "instance_type": types}
    return site.do(c.UpdateNode(now_s=site.now_s, user_id=0, names=names, changes=told))


def instances(site, *names):
    return [(site.node(name).instance_id, site.node(name).instance_type) for name in names]


def test_nodes_get_a_list_of_instances_one_each():
    site = Cloud(KEPT)
    with_instances(site, "c[1-2]", "i-0a1,i-0b2")
    assert code(with_instances(site, "c[1-2]", "i-[1-3]")) is Refusal.INVALID_NODE_NAME
    assert instances(site, "c1", "c2") == [("i-0a1", "small"), ("i-0b2", "small")]
    with_instances(site, "c[1-2]", None, "small,large")
    assert instances(site, "c1", "c2") == [(None, "small"), (None, "large")]


def test_an_instance_is_known_to_the_program_that_ends_it_and_no_longer():
    site = Cloud(KEPT)
    site.order("c[1-2]", "power_up"), site.after(), with_instances(site, "c[1-2]", "i-[1-2]")
    site.order("c[1-2]", "power_down_force")
    assert (site.after(), instances(site, "c1", "c2")) == (["/down c[1-2]"], [("i-1", "small"), ("i-2", "small")])
    site.order("c2", "resume"), site.after(30)
    assert instances(site, "c1", "c2") == [(None, None)] * 2


def change(site, names, **changes):
    return site.do(c.UpdateNode(now_s=site.now_s, user_id=ROOT, names=names, changes=changes))


def place_of(site, name):
    return site.node(name).address, site.node(name).hostname


@pytest.mark.parametrize("line", ["", "NodeAddr=10.9.9.9 NodeHostname=gate"])
@pytest.mark.parametrize("is_resumed", [False, True])
def test_a_cloud_node_is_where_a_script_has_said_until_its_instance_is_ended(line, is_resumed):
    lines = KEPT, f"NodeName=far State=CLOUD {line}"
    site = Cloud(*lines)
    before = place_of(site, "far")
    site.order("far", "power_up"), site.after()
    change(site, "far", address="10.0.0.6"), change(site, "far", address="10.0.0.7", hostname="vm")
    site.configure(*SAVING, *lines, "MinJobAge=5")
    site.order("far", "power_down_force")
    assert (site.after(), place_of(site, "far")) == (["/down far"], ("10.0.0.7", "vm"))
    site.order("far", "resume") if is_resumed else site.after(30)
    assert place_of(site, "far") == before


def test_a_cloud_node_goes_back_to_the_address_that_is_configured_by_then():
    site = Cloud(KEPT, "NodeName=far State=CLOUD NodeAddr=10.9.9.8")
    change(site, "far", address="10.0.0.7")
    site.configure(*SAVING, KEPT, "NodeName=far State=CLOUD NodeAddr=10.9.9.9")
    site.order("far", "power_down"), site.after(), site.after(30)
    assert site.node("far").address == "10.9.9.9"


def test_a_node_that_is_not_of_the_cloud_keeps_the_address_that_it_was_given():
    site = Cloud()
    change(site, "n1", address="10.0.0.7"), site.order("n1", "power_down"), site.after(), site.after(30)
    assert (site.shown("n1"), site.node("n1").address) == ("idle~", "10.0.0.7")


@pytest.mark.parametrize("how", ["in time", "resumed", "never came"])
def test_the_next_instance_of_a_node_may_have_any_of_its_features(how):
    site = Cloud(KEPT)
    change(site, "c1", features=("red", "blue"), active_features=("red",), instance_id="i-1")
    site.order("c1", "power_up"), site.after()
    if how != "never came":
        site.order("c1", "power_down_force"), site.after()
    shape = site.cluster.shape_version
    if how != "resumed":
        site.after(61)
    site.order("c1", "resume")
    assert site.cluster.shape_version > shape and site.node("c1").instance_id is None
    site.place("c1", features="blue")


@pytest.mark.parametrize(
    ("order", "word", "shown"),
    [
        ("power_down", "resume", "mix!"),
        ("power_down", "idle", "mix!"),
        ("power_down_asap", "resume", "mix!"),
        ("power_down_asap", "idle", "drng!"),
    ],
)
def test_resuming_a_node_does_not_take_back_the_order_to_power_down(order, word, shown):
    site = Cloud(KEPT)
    job = site.place("n1")
    site.order("n1", order), site.order("n1", word)
    assert site.shown("n1") == shown
    site.end(job)
    assert site.after() == ["/down n1"]


def test_an_instance_that_was_given_up_is_ended_though_its_node_is_resumed_at_once():
    site = Cloud(KEPT)
    site.order("c1", "power_up"), site.after()
    site.order("c1", "power_down_force"), site.order("c1", "resume")
    assert site.after() == ["/down c1"]


@pytest.mark.parametrize("word", ["resume", "idle"])
def test_a_node_that_is_off_is_given_no_reason_for_being_back_in_service(word):
    site = Cloud(KEPT)
    site.order("c1", "down", reason="failed"), site.order("c1", word, reason="recovered")
    assert (site.shown("c1"), site.node("c1").reason) == ("idle~", None)


def test_a_cloud_node_can_be_powered_up_as_soon_as_it_is_created():
    site = Cloud(KEPT, "MaxNodeCount=10")
    flags = NodeFlag.CLOUD | NodeFlag.POWERED_DOWN
    node = Node("d", 0, state=NodeState.IDLE, flags=flags, declared="created")
    site.do(c.CreateNodes(now_s=1000, user_id=ROOT, nodes=(node,)))
    change(site, "d", instance_id="i-1"), site.order("d", "power_up")
    assert (site.after(), site.node("d").instance_id) == (["/up d"], "i-1")


def test_one_program_at_a_time_is_run_for_a_node():
    site = Cloud(KEPT, "ResumeTimeout=500")
    site.place("c1"), site.after(ending=False), site.order("c1", "power_down_force")
    assert site.after(10) == []
    site.do(c.ProgramDone(now_s=site.now_s, id=site.node("c1").power_run))
    assert (site.after(ending=False), site.after(100), site.shown("c1")) == (["/down c1"], [], "idle%")
    assert site.cluster.programs[site.node("c1").power_run].limit_s == 500


def test_a_new_leader_goes_on_from_a_snapshot_and_gives_nodes_their_time_again():
    site = Cloud(KEPT, "ResumeRate=1")
    site.place("c[1-2]"), site.after(ending=False)
    assert snapshot.load(snapshot.dump(site.cluster)) == site.cluster
    site.now_s += 50
    site.do(c.LookAtPower(now_s=site.now_s, is_new_leader=True))
    assert (site.after(9), site.after(51), site.after(1)) == ([], ["/up c2"], ["/fail c1"])


def test_no_job_waits_for_a_node_once_power_saving_is_taken_away():
    site = Cloud()
    job = site.place("n1,c1")
    site.after(), site.configure(), site.clean(job)
    assert site.state(job) is JobState.PENDING and site.schedule() == [] and site.shown("c1") == "idle~"
    assert code(site.order("c1", "power_up")) is Refusal.INVALID_NODE_STATE
    site.comes("c1")
    assert site.schedule() == [job] and not is_configuring(site, job)


def test_a_node_that_is_created_as_a_cloud_node_comes_on_demand():
    site = Cloud("MaxNodeCount=10")
    flags = NodeFlag.CLOUD | NodeFlag.POWERED_DOWN
    node = Node("d", 0, cpus=2, real_memory_mib=1000, state=NodeState.IDLE, flags=flags, declared="created")
    site.do(c.CreateNodes(now_s=1000, user_id=ROOT, nodes=(node,))), site.after()
    job = site.place("d")
    assert site.after() == ["/up d"]
    site.comes("d", joins=node.with_(address="10.0.0.9")), site.after()
    assert aliases(site.cluster, site.job(job)) == "d:[10.0.0.9]:d" and not is_configuring(site, job)


def test_a_resume_program_may_tell_the_addresses_of_all_its_nodes_at_once():
    site = Cloud()
    told = c.UpdateNode(now_s=1000, user_id=ROOT, names="c[1-2]", changes={"address": "10.0.0.7,fd00::9"})
    assert code(site.do(told.with_(names="c[1-3]"))) is Refusal.INVALID_NODE_NAME
    site.do(told)
    assert (site.node("c1").address, site.node("c2").address) == ("10.0.0.7", "fd00::9")


def test_the_resume_program_is_told_for_which_jobs():
    site = Cloud()
    job = site.place("n1,c1")
    site.after(ending=False)
    (run,) = site.cluster.programs.values()
    told = json.loads(order_of(run, 0, site.cluster, site.config)["files"]["SLURM_RESUME_FILE"])
    assert [(each["job_id"], each["nodes_resume"]) for each in told["jobs"]] == [(job, "c1")]
    assert told["all_nodes_resume"] == "c1" and aliases(site.cluster, site.job(job)) == "TBD"


@pytest.mark.parametrize("missing", ["ResumeProgram", "SuspendProgram", "SuspendTime"])
def test_half_a_configuration_saves_no_power_and_says_so(missing):
    site = Cloud()
    site.configure(*(line for line in SAVING if not line.startswith(missing)))
    assert site.cluster.settings.power is None and IS_OFF in site.config.warnings


@pytest.mark.parametrize("line", ["SuspendExcNodes=n[1-2]:many", "SuspendExcNodes=n[1-", "SuspendExcStates=BUSY"])
def test_exclusions_that_make_no_sense_are_refused(line):
    with pytest.raises(ConfigError, match=line.partition("=")[0]):
        configured(*SAVING, line)


def test_nodes_that_were_off_in_a_backup_may_be_on_by_now_and_are_powered_down_once_more():
    site = Cloud(KEPT, "SlurmctldParameters=idle_on_node_suspend")
    site.comes("c1")
    assert site.after(100) == ["/down c1"] and site.order("c3", "drain", reason="too dear")
    job = site.place("c4")
    site.cluster = snapshot.load(snapshot.dump(restored(site.cluster)))
    assert site.after(30) == ["/up c4", "/down c2", "/down c1"]
    site.comes("c4")
    assert site.after(30) == [] and site.shown("c1", "c2", "c3") == "idle~ idle~ drain~"
    site.end(job)
    assert site.after(99) == []


def test_a_cloud_node_that_was_up_in_a_backup_is_asked_what_it_runs():
    site = Cloud()
    site.comes("c1")
    site.cluster = restored(site.cluster)
    site.configure(*SAVING)
    assert site.shown("c1") == "unk"


@pytest.mark.parametrize("order", ["drain", "fail"])
@pytest.mark.parametrize("is_sent_for", [False, True])
def test_a_job_does_not_wait_for_a_node_that_is_taken_out_before_it_has_come(order, is_sent_for):
    site = Cloud(KEPT)
    waiting, other, running = site.place("c1"), site.place("c2"), site.place("n1")
    if is_sent_for:
        site.after()
    assert site.order("c1,n1", order, reason="bad image") == Done()
    assert [site.state(job) for job in (waiting, other, running)] == [JobState.PENDING, *[JobState.RUNNING] * 2]
    site.after()
    assert (site.node("c1").jobs, site.node("c1").is_out, site.node("c1").reason) == ((), True, "bad image")


@pytest.mark.parametrize("word", ["resume", "idle"])
def test_no_job_gets_a_node_that_is_resumed_before_its_instance_that_was_given_up_is_ended(word):
    site = Cloud(KEPT)
    site.order("c1", "power_up"), site.after()
    job = site.submit(required_nodes="c1")
    site.order("c1", "power_down_force"), site.order("c1", word)
    assert (site.schedule(), site.after(), site.after(30), site.shown("c1")) == ([], ["/down c1"], [], "idle~")
    assert site.schedule() == [job]
