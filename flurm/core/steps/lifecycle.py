"""The lifecycle of job steps: creation, launch, signals and completion.

    requested --resources free--> running --all nodes report--> removed
    requested --resources busy, or prolog running--> waiting --woken--> requested again

Step ids start at 0 in each run of a job. `flurm.core.steps.select` selects a step's resources.
"""

from collections.abc import Sequence

from flurm.core.commands import (
    CreateStep,
    KillStep,
    RegisterNode,
    StepEnded,
    StepLaunched,
    WakeWaitingSteps,
    WatchSteps,
)
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Effect, NotifySruns, Rejected, SignalJob, StepCreated
from flurm.core.jobs import interactive, run_reports
from flurm.core.outcome import Outcome, is_operator, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.steps import (
    INTERACTIVE,
    NO_STEPS,
    JobSteps,
    Srun,
    Step,
    StepShare,
    StepSpec,
    WaitingStep,
    make_step_id,
    step_id_matches,
)
from flurm.core.records.tables import put_job
from flurm.core.steps import completion, completion_tree, last_step, queue
from flurm.core.steps.ports import release_effects, reserve_ports
from flurm.core.steps.select import allocate_step, strip_selection_fields

MAX_WAITING_STEPS = 10_000
"""The limit per job. Further sruns retry without being woken."""
LOST_AFTER_S = 600
SIGKILL = 9
NOT_LAUNCHED = 1 << 8
_RETRYABLE_ERRORS = (Refusal.NODES_BUSY, Refusal.PROLOG_RUNNING, Refusal.DISABLED, Refusal.PORTS_BUSY)
"""After one of these errors, srun waits until it is woken, or for a minute."""


def create(cluster: Cluster, command: CreateStep) -> Outcome:
    """Allocate a step in a running job, or register its srun as waiting.

    Only the job's owner may create steps. Operators can only kill them.
    """
    job = cluster.jobs.get(command.job_id)
    if job is None:
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    if job.spec.user_id != command.user_id:
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if job.state not in (JobState.RUNNING, JobState.SUSPENDED):
        return rejected(cluster, Refusal.JOB_PENDING if job.state is JobState.PENDING else Refusal.ALREADY_DONE)
    return _create_in_job(cluster, job, command)


def _create_in_job(cluster: Cluster, job: Job, command: CreateStep) -> Outcome:
    """Assign an id and resources to an authorized step, then start, queue or reject it."""
    steps = cluster.steps.get(job.id, NO_STEPS)
    if (step_id := _assign_step_id(cluster, job, command)) is None:
        return rejected(cluster, Refusal.DUPLICATE_STEP_ID)
    others = steps.find_matching(step_id) if command.step_id is not None or command.spec.interactive else ()
    if others and _is_duplicate_step(others, step_id, command.component):
        return rejected(cluster, Refusal.DUPLICATE_STEP_ID)
    shares = _check_job_ready(job) or allocate_step(cluster, job, steps.running, command.spec)
    if others and not isinstance(shares, Refusal) and _overlaps_components(shares, others):
        shares = Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    steps = steps.with_(watchers=()) if steps.are_drained else steps
    if command.spec.launch_digests and (shares is Refusal.NODES_BUSY or not isinstance(shares, Refusal)):
        return _enqueue(cluster, job, steps, command)
    earlier = _find_waiting(steps, command.spec.srun)
    steps = steps.with_(waiting=tuple(other for other in steps.waiting if other is not earlier))
    if isinstance(shares, Refusal):
        return _reject_step(cluster, steps, command, shares, command.now_s if earlier is None else earlier.since_s)
    if isinstance(ports := reserve_ports(cluster, job.id, steps.running, command.spec, shares), Refusal):
        return _reject_step(cluster, steps, command, ports, command.now_s if earlier is None else earlier.since_s)
    step = Step(
        make_step_id(step_id, command.component),
        strip_selection_fields(command.spec),
        shares,
        command.now_s,
        ports=ports,
        queued_s=job.queued_s,
    )
    steps = steps.with_(
        next_id=steps.next_id if step_id == INTERACTIVE else max(steps.next_id, step_id + 1),
        running=(*steps.running, step),
    )
    return Outcome(_store_steps(cluster, job.id, steps, command.now_s), StepCreated(job.id, step.id))


