"""Tests for state changes of a node that registered with fewer resources than configured."""

import pytest

from flurm.core import commands as c
from flurm.core.effects import Done, Rejected
from flurm.core.nodes.admin_states import RESUME_AFTER_EXPIRED
from flurm.core.records.enums import NodeFlag, Refusal
from flurm.core.records.nodes import NodeFacts
from tests.support.core.world import ROOT, World

LOW_MEMORY_REASON = "Low RealMemory (reported:500 < 100.00% of configured:1000)"


def register_node(world, memory_mib, boot_s=0):
    facts = NodeFacts(cpus=2, real_memory_mib=memory_mib, boot_s=boot_s)
    world.do(c.RegisterNode(now_s=world.now_s, name="n1", facts=facts))


def set_node_state(world, state, reason=None, **changes):
    return world.do(
        c.UpdateNode(now_s=world.now_s, user_id=ROOT, names="n1", state=state, reason=reason, changes=changes)
    )


def node_status(world):
    """Return (whether n1 is schedulable, its reason)."""
    return world.node("n1").is_schedulable, world.node("n1").reason


@pytest.mark.parametrize("state", ["resume", "undrain", "idle"])
def test_invalid_node_returns_only_after_valid_registration(state):
    world = World(nodes=1)
    register_node(world, 500)
    assert set_node_state(world, state).code is Refusal.INVALID_NODE_STATE
    assert node_status(world) == (False, LOW_MEMORY_REASON)
    register_node(world, 500), register_node(world, 1000)
    assert node_status(world) == (True, None)


@pytest.mark.parametrize("state", ["drain", "fail", "down"])
@pytest.mark.parametrize(("drained_first", "reason"), [(True, LOW_MEMORY_REASON), (False, "repair")])
def test_admin_drain_outlasts_valid_registration(state, drained_first, reason):
    world = World(nodes=1)
    if not drained_first:
        register_node(world, 500)
    set_node_state(world, state, "repair")
    if drained_first:
        register_node(world, 500), register_node(world, 500)
    register_node(world, 1000)
    assert node_status(world) == (False, reason)
    assert set_node_state(world, "resume") == Done()
    register_node(world, 500), register_node(world, 1000)
    assert node_status(world) == (True, None)


def test_resume_after_clears_drain_but_not_invalid_registration():
    world = World(nodes=1)
    set_node_state(world, "drain", "repair", resume_s=world.now_s)
    register_node(world, 500)
    assert not isinstance(set_node_state(world, RESUME_AFTER_EXPIRED), Rejected)
    assert node_status(world) == (False, LOW_MEMORY_REASON)
    register_node(world, 1000)
    assert node_status(world) == (True, None)


@pytest.mark.parametrize("is_invalid_before", [True, False])
def test_valid_registration_after_reboot_restores_node(is_invalid_before):
    world = World(nodes=1)
    if is_invalid_before:
        register_node(world, 500)
    world.do(c.RebootNodes(now_s=world.now_s, user_id=ROOT, names="n1", asap=True))
    world.do(c.RebootTick(now_s=world.now_s))
    if not is_invalid_before:
        register_node(world, 500, boot_s=world.now_s + 1)
    register_node(world, 1000, boot_s=world.now_s + 2)
    assert (*node_status(world), world.node("n1").flags) == (True, None, NodeFlag.NONE)
