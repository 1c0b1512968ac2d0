"""Selection of the jobs to preempt for a job that does not fit.

No job is preempted if the jobs that are already terminating free enough resources. Otherwise victims are added until
the job fits: lowest rank first, then smallest or youngest. Only victims that conflict with the final allocation are
preempted.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import NamedTuple

from flurm.core.commands import Preemption
from flurm.core.policy import preempt_rules
from flurm.core.policy.preempt_rules import CANCEL, OFF, SUSPEND
from flurm.core.policy.priority import priority_in
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Allocation, Job, NodeShare
from flurm.core.select import gres_select
from flurm.core.select.exponential_search import first_sufficient
from flurm.core.select.partition_cpu_limits import held_allocation
from flurm.core.select.placement import FreeResources
from flurm.sched.block_use import BlockUse
from flurm.sched.expected_ends import is_waiting_to_resume
from flurm.sched.job_shapes import JobShape
from flurm.sched.timeline import Timeline

TERMINATION_TIMEOUT_S = 60
"""A job that is still present this long after SIGKILL is no longer expected to free its resources."""
MAX_VICTIMS = 200
"""Bounds the time and the signals of one cycle. The next cycle continues."""
PreemptorKey = tuple[str, str | None, str | None]
"""The partition, QOS and reservation of a pending job."""


class PlacementProbe(NamedTuple):
    """A callable that tests whether a job fits into a hypothetical set of free resources."""

    shape: JobShape
    nodes: int
    now_s: int
    blocks: BlockUse
    terminating_ids: set[int]

    def __call__(self, free: FreeResources, victims: Iterable[Victim] = ()) -> Allocation | None:
        """Return the job's allocation within `free`, which includes the resources of `victims`, or None."""
        shape, nodes = self.shape, self.nodes
        if self.blocks.restricts(topology := shape.demand.exclusive_in):
            # A suspended job stays in its block.
            ended_ids = self.terminating_ids.union(victim.job.id for victim in victims if victim.mode != SUSPEND)
            nodes &= ~self.blocks.closed_without(topology, ended_ids)
        return shape.constraints.place(shape.demand, free, nodes, self.now_s, self.now_s + shape.duration_s)

    def missing_cores(self, free: FreeResources) -> int:
        """Return a lower bound on the number of cores that the job needs in addition to those in `free`."""
        demand = self.shape.demand
        return 0 if demand.shared_in else demand.min_free_cpus // free.layout.max_threads - free.cores_in(self.nodes)


class Victim(NamedTuple):
    """A preemption candidate. `mode` is empty if the job is already terminating."""

    job: Job
    nodes: int
    mode: str = ""
    has_borrowed: bool = False


class PreemptionOption(NamedTuple):
    """An allocation and the jobs that must vacate it first."""

    allocation: Allocation
    victims: list[Victim]

    @property
    def terminating_ids(self) -> tuple[int, ...]:
        """The IDs of the victims that must terminate, as opposed to being suspended immediately."""
        return tuple(victim.job.id for victim in self.victims if victim.mode != SUSPEND)