def _is_duplicate_step(others: Sequence[Step], step_id: int, component: int | None) -> bool:
    """Return whether a new step clashes with `others` of the same id. Different step components may share it."""
    return any(component is None or other.id in (step_id, make_step_id(step_id, component)) for other in others)


def _reject_step(cluster: Cluster, steps: JobSteps, command: CreateStep, error: Refusal, since_s: int) -> Outcome:
    """Reject a step that cannot start now. If it can be retried, register its srun as waiting since `since_s`."""
    if error in _RETRYABLE_ERRORS and not command.spec.immediate:
        steps = _with_waiting(steps, command.spec, since_s)
    if steps != cluster.steps.get(command.job_id, NO_STEPS):
        cluster = _store_steps(cluster, command.job_id, steps, command.now_s)
    return Outcome(cluster, Rejected(error))


def _check_job_ready(job: Job) -> Refusal | None:
    """Return a retryable error if the job is suspended or its prolog is running, otherwise None."""
    if job.state is JobState.SUSPENDED:
        return Refusal.DISABLED
    return Refusal.PROLOG_RUNNING if job.launch == "prolog" else None


def _assign_step_id(cluster: Cluster, job: Job, command: CreateStep) -> int | None:
    """Return the id for a new step, or None if the command reuses an id that was never assigned.

    Hetjob components share one counter, and a step that spans them has the same id in each.
    """
    next_id = max(cluster.steps.get(component.id, NO_STEPS).next_id for component in cluster.components_of(job))
    if command.step_id is not None:
        return command.step_id if command.step_id < next_id else None
    return INTERACTIVE if command.spec.interactive else next_id


def _overlaps_components(shares: tuple[StepShare, ...], components: tuple[Step, ...]) -> bool:
    """Return whether a new step component shares a node with another. Node daemons rely on that not happening."""
    return not {share.node for share in shares}.isdisjoint(
        share.node for component in components for share in component.shares
    )


def _enqueue(cluster: Cluster, job: Job, steps: JobSteps, command: CreateStep) -> Outcome:
    """Queue a step that the controller launches (`srun --async`), and start it if resources are free."""
    if len(steps.queued) >= queue.MAX_QUEUED_STEPS:
        return rejected(cluster, Refusal.STEP_LIMIT)
    # A step that can never get its ports is rejected now, because nobody would see it being dropped later.
    idle_shares = allocate_step(cluster, job, (), command.spec) if command.spec.port_range else ()
    if (
        isinstance(idle_shares, tuple)
        and reserve_ports(cluster, job.id, (), command.spec, idle_shares) is Refusal.PORTS_INVALID
    ):
        return rejected(cluster, Refusal.PORTS_INVALID)
    step = Step(steps.next_id, command.spec, ())
    steps = steps.with_(next_id=step.id + 1, queued=(*steps.queued, step))
    steps, effects = queue.start_queued(cluster, job, steps, command.now_s)
    return Outcome(_store_steps(cluster, job.id, steps, command.now_s), StepCreated(job.id, step.id), effects)


def on_job_resumed(cluster: Cluster, job_id: int, now_s: int) -> Outcome:
    """Start the queued steps of a resumed job and wake its waiting sruns."""
    cluster, wakeups = completion.wake_all(cluster, job_id)
    steps = cluster.steps.get(job_id, NO_STEPS)
    if not steps.queued:
        return Outcome(cluster, effects=wakeups)
    steps, launch_requests = queue.start_queued(cluster, cluster.jobs[job_id], steps, now_s)
    return Outcome(_store_steps(cluster, job_id, steps, now_s), effects=(*launch_requests, *wakeups))


def retry_steps(cluster: Cluster, command: WakeWaitingSteps) -> Outcome:
    """Wake a job's next waiting sruns, and start its queued steps if another job has released their ports."""
    outcome = completion.wake_next_batch(cluster, command)
    cluster = outcome.cluster
    steps = cluster.steps.get(command.job_id, NO_STEPS)
    if not steps.queue_needs_ports:
        return outcome
    steps, effects = queue.start_queued(cluster, cluster.jobs[command.job_id], steps, command.now_s)
    return Outcome(_store_steps(cluster, command.job_id, steps, command.now_s), effects=(*effects, *outcome.effects))


