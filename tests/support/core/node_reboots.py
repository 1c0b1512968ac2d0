"""Helpers that take the nodes of a `World` through a reboot."""

from flurm.core import commands as c
from flurm.core.effects import RebootNode
from flurm.core.nodes import reboots
from flurm.core.records.nodes import NodeFacts
from tests.support.core.world import ROOT


def reboot(world, names="n1", user=ROOT, **options):
    return world.do(c.RebootNodes(now_s=world.now_s, user_id=user, names=names, **options))


def reboot_tick(world):
    """Advance the clock by one second and return the nodes that are sent a reboot request."""
    world.now_s += 1
    if not reboots.is_tick_due(world.cluster, world.now_s):
        return []
    world.do(c.RebootTick(now_s=world.now_s))
    return [effect.name for effect in world.effects if isinstance(effect, RebootNode)]


def register(world, name="n1", booted_s=0):
    facts = NodeFacts(cpus=2, real_memory_mib=1000, boot_s=booted_s)
    world.do(c.RegisterNode(now_s=world.now_s, name=name, facts=facts))
