"""Handlers that act on existing jobs: update, hold, release, cancel, signal, requeue and top."""

from collections.abc import Iterable, Iterator
from dataclasses import replace

from flurm.bridge import slurm_versions
from flurm.bridge.admin_requests import Notify
from flurm.bridge.context import Context
from flurm.bridge.handler_results import Action, to_job_manager
from flurm.bridge.jobs import node_constraints, privileged_fields, tres_per_task, update_checks
from flurm.bridge.jobs.job_desc import MAX_LINE_LEN, MAX_NAME_LEN, parse_dependencies, parse_job_desc
from flurm.bridge.jobs.mcs import with_group_label
from flurm.bridge.jobs.owner import authorize_owner, group_approval_changes
from flurm.bridge.jobs.partition_access import filter_allowed_partitions
from flurm.bridge.jobs.submission import mail_address
from flurm.bridge.reservations import check_reservation_groups
from flurm.core.commands import KillJob, KillJobs, KillStep, RequeueJob, SuspendJob, TopJobs, UpdateJob
from flurm.core.effects import Rejected
from flurm.core.jobs.arrays import array_task_mask, format_job_id, resolve_target, task_id_limit
from flurm.core.jobs.budget import RequestBudget, excess_work
from flurm.core.jobs.defaults import default_partition, time_limit_of
from flurm.core.jobs.targets import Target, merge_targets, parse_target
from flurm.core.jobs.updates import time_limit_for_end, with_changes
from flurm.core.jobs.validation import check_partition_change, is_valid_preference
from flurm.core.outcome import can_modify_job, is_operator, is_super_user
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.record import UNLIMITED
from flurm.core.reservations.access import reservation_names
from flurm.core.steps.lifecycle import jobs_with_step
from flurm.slurm import name_service, step_ids
from flurm.slurm.array_tasks import parse_array_throttle
from protocol import messages as wire
from protocol.constants import (
    ALLOC_SID_ADMIN_HOLD,
    ALLOC_SID_USER_HOLD,
    BATCH_STEP,
    JOB_STATE_END,
    NO_VAL,
    JobFlag,
    JobStateFlag,
    KillFlag,
    SuspendOp,
)
from protocol.hostlist import HostlistError, expand_untrusted
from protocol.job_options import STOP_WAITING_FLAG
from protocol.versions import Version

_HOLD_KINDS = {ALLOC_SID_ADMIN_HOLD: "admin", ALLOC_SID_USER_HOLD: "user"}


def update(record: wire.JobDescription, context: Context) -> Action:
    """Handle REQUEST_UPDATE_JOB.

    Priority 0 holds the job, with `alloc_sid` selecting a user or administrator hold. INFINITE releases it.
    """
    owner = authorize_owner(record, context)
    if isinstance(owner, Rejected):
        return owner
    if owner.uid != context.uid:  # With scontrol --uid, root has only that user's rights.
        context = replace(context, uid=owner.uid)
    target = _update_target(record, context)
    if target is None:
        return Rejected(Refusal.INVALID_JOB_ID)
    dependencies = parse_dependencies(record)
    changes = _spec_changes(record, target, context)
    if isinstance(changes, Rejected) or isinstance(dependencies, Rejected):
        return changes if isinstance(changes, Rejected) else Rejected(Refusal.DEPENDENCY)
    # A job submitted in the meantime would be updated without any checks.
    if not resolve_target(context.cluster, target):
        return Rejected(Refusal.INVALID_JOB_ID)
    # A job that the caller gains access to in the meantime would bypass the plugins.
    if context.config.job_submit_plugins and not jobs_to_change(record, context):
        return Rejected(Refusal.USER_ID_MISSING)
    command = UpdateJob(
        now_s=context.now_s,
        user_id=context.uid,
        target=target,
        spec_changes=changes,
        dependencies=dependencies,
        priority=None if record.priority == NO_VAL else record.priority,
        hold_kind=_HOLD_KINDS.get(record.alloc_sid),
        array_limit=parse_array_throttle(record),
        resets_age=bool(record.bitflags & JobFlag.RESET_ACCRUE_TIME),
        strict=bool(dependencies) and slurm_versions.rejects_unsatisfiable_jobs(context.version),
        end_s=record.end_time,
    )
    checks = _check_budget, _check_move, _check_gres, _check_task_licenses, _check_group_label
    return next(filter(None, (check(context.cluster, command) for check in checks)), None) or to_job_manager(command)