def handle_launched(cluster: Cluster, command: StepLaunched) -> Outcome:
    """Record that a node accepted a step. If the node refused it, kill the step on all nodes."""
    steps = cluster.steps.get(command.job_id, NO_STEPS)
    step = steps.find(command.step_id)
    if (
        step is None
        or cluster.jobs[command.job_id].restarts != command.restarts
        or command.node not in step.unlaunched_nodes
    ):
        return Outcome(cluster)
    rank = [share.node for share in step.shares].index(command.node)
    step = step.with_(launched=step.launched | 1 << rank, is_killed=step.is_killed or command.is_refused)
    cluster = _store_steps(cluster, command.job_id, steps.with_step(step), command.now_s)
    outcome = Outcome(cluster)
    if command.is_refused:
        outcome = handle_ended(
            cluster, StepEnded(command.job_id, step.id, rank, rank, NOT_LAUNCHED, now_s=command.now_s)
        )
    kills = signal_effects(command.job_id, step, SIGKILL) if step.is_killed and not step.unlaunched_nodes else ()
    return outcome._replace(effects=(*kills, *outcome.effects))


def add_watcher(cluster: Cluster, command: WatchSteps) -> Outcome:
    """Register a client to be notified when the job has no steps left."""
    steps = cluster.steps.get(command.job_id, NO_STEPS)
    if steps.are_drained:
        return rejected(cluster, Refusal.STEPS_DRAINED)
    if len(steps.watchers) >= queue.MAX_WATCHERS:
        return rejected(cluster, Refusal.MAX_JOBS)
    return Outcome(
        _store_steps(cluster, command.job_id, steps.with_(watchers=(*steps.watchers, command.watcher)), command.now_s)
    )


def _find_waiting(steps: JobSteps, srun: Srun) -> WaitingStep | None:
    """Return the waiting entry of the same srun process, or None."""
    matches = (waiter for waiter in steps.waiting if (waiter.srun.host, waiter.srun.pid) == (srun.host, srun.pid))
    return next(matches, None) if srun.pid else None


def _with_waiting(steps: JobSteps, spec: StepSpec, since_s: int) -> JobSteps:
    """Add a waiting step, ordered by the time of its first request, unless the list is full."""
    if len(steps.waiting) >= MAX_WAITING_STEPS:
        return steps
    position = sum(each.since_s <= since_s for each in steps.waiting)
    before, after = steps.waiting[:position], steps.waiting[position:]
    waiting = WaitingStep(spec.srun, since_s, spec.num_tasks, spec.cpus, spec.min_nodes)
    return steps.with_(waiting=(*before, waiting, *after))


def _store_steps(cluster: Cluster, job_id: int, steps: JobSteps, now_s: int) -> Cluster:
    """Replace a job's step table, and mark the job as changed for clients and accounting."""
    return cluster.with_(
        steps=cluster.steps.set(job_id, steps), jobs_changed_s=now_s, touched=cluster.touched_with(job_id)
    )


def handle_ended(cluster: Cluster, command: StepEnded, *, is_lost: bool = False) -> Outcome:
    """Record that a step finished on some nodes, and free its resources after the last one.

    `is_lost` means that the step's result is unknown.
    """
    if command.job_id not in cluster.jobs:
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    cluster = run_reports.record_peak_memory(cluster, command.job_id, command.used)
    job = cluster.jobs[command.job_id]
    steps = cluster.steps.get(job.id, NO_STEPS)
    step = steps.find(command.step_id)
    if step is None:  # a duplicate report, or the job has ended
        if job.ending_steps:
            job = job.with_(ending_steps=tuple(merge_completion(other, command) for other in job.ending_steps))
            cluster = put_job(cluster, job)
        status = ending_step_status(cluster, job, command)
        cluster = _update_derived_exit_status(cluster, job, status) if may_have_ending_steps(job) else cluster
        for ending in job.ending_steps:
            cluster = _record_late_srun_end(cluster, ending, command)
        return _forward_completion(cluster, command)
    step = merge_completion(step, command)
    if step.ended.bit_count() < len(step.shares):
        return _forward_completion(_store_steps(cluster, job.id, steps.with_step(step), command.now_s), command)
    steps = steps.with_(running=tuple(other for other in steps.running if other.id != step.id))
    steps = last_step.record_end(cluster, steps, step)
    steps = steps if is_lost else interactive.record_srun_step_end(job, steps, step, command.now_s)
    steps, launch_requests = queue.start_queued(cluster, job, steps, command.now_s)
    steps, wakeups = completion.wake_waiting(job.id, steps, command.now_s, step.spec.cpus)
    wakeups += release_effects(cluster, job.id, (step,))
    cluster = _store_steps(_update_derived_exit_status(cluster, job, step.exit_status), job.id, steps, command.now_s)
    return Outcome(_record_late_srun_end(cluster, step, command), effects=(*launch_requests, *wakeups))


