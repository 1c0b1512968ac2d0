"""The actor that pings the nodes of a failed job. `flurm.core.nodes.failure_probes` makes the decisions.

Casts: ProbeJobNodes and BecameActiveLeader from the agent. Infos: ProbeEvent.
Effects: has the agent ping nodes, and proposes the verdict.
"""

from functools import partial

import msgspec
import structlog

from flurm.controller import messages as m
from flurm.controller.agent.messages import PingOnce
from flurm.controller.agent.tasks import TaskResult
from flurm.controller.names import NODE_AGENT
from flurm.controller.worker import Worker
from flurm.core.effects import ProbeJobNodes
from flurm.core.nodes.failure_probes import PING_INTERVAL_S, PINGS, Probe, nodes_to_probe, probed_run

log = structlog.get_logger(__name__)


class ProbeEvent(msgspec.Struct, frozen=True):
    """The result of one ping of a probe, or its timer message if `result` is None."""

    probe: Probe
    result: TaskResult | None = None


Message = ProbeJobNodes | ProbeEvent | m.BecameActiveLeader
Probes = dict[int, Probe]
"""The probes in progress, by job ID. A new leader starts them again from the cluster state."""


class FailureProber(Worker[Message, Probes]):
    """Pings the nodes of a failed job to tell a node failure from a job failure."""

    task = "probing the nodes of failed jobs"

    def initial_state(self) -> Probes:
        """Start without probes."""
        return {}

    def handle(self, message: Message, probes: Probes) -> None:
        """Start or continue a probe."""
        match message:
            case ProbeJobNodes(job_id):
                self._start(job_id, probes)
            case ProbeEvent():
                self._continue(message, probes)
            case m.BecameActiveLeader():
                probes.clear()
            case _:
                m.reject_unknown(message)

    def _start(self, job_id: int, probes: Probes) -> None:
        """Probe a job's nodes, unless that is unnecessary or in progress."""
        cluster, current = self.cluster, probes.get(job_id)
        run = probed_run(cluster.jobs.get(job_id))
        if run is not None and (current is None or current.run != run):
            probes[job_id] = Probe(job_id, run, dict.fromkeys(nodes_to_probe(cluster, cluster.jobs[job_id]), 0))
            self._continue(ProbeEvent(probes[job_id]), probes)

    def _continue(self, event: ProbeEvent, probes: Probes) -> None:
        """Count a ping's result or send the next round of pings, and propose the verdict once there is one."""
        probe, cluster = event.probe, self.cluster
        if probes.get(probe.job_id) is not probe:
            return
        if not self.published.is_active_leader or probed_run(cluster.jobs.get(probe.job_id)) != probe.run:
            del probes[probe.job_id]
            return
        if event.result is not None:
            # A fault of the controller says nothing against the node.
            probe.record(event.result.task.node, event.result.reached or event.result.done)
            # A node that answers late may have just booted. Its registration has until the next timer to show that.
            if probe.rounds > 1 or probe.misses:
                return
        if probe.is_decided:
            del probes[probe.job_id]
            verdict = probe.verdict(cluster, int(self.now_s()))
            if failed := (*verdict.silent, *verdict.rebooted):
                log.warning("nodes of a failed job are silent or have rebooted", job=probe.job_id, nodes=failed[:10])
            self.propose(verdict)
            return
        probe.rounds += 1
        self.send_after(PING_INTERVAL_S, ProbeEvent(probe))
        if probe.rounds <= PINGS:
            self.cast(NODE_AGENT, PingOnce(tuple(probe.misses), partial(self._report, probe)))

    def _report(self, probe: Probe, result: TaskResult) -> None:
        self.system.info(self.pid, ProbeEvent(probe, result))
