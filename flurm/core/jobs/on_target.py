"""Carrying out what a user wants of a job, of an array or of some of its tasks, and telling how it went for each."""

from collections.abc import Callable

from flurm.core.effects import Done, Effect, Rejected, Result, Results
from flurm.core.jobs import arrays
from flurm.core.jobs.targets import Target
from flurm.core.outcome import Outcome, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job


def on_target(cluster: Cluster, target: Target, act: Callable[[Cluster, Job], Outcome]) -> Outcome:
    """Carry out an action on each record that a user means, and gather the answers."""
    if target.tasks is None:
        ids = [job.id for job in arrays.records_named(cluster, target)]
        return _on_jobs(cluster, ids, act) if ids else rejected(cluster, Refusal.INVALID_JOB_ID)
    cluster_after, ids = _split_tasks(cluster, target)
    if not ids or target.tasks.bit_length() > arrays.task_bound(cluster, target.job_id):
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    outcome = _on_jobs(cluster_after, ids, act)
    is_done_anyway = outcome.cluster is not cluster_after and cluster.machine_version >= 2
    if isinstance(outcome.reply, Rejected) and not is_done_anyway:
        return Outcome(cluster, outcome.reply)  # the tasks stay in one record
    return outcome


def _split_tasks(cluster: Cluster, target: Target) -> tuple[Cluster, list[int]]:
    """Records of their own for the tasks that are meant, where others wait with them; the ids of all that are meant."""
    assert target.tasks is not None
    ids = []
    for job in arrays.records_named(cluster, target):
        if arrays.tasks_of(job) & ~target.tasks:
            cluster, own = arrays.split_all(cluster, job, arrays.tasks_of(job) & target.tasks)
            ids += [task.id for task in own]
        else:
            ids.append(job.id)
    return cluster, ids


def _on_jobs(cluster: Cluster, ids: list[int], act: Callable[[Cluster, Job], Outcome]) -> Outcome:
    effects: list[Effect] = []
    results: list[tuple[Job, Rejected | None]] = []
    for job_id in ids:
        job = cluster.jobs[job_id]
        outcome = act(cluster, job)
        cluster = outcome.cluster
        effects.extend(outcome.effects)
        results.append((job, outcome.reply if isinstance(outcome.reply, Rejected) else None))
    refused = [r for _, r in results if r is not None]
    if not refused:
        return Outcome(cluster, Done(), tuple(effects))
    if len(refused) == len(results) and len({r.code for r in refused}) == 1:
        return Outcome(cluster, refused[0], tuple(effects))
    reply = Results(tuple(Result(arrays.label(job), r.code if r else None) for job, r in results))
    return Outcome(cluster, reply, tuple(effects))


def with_missing(cluster: Cluster, target: Target, outcome: Outcome) -> Outcome:
    """The same outcome, telling as well which of the tasks that are meant an array has not, or no longer, got."""
    records = arrays.records_named(cluster, target)
    if target.tasks is None or not records:
        return outcome
    known = 0
    for job in records:
        known |= arrays.tasks_of(job)
    missing = target.tasks & ~known
    if not missing:
        return outcome
    told = outcome.reply.results if isinstance(outcome.reply, Results) else ()
    if not told:
        code = outcome.reply.code if isinstance(outcome.reply, Rejected) else None
        told = (Result(str(Target(target.job_id, target.tasks & known)), code),)
    gone = Result(str(Target(target.job_id, missing)), Refusal.INVALID_JOB_ID)
    return outcome._replace(reply=Results((*told, gone)))
