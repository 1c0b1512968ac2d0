"""What users do to jobs that exist: update, hold, release, cancel, signal, requeue, top."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from flurm.bridge import releases, step_ids, users
from flurm.bridge.calls import Mapped, for_jobs
from flurm.bridge.context import Context
from flurm.bridge.jobs import new_values, privileges
from flurm.bridge.jobs.admission import keep_open_partitions
from flurm.bridge.jobs.asked import LINE, NAME, asked, dependencies_of
from flurm.bridge.jobs.mcs import with_group_label
from flurm.bridge.jobs.owner import owner_of, vouched_for
from flurm.bridge.jobs.submission import mail_address
from flurm.bridge.orders import Notify
from flurm.bridge.reservations import refusal_by_groups
from flurm.core.commands import KillJob, KillJobs, KillStep, RequeueJob, SuspendJob, TopJobs, UpdateJob
from flurm.core.effects import Rejected
from flurm.core.jobs.acceptance import check_move, may_prefer
from flurm.core.jobs.arrays import label, records_named, task_bound, tasks_of
from flurm.core.jobs.budget import RequestBudget, excess_work
from flurm.core.jobs.defaults import default_partition, time_limit_of
from flurm.core.jobs.steps import jobs_reached
from flurm.core.jobs.targets import Target, parse_target, together
from flurm.core.jobs.updates import limit_until, with_changes
from flurm.core.outcome import is_operator, is_super_user, may_touch
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.record import UNLIMITED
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
from protocol.versions import Version

__all__ = ["cancel_step", "jobs_to_change", "kill", "kill_many", "notify", "requeue", "suspend", "top", "update"]

_HOLD_KINDS = {ALLOC_SID_ADMIN_HOLD: "admin", ALLOC_SID_USER_HOLD: "user"}


def update(record: wire.JobDescription, context: Context) -> Mapped:
    """REQUEST_UPDATE_JOB: priority 0 holds (alloc_sid says whose hold it is), INFINITE releases."""
    owner = owner_of(record, context)
    if isinstance(owner, Rejected):
        return owner
    if owner.uid != context.uid:  # scontrol --uid: root asks for no more than that user may
        context = replace(context, uid=owner.uid)
    target = _to_change(record, context)
    if target is None:
        return Rejected(Refusal.INVALID_JOB_ID)
    dependencies = dependencies_of(record)
    changes = _changes(record, target, context)
    if isinstance(changes, Rejected) or isinstance(dependencies, Rejected):
        return changes if isinstance(changes, Rejected) else Rejected(Refusal.DEPENDENCY)
    if not records_named(context.cluster, target):  # one that came meanwhile would be changed unseen by any check
        return Rejected(Refusal.INVALID_JOB_ID)
    if context.config.job_submit_plugins and not jobs_to_change(record, context):  # so would one that became his
        return Rejected(Refusal.USER_ID_MISSING)
    command = UpdateJob(
        now_s=context.now_s,
        user_id=context.uid,
        target=target,
        spec_changes=changes,
        dependencies=dependencies,
        priority=None if record.priority == NO_VAL else record.priority,
        hold_kind=_HOLD_KINDS.get(record.alloc_sid),
        array_limit=new_values.throttle(record),
        resets_age=bool(record.bitflags & JobFlag.RESET_ACCRUE_TIME),
        strict=bool(dependencies) and releases.refuses_what_never_fits(context.version),
        end_s=record.end_time if context.cluster.machine_version >= 2 else 0,
    )
    checks = _check_budget, _check_move, _check_devices, _check_group_label
    return next(filter(None, (check(context.cluster, command) for check in checks)), None) or for_jobs(command)


def _check_budget(cluster: Cluster, command: UpdateJob) -> Rejected | None:
    """Reject an update that exceeds the scheduling budget. A job that is over budget may still be made cheaper."""
    budget = RequestBudget(cluster)
    for was, spec in _outcomes(cluster, command) if command.spec_changes else ():
        is_evaluated = was.partitions != spec.partitions  # `_check_move` tries to place such a job.
        if (is_evaluated or excess_work(cluster, spec) > excess_work(cluster, was)) and (
            refusal := budget.charge(spec)
        ):
            return refusal
    return None


def _check_move(cluster: Cluster, command: UpdateJob) -> Rejected | None:
    """EnforcePartLimits holds for a user who gives his waiting jobs other partitions, and not for an operator."""
    if not (names := command.spec_changes.get("partitions")) or is_operator(cluster, command.user_id):
        return None
    specs = (spec for was, spec in _outcomes(cluster, command) if was.partitions != names)
    return next(filter(None, (check_move(cluster, spec) for spec in specs)), None)


def _check_devices(cluster: Cluster, command: UpdateJob) -> Rejected | None:
    if command.spec_changes.keys().isdisjoint(("tres_per_job", "tres_per_node")):
        return None
    return next(filter(None, (new_values.refusal_of_devices(*each) for each in _outcomes(cluster, command))), None)


def _check_group_label(cluster: Cluster, command: UpdateJob) -> Rejected | None:
    """Check a new label against the groups of the job's user. A running job may be pending when the update applies."""
    if not (label := command.spec_changes.get("mcs_label")):
        return None
    specs = {job.spec for job in records_named(cluster, command.target) if may_touch(cluster, job, command.user_id)}
    results = (with_group_label(cluster.settings.mcs, spec.with_(mcs_label=label)) for spec in specs)
    return next((each for each in results if isinstance(each, Rejected)), None)


