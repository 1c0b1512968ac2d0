"""Apply a scheduling plan: preemptions, job starts and pending reasons, as far as they are still valid."""

from signal import SIGCONT, SIGTERM

from flurm.core.burst_buffer import stages
from flurm.core.commands import ApplyPlan, PendingUpdate, Preemption, StartDecision
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Done, Effect, LaunchBatch, PlanChunkApplied, ScheduleSoon, SignalJob
from flurm.core.fencing.leases import open_lease
from flurm.core.jobs import arrays, batch_host, master_ports, suspend_gang, warning_signal
from flurm.core.jobs.defaults import misses_deadline, spec_at_start, time_limit_at
from flurm.core.jobs.lifecycle import evict, next_state
from flurm.core.nodes import job_boots
from flurm.core.nodes.power.jobs import await_nodes
from flurm.core.outcome import Outcome
from flurm.core.policy import mcs, preempt_rules, priority, quotas
from flurm.core.records.burst_buffer import BufferStage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Reason
from flurm.core.records.interning import intern_job
from flurm.core.records.jobs import NO_PAUSE, Job
from flurm.core.records.nodes import Partition
from flurm.core.records.occupancy import occupy_nodes
from flurm.core.records.record import UNLIMITED
from flurm.core.records.steps import NO_STEPS
from flurm.core.records.tables import put_changed_jobs, put_job
from flurm.core.reservations import maintenance
from flurm.core.scripts import mail, prolog_epilog
from flurm.core.select import licenses
from flurm.core.select.placement import is_still_free

_PREEMPT_SIGNALS = (SIGCONT.value, SIGTERM.value)


def apply_plan(cluster: Cluster, command: ApplyPlan) -> Outcome:
    """Apply a scheduling plan, or discard it entirely if the nodes or limits changed since it was computed."""
    versions = (command.shape_version, cluster.shape_version), (command.terms_version, cluster.limits_version)
    if any(planned not in (None, current) for planned, current in versions):
        return Outcome(cluster, effects=(ScheduleSoon(),))
    effects: list[Effect] = []
    for preemption in command.preemptions:
        cluster, _, new_effects = _preempt(cluster, preemption, command.now_s)
        effects += new_effects
    cluster, _, new_effects = _apply_starts_and_reasons(cluster, command)
    for job in filter(None, map(cluster.jobs.get, command.site_factors)):
        changed = intern_job(job.with_(spec=job.spec.with_(site_factor=command.site_factors[job.id])))
        cluster = put_job(cluster, priority.with_multifactor_priority(cluster, changed)).with_(
            jobs_changed_s=command.now_s
        )
    if command.starts and cluster.reservations and not command.has_more:  # Later chunks assume the old nodes.
        cluster, _, replacements = maintenance.replace_allocated_nodes(cluster, command.now_s)
        new_effects += replacements
    if command.preemptions or (command.starts and cluster.accounting.enforces_limits):
        cluster = cluster.with_(limits_version=cluster.limits_version + 1)
    reply = PlanChunkApplied(cluster.limits_version) if command.has_more else Done()
    return Outcome(cluster, reply, (*effects, *new_effects, *([ScheduleSoon()] if command.site_factors else [])))


def _preempt(cluster: Cluster, preemption: Preemption, now_s: int) -> Outcome:
    """Suspend a job, evict it or start its grace time, if the preemption is still valid."""
    job, preemptor = cluster.jobs.get(preemption.job_id), cluster.jobs.get(preemption.preemptor_id)
    if job is None or job.state not in (JobState.RUNNING, JobState.SUSPENDED) or job.restarts != preemption.restarts:
        return Outcome(cluster)
    if job.preempted_s or preemptor is None or not is_still_eligible(cluster, preemptor, now_s):
        return Outcome(cluster)
    if preemption.mode == preempt_rules.SUSPEND:
        return suspend_gang.suspend(cluster, job, now_s)
    return stop_after_grace_time(cluster, job, preemption.grace_s, now_s, has_borrowed=preemption.has_borrowed)


def stop_after_grace_time(
    cluster: Cluster, job: Job, grace_s: int, now_s: int, *, has_borrowed: bool = False
) -> Outcome:
    """Signal a job that is preempted or paused, or evict it at once if it could not use the time."""
    if not grace_s or job.state is JobState.SUSPENDED or not job.is_launched:
        return evict(cluster, job.with_(preempted_s=now_s), now_s)
    effects: list[Effect] = []
    for component in (other for other in cluster.components_of(job) if other.state is JobState.RUNNING):
        cluster, _, signals = _start_grace_time(cluster, component, grace_s, now_s, has_borrowed=has_borrowed)
        effects += signals
    return Outcome(cluster, effects=tuple(effects))


