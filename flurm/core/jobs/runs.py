"""The run history of jobs.

Every run ends in `lifecycle.finish` or `lifecycle.requeue`, and both call `record_run` once. Rules that react to the
end of a run, whatever happens to the job next, belong there.
"""

from flurm.core.compat.dispatch import versioned
from flurm.core.nodes.health import avoidance, failures
from flurm.core.records.cluster import Cluster
from flurm.core.records.fault_tolerance import JobRun, RunCause
from flurm.core.records.jobs import Job
from flurm.core.records.wait_status import split_wait_status

MAX_RUNS = 10
"""The number of ended runs that a job remembers."""
MIN_RUNS, MAX_NODE_NAMES = 3, 2560
"""A wide job remembers fewer runs, because each one lists its nodes. Accounting keeps all of them."""
MISSING_DIRECTORY = 125
"""The exit code of a task that cannot enter its working directory."""


@versioned
def record_run(
    cluster: Cluster, job: Job, cause: RunCause, failed_nodes: tuple[str, ...], now_s: int
) -> tuple[Cluster, Job]:
    """Append the run that is ending to the job's history. The caller stores the returned job.

    `job` still has the state, the allocation and the restart count of that run.
    """
    is_first_success = cause is RunCause.COMPLETED and not job.runs
    if is_first_success and cluster.settings.quarantine is None:
        return cluster, job
    run = JobRun(
        job.restarts, cause, job.start_s, max(now_s, job.start_s), job.node_names, job.exit_status, failed_nodes
    )
    if cause is RunCause.IDLE_GPUS:
        run = run.with_(idle_gpus=job.idle_gpus)
    if job.id in cluster.steps:
        run = run.with_(peak_memory_bytes=cluster.steps[job.id].peak_memory_bytes)
    if job.full_disk is not None:  # It says nothing about the health of the nodes.
        return cluster, job.with_(runs=_bounded((*job.runs, run.with_(full_disk=job.full_disk))), full_disk=None)
    if lacked_directory(cluster, job, run):
        return cluster, job.with_(runs=_bounded((*job.runs, run)))
    cluster = failures.record_run(cluster, job, run)
    if cluster.settings.quarantine is not None:
        cluster = avoidance.follow_run(cluster, job, run)
    return cluster, job if is_first_success else job.with_(runs=_bounded((*job.runs, run)))


@versioned
def lacked_directory(cluster: Cluster, job: Job, run: JobRun) -> bool:
    """Return whether a run ended like one that cannot enter its working directory, for which no node is to blame."""
    has_status = run.cause is RunCause.EXIT and split_wait_status(run.exit_status) == (MISSING_DIRECTORY, 0)
    return has_status and job.spec.code is None and cluster.settings.has_lab_defaults


def _bounded(runs: tuple[JobRun, ...]) -> tuple[JobRun, ...]:
    runs = runs[-MAX_RUNS:]
    while len(runs) > MIN_RUNS and sum(len(run.nodes) for run in runs) > MAX_NODE_NAMES:
        runs = runs[1:]
    return runs
