"""Job dependencies across the clusters of a federation.

A job's origin knows how it ended, wherever it ran. The origin of a dependent job therefore sends its dependencies to
the origins of their targets, which keep a *watch* and report changes. A singleton waits until every member has reported
once that it has no earlier job with the same user and name.
"""

from flurm.core.federation import outbox
from flurm.core.federation.outbox import federation_of
from flurm.core.jobs import dependencies, dependents
from flurm.core.jobs.dependencies import FAILED, FULFILLED, UNFULFILLED, DependencyEvaluator
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.dependency_index import SINGLETON
from flurm.core.records.enums import JobState
from flurm.core.records.federation import cluster_bit, origin_of
from flurm.core.records.federation_messages import DependencyUpdate, RemoteDependencies
from flurm.core.records.jobs import Dependency, Job, JobSpec, Script
from flurm.core.records.tables import put_job


def on_job_changed(cluster: Cluster, previous: Job | None, job: Job) -> Cluster:
    """Notify siblings when a local job gains remote dependencies or no longer has any."""
    for sibling in federation_of(cluster).siblings:
        before, after = (
            _dependencies_for_sibling(cluster, previous, sibling),
            _dependencies_for_sibling(cluster, job, sibling),
        )
        if not set(after) <= set(before) or (before and not after):
            cluster = _send_watch_request(cluster, job, sibling, after)
    return cluster


def resend_all(cluster: Cluster, sibling: int) -> Cluster:
    """Resend to a sibling all unfulfilled dependencies that it must evaluate."""
    for job in map(cluster.jobs.__getitem__, sorted(cluster.dependent)):
        if remote := _dependencies_for_sibling(cluster, job, sibling):
            cluster = _send_watch_request(cluster, job, sibling, remote)
    return cluster


def fail_for_sibling(cluster: Cluster, sibling: int) -> Cluster:
    """Fail all unfulfilled dependencies on the jobs of a departing sibling.

    Outside a federation, those jobs would otherwise be mistaken for purged ones.
    """

    def fail_if_on_sibling(dependency: Dependency) -> Dependency:
        """Return the dependency as failed if it still waits for a job of the departing sibling."""
        return (
            dependency.with_(state=FAILED)
            if dependency.state == UNFULFILLED and origin_of(dependency.job_id) == sibling
            else dependency
        )

    for job in map(cluster.jobs.__getitem__, sorted(cluster.dependent)):
        if (updated := tuple(map(fail_if_on_sibling, job.dependencies))) != job.dependencies:
            cluster = put_job(cluster, job.with_(dependencies=updated))
    return cluster


def _send_watch_request(cluster: Cluster, job: Job, sibling: int, remote: tuple[Dependency, ...]) -> Cluster:
    """Ask a sibling to watch a job's dependencies, or mark it as needing a sync if its outbox is full."""
    if outbox.is_full(cluster, sibling):
        return outbox.update_channel(cluster, sibling, is_behind=True)
    return outbox.send(cluster, sibling, RemoteDependencies(job.id, job.spec.user_id, job.script.name, remote))


def _dependencies_for_sibling(cluster: Cluster, job: Job | None, sibling: int) -> tuple[Dependency, ...]:
    """Return the unfulfilled dependencies of a pending local job that the sibling must evaluate."""
    if job is None or job.state is not JobState.PENDING or origin_of(job.id) != federation_of(cluster).own:
        return ()
    return tuple(
        dependency.with_(agreed=0)
        for dependency in job.dependencies
        if dependency.state == UNFULFILLED
        and (
            sibling in dependencies.unconfirmed_siblings(cluster, job, dependency)
            or _is_evaluated_by(cluster, dependency, sibling)
        )
    )


def _is_evaluated_by(cluster: Cluster, dependency: Dependency, sibling: int) -> bool:
    """Return whether the dependency targets a remote job that originates on the sibling."""
    return origin_of(dependency.job_id) == sibling and dependencies.is_remote(cluster, dependency)


