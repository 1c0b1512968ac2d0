"""Eligibility checks: whether limits, licenses or reservations block a job even if nodes are free."""

from copy import copy

from msgspec.structs import replace

from flurm.core.burst_buffer.pools import StageInAdmission
from flurm.core.jobs.work_directories import holders_mask
from flurm.core.nodes.power.max_powered import PoweredNodeLimit
from flurm.core.policy import quotas
from flurm.core.policy.effective_limits import MAX_CACHED_LIMITS
from flurm.core.policy.limit_usage import JobUsage, LimitUsage
from flurm.core.policy.mcs import label_for_nodes
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Allocation, Job, JobSpec
from flurm.core.records.nodes import Partition
from flurm.core.records.state_cache import StateCache
from flurm.core.records.text_budget import MAX_UNCOUNTED_CHARS
from flurm.core.select import licenses
from flurm.core.select.exclusive_user import NodeUsers, needs_user_exclusive
from flurm.core.select.placement import resource_request_of
from flurm.core.users.index import nodes_without_account
from flurm.sched import avoidance, job_shapes, limits
from flurm.sched.backfill import BackfillState
from flurm.sched.cache.equivalence_keys import get_key_cache
from flurm.sched.job_shapes import JobShape
from flurm.sched.limits import LimitContext
from flurm.sched.mcs import NodeLabels
from flurm.sched.node_storage import without_unfit_nodes
from flurm.sched.reservations import UNCONSTRAINED, ReservationCalendar, ReservationConstraints
from flurm.sched.results import PendingReason
from flurm.sched.timeline import YEAR_S, ClosedAt, Timeline

TOO_MANY_POWERED = PendingReason(Reason.MAX_POWERED_NODES, Reason.MAX_POWERED_NODES.value)
"""Includes a text for clients that are too old to know this reason code."""
_CONTEXT_CACHE = StateCache[tuple[bytes, str], LimitContext](
    "registry partitions accounting scheduling settings priority_state.fair_shares", MAX_CACHED_LIMITS
)
_TEMPLATE_CACHE = StateCache[tuple[object, ...], JobShape](
    "node_order shape_version daemons_version partitions settings machine_version"
)
"""Shapes outside reservations, without any per-cycle results."""


