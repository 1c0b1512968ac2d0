"""The rules of steps: who may have one in a job, what it gets, when it is over.

    asked for --there is room--> running --all its nodes have said so--> gone
    asked for --there is none, or the job's prolog runs--> waiting --called--> asked for again

Steps are numbered from 0 in each run of a job. What they may have is decided in `flurm.core.jobs.step_places`.
"""

from flurm.core.commands import CreateStep, KillStep, RegisterNode, StepEnded, StepLaunched, WatchSteps
from flurm.core.effects import CallSruns, Effect, Rejected, SignalJob, StepCreated
from flurm.core.jobs import allocators, step_ends, step_queue, step_tree
from flurm.core.jobs.step_places import kept, place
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
    id_of,
    means,
)
from flurm.core.records.tables import put

MOST_WAITING = 10_000
"""In one job; those beyond it ask again without being called."""
LOST_AFTER_S = 600
SIGKILL = 9
NOT_LAUNCHED = 1 << 8
_PASSING = (Refusal.NODES_BUSY, Refusal.PROLOG_RUNNING, Refusal.DISABLED)
"""An srun that is told one of these waits until it is called, or for a minute."""


def create(cluster: Cluster, command: CreateStep) -> Outcome:
    """Give a step its place in a running job of the same user. Operators may end others' steps, but run none there."""
    job = cluster.jobs.get(command.job_id)
    if job is None:
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    if job.spec.user_id != command.user_id:
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if job.state not in (JobState.RUNNING, JobState.SUSPENDED):
        return rejected(cluster, Refusal.JOB_PENDING if job.state is JobState.PENDING else Refusal.ALREADY_DONE)
    steps = cluster.steps.get(job.id, NO_STEPS)
    if (number := _number(cluster, job, command)) is None:
        return rejected(cluster, Refusal.DUPLICATE_STEP_ID)
    others = steps.named(number) if command.step_id is not None or command.spec.interactive else ()
    if others and (command.part is None or any(each.id in (number, id_of(number, command.part)) for each in others)):
        return rejected(cluster, Refusal.DUPLICATE_STEP_ID)
    shares = _not_now(job) or place(cluster, job, steps.running, command.spec)
    if others and not isinstance(shares, Refusal) and _meet(shares, others):
        shares = Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    steps = steps.with_(watchers=()) if steps.are_drained else steps
    if command.spec.orders and (shares is Refusal.NODES_BUSY or not isinstance(shares, Refusal)):
        return _enqueue(cluster, job, steps, command)
    asked_before = _waiting_of(steps, command.spec.srun)
    steps = steps.with_(waiting=tuple(each for each in steps.waiting if each is not asked_before))
    if isinstance(shares, Refusal):
        if shares in _PASSING and not command.spec.immediate:
            steps = _with_waiting(steps, command.spec, command.now_s if asked_before is None else asked_before.since_s)
        after = _put(cluster, job.id, steps, command.now_s) if steps != cluster.steps.get(job.id, NO_STEPS) else cluster
        return Outcome(after, Rejected(shares))
    step = Step(id_of(number, command.part), kept(command.spec), shares, command.now_s, queued_s=job.queued_s)
    steps = steps.with_(
        next_id=steps.next_id if number == INTERACTIVE else max(steps.next_id, number + 1),
        running=(*steps.running, step),
    )
    return Outcome(_put(cluster, job.id, steps, command.now_s), StepCreated(job.id, step.id))


def _not_now(job: Job) -> Refusal | None:
    if job.state is JobState.SUSPENDED:
        return Refusal.DISABLED
    return Refusal.PROLOG_RUNNING if job.launch == "prolog" else None


def _number(cluster: Cluster, job: Job, command: CreateStep) -> int | None:
    """The parts of a heterogeneous job count together; a step across them has in all the number that it got first."""
    following = max(cluster.steps.get(each.id, NO_STEPS).next_id for each in cluster.parts_of(job))
    if command.step_id is not None:
        return command.step_id if command.step_id < following else None
    return INTERACTIVE if command.spec.interactive else following


