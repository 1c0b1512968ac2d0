"""Rules of machine version 1: job dependencies."""

from collections.abc import Container, Iterable

from immutables import Map

from flurm.core.compat.dispatch import as_of
from flurm.core.effects import Effect
from flurm.core.jobs import dependencies, dependents
from flurm.core.records.bits import EMPTY
from flurm.core.records.cluster import Cluster
from flurm.core.records.dependency_index import DependencyTarget
from flurm.core.records.jobs import ArrayTask, Dependency, Job


def cancel_tasks(cluster: Cluster, array: ArrayTask, tasks: int) -> ArrayTask:
    """Forget array tasks that are cancelled while pending, so that they do not count for dependents."""
    return array.with_(waiting=array.waiting & ~tasks, cancelled=EMPTY)


def has_special_exit(cluster: Cluster, targets: list[Job]) -> bool:
    """Ignore SPECIAL_EXIT, so that it does not satisfy `afternotok`."""
    return False


def array_end_states(cluster: Cluster, dependency: Dependency) -> set[str]:
    """Evaluate the array's records instead of its index. The time is irrelevant to these dependencies."""
    return dependencies.DependencyEvaluator(cluster, now_s=0).record_states(dependency)


def is_per_task(cluster: Cluster, job: Job, dependency: Dependency) -> bool:
    """Make each task with `aftercorr` wait for the whole array instead of its own counterpart."""
    return False


def blocks_singleton(cluster: Cluster, others: Iterable[Job], job: Job) -> bool:
    """Wait only for records with a lower id, not for whole submissions or for later ones that are running."""
    return any(other.id < job.id for other in others)


def state_without_target(cluster: Cluster, dependency: Dependency) -> str:
    """Forget that a dependency had failed once its target is purged."""
    return dependencies.FAILED if dependency.kind == "afternotok" else dependencies.FULFILLED


def is_delay_over(cluster: Cluster, dependency: Dependency, start_s: int, now_s: int) -> bool:
    """Compare the start time with the clock even if `after` has no delay."""
    return now_s >= start_s + 60 * dependency.delay_min


def has_ended(cluster: Cluster, target: Job) -> bool:
    """Wait for the target's nodes, but not for its EpilogSlurmctld."""
    return target.state.is_finished and not target.completing


def propagate_changes(cluster: Cluster, now_s: int) -> tuple[Cluster, tuple[Effect, ...]]:
    """Re-evaluate every dependent job after each command, whether or not its targets changed."""
    cluster, effects = dependents.reevaluate(cluster.with_(changed_targets=Map()), sorted(cluster.dependent), now_s)
    cluster, later_effects = as_of(2, dependents.propagate_changes)(cluster, now_s)
    return cluster, (*effects, *later_effects)


def affected_dependents(cluster: Cluster, key: DependencyTarget, tasks: int) -> Iterable[int]:
    """Return all dependents of the target, whichever tasks changed."""
    return cluster.dependents_by_target.get(key) or ()


def awaited_job_ids(cluster: Cluster) -> Container[object]:
    """Allow the reuse of a job id on which another job depends."""
    return ()


def mark_dependencies_satisfied(cluster: Cluster, job: Job, now_s: int) -> Job:
    """Keep the eligible time that the job had while it waited for its dependencies."""
    return job
