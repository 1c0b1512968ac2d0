"""Why a job waits, in sentences, from the same data that decided it (`flurm scheduler debug-job ID`)."""

from __future__ import annotations

import msgspec

from flurm.core.federation.orders import may_start
from flurm.core.jobs.arrays import shown_id
from flurm.core.places.names import compress
from flurm.core.places.placement import Free, place, wanted_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.sched.admission import GroupsOf, admitted
from flurm.sched.plan import Plan, plan
from flurm.sched.queue import partitions_to_try, queue_order
from flurm.sched.shapes import shape_of
from flurm.sched.timeline import YEAR_S
from flurm.sched.why import is_expected, why
from flurm.sched.why_no_room import counted


class Explanation(msgspec.Struct, frozen=True):
    """What was found about one job: the sentences, and the numbers behind them."""

    job_id: int
    sentences: tuple[str, ...]
    position: int | None = None
    """Place in the queue, from 0; None where it is not in the queue."""
    starts_now: bool = False
    reason: str | None = None
    start_s: int = 0


def explain(
    cluster: Cluster, job_id: int, now_s: int, *, depth: int = 1, groups_of: GroupsOf = lambda _: frozenset()
) -> Explanation:
    """Run the pass that would run now and tell what it makes of the job."""
    job = cluster.jobs.get(job_id)
    if job is None:
        return Explanation(job_id, (no_such_job(job_id),))
    if not job.is_pending:
        return Explanation(job_id, (why(cluster, job, {}, now_s),))
    cluster, order, outlooks = admitted(cluster, queue_order(cluster, now_s), groups_of)
    job = cluster.jobs[job_id]
    if job_id not in order:
        job = job.with_(reason=next((each.reason for each in outlooks if each.job_id == job_id), job.reason))
        return Explanation(job_id, (why(cluster, job, {}, now_s),), reason=str(job.reason))
    position = order.index(job_id)
    decided = plan(cluster, order, now_s, depth=depth)
    rank = f"at position {position + 1} of {len(order)} in the queue"
    sentences = [f"Job {shown_id(job)} is {rank}, with priority {job.priority}."]
    for name in partitions_to_try(cluster, job):
        sentences += _in_partition(cluster, job, cluster.partitions[name], now_s) if name in cluster.partitions else []
    starts_now, reason, start_s = _fate(decided, job)
    sentences[1:1] = [] if starts_now else [why(cluster, job, decided.verdicts, now_s)]
    if starts_now and job.tie is not None and not may_start(cluster, job):
        sentences.append("Resources are available, but the job needs permission to start from its origin cluster.")
        return Explanation(job_id, tuple(sentences), position, reason=str(Reason.FED_JOB_LOCK))
    verdict = decided.verdicts.get(job_id)
    is_told = verdict is None or is_expected(cluster, job, verdict, now_s)
    sentences.append(_verdict(starts_now, reason, start_s if is_told else 0, now_s))
    return Explanation(job_id, tuple(sentences), position, starts_now, reason, start_s)


def no_such_job(job_id: int | str) -> str:
    """What is said of a number or a task that nothing has."""
    return f"There is no job {job_id}."


def _in_partition(cluster: Cluster, job: Job, partition: Partition, now_s: int) -> list[str]:
    """What the partition as such says to the job: its state, its limits, its nodes now and when idle."""
    free = Free.of(cluster)
    shape = shape_of(cluster, free.layout, wanted_of(job.spec), partition)
    demand, name = shape.demand, partition.name
    if not partition.starts_jobs:
        return [f"Partition {name} is {'DOWN' if partition.state else 'INACTIVE'} and does not start jobs."]
    if shape.standing is not None:
        return [f"Partition {name} cannot run the job as configured: {shape.standing.reason}."]
    most = "" if demand.max_nodes >= UNLIMITED else f" (at most {demand.max_nodes})"
    cpus = max(demand.cpus, demand.padded * demand.min_nodes)
    wants = f"{counted(cpus, 'CPU')} on at least {counted(demand.min_nodes, 'node')}{most}"
    usable = shape.eligible & free.usable
    down = compress(free.layout.names_in(shape.eligible & ~usable))
    excluded = f" (out of service: {down})" if down else ""
    fits = place(demand, free, shape.eligible) is not None
    how_long = "without a time limit" if shape.duration_s == YEAR_S else f"for {shape.duration_s // 60} minutes"
    said = [
        f"In partition {name} the job needs {wants}, {how_long}.",
        f"{shape.eligible.bit_count()} of {partition.node_mask.bit_count()} nodes match the request; "
        f"{usable.bit_count()} of them are in service{excluded}, with {free.cores_in(usable)} free cores.",
    ]
    if fits:
        return [*said, "Enough resources are free for the job to start now."]
    idle = place(demand, Free.empty(free.layout, free.usable), shape.eligible) is not None
    return [
        *said,
        "The matching nodes are busy." if idle else "The job cannot start until more nodes return to service.",
    ]


def _fate(decided: Plan, job: Job) -> tuple[bool, str | None, int]:
    if any(start.job_id == job.id for start in decided.starts):
        return True, None, 0
    for outlook in decided.outlooks:
        if outlook.job_id == job.id:
            return False, outlook.text or str(outlook.reason), outlook.start_s
    return False, job.reason_text or str(job.reason), job.start_s


def _verdict(starts_now: bool, reason: str | None, start_s: int, now_s: int) -> str:
    if starts_now:
        return "The next scheduling cycle will start the job."
    when = f"; it is expected to start in {max(0, start_s - now_s)} seconds" if start_s else ""
    return f"The next scheduling cycle will leave the job pending ({reason}){when}."
