"""Fake actors and node agents for tests that run one real manager on the simulator."""

from actors.node_manager import NodeManager
from flurm.config import Config
from flurm.controller.agent import node_rpcs
from flurm.controller.messages import Recovered
from flurm.core.snapshot import dump
from flurm.otp import GenServer, NoReply, Ok, Reply
from flurm.otp.runtime.sim import Simulation
from supervisors import flurm_node_sup
from tests.support.controller_environment import make_controller_env
from tests.support.core.world import World


class RecordingActor(GenServer):
    """A stand-in for consensus or another actor. It records casts and returns them on any call."""

    def init(self, args):
        return Ok([])

    def handle_cast(self, message, messages):
        return NoReply([*messages, message])

    def handle_call(self, request, sender, messages):
        return Reply(messages, messages)


class ResponsiveAgents:
    """Fake agents for which every request to a node succeeds."""

    def start(self, task, attempt, cluster, on_done):
        on_done(node_rpcs.TaskResult(task, attempt, reached=True, done=True))

    def close(self):
        pass


class RecordingAgents(ResponsiveAgents):
    """Fake agents that record the kind of each task."""

    def __init__(self):
        self.kinds = []

    def start(self, task, attempt, cluster, on_done):
        self.kinds.append(task.kind)
        super().start(task, attempt, cluster, on_done)


def start_node_actors(system):
    """Start the node manager and the workers that send requests to nodes."""
    system.spawn(NodeManager, name="flurm_node_manager")
    for child in flurm_node_sup.SPEC.children:
        system.spawn(child.start, name=child.id)


def start_node_manager(cluster, agents, **settings):
    """Return a simulated system with the real node actors and stubs for consensus and the tracer."""
    config = Config(heartbeat_interval=7001, **settings)
    system = Simulation(
        make_controller_env({"cluster": cluster}, config=config, agents=lambda *_: agents, node_uids={})
    )
    for name in ("flurm_consensus", "flurm_tracer"):
        system.spawn(RecordingActor, name=name)
    start_node_actors(system)
    system.settle()
    return system


class RecoveredConsensus(RecordingActor):
    """A consensus stub that hands the state manager a snapshot at index 3.

    It models a consensus that started before the previous state manager's snapshot was on disk, and so commits all
    entries again.
    """

    def handle_call(self, request, sender, messages):
        return Reply(Recovered(dump(World(nodes=1).cluster), 3), messages)