def _outcomes(cluster: Cluster, command: UpdateJob) -> Iterator[tuple[JobSpec, JobSpec]]:
    """What the waiting jobs that he may change ask for, and what they would; once for those that are alike."""
    his = (job for job in records_named(cluster, command.target) if may_touch(cluster, job, command.user_id))
    alike = {job.spec: job for job in his if job.is_pending}
    return ((was, with_changes(cluster, job, command).spec) for was, job in alike.items())


def _to_change(record: wire.JobDescription, context: Context) -> Target | None:
    """From 25.11 on a job's number stands in `step_id`."""
    return _named(record.job_id_str, record.step_id.job_id or record.job_id, context)


def _changes(record: wire.JobDescription, target: Target, context: Context) -> dict[str, object] | Rejected:
    """What becomes another in the specs of the jobs that are meant."""
    changes = privileges.of_change(record, context) or asked(record, context)
    if isinstance(changes, Rejected):
        return changes
    changes.pop("oom_kill_step", None)  # scontrol has no key for it, and sends 0
    if changes.get("mail_user"):
        changes["mail_user"] = mail_address(changes["mail_user"], context.uid, context)
    jobs = records_named(context.cluster, target)
    if jobs and (slip := new_values.refusal(record, target, jobs, context)):
        return slip
    if record.end_time and jobs:
        running = next((job for job in jobs if job.state is JobState.RUNNING), None)
        if running is None:
            return Rejected(Refusal.JOB_NOT_RUNNING)
        changes["time_limit_min"] = limit_until(running, record.end_time)
    operator = is_operator(context.cluster, context.uid)
    if not operator and _is_for_operators(changes, jobs):
        return Rejected(Refusal.ACCESS_DENIED)
    if changes.get("clusters") and not all(job.tie and not job.array for job in jobs):
        return Rejected(Refusal.JOB_NOT_FEDERATED)
    if changes.get("burst_buffer") or ("burst_buffer" in changes and any(job.buffer_stage for job in jobs)):
        return Rejected(Refusal.NOT_SUPPORTED)
    if changes.get("prefer") and not may_prefer(context.cluster, str(changes["prefer"])):
        return Rejected(Refusal.INVALID_PREFER)
    if "cluster_features" in changes and not all(job.tie for job in jobs):
        return Rejected(Refusal.JOB_NOT_FEDERATED)
    refusal = _check_times(changes, jobs, context, names_an_end=bool(record.end_time))
    for job in jobs[:1]:
        refusal = refusal or refusal_by_groups(changes.get("reservation"), job.spec.user_id, context.cluster)
    if refusal is not None:
        return refusal
    if "partitions" in changes and jobs:
        refusal = _settle_partitions(changes, context, jobs[0].spec.user_id)
        if refusal is not None:
            return refusal
    if record.priority == UNLIMITED and operator:
        changes |= vouched_for(jobs)
    return changes