def _meet(shares: tuple[StepShare, ...], parts: tuple[Step, ...]) -> bool:
    """Whether a part would be on a node of another; srun sees to it that it is not, and the nodes count on that."""
    return not {share.node for share in shares}.isdisjoint(share.node for part in parts for share in part.shares)


def _enqueue(cluster: Cluster, job: Job, steps: JobSteps, command: CreateStep) -> Outcome:
    if len(steps.queued) >= step_queue.MOST_QUEUED:
        return rejected(cluster, Refusal.STEP_LIMIT)
    step = Step(steps.next_id, command.spec, ())
    steps = steps.with_(next_id=step.id + 1, queued=(*steps.queued, step))
    steps, effects = step_queue.go_on(cluster, job, steps, command.now_s)
    return Outcome(_put(cluster, job.id, steps, command.now_s), StepCreated(job.id, step.id), effects)


def resumed(cluster: Cluster, job_id: int, now_s: int) -> Outcome:
    """A job goes on: so does its queue, and the sruns that have come meanwhile are to ask again."""
    cluster, calls = step_ends.call_all(cluster, job_id)
    steps = cluster.steps.get(job_id, NO_STEPS)
    if not steps.queued:
        return Outcome(cluster, effects=calls)
    steps, begun = step_queue.go_on(cluster, cluster.jobs[job_id], steps, now_s)
    return Outcome(_put(cluster, job_id, steps, now_s), effects=(*begun, *calls))


def launched(cluster: Cluster, command: StepLaunched) -> Outcome:
    """Note that a node has taken a step; where it has refused it, the step has failed on all."""
    steps = cluster.steps.get(command.job_id, NO_STEPS)
    step = steps.find(command.step_id)
    if step is None or cluster.jobs[command.job_id].restarts != command.restarts or command.node not in step.unlaunched:
        return Outcome(cluster)
    at = [share.node for share in step.shares].index(command.node)
    step = step.with_(launched=step.launched | 1 << at, is_killed=step.is_killed or command.is_refused)
    cluster = _put(cluster, command.job_id, steps.with_step(step), command.now_s)
    outcome = Outcome(cluster)
    if command.is_refused:
        outcome = ended(cluster, StepEnded(command.job_id, step.id, at, at, NOT_LAUNCHED, now_s=command.now_s))
    kills = signalled(command.job_id, step, SIGKILL) if step.is_killed and not step.unlaunched else ()
    return outcome._replace(effects=(*kills, *outcome.effects))


def watch(cluster: Cluster, command: WatchSteps) -> Outcome:
    """Note who waits for the end of a job's steps."""
    steps = cluster.steps.get(command.job_id, NO_STEPS)
    if steps.are_drained:
        return rejected(cluster, Refusal.STEPS_DRAINED)
    if len(steps.watchers) >= step_queue.MOST_WATCHERS:
        return rejected(cluster, Refusal.MAX_JOBS)
    return Outcome(
        _put(cluster, command.job_id, steps.with_(watchers=(*steps.watchers, command.watcher)), command.now_s)
    )


def _waiting_of(steps: JobSteps, srun: Srun) -> WaitingStep | None:
    """What the same srun has asked for before."""
    same = (each for each in steps.waiting if (each.srun.host, each.srun.pid) == (srun.host, srun.pid))
    return next(same, None) if srun.pid else None


def _with_waiting(steps: JobSteps, spec: StepSpec, since_s: int) -> JobSteps:
    """The steps with one more that waits, behind all that have waited for as long."""
    if len(steps.waiting) >= MOST_WAITING:
        return steps
    place_in_line = sum(each.since_s <= since_s for each in steps.waiting)
    before, behind = steps.waiting[:place_in_line], steps.waiting[place_in_line:]
    waiting = WaitingStep(spec.srun, since_s, spec.num_tasks, spec.cpus, spec.min_nodes)
    return steps.with_(waiting=(*before, waiting, *behind))