class Preemptor:
    """The preemption search and decisions of one scheduling cycle."""

    def __init__(self, cluster: Cluster, timeline: Timeline) -> None:
        """Begin one scheduling cycle's preemption search, with no decisions and empty caches."""
        self._cluster, self._timeline, self._now_s = cluster, timeline, timeline.now_s
        self.decided: dict[int, Preemption] = {}
        self.wakes_s: set[int] = set()
        self._victims_by_key: dict[PreemptorKey, list[Victim]] = {}
        self._ignorable: dict[tuple[int, str | None], frozenset[int]] = {}
        self._has_victims: dict[PreemptorKey, bool] = {}
        self._failed: set[tuple[JobShape, str | None]] = set()
        self._released: set[int] = set()
        self._best_case: dict[int, FreeResources] = {}
        self._useful: dict[int, list[Victim]] = {}

    @cached_property
    def _job_groups(self) -> list[list[Job]]:
        """The active jobs that could be preempted, grouped by partition and QOS."""
        return [[*jobs.values()] for key, jobs in self._timeline.active_jobs.group_by(_group_key).items() if key]

    @cached_property
    def _terminating(self) -> list[Victim]:
        """The preempted or completing jobs that are expected to free their resources soon."""
        victims = []
        for _, job in sorted(self._timeline.active_jobs.group_by(_group_key).get(None, {}).items()):
            if job.allocation is not None and (job.preempted_s or job.is_completing):
                until_s = (job.end_s or job.queued_s) + self._cluster.settings.kill_wait_s + TERMINATION_TIMEOUT_S
                if until_s > self._now_s:
                    self.wakes_s.add(until_s)
                    victims.append(Victim(job, job.completing if job.is_completing else job.allocation.node_mask))
        return victims

    @cached_property
    def _free_soon(self) -> FreeResources:
        """The resources that will be free once all terminating jobs have ended."""
        free = self._timeline.tracking_copy()
        self._release_victims(free, self._terminating, self._released)
        return free

    def may_preempt(self, job: Job, shape: JobShape) -> bool:
        """Return whether a job has potential victims and no equivalent job has already failed to preempt."""
        key = shape.partition.name, job.spec.qos, shape.reservation
        if key not in self._has_victims:
            claimable = (self._can_displace(job, shape, victim.job) for victim in self._terminating)
            self._has_victims[key] = bool(self._preemptable_jobs(job, shape)) or any(claimable)
        return self._has_victims[key] and (shape, key[1]) not in self._failed

    def ignorable_suspended_jobs(self, job: Job, shape: JobShape) -> frozenset[int]:
        """Return the IDs of jobs not to wait for if suspended, because this job can preempt or share with them."""
        if not self._timeline.contested:
            return frozenset()
        shared_in = shape.demand.shared_in if shape.demand.jobs_per_core > 1 else None
        if (key := (id(preemptable := self._preemptable_jobs(job, shape)), shared_in)) not in self._ignorable:
            suspended = self._timeline.active_jobs.group_by(is_waiting_to_resume)[True].values() if shared_in else ()
            sharing = [other.id for other in suspended if other.allocation and other.allocation.shared_in == shared_in]
            self._ignorable[key] = frozenset([*sharing, *(other.job.id for other in preemptable)])
        return self._ignorable[key]

    def find_option(self, job: Job, shape: JobShape, nodes: int) -> PreemptionOption | None:
        """Find an allocation within the mask `nodes` and the jobs to preempt for it, or return None.

        Nothing is committed. Nodes with a conflicting backfill reservation are excluded.
        """
        if not self.may_preempt(job, shape):
            return None
        blocks, reserved = self._timeline.blocks, self._timeline.nodes_reserved_before(self._now_s + shape.duration_s)
        nodes &= ~blocks.widen(shape.demand.exclusive_in, reserved)
        option = self._select_victims(job, shape, PlacementProbe(shape, nodes, self._now_s, blocks, self._released))
        if option is None:
            self._failed.add((shape, job.spec.qos))
        return option

    def _select_victims(self, job: Job, shape: JobShape, probe: PlacementProbe) -> PreemptionOption | None:
        """Search for a small set of victims whose resources let the job fit. Return None if there is none."""
        cluster, preemptable = self._cluster, self._preemptable_jobs(job, shape)
        if allocation := probe(self._free_soon):
            return self._keep_needed_victims(allocation, [])
        if len(self.decided) >= MAX_VICTIMS:
            self.wakes_s.add(self._now_s + 1)
            return None
        if id(preemptable) in self._best_case and not probe(self._best_case[id(preemptable)], preemptable):
            return None
        candidates = (
            victim for victim in (preemptable if shape.demand.shared_in else self._useful_victims(preemptable))
            if victim.job.id not in self.decided
            and (victim.nodes & shape.eligible
                 or probe.blocks.closed_by(shape.demand.exclusive_in, victim.job) & shape.eligible)
            and not (victim.mode == SUSPEND and victim.nodes & shape.demand.boot_nodes)  # A reboot would kill it.
            and (priority_in(job, shape.partition.name, job.spec.qos) > victim.job.priority or victim.has_borrowed
                 or not preempt_rules.requires_higher_priority(cluster, job, victim.job))
        )  # fmt: skip
        option = self._add_victims_until_fit(candidates, probe)
        if option is None:
            self._best_case_free(preemptable)
            return None
        # The last victim may be enough by itself, so retry with it first: once, plus `reorder_count` times.
        for _ in range(min(cluster.scheduling.preemption.reorders + 1, len(option.victims) - 1)):
            option = self._add_victims_until_fit([option.victims[-1], *option.victims[:-1]], probe) or option
        return self._keep_needed_victims(*option)

    def _best_case_free(self, preemptable: list[Victim]) -> FreeResources:
        """Return, and cache, the resources that would be free if all these jobs were preempted."""
        if id(preemptable) not in self._best_case:
            self._best_case[id(preemptable)] = best = self._timeline.tracking_copy(self._free_soon)
            self._release_victims(best, preemptable, set(self._released))
        return self._best_case[id(preemptable)]

    def _useful_victims(self, preemptable: list[Victim]) -> list[Victim]:
        """Return the candidates except those already suspended for a job that keeps their cores."""
        if not self._timeline.contested:
            return preemptable
        if id(preemptable) not in self._useful:
            cores = self._best_case_free(preemptable).cores
            self._useful[id(preemptable)] = [victim for victim in preemptable if not _frees_no_cores(victim, cores)]
        return self._useful[id(preemptable)]

    def _can_displace(self, job: Job, shape: JobShape, other: Job) -> bool:
        """Return whether `job` may preempt `other`, by rank or to reclaim its reservation (MaxStartDelay)."""
        reservation = self._cluster.reservations.get(shape.reservation or "")
        return other.partition in self._cluster.partitions and (
            preempt_rules.may_borrow(other.spec, reservation)
            or preempt_rules.outranks(self._cluster, job, shape.partition, other)
        )

    def _preemptable_jobs(self, job: Job, shape: JobShape) -> list[Victim]:
        """Return the jobs that this job may preempt now, in preemption order."""
        cluster, key = self._cluster, (shape.partition.name, job.spec.qos, shape.reservation)
        if key not in self._victims_by_key:
            ranked, reservation = [], cluster.reservations.get(shape.reservation or "")
            by_age = cluster.scheduling.preemption.youngest_first
            for group in self._job_groups:
                outranks = preempt_rules.outranks(cluster, job, shape.partition, group[0])
                mode, rank = (
                    preempt_rules.mode_of(cluster, group[0]) if outranks else OFF,
                    preempt_rules.rank_of(cluster, group[0]),
                )
                exempt_s = 0 if mode == SUSPEND else preempt_rules.exempt_s(cluster, group[0])
                for other in group if mode != OFF or (reservation and reservation.max_start_delay_s) else ():
                    assert other.allocation is not None
                    borrows = reservation is not None and preempt_rules.may_borrow(other.spec, reservation)
                    is_preemptable = mode != OFF and (
                        not other.het_components or self._outranks_all_components(job, shape, other)
                    )
                    if borrows or (is_preemptable and self._is_preemptable_now(other, mode, exempt_s)):
                        tiebreak = -other.start_s if by_age else len(other.allocation.shares)
                        victim = Victim(other, other.allocation.node_mask, CANCEL if borrows else mode, borrows)
                        ranked.append((not borrows, rank, tiebreak, -other.id, victim))
            self._victims_by_key[key] = [entry[-1] for entry in sorted(ranked)]
        return self._victims_by_key[key]

    def _outranks_all_components(self, job: Job, shape: JobShape, other: Job) -> bool:
        """Return whether `job` outranks every unfinished component of `other`, since they end together."""
        components = (component for component in self._cluster.components_of(other) if not component.state.is_finished)
        return all(preempt_rules.outranks(self._cluster, job, shape.partition, component) for component in components)

    def _is_preemptable_now(self, job: Job, mode: str, exempt_s: int) -> bool:
        """Return whether a job is past its exempt time and supports the mode. Schedule a wake-up if exempt."""
        if preempt_rules.is_exempt_by_priority(self._cluster, job):
            return False
        if exempt_s and job.start_s + exempt_s > self._now_s:
            self.wakes_s.add(job.start_s + exempt_s)
            return False
        return mode != SUSPEND or (job.is_launched and not job.het_components)

    def _add_victims_until_fit(self, candidates: Iterable[Victim], probe: PlacementProbe) -> PreemptionOption | None:
        """Return a job's allocation and the shortest prefix of `candidates` to preempt for it, or None.

        `probe` tries to place the job on a given set of free resources.
        """
        free, released, victims = self._free_soon.copy(), set(self._released), []

        def victim_counts() -> Iterator[int]:
            """Release preemption candidates one by one, yielding each count at which enough cores may be free."""
            missing = probe.missing_cores(free)
            for victim in candidates:
                victims.append(victim)
                missing -= self._release_victims(free, (victim,), released)
                if missing <= 0:
                    yield len(victims)

        def option_for_count(count: int) -> PreemptionOption | None:
            """Return the placement with the first `count` victims preempted, or None if the job does not fit."""
            available = free
            if count < len(victims):
                self._release_victims(available := self._free_soon.copy(), victims[:count], set(self._released))
            allocation = probe(available, victims[:count])
            return None if allocation is None else PreemptionOption(allocation, victims[:count])

        return first_sufficient(victim_counts(), option_for_count)

    def _release_victims(self, free: FreeResources, victims: Iterable[Victim], released: set[int]) -> int:
        """Add the victims' resources to `free` and return an upper bound on the number of cores released.

        Cores that another job also holds stay in use. A suspended victim keeps its memory and GRES. `released` holds
        the IDs of the jobs already added, which are skipped, and is updated.
        """
        jobs, cores = self._cluster.jobs, 0
        for job, nodes, mode, _ in victims:
            held = held_allocation(self._cluster, job)
            if held is None or job.allocation is None or job.id in released:
                continue
            released.add(job.id)
            free.release(held)
            for share in (item for item in job.allocation.shares if nodes >> item.node & 1):
                index = share.node
                cores += free.layout.max_cores if held.whole_nodes else share.cores.bit_count()
                others = self._timeline.taken.get(index, 0)
                if index in self._timeline.contested or held.shared_in or job.allocation.is_idle:
                    for other in (jobs[i] for i in free.layout.nodes[index].jobs if i not in released):
                        others |= 0 if other.suspension.is_manual else _share_on_node(other, index).cores
                retained_mib = share.held.memory_mib if mode == SUSPEND else 0
                free_cores = (free.cores[index] | share.cores) & free.layout.all_cores[index] & ~others
                free.set_node(index, free_cores, free.memory[index] - retained_mib)
                if share.gres and mode == SUSPEND:
                    free.grant(index, share.gres)
        return cores

    def _keep_needed_victims(self, allocation: Allocation, victims: list[Victim]) -> PreemptionOption:
        """Return the allocation with only the victims that hold cores, devices, memory or blocks that it needs."""
        nodes, blocks = allocation.node_mask, self._timeline.blocks
        needed = {
            victim.job.id: victim
            for victim in (*self._terminating, *victims)
            if blocks.closed_by(allocation.exclusive_in, victim.job) & nodes
        }
        overlapping = [victim for victim in (*self._terminating, *victims) if victim.nodes & nodes]
        by_node = defaultdict(list)
        for victim in overlapping:
            for node in bit_indexes(victim.nodes & nodes):
                by_node[node].append(victim)
        for share in allocation.shares:
            missing_mib = share.held.memory_mib - self._timeline.free.memory[share.node]
            on_node = [(not (allocation.whole_nodes or self._conflicts_with(e, share)), e) for e in by_node[share.node]]
            for is_disjoint, victim in sorted(on_node, key=lambda pair: pair[0]):
                if not is_disjoint or (missing_mib > 0 and victim.mode != SUSPEND):
                    needed[victim.job.id] = victim
                    missing_mib -= (
                        0 if victim.mode == SUSPEND else _share_on_node(victim.job, share.node).held.memory_mib
                    )
        return PreemptionOption(allocation, list(needed.values()))

    def _conflicts_with(self, victim: Victim, share: NodeShare) -> bool:
        """Return whether a victim holds cores or devices that the preempting job needs on one node."""
        victim_share = _share_on_node(victim.job, share.node)
        if victim_share.cores & share.cores or not (victim_share.gres and share.gres) or victim.mode == SUSPEND:
            return bool(victim_share.cores & share.cores)
        free = self._timeline.free
        all_devices = free.layout.nodes[share.node].devices
        lacking = [grant for grant in share.gres if not gres_select.has_all(free.devices_on(share.node), (grant,))]
        needed = tuple(
            e.grant(e.count) for e in all_devices if any((e.name, e.index) == (g.name, g.index) for g in lacking)
        )
        return not gres_select.has_all(gres_select.available_devices(all_devices, victim_share.gres), needed)

    def vacated_at_s(self, option: PreemptionOption) -> int:
        """Return the time at which the last terminating victim's grace time or time limit ends."""
        ends_s = (
            min(job.end_s, self._now_s + self.decided[job.id].grace_s) if job.id in self.decided else job.end_s
            for job in map(self._cluster.jobs.__getitem__, option.terminating_ids)
        )
        return max(self._now_s, *ends_s)

    def preempt(self, option: PreemptionOption, preempting_job: Job) -> None:
        """Record the preemptions of an option. Suspensions wait until all terminating victims have ended."""
        for victim in option.victims:
            job, mode = victim.job, victim.mode
            if mode and not (mode == SUSPEND and option.terminating_ids):
                grace_s = job.spec.warn_time_s if victim.has_borrowed else preempt_rules.grace_s(self._cluster, job)
                self.decided[job.id] = Preemption(
                    job.id, job.restarts, preempting_job.id, mode, grace_s, victim.has_borrowed
                )
                if mode != SUSPEND:
                    self._release_victims(self._free_soon, (victim,), self._released)
                    self._terminating.append(Victim(job, victim.nodes))


def _group_key(job: Job) -> tuple[str, str | None] | None:
    """Return a job's (partition, QOS), or None if it is completing, preempted or manually suspended."""
    return None if job.is_completing or job.preempted_s or job.suspension.is_manual else (job.partition, job.spec.qos)


def _frees_no_cores(victim: Victim, best_case_cores: list[int]) -> bool:
    """Return whether a preemption candidate is already suspended and none of its cores can become free.

    `best_case_cores` has each node's mask of cores that would be free if all candidates were preempted.
    """
    held = victim.job.allocation
    if victim.mode != SUSPEND or held is None or not held.is_idle:
        return False
    return not any(share.cores & best_case_cores[share.node] for share in held.shares)


def _share_on_node(job: Job, node: int) -> NodeShare:
    """Return the part of a job's allocation on the node with this index, or an empty one."""
    assert job.allocation is not None
    for share in job.allocation.shares:
        if share.node == node:
            return share
    return NodeShare(node, 0)
