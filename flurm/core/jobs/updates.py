"""Job updates (`scontrol update`, `hold` and `release`): fields, dependencies, priorities and holds."""

from typing import Any

import msgspec

from flurm.core.commands import UpdateJob
from flurm.core.effects import Rejected, ScheduleSoon
from flurm.core.jobs import access_checks, accounts, arrays, dependencies, invalid_dependencies, lifecycle, resize
from flurm.core.jobs.derived_fields import recompute_derived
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
_FIXED_AT_START = frozenset({*ResourceRequest._fields, "prefer", "wckey", "mcs_label"} - {"time_limit_min"})
_REPEATABLE_FIELDS = _PENDING_ONLY | _FIXED_AT_START | {"account", "qos", "reservation"}
_SCRIPT_FIELDS = frozenset(Script.__struct_fields__)
_FILE_PATH_FIELDS = frozenset({"work_dir", "std_out", "std_err", "std_in", "name", "container"})
"""Changing these allows reading and writing any file as the owner. The job name is %x in file patterns."""
_FIELD_TYPES = {field.name: field.type for kind in (JobSpec, Script) for field in msgspec.structs.fields(kind)}


def update(cluster: Cluster, command: UpdateJob) -> Outcome:
    """Update, hold or release the target jobs."""
    if (refusal := _check_dependencies(cluster, command)) is not None:
        return Outcome(cluster, refusal)
    outcome = apply_to_target(
        cluster, command.target, lambda c, job: _update_one(_rewind_priority_counter(c, job, cluster), job, command)
    )
    outcome = report_missing_tasks(cluster, command.target, outcome)
    changed = outcome.cluster is not cluster
    if not changed:
        return outcome
    cluster = _throttle_ended_tasks(outcome.cluster, command).with_(jobs_changed_s=command.now_s)
    return outcome._replace(cluster=cluster, effects=(*outcome.effects, ScheduleSoon()))


