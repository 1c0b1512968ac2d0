"""Mail to users about their jobs (sbatch(1), --mail-type): when there is some, and what it says.

`MailProg` is called as `MailProg -s SUBJECT RECIPIENT` with the job in its environment. Which events are told, and the
words of the subjects, are slurmctld 22.05's as it was seen to send them: the end of a job that failed is told under
FAIL alone, that of one that completed or was cancelled under END alone; without ARRAY_TASKS a job array begins and ends
once, as a whole, and that tasks were requeued is told at its end.

Users choose the recipient and, by the name of a job, part of the subject, and the program runs as SlurmUser. Most
mail(1) would take a recipient such as `|command`, `/a/file` or `-option` at its word. Slurm accepts such jobs, so they
are accepted here too, but there is no mail: `words_for` decides that when the program would run.
"""

import re
from collections.abc import Iterator
from enum import IntFlag

from flurm.core.around.programs import MAIL, Variables, decide, exit_variables
from flurm.core.jobs.arrays import each_record_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Reason
from flurm.core.records.jobs import Job
from flurm.core.records.record import UNLIMITED
from flurm.core.records.statuses import exit_parts

LIMIT_S = 300
"""A mail program that takes longer is killed."""

_ADDRESS = r"\w[\w.+=~%&'\\-]*(?:@[\w.-]+|@\[[0-9A-Fa-f:.]+\])?"
_SEVERAL = rf"(?=\S+@){_ADDRESS}(?: +(?=\S+@){_ADDRESS})+"
_RECIPIENT = re.compile(rf" *(?:{_ADDRESS}|{_SEVERAL}|(?:\w[\w.' -]*)?<{_ADDRESS}>) *")
"""A user's name, or an address, which may stand behind somebody's name; several may be joined by commas, and bare
addresses by blanks."""
_CONTROL = re.compile(r"[\x00-\x1f\x7f]+")


class MailType(IntFlag):
    """The numbers of --mail-type on the wire."""

    BEGIN = 0x1
    END = 0x2
    FAIL = 0x4
    REQUEUE = 0x8
    TIME_100 = 0x10
    TIME_90 = 0x20
    TIME_80 = 0x40
    TIME_50 = 0x80
    STAGE_OUT = 0x100
    ARRAY_TASKS = 0x200
    INVALID_DEPEND = 0x400


