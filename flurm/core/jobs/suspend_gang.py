"""Job suspension by an operator, by preemption or by gang scheduling.

A suspended job keeps its memory, devices and licenses, and its time limit is paused. It releases its cores and resumes
only when the same cores are free. Gang-scheduled jobs already share their cores and keep them.
"""

from flurm.core.commands import GangTick, SuspendAcked, SuspendJob
from flurm.core.effects import Effect, ScheduleSoon, SyncSuspendState
from flurm.core.jobs.lifecycle import next_state
from flurm.core.jobs.target_actions import apply_to_target
from flurm.core.jobs.targets import Target
from flurm.core.outcome import Outcome, is_coordinator, is_operator, rejected
from flurm.core.policy import usage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Job, SuspendState
from flurm.core.records.occupancy import occupy_nodes, vacate_node
from flurm.core.records.tables import put_job
from flurm.core.select.placement import are_cores_available
from flurm.core.steps import lifecycle


def handle_suspend_request(cluster: Cluster, command: SuspendJob) -> Outcome:
    """Suspend or resume the target jobs (`scontrol suspend`, `scontrol resume`)."""
    return apply_to_target(cluster, command.target, lambda c, job: _suspend_or_resume_one(c, job, command))


def _suspend_or_resume_one(cluster: Cluster, job: Job, command: SuspendJob) -> Outcome:
    """Check permission and job state, then suspend or resume one job record."""
    if not (is_operator(cluster, command.user_id) or is_coordinator(cluster, command.user_id, job)):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if job.het_components and command.target != Target(job.het_components[0]):
        return rejected(cluster, Refusal.NOT_WHOLE_HET_JOB)
    if job.state is JobState.PENDING or job.state.is_finished:
        return rejected(cluster, Refusal.ALREADY_DONE if job.state.is_finished else Refusal.JOB_PENDING)
    if command.resumes and job.state is not JobState.SUSPENDED:
        return rejected(cluster, Refusal.JOB_NOT_SUSPENDED)
    if not job.is_launched:
        return rejected(cluster, Refusal.TRANSITION_STATE_NO_UPDATE)
    job = job.with_(suspension=job.suspension.with_(is_manual=not command.resumes))
    cluster = put_job(cluster, job).with_(jobs_changed_s=command.now_s, limits_version=cluster.limits_version + 1)
    if not command.resumes:
        return suspend(cluster, job, command.now_s)
    return _resume(cluster, job, command.now_s) if _can_resume(cluster, job) else Outcome(cluster)


def suspend(cluster: Cluster, job: Job, now_s: int, *, keeps_cores: bool = False) -> Outcome:
    """Suspend a job if it is running, and release its cores unless `keeps_cores` is set."""
    if job.state is JobState.RUNNING:
        cluster = usage.charge_job(cluster, job, now_s)
        job = _with_transition(
            job, "suspend", now_s, job.suspension.ran_s + max(0, now_s - (job.suspension.since_s or job.start_s))
        )
    return _store_suspend_state(cluster, job, now_s, is_idle=not keeps_cores)


