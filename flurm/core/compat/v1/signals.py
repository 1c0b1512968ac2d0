"""Rules of machine version 1: signals, cancellation and steps."""

from flurm.core.commands import KillJob, StepEnded
from flurm.core.compat.dispatch import as_of
from flurm.core.jobs import cancel
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job


def cancel_requeued(cluster: Cluster, job: Job, now_s: int) -> Job:
    """Keep the estimated start time of a requeued job that is cancelled while COMPLETING.

    This is the old rule of state machine version 1.
    """
    return as_of(2, cancel.cancel_requeued)(cluster, job, now_s).with_(start_s=job.start_s)


def signal_job(cluster: Cluster, job: Job, command: KillJob) -> Outcome:
    """Send the signal unconditionally, and do not mark the job as stopped after SIGSTOP.

    The signal is accepted even if the job has no batch shell, or if slurmd has suspended the job. This is the old rule
    of state machine version 1.
    """
    return Outcome(cluster, effects=(cancel.signal_effect(job, command),))


def kills_unreachable_shell(cluster: Cluster, job: Job, command: KillJob) -> bool:
    """Treat SIGKILL for a configuring or suspended job's batch shell as a signal, not a cancellation.

    This is the old rule of state machine version 1.
    Always returns False.
    """
    return False


def is_due(cluster: Cluster, job: Job, now_s: int) -> bool:
    """Return False: a job's warning signal (--signal) before its time limit is never due.

    This is the old rule of state machine version 1.
    """
    return False


def can_ping_client(cluster: Cluster, job: Job) -> bool:
    """Do not track whether the salloc or srun of an allocation responds.

    This is the old rule of state machine version 1.
    Always returns False.
    """
    return False


def ending_step_status(cluster: Cluster, job: Job, command: StepEnded) -> int:
    """Use the status of the latest report alone, ignoring what the step's other nodes reported.

    This is the old rule of state machine version 1.
    """
    return command.exit_status
