"""The priority factors of pending jobs, for `sprio`."""

from __future__ import annotations

import msgspec

from flurm.bridge import authorization
from flurm.bridge.context import Context
from flurm.bridge.handler_results import RpcResponse
from flurm.core.policy.priority import factors_of
from flurm.core.policy.tres import parse_weights
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Partition
from flurm.sched.queue import is_ready
from protocol import messages as wire
from protocol.constants import NICE_OFFSET, NO_VAL, MessageType, ShowFlag
from protocol.messages.stats import PriorityFactors, PriorityFactorsObject

__all__ = ["priority_factors"]


def priority_factors(request: wire.PriorityFactorsRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_PRIORITY_FACTORS: return one record per job and partition.

    Clients after 22.05 filter the records themselves.
    """
    cluster, query = context.cluster, request.request
    running = cluster.active if "calculate_running" in cluster.scheduling.priorities.flags else ()
    ids = sorted((*cluster.pending, *running)) if cluster.settings.priority_type == "multifactor" else []
    records = [
        _build_factors_record(cluster, job, cluster.partitions[name])
        for job in authorization.filter_visible_jobs(context, map(cluster.jobs.__getitem__, ids), ShowFlag.ALL)
        if is_ready(job, context.now_s) or job.id in running
        if job.id in (query.job_id_list or [job.id]) and job.spec.user_id in (query.uid_list or [job.spec.user_id])
        for name in (job.spec.partitions if job.is_pending else (job.partition,))
        if name in cluster.partitions and name in (query.partitions or name).split(",")
    ]
    return MessageType.RESPONSE_PRIORITY_FACTORS, wire.PriorityFactorsResponse(records)


def _build_factors_record(cluster: Cluster, job: Job, partition: Partition) -> PriorityFactorsObject:
    """Build sprio's record of a job in one partition: its priority factors, or its direct priority."""
    spec, weights = job.spec, cluster.scheduling.priorities.weights
    direct, factors = job.priority, PriorityFactors(priority_site=NICE_OFFSET, nice=NICE_OFFSET)
    if weights is not None and not job.has_fixed_priority:
        values, tres_weights = factors_of(cluster, job, partition), parse_weights(weights.tres or "")
        direct, factors = 0, PriorityFactors(
            *values[:-1], NICE_OFFSET + spec.site_factor, [*values.tres.values()], [*values.tres],
            [tres_weights[name] for name in values.tres], NICE_OFFSET + spec.nice,
        )  # fmt: skip
    return PriorityFactorsObject(
        spec.account, job.id, wire.StepId(job_id=job.id, step_id=NO_VAL, step_het_comp=NO_VAL), partition.name, direct,
        factors, spec.qos, spec.user_id, tres_cnt=len(factors.tres_names), **msgspec.structs.asdict(factors),
    )  # fmt: skip