def _start_grace_time(cluster: Cluster, job: Job, grace_s: int, now_s: int, *, has_borrowed: bool) -> Outcome:
    """Mark a job as preempted, shorten its end time to the grace time and signal it."""
    job = job.with_(preempted_s=now_s, end_s=min(job.end_s, now_s + grace_s))
    signals: list[Effect] = [
        SignalJob(job.id, job.node_names, signal_number, steps_only=True) for signal_number in _PREEMPT_SIGNALS
    ]
    is_preemptible = job.is_paused or quotas.is_preemptible(cluster, job.spec)
    has_steps = not cluster.steps.get(job.id, NO_STEPS).are_drained
    if is_preemptible and not has_steps and not job.spec.warn_flags & warning_signal.TO_BATCH_SHELL:
        # The program runs in the batch step. With steps, this signal would make srun kill them at once.
        signals = [SignalJob(job.id, job.node_names[:1], number, whole_job=True) for number in _PREEMPT_SIGNALS]
    elif job.spec.warn_signal and (cluster.scheduling.preemption.sends_user_signal or has_borrowed or is_preemptible):
        job, signals[1] = warning_signal.warn(job)
    cluster = put_job(cluster, job.with_(warned_s=job.end_s)).with_(jobs_changed_s=now_s)
    return Outcome(cluster, effects=tuple(signals))


def _apply_starts_and_reasons(cluster: Cluster, command: ApplyPlan) -> Outcome:
    """Start the planned jobs that still fit, and update the reasons of the jobs that stay pending."""
    effects: list[Effect] = []
    changed = False
    last_boot: StartDecision | None = None
    for start in command.starts:
        job = _get_startable_job(cluster, start, command.now_s)
        if job is None or (job.het_components and not _can_start_all_components(cluster, job, command)):
            continue
        if start.boots:
            if last_boot is None:
                effects.append(ScheduleSoon())  # The plan held these nodes whole.
            elif not job.het_components and job_boots.may_share_instead(cluster, start, last_boot):
                continue
            last_boot = start
        job = _record_throttle_release(cluster, job, Reason.NONE, command.now_s)
        if job.array is not None and job.array.task_id is None:
            assert start.task_id is not None
            cluster, job = arrays.split_task(cluster, job, start.task_id)
        cluster, job = _start_job(cluster, job, start, command)
        if job.launch == "wanted":
            effects.append(LaunchBatch(job.id))
        changed = True
    waiting = [
        with_pending_update(_record_throttle_release(cluster, job, update.reason, command.now_s), update, command.now_s)
        for update in command.pending_updates
        if (job := cluster.jobs.get(update.job_id)) is not None and is_still_eligible(cluster, job, command.now_s)
    ]
    cluster = put_changed_jobs(cluster, waiting)
    if cluster.settings.buffers is not None:
        cluster = stages.start_stage_ins(cluster, command.pending_updates, command.now_s)
    if changed or waiting:
        cluster = cluster.with_(jobs_changed_s=command.now_s, nodes_changed_s=command.now_s)
    return Outcome(cluster, effects=tuple(effects))


def _record_throttle_release(cluster: Cluster, job: Job, reason: Reason, now_s: int) -> Job:
    """Record when an array's throttle released it, if the new `reason` replaces JobArrayTaskLimit."""
    was_throttled = job.reason is Reason.JOB_ARRAY_TASK_LIMIT and reason is not job.reason
    return mark_unthrottled(cluster, job, now_s) if was_throttled else job


@versioned
def mark_unthrottled(cluster: Cluster, job: Job, now_s: int) -> Job:
    """Record when an array's throttle released its next task."""
    return job if job.array is None else job.with_(array=job.array.with_(unthrottled_s=now_s))


@versioned
def is_still_eligible(cluster: Cluster, job: Job, now_s: int) -> bool:
    """Return whether a job that the scheduler considered is still pending, not held and not deferred."""
    is_deferred = job.dependencies or job.spec.begin_s > now_s
    return job.is_pending and job.priority != 0 and not is_deferred


def with_pending_update(job: Job, update: PendingUpdate, now_s: int) -> Job:
    """Return the job with the scheduler's reason, expected start and any hold applied."""
    if update.hold_revision is not None:
        if update.hold_revision != job.revision:
            return job
        job = job.with_(priority=0, hold="user", eligible_s=job.spec.begin_s)
    return job.with_(
        reason=update.reason,
        reason_text=update.text,
        start_s=update.start_s,
        planned_nodes=update.nodes,
        awaits_preemption=update.awaits_preemption,
        last_evaluated_s=now_s,
    )


def _can_start_all_components(cluster: Cluster, job: Job, plan: ApplyPlan) -> bool:
    """Return whether every hetjob component is running or can start in this plan."""
    starting = {
        e.job_id for e in plan.starts if e.job_id in job.het_components and _get_startable_job(cluster, e, plan.now_s)
    }
    return all(
        component.id in starting or component.state is JobState.RUNNING for component in cluster.components_of(job)
    )


