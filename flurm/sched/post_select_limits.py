"""Limit checks after node selection.

An allocation can exceed the request, because it may include whole nodes or cores, all memory or all GPUs. If it
violates a limit, smaller allocations and other node types are tried.

A job with no allocation is checked in the same way against an idle cluster. If a limit would block it even then, that
limit is its pending reason and no nodes are freed for it.
"""

from collections.abc import Callable
from functools import partial, reduce
from operator import or_

from msgspec.structs import replace

from flurm.core.policy.assoc_qos_limits import AppliedLimit
from flurm.core.policy.effective_limits import EffectiveLimits
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Allocation, Job
from flurm.core.records.nodes import Node
from flurm.core.records.registry import NODE
from flurm.sched import hetjob_placement, limits
from flurm.sched.backfill import BackfillState
from flurm.sched.eligibility import TOO_MANY_POWERED, EligibilityChecker
from flurm.sched.job_shapes import JobShape
from flurm.sched.limit_fallback import reduce_shape
from flurm.sched.limits import LimitContext
from flurm.sched.reservations import ReservationConstraints
from flurm.sched.results import PendingReason

MAX_NODE_TYPES = 10
"""The number of additional node types to try for a job."""
MEMORY_TOLERANCE = 0.98
"""Nodes of the same model report memory sizes within this ratio."""

Component = tuple[Job, JobShape, LimitContext]
PlacedComponent = tuple[Job, JobShape, LimitContext, Allocation]
PlacementResult = tuple[JobShape, Allocation] | PendingReason
Placer = Callable[[JobShape, int], Allocation | None]
"""Finds an allocation for a shape within a node mask."""
ComponentPlacer = Callable[[list[JobShape]], list[Allocation] | None]


