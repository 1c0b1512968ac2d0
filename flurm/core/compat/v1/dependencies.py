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
    """Forget array tasks that are cancelled while pending, so that they do not count for dependents.

    This is the old rule of state machine version 1.
    """
    return array.with_(waiting=array.waiting & ~tasks, cancelled=EMPTY)


def has_special_exit(cluster: Cluster, targets: list[Job]) -> bool:
    """Ignore SPECIAL_EXIT, so that it does not satisfy `afternotok`.

    This is the old rule of state machine version 1.
    Always returns False.
    """
    return False


def array_end_states(cluster: Cluster, dependency: Dependency) -> set[str]:
    """Return a dependency's states for the tasks of its target array, from job records, not the index.

    The time is irrelevant to these dependencies. This is the old rule of state machine version 1.
    """
    return dependencies.DependencyEvaluator(cluster, now_s=0).record_states(dependency)


def is_per_task(cluster: Cluster, job: Job, dependency: Dependency) -> bool:
    """Make each task with `aftercorr` wait for the whole array instead of its own counterpart.

    This is the old rule of state machine version 1.
    Always returns False.
    """
    return False


def blocks_singleton(cluster: Cluster, others: Iterable[Job], job: Job) -> bool:
    """Return whether a job with a singleton dependency must wait for one of `others` with a lower id.

    It does not wait for whole submissions or for later ones that are running. This is the old rule of state machine
    version 1.
    """
    return any(other.id < job.id for other in others)


def state_without_target(cluster: Cluster, dependency: Dependency) -> str:
    """Return a dependency's state once its target job is purged, forgetting any earlier failure.

    This is the old rule of state machine version 1.
    """
    return dependencies.FAILED if dependency.kind == "afternotok" else dependencies.FULFILLED


def is_delay_over(cluster: Cluster, dependency: Dependency, start_s: int, now_s: int) -> bool:
    """Return whether the delay of an `after` dependency has passed, by the clock even if it is zero.

    This is the old rule of state machine version 1.
    """
    return now_s >= start_s + 60 * dependency.delay_min


def has_ended(cluster: Cluster, target: Job) -> bool:
    """Return whether a dependency's target job has ended and left its nodes, ignoring EpilogSlurmctld.

    This is the old rule of state machine version 1.
    """
    return target.state.is_finished and not target.completing


def propagate_changes(cluster: Cluster, now_s: int) -> tuple[Cluster, tuple[Effect, ...]]:
    """Re-evaluate every dependent job after each command, whether or not its targets changed.

    This is the old rule of state machine version 1.
    """
    cluster, effects = dependents.reevaluate(cluster.with_(changed_targets=Map()), sorted(cluster.dependent), now_s)
    cluster, later_effects = as_of(2, dependents.propagate_changes)(cluster, now_s)
    return cluster, (*effects, *later_effects)


def affected_dependents(cluster: Cluster, key: DependencyTarget, tasks: int) -> Iterable[int]:
    """Return all dependents of the target, whichever tasks changed.

    This is the old rule of state machine version 1.
    """
    return cluster.dependents_by_target.get(key) or ()


def awaited_job_ids(cluster: Cluster) -> Container[object]:
    """Allow the reuse of a job id on which another job depends.

    This is the old rule of state machine version 1.
    """
    return ()


def mark_dependencies_satisfied(cluster: Cluster, job: Job, now_s: int) -> Job:
    """Keep the eligible time that the job had while it waited for its dependencies.

    This is the old rule of state machine version 1.
    Returns `job` unchanged.
    """
    return job
