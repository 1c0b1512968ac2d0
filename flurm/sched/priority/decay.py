"""The periodic priority update: decay usage, then recompute fair share and job priorities.

The leader runs it every PriorityCalcPeriod, and immediately after a change of partitions, nodes or the accounting
records that priorities depend on. Jobs are updated in batches so that other commands are not delayed.
Under `fair_sharing`, a cluster without jobs postpones the update, so that it does not write to disk every minute.
"""

from collections import Counter
from collections.abc import Collection
from heapq import nsmallest
from itertools import chain, islice
from zlib import crc32

from flurm.core.commands import DecayUsage, ExpireJobs, RecalculatePriorities
from flurm.core.failover_grace import job_may_have_ended
from flurm.core.policy import tres, usage
from flurm.core.policy.assoc_qos_limits import AppliedLimit, Measure
from flurm.core.policy.effective_limits import effective_limits_of
from flurm.core.policy.limit_usage import LimitUsage
from flurm.core.policy.priority import accrual_key, with_normalization
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.registry import BILLING
from flurm.core.records.scheduling import PriorityState
from flurm.sched.local_time import calendar_period_index
from flurm.sched.priority.fair_tree import ShareTree
from flurm.sched.priority.registry_inputs import registry_inputs_of
from flurm.sched.queue import is_ready

BATCH_SIZE = 500
"""The number of jobs in one command, which takes a few milliseconds to apply."""
MAX_IDS_TRIED = 20_000
MAX_JOBS_RERANKED = 5000
"""With a longer queue, a user's arrival or departure waits for the next periodic update."""
QUEUED_JOB_USAGE = 1e-6
"""The billing-seconds that a queued job counts for. They only break ties."""
MAX_POSTPONED_DECAY = 0.01
"""The share of the usage that must have decayed before a cluster without jobs records it."""


def due_priority_commands(
    cluster: Cluster, now_s: int, dampening: int = 1, leader_since_s: int = 0
) -> list[DecayUsage | RecalculatePriorities | ExpireJobs]:
    """Return the commands due for the periodic priority update, or an empty list.

    During a recalculation, this is the next batch of jobs. Otherwise it is usage decay, plus expiry of jobs that have
    used up a TRES-minutes limit. `dampening` is FairShareDampeningFactor, and `leader_since_s` is when this controller
    became leader.
    """
    settings, last = cluster.scheduling.priorities, cluster.priority_state
    if last.calculated_through is not None:
        batch, is_last = _next_batch(
            last.calculated_through, cluster.pending, cluster.active if "calculate_running" in settings.flags else ()
        )
        return [RecalculatePriorities(tuple(batch), is_last, now_s=now_s)]
    basis = _basis_of(cluster, dampening)
    is_period_over = abs(now_s - (last.calculated_s or cluster.configured_s)) >= settings.period_s
    is_time = is_period_over and not _can_postpone(cluster, now_s, leader_since_s)
    has_usage = cluster.accounting.backend != "nobody" and (cluster.usage or cluster.qos_usage or cluster.active)
    is_due = (is_time or basis != last.basis) if settings.weights else is_time and has_usage
    if not (is_due or _is_reset_now(cluster, now_s)):
        return []
    decay = _decay_factor(cluster, now_s)
    updated = usage.charge_and_decay(cluster, now_s, decay).with_(
        priority_state=PriorityState(now_s, totals=last.totals)
    )
    command = DecayUsage(
        last.calculated_s, decay, _compute_priority_state(updated, now_s, dampening).with_(basis=basis), now_s=now_s
    )
    exhausted = map(cluster.jobs.__getitem__, _jobs_over_minutes_limit(updated, now_s))
    expired_ids = tuple(job.id for job in exhausted if not job_may_have_ended(cluster, job, leader_since_s, now_s))
    return [command, ExpireJobs(expired_ids, now_s=now_s)] if expired_ids else [command]


def _can_postpone(cluster: Cluster, now_s: int, leader_since_s: int) -> bool:
    """Return whether a periodic update would change nothing that matters. The next one makes up for its decay."""
    if not cluster.settings.fair_sharing or cluster.pending or cluster.active:
        return False
    if not leader_since_s <= cluster.priority_state.calculated_s <= now_s:
        return False  # A new leader would take the gap for an outage (`failover_grace`), or the clock was set back.
    return not (cluster.usage or cluster.qos_usage) or _decay_factor(cluster, now_s) > 1 - MAX_POSTPONED_DECAY


def _basis_of(cluster: Cluster, dampening: int) -> str:
    """Return a fingerprint of the definitions and rules that job priorities depend on."""
    basis = f"{cluster.shape_version} {registry_inputs_of(cluster).checksum} {cluster.partitions_changed_s} {dampening}"
    if cluster.settings.fair_sharing and len(cluster.pending) <= MAX_JOBS_RERANKED:
        users = sorted({key.user_id for key in cluster.submitted})
        basis += f" users={crc32(str(users).encode())}" if users[1:] else ""
    return f"{basis} per-partition"  # The suffix is part of the stored basis since machine version 4.


