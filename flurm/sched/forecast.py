"""What would become of a request: when and where it would start (`sbatch --test-only`, `squeue --start`).

As slurmctld answers --test-only: as if the request were first in the queue, on the nodes that are up, behind what runs
and behind the places that the queue's blocked jobs were promised; or in the place of jobs that it may preempt.
Partition states and time limits do not count there, and a request that names nodes is answered for these alone, even
where it wants more of them.
"""

from __future__ import annotations

from itertools import product
from operator import itemgetter
from typing import NamedTuple

from flurm.core.jobs.accounts import is_qos_welcome, is_welcome
from flurm.core.jobs.entitlement import beyond_reach
from flurm.core.places import features, licenses
from flurm.core.places.names import BadNodeList, names_unknown_nodes
from flurm.core.places.placement import Free, Layout, demand_of, eligible_for, misfit_of, wanted_of
from flurm.core.places.tenancy import Tenants, wants_to_be_alone
from flurm.core.policy.mcs import label_for_nodes
from flurm.core.policy.terms import terms_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason, Refusal
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.resources import NOTHING
from flurm.core.reservations.access import names_in
from flurm.sched.mcs import NodeLabels
from flurm.sched.preemption import Preemptor
from flurm.sched.queue import partitions_to_try
from flurm.sched.reserved import Calendar, Fence
from flurm.sched.shapes import Shape, duration_s, shape_of, until_its_deadline
from flurm.sched.timeline import Timeline


class Forecast(NamedTuple):
    """When, on which nodes (a mask), in which partition and with how many CPUs a request would start."""

    start_s: int
    nodes: int
    partition: str
    cpus: int
    victims: tuple[int, ...] = ()
    """The jobs that it would preempt."""


def will_run(cluster: Cluster, request: JobSpec | Job, now_s: int) -> Forecast | Refusal:
    """The earliest start of a request over its partitions and reservations, or why it has none."""
    if isinstance(request, JobSpec) and names_unknown_nodes(cluster, request.excluded_nodes):
        return Refusal.INVALID_NODE_NAME
    job = request if isinstance(request, Job) else Job(0, request, partition=_default(cluster))
    if job.spec.time_min_min:
        job = job.with_(spec=job.spec.with_(time_limit_min=job.spec.time_min_min))
    layout = Layout(cluster)
    calendar = Calendar(cluster, now_s)
    best: Forecast | None = None
    refusal = Refusal.INVALID_PARTITION_NAME
    for name, reservation in product(_welcoming(cluster, job), names_in(job.spec) or (None,)):
        if name not in cluster.partitions:
            continue
        fence = calendar.fence(reservation, calendar.borrowed_by(job.spec))
        opens_s = now_s if reservation is None else calendar.opens_s(reservation, job.spec, name) or now_s
        timed = job.with_(spec=until_its_deadline(cluster, job, cluster.partitions[name], now_s))
        length_s = duration_s(wanted_of(timed.spec), cluster.partitions[name])
        from_s = _licensed_s(cluster, job.spec, calendar, fence, max(opens_s, job.spec.begin_s), length_s)
        found = _in_partition(cluster, layout, timed, name, from_s, fence, is_now=from_s <= now_s)
        if isinstance(found, Forecast) and fence.is_over(found.start_s):
            found = Refusal.RESERVATION_INVALID
        if isinstance(found, Refusal):
            refusal = found
        elif best is None or found.start_s < best.start_s:
            best = found
    return refusal if best is None else best


def _welcoming(cluster: Cluster, job: Job) -> list[str]:
    """Its partitions, without those that keep it out, by a rule or for good by a limit, while another does not."""
    spec, names = job.spec, partitions_to_try(cluster, job)
    welcoming = [
        each.name
        for each in filter(None, map(cluster.partitions.get, names))
        if is_welcome(cluster, spec, each)
        and is_qos_welcome(spec, each)
        and (spec.reservation or not each.requires_reservation)
    ]
    return [name for name in welcoming if beyond_reach(cluster, spec, name) is None] or welcoming or names


