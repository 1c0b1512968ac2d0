"""Step time limits (srun(1), --time). A step also ends when its job does."""

from flurm.core.commands import ExpireSteps, UpdateStep
from flurm.core.effects import Effect, ExpireStep
from flurm.core.failover_grace import is_report_delayed, step_may_have_ended
from flurm.core.outcome import Outcome, is_operator, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.steps import NO_STEPS, Step, step_id_matches


def overdue_steps(cluster: Cluster, now_s: int, leader_since_s: int = 0) -> tuple[tuple[int, int], ...]:
    """Return (job id, step id) for steps past their time limit, except those whose end report may be delayed."""
    return tuple(
        (job_id, step.id)
        for job_id, steps in cluster.steps.items()
        for step in steps.running
        if _is_overdue(step, now_s) and cluster.jobs[job_id].state is JobState.RUNNING
        if not step_may_have_ended(cluster, step, leader_since_s, now_s)
        if not all(
            is_report_delayed(cluster.nodes[name], step.start_s, _expiry_s(step), now_s)
            for name in step.unfinished_nodes
        )
    )


def _is_overdue(step: Step, now_s: int) -> bool:
    """Return whether a step has reached its time limit and is not yet being terminated for it."""
    return step.spec.time_limit_min is not None and not step.expired and now_s >= _expiry_s(step)


def _expiry_s(step: Step) -> int:
    """Return the time at which a step reaches its limit, allowing for time spent suspended."""
    return step.start_s + step.suspended_s + 60 * (step.spec.time_limit_min or 0)


def expire(cluster: Cluster, command: ExpireSteps) -> Outcome:
    """Mark overdue steps as expired and terminate them on their nodes."""
    effects: list[Effect] = []
    for job_id, step_id in command.steps:
        steps = cluster.steps.get(job_id, NO_STEPS)
        step = steps.find(step_id)
        if step is None or not _is_overdue(step, command.now_s):
            continue
        cluster = cluster.with_(steps=cluster.steps.set(job_id, steps.with_step(step.with_(expired=True))))
        effects.append(expire_effect(job_id, step))
    return Outcome(cluster, effects=tuple(effects))


def expire_effect(job_id: int, step: Step) -> ExpireStep:
    """Return the effect that terminates an expired step on the nodes where it still runs."""
    return ExpireStep(job_id, step.id, step.unfinished_nodes)


def update(cluster: Cluster, command: UpdateStep) -> Outcome:
    """Change the time limit of one step, or of all steps of a job."""
    job = cluster.jobs.get(command.job_id)
    if job is None:
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    if job.spec.user_id != command.user_id and not is_operator(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    steps = cluster.steps.get(job.id, NO_STEPS)
    if command.step_id is not None and not steps.find_matching(command.step_id):
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    running = tuple(
        step.with_(spec=step.spec.with_(time_limit_min=command.time_limit_min))
        if command.step_id is None or step_id_matches(command.step_id, step.id)
        else step
        for step in steps.running
    )
    if running == steps.running:
        return Outcome(cluster)
    changed = cluster.steps.set(job.id, steps.with_(running=running))
    return Outcome(cluster.with_(steps=changed, jobs_changed_s=command.now_s))