def _record_late_srun_end(cluster: Cluster, step: Step, command: StepEnded) -> Cluster:
    """Date the end of a job that srun created by the end of its step, if `command` is that step's late last report."""
    job, ended_s = cluster.jobs[command.job_id], step_end_s(step, command)
    is_late = ended_s < command.now_s and step.id == command.step_id and not step.unfinished_nodes
    return (
        run_reports.record_late_end(cluster, job, ended_s)
        if is_late and interactive.is_own_step(job, step)
        else cluster
    )


def step_end_s(step: Step, command: StepEnded) -> int:
    """Return when a step ended, after `command` has been merged into it."""
    return step.ended_s if command.ended_s else command.now_s


@versioned
def ending_step_status(cluster: Cluster, job: Job, command: StepEnded) -> int:
    """Return the exit status of a step that ends with its job, merged from all reports so far."""
    statuses = (step.exit_status for step in job.ending_steps if step.id == command.step_id)
    return next(statuses, command.exit_status)


def _forward_completion(cluster: Cluster, command: StepEnded) -> Outcome:
    """Return an outcome that passes a step completion on to any parent slurmd that waits for it."""
    return Outcome(
        cluster, effects=completion_tree.forward_effects(cluster, command.job_id, command.step_id, command.first)
    )


def merge_completion(step: Step, command: StepEnded) -> Step:
    """Merge a completion report into the step if it refers to it, counting usage only once."""
    if step.id != command.step_id:
        return step
    last = min(command.last, len(step.shares) - 1)
    reported = (1 << last + 1) - (1 << command.first) if 0 <= command.first <= last else 0
    used = step.used + command.used if reported & ~step.ended else step.used
    return step.with_(
        ended=step.ended | reported,
        exit_status=max(step.exit_status, command.exit_status),
        used=used,
        ended_s=max(step.ended_s, command.ended_s),
    )


def may_have_ending_steps(job: Job) -> bool:
    """Return whether the job has finished but is COMPLETING, so that its steps may still report."""
    return job.is_completing and job.state.is_finished


def find_lost_steps(cluster: Cluster, node: Node, command: RegisterNode) -> list[StepEnded]:
    """Return completion commands for old steps that a registering node should have but does not.

    Their srun died before launching them, or their completion was lost. Recent steps are skipped because they may be
    waiting for a prolog or a file transfer, except after a restore (`flurm.core.restore`).
    """
    before_s = command.since_s if cluster.nodes[node.name].is_restored else command.now_s - LOST_AFTER_S
    return _missing_steps(cluster, node, command, before_s)


def jobs_with_dead_steps(cluster: Cluster, node: Node, command: RegisterNode) -> tuple[int, ...]:
    """Return the ids of jobs that lost a step in a node restart too short to be noticed.

    Such a step predates the node's boot and is missing from the registration. A container has no boot time, so there
    the sign is a restarted flurmd that does not know the job.
    """
    if cluster.nodes[node.name].is_restored:
        return ()
    before_boot = (end.job_id for end in _missing_steps(cluster, node, command, command.facts.boot_s))
    return tuple(dict.fromkeys((*before_boot, *jobs_unknown_to_flurmd(cluster, node, command, command.since_s))))


