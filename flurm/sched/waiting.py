"""What becomes of jobs that do not fit: the first of each lane, a partition or a reservation, are promised a place."""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Container
from functools import cached_property, reduce
from operator import or_

import msgspec

from flurm.core.places.placement import NODES_UNAVAILABLE, Free, fits_when_idle
from flurm.core.records.bits import as_mask
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Allocation, Job
from flurm.core.records.record import UNLIMITED
from flurm.core.records.scheduling import Backfilling
from flurm.sched import shapes, together
from flurm.sched.reserved import Fence
from flurm.sched.shapes import Shape
from flurm.sched.timeline import ClosedAt, Timeline
from flurm.sched.verdict import Verdict

BEHIND = Verdict(Reason.PRIORITY, blocks=True)


class Waiting:
    """The blocked jobs of one pass."""

    def __init__(self, timeline: Timeline, depth: int, rules: Backfilling) -> None:
        self._timeline, self._depth, self._rules = timeline, depth, rules
        self.blocked: set[tuple[str, str | None]] = set()
        self.blocked_nodes = 0
        self._promised: Counter[object] = Counter()
        self._tried: Counter[object] = Counter()
        self._short_of_nodes: set[str] = set()
        self._told: dict[int, Verdict] = {}
        self._counts = bool(rules.most_tried or rules.most_of_a_partition or rules.most_of_a_user)

    @cached_property
    def idle(self) -> Free:
        """The nodes in service, without any job."""
        return Free.empty(self._timeline.free.layout, self._timeline.free.usable)

    def may_overtake(self, job: Job, task_id: int | None, shape: Shape) -> bool:
        """Whether a job is tried that stands behind a blocked one; where no further one is, its shape is settled.
        It counts once in a partition, for all its reservations and preferences."""
        rules = self._rules
        if self._depth and not self._counts:
            return True
        if (turn := (job.id, task_id, shape.partition.name)) in self._tried:
            return True
        for_all = (None, rules.most_tried), (shape.partition.name, rules.most_of_a_partition)
        if not self._depth or any(0 < count <= self._tried[key] for key, count in for_all):
            shape.settled = shape.settled or shape.unavailable or BEHIND
            return False
        if 0 < rules.most_of_a_user <= self._tried[job.spec.user_id]:
            return False
        self._tried.update((None, shape.partition.name, job.spec.user_id, turn))
        return True

    def verdict(
        self, job: Job, shape: Shape, least_priority: int, closed_at: ClosedAt | None, ignored: Container[int] = ()
    ) -> Verdict:
        """Why it waits, and until when."""
        name, found = shape.partition.name, self._unavailable(shape)
        lane = name, shape.reservation
        if found is not None and found.reservation is None:
            if lane in self.blocked or shape.demand.required or name in self._short_of_nodes:
                if not (self._counts or self._rules.most_starts):  # else each has to be counted
                    shape.settled = found
                return found
            self._short_of_nodes.add(name)
            return Verdict(Reason.RESOURCES, NODES_UNAVAILABLE, missing=found.missing)
        if found is None and lane not in self.blocked:
            found = Verdict(Reason.RESOURCES, None if shape.reservation else self._spoken_for(shape), blocks=True)
            self.blocked.add(lane)
            self._tried.update((None, name, job.spec.user_id))
            self.blocked_nodes |= shape.eligible if shape.reservation else shape.partition.node_mask
        found = found or BEHIND
        if self._promised[lane, found.reservation] >= self._depth:
            shape.settled = shape.unavailable or BEHIND
            return found
        return self._promise(job, shape, found, closed_at, ignored) if self._deserves(job, least_priority) else found

    def verdict_together(self, parts: list[Job], every: list[Shape], closed: list[ClosedAt | None]) -> Verdict:
        """Why the parts of a heterogeneous job wait; they are promised one moment. They block all their lanes, unless
        the nodes of one are out of service or reserved."""
        eligible, found = [shape.eligible for shape in every], self._unavailable_to_a_part(parts, every)
        if found is not None and found.reservation is None:
            return found
        unfenced = [dataclasses.replace(shape, fence=Fence(shape.fence.own)) for shape in every]
        if together.places(unfenced, eligible, self.idle, self._timeline.now_s) is None:
            return Verdict(Reason.RESOURCES, "The available nodes cannot run all components of the job at once")
        lanes = {(shape.partition.name, shape.reservation) for shape in every}
        if found is None:
            found = BEHIND if lanes <= self.blocked else Verdict(Reason.RESOURCES, blocks=True)
            self.blocked |= lanes
            self.blocked_nodes |= reduce(or_, eligible)
        if all(self._promised[lane, found.reservation] >= self._depth for lane in lanes):
            return found
        self._promised.update((lane, found.reservation) for lane in lanes)
        return msgspec.structs.replace(found, start_s=self._promise_together(parts[0], every, closed))

    def _promise_together(self, job: Job, every: list[Shape], closed: list[ClosedAt | None]) -> int:
        """The moment; 0 where there is none."""
        timeline = self._timeline
        widest, longest_s = max(every, key=lambda e: e.demand.cpus), max(each.duration_s for each in every)
        for at_s, _, then, window in timeline.chances(widest.demand, widest.eligible, longest_s, fence=widest.fence):
            if any(shape.fence.is_over(at_s) for shape in every):
                break
            open_ = [shape.eligible & ~(at(at_s) if at else 0) for shape, at in zip(every, closed, strict=True)]
            if places := together.places(every, open_, window, at_s):
                for shape, place in zip(every, places, strict=True):
                    timeline.promise(job.id, at_s, shape.duration_s, _kept_for(shape, place, then), then)
                    then.take(place)
                return at_s
        return 0

    def _unavailable(self, shape: Shape) -> Verdict | None:
        if not shape.is_looked_into:
            shape.is_looked_into = True
            shape.unavailable = shapes.unavailable(shape, self.idle, self._timeline.now_s, self._told)
        return shape.unavailable

    def _unavailable_to_a_part(self, parts: list[Job], every: list[Shape]) -> Verdict | None:
        for part, shape in zip(parts, every, strict=True):
            if (found := self._unavailable(shape)) is not None:
                return msgspec.structs.replace(found, part=part.id)
        return None

    def _deserves(self, job: Job, least_priority: int) -> bool:
        least_age_s = self._rules.least_age_s
        is_old = 0 < least_age_s <= self._timeline.now_s - job.eligible_s and least_priority < UNLIMITED
        return is_old or (job.priority >= least_priority if least_priority else not least_age_s)

    def _promise(
        self, job: Job, shape: Shape, verdict: Verdict, closed_at: ClosedAt | None, ignored: Container[int]
    ) -> Verdict:
        timeline, window_s = self._timeline, self._rules.window_s
        self._promised[(shape.partition.name, shape.reservation), verdict.reservation] += 1
        found = timeline.earliest(shape.demand, shape.eligible, shape.duration_s, closed_at, shape.fence, ignored)
        if found is None or (window_s and found[0] > timeline.now_s + window_s) or shape.fence.is_over(found[0]):
            return verdict
        start_s, allocation, then = found
        timeline.promise(job.id, start_s, shape.duration_s, _kept_for(shape, allocation, then), then)
        return msgspec.structs.replace(verdict, start_s=start_s, nodes=as_mask(allocation.node_mask))

    def _spoken_for(self, shape: Shape) -> str | None:
        """What to say where the nodes of blocked jobs in other partitions are what the job would need."""
        if not self.blocked_nodes & shape.eligible:
            return None
        others = shape.eligible & self.idle.usable & ~self.blocked_nodes
        return None if fits_when_idle(shape.demand, self.idle.layout, others) else NODES_UNAVAILABLE


def _kept_for(shape: Shape, place: Allocation, free: Free) -> Allocation:
    """All cores of its nodes, where it shares them with no other user or MCS label."""
    if not shape.alone and shape.mcs_label is None:
        return place
    cores = free.layout.all_cores
    return place.with_(shares=tuple(e.with_(cores=cores[e.node]) for e in place.shares))
