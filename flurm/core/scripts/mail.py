"""Job notification mail (sbatch(1), --mail-type).

`MailProg` is run as `MailProg -s SUBJECT RECIPIENT` with the job in its environment. Events and subjects match the
observed behavior of slurmctld 22.05: a failed job is reported under FAIL (or under END if FAIL was not requested), and
a completed or cancelled job under END only. Without ARRAY_TASKS, an array begins and ends once, and requeued tasks are
reported at its end.

Users control the recipient and, through the job name, part of the subject, while the program runs as SlurmUser. Most
mail(1) implementations would interpret a recipient such as `|command`, `/a/file` or `-option`. Such jobs are accepted,
as in Slurm, but `sanitize_mail_args` suppresses their mail.
"""

import re
from collections.abc import Iterator

from flurm.core.compat.dispatch import versioned
from flurm.core.jobs.arrays import iter_array_records
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import REMINDERS, JobState, MailType, Reason
from flurm.core.records.jobs import Job
from flurm.core.records.record import UNLIMITED
from flurm.core.records.wait_status import split_wait_status
from flurm.core.scripts.prolog_epilog import MAIL, Variables, exit_variables, queue_program
from flurm.util.durations import format_full_duration

TIMEOUT_S = 300
"""A mail program that takes longer is killed."""

_ADDRESS = r"\w[\w.+=~%&'\\-]*(?:@[\w.-]+|@\[[0-9A-Fa-f:.]+\])?"
_ADDRESS_LIST = rf"(?=\S+@){_ADDRESS}(?: +(?=\S+@){_ADDRESS})+"
_RECIPIENT = re.compile(rf" *(?:{_ADDRESS}|{_ADDRESS_LIST}|(?:\w[\w.' -]*)?<{_ADDRESS}>) *")
"""A user name or an address with an optional display name.

Commas separate recipients; spaces may separate bare addresses.
"""
_CONTROL = re.compile(r"[\x00-\x1f\x7f]+")


_SUBJECT_LABELS = {
    MailType.BEGIN: "Began",
    MailType.END: "Ended",
    MailType.FAIL: "Failed",
    MailType.REQUEUE: "Requeued",
    MailType.TIME_100: "Reached time limit",
    MailType.TIME_90: "Reached 90% of time limit",
    MailType.TIME_80: "Reached 80% of time limit",
    MailType.TIME_50: "Reached 50% of time limit",
    MailType.STAGE_OUT: "StageOut/Teardown",
    MailType.INVALID_DEPEND: "Invalid dependency",
}

_TIME_LIMIT_PERCENTAGES = ((MailType.TIME_50, 50), (MailType.TIME_80, 80), (MailType.TIME_90, 90))
_KILLED_STATES = (JobState.CANCELLED, JobState.TIMEOUT, JobState.PREEMPTED)
"""A task in one of these states has no exit status yet and counts as killed."""


def sanitize_mail_args(arguments: tuple[str, ...]) -> tuple[str, ...] | None:
    """Return MailProg's arguments with control characters replaced, or None if the recipient is unsafe."""
    *options, recipient = arguments
    if not all(_RECIPIENT.fullmatch(text) for text in recipient.split(",")):
        return None
    return (*(_CONTROL.sub(" ", text) for text in options), recipient)


