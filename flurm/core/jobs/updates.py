"""Job updates (`scontrol update`, `hold` and `release`): fields, dependencies, priorities and holds."""

from collections.abc import Sequence
from typing import Any, cast

import msgspec

from flurm.core.commands import UpdateJob
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Rejected, ScheduleSoon, SendTimeLimit
from flurm.core.jobs import access_checks, accounts, arrays, dependencies, invalid_dependencies, lifecycle, resize
from flurm.core.jobs.derived_fields import recompute_derived
from flurm.core.jobs.overdue import nodes_enforce_time_limit
from flurm.core.jobs.submission import assign_initial_priority, with_pending_reason
from flurm.core.jobs.target_actions import apply_to_target, report_missing_tasks
from flurm.core.jobs.top import MAX_NICE
from flurm.core.jobs.validation import is_valid_constraint
from flurm.core.outcome import Outcome, can_act_as_owner, can_modify_job, is_operator, rejected
from flurm.core.policy import admin_overrides, mcs
from flurm.core.policy.priority import clamp_priority, with_multifactor_priority
from flurm.core.records import text_budget
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, PartitionState, Reason, Refusal
from flurm.core.records.interning import intern_job
from flurm.core.records.jobs import Job, JobSpec, Script
from flurm.core.records.record import UNLIMITED
from flurm.core.records.tables import put_job
from flurm.core.reservations.access import reservation_names
from flurm.core.select import gres_request, licenses
from flurm.core.select.node_names import NodeListError, expand
from flurm.core.select.request import ResourceRequest

_PENDING_ONLY = frozenset(
    {
        "partitions", "features", "min_nodes", "max_nodes", "num_tasks", "cpus_per_task", "min_cpus", "max_cpus",
        "memory_per_cpu_mib", "memory_per_node_mib", "begin_s", "required_nodes", "excluded_nodes",
        "work_dir", "std_out", "std_err", "std_in", "exclusive", "contiguous", "min_cpus_per_node",
    }
)  # fmt: skip
_FIXED_AT_START = frozenset(
    {*ResourceRequest._fields, "prefer", "wckey", "mcs_label"}
    - {"time_limit_min", "reboot", "is_boot_user", "extra_constraint"}
)
_REPEATABLE_FIELDS = _PENDING_ONLY | _FIXED_AT_START | {"account", "qos", "reservation"}
_SCRIPT_FIELDS = frozenset(Script.__struct_fields__)
_FILE_PATH_FIELDS = frozenset({"work_dir", "std_out", "std_err", "std_in", "name", "container"})
"""Changing these allows reading and writing any file as the owner. The job name is %x in file patterns."""
_FIELD_TYPES = {field.name: field.type for kind in (JobSpec, Script) for field in msgspec.structs.fields(kind)}


def update(cluster: Cluster, command: UpdateJob) -> Outcome:
    """Update, hold or release the target jobs."""
    if (refusal := check_dependencies(cluster, command)) is not None:
        return Outcome(cluster, refusal)
    outcome = apply_to_target(cluster, command.target, lambda c, job: update_record(c, job, command, cluster))
    outcome = report_missing_tasks(cluster, command.target, outcome)
    changed = outcome.cluster is not cluster
    if not changed:
        return outcome
    cluster = throttle_ended_tasks(outcome.cluster, command).with_(jobs_changed_s=command.now_s)
    return outcome._replace(cluster=cluster, effects=(*outcome.effects, ScheduleSoon()))


def update_record(cluster: Cluster, job: Job, command: UpdateJob, before: Cluster) -> Outcome:
    """Update one of the records that a command selects. `before` is the state before the first of them."""
    return _update_one(rewind_priority_counter(cluster, job, before), job, command)


