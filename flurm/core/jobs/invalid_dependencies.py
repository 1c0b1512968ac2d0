"""Reject dependencies that cannot work as intended: unknown targets and cycles."""

from collections.abc import Sequence

from flurm.core.effects import Rejected
from flurm.core.jobs import dependencies
from flurm.core.records.cluster import Cluster
from flurm.core.records.dependency_index import SINGLETON
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.federation import origin_of
from flurm.core.records.jobs import Dependency, Job

_OUTCOME_KINDS = ("afterok", "afternotok")


def check_unknown_targets(cluster: Cluster, requested: tuple[Dependency, ...]) -> Rejected | None:
    """Reject afterok and afternotok on a purged or nonexistent local job, whose result is unknown."""
    evaluator, local_id = dependencies.DependencyEvaluator(cluster, 0), cluster.federation and cluster.federation.own
    for dependency in dependencies.mark_whole_arrays(cluster, requested):
        is_local = dependency.job_id <= cluster.settings.max_job_id or origin_of(dependency.job_id) == local_id
        if dependency.kind in _OUTCOME_KINDS and is_local and not evaluator.targets(dependency):
            return Rejected(Refusal.DEPENDENCY)
    return None


def check_cycles(cluster: Cluster, jobs: Sequence[Job], requested: tuple[Dependency, ...]) -> Rejected | None:
    """Reject dependencies that would make the jobs wait for themselves, directly or indirectly."""
    evaluator, job_ids = dependencies.DependencyEvaluator(cluster, 0), {job.id for job in jobs}
    reached = list(dependencies.mark_whole_arrays(cluster, requested))
    visited, direct_count = {(dependency.job_id, dependency.task_id) for dependency in reached}, len(reached)
    for index, condition in enumerate(reached):  # breadth-first search: the list grows
        for other in evaluator.targets(condition) if condition.kind != SINGLETON else ():
            if other.state is not JobState.PENDING:
                continue
            if other.id in job_ids and not _targets_unsplit_task(other, condition):
                return Rejected(Refusal.DEPENDENCY if index < direct_count else Refusal.CIRCULAR_DEPENDENCY)
            for dependency in other.dependencies:
                if (dependency.job_id, dependency.task_id) not in visited:
                    visited.add((dependency.job_id, dependency.task_id))
                    reached.append(dependency)
    return None


def _targets_unsplit_task(job: Job, condition: Dependency) -> bool:
    """Return whether a dependency names one task that is still in the array meta record `job`.

    The array's other tasks may depend on that task without forming a cycle.
    """
    return condition.task_id is not None and job.array is not None and job.array.task_id is None
