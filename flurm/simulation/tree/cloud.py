"""Nodes that are there only while jobs need them, and the site's programs that switch them on and off.

While there are faults, ResumeProgram now and then hangs, starts nothing, or starts every other node, and says that all
is well. ResumeFailProgram has nodes powered down, which mends them, as many sites' do.
"""

from __future__ import annotations

from typing import Any

import msgspec

from actors import messages as m
from actors.names import JOB_MANAGER
from flurm.config.records import Config
from flurm.config.texts import with_text
from flurm.core.commands import UpdateNode
from flurm.core.places.names import expand
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Sleep

PROGRAMS = RESUME, SUSPEND, FAIL = "/resume", "/suspend", "/fail"
_KEYS = {
    "ResumeProgram": RESUME, "SuspendProgram": SUSPEND, "ResumeFailProgram": FAIL, "SuspendTime": "2",
    "SuspendTimeout": "5", "ResumeTimeout": "15", "ResumeRate": "20",
    "SlurmctldParameters": "idle_on_node_suspend,cloud_dns",
}  # fmt: skip
_WAYS = {"well": 5, "hangs": 1, "lies": 1, "half": 1}


def on_demand(config: Config) -> Config:
    """The configuration with power saving, and all nodes in the cloud."""
    for key, text in _KEYS.items():
        config = with_text(config, key, text)
    nodes = tuple(msgspec.structs.replace(node, state="CLOUD") for node in config.nodes)
    return msgspec.structs.replace(config, nodes=nodes)


def carry_out(controller: Any, program: str, node_list: str) -> bool:
    """Do what one of the programs does; whether it ends."""
    world = controller.world
    nodes = [world.nodes[name] for name in expand(node_list)]
    way = "well"
    if program == RESUME and world.scheduler.now_s < world.plan.seconds:
        (way,) = world.scheduler.random.choices(list(_WAYS), list(_WAYS.values()))
    world.note(f"{program} {node_list}: {way}")
    if program == RESUME:
        for node in {"well": nodes, "half": nodes[1::2]}.get(way, []):
            node.is_switched_off = False
            node.start()
    elif program == SUSPEND:
        for node in nodes:
            if world.watch.states[world.watch.highest].nodes[node.name].is_up:
                world.watch.violated(f"node {node.name} was powered down while in service")
            node.is_switched_off = True
            world.scheduler.alarm(world.scheduler.now_s, node.lose_power)
    else:
        now_s = int(controller.system.env.clock.time())
        order = UpdateNode(now_s=now_s, user_id=0, names=node_list, state="power_down")
        controller.system.cast(JOB_MANAGER, m.Request(order))
    return way != "hangs"


def left_on(world: Any, cluster: Cluster) -> list[str]:
    """The nodes that are there, or that the cluster does not take for powered down."""
    return [name for name, node in world.nodes.items() if node.is_up or cluster.nodes[name].sleep is not Sleep.ASLEEP]