def _put(cluster: Cluster, job_id: int, steps: JobSteps, now_s: int) -> Cluster:
    return cluster.with_(steps=cluster.steps.set(job_id, steps), jobs_changed_s=now_s, touched=cluster.touching(job_id))


def ended(cluster: Cluster, command: StepEnded, *, is_lost: bool = False) -> Outcome:
    """Note that a step is over on some of its nodes; on the last of them what it had is free for others. Of one that
    `is_lost` nobody knows how."""
    job = cluster.jobs.get(command.job_id)
    if job is None:
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    steps = cluster.steps.get(job.id, NO_STEPS)
    step = steps.find(command.step_id)
    if step is None:  # said twice, or of a job that has ended
        if job.ending_steps:
            job = job.with_(ending_steps=tuple(as_told(each, command) for each in job.ending_steps))
            cluster = put(cluster, job)
        so_far = (each.exit_status for each in job.ending_steps if each.id == command.step_id)
        status = next(so_far, command.exit_status) if cluster.machine_version >= 2 else command.exit_status
        cluster = _with_exit_status(cluster, job, status) if ends_with_job(job) else cluster
        return _told_above(cluster, command)
    step = as_told(step, command)
    if step.ended.bit_count() < len(step.shares):
        return _told_above(_put(cluster, job.id, steps.with_step(step), command.now_s), command)
    steps = steps.with_(running=tuple(each for each in steps.running if each.id != step.id))
    steps = steps if is_lost else allocators.with_own_end(job, steps, step, command.now_s)
    steps, begun = step_queue.go_on(cluster, job, steps, command.now_s)
    steps, calls = step_ends.call_waiting(job.id, steps, command.now_s, step.spec.cpus)
    cluster = _with_exit_status(cluster, job, step.exit_status)
    return Outcome(_put(cluster, job.id, steps, command.now_s), effects=(*begun, *calls))


def _told_above(cluster: Cluster, command: StepEnded) -> Outcome:
    return Outcome(cluster, effects=step_tree.to_tell(cluster, command.job_id, command.step_id, command.first))


def as_told(step: Step, command: StepEnded) -> Step:
    """A step with what nodes say, if they speak of it; what they have used counts once."""
    if step.id != command.step_id:
        return step
    last = min(command.last, len(step.shares) - 1)
    told = (1 << last + 1) - (1 << command.first) if 0 <= command.first <= last else 0
    used = step.used + command.used if told & ~step.ended else step.used
    return step.with_(ended=step.ended | told, exit_status=max(step.exit_status, command.exit_status), used=used)


def ends_with_job(job: Job) -> bool:
    """Whether steps may still be ending that ended with their job."""
    return job.is_completing and job.state.is_finished


def lost_on(cluster: Cluster, node: Node, command: RegisterNode) -> list[StepEnded]:
    """The ends of steps that a node should have and has not: their srun died before it had launched them, or their end
    was not heard. A step may wait long for its prolog, or for the files that it is sent; but one out of a backup
    has rather ended since (`flurm.core.restoring`)."""
    before_s = command.since_s if cluster.nodes[node.name].is_restored else command.now_s - LOST_AFTER_S
    return _missing(cluster, node, command, before_s)


def died_on(cluster: Cluster, node: Node, command: RegisterNode) -> tuple[int, ...]:
    """The jobs with a step that has died with its node, which was back before it was missed: a step from before the
    node's boot that it does not have. A container has no boot: there flurmd has begun without anything of the job."""
    if cluster.nodes[node.name].is_restored:
        return ()
    with_machine = (each.job_id for each in _missing(cluster, node, command, command.facts.boot_s))
    return tuple(dict.fromkeys((*with_machine, *forgotten_on(cluster, node, command, command.since_s))))


