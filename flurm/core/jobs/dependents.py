"""Re-evaluate dependent jobs after each command, but only for the targets that changed.

A job cancelled for an unsatisfiable dependency (sbatch(1), --kill-on-invalid-dep) may have dependents of its own, so
evaluation repeats until nothing changes.
"""

from collections.abc import Iterable

from immutables import Map

from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Effect, JobEnded, ScheduleSoon
from flurm.core.jobs import arrays, dependencies
from flurm.core.jobs.dependencies import DependencyEvaluator
from flurm.core.jobs.submission import with_pending_reason
from flurm.core.records.cluster import Cluster
from flurm.core.records.dependency_index import ALL_TASKS, DependencyTarget
from flurm.core.records.enums import JobState, Reason
from flurm.core.records.jobs import Job
from flurm.core.records.tables import put_job
from flurm.core.scripts import mail


@versioned
def propagate_changes(cluster: Cluster, now_s: int) -> tuple[Cluster, tuple[Effect, ...]]:
    """Re-evaluate the dependents of all changed jobs until stable. Return the cluster and the effects."""
    effects: list[Effect] = []
    while cluster.changed_targets:
        changed, cluster = cluster.changed_targets, cluster.with_(changed_targets=Map())
        waiting = {job_id for key, tasks in changed.items() for job_id in affected_dependents(cluster, key, tasks)}
        cluster, new_effects = reevaluate(cluster, sorted(waiting), now_s, changed)
        effects += new_effects
    return cluster, tuple(effects)


@versioned
def affected_dependents(cluster: Cluster, key: DependencyTarget, tasks: int) -> Iterable[int]:
    """Return the ids of the jobs whose dependencies a change to the job or singleton `key` may affect.

    `tasks` is the mask of the array tasks that changed. Among singletons, only the earliest can become eligible. A job
    that waits for a nonexistent task follows the whole array.
    """
    waiting = cluster.dependents_by_target.get(key)
    if waiting is None:
        return ()
    if not isinstance(key, int):
        return [job.id for job in dependencies.earliest_submission(cluster, key) if job.id in waiting]
    unchanged = dependencies.known_tasks(cluster, key) & ~tasks
    return [job_id for job_id, task in waiting.items() if task == ALL_TASKS or not unchanged >> task & 1]


def reevaluate(
    cluster: Cluster, job_ids: Iterable[int], now_s: int, changed: Map[DependencyTarget, int] | None = None
) -> tuple[Cluster, list[Effect]]:
    """Update the dependencies and pending reasons of jobs, cancelling unsatisfiable ones if configured.

    If `changed` is given, only dependencies on those targets are evaluated.
    """
    evaluator = DependencyEvaluator(cluster, now_s, changed)
    jobs: list[Job] = []
    for job_id in job_ids:
        job = cluster.jobs[job_id]
        cluster, records = _split_diverged_tasks(cluster, job, evaluator, now_s) if job.priority else (cluster, [job])
        jobs += records
    effects: list[Effect] = []
    may_start = False
    for job in jobs:
        cluster, updated = mail.notify_invalid_dependency(
            cluster, with_pending_reason(cluster, job, now_s, evaluator), now_s
        )
        should_cancel = should_kill_unsatisfied(cluster, updated)
        if should_cancel:
            updated = updated.with_(state=JobState.CANCELLED, start_s=now_s, end_s=now_s)
            effects.append(JobEnded(job.id, updated.state.name))
        if updated != job:
            cluster = put_job(cluster, updated).with_(jobs_changed_s=now_s)
            may_start = may_start or not updated.dependencies
        if should_cancel:
            cluster = mail.notify_end(cluster, updated, now_s)
    return cluster, [*effects, ScheduleSoon()] if may_start else effects


def evaluate_before_purge(cluster: Cluster, purged: Iterable[Job], now_s: int) -> Cluster:
    """Record the results of jobs about to be purged in their held dependents, which cannot check later."""
    ids = (other_id for job in purged for other_id in (job.id, job.array.job_id if job.array else job.id))
    target_ids = (
        {other_id for other_id in ids if other_id in cluster.dependents_by_target}
        if cluster.dependents_by_target
        else set()
    )
    evaluator = DependencyEvaluator(cluster, now_s, target_ids)
    for job_id in sorted(
        {
            other_id
            for key in target_ids
            for other_id in cluster.dependents_by_target[key]
            if not cluster.jobs[other_id].priority
        }
    ):
        cluster, records = _split_diverged_tasks(cluster, cluster.jobs[job_id], evaluator, now_s)
        for job in records:
            cluster = put_job(
                cluster, job.with_(dependencies=dependencies.evaluate_job(cluster, job, now_s, evaluator)[0])
            )
    return cluster


def _split_diverged_tasks(
    cluster: Cluster, job: Job, evaluator: DependencyEvaluator, now_s: int
) -> tuple[Cluster, list[Job]]:
    """Split off array tasks whose aftercorr state differs from the largest group's.

    Return the cluster and all resulting records.
    """
    if job.array is None or job.array.task_id is not None:
        return cluster, [job]
    groups = evaluator.group_tasks(job)
    if len(groups) == 1:
        return cluster, [job]
    largest = max(groups, key=int.bit_count)
    cluster, split_records = arrays.split_tasks(cluster, job, job.array.waiting & ~largest)
    return cluster.with_(jobs_changed_s=now_s), [cluster.jobs[job.id], *split_records]


def should_kill_unsatisfied(cluster: Cluster, job: Job) -> bool:
    """Return whether a pending job must be cancelled because its dependency can never be satisfied."""
    if job.reason is not Reason.DEPENDENCY_NEVER_SATISFIED or not job.is_pending:
        return False
    requested = job.spec.kill_invalid_dependency
    return cluster.settings.kill_invalid_dependency if requested is None else requested
