"""Limits held against a place, which may be more than a job asked for: whole nodes or cores, all memory, all cards.

A job that has found a place may start there, on a thinner one, or on nodes of another kind. A job that has found none
is tried in the same way on idle nodes: if a limit would keep it back even then, that is what it waits for, and no nodes
are emptied for it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial, reduce
from operator import or_

from msgspec.structs import replace

from flurm.core.policy.limits import Bound
from flurm.core.policy.terms import Terms
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Allocation, Job
from flurm.core.records.nodes import Node
from flurm.core.records.registry import NODE
from flurm.sched import limits, together
from flurm.sched.limits import Standing
from flurm.sched.reserved import Fence
from flurm.sched.screening import TOO_MANY_POWERED, Screen
from flurm.sched.shapes import Shape
from flurm.sched.thinning import thinned
from flurm.sched.verdict import Verdict
from flurm.sched.waiting import Waiting

MOST_KINDS = 10
"""Further kinds of nodes that a job is tried on."""
ALMOST = 0.98
"""Nodes that were bought together differ by so little memory."""

Part = tuple[Job, Shape, Standing]
Placed = tuple[Job, Shape, Standing, Allocation]
Found = tuple[Shape, Allocation] | Verdict
Placer = Callable[[Shape, int], Allocation | None]
"""A place for a shape among the nodes of a mask."""
PartsPlacer = Callable[[list[Shape]], list[Allocation] | None]


class Prospects:
    """Of the jobs of one pass."""

    def __init__(self, cluster: Cluster, now_s: int, screen: Screen, waiting: Waiting) -> None:
        self._cluster, self._now_s, self._screen, self._waiting = cluster, now_s, screen, waiting
        self._on_idle_nodes: dict[tuple[Shape, Terms], Verdict | None] = {}
        self._on_free_nodes: dict[tuple[Shape, Terms], Verdict] = {}

    def within_limits(self, job: Job, shape: Shape, standing: Standing, place: Allocation, placer: Placer) -> Found:
        """This place, or another that is free now."""
        found = self._thin_enough(job, shape, standing, place, placer)
        if not (isinstance(found, Verdict) and found.excess):
            return found
        if (key := (shape, standing.terms)) not in self._on_free_nodes:
            other = self._on_another_kind(job, shape, standing, place, placer, found)
            if not isinstance(other, Verdict):
                return other
            self._on_free_nodes[key] = self.in_the_long_run(job, shape, standing, other)
        return self._on_free_nodes[key] if _is_for_good(found) else found

    def in_the_long_run(self, job: Job, shape: Shape, standing: Standing, verdict: Verdict) -> Verdict:
        """The verdict of a place; where that says "never", what idle nodes make of it."""
        if not _is_for_good(verdict):
            return verdict
        return self.bar(job, shape, standing) or replace(verdict, fits_smaller_nodes=True)

    def all_in_the_long_run(self, parts: list[Part], verdict: Verdict) -> Verdict:
        """The same for the parts of a heterogeneous job."""
        if not _is_for_good(verdict):
            return verdict
        return self.bar_of_all(parts) or replace(verdict, fits_smaller_nodes=True)

    def _on_another_kind(
        self, job: Job, shape: Shape, standing: Standing, place: Allocation, placer: Placer, verdict: Verdict
    ) -> Found:
        """Whole nodes of another kind may be less than those of a place of which this is the verdict."""
        left = -1
        for _ in range(MOST_KINDS):
            left &= ~self._largest_kind_in(place, shape)
            if (other := placer(shape, left)) is None:
                break
            place, found = other, self._thin_enough(job, shape, standing, other, partial(_among, placer, left))
            if not isinstance(found, Verdict):
                return found
            verdict = found if _is_for_good(verdict) and not _is_for_good(found) else verdict
        return verdict

    def _largest_kind_in(self, place: Allocation, shape: Shape) -> int:
        """The node of which it has most, and all that are no smaller and have the same devices. Those that the job
        names are left out; where it has no others, no node is left to try."""
        layout, named = self._waiting.idle.layout, shape.demand.required
        chosen = [each for each in place.shares if not named >> each.node & 1]
        if not chosen:
            return -1
        share = max(chosen, key=lambda each: (len(each.gres), each.held.cpus, each.held.memory_mib))
        large = layout.nodes[share.node]
        return reduce(or_, (mask for node, mask in layout.kinds if _is_no_less(node, large)), 1 << share.node) & ~named

    def _thin_enough(self, job: Job, shape: Shape, standing: Standing, allocation: Allocation, placer: Placer) -> Found:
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
        self, parts: list[Part], places: list[Allocation], placer: PartsPlacer, kinds: int = MOST_KINDS
    ) -> list[Placed] | Verdict:
        """`within_limits` for the parts of a heterogeneous job: those under the broken limit are tried with less."""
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
        if thinner == parts and kinds:
            thinner, kinds = self._off_the_largest_kind(placed, excess.bound), kinds - 1
        others = None if thinner == parts else placer([shape for _, shape, _ in thinner])
        return limits.verdict_of(excess) if others is None else self.all_within_limits(thinner, others, placer, kinds)

    def _off_the_largest_kind(self, placed: list[Placed], bound: Bound) -> list[Part]:
        """The parts; of those that take all of something and count for the limit, the largest is kept off that kind."""
        greedy = [
            e for e in placed if bound in e[2].terms.bounds and (e[1].demand.whole_nodes or e[1].demand.all_memory)
        ]
        worst = max(greedy, key=lambda each: max(share.held.cpus for share in each[3].shares), default=None)
        return [
            (job, shape.without(self._largest_kind_in(at, shape)) if worst and job is worst[0] else shape, its)
            for job, shape, its, at in placed
        ]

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
        idle, fence, end_s = self._waiting.idle, Fence(shape.fence.own), self._now_s + shape.duration_s

        def placer(way: Shape, among: int) -> Allocation | None:
            return fence.place(way.demand, idle, shape.eligible & among, self._now_s, end_s)

        if (place := placer(shape, -1)) is None:
            return None
        if isinstance(found := self._thin_enough(job, shape, standing, place, placer), Verdict) and found.excess:
            found = self._on_another_kind(job, shape, standing, place, placer, found)
        return found if isinstance(found, Verdict) and self._keeps_no_place(found) else None

    def _keeps_no_place(self, verdict: Verdict) -> bool:
        """With assoc_limit_stop one is kept for a job that only the jobs of its group are in the way of."""
        excess = verdict.excess
        return excess is not None and not (self._cluster.scheduling.backfilling.limits_block and excess.taken)


def _among(placer: Placer, nodes: int, shape: Shape, among: int) -> Allocation | None:
    return placer(shape, nodes & among)


def _is_no_less(node: Node, other: Node) -> bool:
    is_alike = (node.gres, node.cpus_per_core) == (other.gres, other.cpus_per_core)
    return is_alike and node.job_cpus >= other.job_cpus and node.real_memory_mib >= ALMOST * other.real_memory_mib


def _is_for_good(verdict: Verdict) -> bool:
    return verdict.excess is not None and verdict.excess.is_for_good
