"""What users and administrators change in jobs that exist: fields, dependencies, priorities and holds."""

from typing import Any

import msgspec

from flurm.core.commands import UpdateJob
from flurm.core.effects import Rejected, ScheduleSoon
from flurm.core.jobs import accounts, arrays, dependencies, entitlement, futile, lifecycle, shrinking
from flurm.core.jobs.acceptance import may_require
from flurm.core.jobs.following import followed
from flurm.core.jobs.on_target import on_target, with_missing
from flurm.core.jobs.submission import first_priority, waiting_reason
from flurm.core.jobs.top import NICEST
from flurm.core.outcome import Outcome, is_operator, may_act_as, may_touch, rejected
from flurm.core.places import asks, licenses
from flurm.core.places.names import BadNodeList, expand
from flurm.core.places.wanted import Wanted
from flurm.core.policy import mcs, waivers
from flurm.core.policy.priority import weighed, within_bounds
from flurm.core.records import bulk
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, PartitionState, Reason, Refusal
from flurm.core.records.jobs import Job, JobSpec, Script
from flurm.core.records.record import UNLIMITED
from flurm.core.records.sharing import keep_once
from flurm.core.records.tables import put
from flurm.core.reservations.access import names_in

_PENDING_ONLY = frozenset(
    {
        "partitions", "features", "min_nodes", "max_nodes", "num_tasks", "cpus_per_task", "min_cpus", "max_cpus",
        "memory_per_cpu_mib", "memory_per_node_mib", "begin_s", "required_nodes", "excluded_nodes",
        "work_dir", "std_out", "std_err", "std_in", "exclusive", "contiguous", "min_cpus_per_node",
    }
)  # fmt: skip
_DECIDED_AT_START = frozenset({*Wanted._fields, "prefer", "wckey", "mcs_label"} - {"time_limit_min"})
_SETTLED = _PENDING_ONLY | _DECIDED_AT_START | {"account", "qos", "reservation"}
_OWN = frozenset(Script.__struct_fields__)
_HIS_FILES = frozenset({"work_dir", "std_out", "std_err", "std_in", "name", "container"})
"""Who could change these could have anything read and written as the owner; the name is %x in those of files."""
_FIELD_TYPES = {field.name: field.type for kind in (JobSpec, Script) for field in msgspec.structs.fields(kind)}


def update(cluster: Cluster, command: UpdateJob) -> Outcome:
    """Change a job's fields, hold it, release it."""
    if (refusal := _check_dependencies(cluster, command)) is not None:
        return Outcome(cluster, refusal)
    outcome = on_target(cluster, command.target, lambda c, job: _update_one(_one_turn(c, job, cluster), job, command))
    outcome = with_missing(cluster, command.target, outcome)
    changed = outcome.cluster is not cluster
    if not changed:
        return outcome
    cluster = _throttle_ended_tasks(outcome.cluster, command).with_(jobs_changed_s=command.now_s)
    return outcome._replace(cluster=cluster, effects=(*outcome.effects, ScheduleSoon()))