class AllocationLimitChecker:
    """Checker of selected allocations against association and QOS limits in one scheduling cycle."""

    def __init__(self, cluster: Cluster, now_s: int, eligibility: EligibilityChecker, backfill: BackfillState) -> None:
        """Bind the checker to one scheduling cycle's limit usage and backfill state, with empty caches."""
        self._cluster, self._now_s, self._eligibility, self._backfill = cluster, now_s, eligibility, backfill
        self._on_idle_nodes: dict[tuple[JobShape, EffectiveLimits], PendingReason | None] = {}
        self._on_free_nodes: dict[tuple[JobShape, EffectiveLimits], PendingReason] = {}

    def fit_within_limits(
        self, job: Job, shape: JobShape, context: LimitContext, allocation: Allocation, placer: Placer
    ) -> PlacementResult:
        """Find free resources on which a job stays within its accounting limits, trying `allocation` first.

        Return the possibly reduced request and its allocation, or a pending reason. `placer` finds another allocation
        for a request within a node mask.
        """
        result = self._shrink_to_limits(job, shape, context, allocation, placer)
        if not (isinstance(result, PendingReason) and result.violation):
            return result
        if (key := (shape, context.limits)) not in self._on_free_nodes:
            other = self._try_smaller_node_types(job, shape, context, allocation, placer, result)
            if not isinstance(other, PendingReason):
                return other
            self._on_free_nodes[key] = self.refine_reason(job, shape, context, other)
        return self._on_free_nodes[key] if _is_permanent_violation(result) else result

    def refine_reason(self, job: Job, shape: JobShape, context: LimitContext, reason: PendingReason) -> PendingReason:
        """Recheck a seemingly permanent limit violation on idle nodes and return the resulting reason."""
        if not _is_permanent_violation(reason):
            return reason
        return self.check_on_idle_nodes(job, shape, context) or replace(reason, fits_smaller_nodes=True)

    def refine_hetjob_reason(self, components: list[Component], reason: PendingReason) -> PendingReason:
        """Recheck a heterogeneous job's seemingly permanent limit violation on idle nodes."""
        if not _is_permanent_violation(reason):
            return reason
        return self.check_hetjob_on_idle_nodes(components) or replace(reason, fits_smaller_nodes=True)

    def _try_smaller_node_types(
        self,
        job: Job,
        shape: JobShape,
        context: LimitContext,
        allocation: Allocation,
        placer: Placer,
        reason: PendingReason,
    ) -> PlacementResult:
        """Retry a placement that violates a limit, excluding the largest node type on each attempt."""
        remaining = -1
        for _ in range(MAX_NODE_TYPES):
            remaining &= ~self._largest_type_mask(allocation, shape)
            if (other := placer(shape, remaining)) is None:
                break
            allocation, result = (
                other,
                self._shrink_to_limits(job, shape, context, other, partial(_place_within, placer, remaining)),
            )
            if not isinstance(result, PendingReason):
                return result
            reason = result if _is_permanent_violation(reason) and not _is_permanent_violation(result) else reason
        return reason

    def _largest_type_mask(self, allocation: Allocation, shape: JobShape) -> int:
        """Return the mask of the node on which a job gets the most, and of similar nodes no smaller than it.

        Nodes that the job requires are left out. If the allocation has only required nodes, return -1 (all nodes).
        """
        layout, required = self._backfill.idle.layout, shape.demand.required
        chosen = [s for s in allocation.shares if not required >> s.node & 1]
        if not chosen:
            return -1
        share = max(chosen, key=lambda s: (len(s.gres), s.held.cpus, s.held.memory_mib))
        largest = layout.nodes[share.node]
        return (
            reduce(
                or_, (mask for node, mask in layout.node_types if _is_similar_or_larger(node, largest)), 1 << share.node
            )
            & ~required
        )

    def _shrink_to_limits(
        self, job: Job, shape: JobShape, context: LimitContext, allocation: Allocation, placer: Placer
    ) -> PlacementResult:
        """Reduce a request until its allocation is within limits, and return both, or a pending reason.

        This retries with less of each node or GPU type. At a node count limit, it tries the nodes that other jobs under
        that limit already use.
        """
        eligibility = self._eligibility
        if job.spec.time_min_min:
            shape = eligibility.shorten_to_limits(job.spec, shape, context, allocation)
        while (reason := eligibility.check_allocation(job, shape, context, allocation)) and reason.violation:
            reduced = reduce_shape(self._cluster, shape, reason.violation, allocation)
            if reduced is shape or (candidate := placer(reduced, -1)) is None:
                break
            shape, allocation = reduced, candidate
        if reason is not None and reason.violation is not None and reason.violation.bound.tres == NODE:
            allocation = (
                placer(shape, eligibility.limit_usage.totals(reason.violation.bound.group, NODE)[1]) or allocation
            )
            reason = eligibility.check_allocation(job, shape, context, allocation)
        return reason or (shape, allocation)

    def fit_hetjob_within_limits(
        self,
        components: list[Component],
        allocations: list[Allocation],
        placer: ComponentPlacer,
        types_left: int = MAX_NODE_TYPES,
    ) -> list[PlacedComponent] | PendingReason:
        """Return component placements that are within limits together, or a pending reason.

        Components that count against a violated limit are retried with smaller allocations. `types_left` is the number
        of node types that may still be excluded in these retries.
        """
        if self._eligibility.power_limit.would_exceed(
            reduce(or_, (allocation.node_mask for allocation in allocations))
        ):
            return TOO_MANY_POWERED
        placed = [(*component, allocation) for component, allocation in zip(components, allocations, strict=True)]
        usages = [
            (context.limits, limits.requested_usage(self._cluster, job.spec, shape, alloc))
            for job, shape, context, alloc in placed
        ]
        if not (
            self._cluster.accounting.enforces_limits
            and (violation := self._eligibility.limit_usage.find_joint_violation(usages))
        ):
            return placed
        reduced = [
            (
                job,
                reduce_shape(self._cluster, shape, violation, alloc)
                if violation.bound in context.limits.bounds
                else shape,
                context,
            )
            for job, shape, context, alloc in placed
        ]
        if reduced == components and types_left:
            reduced, types_left = self._exclude_largest_type(placed, violation.bound), types_left - 1
        others = None if reduced == components else placer([shape for _, shape, _ in reduced])
        return (
            limits.reason_for_violation(violation)
            if others is None
            else self.fit_hetjob_within_limits(reduced, others, placer, types_left)
        )

    def _exclude_largest_type(self, placed: list[PlacedComponent], bound: AppliedLimit) -> list[Component]:
        """Return a heterogeneous job's components with the largest excluded from its current node type.

        Only components that take whole nodes or all memory and count against `bound` are considered.
        """
        greedy = [
            e for e in placed if bound in e[2].limits.bounds and (e[1].demand.whole_nodes or e[1].demand.all_memory)
        ]
        largest = max(greedy, key=lambda entry: max(share.held.cpus for share in entry[3].shares), default=None)
        return [
            (
                job,
                shape.excluding(self._largest_type_mask(alloc, shape)) if largest and job is largest[0] else shape,
                context,
            )
            for job, shape, context, alloc in placed
        ]

    def check_on_idle_nodes(self, job: Job, shape: JobShape, context: LimitContext) -> PendingReason | None:
        """Return the limit that would block a job even if all nodes were idle, or None."""
        if not context.limits.bounds:
            return None
        if (key := (shape, context.limits)) not in self._on_idle_nodes:
            self._on_idle_nodes[key] = self._check_all_node_types(job, shape, context)
        return self._on_idle_nodes[key]

    def check_hetjob_on_idle_nodes(self, components: list[Component]) -> PendingReason | None:
        """Return the limit that would block a heterogeneous job even if all nodes were idle, or None."""

        def placer(shapes: list[JobShape]) -> list[Allocation] | None:
            """Place all components on an idle cluster, or return None."""
            return hetjob_placement.place_components(
                shapes, [s.eligible for s in shapes], self._backfill.idle.free, self._now_s
            )

        if (
            not self._cluster.accounting.enforces_limits
            or (allocations := placer([shape for _, shape, _ in components])) is None
        ):
            return None
        result = self.fit_hetjob_within_limits(components, allocations, placer)
        return result if isinstance(result, PendingReason) and self._prevents_backfill_reservation(result) else None

    def _check_all_node_types(self, job: Job, shape: JobShape, context: LimitContext) -> PendingReason | None:
        """Return the limit that blocks a job on every idle node type tried, or None."""
        idle, constraints, end_s = (
            self._backfill.idle,
            ReservationConstraints(shape.constraints.own),
            self._now_s + shape.duration_s,
        )

        def placer(variant: JobShape, among: int) -> Allocation | None:
            """Allocate idle eligible nodes within the mask `among` to a job request, or return None."""
            if constraints.own is None:
                return idle.allocation_for(variant.demand, shape.eligible & among)
            return constraints.place(variant.demand, idle.free, shape.eligible & among, self._now_s, end_s)

        if (allocation := placer(shape, -1)) is None:
            return None
        if (
            isinstance(result := self._shrink_to_limits(job, shape, context, allocation, placer), PendingReason)
            and result.violation
        ):
            result = self._try_smaller_node_types(job, shape, context, allocation, placer, result)
        return result if isinstance(result, PendingReason) and self._prevents_backfill_reservation(result) else None

    def _prevents_backfill_reservation(self, reason: PendingReason) -> bool:
        """Return whether a reason is a limit violation for which no resources are reserved.

        With assoc_limit_stop, a job that is blocked only by other jobs under the same limit still gets a reservation.
        """
        violation = reason.violation
        return violation is not None and not (self._cluster.scheduling.backfill.assoc_limit_stop and violation.used)


def _place_within(placer: Placer, nodes: int, shape: JobShape, among: int) -> Allocation | None:
    """Have `placer` find an allocation for a job on the nodes that are in both `nodes` and `among`."""
    return placer(shape, nodes & among)


def _is_similar_or_larger(node: Node, other: Node) -> bool:
    """Return whether `node` has the same GRES and threads per core as `other` and is at least as large."""
    is_similar = (node.gres, node.cpus_per_core) == (other.gres, other.cpus_per_core)
    return (
        is_similar
        and node.job_cpus >= other.job_cpus
        and node.real_memory_mib >= MEMORY_TOLERANCE * other.real_memory_mib
    )


def _is_permanent_violation(reason: PendingReason) -> bool:
    """Return whether a pending reason is a limit violation that waiting cannot resolve."""
    return reason.violation is not None and reason.violation.is_permanent
