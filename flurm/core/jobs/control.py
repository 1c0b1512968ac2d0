"""What users and administrators do to jobs that exist: update, hold, release, cancel, signal, requeue, top."""

import msgspec

from flurm.core.around import mail
from flurm.core.buffers import stages
from flurm.core.commands import KillJob, KillJobs, RequeueJob, TopJobs, UpdateJob
from flurm.core.effects import Effect, JobEnded, Rejected, Result, Results, ScheduleSoon, SignalJob
from flurm.core.jobs import accounts, arrays, dependencies, entitlement, futile, lifecycle, shrinking
from flurm.core.jobs.acceptance import known_features
from flurm.core.jobs.following import followed
from flurm.core.jobs.on_target import on_target, with_missing
from flurm.core.jobs.submission import first_priority, waiting_reason
from flurm.core.jobs.targets import Target
from flurm.core.outcome import Outcome, is_coordinator, is_operator, may_act_as, rejected
from flurm.core.places import licenses
from flurm.core.places.features import check as check_features
from flurm.core.places.names import BadNodeList, expand
from flurm.core.places.wanted import Wanted
from flurm.core.policy import waivers
from flurm.core.policy.priority import weighed, within_bounds
from flurm.core.records import bulk
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, PartitionState, Reason, Refusal
from flurm.core.records.jobs import Job, JobSpec, Script
from flurm.core.records.record import UNLIMITED
from flurm.core.records.sharing import keep_once
from flurm.core.records.tables import put

SIGKILL = 9
_STOPS = {19: True, 18: False}
"""SIGSTOP and SIGCONT, by their numbers on the wire."""
NICEST = 0x7FFFFFFD

_PENDING_ONLY = frozenset(
    {
        "partitions", "features", "min_nodes", "max_nodes", "num_tasks", "cpus_per_task", "min_cpus", "max_cpus",
        "memory_per_cpu_mib", "memory_per_node_mib", "begin_s", "required_nodes", "excluded_nodes",
        "work_dir", "std_out", "std_err", "std_in", "exclusive", "contiguous", "min_cpus_per_node",
    }
)  # fmt: skip
_DECIDED_AT_START = frozenset({*Wanted._fields, "prefer", "reservation", "wckey", "mcs_label"} - {"time_limit_min"})
_HIS_FILES = frozenset({"work_dir", "std_out", "std_err", "std_in", "name", "container"})
"""Who could change these could have anything read and written as the owner; the name is %x in those of files."""
_FIELD_TYPES = {field.name: field.type for kind in (JobSpec, Script) for field in msgspec.structs.fields(kind)}


def may_touch(cluster: Cluster, job: Job, user_id: int) -> bool:
    """Whether a user may change a job: its owner, operators, and coordinators of its account."""
    return job.spec.user_id == user_id or is_operator(cluster, user_id) or is_coordinator(cluster, user_id, job)


def update(cluster: Cluster, command: UpdateJob) -> Outcome:
    """Change a job's fields, hold it, release it."""
    if (refusal := _check_dependencies(cluster, command)) is not None:
        return Outcome(cluster, refusal)
    outcome = on_target(cluster, command.target, lambda c, job: _update_one(c, job, command))
    outcome = with_missing(cluster, command.target, outcome)
    changed = outcome.cluster is not cluster
    if not changed:
        return outcome
    cluster = _throttle_ended_tasks(outcome.cluster, command).with_(jobs_changed_s=command.now_s)
    return outcome._replace(cluster=cluster, effects=(*outcome.effects, ScheduleSoon()))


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
    if shrinking.is_asked_for(cluster, job, command.spec_changes):
        return _update_with_size(cluster, job, command)
    refusal = _check_changes(cluster, job, command)
    if refusal is not None:
        return Outcome(cluster, refusal)
    changed = _entitled(cluster, job, _with_changes(cluster, job, command), command)
    if isinstance(changed, Rejected):
        return Outcome(cluster, changed)
    job = changed
    if command.spec_changes and not bulk.has_room(cluster, bulk.size_of(job.spec, job.script)):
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
    if command.priority not in (None, 0, UNLIMITED) and not is_operator(cluster, command.user_id):
        return Outcome(cluster, Rejected(Refusal.PRIORITY_MAY_CHANGE))
    return Outcome(cluster)


