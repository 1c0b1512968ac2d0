"""The results of a scheduling cycle: each job's pending reason and the overall plan."""

from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from flurm.core.commands import ApplyPlan, PendingUpdate, Preemption, StartDecision
from flurm.core.policy.limit_usage import LimitViolation
from flurm.core.records.bits import EMPTY, Mask
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason

MAX_JOBS_PER_PLAN = 40_000
"""The limit on starts, and on pending reason updates, in one plan. The next cycle handles the rest."""
_PERMANENT_REASONS = frozenset({
    Reason.PARTITION_TIME_LIMIT, Reason.PARTITION_NODE_LIMIT, Reason.PARTITION_CONFIG, Reason.TOO_MUCH_MEMORY,
    Reason.QOS_NOT_ALLOWED,
})  # fmt: skip


class PendingReason(msgspec.Struct, frozen=True, gc=False):
    """The reason that a job cannot start now in one partition, with its expected start if known."""

    reason: Reason
    text: str | None = None
    start_s: int = 0
    nodes: Mask = EMPTY
    blocks: bool = False
    """Whether the job blocks later jobs in the partition."""
    violation: LimitViolation | None = None
    fits_smaller_nodes: bool = False
    """Whether the violation is due to the size of the nodes available now, and other nodes would avoid it."""
    reservation: str | None = None
    """The reservation that the job waits for or that blocks it."""
    missing_nodes: str = ""
    """Out-of-service nodes that the job needs."""
    victim_ids: tuple[int, ...] = ()
    """The jobs that are terminating to free resources for this one."""
    partition: str | None = None
    """The partition that this reason applies to, if it is not the first that the job requests."""
    component_id: int = 0
    """The heterogeneous job component that blocks all others, if a single one does."""
    avoided: Mask = EMPTY
    """The nodes that the job does not use for now because of earlier failures."""

    @property
    def weight(self) -> int:
        """The rank used to choose among the reasons from a job's partitions; the highest is reported.

        From high to low: queued for resources, otherwise waiting in an open partition, partition closed, limits
        exceeded, no suitable nodes.
        """
        if self.blocks:
            return 3
        if self.reason in (Reason.BAD_CONSTRAINTS, Reason.CONSTRAINTS):
            return -1
        is_permanent = self.reason in _PERMANENT_REASONS or (
            self.reason is Reason.RESERVATION and self.reservation is None
        )
        if is_permanent or (self.violation and not (self.violation.used or self.fits_smaller_nodes)):
            return 0
        return 1 if self.reason in (Reason.PARTITION_DOWN, Reason.PARTITION_INACTIVE) else 2

    @property
    def is_start_in_progress(self) -> bool:
        """Whether preemption or burst buffer stage-in is under way for the job."""
        return bool(self.victim_ids) or self.reason is Reason.BURST_BUFFER_STAGE_IN

    @property
    def as_recorded(self) -> tuple[object, ...]:
        """The parts of the reason that determine what a job's record shows."""
        return self.reason, self.text, self.start_s, self.nodes, self.weight

    def is_more_informative(self, other: PendingReason) -> bool:
        """Return whether to report this reason instead of `other`, from another partition or reservation.

        The reason that is closer to starting (`weight`) wins, and then the one with the earlier expected start.
        """
        if self.weight != other.weight:
            return self.weight > other.weight
        return bool(self.start_s) and not 0 < other.start_s <= self.start_s


class SweepReport(NamedTuple):
    """The statistics of a completed backfill sweep."""

    duration_s: float
    """The time spent in its slices, without the pauses."""
    evaluated: int
    reserved: int


class Progress(NamedTuple):
    """The state of an incremental planner after a cycle."""

    resume_in_s: float | None = None
    """When it needs another cycle even if the cluster does not change. None if it has no work left."""
    is_sweeping: bool = False
    finished_sweep: SweepReport | None = None
    budget_s: float = 0.0
    """The time budget of the cycle, which also bounds the cooldown after it. It is 0 if an event has interrupted it."""


class Plan(msgspec.Struct, frozen=True):
    """The decisions of a scheduling cycle.

    `outlooks` holds the updates to pending reasons and expected starts. `wake_s` is the next time at which the queue
    changes by itself, such as a begin time, or None.
    """

    starts: tuple[StartDecision, ...] = ()
    outlooks: tuple[PendingUpdate, ...] = ()
    wake_s: int | None = None
    considered: int = 0
    preemptions: tuple[Preemption, ...] = ()
    site_factors: dict[int, int] = {}
    verdicts: Mapping[int, PendingReason] = {}
    """The reasons of all pending jobs in queue order. Empty if unchanged since the previous cycle."""
    progress: Progress | None = None
    """None if the cycle has evaluated the whole queue without a time budget."""

    @property
    def is_news(self) -> bool:
        """Whether the plan contains any change to apply."""
        return bool(self.starts or self.outlooks or self.preemptions or self.site_factors)

    def bounded(self) -> Plan:
        """Return the scheduling plan, truncated if it could be too large for one Raft log entry."""
        if max(len(self.starts), len(self.outlooks)) <= MAX_JOBS_PER_PLAN:
            return self
        return msgspec.structs.replace(
            self, starts=self.starts[:MAX_JOBS_PER_PLAN], outlooks=self.outlooks[:MAX_JOBS_PER_PLAN]
        )

    def command(self, cluster: Cluster, now_s: int) -> ApplyPlan:
        """Return the command that applies this plan. `cluster` is the state that it was computed from."""
        versions = cluster.shape_version, cluster.limits_version
        return ApplyPlan(self.starts, self.outlooks, *versions, self.preemptions, self.site_factors, now_s=now_s)
