"""Simulated power saving: cloud nodes, and the site scripts that power them up and down.

During the fault phase, ResumeProgram sometimes hangs, or reports success after starting no nodes or only half of them.
As at many sites, ResumeFailProgram recovers failed nodes by requesting a power-down.
"""

from typing import Any

import msgspec

from flurm.config.effective_values import with_slurm_setting
from flurm.config.records import Config
from flurm.controller import messages as m
from flurm.controller.names import JOB_MANAGER
from flurm.core.commands import UpdateNode
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import SleepState
from flurm.core.select.node_names import expand

PROGRAMS = RESUME, SUSPEND, FAIL = "/resume", "/suspend", "/fail"
_POWER_SAVE_SETTINGS = {
    "ResumeProgram": RESUME, "SuspendProgram": SUSPEND, "ResumeFailProgram": FAIL, "SuspendTime": "2",
    "SuspendTimeout": "5", "ResumeTimeout": "15", "ResumeRate": "20",
    "SlurmctldParameters": "idle_on_node_suspend,cloud_dns",
}  # fmt: skip
_RESUME_BEHAVIOUR_WEIGHTS = {"well": 5, "hangs": 1, "lies": 1, "half": 1}


def with_cloud_nodes(config: Config) -> Config:
    """Return the configuration with power saving enabled and every node in the CLOUD state."""
    for key, value in _POWER_SAVE_SETTINGS.items():
        config = with_slurm_setting(config, key, value)
    nodes = tuple(msgspec.structs.replace(node, state="CLOUD") for node in config.nodes)
    return msgspec.structs.replace(config, nodes=nodes)


def run_power_script(controller: Any, program: str, node_list: str) -> bool:
    """Simulate a resume, suspend or resume-fail script. Return False if it hangs."""
    world = controller.world
    nodes = [world.nodes[name] for name in expand(node_list)]
    behaviour = "well"
    if program == RESUME and world.scheduler.now_s < world.plan.seconds:
        (behaviour,) = world.scheduler.random.choices(
            list(_RESUME_BEHAVIOUR_WEIGHTS), list(_RESUME_BEHAVIOUR_WEIGHTS.values())
        )
    world.log_event(f"{program} {node_list}: {behaviour}")
    if program == RESUME:
        for node in {"well": nodes, "half": nodes[1::2]}.get(behaviour, []):
            node.is_powered_down = False
            node.start()
    elif program == SUSPEND:
        for node in nodes:
            if world.checker.states[world.checker.highest_index].nodes[node.name].is_up:
                world.checker.record_violation(f"node {node.name} was powered down while in service")
            node.is_powered_down = True
            world.scheduler.call_at(world.scheduler.now_s, node.lose_power)
    else:
        now_s = int(controller.system.env.clock.time())
        command = UpdateNode(now_s=now_s, user_id=0, names=node_list, state="power_down")
        controller.system.cast(JOB_MANAGER, m.Request(command))
    return behaviour != "hangs"


def nodes_not_powered_down(world: Any, cluster: Cluster) -> list[str]:
    """Return the nodes that are still running or that the controller has not marked powered down."""
    return [
        name for name, node in world.nodes.items() if node.is_up or cluster.nodes[name].sleep is not SleepState.ASLEEP
    ]
