"""Jobs that recur (scrontab(1)). An entry is one job, which goes back to the queue whenever it has ended, until it is
cancelled. The leader says for when, since only it may look at a time zone."""

from collections.abc import Iterator

from flurm.core.commands import Recur, SetCrontab
from flurm.core.effects import CrontabSet, Effect, Rejected, Submitted
from flurm.core.jobs import lifecycle
from flurm.core.jobs.submission import submit
from flurm.core.outcome import Outcome, is_super_user, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.crontabs import Crontab, Recurrence
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.reservations import CORRECTION_S
from flurm.core.records.tables import put


def set_crontab(cluster: Cluster, command: SetCrontab) -> Outcome:
    """Put a user's entries in the place of those before: all, or none. What runs of the old ones runs to its end."""
    if command.owner != command.user_id and not is_super_user(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    after, effects, entries = cluster, list[Effect](), {}
    for job, _ in jobs_of(cluster, command.owner):
        once = job.with_(spec=job.spec.with_(cronspec=None))
        after = put(after, once)
        if job.is_pending:
            after, _, more = lifecycle.cancel_pending(after, once, command.now_s)
            effects += more
    for recurrence, submission in command.entries:
        after, reply, _ = submit(after, submission)
        if isinstance(reply, Rejected):
            return Outcome(cluster, CrontabSet(refusal=reply, lines=recurrence.lines))
        assert isinstance(reply, Submitted)
        entries[reply.job_id] = recurrence
    table = after.crontabs.set(command.owner, Crontab(command.text, entries))
    after = after.with_(crontabs=table if command.text else table.delete(command.owner), jobs_changed_s=command.now_s)
    return Outcome(after, CrontabSet(tuple(entries)), tuple(effects))


def jobs_of(cluster: Cluster, user_id: int) -> Iterator[tuple[Job, Recurrence]]:
    """Those of a user's entries that are in force."""
    for job_id, recurrence in cluster.crontabs.get(user_id, Crontab("")).entries.items():
        job = cluster.jobs.get(job_id)
        if job is not None and job.recurs and job.spec.user_id == user_id:
            yield job, recurrence


def was_queued_ahead_of(job: Job, now_s: int) -> bool:
    """Whether it waits for a time that was found by a clock which has been corrected since, or may be."""
    return job.is_pending and min(job.entered_s, job.spec.begin_s) > now_s + CORRECTION_S


def recur(cluster: Cluster, command: Recur) -> Outcome:
    """Have jobs that have ended wait for their next time; one whose partitions are gone has none."""
    for job_id, begin_s in command.begins.items():
        job = cluster.jobs.get(job_id)
        if job is None or not job.recurs:
            continue
        if was_queued_ahead_of(job, command.now_s):
            sooner = job.with_(spec=job.spec.with_(begin_s=begin_s), eligible_s=begin_s, start_s=0)
            cluster = put(cluster, sooner).with_(jobs_changed_s=command.now_s)
        if job_id not in cluster.ended:
            continue
        job = lifecycle.without_lost_partitions(cluster, job)
        if job.partition in cluster.partitions and not job.spec.deadline_s and begin_s:
            again = job.with_(spec=job.spec.with_(begin_s=begin_s), node_names=())
            cluster = lifecycle.waiting_anew(cluster, again, command.now_s, hold=False, delay=False)
        else:
            cluster = put(cluster, job.with_(state=JobState.CANCELLED))
    return Outcome(cluster)
