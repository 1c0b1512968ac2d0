"""Estimates of when and where a job would start (`sbatch --test-only`, `squeue --start`).

As in slurmctld, the request is treated as first in the queue. It uses the nodes that are up, and either waits for
running jobs and backfill reservations or preempts jobs. Partition states and time limits are ignored.
"""

from bisect import bisect_left
from collections.abc import Callable
from functools import partial
from itertools import product
from operator import attrgetter, itemgetter
from typing import NamedTuple

from flurm.core.jobs.access_checks import first_violated_limit
from flurm.core.jobs.accounts import partition_allows_account, partition_allows_qos
from flurm.core.policy.effective_limits import effective_limits_of
from flurm.core.policy.mcs import label_for_nodes
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason, Refusal
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.resources import NO_RESOURCES
from flurm.core.records.state_cache import StateCache
from flurm.core.reservations.access import reservation_names
from flurm.core.select import features, licenses
from flurm.core.select.exclusive_user import NodeUsers, needs_user_exclusive
from flurm.core.select.gres_request import InvalidGresError
from flurm.core.select.node_names import NodeListError, has_unknown_nodes
from flurm.core.select.placement import (
    Demand,
    FreeResources,
    NodeLayout,
    ResourceRequest,
    demand_of,
    eligible_for,
    infeasibility_of,
    resource_request_of,
)
from flurm.sched.job_shapes import JobShape, build_shape, limit_to_deadline, max_duration_s
from flurm.sched.mcs import NodeLabels
from flurm.sched.preemption import Preemptor
from flurm.sched.queue import partitions_to_try
from flurm.sched.reservations import ReservationCalendar, ReservationConstraints
from flurm.sched.timeline import Start, Timeline

_PLANNED_DEMANDS = StateCache[tuple[ResourceRequest, str], Demand](
    "node_order shape_version daemons_version machine_version partitions settings", 64
)


class Forecast(NamedTuple):
    """A request's expected start time, node mask, partition and CPU count."""

    start_s: int
    nodes: int
    partition: str
    cpus: int
    victims: tuple[int, ...] = ()
    """The jobs that it would preempt."""


def will_run(cluster: Cluster, request: JobSpec | Job, now_s: int) -> Forecast | Refusal:
    """Return a request's earliest start over all its partitions and reservations, or an error."""
    if isinstance(request, JobSpec) and has_unknown_nodes(cluster, request.excluded_nodes):
        return Refusal.INVALID_NODE_NAME
    job = request if isinstance(request, Job) else Job(0, request, partition=_default_partition(cluster))
    if job.spec.time_min_min:
        job = job.with_(spec=job.spec.with_(time_limit_min=job.spec.time_min_min))
    layout = NodeLayout(cluster)
    calendar = ReservationCalendar(cluster, now_s)
    best: Forecast | None = None
    refusal = Refusal.INVALID_PARTITION_NAME
    for name, reservation in product(_usable_partitions(cluster, job), reservation_names(job.spec) or (None,)):
        if name not in cluster.partitions:
            continue
        constraints = calendar.constraints_for(reservation, calendar.borrowable_by(job.spec))
        opens_s = now_s if reservation is None else calendar.earliest_start_s(reservation, job.spec, name) or now_s
        timed = job.with_(spec=limit_to_deadline(cluster, job, cluster.partitions[name], now_s))
        run_s = max_duration_s(resource_request_of(timed.spec), cluster.partitions[name])
        from_s = _licenses_available_s(cluster, job.spec, calendar, constraints, max(opens_s, job.spec.begin_s), run_s)
        result = _forecast_in_partition(cluster, layout, timed, name, from_s, constraints, is_now=from_s <= now_s)
        if isinstance(result, Forecast) and constraints.has_ended(result.start_s):
            result = Refusal.RESERVATION_INVALID
        if isinstance(result, Refusal):
            refusal = result
        elif best is None or result.start_s < best.start_s:
            best = result
    return refusal if best is None else best