def jobs_unknown_to_flurmd(cluster: Cluster, node: Node, command: RegisterNode, before_s: int) -> list[int]:
    """Return the ids of jobs that flurmd does not list despite a step older than `before_s` and the daemon.

    This does not apply to slurmd, which drops a step once it has reported its end to another node.
    """
    before_s = min(before_s, command.facts.daemon_start_s) if command.facts.is_flurm else 0
    return [end.job_id for end in _missing_steps(cluster, node, command, before_s) if end.job_id not in command.jobs]


def _missing_steps(cluster: Cluster, node: Node, command: RegisterNode, before_s: int) -> list[StepEnded]:
    """Return completion commands for the node's steps from before `before_s` that its registration omits."""
    missing = []
    for job_id in node.jobs:
        for step in cluster.steps.get(job_id, NO_STEPS).running:
            if step.start_s >= before_s or (job_id, step.id) in command.steps:
                continue
            ranks = [rank for rank, share in enumerate(step.shares) if share.node == node.name]
            missing += [
                StepEnded(now_s=command.now_s, job_id=job_id, step_id=step.id, first=rank, last=rank)
                for rank in ranks
                if not step.ended >> rank & 1
            ]
    return missing


def _update_derived_exit_status(cluster: Cluster, job: Job, exit_status: int) -> Cluster:
    """Raise the job's derived exit status to a step's status if that is higher."""
    if exit_status <= job.derived_exit_status:
        return cluster
    return put_job(cluster, job.with_(derived_exit_status=exit_status))


def kill(cluster: Cluster, command: KillStep) -> Outcome:
    """Signal a step, including all its components unless one is named. A queued step can only be cancelled."""
    job = cluster.jobs.get(command.job_id)
    if job is None:
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    if job.spec.user_id != command.user_id and not is_operator(cluster, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    jobs = jobs_with_step(cluster, job, command.step_id, command.signal)
    if not jobs:
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    effects: tuple[Effect, ...] = ()
    for component in jobs:
        steps, new_effects = _kill_in_job(cluster, component, command)
        cluster = _store_steps(cluster, component.id, steps, command.now_s) if command.signal == SIGKILL else cluster
        effects += new_effects
    return Outcome(cluster, effects=effects)


def jobs_with_step(cluster: Cluster, job: Job, step_id: int, signal: int) -> list[Job]:
    """Return the jobs in which a signal for this step must be delivered.

    SIGKILL for a hetjob leader covers all components, because Slurm's scancel always names the leader.
    """
    if signal != SIGKILL:
        return [job] if cluster.steps.get(job.id, NO_STEPS).find_matching(step_id) else []
    candidates = cluster.components_of(job) if job.het_components[:1] == (job.id,) else [job]
    return [component for component in candidates if cluster.steps.get(component.id, NO_STEPS).has(step_id)]


def _kill_in_job(cluster: Cluster, job: Job, command: KillStep) -> tuple[JobSteps, tuple[Effect, ...]]:
    """Signal a running step or remove a queued one in one job. Return the updated steps and the effects."""
    steps = cluster.steps[job.id]
    components = steps.find_matching(command.step_id)
    if not components:
        others = tuple(item for item in steps.queued if not step_id_matches(command.step_id, item.id))
        return queue.start_queued(cluster, job, steps.with_(queued=others), command.now_s)
    for component in components if command.signal == SIGKILL else ():
        is_killed = component.is_killed or bool(component.unlaunched_nodes)
        steps = steps.with_step(component.with_(is_killed=is_killed, cancelled_by=command.user_id))
    return steps, tuple(item for component in components for item in signal_effects(job.id, component, command.signal))


def signal_effects(job_id: int, step: Step, signal: int) -> tuple[Effect, ...]:
    """Return the effects that signal a step. SIGKILL also notifies srun so that it stops waiting."""
    to_nodes = SignalJob(job_id, tuple(share.node for share in step.shares), signal, step_id=step.id)
    if signal == SIGKILL and step.spec.srun.port:
        return NotifySruns(job_id, ((step.spec.srun, step.id),)), to_nodes  # srun first, so it can report why tasks die
    return (to_nodes,)
