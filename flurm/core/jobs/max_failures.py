"""Cancellation of the rest of a job array once `--max-failures` tasks have failed."""

from flurm.core.commands import KillJob
from flurm.core.jobs import arrays, cancel
from flurm.core.jobs.targets import Target
from flurm.core.outcome import Outcome
from flurm.core.records.tables import put_job

REASON = "ArrayMaxFailures"


def cancel_remaining_tasks(outcome: Outcome, now_s: int) -> Outcome:
    """Cancel the pending and running tasks of the arrays that the current command has brought to their limit."""
    cluster, effects = outcome.cluster, list(outcome.effects)
    for array_id in dict.fromkeys(cluster.failed_arrays):
        remaining = [job.id for job in arrays.sorted_records(cluster, array_id) if not job.state.is_finished]
        cluster, _, new_effects = cancel.kill(cluster, KillJob(now_s=now_s, user_id=0, target=Target(array_id)))
        effects += new_effects
        for job_id in remaining:
            cluster = put_job(cluster, cluster.jobs[job_id].with_(reason_text=REASON))
    return Outcome(cluster.with_(failed_arrays=()), outcome.reply, tuple(effects))