def _next_batch(last_id: int, pending: Collection[int], running: Collection[int]) -> tuple[list[int], bool]:
    """Return up to BATCH_SIZE pending or running job IDs that follow `last_id`, and whether no more remain."""
    # Trying the next IDs avoids a scan of all jobs, except at a long gap and at the end.
    nearby_ids = range(last_id + 1, last_id + 1 + min(len(pending) + len(running), MAX_IDS_TRIED))
    batch = [*islice((job_id for job_id in nearby_ids if job_id in pending or job_id in running), BATCH_SIZE)]
    if len(batch) == BATCH_SIZE or (batch and batch[-1] > last_id + MAX_IDS_TRIED // 2):
        return batch, False
    batch = nsmallest(BATCH_SIZE, (job_id for job_id in chain(pending, running) if job_id > last_id))
    return batch, len(batch) < BATCH_SIZE


def _decay_factor(cluster: Cluster, now_s: int) -> float:
    """Return the fraction of fair-share usage left since the last priority update; 0 after a reset."""
    settings, since_s = cluster.scheduling.priorities, cluster.priority_state.calculated_s or now_s
    if (
        _is_reset_now(cluster, now_s)
        if settings.reset == "now"
        else calendar_period_index(settings.reset, now_s) > calendar_period_index(settings.reset, since_s)
    ):
        return 0.0
    return float(0.5 ** (max(0, now_s - since_s) / settings.half_life_s)) if settings.half_life_s else 1.0


def _is_reset_now(cluster: Cluster, now_s: int) -> bool:
    """Return whether PriorityUsageResetPeriod=NOW was loaded after the last priority update."""
    if cluster.scheduling.priorities.reset != "now":
        return False
    if cluster.configured_s != cluster.priority_state.calculated_s:
        return cluster.priority_state.calculated_s < cluster.configured_s <= now_s
    # Within the same second, the update's `shape_version` shows which came first.
    return not cluster.priority_state.basis.startswith(f"{cluster.shape_version} ")


def _compute_priority_state(cluster: Cluster, now_s: int, dampening: int) -> PriorityState:
    """Compute the fair-share factors, accrual cutoffs and normalization values for job priorities."""
    if cluster.scheduling.priorities.weights is None:
        return PriorityState(now_s)
    shares = dict(sorted(ShareTree(_with_expected_usage(cluster, now_s), dampening).factors().items()))
    return with_normalization(
        cluster,
        PriorityState(
            now_s, fair_shares=shares, first_not_accruing=_accrual_cutoffs(cluster, now_s), calculated_through=0
        ),
    )


def _with_expected_usage(cluster: Cluster, now_s: int) -> Cluster:
    """Under `fair_sharing`, add the usage that running jobs will have at the next update, and a trace for each job.

    Otherwise a user whose sweep has only just begun would tie with a user who has one job, and win by being first.
    """
    if not cluster.settings.fair_sharing:
        return cluster
    table = usage.charge_and_decay(cluster, now_s + cluster.scheduling.priorities.period_s).usage
    for key, submitted in cluster.submitted.items():
        for row in effective_limits_of(cluster, key, key.partition.partition(",")[0]).lineage[:1]:
            used = table.get(row.id, {})
            table = table.set(row.id, used | {BILLING: used.get(BILLING, 0.0) + QUEUED_JOB_USAGE * submitted.count})
    return cluster.with_(usage=table)


def _accrual_cutoffs(cluster: Cluster, now_s: int) -> dict[str, int]:
    """Return the first job ID that may not accrue age priority, per set of jobs with the same limits.

    The keys come from `accrual_key`. The oldest jobs accrue, as many as the accrual limits allow in all their
    partitions and QOS.
    """
    if not (cluster.accounting.enforces_limits and registry_inputs_of(cluster).has_accrual_limits):
        return {}
    accruing, cutoffs, bounds_by_key = Counter[object](), dict[str, int](), dict[str, list[AppliedLimit]]()
    for job in map(cluster.jobs.__getitem__, sorted(cluster.pending)):
        if (key := accrual_key(job)) in cutoffs:
            continue
        if (bounds := bounds_by_key.get(key)) is None:
            bounds = bounds_by_key[key] = _accrual_limits(cluster, job)
        if any(accruing[bound.group] >= bound.amount for bound in bounds):
            cutoffs[key] = job.id
        elif bounds and is_ready(job, now_s):
            accruing.update({bound.group for bound in bounds})
    return cutoffs


def _accrual_limits(cluster: Cluster, job: Job) -> list[AppliedLimit]:
    """Return the accrual limits of a pending job in all its partitions and QOS."""
    return [
        bound
        for spec in job.spec.for_each_qos()
        for name in job.possible_partitions
        for bound in effective_limits_of(cluster, spec, name).bounds
        if bound.limit.measure is Measure.ACCRUING
    ]


def _jobs_over_minutes_limit(cluster: Cluster, now_s: int) -> tuple[int, ...]:
    """Return the IDs of running jobs that have exhausted a group TRES-minutes limit.

    This applies only without `safe` enforcement, where jobs start while any minutes remain.
    """
    if not cluster.accounting.enforces_limits or "safe" in cluster.accounting.enforced:
        return ()
    if not registry_inputs_of(cluster).has_usage_limits:
        return ()
    limit_usage = LimitUsage(cluster, now_s)
    return tuple(
        job.id
        for job in map(cluster.jobs.__getitem__, sorted(cluster.active))
        if job.state is JobState.RUNNING and job.allocation
        and (limits := effective_limits_of(cluster, job.spec, job.partition)).qos_value("usage_factor", 1) and any(
            bound.limit.measure is Measure.MINUTES_SPENT and limit_usage.minutes_spent(bound) >= bound.amount
            and tres.allocated_tres(cluster, job.spec, job.partition, job.allocation).get(bound.tres)
            for bound in limits.bounds
        )
    )  # fmt: skip
