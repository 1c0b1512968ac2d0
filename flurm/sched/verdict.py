"""What a pass finds: of one job, and of all."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from flurm.core.commands import ApplyPlan, Outlook, Preemption, Start
from flurm.core.policy.tally import Excess
from flurm.core.records.bits import EMPTY, Mask
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason

MOST_AT_ONCE = 40_000
"""Jobs that one pass starts, and that it tells why they wait; the next pass finds the others again."""
_NEVER_THERE = frozenset({
    Reason.PARTITION_TIME_LIMIT, Reason.PARTITION_NODE_LIMIT, Reason.PARTITION_CONFIG, Reason.TOO_MUCH_MEMORY,
    Reason.QOS_NOT_ALLOWED,
})  # fmt: skip


class Verdict(msgspec.Struct, frozen=True, gc=False):
    """Why a job does not start now in one partition."""

    reason: Reason
    text: str | None = None
    start_s: int = 0
    nodes: Mask = EMPTY
    blocks: bool = False
    """Whether those behind it in the partition have to respect it."""
    excess: Excess | None = None
    fits_smaller_nodes: bool = False
    """The excess comes of the size of the nodes that it could have now; others would do."""
    reservation: str | None = None
    """The one that it waits for, or that is in its way."""
    missing: str = ""
    """Nodes out of service, without which it cannot start."""
    leaving: tuple[int, ...] = ()
    """Jobs that make room for it."""
    partition: str | None = None
    """Where it was found, if the job names several and that is not the first."""
    part: int = 0
    """The part of a heterogeneous job that keeps all of them back, where it is one alone."""

    @property
    def weight(self) -> int:
        """Of a job with several places to try: one where it has a turn tells most, then any other that is open, then
        one that is closed, then one whose limits it breaks, and one without the nodes for it least."""
        if self.blocks:
            return 3
        if self.reason is Reason.BAD_CONSTRAINTS:
            return -1
        is_never = self.reason in _NEVER_THERE or (self.reason is Reason.RESERVATION and self.reservation is None)
        if is_never or (self.excess and not (self.excess.taken or self.fits_smaller_nodes)):
            return 0
        return 1 if self.reason in (Reason.PARTITION_DOWN, Reason.PARTITION_INACTIVE) else 2

    @property
    def has_its_place(self) -> bool:
        """Whether room is being made for it, or its data are on their way."""
        return bool(self.leaving) or self.reason is Reason.BURST_BUFFER_STAGE_IN

    def tells_more_than(self, other: Verdict) -> bool:
        """Of two of one weight, the one with the earlier start does."""
        if self.weight != other.weight:
            return self.weight > other.weight
        return bool(self.start_s) and not 0 < other.start_s <= self.start_s


class Plan(msgspec.Struct, frozen=True):
    """What a pass decided. `wake_s`: when the queue changes though nothing happens (begin times), if ever."""

    starts: tuple[Start, ...] = ()
    outlooks: tuple[Outlook, ...] = ()
    wake_s: int | None = None
    considered: int = 0
    preemptions: tuple[Preemption, ...] = ()
    site_factors: dict[int, int] = {}
    verdicts: Mapping[int, Verdict] = {}
    """Of all that wait, in the order of the queue; empty where they are those of the pass before."""

    @property
    def is_news(self) -> bool:
        """Whether anything is to change."""
        return bool(self.starts or self.outlooks or self.preemptions or self.site_factors)

    def bounded(self) -> Plan:
        """This one, or its beginning where all of it may be too much for an entry of the log."""
        if max(len(self.starts), len(self.outlooks)) <= MOST_AT_ONCE:
            return self
        return msgspec.structs.replace(self, starts=self.starts[:MOST_AT_ONCE], outlooks=self.outlooks[:MOST_AT_ONCE])

    def command(self, cluster: Cluster, now_s: int) -> ApplyPlan:
        """What carries it out, where it was made of this cluster."""
        versions = cluster.shape_version, cluster.terms_version
        return ApplyPlan(self.starts, self.outlooks, *versions, self.preemptions, self.site_factors, now_s=now_s)
