"""Recurring jobs (scrontab(1)).

Each entry is one job that is requeued whenever it ends, until it is cancelled. The leader computes the next begin time,
because rules must not depend on a time zone.
"""

from collections.abc import Iterator

from flurm.core.commands import ScheduleCronJobs, SetCrontab
from flurm.core.effects import CrontabSet, Effect, Rejected, Submitted
from flurm.core.jobs import lifecycle
from flurm.core.jobs.submission import submit
from flurm.core.outcome import Outcome, is_super_user, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.crontabs import CronSchedule, Crontab
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.reservations import CLOCK_CORRECTION_S
from flurm.core.records.tables import put_job


def set_crontab(cluster: Cluster, command: SetCrontab) -> Outcome:
    """Replace a user's scrontab entries atomically. Old entries that are running finish their current run."""
    if command.owner != command.user_id and not is_super_user(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    after, effects, entries = cluster, list[Effect](), {}
    for job, _ in cron_jobs_of(cluster, command.owner):
        non_recurring = job.with_(spec=job.spec.with_(cronspec=None))
        after = put_job(after, non_recurring)
        if job.is_pending:
            after, _, new_effects = lifecycle.cancel_pending(after, non_recurring, command.now_s)
            effects += new_effects
    for recurrence, submission in command.entries:
        after, reply, _ = submit(after, submission)
        if isinstance(reply, Rejected):
            return Outcome(cluster, CrontabSet(refusal=reply, lines=recurrence.lines))
        assert isinstance(reply, Submitted)
        entries[reply.job_id] = recurrence
    table = after.crontabs.set(command.owner, Crontab(command.text, entries, command.owner_name))
    after = after.with_(crontabs=table if command.text else table.delete(command.owner), jobs_changed_s=command.now_s)
    return Outcome(after, CrontabSet(tuple(entries)), tuple(effects))


def cron_jobs_of(cluster: Cluster, user_id: int) -> Iterator[tuple[Job, CronSchedule]]:
    """Yield (job, schedule) for each of a user's active scrontab entries."""
    for job_id, recurrence in cluster.crontabs.get(user_id, Crontab("")).entries.items():
        job = cluster.jobs.get(job_id)
        if job is not None and job.is_recurring and job.spec.user_id == user_id:
            yield job, recurrence


def was_queued_in_future(job: Job, now_s: int) -> bool:
    """Return whether a pending job's begin time was computed by a clock that was well ahead of `now_s`."""
    return job.is_pending and min(job.record_start_s, job.spec.begin_s) > now_s + CLOCK_CORRECTION_S


def schedule_next_runs(cluster: Cluster, command: ScheduleCronJobs) -> Outcome:
    """Requeue finished scrontab jobs for their next begin time, and correct times set by a fast clock.

    A job is cancelled if it has no partition left, has a deadline or has no next time.
    """
    for job_id, begin_s in command.begin_times.items():
        job = cluster.jobs.get(job_id)
        if job is None or not job.is_recurring:
            continue
        if was_queued_in_future(job, command.now_s):
            corrected = job.with_(spec=job.spec.with_(begin_s=begin_s), eligible_s=begin_s, start_s=0)
            cluster = put_job(cluster, corrected).with_(jobs_changed_s=command.now_s)
        if job_id not in cluster.ended:
            continue
        job = lifecycle.drop_deleted_partitions(cluster, job)
        if job.partition in cluster.partitions and not job.spec.deadline_s and begin_s:
            requeued = job.with_(spec=job.spec.with_(begin_s=begin_s), node_names=())
            cluster = lifecycle.requeue_silently(cluster, requeued, command.now_s, hold=False, delay=False)
        else:
            cluster = put_job(cluster, job.with_(state=JobState.CANCELLED))
    return Outcome(cluster)
