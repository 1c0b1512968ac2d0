"""The warning signal that a job receives before its time limit (sbatch(1), --signal)."""

from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Effect, SignalJob
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.record import UNLIMITED

TO_BATCH_SHELL = 1
"""A bit of `JobSpec.warn_flags`. If set, only the batch shell is signalled; otherwise only the steps."""
STARTUP_GRACE_S = 15
"""If the warning period covers the whole time limit, the job gets this long to set its traps and start its steps."""


@versioned
def is_due(cluster: Cluster, job: Job, now_s: int) -> bool:
    """Return whether the signal that a job requested before its time limit (--signal) is due.

    A job whose end time was extended is warned again.
    """
    spec = job.spec
    if not spec.warn_signal or job.state is not JobState.RUNNING or job.time_limit_min in (None, UNLIMITED):
        return False
    if not job.is_launched:
        return False  # there is no process to signal yet
    due_s = job.end_s - spec.warn_time_s
    due_s = due_s if due_s > job.start_s else job.start_s + STARTUP_GRACE_S
    return now_s >= due_s and job.end_s > job.warned_s


def warn(job: Job) -> tuple[Job, Effect]:
    """Return the job marked as warned of its end, and the effect that sends its --signal."""
    to_shell = bool(job.spec.warn_flags & TO_BATCH_SHELL)
    nodes = job.node_names[:1] if to_shell else job.node_names
    signal = SignalJob(job.id, nodes, job.spec.warn_signal, batch_only=to_shell, steps_only=not to_shell)
    return job.with_(warned_s=job.end_s), signal