def _settle_partitions(changes: dict[str, object], context: Context, user_id: int) -> Rejected | None:
    """Leave those that are open to the user. `Partition=` names the default one, as in Slurm 26.05."""
    if not changes["partitions"]:
        if (default := default_partition(context.cluster)) is None:
            return Rejected(Refusal.DEFAULT_PARTITION_NOT_SET)
        changes["partitions"] = (default.name,)
    return keep_open_partitions(changes, context, user_id)


_OPERATORS_ONLY = frozenset({"admin_comment", "contiguous", "core_spec", "deadline_s", "exclusive"})
"""What a user may ask for when he submits a job, or not at all, but not change later."""


def _is_for_operators(changes: dict[str, object], jobs: list[Job]) -> bool:
    """Of all that, a user may give up contiguous nodes."""
    gives_up = not changes.get("contiguous") and any(job.spec.contiguous for job in jobs)
    return any(name in _OPERATORS_ONLY and not (name == "contiguous" and gives_up) for name in changes)


def _check_times(changes: dict[str, object], jobs: list[Job], context: Context, names_an_end: bool) -> Rejected | None:
    deadline_s = changes.get("deadline_s")
    if isinstance(deadline_s, int) and deadline_s < context.now_s:
        return Rejected(Refusal.INVALID_TIME_VALUE)
    if "time_min_min" not in changes and ("time_limit_min" not in changes or names_an_end):
        return None
    for job in jobs:
        if not job.state.is_finished and _lacks_its_least_time(job, changes, context.cluster):
            text = f"the time limit of {label(job)} would be less than its TimeMin" if len(jobs) > 1 else None
            return Rejected(Refusal.INVALID_TIME_MIN_LIMIT, text)
    return None


def _lacks_its_least_time(job: Job, changes: dict[str, object], cluster: Cluster) -> bool:
    least, most = (changes.get(name, getattr(job.spec, name)) for name in ("time_min_min", "time_limit_min"))
    if most is None and (partition := cluster.partitions.get(job.partition)):
        most = time_limit_of(job, partition)
    return isinstance(least, int) and isinstance(most, int) and least > most


def jobs_to_change(record: wire.JobDescription, context: Context) -> list[Job]:
    """The records that an update is for and that whoever asks may change; one that is over only where all are."""
    target, cluster = _to_change(record, context), context.cluster
    jobs = [job for job in records_named(cluster, target) if may_touch(cluster, job, context.uid)] if target else []
    return [job for job in jobs if not job.state.is_finished] or jobs[:1]


def kill(record: wire.KillStep, context: Context) -> Mapped:
    """REQUEST_KILL_JOB: scancel of a job, of array tasks, or a signal to them; a daemon whose launch failed says
    KILL_ARRAY_TASK, of any job. In older releases that flag meant all tasks."""
    target = _target(record.sjob_id, record.step_id.job_id, context)
    if record.flags & KillFlag.ARRAY_TASK and context.version >= Version.V24_11:
        target = _alone(target, context)
    return _kill(target, record, context)


def cancel_step(record: wire.KillStep, context: Context) -> Mapped:
    """REQUEST_CANCEL_JOB_STEP: scancel of a step, or a signal to it."""
    target = _named(record.sjob_id, record.step_id.job_id, context)
    step = record.step_id.step_id
    if step == NO_VAL:
        return _kill(target, record, context)
    job = _first(target, context)
    if job is None:
        return Rejected(Refusal.INVALID_JOB_ID)
    if job.spec.user_id != context.uid and not is_operator(context.cluster, context.uid):
        return Rejected(Refusal.ACCESS_DENIED)
    if job.state is JobState.PENDING:
        return Rejected(Refusal.TRANSITION_STATE_NO_UPDATE)
    if job.state.is_finished:
        return Rejected(Refusal.ALREADY_DONE)
    if step != BATCH_STEP:
        step = step_ids.from_wire(record.step_id)
        if not jobs_reached(context.cluster, job, step, record.signal):
            return Rejected(Refusal.INVALID_JOB_ID)
        command = KillStep(
            now_s=context.now_s, user_id=context.uid, job_id=job.id, step_id=step, signal=record.signal
        )  # fmt: skip
        return for_jobs(command)
    return _kill(target, record, context, batch_only=True)