def notify_begin(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Queue the BEGIN mail, if requested, for a job that was just allocated resources."""
    if not job.spec.mail_type & MailType.BEGIN:
        return cluster
    if uses_array_summary(job):
        assert job.array is not None
        first = cluster.jobs.get(job.array.job_id, job)
        if any(other.restarts or other.node_names for other in _other_array_records(cluster, job)):
            return cluster  # another task started earlier
        return _queue_mail(cluster, first, MailType.BEGIN, "", (), now_s, state=JobState.PENDING)
    queued = _format_duration(queued_time_s(cluster, job))
    return _queue_mail(
        cluster, job, MailType.BEGIN, f", Queued time {queued}", (("SLURM_JOB_QUEUED_TIME", queued),), now_s
    )


@versioned
def queued_time_s(cluster: Cluster, job: Job) -> int:
    """Return how long a started job waited since its submission or latest requeue."""
    return job.start_s - (job.queued_s or job.submit_s)


def notify_end(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Queue the END or FAIL mail, if requested, for a job that is stored in its final state."""
    if not job.spec.mail_type & (MailType.END | MailType.FAIL | MailType.REQUEUE):
        return cluster
    if uses_array_summary(job):
        return _notify_array_end(cluster, job, now_s)
    ended_normally = job.state in (JobState.COMPLETED, JobState.CANCELLED)
    kind = end_mail_type(cluster, job, has_failed=not ended_normally)
    code, signal_number = split_wait_status(job.exit_status)
    text = f", Run time {_format_run_time(job, now_s)}, {job.state.name}"
    text += "" if signal_number else f", ExitCode {code}"
    variables = (
        *exit_variables(job),
        ("SLURM_JOB_EXIT_CODE_MAX", str(code)),
        ("SLURM_JOB_RUN_TIME", _format_run_time(job, now_s)),
    )
    return _queue_mail(cluster, job, kind, text, variables, now_s)


@versioned
def notify_run_failed(cluster: Cluster, job: Job, state: JobState, now_s: int) -> Cluster:
    """Queue the FAIL mail, if requested, for a run that ended in `state` although the job is requeued."""
    if not job.spec.mail_type & MailType.FAIL or uses_array_summary(job):
        return cluster
    return notify_end(cluster, job.with_(state=state, end_s=now_s), now_s)


@versioned
def end_mail_type(cluster: Cluster, job: Job, *, has_failed: bool) -> MailType:
    """Choose between FAIL and END. A failure is reported as END if the user did not request FAIL."""
    wants_fail_mail = job.spec.mail_type & MailType.FAIL
    return MailType.FAIL if has_failed and wants_fail_mail else MailType.END


def _notify_array_end(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Queue an array's summary mail once all its tasks have finished, and report any requeues."""
    assert job.array is not None
    if not (job.state.is_finished and all(task.state.is_finished for task in _other_array_records(cluster, job))):
        return cluster
    tasks = [*_other_array_records(cluster, job), job]
    exits = [split_wait_status(task.exit_status) for task in tasks]
    codes = [code for code, _ in exits]
    signal_number = max(9 if has_killed_task(cluster, tasks) else 0, *(number for _, number in exits))
    kind = end_mail_type(cluster, job, has_failed=max(codes) > 0)
    summary_variables: Variables = (("SLURM_JOB_TERM_SIGNAL_MAX", str(signal_number)),)
    text = f", Mixed, MaxSignal [{signal_number}]"
    if not signal_number:
        result = "COMPLETED" if not max(codes) else "FAILED" if min(codes) else "Mixed"
        text = f", {result}, ExitCode [{min(codes)}-{max(codes)}]"
        summary_variables = (("SLURM_JOB_EXIT_CODE_MAX", str(max(codes))), ("SLURM_JOB_EXIT_CODE_MIN", str(min(codes))))
    head = cluster.jobs.get(job.array.job_id, job)
    variables = (*exit_variables(head), *summary_variables, ("SLURM_JOB_RUN_TIME", _format_run_time(head, now_s)))
    if not has_requeues_to_report(cluster, tasks):
        return _queue_mail(cluster, head, kind, text, variables, now_s)
    cluster = _queue_mail(cluster, head, kind, f"{text}, with requeued tasks", variables, now_s)
    return _queue_mail(cluster, head, MailType.REQUEUE, "", (), now_s)


@versioned
def has_killed_task(cluster: Cluster, tasks: list[Job]) -> bool:
    """Return whether an array task was cancelled, timed out or was preempted.

    The array's summary mail reports that as SIGKILL.
    """
    return any(task.state in _KILLED_STATES for task in tasks)


@versioned
def has_requeues_to_report(cluster: Cluster, tasks: list[Job]) -> bool:
    """Return whether an array's summary mail must mention requeued tasks."""
    return any(task.restarts for task in tasks)


@versioned
def notify_requeue(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Queue the REQUEUE mail, if requested. `job` is the record from before the requeue."""
    if uses_array_summary(job):
        return cluster
    return queue_with_run_time(cluster, job, MailType.REQUEUE, now_s, state=JobState.PENDING)


def notify_timeout(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Queue the TIME_LIMIT mail, if requested. `job` is the record from before the timeout."""
    return queue_with_run_time(cluster, job, MailType.TIME_100, now_s)


def notify_stage_out(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Queue the STAGE_OUT mail, if requested, after a finished job's burst buffer is torn down."""
    if not job.state.is_finished:
        return cluster
    duration = _format_duration(now_s - job.end_s)
    return _queue_mail(
        cluster, job, MailType.STAGE_OUT, f" time {duration}", (("SLURM_JOB_STAGE_OUT_TIME", duration),), now_s
    )


def reminders_due(job: Job, now_s: int) -> MailType:
    """Return the requested TIME_LIMIT_50, _80 and _90 mails that are due for a running job and not yet sent."""
    due = MailType(0)
    if job.state is not JobState.RUNNING or job.time_limit_min in (None, UNLIMITED):
        return due
    elapsed_s, total_s = _elapsed_s(job, now_s), _elapsed_s(job, job.end_s)
    for kind, percent in _TIME_LIMIT_PERCENTAGES:
        if elapsed_s >= total_s * percent / 100:
            due |= kind
    return due & MailType(job.spec.mail_type & REMINDERS & ~job.mails_sent)


def send_reminders(cluster: Cluster, job: Job, now_s: int) -> tuple[Cluster, Job]:
    """Queue the due time limit mails. Return the cluster and the job with those mails marked as sent."""
    due = reminders_due(job, now_s)
    for kind, _ in _TIME_LIMIT_PERCENTAGES:
        if due & kind:
            cluster = queue_with_run_time(cluster, job, kind, now_s)
    return cluster, job.with_(mails_sent=job.mails_sent | int(due))


def notify_invalid_dependency(cluster: Cluster, job: Job, now_s: int) -> tuple[Cluster, Job]:
    """Queue the INVALID_DEPEND mail once for a job whose dependency can never be satisfied."""
    kind = MailType.INVALID_DEPEND
    if job.reason is not Reason.DEPENDENCY_NEVER_SATISFIED or not job.spec.mail_type & kind & ~job.mails_sent:
        return cluster, job
    cluster = _queue_mail(cluster, job, kind, "", (), now_s)
    return cluster, job.with_(mails_sent=job.mails_sent | kind)


def queue_with_run_time(
    cluster: Cluster, job: Job, kind: MailType, now_s: int, state: JobState | None = None
) -> Cluster:
    """Queue a mail that includes the job's run time in its subject and environment."""
    run_time = _format_run_time(job, now_s)
    return _queue_mail(
        cluster, job, kind, f", Run time {run_time}", (("SLURM_JOB_RUN_TIME", run_time),), now_s, state=state
    )


def _queue_mail(
    cluster: Cluster,
    job: Job,
    kind: MailType,
    text: str,
    variables: Variables,
    now_s: int,
    state: JobState | None = None,
) -> Cluster:
    """Queue a MailProg run if the job requested this mail type. `text` is appended to the subject."""
    if not job.spec.mail_type & kind or not cluster.settings.mail_program or job.is_het_follower:
        return cluster
    recipient = job.spec.mail_user or job.spec.user_name or str(job.spec.user_id)
    if recipient.startswith("-"):
        return cluster  # prevent option injection into a program that runs as SlurmUser
    label = _SUBJECT_LABELS[kind]
    subject = f"{subject_prefix(cluster, job, kind)} {label}{text}"
    environment = (
        ("SLURM_JOB_MAIL_TYPE", label),
        ("SLURM_JOB_STATE", (job.state if state is None else state).name),
        *variables,
    )
    return queue_program(
        cluster, MAIL, (cluster.settings.mail_program,), now_s, job=job, variables=environment, limit_s=TIMEOUT_S,
        arguments=("-s", subject, recipient),
    )  # fmt: skip


@versioned
def subject_prefix(cluster: Cluster, job: Job, kind: MailType) -> str:
    """Return the start of the mail subject, which identifies the job, array or task."""
    array = job.array
    if array is None or (array.task_id is None and not uses_array_summary(job)):
        return f"Slurm Job_id={job.id} Name={job.script.name}"
    is_whole_array = array.task_id is None or kind is MailType.REQUEUE
    if uses_array_summary(job) and (is_whole_array or kind in (MailType.BEGIN, MailType.END, MailType.FAIL)):
        return f"Slurm Array Summary Job_id={array.job_id}_* ({job.id}) Name={job.script.name}"
    return f"Slurm Array Task Job_id={array.job_id}_{array.task_id} ({job.id}) Name={job.script.name}"


def uses_array_summary(job: Job) -> bool:
    """Return whether the job belongs to an array that gets one summary mail instead of mail per task."""
    return job.array is not None and not job.spec.mail_type & MailType.ARRAY_TASKS


def _other_array_records(cluster: Cluster, job: Job) -> Iterator[Job]:
    """Iterate over the job records of this job's array, except for the job itself."""
    assert job.array is not None
    return (other for other in iter_array_records(cluster, job.array.job_id) if other.id != job.id)


def _format_run_time(job: Job, now_s: int) -> str:
    """Format the job's run time so far, without time spent suspended, as `[D-]HH:MM:SS`."""
    end_s = job.end_s if job.state.is_finished else now_s
    return _format_duration(_elapsed_s(job, end_s) if job.start_s else 0)


def _elapsed_s(job: Job, until_s: int) -> int:
    """Return the job's run time up to `until_s`, excluding time spent suspended."""
    is_suspended = job.state is JobState.SUSPENDED
    return job.suspension.ran_s + (0 if is_suspended else until_s - (job.suspension.since_s or job.start_s))


def _format_duration(seconds: int) -> str:
    """Format a duration for a subject. A negative one, after a step of the clock, counts as 0 in every version."""
    return format_full_duration(max(seconds, 0))