def _check_budget(cluster: Cluster, command: UpdateJob) -> Rejected | None:
    """Reject an update that would make pending jobs too expensive for the scheduler to evaluate.

    A job that is already over the limit may still be made cheaper.
    """
    budget = RequestBudget(cluster)
    for old_spec, spec in _old_and_new_specs(cluster, command) if command.spec_changes else ():
        is_evaluated = old_spec.partitions != spec.partitions  # `_check_move` tries to place such a job.
        if (is_evaluated or excess_work(cluster, spec) > excess_work(cluster, old_spec)) and (
            refusal := budget.charge(spec)
        ):
            return refusal
    return None


def _check_move(cluster: Cluster, command: UpdateJob) -> Rejected | None:
    """Apply EnforcePartLimits when a user moves pending jobs to other partitions. Operators are exempt."""
    if not (names := command.spec_changes.get("partitions")) or is_operator(cluster, command.user_id):
        return None
    specs = (spec for old_spec, spec in _old_and_new_specs(cluster, command) if old_spec.partitions != names)
    return next(filter(None, (check_partition_change(cluster, spec) for spec in specs)), None)


def _check_gres(cluster: Cluster, command: UpdateJob) -> Rejected | None:
    """Reject a GRES update that is inconsistent with a pending job's node count."""
    if command.spec_changes.keys().isdisjoint(("tres_per_job", "tres_per_node")):
        return None
    return next(
        filter(None, (update_checks.check_gres_node_count(*pair) for pair in _old_and_new_specs(cluster, command))),
        None,
    )


def _check_task_licenses(cluster: Cluster, command: UpdateJob) -> Rejected | None:
    """Reject an update after which the tasks of a pending job need more licenses than exist."""
    if command.spec_changes.keys().isdisjoint(("tres_per_task", "num_tasks", "ntasks_per_node", "min_nodes")):
        return None
    specs = (spec for old_spec, spec in _old_and_new_specs(cluster, command) if old_spec.licenses != spec.licenses)
    return next(filter(None, (tres_per_task.check_license_totals(cluster, spec) for spec in specs)), None)


def _check_group_label(cluster: Cluster, command: UpdateJob) -> Rejected | None:
    """Under mcs/group, reject an update whose new MCS label is not an allowed group of the job's user.

    Running jobs are checked too, since they may be pending when the update applies.
    """
    if not (label := command.spec_changes.get("mcs_label")):
        return None
    specs = {
        job.spec for job in resolve_target(cluster, command.target) if can_modify_job(cluster, job, command.user_id)
    }
    results = (with_group_label(cluster.settings.mcs, spec.with_(mcs_label=label)) for spec in specs)
    return next((result for result in results if isinstance(result, Rejected)), None)


def _old_and_new_specs(cluster: Cluster, command: UpdateJob) -> Iterator[tuple[JobSpec, JobSpec]]:
    """Yield (current, updated) for each distinct spec among the pending jobs that the user may change."""
    permitted = (
        job for job in resolve_target(cluster, command.target) if can_modify_job(cluster, job, command.user_id)
    )
    by_spec = {job.spec: job for job in permitted if job.is_pending}
    return ((old_spec, with_changes(cluster, job, command).spec) for old_spec, job in by_spec.items())


def _update_target(record: wire.JobDescription, context: Context) -> Target | None:
    """Return the job or array tasks that an update selects, or None if its job ID is invalid.

    From Slurm 25.11 on, the job ID is in `step_id`.
    """
    return _exact_target(record.job_id_str, record.step_id.job_id or record.job_id, context)


