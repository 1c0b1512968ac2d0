"""The nodes that a job keeps off because it, or other jobs of its owner, failed there.

A bad node is usually the only idle one, so a mere preference would send every retry back to it. A job therefore treats
such nodes as excluded, but only for a bounded time and only if it could run without them. After that time, a retry
still takes other nodes first if they are free.

A job with a code snapshot has its checkpoints in a directory on its nodes. Once another machine has their last state,
it takes any free nodes, and merely prefers its own. Until then, and on a cluster that makes no copies, it keeps off all
other nodes, unless its own were at fault or can no longer run it. If it has lost a node other than the first, the same
holds for keeping that one as its first node, because rank 0 usually writes the checkpoints. While a directory has no
copy to restore, the job waits for its nodes even if they cannot run it. A job from `flurm continue` prefers the
nodes of the job that it continues.
"""

from collections.abc import Iterable
from typing import NamedTuple

from msgspec.structs import replace

from flurm.core.jobs.copies import unmovable_directories
from flurm.core.nodes.health.avoidance import MAX_PERIOD_S, PROBATION_S
from flurm.core.nodes.health.failures import FAILURE_CAUSES
from flurm.core.records.cluster import Cluster
from flurm.core.records.fault_tolerance import JobRun, RunCause
from flurm.core.records.jobs import Job
from flurm.core.records.wait_status import split_wait_status
from flurm.sched.cache.idle_cluster import IdleCluster
from flurm.sched.job_shapes import JobShape
from protocol import earlier_nodes
from protocol.job_directory import UNPACK_FAILED

RETRY_WAIT_S = 60
"""How long a retry waits for nodes on which it has not failed, counted from the end of its retry delay."""


class AvoidedNodes(NamedTuple):
    """The time until which a job avoids each node, by node name."""

    for_job: dict[str, int]
    """The nodes on which the job itself has failed."""
    for_user: dict[str, int]


def failed_runs(job: Job) -> list[JobRun]:
    """Return the failed runs of a job with retries, oldest first. Other requeued jobs are placed as in Slurm."""
    if not job.spec.fault_tolerance.retries:
        return []
    return [run for run in job.runs if run.cause in FAILURE_CAUSES and not run.found_no_room]


def directory_nodes(cluster: Cluster, job: Job, now_s: int) -> int:
    """Return the mask of the nodes to which a job returns for the directory of its previous run, or 0."""
    if (code := job.spec.code) is None or code.is_on_shared_storage or not job.runs:
        return 0
    last = job.runs[-1]
    could_not_unpack = last.cause is RunCause.EXIT and split_wait_status(last.exit_status) == (UNPACK_FAILED, 0)
    is_lost = last.cause is RunCause.NODE_FAILURE and not cluster.settings.has_lab_defaults
    if could_not_unpack or is_lost or last.cause is RunCause.LAUNCH_FAILURE:
        return 0
    return 0 if avoided_nodes(cluster, job, now_s).for_user.keys() & last.nodes else _mask_of(cluster, last.nodes)


def continued_nodes(cluster: Cluster, job: Job, task_id: int | None) -> int:
    """Return the mask of the nodes that have the files of the job or task that this one continues, or 0."""
    if not any(item.first_job_id for item in job.spec.inputs):
        return 0
    if task_id is None and job.array is not None:
        task_id = job.array.task_id
    return _mask_of(cluster, earlier_nodes.list_nodes(job.spec.spank_environment, task_id))


def has_last_state_copied(cluster: Cluster, job: Job) -> bool:
    """Return whether any node can give a job the files with which its last run has ended."""
    if not job.directories or unmovable_directories(cluster, job):
        return False
    # The first node may not yet have reported that the last run has begun.
    started = [run.number for run in job.runs if run.cause is not RunCause.LAUNCH_FAILURE]
    first = job.directories[0]
    return first.rank == 0 and first.run >= max(started, default=0)


def required_directory_nodes(cluster: Cluster, job: Job) -> int | None:
    """Return the mask of the only nodes on which a job finds its files, or None if it can have them anywhere."""
    if not (job.directories and unmovable_directories(cluster, job)):
        return None
    newest = max(directory.run for directory in job.directories)
    recorded = [directory.node for directory in job.directories]
    return _mask_of(cluster, next((run.nodes for run in job.runs if run.number == newest), recorded))


