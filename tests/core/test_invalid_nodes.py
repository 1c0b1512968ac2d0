"""A node that registers with less than is configured, and what an administrator does about it meanwhile."""

import pytest

from flurm.core import commands as c
from flurm.core.effects import Done, Rejected
from flurm.core.nodes.ordered_states import RESUME_IN_TIME
from flurm.core.records.enums import NodeFlag, Refusal
from flurm.core.records.nodes import NodeFacts
from tests.core.world import ROOT, World

LOW = "Low RealMemory (reported:500 < 100.00% of configured:1000)"


def registers(world, memory_mib, boot_s=0):
    facts = NodeFacts(cpus=2, real_memory_mib=memory_mib, boot_s=boot_s)
    world.do(c.RegisterNode(now_s=world.now_s, name="n1", facts=facts))


def order(world, state, reason=None, **changes):
    return world.do(
        c.UpdateNode(now_s=world.now_s, user_id=ROOT, names="n1", state=state, reason=reason, changes=changes)
    )


def seen(world):
    return world.node("n1").is_schedulable, world.node("n1").reason


@pytest.mark.parametrize("state", ["resume", "undrain", "idle"])
def test_it_is_not_put_back_in_service_but_comes_back_with_all_that_it_should_have(state):
    world = World(nodes=1)
    registers(world, 500)
    assert order(world, state).code is Refusal.INVALID_NODE_STATE
    assert seen(world) == (False, LOW)
    registers(world, 500), registers(world, 1000)
    assert seen(world) == (True, None)


@pytest.mark.parametrize("state", ["drain", "fail", "down"])
@pytest.mark.parametrize(("before", "reason"), [(True, LOW), (False, "repair")])
def test_one_that_was_taken_out_stays_out_until_it_is_resumed(state, before, reason):
    world = World(nodes=1)
    if not before:
        registers(world, 500)
    order(world, state, "repair")
    if before:
        registers(world, 500), registers(world, 500)
    registers(world, 1000)
    assert seen(world) == (False, reason)
    assert order(world, "resume") == Done()
    registers(world, 500), registers(world, 1000)
    assert seen(world) == (True, None)


def test_resume_after_lifts_the_drain_and_not_the_fault():
    world = World(nodes=1)
    order(world, "drain", "repair", resume_s=world.now_s)
    registers(world, 500)
    assert not isinstance(order(world, RESUME_IN_TIME), Rejected)
    assert seen(world) == (False, LOW)
    registers(world, 1000)
    assert seen(world) == (True, None)


@pytest.mark.parametrize("is_invalid_before", [True, False])
def test_a_reboot_that_ends_with_all_memory_brings_it_back_at_once(is_invalid_before):
    world = World(nodes=1)
    if is_invalid_before:
        registers(world, 500)
    world.do(c.RebootNodes(now_s=world.now_s, user_id=ROOT, names="n1", asap=True))
    world.do(c.LookAtReboots(now_s=world.now_s))
    if not is_invalid_before:
        registers(world, 500, boot_s=world.now_s + 1)
    registers(world, 1000, boot_s=world.now_s + 2)
    assert (*seen(world), world.node("n1").flags) == (True, None, NodeFlag.NONE)