_WORDS = {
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

_SHARES = ((MailType.TIME_50, 50), (MailType.TIME_80, 80), (MailType.TIME_90, 90))
REMINDERS = MailType.TIME_50 | MailType.TIME_80 | MailType.TIME_90
_CUT_SHORT = (JobState.CANCELLED, JobState.TIMEOUT, JobState.PREEMPTED)
"""A task that ends so has no status yet, and counts as killed."""


def words_for(arguments: tuple[str, ...]) -> tuple[str, ...] | None:
    """The words after the name of the mail program, the subject on one line; None where the recipient is none."""
    *others, recipient = arguments
    if not all(_RECIPIENT.fullmatch(each) for each in recipient.split(",")):
        return None
    return (*(_CONTROL.sub(" ", each) for each in others), recipient)


def began(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """A job has got its resources."""
    if not job.spec.mail_type & MailType.BEGIN:
        return cluster
    if _is_summary(job):
        assert job.array is not None
        first = cluster.jobs.get(job.array.job_id, job)
        if any(other.restarts or other.node_names for other in _others(cluster, job)):
            return cluster  # another task began before
        return _send(cluster, first, MailType.BEGIN, "", (), now_s, state=JobState.PENDING)
    queued = _span(job.start_s - (job.queued_s if job.queued_s and cluster.machine_version >= 2 else job.submit_s))
    return _send(cluster, job, MailType.BEGIN, f", Queued time {queued}", (("SLURM_JOB_QUEUED_TIME", queued),), now_s)


def ended(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """A job, which the cluster has in its final state, is over."""
    if not job.spec.mail_type & (MailType.END | MailType.FAIL | MailType.REQUEUE):
        return cluster
    if _is_summary(job):
        return _array_ended(cluster, job, now_s)
    fine = job.state in (JobState.COMPLETED, JobState.CANCELLED)
    kind = _last(cluster, job, has_failed=not fine)
    code, signal_number = exit_parts(job.exit_status)
    text = f", Run time {_run_time(job, now_s)}, {job.state.name}"
    text += "" if signal_number else f", ExitCode {code}"
    variables = (
        *exit_variables(job), ("SLURM_JOB_EXIT_CODE_MAX", str(code)), ("SLURM_JOB_RUN_TIME", _run_time(job, now_s)),
    )  # fmt: skip
    return _send(cluster, job, kind, text, variables, now_s)


def run_failed(cluster: Cluster, job: Job, state: JobState, now_s: int) -> Cluster:
    """A run has come to this state, though the job is to have another: who wants to hear of failures does."""
    if not job.spec.mail_type & MailType.FAIL or _is_summary(job) or cluster.machine_version < 2:
        return cluster
    return ended(cluster, job.with_(state=state, end_s=now_s), now_s)


def _last(cluster: Cluster, job: Job, *, has_failed: bool) -> MailType:
    """Who has asked for END alone hears of a failure as of any other end."""
    is_told_apart = job.spec.mail_type & MailType.FAIL or cluster.machine_version < 2
    return MailType.FAIL if has_failed and is_told_apart else MailType.END


def _array_ended(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """When the last task is over: what all of them came to, and whether any was requeued."""
    assert job.array is not None
    if not (job.state.is_finished and all(task.state.is_finished for task in _others(cluster, job))):
        return cluster
    tasks = [*_others(cluster, job), job]
    parts = [exit_parts(task.exit_status) for task in tasks]
    codes = [code for code, _ in parts]
    cut_short = _CUT_SHORT if cluster.machine_version >= 2 else (JobState.CANCELLED,)
    is_cut_short = any(task.state in cut_short for task in tasks)
    signal_number = max(9 if is_cut_short else 0, *(number for _, number in parts))
    kind = _last(cluster, job, has_failed=max(codes) > 0)
    found: Variables = (("SLURM_JOB_TERM_SIGNAL_MAX", str(signal_number)),)
    text = f", Mixed, MaxSignal [{signal_number}]"
    if not signal_number:
        how = "COMPLETED" if not max(codes) else "FAILED" if min(codes) else "Mixed"
        text = f", {how}, ExitCode [{min(codes)}-{max(codes)}]"
        found = (("SLURM_JOB_EXIT_CODE_MAX", str(max(codes))), ("SLURM_JOB_EXIT_CODE_MIN", str(min(codes))))
    head = cluster.jobs.get(job.array.job_id, job)
    variables = (*exit_variables(head), *found, ("SLURM_JOB_RUN_TIME", _run_time(head, now_s)))
    if cluster.machine_version < 2 or not any(task.restarts for task in tasks):
        return _send(cluster, head, kind, text, variables, now_s)
    cluster = _send(cluster, head, kind, f"{text}, with requeued tasks", variables, now_s)
    return _send(cluster, head, MailType.REQUEUE, "", (), now_s)


def requeued(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """A job, given as it was before, waits again."""
    if _is_summary(job) and cluster.machine_version >= 2:
        return cluster
    return _with_run_time(cluster, job, MailType.REQUEUE, now_s, state=JobState.PENDING)


def timed_out(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """A job's time is up; it is given as it was before."""
    return _with_run_time(cluster, job, MailType.TIME_100, now_s)


def staged_out(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """The burst buffer of a job is gone; that is told where the job is over."""
    if not job.state.is_finished:
        return cluster
    took = _span(now_s - job.end_s)
    return _send(cluster, job, MailType.STAGE_OUT, f" time {took}", (("SLURM_JOB_STAGE_OUT_TIME", took),), now_s)


def reminders_due(job: Job, now_s: int) -> MailType:
    """The parts of its time limit that a running job has reached and its user wants to hear of."""
    due = MailType(0)
    if job.state is not JobState.RUNNING or job.time_limit_min in (None, UNLIMITED):
        return due
    ran_s, span_s = _ran_s(job, now_s), _ran_s(job, job.end_s)
    for kind, share in _SHARES:
        if ran_s >= span_s * share / 100:
            due |= kind
    return due & MailType(job.spec.mail_type & REMINDERS & ~job.mails_sent)


def remind(cluster: Cluster, job: Job, now_s: int) -> tuple[Cluster, Job]:
    """Tell what is due of that."""
    due = reminders_due(job, now_s)
    for kind, _ in _SHARES:
        if due & kind:
            cluster = _with_run_time(cluster, job, kind, now_s)
    return cluster, job.with_(mails_sent=job.mails_sent | int(due))


def invalid_dependency(cluster: Cluster, job: Job, now_s: int) -> tuple[Cluster, Job]:
    """Tell once that what a waiting job depends on never comes true."""
    kind = MailType.INVALID_DEPEND
    if job.reason is not Reason.DEPENDENCY_NEVER_SATISFIED or not job.spec.mail_type & kind & ~job.mails_sent:
        return cluster, job
    cluster = _send(cluster, job, kind, "", (), now_s)
    return cluster, job.with_(mails_sent=job.mails_sent | kind)


def _with_run_time(cluster: Cluster, job: Job, kind: MailType, now_s: int, state: JobState | None = None) -> Cluster:
    run = _run_time(job, now_s)
    return _send(cluster, job, kind, f", Run time {run}", (("SLURM_JOB_RUN_TIME", run),), now_s, state=state)


def _send(
    cluster: Cluster, job: Job, kind: MailType, text: str, variables: Variables, now_s: int,
    state: JobState | None = None,
) -> Cluster:  # fmt: skip
    if not job.spec.mail_type & kind or not cluster.settings.mail_program or job.is_follower:
        return cluster
    recipient = job.spec.mail_user or job.spec.user_name or str(job.spec.user_id)
    if recipient.startswith("-"):
        return cluster  # an option: a user would have SlurmUser's mail program do what he likes
    word = _WORDS[kind]
    subject = f"{_title(cluster, job, kind)} {word}{text}"
    told = (
        ("SLURM_JOB_MAIL_TYPE", word),
        ("SLURM_JOB_STATE", (job.state if state is None else state).name),
        *variables,
    )
    return decide(
        cluster, MAIL, (cluster.settings.mail_program,), now_s, job=job, variables=told, limit_s=LIMIT_S,
        arguments=("-s", subject, recipient),
    )  # fmt: skip


def _title(cluster: Cluster, job: Job, kind: MailType) -> str:
    array = job.array
    if array is None or (array.task_id is None and not _is_summary(job) and cluster.machine_version >= 2):
        return f"Slurm Job_id={job.id} Name={job.script.name}"
    is_about_all = array.task_id is None and cluster.machine_version >= 2
    is_about_all |= kind is MailType.REQUEUE and cluster.machine_version >= 2
    if _is_summary(job) and (is_about_all or kind in (MailType.BEGIN, MailType.END, MailType.FAIL)):
        return f"Slurm Array Summary Job_id={array.job_id}_* ({job.id}) Name={job.script.name}"
    task = "*" if array.task_id is None else array.task_id
    return f"Slurm Array Task Job_id={array.job_id}_{task} ({job.id}) Name={job.script.name}"


def _is_summary(job: Job) -> bool:
    return job.array is not None and not job.spec.mail_type & MailType.ARRAY_TASKS


def _others(cluster: Cluster, job: Job) -> Iterator[Job]:
    assert job.array is not None
    return (other for other in each_record_of(cluster, job.array.job_id) if other.id != job.id)


def _run_time(job: Job, now_s: int) -> str:
    end_s = job.end_s if job.state.is_finished else now_s
    return _span(_ran_s(job, end_s) if job.start_s else 0)


def _ran_s(job: Job, until_s: int) -> int:
    """How long it has run by then, without the time for which it was suspended."""
    stands = job.state is JobState.SUSPENDED
    return job.pause.ran_s + (0 if stands else until_s - (job.pause.since_s or job.start_s))


def _span(seconds: int) -> str:
    """A time as Slurm's commands print it: `00:01:11`, `1-00:00:00`."""
    minutes, rest = divmod(max(seconds, 0), 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    return (f"{days}-" if days else "") + f"{hours:02}:{minutes:02}:{rest:02}"
