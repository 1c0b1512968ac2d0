"""A harness that runs the node manager against a scripted node daemon."""

import re

from flurm.controller.agent import node_rpcs
from flurm.controller.messages import ExecuteEffects, NodeRequest
from flurm.core import commands as c
from flurm.core.effects import LaunchBatch
from flurm.core.records.enums import NodeState
from flurm.core.records.nodes import NodeFacts
from tests.support.core.world import World
from tests.support.simulation.regressions_helpers import ResponsiveAgents, start_node_manager

HEARTBEAT_S = 7.001


class NodeManagerHarness(ResponsiveAgents):
    """A real node manager with fake agents that act as the daemon of node n1."""

    def __init__(self, *, is_flurm=True):
        self.core, self.is_flurm = World(nodes=1), is_flurm
        self.responds = self.registers = self.accepts_launches = True
        self.registration_fields, self.is_too_large, self.extra_result_fields = {}, False, {}
        self.core.do(self.registration())
        self.job_id = self.core.start()
        self.system, self.committed = start_node_manager(self.core.cluster, self, heartbeat_timeout=21_000), 0

    def registration(self, start_s=1, boot_s=0, **fields):
        facts = NodeFacts(cpus=2, real_memory_mib=1000, is_flurm=self.is_flurm, daemon_start_s=start_s, boot_s=boot_s)
        return c.RegisterNode("n1", facts, now_s=self.core.now_s, since_s=2**31, **{"jobs": self.node.jobs} | fields)

    def send_registration(self, **fields):
        self.system.cast("flurm_node_manager", NodeRequest(self.registration(**fields), None))

    def start(self, task, attempt, cluster, on_done):
        """Complete an agent task as the configured daemon would, registering if the task calls for it."""
        reached = self.responds and (self.accepts_launches or task.kind is not node_rpcs.TaskKind.LAUNCH)
        requests_registration = task.kind is node_rpcs.TaskKind.REGISTER or (
            task.kind is node_rpcs.TaskKind.PING and self.node.state is NodeState.DOWN
        )
        if reached and requests_registration and self.registers:
            self.send_registration(**{"startup": not self.is_flurm} | self.registration_fields)
        error, is_too_large = "" if reached else "timed out", self.is_too_large and not reached
        on_done(
            node_rpcs.TaskResult(
                task,
                attempt,
                reached=reached,
                done=reached,
                error=error,
                is_too_large=is_too_large,
                **self.extra_result_fields,
            )
        )

    @property
    def node(self):
        return self.core.cluster.nodes["n1"]

    @property
    def health_problem(self):
        """The controller's current health warning about nodes, or an empty string."""
        return self.system.env.failures.current_problems().get("nodes", "")

    def launch(self):
        """Submit and schedule a job, make the node manager launch it, and return its id."""
        job_id = self.core.submit()
        self.core.schedule()
        self.system.env.published.cluster = self.core.cluster
        self.system.cast("flurm_node_agent", ExecuteEffects((LaunchBatch(job_id),)))
        return job_id

    def run_heartbeats(self, count, **fields):
        """Run `count` heartbeat intervals, and return whether the node was up after each.

        If `fields` are given, a daemon registers with them in every interval.
        """
        was_up = []
        for _ in range(count):
            if fields:
                self.send_registration(**fields)
            self.system.sleep(HEARTBEAT_S)
            proposals = self.system.call("flurm_consensus", "told")
            for command in (proposal.token.command for proposal in proposals[self.committed :]):
                assert not re.search(b"unheard|sender", c.encode(command)), "older controllers could not read it"
                self.core.do(command)
            self.committed, self.system.env.published.cluster = len(proposals), self.core.cluster
            was_up.append(self.node.is_up)
        return was_up
