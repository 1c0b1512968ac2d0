"""What the priorities of waiting jobs are made of: sprio."""

from __future__ import annotations

import msgspec

from flurm.bridge import rights
from flurm.bridge.calls import Answer
from flurm.bridge.context import Context
from flurm.core.policy.priority import factors_of
from flurm.core.policy.tres import weights_in
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Partition
from flurm.sched.queue import is_ready
from protocol import messages as wire
from protocol.constants import NICE_OFFSET, NO_VAL, MessageType, ShowFlag
from protocol.messages.stats import PriorityFactors, PriorityFactorsObject

__all__ = ["answer"]


def answer(request: wire.PriorityFactorsRequest, context: Context) -> Answer:
    """REQUEST_PRIORITY_FACTORS: a line for each job and partition. Clients after 22.05 choose among them themselves."""
    cluster, asked = context.cluster, request.request
    running = cluster.active if "calculate_running" in cluster.scheduling.priorities.flags else ()
    ids = sorted((*cluster.pending, *running)) if cluster.settings.priority_type == "multifactor" else []
    found = [
        _shown(cluster, job, cluster.partitions[name])
        for job in rights.listed_jobs(context, map(cluster.jobs.__getitem__, ids), ShowFlag.ALL)
        if is_ready(job, context.now_s) or job.id in running
        if job.id in (asked.job_id_list or [job.id]) and job.spec.user_id in (asked.uid_list or [job.spec.user_id])
        for name in (job.spec.partitions if job.is_pending else (job.partition,))
        if name in cluster.partitions and name in (asked.partitions or name).split(",")
    ]
    return MessageType.RESPONSE_PRIORITY_FACTORS, wire.PriorityFactorsResponse(found)


def _shown(cluster: Cluster, job: Job, partition: Partition) -> PriorityFactorsObject:
    spec, weights = job.spec, cluster.scheduling.priorities.weights
    direct, factors = job.priority, PriorityFactors(priority_site=NICE_OFFSET, nice=NICE_OFFSET)
    if weights is not None and not job.has_fixed_priority:
        found, of_tres = factors_of(cluster, job, partition), weights_in(weights.tres or "")
        direct, factors = 0, PriorityFactors(
            *found[:-1], NICE_OFFSET + spec.site_factor, [*found.tres.values()], [*found.tres],
            [of_tres[name] for name in found.tres], NICE_OFFSET + spec.nice,
        )  # fmt: skip
    return PriorityFactorsObject(
        spec.account, job.id, wire.StepId(job_id=job.id, step_id=NO_VAL, step_het_comp=NO_VAL), partition.name, direct,
        factors, spec.qos, spec.user_id, tres_cnt=len(factors.tres_names), **msgspec.structs.asdict(factors),
    )  # fmt: skip
