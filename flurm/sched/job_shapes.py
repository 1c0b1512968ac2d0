"""Job shapes, through which jobs with the same request in the same partition share scheduling results."""

from dataclasses import dataclass, field, replace

import msgspec

from flurm.core.jobs.defaults import time_limit_at, time_limit_of
from flurm.core.policy.limit_usage import JobUsage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Allocation, Job, JobSpec
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.select import extra_constraints
from flurm.core.select.gres_request import InvalidGresError
from flurm.core.select.node_names import NodeListError, compress
from flurm.core.select.placement import (
    Demand,
    NodeLayout,
    ResourceRequest,
    demand_of,
    eligible_for,
    fits_when_idle,
    infeasibility_of,
)
from flurm.sched.cache.idle_cluster import IdleCluster
from flurm.sched.reservations import UNCONSTRAINED, ReservationConstraints
from flurm.sched.results import PendingReason
from flurm.sched.timeline import YEAR_S

NO_ACCOUNT_TEXT = f"{Reason.NODE_NOT_AVAIL}, NoAccountOn:"
NO_DIRECTORY_TEXT = f"{Reason.NODE_NOT_AVAIL}, NoWorkDirOn:"


@dataclass(slots=True, eq=False)
class JobShape:
    """The resource needs of a set of equivalent jobs, and one scheduling cycle's results for them."""

    partition: Partition
    demand: Demand = field(default_factory=Demand)
    eligible: int = 0
    duration_s: int = 0
    static_reason: PendingReason | None = None
    """The reason that the jobs cannot run in the partition even if it is idle."""
    constraints: ReservationConstraints = UNCONSTRAINED
    reservation: str | None = None
    user_id: int | None = None
    """The jobs' owner, if that affects which nodes they may use."""
    is_user_exclusive: bool = False
    mcs_label: str | None = None
    """The MCS label that these jobs give their nodes."""
    usage: JobUsage | None = None
    failed: bool = False
    """Whether placement has failed. Free resources only shrink during a cycle, so a retry would fail too."""
    availability_checked: bool = False
    unavailable: PendingReason | None = None
    shared_reason: PendingReason | None = None
    """The pending reason for all further jobs of this shape, once none can get a backfill reservation."""
    reduced: dict[Demand, JobShape] = field(default_factory=dict)
    """Smaller variants tried in order to satisfy limits (`limit_fallback`)."""
    avoided: int = 0
    """The mask of the nodes that are left out of `eligible` for now because of earlier failures (`avoidance`)."""
    is_preemptible: bool = False

    @property
    def blocking_s(self) -> int:
        """For how long the jobs keep their resources from a backfill reservation. Preemptible ones give way."""
        return min(1, self.duration_s) if self.is_preemptible else self.duration_s

    @property
    def excludes_others(self) -> bool:
        """Whether the jobs close their nodes to other users or MCS labels."""
        return self.is_user_exclusive or self.mcs_label is not None

    def fresh_copy(self, constraints: ReservationConstraints) -> JobShape:
        """Return a copy for a new scheduling cycle, with these constraints and no per-cycle results."""
        return JobShape(
            self.partition,
            self.demand,
            self.eligible,
            self.duration_s,
            self.static_reason,
            constraints,
            is_user_exclusive=self.is_user_exclusive,
        )

    def excluding(self, nodes: int) -> JobShape:
        """Return a copy that may not use the nodes in a mask."""
        return replace(self, eligible=self.eligible & ~nodes, reduced={})

    def apply_owner(self, allocation: Allocation) -> Allocation:
        """Return the allocation with its owner set if the jobs are user-exclusive."""
        return allocation.with_(owner=self.user_id) if self.is_user_exclusive else allocation


def build_shape(
    cluster: Cluster,
    layout: NodeLayout,
    request: ResourceRequest,
    partition: Partition,
    constraints: ReservationConstraints = UNCONSTRAINED,
) -> JobShape:
    """Resolve a request into its resource needs, eligible nodes and duration in a partition.

    The result's `static_reason` is set if the job cannot run there even when the partition is idle.
    """
    try:
        demand = demand_of(cluster, request, partition)
    except KeyError, NodeListError, InvalidGresError:
        return JobShape(partition, static_reason=PendingReason(Reason.BAD_CONSTRAINTS))
    eligible, name = (
        eligible_for(layout, demand, partition) & constraints.allowed_nodes,
        constraints.own.reservation.name if constraints.own else None,
    )
    shape = JobShape(partition, demand, eligible, max_duration_s(request, partition), None, constraints, name)
    if not partition.starts_jobs:
        shape.static_reason = PendingReason(
            Reason.PARTITION_DOWN if partition.accepts_jobs else Reason.PARTITION_INACTIVE
        )
    elif misfit := infeasibility_of(layout, request, demand, partition):
        shape.static_reason = PendingReason(misfit.reason or Reason.BAD_CONSTRAINTS)
    elif partition.requires_reservation if name is None else not fits_when_idle(demand, layout, eligible):
        shape.static_reason = PendingReason(Reason.RESERVATION, reservation=name)
    elif request.extra_constraint:
        shape.eligible &= extra_constraints.matching_nodes(cluster, request.extra_constraint)
        if not fits_when_idle(demand, layout, shape.eligible):
            shape.static_reason = PendingReason(Reason.CONSTRAINTS)
    return shape


