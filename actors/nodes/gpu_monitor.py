"""The actor that acts on the GPU samples of the nodes (`flurm.bridge.gpus`).

Infos: Tick.
Effects: proposes which GPUs are occupied, the warning and the end of jobs with idle GPUs, and the end of jobs that
overdraw a shared GPU.
"""

import msgspec
import structlog

from flurm.bridge.gpus.decisions import Decision, GpuJudge
from flurm.controller import messages as m
from flurm.controller.worker import Worker
from flurm.core.commands import EndIdleJob, EndOverdrawingJob, SetOccupiedGpus

SWEEP_TICKS = 30
"""How often all nodes with GPUs are examined, including those that have stopped reporting."""

log = structlog.get_logger(__name__)


class State(msgspec.Struct):
    """The judge for the Raft term in which this controller leads."""

    judge: GpuJudge | None = None
    term: int = 0
    ticks: int = 0


class GpuMonitor(Worker[m.Tick, State]):
    """Keeps jobs off occupied GPUs, and warns and ends jobs whose GPUs stay idle."""

    task = "checking the use of GPUs"
    tick_s = 1.0

    def initial_state(self) -> State:
        """Start without a judge."""
        return State()

    def handle(self, message: m.Tick, state: State) -> None:
        """Examine the nodes that have reported since the last tick."""
        if not isinstance(message, m.Tick):
            m.reject_unknown(message)
        env, cluster, now_s = self.system.env, self.cluster, int(self.now_s())
        names, state.ticks = env.gpu_samples.take_changed(), state.ticks + 1
        if is_sweep := state.ticks % SWEEP_TICKS == 0:
            env.gpu_samples.drop_expired(now_s)
        if not self.can_propose_periodic:
            return
        if state.judge is None or state.term != self.published.applied.term:
            state.judge, state.term = GpuJudge(env.gpu_samples, now_s), self.published.applied.term
        if is_sweep:
            state.judge.forget_ended(cluster)
            names = [node.name for node in cluster.nodes.values() if node.used_gres or node.occupied_gpus] + names
        if names:
            self.for_each(state.judge.decide(cluster, env.config, sorted(set(names)), now_s), self._carry_out)

    def _carry_out(self, command: Decision) -> None:
        if isinstance(command, SetOccupiedGpus):
            log.info(
                "the occupied GPUs changed", node=command.node, gpus=command.indexes, unreleased=command.unreleased
            )
        elif isinstance(command, EndIdleJob):
            log.info("ending a job (idle_gpu_timeout)", job_id=command.job_id, evidence=str(command.evidence))
        elif isinstance(command, EndOverdrawingJob):
            log.info("ending a job that exceeds its part of a GPU", job_id=command.job_id, evidence=command.evidence)
        self.propose(command)
