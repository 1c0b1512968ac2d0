"""Jobs that ask for the same in the same place are of one `Shape`, and what a pass finds of one holds for all."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import msgspec

from flurm.core.jobs.defaults import time_limit_at, time_limit_of
from flurm.core.places.asks import BadGres
from flurm.core.places.names import BadNodeList, compress
from flurm.core.places.placement import Demand, Free, Layout, Wanted, demand_of, eligible_for, fits_when_idle, misfit_of
from flurm.core.policy.tally import Need
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Allocation, Job, JobSpec
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.sched.reserved import OPEN, Fence
from flurm.sched.timeline import YEAR_S
from flurm.sched.verdict import Verdict


@dataclass(slots=True, eq=False)
class Shape:
    """What such jobs need, and what is known of that so far."""

    partition: Partition
    demand: Demand = field(default_factory=Demand)
    eligible: int = 0
    duration_s: int = 0
    standing: Verdict | None = None
    """Why they cannot run there, however idle it is."""
    fence: Fence = OPEN
    reservation: str | None = None
    user_id: int | None = None
    """Whose jobs these are, where that decides on which nodes they may be."""
    alone: bool = False
    mcs_label: str | None = None
    """The MCS label that these jobs give their nodes."""
    need: Need | None = None
    failed: bool = False
    """Resources only shrink during a pass: what did not fit does not fit again."""
    is_looked_into: bool = False
    unavailable: Verdict | None = None
    settled: Verdict | None = None
    """What all further ones are told, since no more of them is promised anything."""
    thinner: dict[Demand, Shape] = field(default_factory=dict)
    """The ways that limits have led them to try (`thinning`)."""

    def behind(self, fence: Fence) -> Shape:
        """One for another pass, of which nothing is known yet."""
        return Shape(
            self.partition, self.demand, self.eligible, self.duration_s, self.standing, fence, alone=self.alone
        )

    def without(self, nodes: int) -> Shape:
        """One that may not have these."""
        return replace(self, eligible=self.eligible & ~nodes, thinner={})

    def owned(self, allocation: Allocation) -> Allocation:
        """With its user, if he has the nodes for himself."""
        return allocation.with_(owner=self.user_id) if self.alone else allocation


def shape_of(cluster: Cluster, layout: Layout, wanted: Wanted, partition: Partition, fence: Fence = OPEN) -> Shape:
    """A new one."""
    try:
        demand = demand_of(cluster, wanted, partition)
    except (KeyError, BadNodeList, BadGres):
        return Shape(partition, standing=Verdict(Reason.BAD_CONSTRAINTS))
    eligible, name = (
        eligible_for(layout, demand, partition) & fence.within,
        fence.own.reservation.name if fence.own else None,
    )
    shape = Shape(partition, demand, eligible, duration_s(wanted, partition), None, fence, name)
    if not partition.starts_jobs:
        shape.standing = Verdict(Reason.PARTITION_DOWN if partition.takes_jobs else Reason.PARTITION_INACTIVE)
    elif misfit := misfit_of(layout, wanted, demand, partition):
        shape.standing = Verdict(misfit.reason or Reason.BAD_CONSTRAINTS)
    elif partition.requires_reservation if name is None else not fits_when_idle(demand, layout, eligible):
        shape.standing = Verdict(Reason.RESERVATION, reservation=name)
    return shape


def narrowed(shape: Shape, layout: Layout, most_nodes: int, most_switches: int) -> Demand:
    """Its demand on no more of its nodes than a limit allows, if that can be, and below so many leaf switches."""
    demand = shape.demand
    if demand.min_nodes <= most_nodes < demand.max_nodes:
        fewer = msgspec.structs.replace(demand, max_nodes=most_nodes, target_nodes=min(demand.target_nodes, most_nodes))
        demand = fewer if fits_when_idle(fewer, layout, shape.eligible) else demand
    return msgspec.structs.replace(demand, most_switches=most_switches)


def unavailable(shape: Shape, idle: Free, now_s: int, told: dict[int, Verdict]) -> Verdict | None:
    """The verdict for a shape that even an idle cluster could not serve now: nodes are out of service, or reserved.

    `told` keeps it by the nodes that are missing: thousands of names take long to spell, and many shapes miss the same.
    """
    demand, end_s, needed = shape.demand, now_s + shape.duration_s, shape.demand.required or shape.eligible
    if (missing := needed & ~idle.usable) and not fits_when_idle(demand, idle.layout, shape.eligible & idle.usable):
        if missing not in told:
            names, reason = compress(idle.layout.names_in(missing)), Reason.NODE_NOT_AVAIL
            told[missing] = Verdict(reason, f"{reason}, UnavailableNodes:{names}", missing=names)
        return told[missing]
    met, untouched = (
        [each for each in shape.fence.met(now_s, end_s) if each.nodes & needed],
        shape.eligible & idle.usable,
    )
    for each in met:
        untouched &= ~each.nodes
    if (
        not met
        or fits_when_idle(demand, idle.layout, untouched)
        or shape.fence.place(demand, idle, shape.eligible, now_s, end_s)
    ):
        return None
    first = min((each.reservation for each in met), key=lambda each: (not each.has("MAINT"), each.start_s))
    why = "Reserved for maintenance" if first.has("MAINT") else "May be reserved for other job"
    return Verdict(Reason.NODE_NOT_AVAIL, f"{Reason.NODE_NOT_AVAIL}, {why}", reservation=first.name)


def until_its_deadline(cluster: Cluster, job: Job, partition: Partition, now_s: int) -> JobSpec:
    """A job without a time limit, with the one that its deadline would give it if it started now."""
    spec = job.spec
    if not spec.deadline_s or not spec.has_open_time or cluster.machine_version < 2:
        return spec
    minutes = time_limit_at(job, partition, now_s)
    return spec.with_(time_limit_min=minutes) if minutes < time_limit_of(job, partition) else spec


def duration_s(wanted: Wanted, partition: Partition) -> int:
    """How long the job may run at most; a year where that has no end."""
    limit = wanted.time_limit_min
    if limit is None:
        limit = partition.usual_time_min(wanted.takes_max_time)
    return YEAR_S if limit >= UNLIMITED else limit * 60
