"""May a job run at all? What it asks for and on which terms, or what keeps it back though there be room."""

from __future__ import annotations

from copy import copy
from operator import attrgetter

from msgspec.structs import replace

from flurm.core.buffers.room import Claims
from flurm.core.nodes.power.ceiling import Ceiling
from flurm.core.places import licenses
from flurm.core.places.placement import wanted_of
from flurm.core.places.tenancy import Tenants, wants_to_be_alone
from flurm.core.policy.mcs import label_for_nodes
from flurm.core.policy.tally import Need, Tally
from flurm.core.policy.terms import MOST_KEPT
from flurm.core.records.bulk import SMALL
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Allocation, Job, JobSpec
from flurm.core.records.memo import Memo
from flurm.core.records.nodes import Partition
from flurm.sched import limits, shapes
from flurm.sched.likeness import likenesses
from flurm.sched.limits import Standing
from flurm.sched.mcs import NodeLabels
from flurm.sched.reserved import OPEN, Calendar, Fence
from flurm.sched.roster import Entry, Roster
from flurm.sched.shapes import Shape
from flurm.sched.timeline import YEAR_S, ClosedAt, Timeline
from flurm.sched.verdict import Verdict
from flurm.sched.waiting import Waiting

TOO_MANY_POWERED = Verdict(Reason.MAX_POWERED_NODES, Reason.MAX_POWERED_NODES.value)
"""With a text, for clients that are older than this reason."""
_OWNER = attrgetter("owner")
_STANDINGS = Memo[tuple[bytes, str], Standing](
    "registry partitions accounting scheduling settings ranking.fair_shares", MOST_KEPT
)
_BLANKS = Memo[tuple[object, ...], Shape]("node_order shape_version partitions settings machine_version")
"""Shapes outside of reservations, as they are before a pass has found anything out."""


