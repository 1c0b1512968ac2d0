"""Signals for a node that is away stand in the state, so that the next controller sends them. Others cost no entry."""

from flurm.core.commands import OweSignals
from flurm.core.effects import SignalJob
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job, OwedSignal
from flurm.core.records.tables import put

__all__ = ["note", "owed", "to_send"]


def owed(node: str, sent: SignalJob) -> OwedSignal:
    """What is kept of a signal that has not reached this node."""
    return OwedSignal(node, sent.signal, sent.batch_only, sent.whole_job, sent.steps_only, sent.step_id)


def to_send(job: Job) -> list[SignalJob]:
    """What sends them again."""
    return [
        SignalJob(job.id, (each.node,), each.signal, each.batch_only, each.whole_job, each.steps_only, each.step_id)
        for each in job.owed_signals
    ]


def note(cluster: Cluster, command: OweSignals) -> Outcome:
    """Keep what a node is owed now."""
    job = cluster.jobs.get(command.job_id)
    if job is None or job.restarts != command.restarts:
        return Outcome(cluster)
    others = (each for each in job.owed_signals if each.node != command.node)
    return Outcome(put(cluster, job.with_(owed_signals=(*others, *command.signals))))
