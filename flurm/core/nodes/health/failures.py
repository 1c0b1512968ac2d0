"""The bounded record of the runs that recently failed on each node, which is kept with or without quarantine."""

from collections import Counter
from collections.abc import Callable

from flurm.core.records.cluster import Cluster
from flurm.core.records.fault_tolerance import JobRun, RunCause
from flurm.core.records.jobs import Job
from flurm.core.records.node_health import NodeFailure
from flurm.core.records.wait_status import split_wait_status

MAX_FAILURES_PER_NODE = 16
MAX_NODES_PER_FAILURE = 16
"""A wider run says little about any one node, so its failure is recorded for the first node only."""
IMAGE_START_FAILED, VENV_BUILD_FAILED = 125, 121
FAILURE_CAUSES = frozenset(cause for cause in RunCause if cause.is_failure) - {RunCause.IDLE_GPUS, RunCause.GPU_MEMORY}


def record_run(cluster: Cluster, job: Job, run: JobRun) -> Cluster:
    """Record a failed run on its nodes. After a success, mark the job's earlier failures on other nodes."""
    if run.cause in FAILURE_CAUSES:
        is_blameless = could_not_start_image(job, run) or could_not_build_venv(job, run)
        return cluster if is_blameless else _record_failure(cluster, job, run)
    if run.cause is RunCause.COMPLETED:
        for name in {name for earlier in job.runs for name in recorded_nodes(earlier)}.difference(run.nodes):
            cluster = update_failures(
                cluster, name, lambda each: each.job_id == job.id, succeeded_elsewhere_s=run.end_s
            )
        if cluster.settings.quarantine is not None and cluster.settings.quarantine.weighs_successes:
            for name in filter(cluster.node_failures.__contains__, run.nodes):
                cluster = _count_success(cluster, name, job.spec.user_id)
    return cluster


def could_not_start_image(job: Job, run: JobRun) -> bool:
    """Return whether a run failed to pull or start its image, which says nothing about its nodes."""
    has_status = run.cause is RunCause.EXIT and split_wait_status(run.exit_status) == (IMAGE_START_FAILED, 0)
    return has_status and job.spec.needs_runtime


def could_not_build_venv(job: Job, run: JobRun) -> bool:
    """Return whether a run failed to build its Python environment, as with a stale lock or an unreachable index."""
    has_status = run.cause is RunCause.EXIT and split_wait_status(run.exit_status) == (VENV_BUILD_FAILED, 0)
    return has_status and job.spec.code is not None and job.spec.code.venv is not None


def _count_success(cluster: Cluster, name: str, user_id: int) -> Cluster:
    """Count a user's success on a node against the failures of other users there."""
    failures = cluster.node_failures[name]
    changed = tuple(
        failure.with_(later_successes=failure.later_successes + 1)
        if failure.user_id != user_id and not failure.is_cleared and failure.later_successes < MAX_FAILURES_PER_NODE
        else failure
        for failure in failures
    )
    return cluster if changed == failures else cluster.with_(node_failures=cluster.node_failures.set(name, changed))


def recorded_nodes(run: JobRun) -> tuple[str, ...]:
    """Return the nodes on which a failed run is recorded."""
    if run.cause is RunCause.NODE_FAILURE:  # It has none if it lost its partition, or another component lost a node.
        return run.failed_nodes
    return run.nodes if len(run.nodes) <= MAX_NODES_PER_FAILURE else run.nodes[:1]


def update_failures(cluster: Cluster, name: str, matches: Callable[[NodeFailure], bool], **changes: object) -> Cluster:
    """Change fields of those failures of a node that match a predicate."""
    failures = cluster.node_failures.get(name, ())
    if not any(map(matches, failures)):
        return cluster
    changed = tuple(failure.with_(**changes) if matches(failure) else failure for failure in failures)
    return cluster.with_(node_failures=cluster.node_failures.set(name, changed))


def _record_failure(cluster: Cluster, job: Job, run: JobRun) -> Cluster:
    # Any node of a hetjob can have caused its failure. A component that has already cleaned up had at least one.
    node_count = len(run.failed_nodes) or sum(len(each.node_names) or 1 for each in cluster.components_of(job))
    failure = NodeFailure(job.id, job.spec.user_id, run.cause, run.end_s, run.exit_status, node_count=node_count)
    if cluster.settings.quarantine is None:  # Successes, which could clear it, are not tracked then.
        failure = failure.with_(is_cleared=True)
    if job.array is not None:
        failure = failure.with_(array_job_id=job.array.job_id, task_id=job.array.task_id)
    table = cluster.node_failures
    for name in filter(cluster.nodes.__contains__, recorded_nodes(run)):
        table = table.set(name, _bounded((*table.get(name, ()), failure)))
    return cluster.with_(node_failures=table)


def _bounded(failures: tuple[NodeFailure, ...]) -> tuple[NodeFailure, ...]:
    """Make room at the expense of the user with the most failures, so that one user cannot displace the others."""
    if len(failures) <= MAX_FAILURES_PER_NODE:
        return failures
    users = [failure.user_id for failure in failures]
    [(user_id, count)] = Counter(users).most_common(1)
    index = users.index(user_id) if count > MAX_FAILURES_PER_NODE // 4 else 0
    return failures[:index] + failures[index + 1 :]
