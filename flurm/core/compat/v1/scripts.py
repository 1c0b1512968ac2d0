"""Rules of machine version 1: mail and triggers."""

from itertools import groupby

from flurm.core.compat.dispatch import as_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, MailType
from flurm.core.records.jobs import Job
from flurm.core.records.triggers import Trigger
from flurm.core.scripts import mail, triggers
from flurm.core.select.node_names import compress


def queued_time_s(cluster: Cluster, job: Job) -> int:
    """Count a requeued job's time in the queue from its first submission.

    This is the old rule of state machine version 1.
    """
    return job.start_s - job.submit_s


def notify_run_failed(cluster: Cluster, job: Job, state: JobState, now_s: int) -> Cluster:
    """Send no FAIL mail for a failed run if the job is requeued.

    This is the old rule of state machine version 1.
    Returns `cluster` unchanged.
    """
    return cluster


def end_mail_type(cluster: Cluster, job: Job, *, has_failed: bool) -> MailType:
    """Report a failure only as FAIL, so that a user who requested only END gets no mail.

    This is the old rule of state machine version 1.
    """
    return MailType.FAIL if has_failed else MailType.END


def has_killed_task(cluster: Cluster, tasks: list[Job]) -> bool:
    """Return whether an array's summary mail has a cancelled task, ignoring timeouts and preemptions.

    This is the old rule of state machine version 1.
    """
    return any(task.state is JobState.CANCELLED for task in tasks)


def has_requeues_to_report(cluster: Cluster, tasks: list[Job]) -> bool:
    """Leave requeues out of an array's summary mail. Each was reported when it happened.

    This is the old rule of state machine version 1.
    Always returns False.
    """
    return False


def notify_requeue(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Send a mail for each requeued task, even if the array uses summaries.

    This is the old rule of state machine version 1.
    """
    return mail.queue_with_run_time(cluster, job, MailType.REQUEUE, now_s, state=JobState.PENDING)


def subject_prefix(cluster: Cluster, job: Job, kind: MailType) -> str:
    """Return the start of a job mail's subject, as an array summary only for BEGIN, END and FAIL.

    Tasks that never started appear as the task `*`. This is the old rule of state machine version 1.
    """
    array = job.array
    is_summary = mail.uses_array_summary(job) and kind in (MailType.BEGIN, MailType.END, MailType.FAIL)
    if array is None or is_summary:
        return as_of(2, mail.subject_prefix)(cluster, job, kind)
    task = "*" if array.task_id is None else array.task_id
    return f"Slurm Array Task Job_id={array.job_id}_{task} ({job.id}) Name={job.script.name}"


def has_duplicate(cluster: Cluster, new: Trigger) -> bool:
    """Return whether an equal trigger exists, counting one that matched and only awaits its offset.

    This is the old rule of state machine version 1.
    """
    return any(triggers.is_duplicate(new, existing) for existing in cluster.triggers.values())


def format_hostlist(cluster: Cluster, names: list[str]) -> str:
    """Start a new bracket when the name length changes: `n9,n10` instead of `n[9-10]`.

    This is the old rule of state machine version 1.
    """
    return ",".join(compress(list(run)) for _, run in groupby(names, len))
