"""Taking in a job: the record that a submission becomes, its priority, and why it waits."""

from flurm.core.around import mail
from flurm.core.commands import CloseQueue, OpenQueue, SubmitJob
from flurm.core.effects import ScheduleSoon, Submitted
from flurm.core.jobs import arrays, dependencies, entitlement
from flurm.core.jobs.acceptance import check_among_others, check_rules
from flurm.core.outcome import Outcome, is_administrator, is_operator, rejected
from flurm.core.policy.priority import next_in_line, weighed
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Reason, Refusal
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.sharing import keep_once
from flurm.core.records.tables import give_id, put


def submit(cluster: Cluster, command: SubmitJob) -> Outcome:
    """Accept or refuse a submission. Whether it could ever run was asked before it was written (`check`)."""
    if not command.followers:
        return _submit_one(cluster, command)
    after, ids = cluster, []
    for part in (command, *command.followers):
        after, reply, _ = _submit_one(after, part)
        if not isinstance(reply, Submitted):
            return Outcome(cluster, reply)
        ids.append(reply.job_id)
    for job_id in ids:
        after = put(after, after.jobs[job_id].with_(parts=tuple(ids)))
    return Outcome(after, Submitted(ids[0]), (ScheduleSoon(),))


def _submit_one(cluster: Cluster, command: SubmitJob) -> Outcome:
    refusal = check_rules(cluster, command)
    if refusal is None and cluster.machine_version >= 2:
        refusal = check_among_others(cluster, command)
    if refusal is not None:
        return Outcome(cluster, refusal)
    spec = entitlement.completed(cluster, command.spec)
    if (refusal := entitlement.refusal(cluster, spec, command.task_count)) is not None:
        return Outcome(cluster, refusal)
    cluster, job_id = (cluster, command.job_id) if command.job_id else give_id(cluster)
    cluster, priority = first_priority(cluster, spec, held=command.hold, is_granted=command.grants_priority)
    by_user = command.hold or not (command.grants_priority or is_operator(cluster, spec.user_id))
    job = Job(
        id=job_id,
        spec=spec,
        script=command.script,
        priority=priority,
        hold=None if priority else "user" if by_user else "admin",
        array=arrays.new_array(job_id, command.array) if command.array is not None else None,
        partition=spec.partitions[0],
        submit_s=command.now_s,
        eligible_s=max(spec.begin_s, command.now_s if priority else 0),
        dependencies=dependencies.on(cluster, command.dependencies),
        has_fixed_priority=bool(spec.requested_priority) and not by_user and cluster.machine_version >= 2,
    )
    job = weighed(cluster, job)
    cluster, job = mail.invalid_dependency(cluster, waiting_reason(cluster, job, command.now_s), command.now_s)
    cluster = dependencies.stir(put(cluster, keep_once(job)), job).with_(jobs_changed_s=command.now_s)
    may_start = job.priority > 0 and not job.dependencies and job.spec.begin_s <= command.now_s
    return Outcome(cluster, Submitted(job_id), (ScheduleSoon(),) if may_start else ())


def close_queue(cluster: Cluster, command: CloseQueue) -> Outcome:
    """Refuse whatever is submitted from now on; administrators only."""
    if not is_administrator(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    return Outcome(cluster.with_(closed=command.reason))


def open_queue(cluster: Cluster, command: OpenQueue) -> Outcome:
    """Accept submissions again; administrators only."""
    if not is_administrator(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    return Outcome(cluster.with_(closed=None))


def first_priority(cluster: Cluster, spec: JobSpec, *, held: bool, is_granted: bool = False) -> tuple[Cluster, int]:
    """Priority of a new or released job as priority/basic gives it: one less than the last."""
    if held or spec.requested_priority == 0:
        return cluster, 0
    if spec.requested_priority is not None and (is_granted or is_operator(cluster, spec.user_id)):
        return cluster, spec.requested_priority
    return next_in_line(cluster, spec.nice)


def waiting_reason(cluster: Cluster, job: Job, now_s: int, look: dependencies.Look | None = None) -> Job:
    """Say why a pending job waits, for the reasons that do not depend on free resources."""
    if job.state is not JobState.PENDING:
        return job
    if job.priority == 0:
        return _held(job)
    tested, verdict = dependencies.test(cluster, job, now_s, look)
    if tested != job.dependencies:
        job = job.with_(dependencies=tested)
    if not tested and job.reason in _FOR_OTHERS and cluster.machine_version >= 2:
        job = job.with_(eligible_s=max(job.eligible_s, now_s))
    if verdict == dependencies.FAILED:
        reason = Reason.DEPENDENCY_NEVER_SATISFIED
    elif verdict == dependencies.UNFULFILLED:
        reason = Reason.DEPENDENCY
    elif job.spec.begin_s > now_s:
        reason = Reason.BEGIN_TIME
    elif job.reason in _STANDING:
        reason = Reason.NONE
    else:
        return job
    start_s = job.spec.begin_s if reason is Reason.BEGIN_TIME else 0
    if (job.reason, job.reason_text, job.start_s, job.planned_nodes) == (reason, None, start_s, 0):
        return job
    return job.with_(reason=reason, reason_text=None, start_s=start_s, planned_nodes=0)


def _held(job: Job) -> Job:
    """A held job waits for nothing else, and what it depends on is not looked at until it is released."""
    if job.reason in (Reason.RESERVATION_DELETED, Reason.BURST_BUFFER_OPERATION):
        return job
    reason = Reason.HELD_ADMIN if job.hold == "admin" else Reason.HELD_USER
    text = None
    if job.requeue_held:
        text = job.reason_text if (job.reason_text or "").endswith(AFTER_A_FAILURE) else REQUEUED_HELD
    return job.with_(reason=reason, reason_text=text, start_s=job.spec.begin_s, planned_nodes=0)


REQUEUED_HELD = "job requeued in held state"
AFTER_A_FAILURE = "requeued held"
"""How the reasons end that say what has failed; an imported job may have one of slurmctld's."""
LAUNCH_FAILED_HELD = f"launch failed {AFTER_A_FAILURE}"
TOO_MANY_LAUNCHES_HELD = f"launch failure limit exceeded {AFTER_A_FAILURE}"
_FOR_OTHERS = (Reason.DEPENDENCY, Reason.DEPENDENCY_NEVER_SATISFIED)
_STANDING = (
    Reason.HELD_USER,
    Reason.HELD_ADMIN,
    Reason.DEPENDENCY,
    Reason.DEPENDENCY_NEVER_SATISFIED,
    Reason.BEGIN_TIME,
    Reason.RESERVATION_DELETED,
    Reason.BURST_BUFFER_OPERATION,
)