def _usable_partitions(cluster: Cluster, job: Job) -> list[str]:
    """Return the job's partitions except those ruled out by access rules or permanent limits.

    A filter that would leave no partition is not applied.
    """
    spec, names = job.spec, partitions_to_try(cluster, job)
    allowed = [
        partition.name
        for partition in filter(None, map(cluster.partitions.get, names))
        if partition_allows_account(cluster, spec, partition)
        and partition_allows_qos(spec, partition)
        and (spec.reservation or not partition.requires_reservation)
    ]
    return [name for name in allowed if first_violated_limit(cluster, spec, name) is None] or allowed or names


def _licenses_available_s(
    cluster: Cluster,
    spec: JobSpec,
    calendar: ReservationCalendar,
    constraints: ReservationConstraints,
    from_s: int,
    run_s: int,
) -> int:
    """Return the first time from `from_s` at which jobs and reservations leave enough licenses free."""
    if not spec.licenses:
        return from_s
    choices, released = [*map(licenses.requested, licenses.alternatives(spec.licenses))], NO_RESOURCES
    ends = [
        (job.end_s, job.spec.licenses) for job in map(cluster.jobs.__getitem__, cluster.active) if job.spec.licenses
    ]
    license_constraints = ReservationConstraints(
        others=tuple(item for item in constraints.others if item.reservation.licenses)
    )
    ends += [(from_s, ""), *((end_s, "") for _, end_s in license_constraints.next_windows(from_s))]
    for end_s, held in sorted(ends, key=itemgetter(0)):
        time_s, released = max(from_s, end_s), released + licenses.requested(held)
        if any(
            item.fits(calendar.available_licenses(license_constraints, run_s, time_s) + released) for item in choices
        ):
            break
    return time_s


def _forecast_in_partition(
    cluster: Cluster,
    layout: NodeLayout,
    job: Job,
    name: str,
    now_s: int,
    constraints: ReservationConstraints,
    *,
    is_now: bool,
) -> Forecast | Refusal:
    """Return a job's earliest start in one partition from `now_s` on, or an error.

    `is_now` is false if `now_s` is a future time.
    """
    partition, request = cluster.partitions[name], resource_request_of(job.spec)
    relaxed = effective_limits_of(cluster, job.spec, name).relax_partition(partition)
    partition = partition.with_(min_nodes=relaxed.min_nodes, max_nodes=relaxed.max_nodes)
    known_features = {
        feature for node, _ in layout.node_types for feature in (*node.features, *(node.active_features or ()))
    }
    refusal = features.check(request.features, known_features)
    if refusal is not None:
        return refusal
    try:
        demand = demand_of(cluster, request, partition)
    except KeyError, NodeListError:
        return Refusal.INVALID_NODE_NAME
    misfit = infeasibility_of(layout, request, demand, partition)
    if misfit is not None and misfit.reason is not Reason.PARTITION_TIME_LIMIT:
        return Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    # For a future time, assume that all jobs due by then have ended.
    timeline = Timeline(cluster, now_s, FreeResources.from_cluster(cluster, layout), soon_s=None if is_now else now_s)
    eligible = eligible_for(layout, demand, partition)
    # As in slurmctld, consider only the nodes that a request names, even if it wants more nodes.
    if demand.required:
        eligible &= demand.required
    preemptor, shape = Preemptor(cluster, timeline), build_shape(cluster, layout, request, partition, constraints)
    ignored, is_user_exclusive = (
        preemptor.ignorable_suspended_jobs(job, shape),
        needs_user_exclusive(request, partition),
    )
    by_user = None
    if is_user_exclusive or any(node.owner is not None for node in layout.nodes):
        by_user = NodeUsers(cluster, timeline.soon_s).closed_to(job.spec.user_id, exclusive=is_user_exclusive)
    label = label_for_nodes(cluster.settings.mcs, job.spec)
    closed_at = NodeLabels(cluster, timeline).closed_to(label, by_user)
    candidates, duration_s = eligible & constraints.allowed_nodes, max_duration_s(request, partition)
    search = partial(timeline.earliest_start, demand, candidates, duration_s, closed_at, constraints, ignored)
    result = _start_around_planned_jobs(cluster, timeline, search, duration_s, candidates | shape.eligible)
    if result is None:
        return Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    start_s, allocation, _ = result
    by_waiting = Forecast(start_s, allocation.node_mask, name, allocation.held.cpus)
    if start_s <= now_s or cluster.scheduling.preemption.by == "none":
        return by_waiting
    by_preemption = _forecast_with_preemption(preemptor, timeline, job, shape, closed_at(now_s) if closed_at else 0)
    if by_preemption is None or by_preemption.start_s >= start_s:
        return by_waiting
    return by_preemption._replace(
        victims=tuple(victim for victim in by_preemption.victims if is_now or cluster.jobs[victim].end_s > now_s)
    )


