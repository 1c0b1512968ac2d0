"""Carrying out what a scheduling pass has decided, as far as it still holds: who gives way, who starts, who waits."""

from signal import SIGCONT, SIGTERM

from flurm.core.around import mail, programs
from flurm.core.buffers import stages
from flurm.core.commands import ApplyPlan, Outlook, Preemption, Start
from flurm.core.effects import Done, Effect, LaunchBatch, Planned, ScheduleSoon, SignalJob
from flurm.core.jobs import arrays, batch_host, suspension, warning
from flurm.core.jobs.defaults import as_it_runs, misses_its_deadline, time_limit_at, time_limit_of
from flurm.core.jobs.lifecycle import evict, next_state
from flurm.core.nodes.power.jobs import await_nodes
from flurm.core.outcome import Outcome
from flurm.core.places import licenses
from flurm.core.places.placement import check_still_free
from flurm.core.policy import mcs, precedence, priority
from flurm.core.records.buffers import Stage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Reason
from flurm.core.records.jobs import NO_PAUSE, Job
from flurm.core.records.occupancy import occupy
from flurm.core.records.record import UNLIMITED
from flurm.core.records.sharing import keep_once
from flurm.core.records.tables import put, put_changed

_WAKE_AND_END = (SIGCONT.value, SIGTERM.value)


def carry_out(cluster: Cluster, command: ApplyPlan) -> Outcome:
    """A plan for other nodes or other terms is dropped whole."""
    versions = (command.shape_version, cluster.shape_version), (command.terms_version, cluster.terms_version)
    if any(then not in (None, now) for then, now in versions):
        return Outcome(cluster, effects=(ScheduleSoon(),))
    effects: list[Effect] = []
    for preemption in command.preemptions:
        cluster, _, more = _preempt(cluster, preemption, command.now_s)
        effects += more
    cluster, _, more = _start_and_tell(cluster, command)
    for job in filter(None, map(cluster.jobs.get, command.site_factors)):
        changed = keep_once(job.with_(spec=job.spec.with_(site_factor=command.site_factors[job.id])))
        cluster = put(cluster, priority.weighed(cluster, changed)).with_(jobs_changed_s=command.now_s)
    if command.preemptions or (command.starts and cluster.accounting.has_limits):
        cluster = cluster.with_(terms_version=cluster.terms_version + 1)
    reply = Planned(cluster.terms_version) if command.goes_on else Done()
    return Outcome(cluster, reply, (*effects, *more, *([ScheduleSoon()] if command.site_factors else [])))


def _preempt(cluster: Cluster, order: Preemption, now_s: int) -> Outcome:
    job, heir = cluster.jobs.get(order.job_id), cluster.jobs.get(order.to)
    if job is None or job.state not in (JobState.RUNNING, JobState.SUSPENDED) or job.restarts != order.restarts:
        return Outcome(cluster)
    if job.preempted_s or heir is None or not _is_still_waiting(cluster, heir, now_s):
        return Outcome(cluster)
    if order.mode == precedence.SUSPEND:
        return suspension.suspend(cluster, job, now_s)
    if not order.grace_s or job.state is JobState.SUSPENDED or not job.is_launched:
        return evict(cluster, job.with_(preempted_s=now_s), now_s)
    effects: list[Effect] = []
    for part in (each for each in cluster.parts_of(job) if each.state is JobState.RUNNING):
        cluster, _, signals = _give_notice(cluster, part, order, now_s)
        effects += signals
    return Outcome(cluster, effects=tuple(effects))


def _give_notice(cluster: Cluster, job: Job, order: Preemption, now_s: int) -> Outcome:
    job = job.with_(preempted_s=now_s, end_s=min(job.end_s, now_s + order.grace_s))
    signals: list[Effect] = [SignalJob(job.id, job.node_names, each, steps_only=True) for each in _WAKE_AND_END]
    if job.spec.warn_signal and (cluster.scheduling.preempting.sends_user_signal or order.has_borrowed):
        job, signals[1] = warning.warn(job)
    cluster = put(cluster, job.with_(warned_s=job.end_s)).with_(jobs_changed_s=now_s)
    return Outcome(cluster, effects=tuple(signals))


def _start_and_tell(cluster: Cluster, command: ApplyPlan) -> Outcome:
    """Start what the scheduler decided, as far as it still fits, and note why the others wait."""
    effects: list[Effect] = []
    changed = False
    for start in command.starts:
        job = _startable(cluster, start, command.now_s)
        if job is None or (job.parts and not _is_with_the_others(cluster, job, command)):
            continue
        job = _in_its_turn(cluster, job, Reason.NONE, command.now_s)
        if job.array is not None and job.array.task_id is None:
            assert start.task_id is not None
            cluster, job = arrays.split(cluster, job, start.task_id)
        cluster, job = _start(cluster, job, start, command)
        if job.launch == "wanted":
            effects.append(LaunchBatch(job.id))
        changed = True
    waiting = [
        told(_in_its_turn(cluster, job, outlook.reason, command.now_s), outlook, command.now_s)
        for outlook in command.outlooks
        if (job := cluster.jobs.get(outlook.job_id)) is not None and _is_still_waiting(cluster, job, command.now_s)
    ]
    cluster = put_changed(cluster, waiting)
    if cluster.settings.buffers is not None:
        cluster = stages.begin(cluster, command.outlooks, command.now_s)
    if changed or waiting:
        cluster = cluster.with_(jobs_changed_s=command.now_s, nodes_changed_s=command.now_s)
    return Outcome(cluster, effects=tuple(effects))


