"""A job is sent a signal of its choice some time before its time is up (sbatch(1), --signal)."""

from flurm.core.effects import Effect, SignalJob
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.record import UNLIMITED

TO_BATCH_SHELL = 1
"""Of `JobSpec.warn_flags`: the batch shell gets the signal, else the steps and not the shell."""
SETTLING_S = 15
"""What a job has to set its traps and start its steps, whose whole time is no more than the notice that it asks for."""


def is_due(cluster: Cluster, job: Job, now_s: int) -> bool:
    """Whether the time for it has come; a job whose end was put off is warned of the later one as well."""
    spec = job.spec
    if not spec.warn_signal or job.state is not JobState.RUNNING or job.time_limit_min in (None, UNLIMITED):
        return False
    if not job.is_launched:
        return False  # nothing is there yet that could hear it
    due_s = job.end_s - spec.warn_time_s
    due_s = due_s if due_s > job.start_s else job.start_s + SETTLING_S
    return now_s >= due_s and job.end_s > job.warned_s and cluster.machine_version >= 2


def warn(job: Job) -> tuple[Job, Effect]:
    """The job that has been warned, and its signal."""
    to_shell = bool(job.spec.warn_flags & TO_BATCH_SHELL)
    nodes = job.node_names[:1] if to_shell else job.node_names
    signal = SignalJob(job.id, nodes, job.spec.warn_signal, batch_only=to_shell, steps_only=not to_shell)
    return job.with_(warned_s=job.end_s), signal
