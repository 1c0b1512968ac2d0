"""Signals for unreachable nodes, stored in the state so that the next leader can deliver them.

Signals that are delivered immediately need no log entry.
"""

from flurm.core.commands import SetPendingSignals
from flurm.core.effects import SignalJob
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job, UndeliveredSignal
from flurm.core.records.tables import put_job


def from_effect(node: str, effect: SignalJob) -> UndeliveredSignal:
    """Build the stored record of a signal that has not reached a node."""
    return UndeliveredSignal(
        node, effect.signal, effect.batch_only, effect.whole_job, effect.steps_only, effect.step_id
    )


def resend_effects(job: Job) -> list[SignalJob]:
    """Return the effects that resend a job's undelivered signals."""
    return [
        SignalJob(
            job.id,
            (pending.node,),
            pending.signal,
            pending.batch_only,
            pending.whole_job,
            pending.steps_only,
            pending.step_id,
        )
        for pending in job.pending_signals
    ]


def set_pending_signals(cluster: Cluster, command: SetPendingSignals) -> Outcome:
    """Replace a job's undelivered signals for one node. A command for an earlier run is ignored."""
    job = cluster.jobs.get(command.job_id)
    if job is None or job.restarts != command.restarts:
        return Outcome(cluster)
    others = (pending for pending in job.pending_signals if pending.node != command.node)
    return Outcome(put_job(cluster, job.with_(pending_signals=(*others, *command.signals))))