def _entitled(cluster: Cluster, was: Job, job: Job, command: UpdateJob) -> Job | Rejected:
    """The changed job, unless it could not have been submitted so."""
    changes = command.spec_changes
    if not changes or cluster.machine_version < 2:
        return job
    if job.recurs:
        return Rejected(Refusal.CANNOT_MODIFY_CRON_JOB)
    if job.state is not JobState.PENDING and _is_too_late(cluster, was, job, command):
        return Rejected(Refusal.JOB_NOT_PENDING)
    spec = job.spec if job.spec.partitions else job.spec.with_(partitions=(job.partition,))
    spec = spec if accounts.DECIDING.isdisjoint(changes) else accounts.filled_in(cluster, spec)
    spec = waivers.after_a_change(spec, changes, by_operator=is_operator(cluster, command.user_id))
    looked_at = (*accounts.DECIDING, "reservation", *(Wanted._fields if job.is_pending else ()))
    tasks = arrays.tasks_of(job).bit_count() if job.array else 1
    refusal = None if changes.keys().isdisjoint(looked_at) else entitlement.refusal(cluster, spec, tasks, was)
    return refusal or job.with_(spec=spec, revision=job.revision + 1)


def _is_too_late(cluster: Cluster, was: Job, job: Job, command: UpdateJob) -> bool:
    """A job keeps the terms that it was started on; it may give licenses back, and an operator may change its QOS."""
    changes = command.spec_changes
    return bool(
        not changes.keys().isdisjoint(_DECIDED_AT_START)
        or ("account" in changes and cluster.accounting.enforced)
        or ("qos" in changes and cluster.accounting.is_named and not is_operator(cluster, command.user_id))
        or not licenses.wanted(job.spec.licenses).fits(licenses.wanted(was.spec.licenses))
    )


def _update_with_size(cluster: Cluster, job: Job, command: UpdateJob) -> Outcome:
    """Make a running job smaller, where all else that is to change may."""
    names = shrinking.to_give_back(job, command.spec_changes)
    if isinstance(names, Refusal):
        return rejected(cluster, names)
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
    if dependencies.are_too_many(cluster, command.dependencies or ()):
        return Rejected(Refusal.DEPENDENCY)
    features = changes.get("features")
    if features and (refused := check_features(str(features), known_features(cluster))):
        return Rejected(refused)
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


def _with_changes(cluster: Cluster, job: Job, command: UpdateJob) -> Job:
    changes = {
        name: msgspec.convert(value, _FIELD_TYPES[name], strict=False) for name, value in command.spec_changes.items()
    }
    if job.state is not JobState.PENDING:
        changes.pop("nice", None)
    own = {name: changes.pop(name) for name in command.spec_changes if name in Script.__struct_fields__}
    if own:
        job = job.with_(script=job.script.with_(**own))
    if not changes:
        return job
    spec = job.spec.with_(**changes)
    if job.state is JobState.PENDING and cluster.machine_version >= 2:
        spec = followed(cluster, job.spec, spec, changes)
    job = job.with_(spec=spec)
    if "partitions" in changes and spec.partitions:
        job = job.with_(partition=spec.partitions[0])
    if "begin_s" in changes:
        job = job.with_(eligible_s=max(spec.begin_s, job.submit_s))
    if "nice" in changes and job.priority > 0:
        before = command_nice(job, changes, cluster)
        job = job.with_(priority=within_bounds(job.priority + before - spec.nice))
    if "time_limit_min" in changes and job.state in (JobState.RUNNING, JobState.SUSPENDED):
        limit = spec.time_limit_min if spec.time_limit_min is not None else UNLIMITED
        end_s = (
            (job.pause.since_s or job.start_s)
            - job.pause.ran_s
            + (60 * limit if limit != UNLIMITED else 365 * 24 * 3600)
        )
        job = job.with_(time_limit_min=limit, end_s=job.end_s if job.preempted_s else end_s)
    return job