def _start_around_planned_jobs(
    cluster: Cluster, timeline: Timeline, search: Callable[[], Start | None], duration_s: int, nodes: int
) -> Start | None:
    """Return the result of a search once the timeline has the planned jobs that matter on the nodes in a mask.

    Jobs that are planned for after the end of the run cannot affect it, and are left out.
    """
    planned = [
        job for job in map(cluster.jobs.__getitem__, cluster.planned) if job.start_s and job.planned_nodes & nodes
    ]
    planned.sort(key=attrgetter("start_s", "id"))
    starts_s, added = [job.start_s for job in planned], 0
    needed = bisect_left(starts_s, timeline.now_s + duration_s)
    while True:
        count = max(needed, 2 * added)  # Doubling bounds the number of searches.
        _reserve_planned_jobs(cluster, timeline, planned[added:count], nodes)
        start, added = search(), count
        if start is None or (needed := bisect_left(starts_s, start[0] + duration_s)) <= added:
            return start


def _reserve_planned_jobs(cluster: Cluster, timeline: Timeline, jobs: list[Job], nodes: int) -> None:
    """Reserve the resources that the scheduler has planned for pending jobs on the nodes in a mask."""
    demands = _PLANNED_DEMANDS.for_state(cluster, len(cluster.planned))
    for job in jobs:
        request, partition = resource_request_of(job.spec), cluster.partitions[job.partition]
        if (demand := demands.get((request, job.partition))) is None:
            try:
                demand = demands[request, job.partition] = demand_of(cluster, request, partition)
            except KeyError, NodeListError, InvalidGresError:
                continue  # The job has become invalid since it was planned, and will not start.
        if (
            demand.exclusive_in
            or needs_user_exclusive(request, partition)
            or label_for_nodes(cluster.settings.mcs, job.spec) is not None
        ):
            demand = Demand(whole_nodes=True)
        timeline.reserve_planned_nodes(job, demand, max_duration_s(request, partition), nodes)


def _forecast_with_preemption(
    preemptor: Preemptor, timeline: Timeline, job: Job, shape: JobShape, closed: int
) -> Forecast | None:
    """Return the start that a job could get by preempting others, or None if there is none.

    `closed` is the mask of nodes that the job may not use.
    """
    option = (
        None
        if shape.static_reason
        else preemptor.find_option(job, shape, shape.eligible & timeline.free.usable & ~closed)
    )
    if option is None:
        return None
    preemptor.preempt(option, job)
    start_s = preemptor.vacated_at_s(option) if option.terminating_ids else timeline.now_s
    victims = tuple(sorted(victim.job.id for victim in option.victims if victim.mode))
    return Forecast(start_s, option.allocation.node_mask, shape.partition.name, option.allocation.held.cpus, victims)


def _default_partition(cluster: Cluster) -> str:
    """Return the name of the cluster's default partition, or "" if it has none."""
    return next((partition.name for partition in cluster.partitions.values() if partition.is_default), "")