def _kill(target: Target | None, record: wire.KillStep, context: Context, *, batch_only: bool = False) -> Mapped:
    if target is None:
        return Rejected(Refusal.INVALID_JOB_ID)
    if record.sibling == "" or (record.sibling and context.cluster.federation is None):
        return Rejected(Refusal.JOB_NOT_FEDERATED)
    return for_jobs(
        KillJob(
            now_s=context.now_s,
            user_id=context.uid,
            target=target,
            signal=record.signal,
            batch_only=batch_only or bool(record.flags & KillFlag.JOB_BATCH),
            whole_job=bool(record.flags & KillFlag.FULL_JOB),
            steps_only=bool(record.flags & KillFlag.STEPS_ONLY),
            spares_crontabs=_spares_crontabs(record.flags, context),
            hurry=bool(record.flags & KillFlag.HURRY),
            sibling=(record.sibling or "")[:NAME],
        )
    )


def _spares_crontabs(flags: int, context: Context) -> bool:
    return context.config.scron_explicit_scancel and not flags & KillFlag.CRON


def kill_many(record: wire.KillJobs, context: Context) -> Mapped:
    """REQUEST_KILL_JOBS: scancel --ctld; the controller picks the jobs, by name, user, state and so on.

    As for slurmctld, `user_id` is no condition without `user_name`, and a request without any condition is refused.
    """
    try:
        matching = _Filter(record)
    except HostlistError:
        return Rejected(Refusal.INVALID_NODE_NAME)
    if matching.user_id is None and record.user_name is not None:
        return Rejected(Refusal.USER_ID_MISSING)
    texts = list(dict.fromkeys(text for text in record.jobs_array if text))
    if not texts and record.state == JOB_STATE_END and not matching.is_narrow:
        return Rejected(Refusal.NOTHING_TO_SIGNAL)
    found = _targets(texts, context) if len(texts) <= _MOST_NAMED else []
    if len(found) < len(texts):
        return Rejected(Refusal.INVALID_JOB_ID)
    targets = together(found)
    if record.state != JOB_STATE_END or matching.is_narrow:
        targets = list(_among(targets, matching, context.cluster) if targets else _picked(matching, context))
    elif record.flags & KillFlag.JOBS_VERBOSE:  # each target gets a line
        targets = [each for target in targets for each in _records_left(target, context.cluster) or [target]]
    return for_jobs(
        KillJobs(
            now_s=context.now_s,
            user_id=context.uid,
            targets=tuple(targets),
            signal=record.signal,
            batch_only=bool(record.flags & KillFlag.JOB_BATCH),
            whole_job=bool(record.flags & KillFlag.FULL_JOB),
            steps_only=bool(record.flags & KillFlag.STEPS_ONLY),
            spares_crontabs=_spares_crontabs(record.flags, context),
            hurry=bool(record.flags & KillFlag.HURRY),
            admin_comment=record.admin_comment and record.admin_comment[:NAME],
        )
    )


_MOST_NAMED = 200_000
"""A command line has room for no more jobs."""
_MAX_TARGET_CHARACTERS, _MAX_TARGET_BITS = 4 << 20, 1 << 30
"""The limits on the job ids in one request, as text and as bitmaps of array tasks."""