def time_limit_for_end(job: Job, end_s: int) -> int:
    """Return the time limit in minutes, rounded up, that lets a running job run until `end_s`."""
    run_s = job.suspension.ran_s + end_s - (job.suspension.since_s or job.start_s)
    return min(max(1, (run_s + 59) // 60), UNLIMITED - 2)


def _rewind_priority_counter(cluster: Cluster, job: Job, before: Cluster) -> Cluster:
    """Reset the priority counter so that array records released together get one priority.

    They then start in task order.
    """
    should_rewind = job.array is not None and not job.priority and cluster.next_priority != before.next_priority
    return (
        cluster.with_(next_priority=before.next_priority) if should_rewind and cluster.machine_version >= 2 else cluster
    )


def _throttle_ended_tasks(cluster: Cluster, command: UpdateJob) -> Cluster:
    """Apply a new array throttle to finished tasks too, because they may be requeued."""
    if command.array_limit is None or cluster.machine_version < 2:
        return cluster
    for job in arrays.resolve_target(cluster, command.target):
        if job.array is not None and job.state.is_finished:
            cluster = put_job(cluster, job.with_(array=job.array.with_(max_running=command.array_limit)))
    return cluster


def _check_dependencies(cluster: Cluster, command: UpdateJob) -> Rejected | None:
    """Reject new dependencies that are circular or have unknown targets.

    Jobs that the user may not modify are skipped, so that the reply reveals nothing about them.
    """
    if not (requested := command.dependencies) or cluster.machine_version < 2:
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
    if job.state is not JobState.PENDING and cluster.machine_version >= 2:
        command = command.with_(spec_changes=_drop_unchanged(job, command.spec_changes))
    refusal = _check_changes(cluster, job, command)
    if refusal is not None:
        return Outcome(cluster, refusal)
    changed = _validate_updated_job(cluster, job, with_changes(cluster, job, command), command)
    if isinstance(changed, Rejected):
        return Outcome(cluster, changed)
    job = changed
    if command.spec_changes and not text_budget.fits_text_budget(
        cluster, text_budget.job_text_size(job.spec, job.script), _reserve_uid(job)
    ):
        return rejected(cluster, Refusal.MAX_JOBS)
    if command.dependencies is not None:
        job = job.with_(dependencies=dependencies.mark_whole_arrays(cluster, command.dependencies))
    if command.array_limit is not None and job.array is not None:
        job = job.with_(array=job.array.with_(max_running=command.array_limit))
        job = job.with_(revision=job.revision + 1) if cluster.machine_version >= 2 else job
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
    is_set = command.priority not in (None, 0, UNLIMITED)
    if is_set and not is_operator(cluster, command.user_id) and cluster.machine_version >= 2:
        return Outcome(cluster, Rejected(Refusal.PRIORITY_MAY_CHANGE))
    return Outcome(cluster)


def _reserve_uid(job: Job) -> int | None:
    """Return the user whose share of a full pool an update may use.

    Single array tasks get none, because summing a pool once for each of them would take quadratic time.
    """
    return job.spec.user_id if job.array is None or job.array.task_id is None else None


def _drop_unchanged(job: Job, changes: dict[str, object]) -> dict[str, object]:
    """Drop changes that only repeat a started job's current value of a field that is fixed at start."""

    def is_unchanged(name: str, value: object) -> bool:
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


def _validate_updated_job(cluster: Cluster, previous: Job, job: Job, command: UpdateJob) -> Job | Rejected:
    """Apply the submission checks to an updated job. Return it with defaults filled in, or a rejection."""
    changes = command.spec_changes
    if not changes or cluster.machine_version < 2:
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
    if job.state is JobState.PENDING and not mcs.DECIDING_FIELDS.isdisjoint(changes):
        apply_label = mcs.with_default_label if "mcs_label" in changes else mcs.with_derived_label
        spec = apply_label(cluster.settings.mcs, spec)
        if not mcs.has_valid_label(cluster.settings.mcs, spec):
            return Rejected(Refusal.INVALID_MCS_LABEL)
    spec = admin_overrides.update_overrides(spec, changes, by_operator=is_operator(cluster, command.user_id))
    checked_fields = (*accounts.ACCOUNTING_FIELDS, "reservation", *(ResourceRequest._fields if job.is_pending else ()))
    tasks = arrays.array_task_mask(job).bit_count() if job.array else 1
    checked_spec = spec if job.is_pending else spec.with_(partitions=(job.partition,))
    refusal = (
        None
        if changes.keys().isdisjoint(checked_fields)
        else access_checks.check_access(cluster, checked_spec, tasks, previous)
    )
    return refusal or job.with_(spec=spec, revision=job.revision + 1)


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
    return resize.release_nodes(outcome.cluster, outcome.cluster.jobs[job.id], names, command.now_s)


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
    for name in changes.get("partitions", ()):  # type: ignore[attr-defined]
        if name not in cluster.partitions:
            return Rejected(Refusal.INVALID_PARTITION_NAME)
    if not dependencies.has_capacity(cluster, len(command.dependencies or ()), _reserve_uid(job)):
        return Rejected(Refusal.DEPENDENCY)
    features = changes.get("features")
    if features and not is_valid_constraint(cluster, str(features)):
        return Rejected(Refusal.INVALID_FEATURE)
    nice = changes.get("nice")
    if isinstance(nice, int) and nice < 0 and not by_operator:
        return Rejected(Refusal.ACCESS_DENIED)
    if not _FILE_PATH_FIELDS.isdisjoint(changes) and not can_act_as_owner(cluster, command.user_id, job):
        return Rejected(Refusal.ACCESS_DENIED)
    if "admin_comment" in changes and not by_operator:
        return Rejected(Refusal.ACCESS_DENIED)
    limit = changes.get("time_limit_min")
    if isinstance(limit, int) and not by_operator and not _user_can_set_limit(cluster, job, limit):
        return Rejected(Refusal.ACCESS_DENIED)
    if command.end_s > job.end_s and not by_operator:
        return Rejected(Refusal.ACCESS_DENIED)
    if job.is_pending and job.priority == 0 and command.priority not in (None, 0, UNLIMITED):
        return Rejected(Refusal.JOB_HELD)
    if command.priority is not None and not by_operator and not _user_can_set_priority(job, command):
        return Rejected(Refusal.ACCESS_DENIED)
    return _check_nodes(cluster, job, changes)


def _check_nodes(cluster: Cluster, job: Job, changes: dict[str, object]) -> Rejected | None:
    """Reject unknown node names, and a node count that exceeds all the job's current and new partitions."""
    for field in ("required_nodes", "excluded_nodes"):
        text = changes.get(field)
        try:
            names = expand(str(text)) if text else []
        except NodeListError:
            return Rejected(Refusal.INVALID_NODE_NAME)
        if any(name not in cluster.nodes for name in names):
            return Rejected(Refusal.INVALID_NODE_NAME)
    min_nodes, new_partitions = changes.get("min_nodes"), changes.get("partitions", ())
    if not isinstance(min_nodes, int):
        return None
    others = (*job.possible_partitions, *new_partitions) if cluster.machine_version >= 2 else ()  # type: ignore[misc]
    partitions = filter(None, map(cluster.partitions.get, (job.partition, *others)))
    if min_nodes > max((partition.node_mask.bit_count() for partition in partitions), default=min_nodes):
        return Rejected(Refusal.REQUESTED_PART_CONFIG_UNAVAILABLE)
    return None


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
    if job.state is not JobState.PENDING and cluster.machine_version < 2:
        changes.pop("nice", None)
    script_changes = {name: changes.pop(name) for name in command.spec_changes if name in _SCRIPT_FIELDS}
    if script_changes:
        job = job.with_(script=job.script.with_(**script_changes))
    if not changes:
        return job
    before, spec = job.spec, job.spec.with_(**changes)
    if "account" in changes and spec.partitions:
        spec = accounts.drop_invalid_account(cluster, spec)
    if "licenses" in changes:
        spec = spec.with_(license_choice=None)
    if job.state is JobState.PENDING and cluster.machine_version >= 2:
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
        limit = spec.time_limit_min if spec.time_limit_min is not None else UNLIMITED
        end_s = command.end_s or (
            (job.suspension.since_s or job.start_s)
            - job.suspension.ran_s
            + (60 * limit if limit != UNLIMITED else 365 * 24 * 3600)
        )
        job = job.with_(time_limit_min=limit, end_s=job.end_s if job.preempted_s else end_s)
    return job


def _apply_priority_change(cluster: Cluster, job: Job, command: UpdateJob) -> tuple[Cluster, Job]:
    """Hold a job, release it or set its priority. Return the cluster and the updated job."""
    is_user_hold = command.priority == 0 and not is_operator(cluster, command.user_id)
    if is_user_hold and job.hold == "admin" and cluster.machine_version >= 2:
        return cluster, job  # the user could otherwise release it
    if command.priority == 0:
        kind = command.hold_kind or ("admin" if is_operator(cluster, command.user_id) else "user")
        if job.state is not JobState.PENDING:
            reason = Reason.HELD_ADMIN if kind == "admin" else Reason.HELD_USER
            return cluster, job.with_(priority=0, hold=kind, reason=reason)
        return cluster, job.with_(priority=0, hold=kind, eligible_s=job.spec.begin_s)
    if command.priority == UNLIMITED:
        return _release(cluster, job, command)
    assert command.priority is not None
    is_fixed = job.has_fixed_priority or is_operator(cluster, command.user_id)
    if cluster.scheduling.priorities.weights is not None and not is_fixed:
        # a fixed priority could no longer decrease
        nice = min(job.spec.nice + job.priority - command.priority, MAX_NICE)
        return cluster, job.with_(spec=job.spec.with_(nice=nice))
    job = job.with_(has_fixed_priority=is_fixed and cluster.machine_version >= 2)
    job = job.with_(spec=job.spec.with_(nice=0)) if job.spec.nice and cluster.machine_version >= 2 else job
    return cluster, job.with_(priority=command.priority, hold=None, eligible_s=job.eligible_s or command.now_s)


def _release(cluster: Cluster, job: Job, command: UpdateJob) -> tuple[Cluster, Job]:
    """Release a held job. For a job that is not held, an operator's release resets manual priority changes."""
    by_operator = is_operator(cluster, command.user_id)
    if job.has_fixed_priority and cluster.scheduling.priorities.weights is not None and by_operator:
        job = job.with_(has_fixed_priority=False)
    if job.priority:
        if job.spec.nice and by_operator and cluster.machine_version >= 2:
            job = job.with_(spec=job.spec.with_(nice=0), priority=clamp_priority(job.priority + job.spec.nice))
        return cluster, job
    if cluster.machine_version >= 2:
        job = job.with_(exit_status=0) if job.state is JobState.PENDING else job.with_(reason=Reason.NONE)
    released = job.spec.with_(requested_priority=None)
    cluster, priority = assign_initial_priority(cluster, released, held=False)
    return cluster, job.with_(
        spec=released, priority=priority, hold=None, eligible_s=max(command.now_s, job.spec.begin_s),
        requeue_held=False, has_fixed_priority=False, flags=job.flags & ~lifecycle.HOLD_FLAGS,
    )  # fmt: skip