class Screen:
    """Limits, licenses, reservations and whose nodes are whose, as they stand in one pass."""

    def __init__(self, cluster: Cluster, timeline: Timeline, waiting: Waiting, roster: Roster) -> None:
        self._cluster, self._timeline, self._waiting, self._roster = cluster, timeline, waiting, roster
        self._layout, self._now_s = timeline.free.layout, timeline.now_s
        self.calendar = Calendar(cluster, self._now_s)
        self.tally = Tally(cluster, self._now_s, timeline.holders)
        self.ceiling = Ceiling(cluster)
        self._claims = Claims(cluster)
        self.wakes_s: set[int] = set()
        self._limits_block = cluster.scheduling.backfilling.limits_block
        self._likenesses = likenesses(len(cluster.pending))
        self._standings, self._blanks = _STANDINGS.of(cluster), _BLANKS.of(cluster, len(cluster.pending))
        self._shapes: dict[tuple[object, ...], Shape] = {}
        self._of_lines: dict[tuple[bytes, int], Shape] = {}
        self._last_need = Need({}, 0)
        self._stays: list[tuple[int, int, Allocation]] = []
        self._labels = NodeLabels(cluster, timeline)
        self._tenants: Tenants | None = None
        """Only where somebody has nodes for his own jobs alone, or wants to."""
        if {*map(_OWNER, self._layout.nodes)} - {None}:
            self._tenants = self._who_is_where()
        self._has_lines = not (self._limits_block or self.calendar.magnetic or self.calendar.lending)
        """Whether a plain job has its one try and no other, and one that is kept back does nothing to others."""
        if not self._has_lines:
            roster.forget_terms()

    def prepare(self, job: Job, partition: Partition, reservation: str | None) -> tuple[Shape, Standing] | Verdict:
        """For a try in one partition and reservation."""
        spec, name = shapes.until_its_deadline(self._cluster, job, partition, self._now_s), partition.name
        if reservation is not None and (opens_s := self.calendar.opens_s(reservation, spec, name)) != self._now_s:
            return Verdict(Reason.RESERVATION, start_s=opens_s or 0, reservation=reservation)
        standing = self._standing_of(spec, partition)
        shape = self.shape_of(
            spec, partition, standing, reservation, self._most_switches(job) if spec.req_switch else 0
        )
        if spec.time_min_min:
            shape = self.shortened(spec, shape, standing)
        if not spec.reservation and self._outlasts_its_reservation(shape):  # a MAGNETIC one does not draw it then
            return Verdict(Reason.RESERVATION, reservation=reservation)
        return standing.refused or shape.standing or self._kept_back(job, shape, standing) or (shape, standing)

    def _outlasts_its_reservation(self, shape: Shape) -> bool:
        """By its time limit; of a job without one nobody knows."""
        name, duration_s = shape.reservation, shape.duration_s
        return name is not None and duration_s != YEAR_S and self.calendar.cuts_short(name, duration_s)

    def shortened(self, spec: JobSpec, shape: Shape, standing: Standing, place: Allocation | None = None) -> Shape:
        """For no longer than the partition and the limits allow, if --time-min is content with that."""
        asked = shape.duration_s // 60
        minutes = allowed = min(asked, standing.terms.relaxed(shape.partition).max_time_min)
        least = spec.time_min_min or asked
        if standing.terms.bounds:
            need = limits.need_of(self._cluster, spec, shape, place)
            while minutes > 0 and (excess := self.tally.excess(standing.terms, replace(need, minutes=minutes))):
                minutes = excess.minutes_within(minutes)
        minutes = allowed if minutes < least else minutes  # it waits then, and is told of the limit
        if not least <= minutes < asked:
            return shape
        shorter = spec.with_(time_limit_min=minutes)
        return self.shape_of(shorter, shape.partition, standing, shape.reservation, shape.demand.most_switches)

    def _standing_of(self, spec: JobSpec, partition: Partition) -> Standing:
        standing = self._standings.get(payer := (self._likenesses[spec].payer, partition.name))
        if standing is None:
            standing = self._standings[payer] = limits.standing_of(self._cluster, spec, partition)
        return standing

    def may_go_by_its_line(self, entry: Entry) -> bool:
        """Whether `bar` and `prepare_line` can answer for it; then its payer is given his terms."""
        spec, payer = entry.job.spec, entry.payer
        partition = self._cluster.partitions.get(spec.partitions[0]) if self._has_lines else None
        if partition is None or partition.exclusive_user:
            return False
        standing = self._standing_of(spec, partition)
        payer.terms, payer.most_nodes = (partition, standing), standing.most_nodes
        return True

    def bar(self, entry: Entry) -> Verdict | None:
        """What `prepare` would answer, if that is a verdict; noted for its like."""
        payer, line = entry.payer, entry.line
        assert payer.terms is not None
        standing, shape = payer.terms[1], self._of_lines.get((line, payer.most_nodes)) or self._shape_of_line(entry)
        if not payer.bars:
            self._roster.watch(payer, standing)
        found = standing.refused or shape.standing
        if found is None and standing.terms.bounds:
            shape.need = shape.need or limits.need_of(self._cluster, entry.job.spec, shape)
            if excess := self.tally.excess(standing.terms, shape.need):
                found = limits.verdict_of(excess)
        payer.bars[line] = found
        return found

    def prepare_line(self, entry: Entry) -> tuple[Shape, Standing] | None:
        """What it would answer one that nothing bars; None where that is not the same shape for all users."""
        payer = entry.payer
        if self._tenants is not None or payer.terms is None:
            return None
        return self._of_lines.get((entry.line, payer.most_nodes)) or self._shape_of_line(entry), payer.terms[1]

    def _shape_of_line(self, entry: Entry) -> Shape:
        assert entry.payer.terms is not None
        shape = self.shape_of(entry.job.spec, *entry.payer.terms, None, 0)
        self._of_lines[entry.line, entry.payer.most_nodes] = shape
        return shape

    def _kept_back(self, job: Job, shape: Shape, standing: Standing) -> Verdict | None:
        """By a limit, licenses or its buffer: as in Slurm no place is kept for it, unless assoc_limit_stop says so."""
        spec = job.spec
        if standing.terms.bounds:
            shape.need = shape.need or limits.need_of(self._cluster, spec, shape)
            if excess := self.tally.excess(standing.terms, shape.need):
                if self._limits_block and excess.taken:
                    self._waiting.verdict(job, copy(shape), 0, None)
                return limits.verdict_of(excess)
        if spec.licenses and not licenses.wanted(spec.licenses).fits(
            self.calendar.licenses_for(shape.fence, shape.duration_s)
        ):
            return Verdict(Reason.LICENSES)
        if spec.buffer_bytes is not None and (reason := self._claims.reason_to_wait(job)) is not None:
            return Verdict(reason)
        return None

    def over_a_limit(self, job: Job, shape: Shape, standing: Standing, allocation: Allocation) -> Verdict | None:
        """With the place that was found, which may be more than it asked for."""
        if self.ceiling.is_there and self.ceiling.bars(allocation.node_mask):
            return TOO_MANY_POWERED
        if not standing.terms.bounds:
            return None
        excess = self.tally.excess(standing.terms, self._need(job, shape, allocation))
        return limits.verdict_of(excess) if excess else None

    def _need(self, job: Job, shape: Shape, allocation: Allocation) -> Need:
        if self._last_need.allocation is not allocation or self._last_need.minutes != shape.duration_s // 60:
            self._last_need = limits.need_of(self._cluster, job.spec, shape, allocation)
        return self._last_need

    def take(self, job: Job, shape: Shape, standing: Standing, allocation: Allocation) -> None:
        """All that the job needs is no longer there for others."""
        self._timeline.start(allocation, shape.duration_s)
        if self.ceiling.is_there:
            self.ceiling.take(allocation.node_mask)
        self._stays.append((self._now_s + shape.duration_s, job.spec.user_id, shape.owned(allocation)))
        if self._tenants is not None:
            self._tenants.start(*self._stays[-1])
        self._labels.add(shape.mcs_label, self._now_s + shape.duration_s, allocation)
        if self._cluster.accounting.has_limits:
            self.tally.add(standing.terms, self._need(job, shape, allocation))
            self._roster.take(standing.terms.groups)
        if job.spec.licenses:
            self.calendar.take_licenses(job.spec, shape.reservation)

    def _who_is_where(self) -> Tenants:
        """The users on all nodes, those included whose jobs this pass has started."""
        tenants = Tenants(self._cluster, self._timeline.soon_s)
        for stay in self._stays:
            tenants.start(*stay)
        return tenants

    def closed_to(self, shape: Shape) -> ClosedAt | None:
        """Return the nodes that jobs of other users or with other MCS labels keep from a shape."""
        by_user = None
        if self._tenants is not None and shape.user_id is not None:
            by_user = self._tenants.closed_to(shape.user_id, alone=shape.alone)
        return self._labels.closed_to(shape.mcs_label, by_user)

    def _most_switches(self, job: Job) -> int:
        """How many leaf switches the job may be spread over now (--switches=count@max-time); 0: as many as need be."""
        spec = job.spec
        if not self._layout.switches:
            return 0
        until_s = max(job.eligible_s, job.submit_s) + spec.wait_for_switch_s
        if until_s <= self._now_s:
            return 0
        self.wakes_s.add(until_s)
        return spec.req_switch

    def shape_of(
        self, spec: JobSpec, partition: Partition, standing: Standing, reservation: str | None, most_switches: int
    ) -> Shape:
        """What the job asks for there, shared by all that ask for the same."""
        borrowed = self.calendar.borrowed_by(spec) if spec.warn_flags else ()
        asking = self._likenesses[spec].asking
        lasting = asking, partition.name, standing.terms.qos.flags, standing.most_nodes, most_switches
        label = label_for_nodes(self._cluster.settings.mcs, spec)
        key = lasting, reservation, borrowed, label, None if self._tenants is None else spec.user_id
        if (shape := self._shapes.get(key)) is not None:
            return shape
        fence = self.calendar.fence(reservation, borrowed)
        if reservation is not None or len(asking) > SMALL:
            shape = self._new_shape(spec, partition, standing, fence, most_switches)
        else:
            if lasting not in self._blanks:
                self._blanks[lasting] = self._new_shape(spec, partition, standing, OPEN, most_switches)
            shape = self._blanks[lasting].behind(fence)
        self._shapes[key] = shape
        shape.mcs_label = label
        if shape.alone and self._tenants is None:
            self._tenants = self._who_is_where()
        shape.user_id = None if self._tenants is None else spec.user_id
        return shape

    def _new_shape(
        self, spec: JobSpec, partition: Partition, standing: Standing, fence: Fence, most_switches: int
    ) -> Shape:
        wanted = wanted_of(spec)
        shape = shapes.shape_of(self._cluster, self._layout, wanted, standing.terms.relaxed(partition), fence)
        shape.duration_s = shapes.duration_s(wanted, partition)
        shape.demand = shapes.narrowed(shape, self._layout, standing.most_nodes, most_switches)
        shape.alone = wants_to_be_alone(wanted, partition) and self._cluster.machine_version >= 2
        return shape
