"""Who gives way to a job that does not fit: nobody, if it fits once those are gone that leave anyway; else the lowest
first, and of equals the smallest or the youngest, until it fits. Only those go that are in its way then.

The one whose going made it fit may have been enough alone, so it is tried first next time round: once, and
`reorder_count` times more.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import NamedTuple

from flurm.core.commands import Preemption
from flurm.core.places import devices
from flurm.core.places.growing import first_enough
from flurm.core.places.placement import Free
from flurm.core.places.quotas import held_by
from flurm.core.policy import precedence
from flurm.core.policy.precedence import CANCEL, OFF, SUSPEND
from flurm.core.records.bits import bits_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Allocation, Job, NodeShare
from flurm.sched.releases import awaits_its_cores
from flurm.sched.shapes import Shape
from flurm.sched.timeline import Timeline

PATIENCE_S = 60
"""A job that is not gone so long after its SIGKILL is no longer counted on."""
MOST_VICTIMS = 200
"""With so many a pass picks no more, which bounds its time and its signals; the next one goes on."""
Kind = tuple[str, str | None, str | None]
"""Of a job that waits: its partition, QOS and reservation."""


class Placing(NamedTuple):
    """Where a job would fit if so much were free."""

    shape: Shape
    nodes: int
    now_s: int

    def __call__(self, free: Free) -> Allocation | None:
        """Its place."""
        shape = self.shape
        return shape.fence.place(shape.demand, free, self.nodes, self.now_s, self.now_s + shape.duration_s)

    def lack(self, free: Free) -> int:
        """So many more cores have to be free at least."""
        demand = self.shape.demand
        return 0 if demand.shared_in else demand.cpus // free.layout.most_threads - free.cores_in(self.nodes)


class Victim(NamedTuple):
    """A job that may give way, or does so already: then it has no mode."""

    job: Job
    nodes: int
    mode: str = ""
    has_borrowed: bool = False


class Room(NamedTuple):
    """A place, and who has to leave it first."""

    allocation: Allocation
    victims: list[Victim]

    @property
    def leaving(self) -> tuple[int, ...]:
        """Those that it takes time to be rid of."""
        return tuple(each.job.id for each in self.victims if each.mode != SUSPEND)


class Preemptor:
    """The preemptions of one pass."""

    def __init__(self, cluster: Cluster, timeline: Timeline) -> None:
        self._cluster, self._timeline, self._now_s = cluster, timeline, timeline.now_s
        self.decided: dict[int, Preemption] = {}
        self.wakes_s: set[int] = set()
        self._below: dict[Kind, list[Victim]] = {}
        self._not_waited_for: dict[tuple[int, str | None], frozenset[int]] = {}
        self._is_mighty: dict[Kind, bool] = {}
        self._in_vain: set[tuple[Shape, str | None]] = set()
        self._gone: set[int] = set()
        self._at_best: dict[int, Free] = {}
        self._useful: dict[int, list[Victim]] = {}

    @cached_property
    def _kinds(self) -> list[list[Job]]:
        """Jobs that stay, by all that decides who outranks them."""
        return [[*jobs.values()] for kind, jobs in self._timeline.holders.by(_kind).items() if kind]

    @cached_property
    def _leaving(self) -> list[Victim]:
        found = []
        for _, job in sorted(self._timeline.holders.by(_kind).get(None, {}).items()):
            if job.allocation is not None and (job.preempted_s or job.is_completing):
                until_s = (job.end_s or job.queued_s) + self._cluster.settings.kill_wait_s + PATIENCE_S
                if until_s > self._now_s:
                    self.wakes_s.add(until_s)
                    found.append(Victim(job, job.completing if job.is_completing else job.allocation.node_mask))
        return found

    @cached_property
    def _soon(self) -> Free:
        """What is free once all have left that are leaving."""
        free = self._timeline.follower()
        self._without(free, self._leaving, self._gone)
        return free

    def may_help(self, job: Job, shape: Shape) -> bool:
        """Whether such a job outranks anybody, and has not tried in vain."""
        kind = shape.partition.name, job.spec.qos, shape.reservation
        if kind not in self._is_mighty:
            leaving = (self._may_have(job, shape, each.job) for each in self._leaving)
            self._is_mighty[kind] = bool(self._outranked(job, shape)) or any(leaving)
        return self._is_mighty[kind] and (shape, kind[1]) not in self._in_vain

    def not_waited_for(self, job: Job, shape: Shape) -> frozenset[int]:
        """The suspended jobs whose cores such a job can have before they end: it outranks them, or shares theirs."""
        if not self._timeline.contested:
            return frozenset()
        shared_in = shape.demand.shared_in if shape.demand.most_on_a_core > 1 else None
        if (key := (id(below := self._outranked(job, shape)), shared_in)) not in self._not_waited_for:
            suspended = self._timeline.holders.by(awaits_its_cores)[True].values() if shared_in else ()
            sharing = [each.id for each in suspended if each.allocation and each.allocation.shared_in == shared_in]
            self._not_waited_for[key] = frozenset([*sharing, *(each.job.id for each in below)])
        return self._not_waited_for[key]

    def room_for(self, job: Job, shape: Shape, nodes: int) -> Room | None:
        """Where a job could be that does not fit as things are, off promised nodes; nothing is decided yet."""
        if not self.may_help(job, shape):
            return None
        nodes &= ~self._timeline.promised_before(self._now_s + shape.duration_s)
        room = self._search(job, shape, Placing(shape, nodes, self._now_s))
        if room is None:
            self._in_vain.add((shape, job.spec.qos))
        return room

    def _search(self, job: Job, shape: Shape, placing: Placing) -> Room | None:
        cluster, below = self._cluster, self._outranked(job, shape)
        if allocation := placing(self._soon):
            return self._room(allocation, [])
        if len(self.decided) >= MOST_VICTIMS:
            self.wakes_s.add(self._now_s + 1)
            return None
        if id(below) in self._at_best and not placing(self._at_best[id(below)]):
            return None
        candidates = (
            each for each in (below if shape.demand.shared_in else self._of_use(below))
            if each.job.id not in self.decided and each.nodes & shape.eligible
            and (job.priority > each.job.priority or each.has_borrowed
                 or not precedence.takes_more_priority(cluster, job, each.job))
        )  # fmt: skip
        found = self._until_it_fits(candidates, placing)
        if found is None:
            self._best_without(below)
            return None
        for _ in range(min(cluster.scheduling.preempting.reorders + 1, len(found.victims) - 1)):
            found = self._until_it_fits([found.victims[-1], *found.victims[:-1]], placing) or found
        return self._room(*found)

    def _best_without(self, below: list[Victim]) -> Free:
        if id(below) not in self._at_best:
            self._at_best[id(below)] = best = self._timeline.follower(self._soon)
            self._without(best, below, set(self._gone))
        return self._at_best[id(below)]

    def _of_use(self, below: list[Victim]) -> list[Victim]:
        """Without those who are suspended already for a job that stays: they have nothing more to give."""
        if not self._timeline.contested:
            return below
        if id(below) not in self._useful:
            cores = self._best_without(below).cores
            self._useful[id(below)] = [each for each in below if not _is_buried(each, cores)]
        return self._useful[id(below)]

    def _may_have(self, job: Job, shape: Shape, other: Job) -> bool:
        own = self._cluster.reservations.get(shape.reservation or "")
        return other.partition in self._cluster.partitions and (
            precedence.borrows(other.spec, own) or precedence.outranks(self._cluster, job, shape.partition, other)
        )

    def _outranked(self, job: Job, shape: Shape) -> list[Victim]:
        """All whose place a job of its kind may take now, the first to go first."""
        cluster, key = self._cluster, (shape.partition.name, job.spec.qos, shape.reservation)
        if key not in self._below:
            found, own = [], cluster.reservations.get(shape.reservation or "")
            by_age = cluster.scheduling.preempting.youngest_first
            for alike in self._kinds:
                outranks = precedence.outranks(cluster, job, shape.partition, alike[0])
                mode, rank = (
                    precedence.mode_of(cluster, alike[0]) if outranks else OFF,
                    precedence.rank_of(cluster, alike[0]),
                )
                exempt_s = 0 if mode == SUSPEND else precedence.exempt_s(cluster, alike[0])
                for other in alike if mode != OFF or (own and own.max_start_delay_s) else ():
                    assert other.allocation is not None
                    borrows = own is not None and precedence.borrows(other.spec, own)
                    is_below = mode != OFF and (not other.parts or self._outranks_all_of(job, shape, other))
                    if borrows or (is_below and self._is_ripe(other, mode, exempt_s)):
                        place = -other.start_s if by_age else len(other.allocation.shares)
                        victim = Victim(other, other.allocation.node_mask, CANCEL if borrows else mode, borrows)
                        found.append((not borrows, rank, place, -other.id, victim))
            self._below[key] = [each[-1] for each in sorted(found)]
        return self._below[key]

    def _outranks_all_of(self, job: Job, shape: Shape, other: Job) -> bool:
        """All parts of a heterogeneous job go with one."""
        parts = (each for each in self._cluster.parts_of(other) if not each.state.is_finished)
        return all(precedence.outranks(self._cluster, job, shape.partition, each) for each in parts)

    def _is_ripe(self, job: Job, mode: str, exempt_s: int) -> bool:
        if exempt_s and job.start_s + exempt_s > self._now_s:
            self.wakes_s.add(job.start_s + exempt_s)
            return False
        return mode != SUSPEND or (job.is_launched and not job.parts)

    def _until_it_fits(self, candidates: Iterable[Victim], placing: Placing) -> Room | None:
        free, gone, victims = self._soon.copy(), set(self._gone), []

        def counts() -> Iterator[int]:
            lack = placing.lack(free)
            for each in candidates:
                victims.append(each)
                lack -= self._without(free, (each,), gone)
                if lack <= 0:
                    yield len(victims)

        def room_without(count: int) -> Room | None:
            then = free
            if count < len(victims):
                self._without(then := self._soon.copy(), victims[:count], set(self._gone))
            allocation = placing(then)
            return None if allocation is None else Room(allocation, victims[:count])

        return first_enough(counts(), room_without)

    def _without(self, free: Free, victims: Iterable[Victim], gone: set[int]) -> int:
        """Give back what they hold, but for cores that somebody else has too; who is suspended keeps the rest. Tells
        how many cores that are at most."""
        jobs, cores = self._cluster.jobs, 0
        for job, nodes, mode, _ in victims:
            held = held_by(self._cluster, job)
            if held is None or job.allocation is None or job.id in gone:
                continue
            gone.add(job.id)
            free.give(held)
            for share in (each for each in job.allocation.shares if nodes >> each.node & 1):
                index = share.node
                cores += free.layout.most_cores if held.whole_nodes else share.cores.bit_count()
                others = self._timeline.taken.get(index, 0)
                if index in self._timeline.contested or held.shared_in or job.allocation.is_idle:
                    for other in (jobs[i] for i in free.layout.nodes[index].jobs if i not in gone):
                        others |= 0 if other.pause.by_hand else _share(other, index).cores
                kept_mib = share.held.memory_mib if mode == SUSPEND else 0
                left = (free.cores[index] | share.cores) & free.layout.all_cores[index] & ~others
                free.put(index, left, free.memory[index] - kept_mib)
                if share.gres and mode == SUSPEND:
                    free.grant(index, share.gres)
        return cores

    def _room(self, allocation: Allocation, victims: list[Victim]) -> Room:
        """With those alone that are on its cores or devices, or whose memory it needs."""
        needed: dict[int, Victim] = {}
        nodes = allocation.node_mask
        there = [each for each in (*self._leaving, *victims) if each.nodes & nodes]
        by_node = defaultdict(list)
        for each in there:
            for node in bits_of(each.nodes & nodes):
                by_node[node].append(each)
        for share in allocation.shares:
            lack_mib = share.held.memory_mib - self._timeline.free.memory[share.node]
            here = [(not self._is_in_the_way(e, share), e) for e in by_node[share.node]]
            for is_aside, each in sorted(here, key=lambda pair: pair[0]):
                if not is_aside or (lack_mib > 0 and each.mode != SUSPEND):
                    needed[each.job.id] = each
                    lack_mib -= 0 if each.mode == SUSPEND else _share(each.job, share.node).held.memory_mib
        return Room(allocation, list(needed.values()))

    def _is_in_the_way(self, victim: Victim, share: NodeShare) -> bool:
        his = _share(victim.job, share.node)
        if his.cores & share.cores or not (his.gres and share.gres) or victim.mode == SUSPEND:
            return bool(his.cores & share.cores)
        free = self._timeline.free
        every = free.layout.nodes[share.node].devices
        lacking = [each for each in share.gres if not devices.has_all(free.stock(share.node), (each,))]
        wanted = tuple(e.grant(e.count) for e in every if any((e.name, e.index) == (g.name, g.index) for g in lacking))
        return not devices.has_all(devices.left(every, his.gres), wanted)

    def empty_s(self, room: Room) -> int:
        """When the last of those who were told to leave it has had his time."""
        ends_s = (
            min(job.end_s, self._now_s + self.decided[job.id].grace_s) if job.id in self.decided else job.end_s
            for job in map(self._cluster.jobs.__getitem__, room.leaving)
        )
        return max(self._now_s, *ends_s)

    def clear(self, room: Room, heir: Job) -> None:
        """Decide that they give way. Nobody is suspended before all have left that are to."""
        for each in room.victims:
            job, mode = each.job, each.mode
            if mode and not (mode == SUSPEND and room.leaving):
                grace_s = job.spec.warn_time_s if each.has_borrowed else precedence.grace_s(self._cluster, job)
                self.decided[job.id] = Preemption(job.id, job.restarts, heir.id, mode, grace_s, each.has_borrowed)
                if mode != SUSPEND:
                    self._without(self._soon, (each,), self._gone)
                    self._leaving.append(Victim(job, each.nodes))


def _kind(job: Job) -> tuple[str, str | None] | None:
    return None if job.is_completing or job.preempted_s or job.pause.by_hand else (job.partition, job.spec.qos)


def _is_buried(victim: Victim, cores_at_best: list[int]) -> bool:
    held = victim.job.allocation
    if victim.mode != SUSPEND or held is None or not held.is_idle:
        return False
    return not any(share.cores & cores_at_best[share.node] for share in held.shares)


def _share(job: Job, node: int) -> NodeShare:
    assert job.allocation is not None
    for share in job.allocation.shares:
        if share.node == node:
            return share
    return NodeShare(node, 0)
