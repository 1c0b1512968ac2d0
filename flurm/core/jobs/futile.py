"""Dependencies that are refused when they are asked for: nothing that their user meant could come of them."""

from collections.abc import Sequence

from flurm.core.effects import Rejected
from flurm.core.jobs import dependencies
from flurm.core.records.awaiting import SINGLETON
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Dependency, Job
from flurm.core.records.ties import origin_of

__all__ = ["circular", "unknown"]

_BY_OUTCOME = ("afterok", "afternotok")


def unknown(cluster: Cluster, asked: tuple[Dependency, ...]) -> Rejected | None:
    """Nobody can say how a job has ended that is forgotten or never was; the one that asks would start at once."""
    look, own = dependencies.Look(cluster, 0), cluster.federation and cluster.federation.own
    for each in dependencies.on(cluster, asked):
        is_from_here = each.job_id <= cluster.settings.max_job_id or origin_of(each.job_id) == own
        if each.kind in _BY_OUTCOME and is_from_here and not look.targets(each):
            return Rejected(Refusal.DEPENDENCY)
    return None


def circular(cluster: Cluster, jobs: Sequence[Job], asked: tuple[Dependency, ...]) -> Rejected | None:
    """Whether these jobs would wait for themselves, or for others that wait for them."""
    look, own = dependencies.Look(cluster, 0), {job.id for job in jobs}
    reached = list(dependencies.on(cluster, asked))
    named, directly = {(each.job_id, each.task_id) for each in reached}, len(reached)
    for number, condition in enumerate(reached):  # which grows meanwhile
        for other in look.targets(condition) if condition.kind != SINGLETON else ():
            if other.state is not JobState.PENDING:
                continue
            if other.id in own and not _is_one_of_many(other, condition):
                return Rejected(Refusal.DEPENDENCY if number < directly else Refusal.CIRCULAR_DEPENDENCY)
            for each in other.dependencies:
                if (each.job_id, each.task_id) not in named:
                    named.add((each.job_id, each.task_id))
                    reached.append(each)
    return None


def _is_one_of_many(job: Job, condition: Dependency) -> bool:
    """A task may wait for another one with which it still shares a record."""
    return condition.task_id is not None and job.array is not None and job.array.task_id is None