def _spec_changes(record: wire.JobDescription, target: Target, context: Context) -> dict[str, object] | Rejected:
    """Validate an update and return its changes to the target jobs' specs, or a rejection."""
    changes = privileged_fields.check_update(record, context) or parse_job_desc(record, context)
    if isinstance(changes, Rejected):
        return changes
    changes.pop("oom_kill_step", None)  # scontrol has no key for this field but sends 0.
    if changes.get("mail_user"):
        changes["mail_user"] = mail_address(changes["mail_user"], context.uid, context)
    jobs = resolve_target(context.cluster, target)
    if jobs and (invalid := update_checks.check_values(record, target, jobs, context)):
        return invalid
    if record.end_time and jobs:
        running = next((job for job in jobs if job.state is JobState.RUNNING), None)
        if running is None:
            return Rejected(Refusal.JOB_NOT_RUNNING)
        changes["time_limit_min"] = time_limit_for_end(running, record.end_time)
    operator = is_operator(context.cluster, context.uid)
    if not operator and _needs_operator(changes, jobs):
        return Rejected(Refusal.ACCESS_DENIED)
    refusal = _check_supported_changes(changes, jobs, context)
    refusal = refusal or _check_times(changes, jobs, context, sets_end_time=bool(record.end_time))
    if refusal is None and jobs:
        refusal = _restrict_to_owner(changes, context, jobs[0].spec.user_id)
        refusal = refusal or node_constraints.resolve(changes, jobs[0].spec.user_id, context)
    if refusal is not None:
        return refusal
    if record.priority == UNLIMITED and operator:
        changes |= group_approval_changes(jobs)
    return changes


def _check_supported_changes(changes: dict[str, object], jobs: list[Job], context: Context) -> Rejected | None:
    """Reject federation options for local jobs, a changed burst buffer or segment size, and an invalid --prefer."""
    if (size := changes.pop("segment_size", 0)) and any(job.spec.segment_size != size for job in jobs):
        return Rejected(Refusal.NOT_SUPPORTED, "the segment size of a job cannot be changed")
    if changes.get("clusters") and not all(job.federation and not job.array for job in jobs):
        return Rejected(Refusal.JOB_NOT_FEDERATED)
    if changes.get("burst_buffer") or ("burst_buffer" in changes and any(job.buffer_stage for job in jobs)):
        return Rejected(Refusal.NOT_SUPPORTED)
    if changes.get("prefer") and not is_valid_preference(context.cluster, str(changes["prefer"])):
        return Rejected(Refusal.INVALID_PREFER)
    if "cluster_features" in changes and not all(job.federation for job in jobs):
        return Rejected(Refusal.JOB_NOT_FEDERATED)
    return None


def _restrict_to_owner(changes: dict[str, object], context: Context, user_id: int) -> Rejected | None:
    """Check the owner's access to a new reservation, and reduce new partitions to those that the owner may use."""
    refusal = check_reservation_groups(changes.get("reservation"), user_id, context.cluster)
    return refusal or (_resolve_partitions(changes, context, user_id) if "partitions" in changes else None)


def _resolve_partitions(changes: dict[str, object], context: Context, user_id: int) -> Rejected | None:
    """Reduce the new partitions in `changes` to those that the user may use, or return a rejection."""
    # An empty Partition= selects the default partition, as in Slurm 26.05.
    if not changes["partitions"]:
        if (default := default_partition(context.cluster)) is None:
            return Rejected(Refusal.DEFAULT_PARTITION_NOT_SET)
        changes["partitions"] = (default.name,)
    return filter_allowed_partitions(changes, context, user_id)


_OPERATORS_ONLY = frozenset({"admin_comment", "contiguous", "core_spec", "deadline_s", "exclusive"})
"""Fields that only operators may change after submission."""


def _needs_operator(changes: dict[str, object], jobs: list[Job]) -> bool:
    """Return whether a job update changes an operator-only field. Users may turn Contiguous off."""
    is_cleared = not changes.get("contiguous") and any(job.spec.contiguous for job in jobs)
    return bool(changes.get("reboot")) or any(
        name in _OPERATORS_ONLY and not (name == "contiguous" and is_cleared) for name in changes
    )


def _check_times(changes: dict[str, object], jobs: list[Job], context: Context, sets_end_time: bool) -> Rejected | None:
    """Reject a deadline in the past or a time limit below TimeMin."""
    deadline_s = changes.get("deadline_s")
    if isinstance(deadline_s, int) and deadline_s < context.now_s:
        return Rejected(Refusal.INVALID_TIME_VALUE)
    if "time_min_min" not in changes and ("time_limit_min" not in changes or sets_end_time):
        return None
    for job in jobs:
        if not job.state.is_finished and _is_below_time_min(job, changes, context.cluster):
            text = f"the time limit of {format_job_id(job)} would be less than its TimeMin" if len(jobs) > 1 else None
            return Rejected(Refusal.INVALID_TIME_MIN_LIMIT, text)
    return None