def time_limit_for_end(job: Job, end_s: int) -> int:
    """Return the time limit in minutes, rounded up, that lets a running job run until `end_s`."""
    run_s = job.suspension.ran_s + end_s - (job.suspension.since_s or job.start_s)
    return min(max(1, (run_s + 59) // 60), UNLIMITED - 2)


@versioned
def rewind_priority_counter(cluster: Cluster, job: Job, before: Cluster) -> Cluster:
    """Reset the priority counter so that array records released together get one priority.

    They then start in task order.
    """
    should_rewind = job.array is not None and not job.priority and cluster.next_priority != before.next_priority
    return cluster.with_(next_priority=before.next_priority) if should_rewind else cluster


@versioned
def throttle_ended_tasks(cluster: Cluster, command: UpdateJob) -> Cluster:
    """Apply a new array throttle to finished tasks too, because they may be requeued."""
    if command.array_limit is None:
        return cluster
    for job in arrays.resolve_target(cluster, command.target):
        if job.array is not None and job.state.is_finished:
            cluster = put_job(cluster, job.with_(array=job.array.with_(max_running=command.array_limit)))
    return cluster


@versioned
def check_dependencies(cluster: Cluster, command: UpdateJob) -> Rejected | None:
    """Reject new dependencies that are circular or have unknown targets.

    Jobs that the user may not modify are skipped, so that the reply reveals nothing about them.
    """
    if not (requested := command.dependencies):
        return None
    jobs = [
        job for job in arrays.resolve_target(cluster, command.target) if can_modify_job(cluster, job, command.user_id)
    ]
    if not jobs:
        return None
    return invalid_dependencies.check_cycles(cluster, jobs, requested) or (
        invalid_dependencies.check_unknown_targets(cluster, requested) if command.strict else None
    )


def _update_one(cluster: Cluster, job: Job, command: UpdateJob) -> Outcome:
    """Validate an update and apply it to one job record."""
    if not can_modify_job(cluster, job, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    if job.state.is_finished:
        return rejected(cluster, Refusal.JOB_FINISHED)
    if command.end_s:
        if job.state is not JobState.RUNNING:
            return rejected(cluster, Refusal.JOB_NOT_RUNNING)
        command = command.with_(
            spec_changes=command.spec_changes | {"time_limit_min": time_limit_for_end(job, command.end_s)}
        )
    if resize.is_resize_request(cluster, job, command.spec_changes):
        return _update_and_shrink(cluster, job, command)
    if job.state is not JobState.PENDING:
        command = command.with_(spec_changes=drop_unchanged(cluster, job, command.spec_changes))
    refusal = _check_changes(cluster, job, command)
    if refusal is not None:
        return Outcome(cluster, refusal)
    changed = validate_updated_job(cluster, job, with_changes(cluster, job, command), command)
    if isinstance(changed, Rejected):
        return Outcome(cluster, changed)
    job = changed
    if command.spec_changes and not text_budget.fits_text_budget(
        cluster, text_budget.job_text_size(job.spec, job.script), _reserve_uid(job)
    ):
        return rejected(cluster, Refusal.MAX_JOBS)
    outcome = _update_scheduling(cluster, job, command)
    if "time_limit_min" in command.spec_changes and job.id in cluster.active and nodes_enforce_time_limit(cluster, job):
        return outcome._replace(effects=(SendTimeLimit(job.id),))
    return outcome


def _update_scheduling(cluster: Cluster, job: Job, command: UpdateJob) -> Outcome:
    """Apply an accepted update's dependencies, throttle, age and priority, and store the job."""
    if command.dependencies is not None:
        job = job.with_(dependencies=dependencies.mark_whole_arrays(cluster, command.dependencies))
    if command.array_limit is not None:
        job = with_throttle(cluster, job, command.array_limit)
    if command.resets_age:
        job = job.with_(accrue_s=command.now_s)
    if command.priority is not None:
        cluster, job = _apply_priority_change(cluster, job, command)
    cluster = dependencies.queue_aftercorr_check(
        put_job(
            cluster, intern_job(with_pending_reason(cluster, with_multifactor_priority(cluster, job), command.now_s))
        ),
        job,
    )
    if _is_release_in_inactive_partition(cluster, job, command):
        return Outcome(cluster, Rejected(Refusal.REQUESTED_PART_CONFIG_UNAVAILABLE))
    warning = check_priority_lasts(cluster, command)
    return Outcome(cluster) if warning is None else Outcome(cluster, warning)


@versioned
def with_throttle(cluster: Cluster, job: Job, max_running: int) -> Job:
    """Set an array's throttle and invalidate its planned starts. Other jobs are returned unchanged."""
    if job.array is None:
        return job
    return job.with_(array=job.array.with_(max_running=max_running), revision=job.revision + 1)


@versioned
def check_priority_lasts(cluster: Cluster, command: UpdateJob) -> Rejected | None:
    """Return the warning that a priority set by a non-operator may change again, or None."""
    is_set = command.priority not in (None, 0, UNLIMITED)
    return Rejected(Refusal.PRIORITY_MAY_CHANGE) if is_set and not is_operator(cluster, command.user_id) else None


def _reserve_uid(job: Job) -> int | None:
    """Return the uid for which a job update may use the reserve above the text and dependency limits.

    Single array tasks get None, because summing the usage once for each of them would take quadratic time.
    """
    return job.spec.user_id if job.array is None or job.array.task_id is None else None


@versioned
def drop_unchanged(cluster: Cluster, job: Job, changes: dict[str, object]) -> dict[str, object]:
    """Drop changes that only repeat a started job's current value of a field that is fixed at start."""

    def is_unchanged(name: str, value: object) -> bool:
        """Return whether the job's field `name` already has this value."""
        current = (
            (job.partition,)
            if name == "partitions"
            else getattr(job.script if name in _SCRIPT_FIELDS else job.spec, name)
        )
        return bool(_convert_field(name, value) == current)

    return {
        name: value for name, value in changes.items() if not (name in _REPEATABLE_FIELDS and is_unchanged(name, value))
    }


def _convert_field(name: str, value: object) -> Any:
    """Convert a decoded value to the declared type of a JobSpec or Script field."""
    return msgspec.convert(value, _FIELD_TYPES[name], strict=False)


@versioned
def validate_updated_job(cluster: Cluster, previous: Job, job: Job, command: UpdateJob) -> Job | Rejected:
    """Apply the submission checks to an updated job. Return it with defaults filled in, or a rejection."""
    changes = command.spec_changes
    if not changes:
        return job
    if job.is_recurring:
        return Rejected(Refusal.CANNOT_MODIFY_CRON_JOB)
    if job.state is not JobState.PENDING and _is_forbidden_after_start(cluster, previous, job, command):
        return Rejected(Refusal.JOB_NOT_PENDING)
    if "num_tasks" in changes and (job.spec.num_tasks or UNLIMITED) < job.spec.min_nodes:
        return Rejected(Refusal.BAD_TASK_COUNT)
    if not changes.keys().isdisjoint(gres_request.TRES_FIELDS):
        try:
            gres_request.gres_requests_of(job.spec)
        except gres_request.InvalidGresError as error:
            return Rejected(error.refusal)
    spec = job.spec if job.spec.partitions else job.spec.with_(partitions=(job.partition,))
    spec = spec if accounts.ACCOUNTING_FIELDS.isdisjoint(changes) else accounts.with_account_defaults(cluster, spec)
    if "qos" in changes and spec.qos_choices and job.state is not JobState.PENDING:
        return Rejected(Refusal.JOB_NOT_PENDING)
    if job.state is JobState.PENDING and not mcs.DECIDING_FIELDS.isdisjoint(changes):
        apply_label = mcs.with_default_label if "mcs_label" in changes else mcs.with_derived_label
        spec = apply_label(cluster.settings.mcs, spec)
        if not mcs.has_valid_label(cluster.settings.mcs, spec):
            return Rejected(Refusal.INVALID_MCS_LABEL)
    spec = admin_overrides.update_overrides(spec, changes, by_operator=is_operator(cluster, command.user_id))
    refusal = _recheck_access(cluster, previous, job, spec, changes)
    return refusal or job.with_(spec=spec, revision=job.revision + 1)


def _recheck_access(
    cluster: Cluster, previous: Job, job: Job, spec: JobSpec, changes: dict[str, object]
) -> Rejected | None:
    """Check access and limits for a job's new spec, if the changed fields can affect them."""
    checked_fields = (*accounts.ACCOUNTING_FIELDS, "reservation", *(ResourceRequest._fields if job.is_pending else ()))
    tasks = arrays.array_task_mask(job).bit_count() if job.array else 1
    checked_spec = spec if job.is_pending else spec.with_(partitions=(job.partition,))
    if changes.keys().isdisjoint(checked_fields):
        return None
    if job.state is not JobState.PENDING:
        checked_spec = checked_spec.with_(qos_choices=())
    return access_checks.check_access(cluster, checked_spec, tasks, previous)


def _is_forbidden_after_start(cluster: Cluster, previous: Job, job: Job, command: UpdateJob) -> bool:
    """Return whether the update changes something that is fixed once the job has started.

    A started job may release licenses, and an operator may change its QOS or change or clear its reservation.
    """
    changes, by_operator = command.spec_changes, is_operator(cluster, command.user_id)
    return bool(
        not changes.keys().isdisjoint(_FIXED_AT_START)
        or ("account" in changes and cluster.accounting.is_configured)
        or ("qos" in changes and cluster.accounting.is_configured and not by_operator)
        or ("reservation" in changes and (not by_operator or len(reservation_names(job.spec)) > 1))
        or not licenses.requested(job.spec.licenses).fits(licenses.requested(previous.spec.licenses))
    )


def _update_and_shrink(cluster: Cluster, job: Job, command: UpdateJob) -> Outcome:
    """Apply the other changes of an update and, if they succeed, shrink the running job."""
    names = resize.nodes_to_release(job, command.spec_changes)
    if isinstance(names, Refusal):
        return rejected(cluster, names)
    if names and not cluster.settings.jobs_may_shrink:
        return rejected(cluster, Refusal.NOT_SUPPORTED)
    other_changes = {name: value for name, value in command.spec_changes.items() if name not in resize.SIZE_FIELDS}
    outcome = _update_one(cluster, job, command.with_(spec_changes=other_changes))
    if isinstance(outcome.reply, Rejected) or not names:
        return outcome
    shrunk = resize.release_nodes(outcome.cluster, outcome.cluster.jobs[job.id], names, command.now_s)
    return shrunk._replace(effects=(*outcome.effects, *shrunk.effects))


def _is_release_in_inactive_partition(cluster: Cluster, job: Job, command: UpdateJob) -> bool:
    """Return whether the update releases a job in an INACTIVE partition, which takes effect but reports an error."""
    partition = cluster.partitions.get(job.partition)
    return command.priority == UNLIMITED and partition is not None and partition.state is PartitionState.INACTIVE


def _check_changes(cluster: Cluster, job: Job, command: UpdateJob) -> Rejected | None:
    """Return a rejection if a change is invalid or not allowed for this user and job state, otherwise None."""
    changes, by_operator = command.spec_changes, is_operator(cluster, command.user_id)
    needs_pending = set(changes) & _PENDING_ONLY or command.dependencies is not None or command.resets_age
    if needs_pending and job.state is not JobState.PENDING:
        return Rejected(Refusal.JOB_NOT_PENDING)
    for name in _new_partitions(changes):
        if name not in cluster.partitions:
            return Rejected(Refusal.INVALID_PARTITION_NAME)
    if not dependencies.has_capacity(cluster, len(command.dependencies or ()), _reserve_uid(job)):
        return Rejected(Refusal.DEPENDENCY)
    features = changes.get("features")
    if features and not is_valid_constraint(cluster, str(features)):
        return Rejected(Refusal.INVALID_FEATURE)
    if not _may_change_fields(cluster, job, command):
        return Rejected(Refusal.ACCESS_DENIED)
    if job.is_pending and job.priority == 0 and command.priority not in (None, 0, UNLIMITED):
        return Rejected(Refusal.JOB_HELD)
    if command.priority is not None and not by_operator and not _user_can_set_priority(job, command):
        return Rejected(Refusal.ACCESS_DENIED)
    return _check_nodes(cluster, job, changes)


def _new_partitions(changes: dict[str, object]) -> Sequence[str]:
    """Return the partitions that an update sets, which is empty if it sets none."""
    return cast("Sequence[str]", changes.get("partitions", ()))


def _may_change_fields(cluster: Cluster, job: Job, command: UpdateJob) -> bool:
    """Return whether the user has the rights for the changed paths, nice value, AdminComment and time limit."""
    changes = command.spec_changes
    if not _FILE_PATH_FIELDS.isdisjoint(changes) and not can_act_as_owner(cluster, command.user_id, job):
        return False
    nice, limit = changes.get("nice"), changes.get("time_limit_min")
    return is_operator(cluster, command.user_id) or not (
        (isinstance(nice, int) and nice < 0)
        or "admin_comment" in changes
        or (isinstance(limit, int) and not _user_can_set_limit(cluster, job, limit))
        or command.end_s > job.end_s
    )


def _check_nodes(cluster: Cluster, job: Job, changes: dict[str, object]) -> Rejected | None:
    """Reject a job update with unknown node names, or more nodes than any of its partitions has.

    Both the job's current and new partitions count.
    """
    for field in ("required_nodes", "excluded_nodes"):
        text = changes.get(field)
        try:
            names = expand(str(text)) if text else []
        except NodeListError:
            return Rejected(Refusal.INVALID_NODE_NAME)
        if any(name not in cluster.nodes for name in names):
            return Rejected(Refusal.INVALID_NODE_NAME)
    min_nodes = changes.get("min_nodes")
    if not isinstance(min_nodes, int):
        return None
    partitions = filter(None, map(cluster.partitions.get, candidate_partitions(cluster, job, changes)))
    if min_nodes > max((partition.node_mask.bit_count() for partition in partitions), default=min_nodes):
        return Rejected(Refusal.REQUESTED_PART_CONFIG_UNAVAILABLE)
    return None


@versioned
def candidate_partitions(cluster: Cluster, job: Job, changes: dict[str, object]) -> tuple[str, ...]:
    """Return the job's current and new partitions, the largest of which limits its node count."""
    return (job.partition, *job.possible_partitions, *_new_partitions(changes))


def _user_can_set_limit(cluster: Cluster, job: Job, limit_min: int) -> bool:
    """Return whether a non-operator may set this time limit: a decrease, or up to MaxTime while pending."""
    current_min = job.time_limit_min if job.time_limit_min is not None else job.spec.time_limit_min
    if current_min is not None and limit_min <= current_min:
        return True
    partition = cluster.partitions.get(job.partition)
    return job.state is JobState.PENDING and partition is not None and limit_min <= partition.max_time_min


def _user_can_set_priority(job: Job, command: UpdateJob) -> bool:
    """Return whether a non-operator may lower the priority as requested or release this kind of hold."""
    if command.priority == UNLIMITED:
        return job.hold != "admin"
    return command.priority is not None and command.priority <= job.priority


def with_changes(cluster: Cluster, job: Job, command: UpdateJob) -> Job:
    """Return the job with an update's fields and derived values applied, without validation."""
    changes = {name: _convert_field(name, value) for name, value in command.spec_changes.items()}
    script_changes = {name: changes.pop(name) for name in command.spec_changes if name in _SCRIPT_FIELDS}
    if script_changes:
        job = job.with_(script=job.script.with_(**script_changes))
    if "work_dir" in script_changes and job.script.origin is not None:  # As with --chdir, the user has chosen.
        job = job.with_(spec=job.spec.with_(directory_nodes=None), script=job.script.with_(origin=None))
    return with_spec_changes(cluster, job, changes, command.end_s)


@versioned
def with_spec_changes(cluster: Cluster, job: Job, changes: dict[str, Any], end_s: int) -> Job:
    """Return the job with changed spec fields and the values that follow from them. `end_s` is a new EndTime or 0."""
    if not changes:
        return job
    before, spec = job.spec, job.spec.with_(**changes)
    if "account" in changes and spec.partitions:
        spec = accounts.drop_invalid_account(cluster, spec)
    if "qos" in changes:
        spec = spec.with_(qos_choices=())
    if "licenses" in changes:
        spec = spec.with_(license_choice=None)
    if job.state is JobState.PENDING:
        spec = recompute_derived(cluster, before, spec, changes)
    job = job.with_(spec=spec)
    if "reservation" in changes:
        job = job.with_(is_magnetic=False)
    if "partitions" in changes and spec.partitions:
        job = job.with_(partition=spec.partitions[0])
    if "begin_s" in changes:
        job = job.with_(eligible_s=max(spec.begin_s, job.submit_s))
    if "nice" in changes and job.priority > 0:
        job = job.with_(priority=clamp_priority(job.priority + before.nice - spec.nice))
    if "time_limit_min" in changes and job.state in (JobState.RUNNING, JobState.SUSPENDED):
        job = _with_new_time_limit(job, end_s)
    return job


def _with_new_time_limit(job: Job, end_s: int) -> Job:
    """Apply the time limit in a started job's spec to its run. A nonzero `end_s` gives the exact end time."""
    limit = job.spec.time_limit_min if job.spec.time_limit_min is not None else UNLIMITED
    end_s = end_s or (
        (job.suspension.since_s or job.start_s)
        - job.suspension.ran_s
        + (60 * limit if limit != UNLIMITED else 365 * 24 * 3600)
    )
    return job.with_(time_limit_min=limit, end_s=job.end_s if job.preempted_s else end_s)


def _apply_priority_change(cluster: Cluster, job: Job, command: UpdateJob) -> tuple[Cluster, Job]:
    """Hold a job, release it or set its priority. Return the cluster and the updated job."""
    if command.priority == 0:
        return cluster, _hold(cluster, job, command) if may_replace_hold(cluster, job, command.user_id) else job
    if command.priority == UNLIMITED:
        return _release(cluster, job, command)
    assert command.priority is not None
    is_fixed = job.has_fixed_priority or is_operator(cluster, command.user_id)
    if cluster.scheduling.priorities.weights is not None and not is_fixed:
        # a fixed priority could no longer decrease
        nice = min(job.spec.nice + job.priority - command.priority, MAX_NICE)
        return cluster, job.with_(spec=job.spec.with_(nice=nice))
    job = prepare_explicit_priority(cluster, job, is_fixed=is_fixed)
    return cluster, job.with_(priority=command.priority, hold=None, eligible_s=job.eligible_s or command.now_s)


@versioned
def may_replace_hold(cluster: Cluster, job: Job, user_id: int) -> bool:
    """Return whether the user may replace the job's hold. Replacing an administrator's would let them release it."""
    return job.hold != "admin" or is_operator(cluster, user_id)


def _hold(cluster: Cluster, job: Job, command: UpdateJob) -> Job:
    """Return the job with a user or administrator hold."""
    kind = command.hold_kind or ("admin" if is_operator(cluster, command.user_id) else "user")
    if job.state is not JobState.PENDING:
        reason = Reason.HELD_ADMIN if kind == "admin" else Reason.HELD_USER
        return job.with_(priority=0, hold=kind, reason=reason)
    return job.with_(priority=0, hold=kind, eligible_s=job.spec.begin_s)


@versioned
def prepare_explicit_priority(cluster: Cluster, job: Job, *, is_fixed: bool) -> Job:
    """Clear the nice value, which an explicit priority replaces, and record whether that priority is fixed."""
    return job.with_(has_fixed_priority=is_fixed, spec=job.spec.with_(nice=0) if job.spec.nice else job.spec)


def _release(cluster: Cluster, job: Job, command: UpdateJob) -> tuple[Cluster, Job]:
    """Release a held job. For a job that is not held, an operator's release resets manual priority changes."""
    by_operator = is_operator(cluster, command.user_id)
    if job.has_fixed_priority and cluster.scheduling.priorities.weights is not None and by_operator:
        job = job.with_(has_fixed_priority=False)
    if job.priority:
        return cluster, without_nice(cluster, job) if job.spec.nice and by_operator else job
    job = clear_hold_status(cluster, job)
    if job.is_paused and job.state is JobState.PENDING:
        job = job.with_(is_paused=False)
    released = job.spec.with_(requested_priority=None)
    cluster, priority = assign_initial_priority(cluster, released, held=False)
    return cluster, job.with_(
        spec=released, priority=priority, hold=None, eligible_s=max(command.now_s, job.spec.begin_s),
        requeue_held=False, has_fixed_priority=False, flags=job.flags & ~lifecycle.HOLD_FLAGS,
    )  # fmt: skip


@versioned
def without_nice(cluster: Cluster, job: Job) -> Job:
    """Clear a job's nice value and undo its effect on the priority."""
    return job.with_(spec=job.spec.with_(nice=0), priority=clamp_priority(job.priority + job.spec.nice))


@versioned
def clear_hold_status(cluster: Cluster, job: Job) -> Job:
    """Clear a released job's previous exit status if it is pending, or its hold reason if it has started."""
    return job.with_(exit_status=0) if job.state is JobState.PENDING else job.with_(reason=Reason.NONE)
