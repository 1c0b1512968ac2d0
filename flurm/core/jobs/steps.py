"""The rules of steps: who may have one in a job, what it gets, when it is over.

    asked for --there is room--> running --all its nodes have said so--> gone
    asked for --there is none, or the job's prolog runs--> waiting --called--> asked for again

Steps are numbered from 0 in each run of a job. What they may have is decided in `flurm.core.jobs.step_places`.
"""

from flurm.core.commands import CreateStep, KillStep, RegisterNode, StepEnded
from flurm.core.effects import CallSruns, Effect, Rejected, SignalJob, StepCreated
from flurm.core.jobs import step_ends
from flurm.core.jobs.step_places import place
from flurm.core.jobs.step_tasks import ARBITRARY, way_of
from flurm.core.outcome import Outcome, is_operator, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.steps import INTERACTIVE, NO_STEPS, JobSteps, Srun, Step, StepSpec, WaitingStep
from flurm.core.records.tables import put

MOST_WAITING = 10_000
"""In one job; those beyond it ask again without being called."""
LOST_AFTER_S = 600
SIGKILL = 9


def create(cluster: Cluster, command: CreateStep) -> Outcome:
    """Give a step its place in a running job of the same user. Operators may end others' steps, but run none there."""
    job = cluster.jobs.get(command.job_id)
    if job is None:
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    if job.spec.user_id != command.user_id:
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if job.state is not JobState.RUNNING:
        return rejected(cluster, Refusal.JOB_PENDING if job.state is JobState.PENDING else Refusal.ALREADY_DONE)
    steps = cluster.steps.get(job.id, NO_STEPS)
    if command.spec.interactive and steps.find(INTERACTIVE) is not None:
        return rejected(cluster, Refusal.DUPLICATE_STEP_ID)
    configuring = job.launch == "prolog"
    shares = Refusal.PROLOG_RUNNING if configuring else place(cluster, job, steps.running, command.spec)
    asked_before = _waiting_of(steps, command.spec.srun)
    steps = steps.with_(waiting=tuple(each for each in steps.waiting if each is not asked_before))
    if isinstance(shares, Refusal):
        if shares in (Refusal.NODES_BUSY, Refusal.PROLOG_RUNNING) and not command.spec.immediate:
            steps = _with_waiting(steps, command.spec, command.now_s if asked_before is None else asked_before.since_s)
        kept = _put(cluster, job.id, steps, command.now_s) if steps != cluster.steps.get(job.id, NO_STEPS) else cluster
        return Outcome(kept, Rejected(shares))
    step = Step(INTERACTIVE if command.spec.interactive else steps.next_id, _kept(command.spec), shares, command.now_s)
    steps = steps.with_(next_id=steps.next_id + (step.id != INTERACTIVE), running=(*steps.running, step))
    return Outcome(_put(cluster, job.id, steps, command.now_s), StepCreated(job.id, step.id))


def _kept(spec: StepSpec) -> StepSpec:
    """What is kept of a step that has its place."""
    one_by_one = way_of(spec.distribution) == ARBITRARY
    return spec.with_(required_nodes=spec.required_nodes if one_by_one else None, excluded_nodes=None, features=None)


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
    return cluster.with_(steps=cluster.steps.set(job_id, steps), jobs_changed_s=now_s)


def ended(cluster: Cluster, command: StepEnded) -> Outcome:
    """Note that a step is over on some of its nodes; on the last of them what it had is free for others."""
    job = cluster.jobs.get(command.job_id)
    if job is None:
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    steps = cluster.steps.get(job.id, NO_STEPS)
    step = steps.find(command.step_id)
    if step is None:  # said twice, or of a job that has ended
        return Outcome(_with_exit_status(cluster, job, command.exit_status) if ends_with_job(job) else cluster)
    last = min(command.last, len(step.shares) - 1)
    told = (1 << last + 1) - (1 << command.first) if 0 <= command.first <= last else 0
    step = step.with_(ended=step.ended | told, exit_status=max(step.exit_status, command.exit_status))
    if step.ended.bit_count() < len(step.shares):
        running = tuple(step if each.id == step.id else each for each in steps.running)
        return Outcome(_put(cluster, job.id, steps.with_(running=running), command.now_s))
    steps = steps.with_(running=tuple(each for each in steps.running if each.id != step.id))
    steps, calls = step_ends.call_waiting(job.id, steps, command.now_s)
    cluster = _with_exit_status(cluster, job, step.exit_status)
    return Outcome(_put(cluster, job.id, steps, command.now_s), effects=calls)


def ends_with_job(job: Job) -> bool:
    """Whether steps may still be ending that ended with their job."""
    return job.is_completing and job.state.is_finished


def lost_on(cluster: Cluster, node: Node, command: RegisterNode) -> list[StepEnded]:
    """The ends of steps that a node should have and has not: their srun died before it had launched them, or their end
    was not heard. A step may wait long for its prolog, or for the files that it is sent."""
    before_s = command.now_s - LOST_AFTER_S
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
    """Send a signal to a step."""
    job = cluster.jobs.get(command.job_id)
    if job is None:
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    if job.spec.user_id != command.user_id and not is_operator(cluster, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    step = cluster.steps.get(job.id, NO_STEPS).find(command.step_id)
    if step is None:
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    return Outcome(cluster, effects=signalled(job.id, step, command.signal))


def signalled(job_id: int, step: Step, signal: int) -> tuple[Effect, ...]:
    """What sends a signal to a step; the srun of one that is killed does not wait for it for long."""
    to_nodes = SignalJob(job_id, tuple(share.node for share in step.shares), signal, step_id=step.id)
    if signal == SIGKILL and step.spec.srun.port:
        return to_nodes, CallSruns(job_id, ((step.spec.srun, step.id),))
    return (to_nodes,)