def _in_its_turn(cluster: Cluster, job: Job, reason: Reason, now_s: int) -> Job:
    """With the time noted, where its array's limit has held it back until it is given this reason."""
    was_held_back = job.reason is Reason.JOB_ARRAY_TASK_LIMIT and reason is not job.reason
    if not was_held_back or job.array is None or cluster.machine_version < 2:
        return job
    return job.with_(array=job.array.with_(turn_s=now_s))


def _is_still_waiting(cluster: Cluster, job: Job, now_s: int) -> bool:
    """Whether it has been neither held nor put off since the plan was made."""
    is_put_off = (job.dependencies or job.spec.begin_s > now_s) and cluster.machine_version >= 2
    return job.is_pending and job.priority != 0 and not is_put_off


def told(job: Job, outlook: Outlook, now_s: int) -> Job:
    """The job with the outlook in its record."""
    if outlook.hold_revision is not None:
        if outlook.hold_revision != job.revision:
            return job
        job = job.with_(priority=0, hold="user", eligible_s=job.spec.begin_s)
    return job.with_(
        reason=outlook.reason,
        reason_text=outlook.text,
        start_s=outlook.start_s,
        planned_nodes=outlook.nodes,
        is_heir=outlook.is_heir,
        last_evaluated_s=now_s,
    )


def _is_with_the_others(cluster: Cluster, job: Job, plan: ApplyPlan) -> bool:
    """Whether all parts that still wait start too; a plan has them in a row."""
    starting = {e.job_id for e in plan.starts if e.job_id in job.parts and _startable(cluster, e, plan.now_s)}
    return all(each.id in starting or each.state is JobState.RUNNING for each in cluster.parts_of(job))


def _startable(cluster: Cluster, start: Start, now_s: int) -> Job | None:
    job = cluster.jobs.get(start.job_id)
    if job is None or not job.is_pending or job.priority == 0 or job.dependencies:
        return None
    if job.spec.deadline_s and cluster.machine_version >= 2 and misses_its_deadline(cluster, job.spec, now_s):
        return None  # it ends with the next look at the clock
    if start.revision not in (None, job.revision) or job.buffer_stage not in (None, Stage.STAGED_IN):
        return None
    if job.array is not None and job.array.task_id is None:
        if start.task_id is None or not job.array.waiting >> start.task_id & 1:
            return None
        if job.array.max_running and arrays.running_tasks(cluster, job.array.job_id) >= job.array.max_running:
            return None
    is_free = check_still_free(cluster, start.allocation, job.spec.user_id)
    return job if is_free and mcs.may_share_nodes(cluster, job.spec, start.allocation) else None


def _start(cluster: Cluster, job: Job, start: Start, plan: ApplyPlan) -> tuple[Cluster, Job]:
    partition, now_s = cluster.partitions[start.partition], plan.now_s
    limit = time_limit_at(job, partition, now_s) if cluster.machine_version >= 2 else time_limit_of(job, partition)
    limit = min(limit, start.time_limit_min or UNLIMITED)
    if start.reservation not in (None, job.spec.reservation):
        job = job.with_(spec=job.spec.with_(reservation=start.reservation), is_drawn=not job.spec.reservation)
    if start.licenses:
        job = keep_once(job.with_(spec=licenses.chosen(job.spec, start.licenses)))
    if (spec := as_it_runs(cluster, job.spec, partition)) is not job.spec:
        job = keep_once(job.with_(spec=spec))
    started = job.with_(
        state=next_state(job.state, "start"),
        reason=Reason.NONE,
        reason_text=None,
        partition=partition.name,
        time_limit_min=limit,
        start_s=now_s,
        end_s=now_s + 60 * limit if limit != UNLIMITED else now_s + 365 * 24 * 3600,
        eligible_s=job.eligible_s or now_s,
        last_evaluated_s=now_s,
        scheduled_by=start.by,
        planned_nodes=0,
        allocation=start.allocation,
        got_preferred=start.is_preferred,
        node_names=batch_host.names_of(cluster, job.spec, start.allocation),
        launch="wanted",
        preparing=start.allocation.node_mask if cluster.settings.awaits_prologs and cluster.machine_version >= 2 else 0,
        exit_status=0,
        derived_exit_status=0,
        kill_requested_s=0,
        mails_sent=0,
        warned_s=0,
        pause=NO_PAUSE,
        preempted_s=0,
        run_queued_s=job.queued_s,
    )
    started = started if started.buffer is None else stages.before_start(started)
    of_parts = [each.allocation for each in plan.starts if each.job_id in job.parts] if job.parts else []
    cluster, started = await_nodes(cluster, started, of_parts)
    cluster, started = programs.before_start(cluster, started, now_s)
    cluster = occupy(put(cluster, started), started, now_s)
    return mail.began(cluster, started, now_s), started