def command_nice(job: Job, changes: dict[str, object], cluster: Cluster) -> int:
    """The nice value that the job's priority has been reckoned with so far."""
    stored = cluster.jobs.get(job.id)
    return stored.spec.nice if stored is not None else 0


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
        is_weighed_anew = job.has_fixed_priority and cluster.scheduling.priorities.weights is not None
        if is_weighed_anew and is_operator(cluster, command.user_id):
            job = job.with_(has_fixed_priority=False)
        if job.priority:
            return cluster, job
        if job.state is not JobState.PENDING and cluster.machine_version >= 2:
            job = job.with_(reason=Reason.NONE)
        released = job.spec.with_(requested_priority=None)
        cluster, priority = first_priority(cluster, released, held=False)
        return cluster, job.with_(
            spec=released, priority=priority, hold=None, eligible_s=max(command.now_s, job.spec.begin_s),
            requeue_held=False, has_fixed_priority=False,
            flags=job.flags & ~lifecycle.HOLD_FLAGS,
        )  # fmt: skip
    assert command.priority is not None
    is_fixed = job.has_fixed_priority or is_operator(cluster, command.user_id)
    if cluster.scheduling.priorities.weights is not None and not is_fixed:
        lower = min(
            job.spec.nice + job.priority - command.priority, NICEST
        )  # were it fixed, it could not fall any more
        return cluster, job.with_(spec=job.spec.with_(nice=lower))
    job = job.with_(has_fixed_priority=is_fixed and cluster.machine_version >= 2)
    return cluster, job.with_(priority=command.priority, hold=None, eligible_s=job.eligible_s or command.now_s)


def kill(cluster: Cluster, command: KillJob) -> Outcome:
    """Cancel a job, or send it a signal."""
    before, cluster = cluster, _drop_waiting_tasks(cluster, command)
    outcome = on_target(cluster, command.target, lambda c, job: _kill_one(c, job, command))
    nothing_else = isinstance(outcome.reply, Rejected) and outcome.reply.code is Refusal.INVALID_JOB_ID
    if cluster is not before and nothing_else:
        return Outcome(cluster.with_(jobs_changed_s=command.now_s))
    return outcome


def _drop_waiting_tasks(cluster: Cluster, command: KillJob) -> Cluster:
    """Take cancelled tasks out of an array's waiting rest where some of it stays: they never become records."""
    target = command.target
    if target.tasks is None or command.signal != SIGKILL:
        return cluster
    for job in arrays.records_named(cluster, target):
        array = job.array
        if array is None or array.task_id is not None or not job.is_pending:
            continue
        rest = array.waiting & ~target.tasks
        if rest and rest != array.waiting and may_touch(cluster, job, command.user_id):
            cluster = put(cluster, job.with_(array=arrays.without(cluster, array, target.tasks)))
    return cluster


