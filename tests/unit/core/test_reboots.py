"""Tests for `scontrol reboot`: waiting for jobs, issuing the reboot, and returning to service."""

import pytest

from flurm.core import commands as c
from flurm.core.effects import Done, RebootNode
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import NodeFlag, NodeState, Refusal
from flurm.core.recovery import outstanding_effects
from flurm.core.snapshot import dump, load
from tests.support.core.node_reboots import reboot, reboot_tick, register
from tests.support.core.world import ALICE, ROOT, World, rejection_code

DRAIN, REQUESTED, ISSUED = NodeFlag.DRAIN, NodeFlag.REBOOT_REQUESTED, NodeFlag.REBOOT_ISSUED


def node_status(world, name="n1"):
    node = world.node(name)
    return node.state, node.flags, node.reason


def cancel_reboot(world, name="n1"):
    return world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names=name, state="cancel_reboot"))


def test_idle_node_reboots_and_returns_to_service():
    world = World()
    reboot(world)
    assert node_status(world) == (NodeState.IDLE, REQUESTED, "reboot requested")
    assert reboot_tick(world) == ["n1"]
    assert node_status(world) == (NodeState.DOWN, ISSUED, "reboot requested : reboot issued")
    register(world, booted_s=500)
    # It has not rebooted yet.
    assert node_status(world) == (NodeState.DOWN, ISSUED, "reboot requested : reboot issued")
    world.now_s += 30
    register(world, booted_s=world.now_s)
    assert node_status(world) == (NodeState.IDLE, NodeFlag.NONE, None)


def test_a_busy_node_waits_for_its_jobs_and_may_get_more():
    world = World(nodes=1)
    first = world.start()
    reboot(world)
    assert reboot_tick(world) == []
    second = world.start()
    world.end(first)
    assert reboot_tick(world) == []
    world.end(second)
    assert reboot_tick(world) == ["n1"]


def test_asap_drains_the_node_and_undrains_it_afterwards():
    world = World(nodes=1)
    job_id = world.start()
    reboot(world, asap=True)
    assert node_status(world) == (NodeState.IDLE, DRAIN | REQUESTED, "Reboot ASAP")
    waiting = world.submit()
    assert world.schedule() == []
    world.end(job_id)
    assert reboot_tick(world) == ["n1"]
    world.now_s += 5
    register(world, booted_s=world.now_s)
    assert node_status(world) == (NodeState.IDLE, NodeFlag.NONE, None)
    assert world.schedule() == [waiting]


def test_earlier_drain_survives_reboot_unless_next_state_is_resume():
    for next_state, flags in ((None, DRAIN), ("resume", NodeFlag.NONE)):
        world = World()
        world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names="n1", state="drain", reason="fan"))
        reboot(world, asap=True, next_state=next_state)
        reboot_tick(world)
        world.now_s += 5
        register(world, booted_s=world.now_s)
        assert world.node("n1").flags == flags


def test_a_node_may_be_left_down_after_its_reboot():
    world = World()
    reboot(world, next_state="down", reason="new kernel")
    reboot_tick(world)
    world.now_s += 5
    register(world, booted_s=world.now_s)
    assert node_status(world) == (NodeState.DOWN, NodeFlag.NONE, "new kernel : reboot issued : reboot complete")


def test_reboot_timeout_leaves_node_down():
    world = World(settings=Settings(resume_timeout_s=20))
    reboot(world, asap=True, reason="new kernel")
    reboot_tick(world)
    world.now_s += 20
    reboot_tick(world)
    assert node_status(world) == (NodeState.DOWN, NodeFlag.NONE, "new kernel : reboot issued : reboot timed out")


def test_reboot_can_be_cancelled_until_issued():
    world = World(nodes=1)
    job_id = world.start()
    reboot(world, asap=True, reason="new kernel")
    assert (cancel_reboot(world), node_status(world)) == (Done(), (NodeState.IDLE, NodeFlag.NONE, None))
    assert rejection_code(cancel_reboot(world)) is Refusal.INVALID_NODE_STATE
    world.end(job_id)
    reboot(world)
    reboot_tick(world)
    assert rejection_code(cancel_reboot(world)) is Refusal.INVALID_NODE_STATE


def test_acknowledged_reboot_is_not_resent():
    world = World()
    reboot(world)
    reboot_tick(world)
    assert RebootNode("n1") in outstanding_effects(load(dump(world.cluster)))
    world.do(c.RebootSent(now_s=world.now_s, name="n1", issued_s=world.node("n1").reboot.issued_s))
    assert RebootNode("n1") not in outstanding_effects(world.cluster)


def test_controller_runs_reboot_program_if_configured():
    world = World(nodes=3, settings=Settings(reboot_program="/sbin/reboot-them"))
    reboot(world, "n[1,3]")
    assert reboot_tick(world) == []
    (run,) = world.cluster.programs.values()
    assert (run.kind, run.programs, run.arguments) == ("reboot", ("/sbin/reboot-them",), ("n1,n3",))
    assert not outstanding_effects(world.cluster)


@pytest.mark.parametrize(
    ("names", "user", "refusal"), [("n1", ALICE, Refusal.PERMISSION), ("nope", ROOT, Refusal.INVALID_NODE_NAME)]
)
def test_reboot_rejects_non_admin_and_unknown_node(names, user, refusal):
    assert rejection_code(reboot(World(), names, user)) is refusal


def test_reboot_all_selects_every_node():
    world = World(nodes=3)
    reboot(world, "all")
    assert reboot_tick(world) == ["n1", "n2", "n3"]


def set_node_state(world, state, reason):
    return world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names="n1", state=state, reason=reason))


def finish_reboot(world):
    world.now_s += 5
    register(world, booted_s=world.now_s)


def test_setting_busy_node_down_lets_requested_reboot_proceed():
    world = World(nodes=1)
    world.start()
    reboot(world, asap=True)
    set_node_state(world, "down", "cannot wait")
    assert reboot_tick(world) == ["n1"]
    finish_reboot(world)
    assert node_status(world) == (NodeState.IDLE, NodeFlag.NONE, None)


def test_node_set_down_during_reboot_stays_down():
    world = World()
    reboot(world)
    reboot_tick(world)
    set_node_state(world, "down", "smoke")
    finish_reboot(world)
    assert node_status(world) == (NodeState.DOWN, NodeFlag.NONE, "smoke")


def test_down_reason_survives_reboots_without_accumulating_suffixes():
    world = World()
    set_node_state(world, "down", "bad disk")
    for _ in range(2):
        reboot(world, next_state="down")
        reboot_tick(world)
        finish_reboot(world)
        assert world.node("n1").reason == "bad disk : reboot issued : reboot complete"


def test_fail_reason_survives_cancelled_and_completed_reboot():
    world = World()
    set_node_state(world, "fail", "fan")
    reboot(world, asap=True)
    cancel_reboot(world)
    assert node_status(world) == (NodeState.IDLE, NodeFlag.FAIL, "fan")
    reboot(world)
    reboot_tick(world)
    finish_reboot(world)
    assert node_status(world) == (NodeState.IDLE, NodeFlag.FAIL, "fan : reboot issued")


@pytest.mark.parametrize("default", [None, "/reboot"])
def test_power_action_decides_where_the_reboot_runs(default):
    world = World(settings=Settings(reboot_program=default))
    reboot(world, "n1", action="local")
    reboot(world, "n2", action="bmc", controller_program="PowerAction=bmc")
    assert reboot_tick(world) == ["n1"]
    assert [(*run.programs, *run.arguments) for run in world.cluster.programs.values()] == [("PowerAction=bmc", "n2")]
