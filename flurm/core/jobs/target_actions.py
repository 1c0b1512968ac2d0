"""Apply an action to a job, an array or selected tasks, and combine the results into one reply."""

from collections.abc import Callable

from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Done, Effect, Rejected, Results, TargetResult
from flurm.core.jobs import arrays
from flurm.core.jobs.targets import Target
from flurm.core.outcome import Outcome, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job


def apply_to_target(cluster: Cluster, target: Target, action: Callable[[Cluster, Job], Outcome]) -> Outcome:
    """Apply an action to each job that a job id expression selects, and combine the replies.

    Array tasks are split into their own records as needed.
    """
    if target.tasks is None:
        ids = [job.id for job in arrays.resolve_target(cluster, target)]
        return _apply_to_jobs(cluster, ids, action) if ids else rejected(cluster, Refusal.INVALID_JOB_ID)
    cluster_after, ids = _split_tasks(cluster, target)
    if not ids or target.tasks.bit_length() > arrays.task_id_limit(cluster, target.job_id):
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    outcome = _apply_to_jobs(cluster_after, ids, action)
    return undo_split(cluster, cluster_after, outcome) if isinstance(outcome.reply, Rejected) else outcome


@versioned
def undo_split(cluster: Cluster, after_split: Cluster, outcome: Outcome) -> Outcome:
    """Undo the split of array tasks for a rejected action, unless the action changed them despite its reply."""
    return Outcome(cluster, outcome.reply) if outcome.cluster is after_split else outcome


def _split_tasks(cluster: Cluster, target: Target) -> tuple[Cluster, list[int]]:
    """Give the selected array tasks their own job records if their meta record also holds others.

    Return the cluster and the ids of all selected records.
    """
    assert target.tasks is not None
    ids = []
    for job in arrays.resolve_target(cluster, target):
        if arrays.array_task_mask(job) & ~target.tasks:
            cluster, records = arrays.split_tasks(cluster, job, arrays.array_task_mask(job) & target.tasks)
            ids += [task.id for task in records]
        else:
            ids.append(job.id)
    return cluster, ids


def _apply_to_jobs(cluster: Cluster, ids: list[int], action: Callable[[Cluster, Job], Outcome]) -> Outcome:
    """Apply an action to each job. Reply Done or Rejected if all results agree, otherwise Results."""
    effects: list[Effect] = []
    results: list[tuple[Job, Rejected | None]] = []
    for job_id in ids:
        job = cluster.jobs[job_id]
        outcome = action(cluster, job)
        cluster = outcome.cluster
        effects.extend(outcome.effects)
        results.append((job, outcome.reply if isinstance(outcome.reply, Rejected) else None))
    rejections = [r for _, r in results if r is not None]
    if not rejections:
        return Outcome(cluster, Done(), tuple(effects))
    if len(rejections) == len(results) and len({r.code for r in rejections}) == 1:
        return Outcome(cluster, rejections[0], tuple(effects))
    reply = Results(tuple(TargetResult(arrays.format_job_id(job), r.code if r else None) for job, r in results))
    return Outcome(cluster, reply, tuple(effects))


def report_missing_tasks(cluster: Cluster, target: Target, outcome: Outcome) -> Outcome:
    """Add an INVALID_JOB_ID result to the outcome for selected tasks that the array does not have."""
    records = arrays.resolve_target(cluster, target)
    if target.tasks is None or not records:
        return outcome
    existing = 0
    for job in records:
        existing |= arrays.array_task_mask(job)
    missing = target.tasks & ~existing
    if not missing:
        return outcome
    results = outcome.reply.results if isinstance(outcome.reply, Results) else ()
    if not results:
        code = outcome.reply.code if isinstance(outcome.reply, Rejected) else None
        results = (TargetResult(str(Target(target.job_id, target.tasks & existing)), code),)
    missing_result = TargetResult(str(Target(target.job_id, missing)), Refusal.INVALID_JOB_ID)
    return outcome._replace(reply=Results((*results, missing_result)))
