"""The node manager's pings to the nodes of a failed job. `flurm.core.nodes.failure_probes` makes the decisions."""

from __future__ import annotations

from functools import partial

import msgspec
import structlog

from flurm.controller import messages as m
from flurm.controller.agent.pool import AgentPool
from flurm.controller.agent.tasks import AgentTask, TaskKind, TaskResult
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.names import CONSENSUS, NODE_MANAGER
from flurm.core.nodes.failure_probes import PING_INTERVAL_S, PINGS, Probe, nodes_to_probe, probed_run
from flurm.otp import GenServer

Actor = GenServer[ControllerEnvironment]

log = structlog.get_logger(__name__)


class ProbeEvent(msgspec.Struct, frozen=True):
    """The result of one ping of a probe, or its timer message if `result` is None."""

    probe: Probe
    result: TaskResult | None = None


class FailureProber(msgspec.Struct):
    """The probes in progress, by job ID. A new leader starts them again from the cluster state."""

    probes: dict[int, Probe] = {}

    def start(self, actor: Actor, agents: AgentPool, job_id: int) -> None:
        """Probe a job's nodes, unless that is unnecessary or in progress."""
        cluster, current = actor.system.env.published.cluster, self.probes.get(job_id)
        run = probed_run(cluster.jobs.get(job_id))
        if run is not None and (current is None or current.run != run):
            self.probes[job_id] = Probe(job_id, run, dict.fromkeys(nodes_to_probe(cluster, cluster.jobs[job_id]), 0))
            self.handle(actor, agents, ProbeEvent(self.probes[job_id]))

    def handle(self, actor: Actor, agents: AgentPool, event: ProbeEvent) -> None:
        """Count a ping's result or send the next round of pings, and propose the verdict once there is one."""
        probe, published = event.probe, actor.system.env.published
        cluster = published.cluster
        if self.probes.get(probe.job_id) is not probe:
            return
        if not published.is_active_leader or probed_run(cluster.jobs.get(probe.job_id)) != probe.run:
            del self.probes[probe.job_id]
            return
        if event.result is not None:
            # A fault of the controller says nothing against the node.
            probe.record(event.result.task.node, event.result.reached or event.result.done)
            # A node that answers late may have just booted. Its registration has until the next timer to show that.
            if probe.rounds > 1 or probe.misses:
                return
        if probe.is_decided:
            del self.probes[probe.job_id]
            verdict = probe.verdict(cluster, int(actor.now_s()))
            if failed := (*verdict.silent, *verdict.rebooted):
                log.warning("nodes of a failed job are silent or have rebooted", job=probe.job_id, nodes=failed[:10])
            actor.cast(CONSENSUS, m.propose(verdict))
            return
        probe.rounds += 1
        actor.send_after(PING_INTERVAL_S, ProbeEvent(probe))
        for name in probe.misses if probe.rounds <= PINGS else ():
            agents.start(AgentTask(TaskKind.PROBE, name), 0, cluster, partial(_report, actor, probe))


def _report(actor: Actor, probe: Probe, result: TaskResult) -> None:
    actor.system.info(NODE_MANAGER, ProbeEvent(probe, result))
