"""Detailed explanation of why a job is pending (`flurm scheduler debug-job ID`)."""

import msgspec

from flurm.core.federation.command_wrappers import can_start_locally
from flurm.core.jobs.arrays import format_squeue_id
from flurm.core.policy.active_job_index import ActiveJobIndex
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.select.node_names import compress
from flurm.core.select.placement import FreeResources, resource_request_of, select_nodes
from flurm.sched.backfill import backfill_depth
from flurm.sched.block_use import BlockUse
from flurm.sched.diagnostics.pending_reason import explain_pending, has_meaningful_start
from flurm.sched.job_shapes import build_shape
from flurm.sched.partition_access import GroupLookup, admit_queue
from flurm.sched.plan import Plan, plan
from flurm.sched.queue import partitions_to_try, queue_order
from flurm.sched.timeline import YEAR_S
from flurm.util.terminal_text import pluralize


class Explanation(msgspec.Struct, frozen=True):
    """A job's scheduling diagnosis: readable sentences and the values behind them."""

    job_id: int
    sentences: tuple[str, ...]
    position: int | None = None
    """The zero-based queue position, or None if the job is not in the queue."""
    starts_now: bool = False
    reason: str | None = None
    start_s: int = 0


def explain_job(
    cluster: Cluster,
    job_id: int,
    now_s: int,
    *,
    depth: int | None = None,
    groups_of: GroupLookup = lambda _: frozenset(),
) -> Explanation:
    """Run a scheduling cycle without applying it, and explain the outcome for one job.

    `depth` is the number of backfill reservations per partition, by default as configured.
    `groups_of` returns a uid's Unix groups.
    """
    job = cluster.jobs.get(job_id)
    if job is None:
        return Explanation(job_id, (format_unknown_job(job_id),))
    if not job.is_pending:
        return Explanation(job_id, (explain_pending(cluster, job, {}, now_s),))
    cluster, order, updates = admit_queue(cluster, queue_order(cluster, now_s), groups_of)
    job = cluster.jobs[job_id]
    if job_id not in order:
        job = job.with_(reason=next((update.reason for update in updates if update.job_id == job_id), job.reason))
        return Explanation(job_id, (explain_pending(cluster, job, {}, now_s),), reason=str(job.reason))
    position = order.index(job_id)
    result = plan(cluster, order, now_s, depth=backfill_depth(cluster) if depth is None else depth)
    rank = f"at position {position + 1} of {len(order)} in the queue"
    sentences = [f"Job {format_squeue_id(job)} is {rank}, with priority {job.priority}."]
    for name in partitions_to_try(cluster, job):
        sentences += (
            _describe_partition_fit(cluster, job, cluster.partitions[name], now_s) if name in cluster.partitions else []
        )
    starts_now, reason, start_s = _outcome_in_plan(result, job)
    sentences[1:1] = [] if starts_now else [explain_pending(cluster, job, result.verdicts, now_s)]
    if starts_now and job.federation is not None and not can_start_locally(cluster, job):
        sentences.append("Resources are available, but the job needs permission to start from its origin cluster.")
        return Explanation(job_id, tuple(sentences), position, reason=str(Reason.FED_JOB_LOCK))
    pending = result.verdicts.get(job_id)
    show_start = pending is None or has_meaningful_start(cluster, job, pending, now_s)
    sentences.append(_format_outcome(starts_now, reason, start_s if show_start else 0, now_s))
    return Explanation(job_id, tuple(sentences), position, starts_now, reason, start_s)


def format_unknown_job(job_id: int | str) -> str:
    """Return the message for a job or array task that does not exist."""
    return f"There is no job {job_id}."


def _describe_partition_fit(cluster: Cluster, job: Job, partition: Partition, now_s: int) -> list[str]:
    """Return sentences on whether a partition's state, limits and nodes allow the job to start."""
    free = FreeResources.from_cluster(cluster)
    shape = build_shape(cluster, free.layout, resource_request_of(job.spec), partition)
    demand, name = shape.demand, partition.name
    if not partition.starts_jobs:
        return [f"Partition {name} is {'DOWN' if partition.state else 'INACTIVE'} and does not start jobs."]
    if shape.static_reason is not None:
        return [f"Partition {name} cannot run the job as configured: {shape.static_reason.reason}."]
    max_text = "" if demand.max_nodes >= UNLIMITED else f" (at most {demand.max_nodes})"
    cpus = max(demand.cpus, demand.padded_cpus * demand.min_nodes)
    request_text = f"{pluralize(cpus, 'CPU')} on at least {pluralize(demand.min_nodes, 'node')}{max_text}"
    usable = shape.eligible & free.usable
    down = compress(free.layout.names_in(shape.eligible & ~usable))
    excluded = f" (out of service: {down})" if down else ""
    closed = BlockUse(cluster, ActiveJobIndex(cluster), now_s, now_s + 1).closed_at(demand.exclusive_in, now_s)
    fits = select_nodes(demand, free, shape.eligible & ~closed) is not None
    duration_text = "without a time limit" if shape.duration_s == YEAR_S else f"for {shape.duration_s // 60} minutes"
    sentences = [
        f"In partition {name} the job needs {request_text}, {duration_text}.",
        f"{shape.eligible.bit_count()} of {partition.node_mask.bit_count()} nodes match the request; "
        f"{usable.bit_count()} of them are in service{excluded}, with {free.cores_in(usable)} free cores.",
    ]
    if fits:
        return [*sentences, "Enough resources are free for the job to start now."]
    fits_idle = select_nodes(demand, FreeResources.all_idle(free.layout, free.usable), shape.eligible) is not None
    return [
        *sentences,
        "The matching nodes are busy." if fits_idle else "The job cannot start until more nodes return to service.",
    ]


def _outcome_in_plan(result: Plan, job: Job) -> tuple[bool, str | None, int]:
    """Return a job's outcome in a plan as (starts now, pending reason, expected start time)."""
    if any(start.job_id == job.id for start in result.starts):
        return True, None, 0
    for update in result.outlooks:
        if update.job_id == job.id:
            return False, update.text or str(update.reason), update.start_s
    return False, job.reason_text or str(job.reason), job.start_s


def _format_outcome(starts_now: bool, reason: str | None, start_s: int, now_s: int) -> str:
    """Return a sentence that states what the next scheduling cycle will do with the job."""
    if starts_now:
        return "The next scheduling cycle will start the job."
    when = f"; it is expected to start in {max(0, start_s - now_s)} seconds" if start_s else ""
    return f"The next scheduling cycle will leave the job pending ({reason}){when}."
