"""A scheduling pass: which of the waiting jobs start now, and why the others wait.

`plan` walks the queue once. A job that fits starts. One that does not blocks its partition; what that means for those
behind it is the reservation `depth`, the number of blocked jobs per partition that are promised a place in the future:

- 0, FIFO: nobody of the partition starts any more, nor does anybody else on its nodes;
- 1, EASY backfill: who does not delay the first blocked job may start;
- more, up to conservative backfill: who does not delay any of so many.

Each job is asked the same, in this order: may it run at all (`limits`), does it fit (`timeline`, `reserved`), may
others give way (`preemption`), and when will it fit (`waiting`). What makes that fast are `shapes`. Nothing is proposed
for a job whose record already says what was found.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from copy import copy
from operator import attrgetter

from flurm.core.commands import Outlook, Start
from flurm.core.jobs import arrays
from flurm.core.places import licenses
from flurm.core.places.placement import Free, Layout, Wanted, wanted_of
from flurm.core.places.tenancy import Tenants, wants_to_be_alone
from flurm.core.policy.tally import Tally
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Allocation, ArrayTask, Job, JobSpec
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import NODE
from flurm.core.reservations.access import names_in
from flurm.sched import limits, shapes, together
from flurm.sched.limits import Standing
from flurm.sched.preemption import Placing, Preemptor
from flurm.sched.queue import is_ready, next_begin_s, partitions_to_try
from flurm.sched.reserved import Calendar
from flurm.sched.shapes import Shape
from flurm.sched.timeline import YEAR_S, ClosedAt, Timeline
from flurm.sched.verdict import Plan, Verdict
from flurm.sched.waiting import BEHIND, Waiting

__all__ = ["Plan", "plan"]

START_TOLERANCE_S = 60
"""An expected start that moved by no more than this is not worth a change of the record."""
LOOK_AGAIN_S = 30
"""Where time alone may let a job start, and nobody knows when."""
_WANTED = attrgetter(*Wanted._fields, "licenses", "prefer", "time_min_min")


def plan(cluster: Cluster, order: Iterable[int], now_s: int, *, depth: int = 1) -> Plan:
    """Decide what starts now. `order` holds the ids of pending jobs, the first to start first: it is what counts."""
    scheduler = Pass(cluster, now_s, depth)
    scheduler.admitted = order = dict.fromkeys(order)
    for job in map(cluster.jobs.get, order):
        if job is not None and is_ready(job, now_s):
            scheduler.consider(job)
    return scheduler.result()


class Pass:
    """One pass under way. `consider` is told the jobs in queue order."""

    def __init__(self, cluster: Cluster, now_s: int, depth: int) -> None:
        self.cluster, self.now_s, self.depth = cluster, now_s, depth
        self.layout = Layout(cluster)
        self.timeline = Timeline(cluster, now_s, Free.of(cluster, self.layout))
        self.starts: list[Start] = []
        self.outlooks: list[Outlook] = []
        self.verdicts: dict[int, Verdict] = {}
        self.considered = 0
        self.admitted: Container[int] = ()
        """All jobs that it will be told."""
        self.wakes_s: set[int] = set()
        self._rules = cluster.scheduling.backfilling
        self._calendar = Calendar(cluster, now_s)
        self._tally = Tally(cluster, now_s)
        self._waiting = Waiting(self.timeline, depth, self._rules)
        self._preemptor = Preemptor(cluster, self.timeline)
        self._may_preempt = cluster.scheduling.preempting.by != "none" or bool(self._calendar.lending)
        self._partitions = dict(cluster.partitions)
        self._standings: dict[tuple[object, ...], Standing] = {}
        self._shapes: dict[tuple[object, ...], Shape] = {}
        self._allowed: dict[int, int] = {}
        self._together: dict[tuple[int, ...], Verdict | None] = {}
        self._stays: list[tuple[int, int, Allocation]] = []
        self._tenants: Tenants | None = None
        """Only where somebody has nodes for his own jobs alone, or wants to."""
        if any(node.owner is not None for node in self.layout.nodes):
            self._tenants = self._who_is_where()

    def result(self) -> Plan:
        """What has been decided."""
        begin_s = next_begin_s(self.cluster, self.now_s) if self.considered < len(self.cluster.pending) else None
        wakes = {begin_s, *self.wakes_s, *self._preemptor.wakes_s}
        if self.verdicts and (self.cluster.accounting.has_limits or self._calendar.booked or self._rules.least_age_s):
            wakes.add(self.now_s + LOOK_AGAIN_S)
        wake_s, preemptions = min(filter(None, wakes), default=None), tuple(self._preemptor.decided.values())
        return Plan(tuple(self.starts), tuple(self.outlooks), wake_s, self.considered, preemptions, {}, self.verdicts)

    def consider(self, job: Job) -> None:
        """Start the job, or as many tasks of the array record as fit, or say why not."""
        self.considered += 1
        if job.parts:
            if job.parts not in self._together:
                self._together[job.parts] = self._start_parts(self.cluster.parts_of(job))
            verdict = self._together[job.parts]
        else:
            verdict = self.try_to_start(job, None) if job.array is None else self._start_tasks(job, job.array)
        if verdict is None:
            return
        self.verdicts[job.id] = verdict
        if (
            job.reason is not verdict.reason
            or job.reason_text != verdict.text
            or job.planned_nodes != verdict.nodes
            or abs(job.start_s - verdict.start_s) > START_TOLERANCE_S
        ):
            self.outlooks.append(Outlook(job.id, verdict.reason, verdict.text, verdict.start_s, verdict.nodes))

    def _start_tasks(self, job: Job, array: ArrayTask) -> Verdict | None:
        """Start the record's one task, or its waiting tasks from the lowest, as far as the array's limit allows."""
        allowed = self._allowed_tasks(array)
        waiting = array.waiting if array.task_id is None else 1 << array.task_id
        claimed = None
        while waiting:
            if allowed <= 0:
                return Verdict(Reason.JOB_ARRAY_TASK_LIMIT)
            lowest = waiting & -waiting
            verdict = self.try_to_start(job, lowest.bit_length() - 1)
            if verdict is not None and not verdict.leaving:
                return claimed or verdict
            claimed = claimed or verdict
            waiting ^= lowest
            allowed -= 1
            self._allowed[array.job_id] = allowed
        return claimed

    def _start_parts(self, parts: list[Job]) -> Verdict | None:
        """Start all parts of a heterogeneous job, each in the first partition that it can run in, or none."""
        prepared = []
        for job in parts:
            if job.id not in self.admitted or not is_ready(job, self.now_s):
                return Verdict(Reason.RESOURCES, f"Part {job.parts[0]}+{job.parts.index(job.id)} is not ready")
            reservation, names = next(iter(names_in(job.spec)), None), partitions_to_try(self.cluster, job)
            tries = [self._prepare(job, self._partitions[n], reservation) for n in names if n in self._partitions]
            found = min(tries, key=lambda each: isinstance(each, Verdict), default=Verdict(Reason.PARTITION_DOWN))
            if isinstance(found, Verdict):
                return found
            prepared.append((job, *found))
        every = [shape for _, shape, _ in prepared]
        longest_s = max(shape.duration_s for shape in every)
        asked = licenses.wanted(",".join(job.spec.licenses or "" for job in parts))
        if not asked.fits(self._calendar.licenses_for(every[0].fence, longest_s)):
            return Verdict(Reason.LICENSES)
        places = together.places(every, [*map(self._candidates, every)], self.timeline.free_for(longest_s), self.now_s)
        if places is None:
            return self._waiting.verdict_together(parts[0], every)
        placed = [(*each, place) for each, place in zip(prepared, places, strict=True)]
        needs = [(its.terms, limits.need_of(self.cluster, job.spec, shape, at)) for job, shape, its, at in placed]
        if self.cluster.accounting.has_limits and (excess := self._tally.excess_of_all(needs)):
            return Verdict(Reason.LIMIT, excess.bound.reason, excess=excess)
        for job, shape, standing, place in placed:
            self._take(job, shape, standing, place)
            self._note_start(job, None, shape, place)
        return None

    def _allowed_tasks(self, array: ArrayTask) -> int:
        """How many more tasks of the array may start in this pass."""
        if not array.max_running:
            return UNLIMITED
        if array.job_id not in self._allowed:
            self._allowed[array.job_id] = array.max_running - arrays.running_tasks(self.cluster, array.job_id)
        return self._allowed[array.job_id]

    def try_to_start(self, job: Job, task_id: int | None) -> Verdict | None:
        """Start the job in the first of its partitions and reservations where it fits; else the first verdict that
        counts."""
        spec, first = job.spec, None
        for name in spec.partitions if len(spec.partitions) == 1 else partitions_to_try(self.cluster, job):
            if (partition := self._partitions.get(name)) is None:
                continue
            for drawing in () if spec.reservation else self._calendar.magnetic:
                if self._try_in(job, task_id, partition, drawing.name) is None:
                    return None
            for reservation in names_in(spec) if spec.reservation else (None,):
                verdict = self._try_in(job, task_id, partition, reservation)
                if verdict is None or verdict.leaving:
                    return verdict
                if first is None or (verdict.blocks and not first.blocks):
                    first = verdict
        return first or Verdict(Reason.PARTITION_DOWN)

    def _try_in(self, job: Job, task_id: int | None, partition: Partition, reservation: str | None) -> Verdict | None:
        found = self._prepare(job, partition, reservation)
        if isinstance(found, Verdict):
            return found
        shape, standing = found
        if shape.settled is not None and not (self._may_preempt and self._preemptor.may_help(job, shape)):
            return shape.settled
        return self._find_a_place(job, task_id, shape, standing)

    def _prepare(self, job: Job, partition: Partition, reservation: str | None) -> tuple[Shape, Standing] | Verdict:
        """What it asks for there and on which terms, or what keeps it back though there be room."""
        spec, name = job.spec, partition.name
        if reservation is not None and (opens_s := self._calendar.opens_s(reservation, spec, name)) != self.now_s:
            return Verdict(Reason.RESERVATION, start_s=opens_s or 0, reservation=reservation)
        standing = self._standings.get(payer := (spec.user_id, spec.account, spec.qos, name))
        if standing is None:
            standing = self._standings[payer] = limits.standing_of(self.cluster, spec, partition)
        shape = self._shape_of(
            spec, partition, standing, reservation, self._most_switches(job) if spec.req_switch else 0
        )
        kept = standing.refused or shape.standing
        if kept is None and (standing.terms.bounds or spec.licenses):
            kept = self._kept_back(job, shape, standing)
        return kept or (shape, standing)

    def _kept_back(self, job: Job, shape: Shape, standing: Standing) -> Verdict | None:
        """By a limit or by licenses: as in Slurm no place is kept for it, unless assoc_limit_stop says so."""
        spec = job.spec
        if standing.terms.bounds:
            shape.need = shape.need or limits.need_of(self.cluster, spec, shape)
            if (verdict := limits.verdict(self._tally, standing.terms, shape.need)) is not None:
                if self._rules.limits_block and verdict.excess and verdict.excess.taken:
                    self._waiting.verdict(job, copy(shape), 0, None)
                return verdict
        if spec.licenses and not licenses.wanted(spec.licenses).fits(
            self._calendar.licenses_for(shape.fence, shape.duration_s)
        ):
            return Verdict(Reason.LICENSES)
        return None

    def _find_a_place(self, job: Job, task_id: int | None, shape: Shape, standing: Standing) -> Verdict | None:
        if (shape.partition.name, shape.reservation) in self._waiting.blocked and not self._waiting.may_overtake(
            job, shape
        ):
            return shape.unavailable or BEHIND
        if 0 < self._rules.most_starts <= len(self.starts):
            return BEHIND
        if shape.settled is None:
            for way in self._ways(job.spec, shape, standing):
                if (allocation := self._place_now(way)) is not None:
                    return self._start_within_limits(job, task_id, way, standing, allocation)
        if shape.reservation is not None and not job.spec.reservation:
            return BEHIND  # it was only drawn there
        room = self._preemptor.room_for(job, shape, self._placing(shape)) if self._may_preempt else None
        if room is None:
            return self._waiting.verdict(job, shape, standing.least_priority, self._closed_to(shape))
        if (verdict := self._over_a_limit(job, shape, standing, room.allocation)) is not None:
            return verdict
        self._preemptor.clear(room, job)
        self._take(job, shape, standing, room.allocation)
        if room.leaving:
            return Verdict(Reason.RESOURCES, leaving=room.leaving)
        self._note_start(job, task_id, shape, room.allocation)
        return None

    def _ways(self, spec: JobSpec, shape: Shape, standing: Standing) -> Iterable[Shape]:
        """On nodes that it would rather have (--prefer); as it is; until something is in the way (--time-min)."""
        if spec.prefer:
            yield self._shape_of(spec.with_(features=spec.prefer), shape.partition, standing, shape.reservation, 0)
        yield shape
        if spec.time_min_min and self.depth:
            starts_s = [each.start_s for each in self.timeline.promises] + [
                s for s, _ in shape.fence.windows(self.now_s)
            ]
            for minutes in sorted({(each - self.now_s) // 60 for each in starts_s}, reverse=True):
                if spec.time_min_min <= minutes < shape.duration_s // 60:
                    shorter, switches = spec.with_(time_limit_min=minutes), shape.demand.most_switches
                    yield self._shape_of(shorter, shape.partition, standing, shape.reservation, switches)

    def _candidates(self, shape: Shape) -> int:
        candidates = (
            shape.eligible if self.depth or shape.reservation else shape.eligible & ~self._waiting.blocked_nodes
        )
        closed_at = self._closed_to(shape)
        return candidates if closed_at is None else candidates & ~closed_at(self.now_s)

    def _place_now(self, shape: Shape, among: int = -1) -> Allocation | None:
        """Where the shape fits now without breaking a promise."""
        if shape.failed or shape.standing is not None:
            return None
        free, end_s = self.timeline.free_for(shape.duration_s), self.now_s + shape.duration_s
        allocation = shape.fence.place(shape.demand, free, self._candidates(shape) & among, self.now_s, end_s)
        shape.failed = allocation is None and among == -1
        return allocation

    def _placing(self, shape: Shape) -> Placing:
        """Where it would fit if so much were free, off all nodes that are promised during its run."""
        end_s = self.now_s + shape.duration_s
        candidates = self._candidates(shape) & ~self.timeline.promised_before(end_s)
        return lambda free: shape.fence.place(shape.demand, free, candidates, self.now_s, end_s)

    def _over_a_limit(self, job: Job, shape: Shape, standing: Standing, allocation: Allocation) -> Verdict | None:
        if not standing.terms.bounds:
            return None
        return limits.verdict(self._tally, standing.terms, limits.need_of(self.cluster, job.spec, shape, allocation))

    def _start_within_limits(
        self, job: Job, task_id: int | None, shape: Shape, standing: Standing, allocation: Allocation
    ) -> Verdict | None:
        """A job that may have no further node is tried on those that its group has."""
        verdict = self._over_a_limit(job, shape, standing, allocation)
        if verdict is not None and verdict.excess is not None and verdict.excess.bound.tres == NODE:
            allocation = self._place_now(shape, self._tally.sums(verdict.excess.bound.group, NODE)[1]) or allocation
            verdict = self._over_a_limit(job, shape, standing, allocation)
        if verdict is None:
            self._take(job, shape, standing, allocation)
            self._note_start(job, task_id, shape, allocation)
        return verdict

    def _take(self, job: Job, shape: Shape, standing: Standing, allocation: Allocation) -> None:
        """All that the job needs is no longer there for others."""
        self.timeline.start(allocation, shape.duration_s)
        self._stays.append((self.now_s + shape.duration_s, job.spec.user_id, _owned(allocation, shape)))
        if self._tenants is not None:
            self._tenants.start(*self._stays[-1])
        if self.cluster.accounting.has_limits:
            self._tally.add(standing.terms, limits.need_of(self.cluster, job.spec, shape, allocation))
        if job.spec.licenses:
            self._calendar.take_licenses(job.spec, shape.reservation)

    def _note_start(self, job: Job, task_id: int | None, shape: Shape, allocation: Allocation) -> None:
        name, reservation = shape.partition.name, shape.reservation
        by = "Backfill" if (name, reservation) in self._waiting.blocked else "Main"
        minutes = shape.duration_s // 60 if job.spec.time_min_min and shape.duration_s < YEAR_S else None
        self.starts.append(
            Start(job.id, _owned(allocation, shape), name, task_id, by, job.revision, reservation, minutes)
        )

    def _who_is_where(self) -> Tenants:
        """The users on all nodes, those included whose jobs this pass has started."""
        tenants = Tenants(self.cluster, self.timeline.soon_s)
        for stay in self._stays:
            tenants.start(*stay)
        return tenants

    def _closed_to(self, shape: Shape) -> ClosedAt | None:
        """The nodes that other users' jobs keep from it."""
        if self._tenants is None or shape.user_id is None:
            return None
        return self._tenants.closed_to(shape.user_id, alone=shape.alone)

    def _most_switches(self, job: Job) -> int:
        """How many leaf switches the job may be spread over now (--switches=count@max-time); 0: as many as need be."""
        spec = job.spec
        if not self.layout.switches:
            return 0
        until_s = max(job.eligible_s, job.submit_s) + spec.wait_for_switch_s
        if until_s <= self.now_s:
            return 0
        self.wakes_s.add(until_s)
        return spec.req_switch

    def _shape_of(
        self, spec: JobSpec, partition: Partition, standing: Standing, reservation: str | None, most_switches: int
    ) -> Shape:
        """What the job asks for there, shared by all that ask for the same."""
        borrowed = self._calendar.borrowed_by(spec) if spec.warn_flags else ()
        key = (
            _WANTED(spec), partition.name, standing.terms.qos.flags, standing.most_nodes, reservation, borrowed,
            most_switches, None if self._tenants is None else spec.user_id,
        )  # fmt: skip
        if (shape := self._shapes.get(key)) is not None:
            return shape
        wanted, fence = wanted_of(spec), self._calendar.fence(reservation, borrowed)
        shape = self._shapes[key] = shapes.shape_of(
            self.cluster, self.layout, wanted, standing.terms.relaxed(partition), fence
        )
        shape.duration_s = shapes.duration_s(wanted, partition)
        shape.demand = shapes.narrowed(shape.demand, self.layout, standing.most_nodes, most_switches)
        shape.alone = wants_to_be_alone(wanted, partition) and self.cluster.machine_version >= 2
        if shape.alone and self._tenants is None:
            self._tenants = self._who_is_where()
        shape.user_id = None if self._tenants is None else spec.user_id
        return shape


def _owned(allocation: Allocation, shape: Shape) -> Allocation:
    return allocation.with_(owner=shape.user_id) if shape.alone else allocation