def _licensed_s(cluster: Cluster, spec: JobSpec, calendar: Calendar, fence: Fence, from_s: int, length_s: int) -> int:
    """When enough of the jobs and reservations that have its licenses are over, from a moment on."""
    if not spec.licenses:
        return from_s
    choices, given_back = [*map(licenses.wanted, licenses.alternatives(spec.licenses))], NOTHING
    ends = [
        (job.end_s, job.spec.licenses) for job in map(cluster.jobs.__getitem__, cluster.active) if job.spec.licenses
    ]
    keeping = Fence(others=tuple(each for each in fence.others if each.reservation.licenses))
    ends += [(from_s, ""), *((end_s, "") for _, end_s in keeping.windows(from_s))]
    for end_s, held in sorted(ends, key=itemgetter(0)):
        moment_s, given_back = max(from_s, end_s), given_back + licenses.wanted(held)
        if any(each.fits(calendar.licenses_for(keeping, length_s, moment_s) + given_back) for each in choices):
            break
    return moment_s


def _in_partition(
    cluster: Cluster, layout: Layout, job: Job, name: str, now_s: int, fence: Fence, *, is_now: bool
) -> Forecast | Refusal:
    partition, wanted = cluster.partitions[name], wanted_of(job.spec)
    lifted = terms_of(cluster, job.spec, name).relaxed(partition)
    partition = partition.with_(min_nodes=lifted.min_nodes, max_nodes=lifted.max_nodes)
    known = {feature for node, _ in layout.kinds for feature in (*node.features, *(node.active_features or ()))}
    refusal = features.check(wanted.features, known)
    if refusal is not None:
        return refusal
    try:
        demand = demand_of(cluster, wanted, partition)
    except (KeyError, BadNodeList):
        return Refusal.INVALID_NODE_NAME
    misfit = misfit_of(layout, wanted, demand, partition)
    if misfit is not None and misfit.reason is not Reason.PARTITION_TIME_LIMIT:
        return Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    timeline = Timeline(cluster, now_s, Free.of(cluster, layout))
    if not is_now:
        timeline.soon_s = now_s  # what should have ended by then has
    timeline.keep_planned(cluster)
    eligible = eligible_for(layout, demand, partition)
    if demand.required:
        eligible &= demand.required
    preemptor, shape = Preemptor(cluster, timeline), shape_of(cluster, layout, wanted, partition, fence)
    ignored, is_alone = preemptor.not_waited_for(job, shape), wants_to_be_alone(wanted, partition)
    by_user = Tenants(cluster, timeline.soon_s).closed_to(job.spec.user_id, alone=is_alone)
    label = label_for_nodes(cluster.settings.mcs, job.spec)
    closed_at = NodeLabels(cluster, timeline).closed_to(label, by_user) or by_user
    found = timeline.earliest(demand, eligible & fence.within, duration_s(wanted, partition), closed_at, fence, ignored)
    if found is None:
        return Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    start_s, allocation, _ = found
    waiting = Forecast(start_s, allocation.node_mask, name, allocation.held.cpus)
    if start_s <= now_s or cluster.scheduling.preempting.by == "none":
        return waiting
    sooner = _by_preemption(preemptor, timeline, job, shape, closed_at(now_s))
    if sooner is None or sooner.start_s >= start_s:
        return waiting
    return sooner._replace(victims=tuple(each for each in sooner.victims if is_now or cluster.jobs[each].end_s > now_s))


def _by_preemption(preemptor: Preemptor, timeline: Timeline, job: Job, shape: Shape, closed: int) -> Forecast | None:
    room = None if shape.standing else preemptor.room_for(job, shape, shape.eligible & timeline.free.usable & ~closed)
    if room is None:
        return None
    preemptor.clear(room, job)
    start_s = preemptor.empty_s(room) if room.leaving else timeline.now_s
    victims = tuple(sorted(each.job.id for each in room.victims if each.mode))
    return Forecast(start_s, room.allocation.node_mask, shape.partition.name, room.allocation.held.cpus, victims)


def _default(cluster: Cluster) -> str:
    return next((partition.name for partition in cluster.partitions.values() if partition.is_default), "")