class _Filter:
    """What jobs must be like to be meant. An empty text, as of an unset variable, is a condition too."""

    def __init__(self, record: wire.KillJobs) -> None:
        self._spec = {
            name: value
            for name, value in (
                ("account", record.account),
                ("qos", record.qos),
                ("reservation", record.reservation),
                ("wckey", record.wckey),
            )
            if value is not None
        }
        self._name = record.job_name
        self._partition = record.partition
        self._state = None if record.state == JOB_STATE_END else record.state
        self._nodes = None if record.nodelist is None else set(expand_untrusted(record.nodelist))
        self.user_id = users.uid_of(record.user_name) if record.user_name else None

    @property
    def is_narrow(self) -> bool:
        """Whether there is any condition but the state."""
        others = self._name, self._partition, self._nodes, self.user_id
        return bool(self._spec) or any(each is not None for each in others)

    def accepts(self, job: Job) -> bool:
        """Whether the job is meant."""
        if any(getattr(job.spec, name) != value for name, value in self._spec.items()):
            return False
        if self._name is not None and job.script.name != self._name:
            return False
        if self._partition is not None and self._partition not in (job.partition, *job.spec.partitions):
            return False
        if self.user_id is not None and job.spec.user_id != self.user_id:
            return False
        if self._state is not None and int(job.state) != self._state:
            return False
        return self._nodes is None or bool(self._nodes & set(job.node_names))


def _picked(matching: _Filter, context: Context) -> Iterator[Target]:
    """All that fit, of the jobs that whoever asks may touch."""
    cluster = context.cluster
    for job in map(cluster.jobs.__getitem__, sorted({*cluster.pending, *cluster.active})):
        if may_touch(cluster, job, context.uid) and matching.accepts(job):
            yield _no_more_than(job)


def _among(targets: list[Target], matching: _Filter, cluster: Cluster) -> Iterator[Target]:
    """What fits of these jobs; the records of an array each by itself."""
    for target in targets:
        jobs = records_named(cluster, target)
        if jobs and jobs[0].array is not None:
            yield from (_no_more_than(job, target.tasks) for job in jobs if matching.accepts(job))
        elif jobs and matching.accepts(jobs[0]):
            yield target


def _records_left(target: Target, cluster: Cluster) -> list[Target]:
    """Those of an array that is named as a whole, as far as they have not ended."""
    jobs = records_named(cluster, target) if target.tasks is None else []
    return [Target(job.array.job_id, tasks_of(job)) for job in jobs if job.array and not job.state.is_finished]


def _no_more_than(job: Job, tasks: int | None = None) -> Target:
    """Just this record, or these of its tasks: the id of an array alone would mean its other records as well."""
    if job.array is None or job.array.job_id != job.id:
        return Target(job.id)
    return Target(job.id, tasks_of(job) & (tasks or -1))


def _first(target: Target | None, context: Context) -> Job | None:
    """The record that is meant; of several, which are of one array, the first."""
    return next(iter(records_named(context.cluster, target)), None) if target is not None else None


INCOMPLETE = 1
"""Of a requeue's flags: only those jobs that have not ended."""


_NO_LOGIN_ENVIRONMENT = 0x200
"""With LAUNCH_FAILED, from a newer slurmd: it could not get the environment of the user's login."""


def requeue(record: wire.RequeueJob, context: Context) -> Mapped:
    """REQUEST_JOB_REQUEUE: scontrol requeue and requeuehold, and node daemons that could not start a job."""
    target = _named(record.job_id_str, record.job_id or record.step_id.job_id, context)
    if target is None:
        return Rejected(Refusal.INVALID_JOB_ID)
    special = bool(record.flags & JobStateFlag.SPECIAL_EXIT)
    hold = special or bool(record.flags & JobStateFlag.REQUEUE_HOLD)
    failed = bool(record.flags & JobStateFlag.LAUNCH_FAILED) and is_operator(context.cluster, context.uid)
    job = _first(target, context) if context.version < Version.V24_11 else None
    if job and job.array and not job.may_begin_anew and (failed or _fails_unsaid(record, job, context)):
        # Refused, an older slurmd would cancel the job by its number, which for the last task is the whole array's.
        return for_jobs(KillJob(now_s=context.now_s, user_id=context.uid, target=target))
    # A slurmd of 22.05 says so itself, a newer one leaves it to us.
    hold |= failed and (bool(record.flags & _NO_LOGIN_ENVIRONMENT) or not context.config.nohold_on_prolog_fail)
    return for_jobs(
        RequeueJob(
            now_s=context.now_s, user_id=context.uid, target=target, hold=hold, special_exit=special,
            launch_failed=failed, incomplete=bool(record.flags & INCOMPLETE),
        )
    )  # fmt: skip