def limit_until(job: Job, end_s: int) -> int:
    """The minutes that a running job will have run by then, a part of one counting as whole."""
    run_s = job.pause.ran_s + end_s - (job.pause.since_s or job.start_s)
    return min(max(1, (run_s + 59) // 60), UNLIMITED - 2)


def _one_turn(cluster: Cluster, job: Job, before: Cluster) -> Cluster:
    """The records of an array that are released together get one priority, and so start by their tasks' numbers."""
    follows = job.array is not None and not job.priority and cluster.next_priority != before.next_priority
    return cluster.with_(next_priority=before.next_priority) if follows and cluster.machine_version >= 2 else cluster


def _throttle_ended_tasks(cluster: Cluster, command: UpdateJob) -> Cluster:
    """Those of an array whose limit is changed have it too: they may be requeued."""
    if command.array_limit is None or cluster.machine_version < 2:
        return cluster
    for job in arrays.records_named(cluster, command.target):
        if job.array is not None and job.state.is_finished:
            cluster = put(cluster, job.with_(array=job.array.with_(max_running=command.array_limit)))
    return cluster


def _check_dependencies(cluster: Cluster, command: UpdateJob) -> Rejected | None:
    """Who may not change the jobs learns nothing here: he is refused for that."""
    if not (asked := command.dependencies) or cluster.machine_version < 2:
        return None
    jobs = [job for job in arrays.records_named(cluster, command.target) if may_touch(cluster, job, command.user_id)]
    if not jobs:
        return None
    return futile.circular(cluster, jobs, asked) or (futile.unknown(cluster, asked) if command.strict else None)


def _update_one(cluster: Cluster, job: Job, command: UpdateJob) -> Outcome:
    if not may_touch(cluster, job, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    if job.state.is_finished:
        return rejected(cluster, Refusal.JOB_FINISHED)
    if command.end_s:
        if job.state is not JobState.RUNNING:
            return rejected(cluster, Refusal.JOB_NOT_RUNNING)
        command = command.with_(spec_changes=command.spec_changes | {"time_limit_min": limit_until(job, command.end_s)})
    if shrinking.is_asked_for(cluster, job, command.spec_changes):
        return _update_with_size(cluster, job, command)
    if job.state is not JobState.PENDING and cluster.machine_version >= 2:
        command = command.with_(spec_changes=_without_repeated(job, command.spec_changes))
    refusal = _check_changes(cluster, job, command)
    if refusal is not None:
        return Outcome(cluster, refusal)
    changed = _entitled(cluster, job, with_changes(cluster, job, command), command)
    if isinstance(changed, Rejected):
        return Outcome(cluster, changed)
    job = changed
    if command.spec_changes and not bulk.has_room(cluster, bulk.size_of(job.spec, job.script), _reserve_uid(job)):
        return rejected(cluster, Refusal.MAX_JOBS)
    if command.dependencies is not None:
        job = job.with_(dependencies=dependencies.on(cluster, command.dependencies))
    if command.array_limit is not None and job.array is not None:
        job = job.with_(array=job.array.with_(max_running=command.array_limit))
        job = job.with_(revision=job.revision + 1) if cluster.machine_version >= 2 else job
    if command.resets_age:
        job = job.with_(ageless_s=command.now_s)
    if command.priority is not None:
        cluster, job = _with_priority(cluster, job, command)
    cluster = dependencies.stir(
        put(cluster, keep_once(waiting_reason(cluster, weighed(cluster, job), command.now_s))), job
    )
    if _is_released_in_vain(cluster, job, command):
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


def _without_repeated(job: Job, changes: dict[str, object]) -> dict[str, object]:
    """What a job has started with cannot change, but it may be said again."""

    def is_repeated(name: str, value: object) -> bool:
        has = (job.partition,) if name == "partitions" else getattr(job.script if name in _OWN else job.spec, name)
        return bool(_typed(name, value) == has)

    return {name: value for name, value in changes.items() if not (name in _SETTLED and is_repeated(name, value))}


def _typed(name: str, value: object) -> Any:
    return msgspec.convert(value, _FIELD_TYPES[name], strict=False)


def _entitled(cluster: Cluster, was: Job, job: Job, command: UpdateJob) -> Job | Rejected:
    """The changed job, unless it could not have been submitted so."""
    changes = command.spec_changes
    if not changes or cluster.machine_version < 2:
        return job
    if job.recurs:
        return Rejected(Refusal.CANNOT_MODIFY_CRON_JOB)
    if job.state is not JobState.PENDING and _is_too_late(cluster, was, job, command):
        return Rejected(Refusal.JOB_NOT_PENDING)
    if "num_tasks" in changes and (job.spec.num_tasks or UNLIMITED) < job.spec.min_nodes:
        return Rejected(Refusal.BAD_TASK_COUNT)
    if not changes.keys().isdisjoint(asks.TEXTS):
        try:
            asks.asks_of(job.spec)
        except asks.BadGres as bad:
            return Rejected(bad.refusal)
    spec = job.spec if job.spec.partitions else job.spec.with_(partitions=(job.partition,))
    spec = spec if accounts.DECIDING.isdisjoint(changes) else accounts.filled_in(cluster, spec)
    if job.state is JobState.PENDING and not mcs.DECIDING_FIELDS.isdisjoint(changes):
        label = mcs.with_default_label if "mcs_label" in changes else mcs.with_derived_label
        spec = label(cluster.settings.mcs, spec)
        if not mcs.has_valid_label(cluster.settings.mcs, spec):
            return Rejected(Refusal.INVALID_MCS_LABEL)
    spec = waivers.after_a_change(spec, changes, by_operator=is_operator(cluster, command.user_id))
    looked_at = (*accounts.DECIDING, "reservation", *(Wanted._fields if job.is_pending else ()))
    tasks = arrays.tasks_of(job).bit_count() if job.array else 1
    there = spec if job.is_pending else spec.with_(partitions=(job.partition,))
    refusal = None if changes.keys().isdisjoint(looked_at) else entitlement.refusal(cluster, there, tasks, was)
    return refusal or job.with_(spec=spec, revision=job.revision + 1)


def _is_too_late(cluster: Cluster, was: Job, job: Job, command: UpdateJob) -> bool:
    """A job keeps the terms that it was started on; it may give licenses back, and an operator may give it another QOS,
    and another reservation or none."""
    changes, by_operator = command.spec_changes, is_operator(cluster, command.user_id)
    return bool(
        not changes.keys().isdisjoint(_DECIDED_AT_START)
        or ("account" in changes and cluster.accounting.is_named)
        or ("qos" in changes and cluster.accounting.is_named and not by_operator)
        or ("reservation" in changes and (not by_operator or len(names_in(job.spec)) > 1))
        or not licenses.wanted(job.spec.licenses).fits(licenses.wanted(was.spec.licenses))
    )


def _update_with_size(cluster: Cluster, job: Job, command: UpdateJob) -> Outcome:
    """Make a running job smaller, where all else that is to change may."""
    names = shrinking.to_give_back(job, command.spec_changes)
    if isinstance(names, Refusal):
        return rejected(cluster, names)
    if names and not cluster.settings.jobs_may_shrink:
        return rejected(cluster, Refusal.NOT_SUPPORTED)
    rest = {name: value for name, value in command.spec_changes.items() if name not in shrinking.SIZES}
    outcome = _update_one(cluster, job, command.with_(spec_changes=rest))
    if isinstance(outcome.reply, Rejected) or not names:
        return outcome
    return shrinking.give_back(outcome.cluster, outcome.cluster.jobs[job.id], names, command.now_s)


def _is_released_in_vain(cluster: Cluster, job: Job, command: UpdateJob) -> bool:
    """Whether a job was released in a partition that is INACTIVE: it is done, and the user is told that it waits."""
    partition = cluster.partitions.get(job.partition)
    return command.priority == UNLIMITED and partition is not None and partition.state is PartitionState.INACTIVE


def _check_changes(cluster: Cluster, job: Job, command: UpdateJob) -> Rejected | None:
    changes, operator = command.spec_changes, is_operator(cluster, command.user_id)
    is_of_waiting = set(changes) & _PENDING_ONLY or command.dependencies is not None or command.resets_age
    if is_of_waiting and job.state is not JobState.PENDING:
        return Rejected(Refusal.JOB_NOT_PENDING)
    for name in changes.get("partitions", ()):  # type: ignore[attr-defined]
        if name not in cluster.partitions:
            return Rejected(Refusal.INVALID_PARTITION_NAME)
    if not dependencies.has_room(cluster, len(command.dependencies or ()), _reserve_uid(job)):
        return Rejected(Refusal.DEPENDENCY)
    features = changes.get("features")
    if features and not may_require(cluster, str(features)):
        return Rejected(Refusal.INVALID_FEATURE)
    nice = changes.get("nice")
    if isinstance(nice, int) and nice < 0 and not operator:
        return Rejected(Refusal.ACCESS_DENIED)
    if not _HIS_FILES.isdisjoint(changes) and not may_act_as(cluster, command.user_id, job):
        return Rejected(Refusal.ACCESS_DENIED)
    if "admin_comment" in changes and not operator:
        return Rejected(Refusal.ACCESS_DENIED)
    limit = changes.get("time_limit_min")
    if isinstance(limit, int) and not operator and not _may_set_limit(cluster, job, limit):
        return Rejected(Refusal.ACCESS_DENIED)
    if command.end_s > job.end_s and not operator:
        return Rejected(Refusal.ACCESS_DENIED)
    if job.is_pending and job.priority == 0 and command.priority not in (None, 0, UNLIMITED):
        return Rejected(Refusal.JOB_HELD)
    if command.priority is not None and not operator and not _may_set_priority(job, command):
        return Rejected(Refusal.ACCESS_DENIED)
    return _check_nodes(cluster, job, changes)


def _check_nodes(cluster: Cluster, job: Job, changes: dict[str, object]) -> Rejected | None:
    """Refuse nodes that are none, and more of them than any partition has that the job is in or goes to."""
    for field in ("required_nodes", "excluded_nodes"):
        text = changes.get(field)
        try:
            names = expand(str(text)) if text else []
        except BadNodeList:
            return Rejected(Refusal.INVALID_NODE_NAME)
        if any(name not in cluster.nodes for name in names):
            return Rejected(Refusal.INVALID_NODE_NAME)
    wanted, new = changes.get("min_nodes"), changes.get("partitions", ())
    if not isinstance(wanted, int):
        return None
    others = (*job.possible_partitions, *new) if cluster.machine_version >= 2 else ()  # type: ignore[misc]
    partitions = filter(None, map(cluster.partitions.get, (job.partition, *others)))
    if wanted > max((each.node_mask.bit_count() for each in partitions), default=wanted):
        return Rejected(Refusal.REQUESTED_PART_CONFIG_UNAVAILABLE)
    return None


def _may_set_limit(cluster: Cluster, job: Job, limit_min: int) -> bool:
    now = job.time_limit_min if job.time_limit_min is not None else job.spec.time_limit_min
    if now is not None and limit_min <= now:
        return True
    partition = cluster.partitions.get(job.partition)
    return job.state is JobState.PENDING and partition is not None and limit_min <= partition.max_time_min


def _may_set_priority(job: Job, command: UpdateJob) -> bool:
    if command.priority == UNLIMITED:
        return job.hold != "admin"
    return command.priority is not None and command.priority <= job.priority


def with_changes(cluster: Cluster, job: Job, command: UpdateJob) -> Job:
    """The job with the command's new fields and what follows from them, whether or not it may have them."""
    changes = {name: _typed(name, value) for name, value in command.spec_changes.items()}
    if job.state is not JobState.PENDING and cluster.machine_version < 2:
        changes.pop("nice", None)
    own = {name: changes.pop(name) for name in command.spec_changes if name in _OWN}
    if own:
        job = job.with_(script=job.script.with_(**own))
    if not changes:
        return job
    before, spec = job.spec, job.spec.with_(**changes)
    if "account" in changes and spec.partitions:
        spec = accounts.without_strange_account(cluster, spec)
    if "licenses" in changes:
        spec = spec.with_(license_choice=None)
    if job.state is JobState.PENDING and cluster.machine_version >= 2:
        spec = followed(cluster, before, spec, changes)
    job = job.with_(spec=spec)
    if "reservation" in changes:
        job = job.with_(is_drawn=False)
    if "partitions" in changes and spec.partitions:
        job = job.with_(partition=spec.partitions[0])
    if "begin_s" in changes:
        job = job.with_(eligible_s=max(spec.begin_s, job.submit_s))
    if "nice" in changes and job.priority > 0:
        job = job.with_(priority=within_bounds(job.priority + before.nice - spec.nice))
    if "time_limit_min" in changes and job.state in (JobState.RUNNING, JobState.SUSPENDED):
        limit = spec.time_limit_min if spec.time_limit_min is not None else UNLIMITED
        end_s = command.end_s or (
            (job.pause.since_s or job.start_s)
            - job.pause.ran_s
            + (60 * limit if limit != UNLIMITED else 365 * 24 * 3600)
        )
        job = job.with_(time_limit_min=limit, end_s=job.end_s if job.preempted_s else end_s)
    return job


def _with_priority(cluster: Cluster, job: Job, command: UpdateJob) -> tuple[Cluster, Job]:
    his_own = command.priority == 0 and not is_operator(cluster, command.user_id)
    if his_own and job.hold == "admin" and cluster.machine_version >= 2:
        return cluster, job  # else he could release it
    if command.priority == 0:
        kind = command.hold_kind or ("admin" if is_operator(cluster, command.user_id) else "user")
        if job.state is not JobState.PENDING:
            reason = Reason.HELD_ADMIN if kind == "admin" else Reason.HELD_USER
            return cluster, job.with_(priority=0, hold=kind, reason=reason)
        return cluster, job.with_(priority=0, hold=kind, eligible_s=job.spec.begin_s)
    if command.priority == UNLIMITED:
        return _released(cluster, job, command)
    assert command.priority is not None
    is_fixed = job.has_fixed_priority or is_operator(cluster, command.user_id)
    if cluster.scheduling.priorities.weights is not None and not is_fixed:
        lower = min(job.spec.nice + job.priority - command.priority, NICEST)  # a fixed one could not fall any more
        return cluster, job.with_(spec=job.spec.with_(nice=lower))
    job = job.with_(has_fixed_priority=is_fixed and cluster.machine_version >= 2)
    job = job.with_(spec=job.spec.with_(nice=0)) if job.spec.nice and cluster.machine_version >= 2 else job
    return cluster, job.with_(priority=command.priority, hold=None, eligible_s=job.eligible_s or command.now_s)


def _released(cluster: Cluster, job: Job, command: UpdateJob) -> tuple[Cluster, Job]:
    """Where it is not held, an operator's release undoes what was done to its priority."""
    by_operator = is_operator(cluster, command.user_id)
    if job.has_fixed_priority and cluster.scheduling.priorities.weights is not None and by_operator:
        job = job.with_(has_fixed_priority=False)
    if job.priority:
        if job.spec.nice and by_operator and cluster.machine_version >= 2:
            job = job.with_(spec=job.spec.with_(nice=0), priority=within_bounds(job.priority + job.spec.nice))
        return cluster, job
    if cluster.machine_version >= 2:
        job = job.with_(exit_status=0) if job.state is JobState.PENDING else job.with_(reason=Reason.NONE)
    released = job.spec.with_(requested_priority=None)
    cluster, priority = first_priority(cluster, released, held=False)
    return cluster, job.with_(
        spec=released, priority=priority, hold=None, eligible_s=max(command.now_s, job.spec.begin_s),
        requeue_held=False, has_fixed_priority=False, flags=job.flags & ~lifecycle.HOLD_FLAGS,
    )  # fmt: skip