def _resume(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    """Resume a job, extending its and its steps' end times by the time spent suspended."""
    cluster, extended = extend_limits(cluster, job, max(0, now_s - job.suspension.since_s))
    cluster, _, effects = _store_suspend_state(
        cluster, _with_transition(extended, "resume", now_s, job.suspension.ran_s), now_s, is_idle=False
    )
    outcome = lifecycle.on_job_resumed(cluster, job.id, now_s)
    return outcome._replace(effects=(*effects, *outcome.effects))


def extend_limits(cluster: Cluster, job: Job, suspended_s: int) -> tuple[Cluster, Job]:
    """Postpone the end times of a job and its steps. The caller stores the job."""
    if (job_steps := cluster.steps.get(job.id)) is not None:
        running = tuple(step.with_(suspended_s=step.suspended_s + suspended_s) for step in job_steps.running)
        cluster = cluster.with_(steps=cluster.steps.set(job.id, job_steps.with_(running=running)))
    return cluster, job.with_(end_s=job.end_s + suspended_s, warned_s=job.warned_s and job.warned_s + suspended_s)


def _with_transition(job: Job, event: str, now_s: int, ran_s: int) -> Job:
    """Apply a "suspend" or "resume" event to a job, and mark all its nodes as needing the new state.

    `ran_s` is the job's total run time so far.
    """
    pause = SuspendState(now_s, ran_s, job.suspension.is_manual, job.suspension.sequence + 1, job.node_names)
    return job.with_(state=next_state(job.state, event), suspension=pause)


def _store_suspend_state(cluster: Cluster, job: Job, now_s: int, *, is_idle: bool) -> Outcome:
    """Store a suspended or resumed job and notify its nodes. It holds its cores unless `is_idle`."""
    assert job.allocation is not None
    after = job.with_(allocation=job.allocation.with_(is_idle=is_idle))
    if is_idle != job.allocation.is_idle:
        for name in job.node_names:
            cluster = vacate_node(cluster, job, cluster.nodes[name], now_s)
        cluster = occupy_nodes(cluster, after, now_s)
    cluster = put_job(cluster, after).with_(jobs_changed_s=now_s, nodes_changed_s=now_s)
    return Outcome(cluster, effects=(SyncSuspendState(job.id, job.suspension.unacked_nodes), ScheduleSoon()))


def handle_ack(cluster: Cluster, command: SuspendAcked) -> Outcome:
    """Record a node's acknowledgement of a suspend or resume, or resend the state if it has changed since."""
    job = cluster.jobs.get(command.job_id)
    if job is None or command.node not in job.suspension.unacked_nodes:
        return Outcome(cluster)
    if command.turn != job.suspension.sequence:
        return Outcome(cluster, effects=(SyncSuspendState(job.id, (command.node,)),))
    unacked = tuple(name for name in job.suspension.unacked_nodes if name != command.node)
    return Outcome(put_job(cluster, job.with_(suspension=job.suspension.with_(unacked_nodes=unacked))))


def _can_resume(cluster: Cluster, job: Job) -> bool:
    """Return whether the cores of the job, and of all its suspended hetjob components, are available."""
    return all(
        _are_cores_available(cluster, component)
        for component in cluster.components_of(job)
        if component.state is JobState.SUSPENDED
    )


def _are_cores_available(cluster: Cluster, job: Job) -> bool:
    """Return whether a suspended job still holds its cores or can reclaim them."""
    allocation = job.allocation
    assert allocation is not None
    return not allocation.is_idle or all(
        are_cores_available(cluster, cluster.node_at(s.node), allocation, s.cores) for s in allocation.shares
    )


def jobs_to_switch(cluster: Cluster, now_s: int) -> list[Job]:
    """Return the running jobs to suspend and the suspended jobs to resume now.

    Higher priority tiers get cores first. Within a tier, the order is jobs within their time slice, then the longest
    suspended, then jobs whose slice is over. Hetjob components are never suspended here, because the others would keep
    running.
    """
    rules = cluster.scheduling.preemption
    is_gang = "gang" in rules.modes

    def is_candidate(job: Job) -> bool:
        """Return whether the job can be resumed automatically or is running under gang scheduling."""
        if job.state is JobState.SUSPENDED:
            return not job.suspension.is_manual and _can_resume(cluster, job)
        shares_cores = is_gang and job.allocation is not None and job.allocation.shared_in is not None
        return shares_cores and job.state is JobState.RUNNING and job.is_launched and not job.het_components

    def sort_key(job: Job) -> tuple[int, int, int, int]:
        """Order jobs by priority tier, time slice status and the time of their last switch."""
        since_s = job.suspension.since_s or job.start_s
        group = 1 if job.state is JobState.SUSPENDED else 0 if 0 <= now_s - since_s < rules.slice_s else 2
        return -cluster.partitions[job.partition].priority_tier, group, since_s, job.id

    taken, switching = dict[int, int](), []
    jobs = [cluster.jobs[job_id] for job_id, until_s in cluster.active.items() if is_gang or not until_s]
    for job in sorted(filter(is_candidate, jobs), key=sort_key):
        assert job.allocation is not None
        if should_run := not any(taken.get(share.node, 0) & share.cores for share in job.allocation.shares):
            taken |= {share.node: taken.get(share.node, 0) | share.cores for share in job.allocation.shares}
        if should_run is not (job.state is JobState.RUNNING):
            switching.append(job)
    return switching


def gang_tick(cluster: Cluster, command: GangTick) -> Outcome:
    """Suspend and resume the jobs that are due under gang scheduling or after suspend preemption."""
    effects: list[Effect] = []
    for job in jobs_to_switch(cluster, command.now_s):
        if job.state is JobState.RUNNING:
            cluster, _, new_effects = suspend(cluster, job, command.now_s, keeps_cores=True)
        else:
            cluster, _, new_effects = _resume(cluster, job, command.now_s)
        effects += new_effects
    return Outcome(cluster, effects=tuple(effects))
