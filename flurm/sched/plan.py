"""A scheduling pass: which of the waiting jobs start now, and why the others wait.

`plan` walks the queue once. A job that fits starts. One that does not blocks its partition; what that means for those
behind it is the reservation `depth`, the number of blocked jobs per partition that are promised a place in the future:

- 0, FIFO: nobody of the partition starts any more, nor does anybody else on its nodes;
- 1, EASY backfill: who does not delay the first blocked job may start;
- more, up to conservative backfill: who does not delay any of so many.

Each job is asked the same, in this order: may it run at all (`screening`), does it fit (`timeline`, `reserved`) within
its limits (`prospects`), may others give way (`preemption`), and when will it fit (`waiting`); a heterogeneous job
for all its `parts` at once. What makes that fast are `shapes`, and what passes leave to one another (`memory`,
`stretches`). Nothing is proposed for a job whose record already says what was found.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import product
from typing import NamedTuple

from msgspec.structs import replace

from flurm.core.commands import Outlook, Start
from flurm.core.jobs import arrays
from flurm.core.jobs.preferences import as_preferred, is_as_preferred
from flurm.core.records.bits import as_mask
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Allocation, ArrayTask, Job, JobSpec
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.reservations.access import names_in
from flurm.sched import together
from flurm.sched.license_choices import choose_licenses
from flurm.sched.limits import Standing
from flurm.sched.memory import Memory
from flurm.sched.parts import PartsFinder
from flurm.sched.preemption import Preemptor
from flurm.sched.prospects import Prospects
from flurm.sched.queue import is_ready, partitions_to_try
from flurm.sched.roster import Entry
from flurm.sched.screening import Screen
from flurm.sched.shapes import Shape
from flurm.sched.stretches import Stretch, Verdicts
from flurm.sched.timeline import YEAR_S, Timeline
from flurm.sched.verdict import Plan, Verdict
from flurm.sched.waiting import BEHIND, Waiting

__all__ = ["Pass", "Plan", "plan"]


class NoRoom(NamedTuple):
    """All that keeps a job from a start in one place is that it does not fit."""

    shape: Shape
    standing: Standing


Tried = Verdict | NoRoom | None
"""None: the job has started."""
START_TOLERANCE_S = 60
"""An expected start that moved by no more than this is not worth a change of the record."""
LOOK_AGAIN_S = 30
"""Where time alone may let a job start, and nobody knows when."""


def plan(cluster: Cluster, order: Iterable[int], now_s: int, *, depth: int = 1) -> Plan:
    """Decide what starts now. `order` holds the ids of pending jobs, the first to start first: it is what counts."""
    scheduler = Pass(Memory(cluster, now_s), depth)
    scheduler.walk(order)
    return scheduler.result()


class Pass:
    """One pass under way, over the state and at the moment that its memory is of."""

    def __init__(self, memory: Memory, depth: int) -> None:
        cluster, now_s = memory.cluster, memory.now_s
        memory.roster.begin_a_pass()
        memory.stretches.begin_a_pass()
        self.memory, self.cluster, self.now_s, self.depth = memory, cluster, now_s, depth
        self.timeline = Timeline(cluster, now_s, memory.free.copy(), memory.holders)
        self.starts: list[Start] = []
        self.outlooks: dict[int, Outlook] = {}
        self.considered = 0
        self._verdicts: list[dict[int, Verdict]] = []
        self._order: tuple[int, ...] = ()
        self._admitted: set[int] | None = None
        self._answers: dict[Entry, Verdict] = {}
        """What glances have found since the last job was tried."""
        self._settled: dict[tuple[bytes, int], Verdict] = {}
        """By line and most nodes: what further jobs are told that nothing bars, since no more can be done for them."""
        self._rules = cluster.scheduling.backfilling
        self._waiting = Waiting(self.timeline, depth, self._rules)
        self._screen = Screen(cluster, self.timeline, self._waiting, memory.roster)
        self._calendar = self._screen.calendar
        self._prospects = Prospects(cluster, now_s, self._screen, self._waiting)
        self._preemptor = Preemptor(cluster, self.timeline)
        self._may_preempt = cluster.scheduling.preempting.by != "none" or bool(self._calendar.lending)
        self._partitions = dict(cluster.partitions)
        self._allowed: dict[int, int] = {}
        self._together: dict[tuple[int, ...], Verdict | None] = {}

    def result(self) -> Plan:
        """What has been decided."""
        begin_s = self.memory.next_begin_s() if self.considered < len(self.cluster.pending) else None
        wakes = {begin_s, *self._screen.wakes_s, *self._preemptor.wakes_s}
        if self._verdicts and (self.cluster.accounting.has_limits or self._calendar.booked or self._rules.least_age_s):
            wakes.add(self.now_s + LOOK_AGAIN_S)
        wake_s, preemptions = min(filter(None, wakes), default=None), tuple(self._preemptor.decided.values())
        outlooks = tuple(self.outlooks.values())
        verdicts = Verdicts(self._verdicts)
        return Plan(tuple(self.starts), outlooks, wake_s, self.considered, preemptions, {}, verdicts)

    def walk(self, order: Iterable[int]) -> None:
        """Through these jobs, which stand behind all that it has seen."""
        self.cluster, self._order, self._admitted = self.memory.cluster, tuple(order), None
        for stretch in self.memory.stretches.of(self._order, self.cluster, self.now_s):
            if not (stretch.was_glanced_at and self._fares_as_before(stretch)):
                self._look_at(stretch)
            self.considered += len(stretch.entries)
            self.outlooks |= stretch.outlooks
            if stretch.verdicts:
                self._verdicts.append(stretch.verdicts)

    def _fares_as_before(self, stretch: Stretch) -> bool:
        """Whether a glance at each of its jobs would find what it found the last time."""
        before, now = self.memory.stretches.answers_in(stretch), self._answers
        if before.items() <= now.items():
            return True
        for entry, verdict in before.items():
            if (now.get(entry) or self._glance(entry)) != verdict:
                return False
            now[entry] = verdict
        return True

    def _look_at(self, stretch: Stretch) -> None:
        glance, verdicts = self._glance, dict[int, Verdict]()
        stretch.verdicts, stretch.outlooks, stretch.answers, stretch.was_glanced_at = verdicts, {}, None, True
        for entry in stretch.entries:
            if (verdict := glance(entry)) is None:
                stretch.was_glanced_at = False
                verdict = (
                    self._try_for_its_line(entry) if entry.line and entry.payer.terms else self._try_alone(entry.job)
                )
            if verdict is not None:
                verdicts[entry.id] = verdict
                if verdict != entry.told:
                    _tell(entry, verdict, stretch.outlooks)
        if not stretch.was_glanced_at:
            self._answers.clear()

    def _glance(self, entry: Entry) -> Verdict | None:
        """Most of a long queue stands in lines (`roster`), and is told what its like were: its payer's bar, or else
        what has been settled for the line. Each would have found that itself in `try_to_start`. None: it has to."""
        line, payer = entry.line, entry.payer
        if not (line and (payer.terms or self._screen.may_go_by_its_line(entry))):
            return None
        barred = payer.bars[line] if line in payer.bars else self._screen.bar(entry)
        return barred or self._settled.get((line, payer.most_nodes))

    def _try_alone(self, job: Job) -> Verdict | None:
        """Start the job, or as many tasks of the array record as fit, or say why not."""
        if job.parts:
            if job.parts not in self._together:
                self._together[job.parts] = self._start_parts(self.cluster.parts_of(job))
            return self._together[job.parts]
        return self.try_to_start(job, None) if job.array is None else self._start_tasks(job, job.array)

    def _try_for_its_line(self, entry: Entry) -> Verdict | None:
        if (found := self._screen.prepare_line(entry)) is None:
            return self.try_to_start(entry.job, None)
        job, (shape, standing) = entry.job, found
        tried = self._settled_for(job, shape) or self._find_a_place(job, None, shape, standing)
        verdict = self._wait(job, tried) if isinstance(tried, NoRoom) else tried
        if (settled := self._settled_for(job, shape)) is not None:
            self._settled[entry.line, entry.payer.most_nodes] = settled
        return verdict

    def _start_tasks(self, job: Job, array: ArrayTask) -> Verdict | None:
        """Start the record's one task, or its waiting tasks from the lowest, as far as the array's limit allows."""
        allowed = self._allowed_tasks(array)
        waiting = array.waiting if array.task_id is None else 1 << array.task_id
        claimed = None
        while waiting:
            if allowed <= 0:
                return claimed or Verdict(Reason.JOB_ARRAY_TASK_LIMIT)
            lowest = waiting & -waiting
            verdict = self.try_to_start(job, lowest.bit_length() - 1)
            if verdict is not None and not verdict.leaving:
                return claimed or verdict
            if verdict is not None:
                claimed = replace(claimed, nodes=as_mask(claimed.nodes | verdict.nodes)) if claimed else verdict
            waiting ^= lowest
            allowed -= 1
            self._allowed[array.job_id] = allowed
        return claimed

    def _start_parts(self, parts: list[Job]) -> Verdict | None:
        """Those of a heterogeneous job, if all are ready."""
        self._admitted = self._admitted or set(self._order)
        for job in parts:
            if job.id not in self._admitted or not is_ready(job, self.now_s):
                return Verdict(Reason.RESOURCES, f"Component {arrays.shown_id(job)} is not ready", part=job.id)
        found = PartsFinder(self.cluster, self._screen, self._waiting, self._prospects, self._place_parts).places(parts)
        if isinstance(found, Verdict):
            return found
        for job, shape, standing, place in found:
            self._screen.take(job, shape, standing, place)
            self._note_start(job, None, shape, place)
        return None

    def _place_parts(self, shapes: list[Shape]) -> list[Allocation] | None:
        free = self.timeline.free_for(max(shape.duration_s for shape in shapes))
        return together.places(shapes, [*map(self._candidates, shapes)], free, self.now_s)

    def _allowed_tasks(self, array: ArrayTask) -> int:
        """How many more tasks of the array may start in this pass."""
        if not array.max_running:
            return UNLIMITED
        if array.job_id not in self._allowed:
            self._allowed[array.job_id] = array.max_running - arrays.running_tasks(self.cluster, array.job_id)
        return self._allowed[array.job_id]

    def try_to_start(self, job: Job, task_id: int | None) -> Verdict | None:
        """Start the job in the first of its partitions and reservations where it fits; else the verdict that tells
        most. It is promised nothing before it has tried them all, or it would be in its own way."""
        spec, tries = job.spec, list[tuple[str, Verdict | NoRoom]]()
        names = spec.partitions if len(spec.partitions) == 1 else partitions_to_try(self.cluster, job)
        preferred, tier = as_preferred(job) if len(names) > 1 else None, None
        for name in names:
            if (partition := self._partitions.get(name)) is None:
                continue
            if preferred is not None and partition.priority_tier != tier:
                tier = partition.priority_tier
                if self._starts_in_tier(preferred, task_id, names, tier):
                    return None
            for drawing in () if spec.reservation else self._calendar.magnetic:
                if self._try_in(job, task_id, partition, drawing.name, insists=False) is None:
                    return None
            for reservation in names_in(spec) if spec.reservation else (None,):
                found = self._try_in(job, task_id, partition, reservation)
                if found is None or (isinstance(found, Verdict) and found.has_its_place):
                    return found
                tries.append((name, found))
        best = None
        for name, found in tries:
            verdict = found if isinstance(found, Verdict) else self._wait(job, found)
            if best is None or verdict.tells_more_than(best):
                is_other = name != job.partition and len(spec.partitions) > 1
                best = replace(verdict, partition=name) if is_other else verdict
        return best or Verdict(Reason.PARTITION_DOWN)

    def _starts_in_tier(self, job: Job, task_id: int | None, names: Iterable[str], tier: int) -> bool:
        """On free nodes of any of these partitions that has the tier."""
        equals = [each for each in map(self._partitions.__getitem__, names) if each.priority_tier == tier]
        unnamed = [*(each.name for each in self._calendar.magnetic), None]
        reservations = names_in(job.spec) or unnamed
        return any(self._try_in(job, task_id, *at, insists=False) is None for at in product(equals, reservations))

    def _wait(self, job: Job, lack: NoRoom) -> Verdict:
        shape = self._to_wait_for(job.spec, *lack)
        closed_at, ignored = self._screen.closed_to(shape), self._preemptor.not_waited_for(job, shape)
        return self._waiting.verdict(job, shape, lack.standing.least_priority, closed_at, ignored)

    def _try_in(
        self, job: Job, task_id: int | None, partition: Partition, reservation: str | None, *, insists: bool = True
    ) -> Tried:
        """Where it does not insist it takes what is free, and neither preempts nor waits."""
        choice = choose_licenses([job], lambda way: self._screen.prepare(way[0], partition, reservation))
        if isinstance(choice, Verdict):
            return choice
        (job,), (shape, standing) = choice
        return self._settled_for(job, shape) or self._find_a_place(job, task_id, shape, standing, insists=insists)

    def _settled_for(self, job: Job, shape: Shape) -> Verdict | None:
        """What its like were told, unless it may preempt."""
        if shape.settled is None or (self._may_preempt and self._preemptor.may_help(job, shape)):
            return None
        return shape.settled

    def _find_a_place(
        self, job: Job, task_id: int | None, shape: Shape, standing: Standing, *, insists: bool = True
    ) -> Tried:
        is_behind = (shape.partition.name, shape.reservation) in self._waiting.blocked
        if is_behind and not self._waiting.may_overtake(job, task_id, shape):
            return shape.unavailable or BEHIND
        if 0 < self._rules.most_starts <= len(self.starts):
            return BEHIND
        if shape.settled is None:
            over = None
            for asking, way in self._ways(job, shape, standing):
                if (allocation := self._place_now(way)) is not None:
                    over = self._start_within_limits(asking, task_id, way, standing, allocation)
                    if over is None or not job.spec.prefer:
                        return over
            if over is not None:
                return over
        if not insists:
            return BEHIND
        room = self._preemptor.room_for(job, shape, self._candidates(shape)) if self._may_preempt else None
        if room is None:
            return self._prospects.bar(job, shape, standing) or NoRoom(shape, standing)
        if job.spec.time_min_min:
            shape = self._screen.shortened(job.spec, shape, standing, room.allocation)
        if (verdict := self._screen.over_a_limit(job, shape, standing, room.allocation)) is not None:
            return self._prospects.in_the_long_run(job, shape, standing, verdict)
        self._preemptor.clear(room, job)
        self._screen.take(job, shape, standing, room.allocation)
        if room.leaving:
            start_s, nodes = self._preemptor.empty_s(room), as_mask(room.allocation.node_mask)
            return Verdict(Reason.RESOURCES, start_s=start_s, nodes=nodes, leaving=room.leaving)
        self._note_start(job, task_id, shape, room.allocation)
        return None

    def _ways(self, job: Job, shape: Shape, standing: Standing) -> Iterable[tuple[Job, Shape]]:
        """For all its time, then until something is in the way (--time-min); each first on the nodes it prefers."""
        spec, preferred = job.spec, as_preferred(job)
        if preferred is not None:
            is_cut = (spec.time_min_min or spec.deadline_s) and shape.duration_s < YEAR_S
            whole = shape.duration_s // 60 if is_cut else spec.time_limit_min
            yield preferred, self._timed(preferred.spec, whole, shape, standing)
        yield job, shape
        if spec.time_min_min and self.depth:
            starts_s = [each.start_s for each in self.timeline.promises] + [
                s for s, _ in shape.fence.windows(self.now_s)
            ]
            for minutes in sorted({(each - self.now_s) // 60 for each in starts_s}, reverse=True):
                if spec.time_min_min <= minutes < shape.duration_s // 60:
                    for each in filter(None, (preferred, job)):
                        yield each, self._timed(each.spec, minutes, shape, standing)

    def _timed(self, spec: JobSpec, minutes: int | None, like: Shape, standing: Standing) -> Shape:
        """The request for so long, in the place of another shape."""
        spec = spec.with_(time_limit_min=minutes)
        return self._screen.shape_of(spec, like.partition, standing, like.reservation, like.demand.most_switches)

    def _to_wait_for(self, spec: JobSpec, shape: Shape, standing: Standing) -> Shape:
        """Among reservations, a place for its --time-min: else later jobs would take the room before the next one."""
        if not (spec.time_min_min and self.depth and shape.fence.others):
            return shape
        return self._timed(spec, min(spec.time_min_min, shape.duration_s // 60), shape, standing)

    def _candidates(self, shape: Shape) -> int:
        candidates = (
            shape.eligible if self.depth or shape.reservation else shape.eligible & ~self._waiting.blocked_nodes
        )
        if shape.mcs_label is not None:
            # A label closes the whole node, so even spare cores would delay a job with a backfill reservation there.
            candidates &= ~self.timeline.promised_before(self.now_s + shape.duration_s)
        closed_at = self._screen.closed_to(shape)
        return candidates if closed_at is None else candidates & ~closed_at(self.now_s)

    def _place_now(self, shape: Shape, among: int = -1) -> Allocation | None:
        """Where the shape fits now without breaking a promise."""
        if shape.failed or shape.standing is not None:
            return None
        free, end_s = self.timeline.free_for(shape.duration_s), self.now_s + shape.duration_s
        allocation = shape.fence.place(shape.demand, free, self._candidates(shape) & among, self.now_s, end_s)
        shape.failed = allocation is None and among == -1
        return allocation

    def _start_within_limits(
        self, job: Job, task_id: int | None, shape: Shape, standing: Standing, allocation: Allocation
    ) -> Verdict | None:
        found = self._prospects.within_limits(job, shape, standing, allocation, self._place_now)
        if isinstance(found, Verdict):
            return found
        shape, allocation = found
        self._screen.take(job, shape, standing, allocation)
        self._note_start(job, task_id, shape, allocation)
        return None

    def _note_start(self, job: Job, task_id: int | None, shape: Shape, allocation: Allocation) -> None:
        name, reservation = shape.partition.name, shape.reservation
        by = "Backfill" if (name, reservation) in self._waiting.blocked else "Main"
        minutes = shape.duration_s // 60 if job.spec.time_min_min and shape.duration_s < YEAR_S else None
        chosen = job.spec.licenses if job.spec.license_choice else None
        place, is_preferred = shape.owned(allocation), is_as_preferred(job.spec)
        self.starts.append(
            Start(job.id, place, name, task_id, by, job.revision, reservation, minutes, chosen, is_preferred)
        )


def _tell(entry: Entry, verdict: Verdict, outlooks: dict[int, Outlook]) -> None:
    job, is_heir = entry.job, bool(verdict.leaving)
    if (
        job.reason is not verdict.reason
        or job.reason_text != verdict.text
        or job.planned_nodes != verdict.nodes
        or job.is_heir is not is_heir
        or abs(job.start_s - verdict.start_s) > START_TOLERANCE_S
    ):
        outlooks[job.id] = Outlook(job.id, verdict.reason, verdict.text, verdict.start_s, verdict.nodes, is_heir)
    else:
        entry.told = verdict
