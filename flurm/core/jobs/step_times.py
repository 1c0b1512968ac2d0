"""Time limits of steps (srun(1), --time): a step ends with its job at the latest, and before it where srun wants it."""

from flurm.core.commands import ExpireSteps, UpdateStep
from flurm.core.effects import Effect, ExpireStep
from flurm.core.hearing import cannot_tell, step_may_have_ended
from flurm.core.outcome import Outcome, is_operator, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.steps import NO_STEPS, Step, means


def due(cluster: Cluster, now_s: int, in_charge_s: int = 0) -> tuple[tuple[int, int], ...]:
    """Ids, of job and step, of those whose time is up."""
    return tuple(
        (job_id, step.id)
        for job_id, steps in cluster.steps.items()
        for step in steps.running
        if _is_due(step, now_s) and cluster.jobs[job_id].state is JobState.RUNNING
        if not step_may_have_ended(cluster, step, in_charge_s, now_s)
        if not all(cannot_tell(cluster.nodes[name], step.start_s, _end_s(step), now_s) for name in step.busy_on)
    )


def _is_due(step: Step, now_s: int) -> bool:
    return step.spec.time_limit_min is not None and not step.expired and now_s >= _end_s(step)


def _end_s(step: Step) -> int:
    return step.start_s + step.stood_s + 60 * (step.spec.time_limit_min or 0)


def expire(cluster: Cluster, command: ExpireSteps) -> Outcome:
    """Have the nodes of these steps end them."""
    effects: list[Effect] = []
    for job_id, step_id in command.steps:
        steps = cluster.steps.get(job_id, NO_STEPS)
        step = steps.find(step_id)
        if step is None or not _is_due(step, command.now_s):
            continue
        cluster = cluster.with_(steps=cluster.steps.set(job_id, steps.with_step(step.with_(expired=True))))
        effects.append(end_in_time(job_id, step))
    return Outcome(cluster, effects=tuple(effects))


def end_in_time(job_id: int, step: Step) -> ExpireStep:
    """What the nodes of a step are told whose time is up."""
    return ExpireStep(job_id, step.id, step.busy_on)


def update(cluster: Cluster, command: UpdateStep) -> Outcome:
    """Change the time limit of one step, or of all steps of a job."""
    job = cluster.jobs.get(command.job_id)
    if job is None:
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    if job.spec.user_id != command.user_id and not is_operator(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    steps = cluster.steps.get(job.id, NO_STEPS)
    if command.step_id is not None and not steps.named(command.step_id):
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    running = tuple(
        step.with_(spec=step.spec.with_(time_limit_min=command.time_limit_min))
        if command.step_id is None or means(command.step_id, step.id)
        else step
        for step in steps.running
    )
    if running == steps.running:
        return Outcome(cluster)
    changed = cluster.steps.set(job.id, steps.with_(running=running))
    return Outcome(cluster.with_(steps=changed, jobs_changed_s=command.now_s))
