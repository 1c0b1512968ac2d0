"""Limits held against a place, which may be more than a job asked for: whole nodes or cores, all memory, all cards.

A job that has found a place may start there, or on a thinner one. A job that has found none is tried in the same way on
idle nodes: if a limit would keep it back even then, that is what it waits for, and no nodes are emptied for it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import reduce
from operator import or_

from flurm.core.policy.terms import Terms
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Allocation, Job
from flurm.core.records.registry import NODE
from flurm.sched import limits, together
from flurm.sched.limits import Standing
from flurm.sched.reserved import Fence
from flurm.sched.screening import TOO_MANY_POWERED, Screen
from flurm.sched.shapes import Shape
from flurm.sched.thinning import thinned
from flurm.sched.verdict import Verdict
from flurm.sched.waiting import Waiting

Part = tuple[Job, Shape, Standing]
Placer = Callable[[Shape, int], Allocation | None]
"""A place for a shape among the nodes of a mask."""
PartsPlacer = Callable[[list[Shape]], list[Allocation] | None]


class Prospects:
    """Of the jobs of one pass."""

    def __init__(self, cluster: Cluster, now_s: int, screen: Screen, waiting: Waiting) -> None:
        self._cluster, self._now_s, self._screen, self._waiting = cluster, now_s, screen, waiting
        self._on_idle_nodes: dict[tuple[Shape, Terms], Verdict | None] = {}

    def within_limits(
        self, job: Job, shape: Shape, standing: Standing, allocation: Allocation, placer: Placer
    ) -> tuple[Shape, Allocation] | Verdict:
        """A job that may not have so much of a node, or of a type of cards, is tried with less of each, and one that
        may have no further node on those that its group has."""
        screen = self._screen
        if job.spec.time_min_min:
            shape = screen.shortened(job.spec, shape, standing, allocation)
        while (verdict := screen.over_a_limit(job, shape, standing, allocation)) and verdict.excess:
            thinner = thinned(self._cluster, shape, verdict.excess, allocation)
            if thinner is shape or (place := placer(thinner, -1)) is None:
                break
            shape, allocation = thinner, place
        if verdict is not None and verdict.excess is not None and verdict.excess.bound.tres == NODE:
            allocation = placer(shape, screen.tally.sums(verdict.excess.bound.group, NODE)[1]) or allocation
            verdict = screen.over_a_limit(job, shape, standing, allocation)
        return verdict or (shape, allocation)

    def all_within_limits(
        self, parts: list[Part], places: list[Allocation], placer: PartsPlacer
    ) -> list[tuple[Job, Shape, Standing, Allocation]] | Verdict:
        """The same for the parts of a heterogeneous job: those for which the broken limit holds are tried with less."""
        if self._screen.ceiling.bars(reduce(or_, (place.node_mask for place in places))):
            return TOO_MANY_POWERED
        placed = [(*each, place) for each, place in zip(parts, places, strict=True)]
        needs = [(its.terms, limits.need_of(self._cluster, job.spec, shape, at)) for job, shape, its, at in placed]
        if not (self._cluster.accounting.has_limits and (excess := self._screen.tally.excess_of_all(needs))):
            return placed
        thinner = [
            (job, thinned(self._cluster, shape, excess, at) if excess.bound in its.terms.bounds else shape, its)
            for job, shape, its, at in placed
        ]
        others = None if thinner == parts else placer([shape for _, shape, _ in thinner])
        return limits.verdict_of(excess) if others is None else self.all_within_limits(thinner, others, placer)

    def bar(self, job: Job, shape: Shape, standing: Standing) -> Verdict | None:
        """The limit that would keep a job back if all nodes were idle."""
        if not standing.terms.bounds:
            return None
        if (key := (shape, standing.terms)) not in self._on_idle_nodes:
            self._on_idle_nodes[key] = self._bar_on_every_kind(job, shape, standing)
        return self._on_idle_nodes[key]

    def bar_of_all(self, parts: list[Part]) -> Verdict | None:
        """The same for the parts of a heterogeneous job."""

        def placer(shapes: list[Shape]) -> list[Allocation] | None:
            return together.places(shapes, [each.eligible for each in shapes], self._waiting.idle, self._now_s)

        if not self._cluster.accounting.has_limits or (places := placer([shape for _, shape, _ in parts])) is None:
            return None
        found = self.all_within_limits(parts, places, placer)
        return found if isinstance(found, Verdict) and self._keeps_no_place(found) else None

    def _bar_on_every_kind(self, job: Job, shape: Shape, standing: Standing) -> Verdict | None:
        """Whole nodes of another kind may be less than the first that are found."""
        idle, left, first = self._waiting.idle, shape.eligible, None
        fence, end_s = Fence(shape.fence.own), self._now_s + shape.duration_s

        def placer(way: Shape, among: int) -> Allocation | None:
            return fence.place(way.demand, idle, left & among, self._now_s, end_s)

        while (place := placer(shape, -1)) is not None:
            found = self.within_limits(job, shape, standing, place, placer)
            if not (isinstance(found, Verdict) and self._keeps_no_place(found)):
                return None
            first = first or found
            left &= ~reduce(or_, (mask for _, mask in idle.layout.kinds if mask & place.node_mask), place.node_mask)
        return first

    def _keeps_no_place(self, verdict: Verdict) -> bool:
        """With assoc_limit_stop one is kept for a job that only the jobs of its group are in the way of."""
        excess = verdict.excess
        return excess is not None and not (self._cluster.scheduling.backfilling.limits_block and excess.taken)