def forgotten_on(cluster: Cluster, node: Node, command: RegisterNode, before_s: int) -> list[int]:
    """The jobs that a flurmd does not know, with a step there from before this time and before the daemon's start.
    Not so of slurmd, which forgets a step once it has told another node of its end."""
    before_s = min(before_s, command.facts.daemon_start_s) if command.facts.is_flurm else 0
    return [each.job_id for each in _missing(cluster, node, command, before_s) if each.job_id not in command.jobs]


def _missing(cluster: Cluster, node: Node, command: RegisterNode, before_s: int) -> list[StepEnded]:
    found = []
    for job_id in node.jobs:
        for step in cluster.steps.get(job_id, NO_STEPS).running:
            if step.start_s >= before_s or (job_id, step.id) in command.steps:
                continue
            places = [place for place, share in enumerate(step.shares) if share.node == node.name]
            found += [
                StepEnded(now_s=command.now_s, job_id=job_id, step_id=step.id, first=place, last=place)
                for place in places
                if not step.ended >> place & 1
            ]
    return found


def _with_exit_status(cluster: Cluster, job: Job, exit_status: int) -> Cluster:
    """A job shows the highest exit status of its steps beside its own."""
    if exit_status <= job.derived_exit_status:
        return cluster
    return put(cluster, job.with_(derived_exit_status=exit_status))


def kill(cluster: Cluster, command: KillStep) -> Outcome:
    """Send a signal to a step, with all its parts unless one is named; one that is queued can only be cancelled."""
    job = cluster.jobs.get(command.job_id)
    if job is None:
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    if job.spec.user_id != command.user_id and not is_operator(cluster, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    reached = jobs_reached(cluster, job, command.step_id, command.signal)
    if not reached:
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    effects: tuple[Effect, ...] = ()
    for each in reached:
        steps, more = _kill_in(cluster, each, command)
        cluster = _put(cluster, each.id, steps, command.now_s) if command.signal == SIGKILL else cluster
        effects += more
    return Outcome(cluster, effects=effects)


def jobs_reached(cluster: Cluster, job: Job, step_id: int, signal: int) -> list[Job]:
    """Those that have the step for which a signal is meant. The first part of a heterogeneous job stands for all where
    a step is cancelled: Slurm's scancel names that one, whichever was typed."""
    if signal != SIGKILL:
        return [job] if cluster.steps.get(job.id, NO_STEPS).named(step_id) else []
    named = cluster.parts_of(job) if job.parts[:1] == (job.id,) else [job]
    return [each for each in named if cluster.steps.get(each.id, NO_STEPS).has(step_id)]


def _kill_in(cluster: Cluster, job: Job, command: KillStep) -> tuple[JobSteps, tuple[Effect, ...]]:
    steps = cluster.steps[job.id]
    parts = steps.named(command.step_id)
    if not parts:
        others = tuple(each for each in steps.queued if not means(command.step_id, each.id))
        return step_queue.go_on(cluster, job, steps.with_(queued=others), command.now_s)
    for part in parts if command.signal == SIGKILL else ():
        is_killed = part.is_killed or bool(part.unlaunched)
        steps = steps.with_step(part.with_(is_killed=is_killed, cancelled_by=command.user_id))
    return steps, tuple(each for part in parts for each in signalled(job.id, part, command.signal))


def signalled(job_id: int, step: Step, signal: int) -> tuple[Effect, ...]:
    """What sends a signal to a step; the srun of one that is killed does not wait for it for long."""
    to_nodes = SignalJob(job_id, tuple(share.node for share in step.shares), signal, step_id=step.id)
    if signal == SIGKILL and step.spec.srun.port:
        return CallSruns(job_id, ((step.spec.srun, step.id),)), to_nodes  # srun first, so that it can say why tasks die
    return (to_nodes,)