class EligibilityChecker:
    """The state of limits, licenses, reservations and exclusive node use during one scheduling cycle."""

    def __init__(self, cluster: Cluster, timeline: Timeline, backfill: BackfillState) -> None:
        """Set up one scheduling cycle's accounting of limits, licenses, reservations and node owners."""
        self._cluster, self._timeline, self._backfill = cluster, timeline, backfill
        self._layout, self._now_s = timeline.free.layout, timeline.now_s
        self.calendar = ReservationCalendar(cluster, self._now_s)
        self.limit_usage = LimitUsage(cluster, self._now_s, timeline.active_jobs)
        self.power_limit = PoweredNodeLimit(cluster)
        self._buffer_claims = StageInAdmission(cluster)
        self.wakes_s: set[int] = set()
        self._limits_block = cluster.scheduling.backfill.assoc_limit_stop
        self._keys = get_key_cache(len(cluster.pending))
        self._contexts, self._templates = (
            _CONTEXT_CACHE.for_state(cluster),
            _TEMPLATE_CACHE.for_state(cluster, len(cluster.pending)),
        )
        self._shapes: dict[tuple[object, ...], JobShape] = {}
        self._last_usage = JobUsage({}, 0)
        self._started: list[tuple[int, int, Allocation]] = []
        self._labels = NodeLabels(cluster, timeline)
        self._node_users: NodeUsers | None = None
        """Built only if a job has or requests user-exclusive nodes."""
        if self._layout.owned:
            self._node_users = self._build_node_users()

    def check(
        self, job: Job, partition: Partition, reservation: str | None
    ) -> tuple[JobShape, LimitContext] | PendingReason:
        """Check whether a job may run in a partition and reservation, provided that nodes are free.

        Return its resource needs and its accounting limits if so, or else its pending reason.
        """
        spec, name = job_shapes.limit_to_deadline(self._cluster, job, partition, self._now_s), partition.name
        if (
            reservation is not None
            and (opens_s := self.calendar.earliest_start_s(reservation, spec, name)) != self._now_s
        ):
            return PendingReason(Reason.RESERVATION, start_s=opens_s or 0, reservation=reservation)
        context = self._limit_context(spec, partition)
        shape = self.shape_of(
            spec, partition, context, reservation, self._max_switches(job, partition) if spec.req_switch else 0
        )
        if spec.time_min_min:
            shape = self.shorten_to_limits(spec, shape, context)
        if spec.inputs or spec.user_id in self._cluster.shortages:
            shape = without_unfit_nodes(self._cluster, job, shape, self._layout)
        if job.runs or spec.user_id in self._cluster.avoided_nodes:
            if not avoidance.has_last_state_copied(self._cluster, job):
                shape = avoidance.with_first_node(self._cluster, job, shape, self._backfill.idle, self._now_s)
            nodes, change_s = avoidance.nodes_to_exclude(self._cluster, job, shape, self._backfill.idle, self._now_s)
            shape = self.avoiding(shape, nodes)
            self.wakes_s.add(change_s)
        if not spec.reservation and self._outlasts_reservation(shape):  # Too long for a MAGNETIC one.
            return PendingReason(Reason.RESERVATION, reservation=reservation)
        return context.denial or shape.static_reason or self._blocking_reason(job, shape, context) or (shape, context)

    def avoiding(self, shape: JobShape, nodes: int) -> JobShape:
        """Return the shape that the jobs with this request share if they avoid the nodes in a mask."""
        if not nodes:
            return shape
        if (result := self._shapes.get((shape, nodes))) is None:
            result = self._shapes[shape, nodes] = shape.excluding(nodes)
            result.avoided = nodes
        return result

    def _outlasts_reservation(self, shape: JobShape) -> bool:
        """Return whether a job started now would outlast its reservation; False if it has no time limit."""
        name, duration_s = shape.reservation, shape.duration_s
        return name is not None and duration_s != YEAR_S and self.calendar.ends_before_job(name, duration_s)

    def shorten_to_limits(
        self, spec: JobSpec, shape: JobShape, context: LimitContext, allocation: Allocation | None = None
    ) -> JobShape:
        """Cut a job's time limit to the partition and accounting limits, if --time-min allows.

        Return the shortened request, or `shape` unchanged. Usage is computed from `allocation` if it is given.
        """
        requested = shape.duration_s // 60
        minutes = allowed = min(requested, context.limits.relax_partition(shape.partition).max_time_min)
        minimum = spec.time_min_min or requested
        if context.limits.bounds:
            usage = limits.requested_usage(self._cluster, spec, shape, allocation)
            while minutes > 0 and (
                violation := self.limit_usage.find_violation(context.limits, replace(usage, minutes=minutes))
            ):
                minutes = violation.allowed_minutes(minutes)
        minutes = allowed if minutes < minimum else minutes  # The job will wait for the limit.
        if not minimum <= minutes < requested:
            return shape
        shorter = spec.with_(time_limit_min=minutes)
        shortened = self.shape_of(shorter, shape.partition, context, shape.reservation, shape.demand.max_switches)
        return self.avoiding(shortened, shape.avoided)

    def _limit_context(self, spec: JobSpec, partition: Partition) -> LimitContext:
        """Return the cached accounting limits and account and QOS access result of a job in a partition."""
        context = self._contexts.get(key := (self._keys[spec].limit_key, partition.name))
        if context is None:
            context = self._contexts[key] = limits.limit_context_of(self._cluster, spec, partition)
        return context

    def _blocking_reason(self, job: Job, shape: JobShape, context: LimitContext) -> PendingReason | None:
        """Return the pending reason if a limit, a license or the burst buffer blocks a job, else None."""
        spec = job.spec
        if context.limits.bounds:
            shape.usage = shape.usage or limits.requested_usage(self._cluster, spec, shape)
            if violation := self.limit_usage.find_violation(context.limits, shape.usage):
                # As in Slurm, such a job gets a backfill reservation only with assoc_limit_stop.
                if self._limits_block and violation.used:
                    self._backfill.block_job(job, copy(shape), 0, None)
                return limits.reason_for_violation(violation)
        if spec.licenses and not self.has_licenses(spec.licenses, shape.constraints, shape.duration_s):
            return PendingReason(Reason.LICENSES)
        if spec.buffer_bytes is not None and (reason := self._buffer_claims.pending_reason(job)) is not None:
            return PendingReason(reason)
        return None

    def has_licenses(self, request: str, constraints: ReservationConstraints, duration_s: int) -> bool:
        """Return whether licenses are free now, and taking them would delay no job for which they are reserved."""
        needed = licenses.requested(request)
        is_free = needed.fits(self.calendar.available_licenses(constraints, duration_s))
        return is_free and not self._backfill.licenses.would_delay(needed, duration_s)

    def check_allocation(
        self, job: Job, shape: JobShape, context: LimitContext, allocation: Allocation
    ) -> PendingReason | None:
        """Return the pending reason if an allocation, which may exceed the request, violates a limit."""
        if self.power_limit.is_enabled and self.power_limit.would_exceed(allocation.node_mask):
            return TOO_MANY_POWERED
        if not context.limits.bounds:
            return None
        violation = self.limit_usage.find_violation(context.limits, self._allocation_usage(job, shape, allocation))
        return limits.reason_for_violation(violation) if violation else None

    def _allocation_usage(self, job: Job, shape: JobShape, allocation: Allocation) -> JobUsage:
        """Return the usage that an allocation counts against limits, reusing the last result if possible."""
        if self._last_usage.allocation is not allocation or self._last_usage.minutes != shape.duration_s // 60:
            self._last_usage = limits.requested_usage(self._cluster, job.spec, shape, allocation)
        return self._last_usage

    def claim(self, job: Job, shape: JobShape, context: LimitContext, allocation: Allocation) -> None:
        """Deduct a job's nodes, limit usage and licenses from what is available in this cycle."""
        self._timeline.start(allocation, shape.blocking_s)
        if self.power_limit.is_enabled:
            self.power_limit.add(allocation.node_mask)
        self._started.append((self._now_s + shape.duration_s, job.spec.user_id, shape.apply_owner(allocation)))
        if self._node_users is not None:
            self._node_users.start(*self._started[-1])
        self._labels.add(shape.mcs_label, self._now_s + shape.duration_s, allocation)
        if self._cluster.accounting.enforces_limits:
            self.limit_usage.add(context.limits, self._allocation_usage(job, shape, allocation))
        if job.spec.licenses:
            self.calendar.take_licenses(job.spec, shape.reservation)
            self._backfill.licenses.start(licenses.requested(job.spec.licenses), shape.duration_s)

    def _build_node_users(self) -> NodeUsers:
        """Build the index of users by node, including the jobs started in this cycle."""
        node_users = NodeUsers(self._cluster, self._timeline.soon_s)
        for started in self._started:
            node_users.start(*started)
        return node_users

    def closed_to(self, shape: JobShape) -> ClosedAt | None:
        """Return a function from a time to the mask of nodes that other users or MCS labels keep from a job.

        Return None if neither user-exclusive nodes nor MCS labels apply.
        """
        by_user = None
        if self._node_users is not None and shape.user_id is not None:
            by_user = self._node_users.closed_to(shape.user_id, exclusive=shape.is_user_exclusive)
        return self._labels.closed_to(shape.mcs_label, by_user)

    def _max_switches(self, job: Job, partition: Partition) -> int:
        """Return how many leaf switches a job may span now (--switches=count@max-time); 0 means any number."""
        spec = job.spec
        if not self._layout.topology(partition.topology).switches:
            return 0
        until_s = max(job.eligible_s, job.submit_s) + spec.wait_for_switch_s
        if until_s <= self._now_s:
            return 0
        self.wakes_s.add(until_s)
        return spec.req_switch

    def shape_of(
        self, spec: JobSpec, partition: Partition, context: LimitContext, reservation: str | None, max_switches: int
    ) -> JobShape:
        """Return a job's resource needs and eligible nodes in a partition and reservation.

        All jobs with the same request share the returned object during a scheduling cycle.
        """
        borrowed = self.calendar.borrowable_by(spec) if spec.warn_flags else ()
        request_key = self._keys[spec].request
        template_key = request_key, partition.name, context.limits.qos.flags, context.max_nodes, max_switches
        label = label_for_nodes(self._cluster.settings.mcs, spec)
        is_preemptible = quotas.is_preemptible(self._cluster, spec)
        owner = None if self._node_users is None else spec.user_id
        no_account = nodes_without_account(self._cluster, spec.user_id)
        key = template_key, reservation, borrowed, label, owner, is_preemptible, no_account, spec.directory_nodes
        if (shape := self._shapes.get(key)) is not None:
            return shape
        constraints = self.calendar.constraints_for(reservation, borrowed)
        if reservation is not None or len(request_key) > MAX_UNCOUNTED_CHARS:
            shape = self._new_shape(spec, partition, context, constraints, max_switches)
        else:
            if template_key not in self._templates:
                self._templates[template_key] = self._new_shape(spec, partition, context, UNCONSTRAINED, max_switches)
            shape = self._templates[template_key].fresh_copy(constraints)
        job_shapes.exclude_lacking_nodes(shape, self._layout, no_account, job_shapes.NO_ACCOUNT_TEXT)
        if spec.directory_nodes is not None:
            no_directory = ~holders_mask(self._cluster, spec.directory_nodes)
            job_shapes.exclude_lacking_nodes(shape, self._layout, no_directory, job_shapes.NO_DIRECTORY_TEXT)
        self._shapes[key] = shape
        shape.mcs_label, shape.is_preemptible = label, is_preemptible
        if shape.is_user_exclusive and self._node_users is None:
            self._node_users = self._build_node_users()
        shape.user_id = None if self._node_users is None else spec.user_id
        return shape

    def _new_shape(
        self,
        spec: JobSpec,
        partition: Partition,
        context: LimitContext,
        constraints: ReservationConstraints,
        max_switches: int,
    ) -> JobShape:
        """Compute a job's resource needs with QOS overrides and the node and switch limits applied."""
        request = resource_request_of(spec)
        shape = job_shapes.build_shape(
            self._cluster, self._layout, request, context.limits.relax_partition(partition), constraints
        )
        shape.duration_s = job_shapes.max_duration_s(request, partition)
        shape.demand = job_shapes.restrict_demand(shape, self._layout, context.max_nodes, max_switches)
        shape.is_user_exclusive = needs_user_exclusive(request, partition)
        return shape