def surviving_first_node(cluster: Cluster, job: Job, now_s: int) -> str | None:
    """Return the first node of a run that lost another node, if the job has its directory there and may return."""
    if (code := job.spec.code) is None or code.is_on_shared_storage or not job.runs:
        return None
    if (last := job.runs[-1]).cause is not RunCause.NODE_FAILURE:
        return None
    if not last.failed_nodes or (first := last.nodes[0]) in last.failed_nodes:
        return None
    return first if first in cluster.nodes and first not in avoided_nodes(cluster, job, now_s).for_user else None


def with_first_node(cluster: Cluster, job: Job, shape: JobShape, idle: IdleCluster, now_s: int) -> JobShape:
    """Return a shape whose first node is the `surviving_first_node`, or `shape` if the job cannot run like that."""
    if (name := surviving_first_node(cluster, job, now_s)) is None or shape.static_reason is not None:
        return shape
    first = 1 << cluster.nodes[name].index
    narrowed = shape.excluding(first - 1)  # A job's nodes are in index order.
    narrowed.demand = replace(shape.demand, required=shape.demand.required | first)
    usable = _usable_nodes(narrowed, idle, now_s)
    return narrowed if not narrowed.demand.required & ~usable and idle.fits(narrowed.demand, usable) else shape


def nodes_of_runs(cluster: Cluster, runs: Iterable[JobRun]) -> int:
    """Return the mask of the nodes that may have caused these runs to fail."""
    return _mask_of(cluster, (name for run in runs for name in run.failed_nodes or run.nodes))


def avoided_nodes(cluster: Cluster, job: Job, now_s: int) -> AvoidedNodes:
    """Return the nodes that a job avoids now, provided that it can run without them."""
    entries = cluster.avoided_nodes.get(job.spec.user_id, ()) if cluster.settings.quarantine else ()
    for_job: dict[str, int] = {}
    if runs := failed_runs(job):
        ready_s = max(runs[-1].end_s, job.spec.begin_s)
        for_job = {name: ready_s + RETRY_WAIT_S for run in runs for name in run.failed_nodes or run.nodes}
        # A retry leaves the test of a suspect node to jobs that have not failed there, or it would use up its retries.
        for entry in entries:
            if entry.node in for_job:
                for_job[entry.node] = max(for_job[entry.node], min(entry.until_s + PROBATION_S, ready_s + MAX_PERIOD_S))
    return AvoidedNodes(
        {name: until_s for name, until_s in for_job.items() if until_s > now_s},
        {entry.node: entry.until_s for entry in entries if entry.until_s > now_s},
    )


def nodes_to_exclude(cluster: Cluster, job: Job, shape: JobShape, idle: IdleCluster, now_s: int) -> tuple[int, int]:
    """Return the mask of the nodes to exclude from a job's shape, and the time at which it changes (0 for never)."""
    if not job.het_components and (required := required_directory_nodes(cluster, job)) is not None:
        return shape.eligible & ~required, 0
    for_job, for_user = avoided_nodes(cluster, job, now_s)
    previous = directory_nodes(cluster, job, now_s)
    if previous and has_last_state_copied(cluster, job):
        # Its own nodes stay as good as any other, although it may have failed there.
        for_job = {name: until_s for name, until_s in for_job.items() if name not in job.runs[-1].nodes}
        previous = 0
    # The components of a heterogeneous job could each fit without the nodes, and yet not fit together.
    if not (for_job or for_user or previous) or job.het_components or shape.static_reason is not None:
        return 0, 0
    usable = _usable_nodes(shape, idle, now_s)
    if previous and idle.fits(shape.demand, usable & previous):
        return shape.eligible & ~previous, 0
    suspect, failed = _mask_of(cluster, for_user) & usable, _mask_of(cluster, for_job)
    if 2 * suspect.bit_count() > usable.bit_count():  # Jobs that fail on most nodes are themselves at fault.
        suspect = 0
    excluded = 0
    for nodes in (suspect, failed & nodes_of_runs(cluster, failed_runs(job)[-1:]), failed):
        wider = excluded | nodes & shape.eligible & ~shape.demand.required
        if wider != excluded and idle.fits(shape.demand, usable & ~wider):
            excluded = wider
    return excluded, min([*for_job.values(), *for_user.values()], default=0)


def _usable_nodes(shape: JobShape, idle: IdleCluster, now_s: int) -> int:
    """Return the mask of a shape's nodes that are in service and not reserved for others."""
    usable = shape.eligible & idle.usable
    for other in shape.constraints.overlapping(now_s, now_s + shape.duration_s):
        usable &= ~other.nodes
    return usable


def _mask_of(cluster: Cluster, names: Iterable[str]) -> int:
    """Return the mask of those of the named nodes that still exist."""
    return cluster.mask_of([name for name in names if name in cluster.nodes])
