"""Job submission: create the job record with its initial priority and pending reason."""

from flurm.core.commands import CloseQueue, OpenQueue, SubmitJob
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Rejected, ScheduleSoon, Submitted
from flurm.core.jobs import access_checks, arrays, dependencies, fair_sharing
from flurm.core.jobs.validation import check_against_queue, check_basic_rules
from flurm.core.outcome import Outcome, is_administrator, is_operator, rejected
from flurm.core.policy.priority import next_basic_priority, with_multifactor_priority
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Reason, Refusal
from flurm.core.records.interning import intern_job
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.tables import allocate_job_id, put_job
from flurm.core.scripts import mail


def submit(cluster: Cluster, command: SubmitJob) -> Outcome:
    """Create a job or all components of a hetjob, or reject the submission.

    Whether the job can ever run is checked before the command is proposed (`validate_submission`).
    """
    if not command.other_components:
        return _submit_one(cluster, command)
    after, ids = cluster, []
    for component in (command, *command.other_components):
        after, reply, _ = _submit_one(after, component)
        if not isinstance(reply, Submitted):
            return Outcome(cluster, reply)
        ids.append(reply.job_id)
    for job_id in ids:
        after = put_job(after, after.jobs[job_id].with_(het_components=tuple(ids)))
    return Outcome(after, Submitted(ids[0]), (ScheduleSoon(),))


def _submit_one(cluster: Cluster, command: SubmitJob) -> Outcome:
    """Validate and store one job or hetjob component."""
    if (refusal := recheck_submission(cluster, command)) is not None:
        return Outcome(cluster, refusal)
    before, cluster = cluster, fair_sharing.with_user(cluster, command.spec.user_id, command.spec.user_name)
    spec = access_checks.resolve_spec(cluster, command.spec)
    if (refusal := access_checks.check_access(cluster, spec, command.task_count)) is not None:
        return Outcome(before, refusal)
    cluster, job_id = (cluster, command.job_id) if command.job_id else allocate_job_id(cluster)
    cluster, priority = assign_initial_priority(cluster, spec, held=command.hold, is_granted=command.grants_priority)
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
        dependencies=dependencies.mark_whole_arrays(cluster, command.dependencies),
    )
    if spec.requested_priority and not by_user:
        job = with_fixed_priority(cluster, job)
    job = with_multifactor_priority(cluster, job)
    cluster, job = mail.notify_invalid_dependency(
        cluster, with_pending_reason(cluster, job, command.now_s), command.now_s
    )
    cluster = dependencies.queue_aftercorr_check(put_job(cluster, intern_job(job)), job).with_(
        jobs_changed_s=command.now_s
    )
    may_start = job.priority > 0 and not job.dependencies and job.spec.begin_s <= command.now_s
    return Outcome(cluster, Submitted(job_id), (ScheduleSoon(),) if may_start else ())


@versioned
def recheck_submission(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """Repeat the checks whose result may have changed since the submission was proposed."""
    return check_basic_rules(cluster, command) or check_against_queue(cluster, command)


@versioned
def with_fixed_priority(cluster: Cluster, job: Job) -> Job:
    """Exempt a new job's explicit priority from recalculation."""
    return job.with_(has_fixed_priority=True)


def close_queue(cluster: Cluster, command: CloseQueue) -> Outcome:
    """Reject all further submissions. Requires an administrator."""
    if not is_administrator(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    return Outcome(cluster.with_(closed=command.reason))


def open_queue(cluster: Cluster, command: OpenQueue) -> Outcome:
    """Accept submissions again. Requires an administrator."""
    if not is_administrator(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    return Outcome(cluster.with_(closed=None))


def assign_initial_priority(
    cluster: Cluster, spec: JobSpec, *, held: bool, is_granted: bool = False
) -> tuple[Cluster, int]:
    """Return the updated cluster and the priority of a new or released job.

    The priority is 0 if held, the requested value if permitted, or else the next lower one as in priority/basic.
    """
    if held or spec.requested_priority == 0:
        return cluster, 0
    if spec.requested_priority is not None and (is_granted or is_operator(cluster, spec.user_id)):
        return cluster, spec.requested_priority
    return next_basic_priority(cluster, spec.nice)


def with_pending_reason(
    cluster: Cluster, job: Job, now_s: int, evaluator: dependencies.DependencyEvaluator | None = None
) -> Job:
    """Return a pending job with its reason updated for holds, dependencies and its begin time."""
    if job.state is not JobState.PENDING:
        return job
    if job.priority == 0:
        return _with_hold_reason(job)
    evaluated, dependency_state = dependencies.evaluate_job(cluster, job, now_s, evaluator)
    if evaluated != job.dependencies:
        job = job.with_(dependencies=evaluated)
    if not evaluated and job.reason in _DEPENDENCY_REASONS:
        job = mark_dependencies_satisfied(cluster, job, now_s)
    if dependency_state == dependencies.FAILED:
        reason = Reason.DEPENDENCY_NEVER_SATISFIED
    elif dependency_state == dependencies.UNFULFILLED:
        reason = Reason.DEPENDENCY
    elif job.spec.begin_s > now_s:
        reason = Reason.BEGIN_TIME
    elif job.reason in _INELIGIBLE_REASONS:
        reason = Reason.NONE
    else:
        return job
    start_s = job.spec.begin_s if reason is Reason.BEGIN_TIME else 0
    if (job.reason, job.reason_text, job.start_s, job.planned_nodes) == (reason, None, start_s, 0):
        return job
    return job.with_(reason=reason, reason_text=None, start_s=start_s, planned_nodes=0)


@versioned
def mark_dependencies_satisfied(cluster: Cluster, job: Job, now_s: int) -> Job:
    """Make a job eligible from the time at which its dependencies were satisfied."""
    return job.with_(eligible_s=max(job.eligible_s, now_s))


def _with_hold_reason(job: Job) -> Job:
    """Set a held job's pending reason. Its dependencies are not evaluated until it is released."""
    if job.reason in (Reason.RESERVATION_DELETED, Reason.BURST_BUFFER_OPERATION):
        return job
    reason = Reason.HELD_ADMIN if job.hold == "admin" else Reason.HELD_USER
    text = None
    if job.requeue_held:
        text = job.reason_text if (job.reason_text or "").endswith(FAILURE_HOLD_SUFFIX) else REQUEUED_HELD
    elif job.is_paused and job.hold == "user":
        text = PAUSED
    return job.with_(reason=reason, reason_text=text, start_s=job.spec.begin_s, planned_nodes=0)


PAUSED = "paused"
REQUEUED_HELD = "job requeued in held state"
FAILURE_HOLD_SUFFIX = "requeued held"
"""The suffix of hold reasons that describe a failure, including those of jobs imported from slurmctld."""
LAUNCH_FAILED_HELD = f"launch failed {FAILURE_HOLD_SUFFIX}"
TOO_MANY_LAUNCHES_HELD = f"launch failure limit exceeded {FAILURE_HOLD_SUFFIX}"
_DEPENDENCY_REASONS = (Reason.DEPENDENCY, Reason.DEPENDENCY_NEVER_SATISFIED)
_INELIGIBLE_REASONS = (
    Reason.HELD_USER,
    Reason.HELD_ADMIN,
    Reason.DEPENDENCY,
    Reason.DEPENDENCY_NEVER_SATISFIED,
    Reason.BEGIN_TIME,
    Reason.RESERVATION_DELETED,
    Reason.BURST_BUFFER_OPERATION,
)