def _kill_one(cluster: Cluster, job: Job, command: KillJob) -> Outcome:
    if not may_touch(cluster, job, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if command.array_only and job.array is None:
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    if job.recurs and command.spares_crontabs:
        return rejected(cluster, Refusal.CANNOT_CANCEL_CRON_JOB)
    if command.hurry and command.signal == SIGKILL and job.id in cluster.buffers:
        job = stages.with_buffer(job, in_hurry=True)
        if job.state.is_finished:
            return Outcome(put(cluster, job))
    if job.recurs and job.state.is_finished and command.signal == SIGKILL:
        return Outcome(put(cluster, job.with_(spec=job.spec.with_(cronspec=None))))
    if job.state.is_finished:
        return rejected(cluster, Refusal.ALREADY_DONE)
    cancels = command.signal == SIGKILL and not (command.batch_only or command.steps_only)
    if job.state is JobState.PENDING:
        if command.signal != SIGKILL:
            return rejected(cluster, Refusal.TRANSITION_STATE_NO_UPDATE)
        if job.is_follower and (command.target.part is not None or command.target.job_id == job.id):
            return rejected(cluster, Refusal.NOT_WHOLE_HET_JOB)
        if job.flags & JobFlag.COMPLETING:
            job = lifecycle.without_hold_flags(cluster, job)
            ended = job.with_(state=JobState.CANCELLED, reason=Reason.NONE, end_s=command.now_s)
            ended = ended.with_(start_s=0) if cluster.machine_version >= 2 else ended  # that was only expected
            cluster = mail.ended(put(cluster, ended), ended, command.now_s)
            return Outcome(cluster, effects=(JobEnded(job.id, ended.state.name),))
        return lifecycle.cancel_pending(cluster, job, command.now_s)
    if cancels:
        return lifecycle.finish(cluster, job.with_(kill_requested_s=command.now_s), "cancel", command.now_s)
    signal = SignalJob(
        job.id,
        job.node_names,
        command.signal,
        batch_only=command.batch_only,
        whole_job=command.whole_job,
        steps_only=command.steps_only,
    )
    if command.signal in _STOPS and cluster.machine_version >= 2:
        job = job.with_(pause=job.pause.with_(by_signal=_STOPS[command.signal]))
        cluster = put(cluster, job).with_(jobs_changed_s=command.now_s)
    return Outcome(cluster, effects=(signal,))


def kill_many(cluster: Cluster, command: KillJobs) -> Outcome:
    """Cancel or signal several jobs; one that is refused does not keep the others from it."""
    if command.admin_comment is not None and not is_operator(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    effects: list[Effect] = []
    results: list[Result] = []
    for target in command.targets:
        one = KillJob(
            now_s=command.now_s, user_id=command.user_id, target=target, signal=command.signal,
            batch_only=command.batch_only, whole_job=command.whole_job, steps_only=command.steps_only,
            spares_crontabs=command.spares_crontabs, hurry=command.hurry,
        )  # fmt: skip
        outcome = (
            kill(cluster, one) if command.admin_comment is None else _kill_with(cluster, one, command.admin_comment)
        )
        cluster = outcome.cluster
        effects.extend(outcome.effects)
        match outcome.reply:
            case Rejected(code):
                results.append(Result(str(target), code))
            case Results(parts):
                results.extend(parts)
            case _:
                results.append(Result(str(target)))
    return Outcome(cluster, Results(tuple(results)), tuple(effects))


def _kill_with(cluster: Cluster, command: KillJob, admin_comment: str) -> Outcome:
    """The comment comes first, so that the report of the job's end has it."""

    def comment(cluster: Cluster, job: Job) -> Outcome:
        if not job.state.is_finished:
            cluster = put(cluster, job.with_(spec=job.spec.with_(admin_comment=admin_comment or None)))
        return Outcome(cluster.with_(jobs_changed_s=command.now_s))

    outcome = kill(on_target(cluster, command.target, comment).cluster, command)
    return rejected(cluster, outcome.reply.code) if isinstance(outcome.reply, Rejected) else outcome


def requeue(cluster: Cluster, command: RequeueJob) -> Outcome:
    """Put a job back in the queue, held where asked for; also by its own trap of SIGTERM, or by an epilog."""
    return on_target(cluster, command.target, lambda c, job: _requeue_one(c, job, command))


def _requeue_one(cluster: Cluster, job: Job, command: RequeueJob) -> Outcome:
    if not may_touch(cluster, job, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if not job.may_begin_anew:
        return rejected(cluster, Refusal.BATCH_ONLY if job.is_awaited else Refusal.DISABLED)
    if command.incomplete and job.state.is_finished:
        return Outcome(cluster)
    if job.is_completing and (cluster.machine_version < 2 or command.launch_failed):
        return rejected(cluster, Refusal.TRANSITION_STATE_NO_UPDATE)
    if job.state is JobState.PENDING:
        return rejected(cluster, Refusal.JOB_PENDING)
    has_a_partition = all(
        any(name in cluster.partitions for name in (part.partition, *part.spec.partitions))
        for part in cluster.parts_of(job)
    )
    if not has_a_partition and cluster.machine_version >= 2:
        return rejected(cluster, Refusal.DISABLED)
    if command.special_exit and cluster.machine_version >= 2:
        job = job.with_(flags=job.flags | JobFlag.SPECIAL_EXIT)
    if job.state.is_finished:
        return lifecycle.requeue_ended(cluster, job, command.now_s, hold=command.hold)
    if command.launch_failed and not command.hold:
        return lifecycle.launch_failed(cluster, job, command.now_s, Reason.LAUNCH_FAILURE)
    reason = Reason.LAUNCH_FAILURE if command.launch_failed else Reason.NONE
    return lifecycle.requeue(cluster, job, command.now_s, reason=reason, hold=command.hold)


def top(cluster: Cluster, command: TopJobs) -> Outcome:
    """Put the named jobs, in their order, before their owner's other waiting ones, whose nice values rise by what is
    given away."""
    if not is_operator(cluster, command.user_id) and not cluster.settings.user_may_top:
        return rejected(cluster, Refusal.ACCESS_DENIED)
    wanted: list[Job] = []
    steps: list[int] = []
    for step, target in enumerate(command.targets):
        found = _to_top(cluster, target, command.user_id)
        if isinstance(found, Refusal):
            return rejected(cluster, found)
        wanted += found
        steps += [step if cluster.machine_version >= 2 else 0] * len(found)
    if not wanted:
        return Outcome(cluster)
    owner = wanted[0].spec.user_id
    peers = [cluster.jobs[i] for i in cluster.pending if cluster.jobs[i].spec.user_id == owner]
    peers = [job for job in peers if job.priority and job.partition == wanted[0].partition]
    chosen = {job.id for job in wanted}
    others = [job for job in peers if job.id not in chosen]
    highest = max((job.priority for job in (*peers, *(wanted if cluster.machine_version >= 2 else ()))), default=0)
    shifts = [highest - step - job.priority for step, job in zip(steps, wanted, strict=True)]
    for job, shift in zip(wanted, shifts, strict=True):
        cluster = put(cluster, _shifted(cluster, job, shift))
    lowered = sum(shifts) // max(1, len(others))
    if others and cluster.machine_version >= 2:  # a share that is rounded down may leave one level with them
        lowered = max(lowered, max(job.priority for job in others) - (highest - steps[-1]) + 1)
    for job in others:
        cluster = put(cluster, _shifted(cluster, job, -lowered))
    return Outcome(cluster.with_(jobs_changed_s=command.now_s), effects=(ScheduleSoon(),))


def _to_top(cluster: Cluster, target: Target, user_id: int) -> list[Job] | Refusal:
    """The records that move up for a name: those of an array's tasks that wait, and all parts of a job."""
    if cluster.machine_version >= 2:
        jobs = arrays.records_named(cluster, target)
        jobs = cluster.parts_of(jobs[0]) if jobs and jobs[0].parts else jobs
    else:
        jobs = [cluster.jobs[target.job_id]] if target.job_id in cluster.jobs else []
    if not jobs:
        return Refusal.INVALID_JOB_ID
    if not all(may_touch(cluster, job, user_id) for job in jobs):
        return Refusal.ACCESS_DENIED
    waiting = [job for job in jobs if job.state is JobState.PENDING]
    return [job for job in waiting if job.priority] or (Refusal.JOB_HELD if waiting else Refusal.JOB_NOT_PENDING)


def _shifted(cluster: Cluster, job: Job, by: int) -> Job:
    """The job with its priority moved, its nice value telling why."""
    nice = max(-NICEST, min(job.spec.nice - by, NICEST)) if cluster.machine_version >= 2 else job.spec.nice - by
    return job.with_(priority=within_bounds(job.priority + by), spec=job.spec.with_(nice=nice))