def _is_below_time_min(job: Job, changes: dict[str, object], cluster: Cluster) -> bool:
    """Return whether the job's time limit would be less than its TimeMin after the changes."""
    time_min, limit = (changes.get(name, getattr(job.spec, name)) for name in ("time_min_min", "time_limit_min"))
    if limit is None and (partition := cluster.partitions.get(job.partition)):
        limit = time_limit_of(job, partition)
    return isinstance(time_min, int) and isinstance(limit, int) and time_min > limit


def jobs_to_change(record: wire.JobDescription, context: Context) -> list[Job]:
    """Return the unfinished target jobs that the caller may update, or one finished job if all have ended."""
    target, cluster = _update_target(record, context), context.cluster
    jobs = [job for job in resolve_target(cluster, target) if context.may_modify(job)] if target else []
    return [job for job in jobs if not job.state.is_finished] or jobs[:1]


def kill(record: wire.KillStep, context: Context) -> Action:
    """Handle REQUEST_KILL_JOB: cancel or signal a job or array tasks."""
    target = _request_target(record.sjob_id, record.step_id.job_id, context)
    # A daemon sets this flag for any job whose launch failed. In older versions it meant all tasks.
    if record.flags and record.flags & KillFlag.ARRAY_TASK and context.version >= Version.V24_11:
        target = _narrow_to_record(target, context)
    return _build_kill(target, record, context)


def cancel_step(record: wire.KillStep, context: Context) -> Action:
    """Handle REQUEST_CANCEL_JOB_STEP: cancel or signal a step."""
    target = _exact_target(record.sjob_id, record.step_id.job_id, context)
    step = record.step_id.step_id
    if step == NO_VAL:
        return _build_kill(target, record, context)
    job = _first_job(target, context)
    if job is None:
        return Rejected(Refusal.INVALID_JOB_ID)
    if not context.owns(job) and not is_operator(context.cluster, context.uid):
        return Rejected(Refusal.ACCESS_DENIED)
    if job.state is JobState.PENDING:
        return Rejected(Refusal.TRANSITION_STATE_NO_UPDATE)
    if job.state.is_finished:
        return Rejected(Refusal.ALREADY_DONE)
    if step != BATCH_STEP:
        step = step_ids.from_wire(record.step_id)
        if not jobs_with_step(context.cluster, job, step, record.signal):
            return Rejected(Refusal.INVALID_JOB_ID)
        command = KillStep(
            now_s=context.now_s, user_id=context.uid, job_id=job.id, step_id=step, signal=record.signal
        )  # fmt: skip
        return to_job_manager(command)
    return _build_kill(target, record, context, batch_only=True)


_JOB_BATCH, _FULL_JOB, _STEPS_ONLY, _HURRY = map(
    int, (KillFlag.JOB_BATCH, KillFlag.FULL_JOB, KillFlag.STEPS_ONLY, KillFlag.HURRY)
)
"""Plain integers, because operations on enum flags are slow and scancel sends one request for each job."""


def _build_kill(target: Target | None, record: wire.KillStep, context: Context, *, batch_only: bool = False) -> Action:
    """Build the command that cancels or signals `target`, with the request's signal and flags.

    `batch_only` signals only the batch script. A `target` of None is rejected as an invalid job ID.
    """
    if target is None:
        return Rejected(Refusal.INVALID_JOB_ID)
    if record.sibling == "" or (record.sibling and context.cluster.federation is None):
        return Rejected(Refusal.JOB_NOT_FEDERATED)
    return to_job_manager(
        KillJob(
            now_s=context.now_s,
            user_id=context.uid,
            target=target,
            signal=record.signal,
            batch_only=batch_only or bool(record.flags & _JOB_BATCH),
            whole_job=bool(record.flags & _FULL_JOB),
            steps_only=bool(record.flags & _STEPS_ONLY),
            skip_cron_jobs=_skips_cron_jobs(record.flags, context),
            hurry=bool(record.flags & _HURRY),
            sibling=(record.sibling or "")[:MAX_NAME_LEN],
        )
    )


def _skips_cron_jobs(flags: int, context: Context) -> bool:
    """Return whether explicit_scancel protects scrontab jobs from this request, which lacks --cron."""
    return context.config.scron_explicit_scancel and not flags & KillFlag.CRON