def _fails_unsaid(record: wire.RequeueJob, job: Job, context: Context) -> bool:
    """Whether an older slurmd says that it could not start an array's last task. Where the site holds no such job it
    sets no flag, and differs from scontrol only in giving a number for a text."""
    if record.job_id_str or record.flags or not context.config.nohold_on_prolog_fail:
        return False
    nodes = (context.cluster.nodes[name].facts for name in job.node_names if name in context.cluster.nodes)
    has_such_node = any(each and not each.is_flurm and each.protocol_version == context.version for each in nodes)
    is_last = job.array is not None and job.array.job_id == job.id
    return is_last and has_such_node and job.state is JobState.RUNNING and is_super_user(context.cluster, context.uid)


def suspend(record: wire.SuspendJob, context: Context) -> Mapped:
    """REQUEST_SUSPEND: scontrol suspend and resume."""
    target = _named(record.job_id_str, record.job_id or record.step_id.job_id, context)
    if target is None or context.cluster.machine_version < 2:
        return Rejected(Refusal.INVALID_JOB_ID if target is None else Refusal.NOT_SUPPORTED)
    return for_jobs(SuspendJob(context.uid, target, record.op == SuspendOp.RESUME, now_s=context.now_s))


def top(record: wire.TopJob, context: Context) -> Mapped:
    """REQUEST_TOP_JOB: scontrol top."""
    number = str(record.job_id) if record.job_id not in (0, NO_VAL) else ""
    text = record.job_id_str or number
    texts = [part for part in text.split(",") if part] if len(text) <= LINE else []
    targets = _targets(texts, context)
    if not targets or len(targets) < len(texts):
        return Rejected(Refusal.INVALID_JOB_ID)
    return for_jobs(TopJobs(now_s=context.now_s, user_id=context.uid, targets=tuple(together(targets))))


def notify(record: wire.JobNotify, context: Context) -> Mapped:
    """REQUEST_JOB_NOTIFY: scontrol notify. Owner and operators may."""
    job = context.cluster.jobs.get(record.step_id.job_id)
    if job is None:
        return Rejected(Refusal.INVALID_JOB_ID)
    if not may_touch(context.cluster, job, context.uid):
        return Rejected(Refusal.USER_ID_MISSING)
    if job.state not in (JobState.PENDING, JobState.RUNNING):
        return Rejected(Refusal.ALREADY_DONE)
    is_heard = job.spec.notice_port > 0 if job.is_awaited else job.state is JobState.RUNNING
    return Notify(job.id, record.message or "") if is_heard else Rejected(Refusal.DISABLED)


def _target(text: str | None, job_id: int, context: Context) -> Target | None:
    """The job that is meant; the text, where there is one, counts before the number."""
    if text:
        whole = parse_target(text.partition("_")[0]) if len(text) <= LINE else None
        return parse_target(text, task_bound(context.cluster, whole.job_id)) if whole else None
    return None if job_id in (0, NO_VAL) else Target(job_id)


def _named(text: str | None, job_id: int, context: Context) -> Target | None:
    """The same where a number is one record's, as srun and node daemons mean it: an array's last task has its id."""
    target = _target(text, job_id, context)
    return target if text else _alone(target, context)


def _alone(target: Target | None, context: Context) -> Target | None:
    job = context.cluster.jobs.get(target.job_id) if target else None
    return _no_more_than(job) if job and target == Target(job.id) else target


def _targets(texts: list[str], context: Context) -> list[Target]:
    """Parse job ids, stopping at the first one that is invalid or exceeds the limits of a request."""
    targets, bits = [], 0
    for text in texts if sum(map(len, texts)) <= _MAX_TARGET_CHARACTERS else ():
        target = _target(text, 0, context)
        if target is None or (bits := bits + (target.tasks or 0).bit_length()) > _MAX_TARGET_BITS:
            break
        targets.append(target)
    return targets