def handle_results(cluster: Cluster, job: Job, sibling: int, message: DependencyUpdate, now_s: int) -> Outcome:
    """Apply the dependency states reported by a sibling, and re-evaluate the pending job."""
    if not job.dependencies or job.state is not JobState.PENDING:
        return Outcome(cluster)
    states = {_dependency_key(dependency): dependency.state for dependency in message.dependencies}

    def with_reported_state(dependency: Dependency) -> Dependency:
        """Return the dependency updated with the sibling's result, if that sibling is responsible for it."""
        state = states.get(_dependency_key(dependency), UNFULFILLED)
        if dependency.kind == SINGLETON:
            return (
                dependency.with_(agreed=dependency.agreed | cluster_bit(sibling)) if state == FULFILLED else dependency
            )
        return (
            dependency.with_(state=state)
            if origin_of(dependency.job_id) == sibling and dependency.state == UNFULFILLED
            else dependency
        )

    cluster = put_job(cluster, job.with_(dependencies=tuple(map(with_reported_state, job.dependencies))))
    cluster, effects = dependents.reevaluate(cluster, [job.id], now_s)
    return Outcome(cluster, effects=tuple(effects))


def _dependency_key(dependency: Dependency) -> tuple[object, ...]:
    """Return what identifies a dependency regardless of state: (kind, job id, task id, delay)."""
    return dependency.kind, dependency.job_id, dependency.task_id, dependency.delay_min


def add_watch(cluster: Cluster, message: RemoteDependencies, now_s: int) -> Cluster:
    """Start tracking a federation sibling's job dependencies on local jobs, and report known results.

    This replaces any earlier request for the same job. At most MaxJobCount jobs are tracked.
    """
    local_id, watches = federation_of(cluster).own, cluster.remote_dependencies
    local = tuple(
        dependency
        for dependency in message.dependencies
        if dependency.kind == SINGLETON or origin_of(dependency.job_id) == local_id
    )
    watches = watches.delete(message.job_id) if message.job_id in watches else watches
    if not local or len(watches) >= cluster.settings.max_job_count:
        return cluster.with_(remote_dependencies=watches)
    watched = message.with_(dependencies=dependencies.mark_whole_arrays(cluster, local))
    cluster = cluster.with_(remote_dependencies=watches.set(message.job_id, watched))
    return _report_if_changed(cluster, watched, _evaluate_watch(watched, DependencyEvaluator(cluster, now_s)))


def has_updates(cluster: Cluster, now_s: int) -> bool:
    """Return whether a dependency tracked for a federation sibling has a new state to report."""
    evaluator = DependencyEvaluator(cluster, now_s)
    return any(
        _evaluate_watch(watched, evaluator) != watched.dependencies for watched in cluster.remote_dependencies.values()
    )


def report_updates(cluster: Cluster, now_s: int) -> Cluster:
    """Tell federation siblings which of their dependencies on local jobs are satisfied or failed."""
    evaluator = DependencyEvaluator(cluster, now_s)
    for _, watched in sorted(cluster.remote_dependencies.items()):
        cluster = _report_if_changed(cluster, watched, _evaluate_watch(watched, evaluator))
    return cluster


def _evaluate_watch(watched: RemoteDependencies, evaluator: DependencyEvaluator) -> tuple[Dependency, ...]:
    """Return a remote federated job's dependencies on local jobs, with their current states."""
    placeholder = Job(watched.job_id, JobSpec(watched.user_id), Script(watched.name))
    return tuple(evaluator.evaluate(placeholder, dependency) for dependency in watched.dependencies)


def _report_if_changed(cluster: Cluster, watched: RemoteDependencies, results: tuple[Dependency, ...]) -> Cluster:
    """Send changed dependency states to a remote job's origin, and stop tracking once all resolve."""
    if results == watched.dependencies:
        return cluster
    job_id, watches = watched.job_id, cluster.remote_dependencies
    is_open = any(dependency.state == UNFULFILLED for dependency in results)
    watches = watches.set(job_id, watched.with_(dependencies=results)) if is_open else watches.delete(job_id)
    return outbox.send(cluster.with_(remote_dependencies=watches), origin_of(job_id), DependencyUpdate(job_id, results))