def kill_many(record: wire.KillJobs, context: Context) -> Action:
    """Handle REQUEST_KILL_JOBS (`scancel --ctld`), which selects jobs by name, user, state and so on.

    As in slurmctld, `user_id` is ignored without `user_name`, and a request without any filter is rejected.
    """
    try:
        job_filter = _KillFilter(record)
    except HostlistError:
        return Rejected(Refusal.INVALID_NODE_NAME)
    if job_filter.user_id is None and record.user_name is not None:
        return Rejected(Refusal.USER_ID_MISSING)
    texts = list(dict.fromkeys(text for text in record.jobs_array if text))
    if not texts and record.state == JOB_STATE_END and not job_filter.has_criteria:
        return Rejected(Refusal.NOTHING_TO_SIGNAL)
    parsed = _parse_targets(texts, context) if len(texts) <= _MAX_TARGETS else []
    if len(parsed) < len(texts):
        return Rejected(Refusal.INVALID_JOB_ID)
    targets = merge_targets(parsed)
    if record.state != JOB_STATE_END or job_filter.has_criteria:
        targets = list(
            _filter_targets(targets, job_filter, context.cluster) if targets else _find_matching(job_filter, context)
        )
    elif record.flags & KillFlag.JOBS_VERBOSE:  # scancel prints one line per target.
        targets = [
            item for target in targets for item in _unfinished_array_targets(target, context.cluster) or [target]
        ]
    return to_job_manager(
        KillJobs(
            now_s=context.now_s,
            user_id=context.uid,
            targets=tuple(targets),
            signal=record.signal,
            batch_only=bool(record.flags & KillFlag.JOB_BATCH),
            whole_job=bool(record.flags & KillFlag.FULL_JOB),
            steps_only=bool(record.flags & KillFlag.STEPS_ONLY),
            skip_cron_jobs=_skips_cron_jobs(record.flags, context),
            hurry=bool(record.flags & KillFlag.HURRY),
            admin_comment=record.admin_comment and record.admin_comment[:MAX_NAME_LEN],
        )
    )


_MAX_TARGETS = 200_000
"""More job IDs than this do not fit on a command line."""
_MAX_TARGET_CHARACTERS, _MAX_TARGET_BITS = 4 << 20, 1 << 30
"""The limits on the job ids in one request, as text and as bitmaps of array tasks."""


class _KillFilter:
    """The job filter of `scancel --ctld`. An empty string, as from an unset variable, also filters."""

    def __init__(self, record: wire.KillJobs) -> None:
        """Extract the job filter of a `scancel --ctld` request, resolving its user name and node list.

        Raises HostlistError if the node list is invalid.
        """
        self._spec = {
            name: value for name, value in (("qos", record.qos), ("wckey", record.wckey)) if value is not None
        }
        self._account = record.account and ascii_lower(record.account)
        self._name = record.job_name
        self._partition = record.partition
        self._reservation = record.reservation
        self._state = None if record.state == JOB_STATE_END else record.state
        self._nodes = None if record.nodelist is None else set(expand_untrusted(record.nodelist))
        self.user_id = name_service.uid_of(record.user_name) if record.user_name else None

    @property
    def has_criteria(self) -> bool:
        """Whether the `scancel --ctld` filter has any criterion other than the job state."""
        others = self._account, self._name, self._partition, self._reservation, self._nodes, self.user_id
        return bool(self._spec) or any(value is not None for value in others)

    def matches(self, job: Job) -> bool:
        """Return whether the job meets all criteria of the `scancel --ctld` request."""
        if any(getattr(job.spec, name) != value for name, value in self._spec.items()):
            return False
        if self._account is not None and self._account != (job.spec.account and ascii_lower(job.spec.account)):
            return False
        if self._name is not None and job.script.name != self._name:
            return False
        if self._partition is not None and self._partition not in (job.partition, *job.spec.partitions):
            return False
        if self._reservation is not None and self._reservation not in reservation_names(job.spec):
            return False
        if self.user_id is not None and job.spec.user_id != self.user_id:
            return False
        if self._state is not None and int(job.state) != self._state:
            return False
        return self._nodes is None or bool(self._nodes & set(job.node_names))


def _find_matching(job_filter: _KillFilter, context: Context) -> Iterator[Target]:
    """Yield a selector for each unfinished job that matches scancel's filter and the caller may change."""
    cluster = context.cluster
    jobs = map(cluster.jobs.__getitem__, sorted({*cluster.pending, *cluster.active}))
    return _job_targets(job for job in jobs if context.may_modify(job) and job_filter.matches(job))