def _get_startable_job(cluster: Cluster, start: StartDecision, now_s: int) -> Job | None:
    """Return the job if the start decision is still valid and its resources are free, otherwise None."""
    job = cluster.jobs.get(start.job_id)
    if job is None or not job.is_pending or job.priority == 0 or job.dependencies:
        return None
    if start.qos is not None and start.qos not in job.possible_qos:
        return None
    if job.spec.deadline_s and is_too_late_to_start(cluster, job, now_s):
        return None  # the next timer tick ends it
    if start.revision not in (None, job.revision) or job.buffer_stage not in (None, BufferStage.STAGED_IN):
        return None
    if job.array is not None and job.array.task_id is None:
        if start.task_id is None or not job.array.waiting >> start.task_id & 1:
            return None
        if job.array.max_running and arrays.count_running_tasks(cluster, job.array.job_id) >= job.array.max_running:
            return None
    if start.boots and not job_boots.can_request(cluster, start):
        return None
    is_free = is_still_free(cluster, start.allocation, job.spec.user_id)
    if is_free and job.spec.needs_supervision:
        is_free = not any(cluster.node_at(share.node).lacks_supervision for share in start.allocation.shares)
    return job if is_free and mcs.may_share_nodes(cluster, job.spec, start.allocation) else None


@versioned
def is_too_late_to_start(cluster: Cluster, job: Job, now_s: int) -> bool:
    """Return whether a planned job can no longer finish by its deadline."""
    return misses_deadline(cluster, job.spec, now_s)


def _start_job(cluster: Cluster, job: Job, start: StartDecision, plan: ApplyPlan) -> tuple[Cluster, Job]:
    """Move a job to RUNNING, allocate its nodes and queue its prolog and mail. Return the cluster and the job."""
    partition, now_s = cluster.partitions[start.partition], plan.now_s
    limit = start_time_limit_min(cluster, job, partition, now_s)
    limit = min(limit, start.time_limit_min or UNLIMITED)
    if start.reservation not in (None, job.spec.reservation):
        job = job.with_(spec=job.spec.with_(reservation=start.reservation), is_magnetic=not job.spec.reservation)
    if start.qos not in (None, job.spec.qos):
        job = intern_job(job.with_(spec=job.spec.with_(qos=start.qos)))
    if start.licenses:
        job = intern_job(job.with_(spec=licenses.with_choice(job.spec, start.licenses)))
    if (spec := spec_at_start(cluster, job.spec, partition)) is not job.spec:
        job = intern_job(job.with_(spec=spec))
    if job.script.job_dir is not None:
        job = job.with_(script=job.script.for_job(arrays.format_job_id(job)))
    node_names = batch_host.ordered_node_names(cluster, job.spec, start.allocation)
    started = job.with_(
        state=next_state(job.state, "start"),
        reason=Reason.NONE,
        reason_text=None,
        partition=partition.name,
        priority=priority.priority_in(job, partition.name, job.spec.qos),
        priorities=(),
        time_limit_min=limit,
        start_s=now_s,
        end_s=now_s + 60 * limit if limit != UNLIMITED else now_s + 365 * 24 * 3600,
        eligible_s=job.eligible_s or now_s,
        last_evaluated_s=now_s,
        scheduled_by=start.by,
        planned_nodes=0,
        allocation=start.allocation,
        got_preferred=start.is_preferred,
        node_names=node_names,
        port_offset=master_ports.choose_offset(cluster, job.id, node_names),
        launch="wanted",
        prolog_nodes=awaited_prolog_nodes(cluster, start) if cluster.settings.awaits_prologs else 0,
        exit_status=0,
        derived_exit_status=0,
        kill_requested_s=0,
        mails_sent=0,
        warned_s=0,
        suspension=NO_PAUSE,
        preempted_s=0,
        is_paused=False,
        run_queued_s=job.queued_s,
    )
    started = started if started.buffer is None else stages.enter_pre_run(started)
    components = [other for other in plan.starts if other.job_id in job.het_components] if job.het_components else []
    cluster = job_boots.request(cluster, start) if start.boots else cluster
    will_boot = any(other.boots for other in components)
    cluster, started = await_nodes(cluster, started, [other.allocation for other in components], will_boot=will_boot)
    cluster, started = prolog_epilog.start_prolog(cluster, started, now_s)
    cluster = occupy_nodes(put_job(cluster, started), started, now_s)
    cluster = open_lease(cluster, started) if started.spec.fault_tolerance.fence else cluster
    return mail.notify_begin(cluster, started, now_s), started


@versioned
def start_time_limit_min(cluster: Cluster, job: Job, partition: Partition, now_s: int) -> int:
    """Return the time limit of a starting job, which its deadline may shorten."""
    return time_limit_at(job, partition, now_s)


@versioned
def awaited_prolog_nodes(cluster: Cluster, start: StartDecision) -> int:
    """Return the mask of the nodes whose Prolog a starting job waits for."""
    return start.allocation.node_mask