def exclude_lacking_nodes(shape: JobShape, layout: NodeLayout, nodes: int, text: str) -> None:
    """Keep a shape off the nodes in a mask, which lack what `text` names in a pending reason."""
    if lacking := shape.eligible & nodes:
        shape.eligible &= ~lacking
        is_stranded = shape.demand.required & lacking or not fits_when_idle(shape.demand, layout, shape.eligible)
        if is_stranded and shape.static_reason is None:
            names = compress(layout.names_in(shape.demand.required & lacking or lacking))
            shape.static_reason = PendingReason(Reason.NODE_NOT_AVAIL, f"{text}{names}")


def restrict_demand(shape: JobShape, layout: NodeLayout, max_nodes: int, max_switches: int) -> Demand:
    """Return a job's resource needs capped at `max_switches` and, if it can still fit, at `max_nodes`."""
    demand = shape.demand
    if demand.min_nodes <= max_nodes < demand.max_nodes:
        fewer = msgspec.structs.replace(demand, max_nodes=max_nodes, target_nodes=min(demand.target_nodes, max_nodes))
        demand = fewer if fits_when_idle(fewer, layout, shape.eligible) else demand
    return msgspec.structs.replace(demand, max_switches=max_switches)


def unavailable_nodes_reason(
    shape: JobShape, idle: IdleCluster, now_s: int, cache: dict[int, PendingReason]
) -> PendingReason | None:
    """Return the pending reason if out-of-service or reserved nodes block a job on an idle cluster.

    Return None otherwise. `cache` maps masks of missing nodes to reasons, because formatting thousands of names is slow
    and many jobs miss the same nodes.
    """
    demand, end_s, needed = shape.demand, now_s + shape.duration_s, shape.demand.required or shape.eligible
    if (missing := needed & ~idle.usable) and not idle.fits(demand, shape.eligible):
        if missing not in cache:
            names, reason = compress(idle.layout.names_in(missing)), Reason.NODE_NOT_AVAIL
            cache[missing] = PendingReason(reason, f"{reason}, UnavailableNodes:{names}", missing_nodes=names)
        return cache[missing]
    overlapping, unreserved = (
        [other for other in shape.constraints.overlapping(now_s, end_s) if other.nodes & needed],
        shape.eligible & idle.usable,
    )
    for other in overlapping:
        unreserved &= ~other.nodes
    if (
        not overlapping
        or idle.fits(demand, unreserved)
        or shape.constraints.place(demand, idle.free, shape.eligible, now_s, end_s)
    ):
        return None
    first = min(
        (other.reservation for other in overlapping), key=lambda other: (not other.has_flag("MAINT"), other.start_s)
    )
    detail = "Reserved for maintenance" if first.has_flag("MAINT") else "May be reserved for other job"
    return PendingReason(Reason.NODE_NOT_AVAIL, f"{Reason.NODE_NOT_AVAIL}, {detail}", reservation=first.name)


def limit_to_deadline(cluster: Cluster, job: Job, partition: Partition, now_s: int) -> JobSpec:
    """Return a job's spec with an implicit time limit cut so that a start now would meet its deadline."""
    spec = job.spec
    if not spec.deadline_s or not spec.has_implicit_time_limit:
        return spec
    minutes = time_limit_at(job, partition, now_s)
    return spec.with_(time_limit_min=minutes) if minutes < time_limit_of(job, partition) else spec


def max_duration_s(request: ResourceRequest, partition: Partition) -> int:
    """Return a request's time limit in seconds, or one year if it is unlimited."""
    limit = request.time_limit_min
    if limit is None:
        limit = partition.implicit_time_limit_min(request.takes_max_time)
    return YEAR_S if limit >= UNLIMITED else limit * 60