def _filter_targets(targets: list[Target], job_filter: _KillFilter, cluster: Cluster) -> Iterator[Target]:
    """Yield the job selectors that match scancel's filter, testing each array record and hetjob component."""
    for target in targets:
        jobs = resolve_target(cluster, target)
        if jobs and jobs[0].array is not None:
            yield from (_record_target(job, target.tasks) for job in jobs if job_filter.matches(job))
        elif len(jobs) > 1 or (jobs and jobs[0].is_het_follower):
            yield from _job_targets(filter(job_filter.matches, jobs))
        elif jobs and job_filter.matches(jobs[0]):
            yield target


def _job_targets(jobs: Iterable[Job]) -> Iterator[Target]:
    """Yield selectors that cover each job record once. A hetjob's leader must come before its other components.

    The leader stands for the whole hetjob. So does a pending component, without which the others could never start.
    """
    whole_hetjobs = set[int]()
    for job in jobs:
        if not job.het_components:
            yield _record_target(job)
        elif (leader_id := job.het_components[0]) in whole_hetjobs:
            continue
        elif job.id == leader_id or job.is_pending:
            whole_hetjobs.add(leader_id)
            yield Target(leader_id)
        else:
            yield Target(job.id)


def _unfinished_array_targets(target: Target, cluster: Cluster) -> list[Target]:
    """Split a whole job array's selector into one per unfinished job record.

    Any other selector gives an empty list.
    """
    jobs = resolve_target(cluster, target) if target.tasks is None else []
    return [Target(job.array.job_id, array_task_mask(job)) for job in jobs if job.array and not job.state.is_finished]


def _record_target(job: Job, tasks: int | None = None) -> Target:
    """Return a selector for only this job record, or for its array tasks in the bitmask `tasks`.

    The bare ID of an array would also select the array's other records.
    """
    if job.array is None or job.array.job_id != job.id:
        return Target(job.id)
    return Target(job.id, array_task_mask(job) & (tasks or -1))


def _first_job(target: Target | None, context: Context) -> Job | None:
    """Return the first job record that a target selects, or None."""
    return next(iter(resolve_target(context.cluster, target)), None) if target is not None else None


INCOMPLETE = 1
"""A requeue flag that selects only unfinished jobs."""


_NO_LOGIN_ENVIRONMENT = 0x200
"""Sent with LAUNCH_FAILED by a newer slurmd that could not get the user's login environment."""


def requeue(record: wire.RequeueJob, context: Context) -> Action:
    """Handle REQUEST_JOB_REQUEUE, from `scontrol requeue[hold]` or from a node after a failed launch."""
    target = _exact_target(record.job_id_str, record.job_id or record.step_id.job_id, context)
    if target is None:
        return Rejected(Refusal.INVALID_JOB_ID)
    if record.flags & STOP_WAITING_FLAG:
        return to_job_manager(RequeueJob(now_s=context.now_s, user_id=context.uid, target=target, stops_waiting=True))
    special = bool(record.flags & JobStateFlag.SPECIAL_EXIT)
    hold = special or bool(record.flags & JobStateFlag.REQUEUE_HOLD)
    failed = bool(record.flags & JobStateFlag.LAUNCH_FAILED) and is_operator(context.cluster, context.uid)
    job = _first_job(target, context) if context.version < Version.V24_11 else None
    is_unflagged = job is not None and _is_unflagged_launch_failure(record, job, context)
    is_forced = (failed or is_unflagged) and "forcerequeueonfail" in context.config.prolog_flags
    if (
        job
        and job.array
        and not (job.can_requeue or is_forced)
        and (failed or (is_unflagged and job.array.job_id == job.id))
    ):
        # After a rejection, an older slurmd would cancel the job by ID. For the last task, that is the whole array's
        # ID.
        return to_job_manager(KillJob(now_s=context.now_s, user_id=context.uid, target=target))
    # slurmd 22.05 requests the hold itself. Newer versions leave it to the controller.
    hold |= failed and (bool(record.flags & _NO_LOGIN_ENVIRONMENT) or not context.config.nohold_on_prolog_fail)
    return to_job_manager(
        RequeueJob(
            now_s=context.now_s, user_id=context.uid, target=target, hold=hold, special_exit=special,
            launch_failed=failed, incomplete=bool(record.flags & INCOMPLETE), is_forced=is_forced,
        )
    )  # fmt: skip


