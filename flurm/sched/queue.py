"""The order of the pending queue, and which of its jobs are to be considered at all.

As in Slurm: jobs in reservations first, then those whose QOS preempts others, then by the tier of their partitions, by
priority, and by when they were submitted or last requeued.
The records of an array stay together, by their tasks' numbers.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from itertools import filterfalse

from flurm.core.jobs.arrays import next_task
from flurm.core.jobs.budget import excess_work
from flurm.core.policy.terms import terms_of
from flurm.core.records.changes import changed_jobs
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.record import UNLIMITED
from flurm.sched.budget import find_over_budget

_Place = tuple[int, int, int, int, int, int]
_ONE_BY_ONE = 100
"""Jobs that are moved so; each may shift the whole queue."""
_RESERVED = 1 << 29
_PENDING, _NO_FLAGS = JobState.PENDING, JobFlag.NONE


def queue_order(cluster: Cluster, now_s: int) -> tuple[int, ...]:
    """Ids of all pending jobs that may be considered now, the first to start first. Array records are one entry."""
    return Queue(cluster, now_s).order


class Queue:
    """`queue_order` as its `order`, kept from one state to the next."""

    def __init__(self, cluster: Cluster, now_s: int) -> None:
        self._cluster, self._now_s = cluster, now_s
        self._tiers, self._might = _tiers(cluster), _might(cluster)
        self._excess_work: dict[int, int] = {}
        """By job id, for the ready jobs that count against the scheduling budget."""
        ids = sorted(cluster.pending)  # mostly that is their order already
        self._places = self._places_of(map(cluster.jobs.__getitem__, ids))
        self._begins = Begins((cluster.jobs[job_id] for job_id in ids if job_id not in self._places), now_s)
        self._ids = sorted(self._places, key=self._places.__getitem__)
        self._set_order()

    def _set_order(self) -> None:
        expensive = sorted(self._excess_work.items(), key=lambda item: self._places[item[0]])
        self.over_budget = find_over_budget(self._cluster, expensive)
        left_out = {*self.over_budget.to_hold, *self.over_budget.deferred}
        self.order = tuple(filterfalse(left_out.__contains__, self._ids) if left_out else self._ids)

    def following(self, cluster: Cluster, now_s: int) -> Queue:
        """The queue of another state: this one corrected, or a new one where that is less work."""
        if now_s < self._now_s or (_tiers(cluster), _might(cluster)) != (self._tiers, self._might):
            return Queue(cluster, now_s)
        ids = {*self._begins.come(now_s), *changed_jobs(self._cluster, cluster)}
        self._cluster, self._now_s = cluster, now_s
        work_before = {job_id: self._excess_work.pop(job_id) for job_id in self._excess_work.keys() & ids}
        for job_id in ids:
            self._begins.note(job_id, cluster, now_s)
        places = self._places_of(cluster.jobs[job_id] for job_id in ids if job_id in cluster.pending)
        moved = [job_id for job_id in ids if places.get(job_id) != self._places.get(job_id)]
        if len(moved) > len(cluster.pending) // 4 + 100:
            return Queue(cluster, now_s)
        if len(moved) > _ONE_BY_ONE:
            self._move_all(moved, places)
        else:
            for job_id in moved:
                self._move(job_id, places.get(job_id))
        if moved or work_before or not self._excess_work.keys().isdisjoint(ids):
            self._set_order()
        return self

    def _places_of(self, jobs: Iterable[Job]) -> dict[int, _Place]:
        """Of those that are ready; the lowest is the first."""
        now_s, ranks, places = self._now_s, dict[tuple[object, ...], int](), {}
        for job in jobs:
            if is_ready(job, now_s):
                spec = job.spec
                if work := excess_work(self._cluster, spec):
                    self._excess_work[job.id] = work
                named = spec.partitions or (job.partition,)
                if (rank := ranks.get(kind := (named, spec.qos, spec.reservation))) is None:
                    tier = max(self._tiers.get(name, 0) for name in named) + self._might.get(spec.qos, 0)
                    rank = ranks[kind] = -tier - (_RESERVED if spec.reservation else 0)
                if (array := job.array) is None:
                    places[job.id] = rank, -job.priority, job.entered_s, job.id, 0, job.id
                else:
                    places[job.id] = rank, -job.priority, job.submit_s, array.job_id, next_task(array), job.id
        return places

    def _move_all(self, ids: list[int], places: dict[int, _Place]) -> None:
        gone = sorted(self._places[job_id] for job_id in ids if job_id in self._places)
        stay, start = list[int](), 0
        for end in self._positions(gone, self._ids):
            stay += self._ids[start:end]
            start = end + 1
        stay += self._ids[start:]
        for *_, job_id in gone:
            del self._places[job_id]
        come = sorted(places[job_id] for job_id in ids if job_id in places)
        self._ids, start = [], 0
        for place, end in zip(come, self._positions(come, stay), strict=True):
            self._places[job_id := place[-1]] = place
            self._ids += stay[start:end]
            self._ids.append(job_id)
            start = end
        self._ids += stay[start:]

    def _positions(self, places: list[_Place], ids: list[int]) -> Iterator[int]:
        """Where each is, or belongs; both are in order. Jobs mostly come and go in a row, which takes no search."""
        at, place_of = 0, self._places.__getitem__
        for place in places:
            if at < len(ids) and place_of(ids[at]) < place:
                at += 1
                if at < len(ids) and place_of(ids[at]) < place:
                    at = bisect_left(ids, place, at, key=place_of)
            yield at

    def _move(self, job_id: int, place: _Place | None) -> None:
        if job_id in self._places:
            del self._ids[bisect_left(self._ids, self._places[job_id], key=self._places.__getitem__)]
            del self._places[job_id]
        if place is not None:
            self._places[job_id] = place
            insort(self._ids, job_id, key=self._places.__getitem__)


class Begins:
    """The begin times that are still to come among pending jobs: when the queue changes by itself."""

    def __init__(self, pending: Iterable[Job], now_s: int) -> None:
        self._times_s = {job.id: job.spec.begin_s for job in pending if job.spec.begin_s > now_s}

    @property
    def next_s(self) -> int | None:
        """The earliest."""
        return min(self._times_s.values(), default=None)

    def note(self, job_id: int, cluster: Cluster, now_s: int) -> None:
        """A job has changed."""
        if job_id in cluster.pending and (begin_s := cluster.jobs[job_id].spec.begin_s) > now_s:
            self._times_s[job_id] = begin_s
        else:
            self._times_s.pop(job_id, None)

    def come(self, now_s: int) -> list[int]:
        """Forget the jobs whose time has come, and tell which."""
        if not self._times_s or min(self._times_s.values()) > now_s:
            return []
        found = [job_id for job_id, begin_s in self._times_s.items() if begin_s <= now_s]
        for job_id in found:
            del self._times_s[job_id]
        return found


def _tiers(cluster: Cluster) -> dict[str, int]:
    return {partition.name: partition.priority_tier for partition in cluster.partitions.values()}


def _might(cluster: Cluster) -> dict[str | None, int]:
    """By QOS, above any tier: more than of each that it preempts, or the next of those would take the room it made."""
    every = list(cluster.registry.qos.values()) if cluster.scheduling.preempting.by == "qos" else []
    levels: dict[int, int] = {}
    for _ in every:
        before = levels
        levels = {
            each.id: max((before.get(i, 0) + 1 for i in each.preempts if i != each.id), default=0) for each in every
        }
        if levels == before:
            break
    return {each.name: levels[each.id] << 16 for each in every}


def is_ready(job: Job, now_s: int) -> bool:
    """Whether nothing but resources and limits keeps the job: not held, begin time reached, dependencies gone."""
    if job.priority == 0 or job.dependencies or job.spec.begin_s > now_s:
        return False
    return job.state is _PENDING and (job.flags is _NO_FLAGS or (job.is_pending and not job.flags & JobFlag.REVOKED))


def partitions_to_try(cluster: Cluster, job: Job) -> list[str]:
    """The partitions that a job may run in, by descending tier, else in the order named."""
    named = job.spec.partitions or (job.partition,)
    if len(named) == 1:
        return list(named)
    known = [cluster.partitions[name] for name in named if name in cluster.partitions]
    if any(each.min_nodes > 1 for each in known):
        known = [terms_of(cluster, job.spec, each.name).relaxed(each) for each in known]
    widest = max(_most_nodes(job.spec), min((each.min_nodes for each in known), default=0))
    return [each.name for each in sorted(known, key=lambda each: -each.priority_tier) if each.min_nodes <= widest]


def _most_nodes(spec: JobSpec) -> int:
    """Those that it has a use for. Widened for the MinNodes of one partition, its srun would start a task on each."""
    if spec.max_nodes is not None or spec.tres_per_job or spec.required_nodes:
        return UNLIMITED  # placing tells
    return max(spec.min_nodes, spec.num_tasks or spec.min_cpus // (spec.cpus_per_task or 1))
