"""The priority factors of pending jobs, for `sprio`."""

from operator import attrgetter
from typing import Any

from msgspec.structs import astuple

from flurm.bridge import authorization
from flurm.bridge.context import Context
from flurm.bridge.handler_results import RpcResponse
from flurm.bridge.info.priority_listing import factors_body
from flurm.core.policy.priority import factors_of
from flurm.core.policy.tres import parse_weights
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Partition
from flurm.sched.queue import is_ready
from flurm.util.throttle import backing_off
from protocol import messages as wire
from protocol.chunked_body import Chunk
from protocol.codec import pack
from protocol.constants import NICE_OFFSET, NO_VAL, MessageType, PrivateData, ShowFlag
from protocol.messages.stats import PriorityFactors, PriorityFactorsObject

_FACTOR_INPUTS = attrgetter(
    *("spec", "state", "flags", "partition", "priority", "has_fixed_priority"),
    *("eligible_s", "accrue_s", "resubmitted_s", "submit_s", "retries_used"),
)
"""The attributes of a job, other than its ID, on which its records depend."""
_MAX_SIMILAR_JOBS = 256


def priority_factors(request: wire.PriorityFactorsRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_PRIORITY_FACTORS: return one record per job, partition and QOS.

    Clients after 22.05 filter the records themselves.
    """
    cluster, query, cache = context.cluster, request.request, context.response_cache
    is_private = authorization.is_hidden_from_caller(context, PrivateData.JOBS)
    if cluster.settings.priority_type != "multifactor":
        body = factors_body([], [])
    elif is_private or query.job_id_list or query.uid_list or query.partitions:
        jobs = _requested_jobs(context, query.job_id_list or [], query.uid_list or [])
        encode = _FactorsEncoder(context, cluster, query.partitions).encode
        chunks = [encode(job) for job in backing_off(authorization.filter_visible_jobs(context, jobs, ShowFlag.ALL))]
        body = factors_body(chunks, [sum(map(len, chunk)) for chunk in chunks])
    else:
        body = cache.encode_priorities(
            cluster, context.version, context.now_s, lambda state: _FactorsEncoder(context, state, None).encode
        )
    return MessageType.RESPONSE_PRIORITY_FACTORS, body


def _requested_jobs(context: Context, job_ids: list[int], user_ids: list[int]) -> list[Job]:
    """Return the jobs with these IDs and owners in ID order, possibly without some that the caller may not see.

    An empty list matches all jobs.
    """
    cluster, cache, users = context.cluster, context.response_cache, set(user_ids)
    if job_ids:
        jobs = list(filter(None, map(cluster.jobs.get, set(job_ids))))
    elif authorization.sees_only_own_jobs(context):
        jobs = cache.ordered_jobs(cluster, context.uid)
    else:
        jobs = cache.ordered_jobs(cluster, user_ids[0] if len(users) == 1 else None)
    return sorted((job for job in jobs if not users or job.spec.user_id in users), key=attrgetter("id"))


class _FactorsEncoder:
    """An encoder of the records of one response, which computes the factors of similar jobs once."""

    def __init__(self, context: Context, cluster: Cluster, partitions: str | None) -> None:
        """Prepare to list jobs in the given comma-separated partitions, or in all of them."""
        self._cluster, self._version, self._now_s = cluster, context.version, context.now_s
        self._running = cluster.active if "calculate_running" in cluster.scheduling.priorities.flags else ()
        self._partitions = set(cluster.partitions).intersection(
            partitions.split(",") if partitions else cluster.partitions
        )
        self._similar: dict[object, list[PriorityFactorsObject]] = {}

    def encode(self, job: Job) -> Chunk:
        """Return a job's encoded records, or none if `sprio` does not show it."""
        if not ((is_ready(job, self._now_s) and job.id in self._cluster.pending) or job.id in self._running):
            return ()
        if (records := self._similar.get(key := _FACTOR_INPUTS(job))) is None:
            if len(self._similar) >= _MAX_SIMILAR_JOBS:
                self._similar.clear()
            records = self._similar[key] = self._build_records(job)
        encoded = []
        for record in records:
            record.job_id = record.step_id.job_id = job.id
            encoded.append(pack(record, self._version))
        return tuple(encoded)

    def _build_records(self, job: Job) -> list[PriorityFactorsObject]:
        """Build a job's record for each of its requested partitions and QOS."""
        return [
            _build_factors_record(self._cluster, job, self._cluster.partitions[name], qos)
            for name in (job.spec.partitions if job.is_pending else (job.partition,))
            if name in self._partitions
            for qos in job.possible_qos
        ]


def _build_factors_record(cluster: Cluster, job: Job, partition: Partition, qos: str | None) -> PriorityFactorsObject:
    """Build sprio's record of a job in one partition and QOS: its priority factors, or its direct priority."""
    spec, weights = job.spec, cluster.scheduling.priorities.weights
    direct, factors = job.priority, PriorityFactors(priority_site=NICE_OFFSET, nice=NICE_OFFSET)
    if weights is not None and not job.has_fixed_priority:
        values, tres_weights = factors_of(cluster, job, partition, qos), parse_weights(weights.tres or "")
        direct, factors = 0, PriorityFactors(
            *values[:-1], NICE_OFFSET + spec.site_factor, [*values.tres.values()], [*values.tres],
            [tres_weights[name] for name in values.tres], NICE_OFFSET + spec.nice,
        )  # fmt: skip
    *leading, names, name_weights, nice = astuple(factors)  # 22.05 has the same fields inline, with a TRES count.
    inline: list[Any] = [*leading, len(names), names, name_weights, nice]
    return PriorityFactorsObject(
        spec.account, job.id, wire.StepId(job_id=job.id, step_id=NO_VAL, step_het_comp=NO_VAL), partition.name, direct,
        factors, qos, spec.user_id, *inline,
    )  # fmt: skip