def _is_unflagged_launch_failure(record: wire.RequeueJob, job: Job, context: Context) -> bool:
    """Return whether a requeue is an older slurmd's report that a job failed to launch.

    With nohold_on_prolog_fail, slurmd sets no flag. Its request differs from scontrol's only in having a numeric job ID
    instead of a string.
    """
    if record.job_id_str or record.flags or not context.config.nohold_on_prolog_fail:
        return False
    nodes = (context.cluster.nodes[name].facts for name in job.node_names if name in context.cluster.nodes)
    has_old_slurmd = any(info and not info.is_flurm and info.protocol_version == context.version for info in nodes)
    return has_old_slurmd and job.state is JobState.RUNNING and is_super_user(context.cluster, context.uid)


def suspend(record: wire.SuspendJob, context: Context) -> Action:
    """Handle REQUEST_SUSPEND (`scontrol suspend` and `resume`)."""
    target = _exact_target(record.job_id_str, record.job_id or record.step_id.job_id, context)
    if target is None:
        return Rejected(Refusal.INVALID_JOB_ID)
    return to_job_manager(SuspendJob(context.uid, target, record.op == SuspendOp.RESUME, now_s=context.now_s))


def top(record: wire.TopJob, context: Context) -> Action:
    """Handle REQUEST_TOP_JOB (`scontrol top`)."""
    numeric_id = str(record.job_id) if record.job_id not in (0, NO_VAL) else ""
    text = record.job_id_str or numeric_id
    texts = [part for part in text.split(",") if part] if len(text) <= MAX_LINE_LEN else []
    targets = _parse_targets(texts, context)
    if not targets or len(targets) < len(texts):
        return Rejected(Refusal.INVALID_JOB_ID)
    return to_job_manager(TopJobs(now_s=context.now_s, user_id=context.uid, targets=tuple(merge_targets(targets))))


def notify(record: wire.JobNotify, context: Context) -> Action:
    """Handle REQUEST_JOB_NOTIFY (`scontrol notify`) from the job's owner or an operator."""
    job = context.cluster.jobs.get(record.step_id.job_id)
    if job is None:
        return Rejected(Refusal.INVALID_JOB_ID)
    if not context.may_modify(job):
        return Rejected(Refusal.USER_ID_MISSING)
    if job.state not in (JobState.PENDING, JobState.RUNNING):
        return Rejected(Refusal.ALREADY_DONE)
    has_listener = job.spec.notice_port > 0 if job.is_interactive else job.state is JobState.RUNNING
    return Notify(job.id, record.message or "") if has_listener else Rejected(Refusal.DISABLED)


def _request_target(text: str | None, job_id: int, context: Context) -> Target | None:
    """Parse a request's job ID `text`, such as `17_[3-5]`, or use `job_id` if there is no text.

    Returns None if the ID is invalid.
    """
    if text:
        base = parse_target(text.partition("_")[0]) if len(text) <= MAX_LINE_LEN else None
        return parse_target(text, task_id_limit(context.cluster, base.job_id)) if base else None
    return None if job_id in (0, NO_VAL) else Target(job_id)


def _exact_target(text: str | None, job_id: int, context: Context) -> Target | None:
    """Parse a request's job ID `text`, or else select the one job record with the ID `job_id`.

    srun and node daemons use numeric IDs this way, not for a whole array, although an array's last task has the same ID
    as the array. Returns None if the ID is invalid.
    """
    target = _request_target(text, job_id, context)
    return target if text else _narrow_to_record(target, context)


def _narrow_to_record(target: Target | None, context: Context) -> Target | None:
    """Narrow a bare job ID to the one job record with that ID, excluding the rest of its array.

    Other selectors are unchanged.
    """
    job = context.cluster.jobs.get(target.job_id) if target else None
    return _record_target(job) if job and target == Target(job.id) else target


def _parse_targets(texts: list[str], context: Context) -> list[Target]:
    """Parse job ids, stopping at the first one that is invalid or exceeds the limits of a request."""
    targets, bits = [], 0
    for text in texts if sum(map(len, texts)) <= _MAX_TARGET_CHARACTERS else ():
        target = _request_target(text, 0, context)
        if target is None or (bits := bits + (target.tasks or 0).bit_length()) > _MAX_TARGET_BITS:
            break
        targets.append(target)
    return targets
