"""Whether one more job would be too much: what each group of jobs has, held against its limits."""

from collections import Counter, defaultdict
from collections.abc import Container, Iterator
from functools import cached_property

import msgspec
from immutables import Map

from flurm.core.policy import tres, usage
from flurm.core.policy.holders import Holders
from flurm.core.policy.limits import Bound, Group, Measure
from flurm.core.policy.running import Run, Running, running
from flurm.core.policy.terms import USAGE_FACTOR_SAFE, Terms, groups_in, terms_of
from flurm.core.policy.tres import WALL, Amounts
from flurm.core.records.changes import changed_payers
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Allocation, JobSpec
from flurm.core.records.memo import Memo
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import CPU, MEMORY, NODE
from flurm.core.records.scheduling import Payer, Queued

_TIMED = Measure.MINUTES, Measure.MINUTES_LEFT, Measure.MINUTES_SPENT
_SUBMITTED = Memo[None, tuple[Map[Payer, Queued], Map[Group, int]]]("registry partitions accounting")


class Need(msgspec.Struct, frozen=True, gc=False):
    """A job that is to start, before it has a place or with it."""

    amounts: Amounts
    minutes: int
    allocation: Allocation | None = None
    densest: Amounts | None = None
    """The most of each generic resource on one node."""


class Excess(msgspec.Struct, frozen=True, gc=False):
    """A limit in the way: how much is taken already, and what the job would add."""

    bound: Bound
    taken: float
    asked: float

    @property
    def is_for_good(self) -> bool:
        """Whether it would be too much even if the job's group had nothing else."""
        return self.asked > self.bound.most

    def minutes_within(self, minutes: int) -> int:
        """For how many of the minutes that it asks for the job could run; 0 where being shorter is of no help, and as
        in Slurm for MaxWall."""
        is_timed = self.bound.limit.measure in _TIMED and self.bound.limit.name != "max_wall_pj" and self.asked
        return min(minutes - 1, int((self.bound.most - self.taken) * minutes // self.asked)) if is_timed else 0


_Gate = tuple[Bound, int, int, dict[int, float], float | None]
"""A limit, its TRES, the most of it, where to look up how much is taken, and what a minute of a job counts: 0 where its
time does not, None where it is not as simple as that."""


class Tally:
    """What runs in a cluster, and what a pass adds to it. Sums are made when they are asked for, and kept."""

    def __init__(self, cluster: Cluster, now_s: int, holders: Holders | None = None) -> None:
        self._cluster, self._now_s, self._holders = cluster, now_s, holders
        self._is_safe = "safe" in cluster.accounting.enforced
        self._sums: dict[tuple[Group, int], tuple[int, int, int, float, float]] = {}
        self._held: dict[Group, dict[int, float]] = defaultdict(dict)
        self._counts_minutes = False
        self._gates: dict[Terms, list[_Gate]] = {}

    @cached_property
    def _runs(self) -> dict[Group, list[Running | Run]]:
        found: dict[Group, list[Running | Run]] = defaultdict(list)
        for each in running(self._cluster, self._now_s, self._holders or Holders(self._cluster)):
            for group in each.terms.groups:
                found[group].append(each)
        return found

    @cached_property
    def _bills(self) -> dict[int, usage.Bill]:
        return usage.rolled_up(self._cluster)

    def add(self, terms: Terms, need: Need) -> None:
        """One more job runs."""
        assert need.allocation is not None
        run = Run(need.amounts, 1, need.allocation.node_mask, need.minutes * terms.of_qos("usage_factor", 1), 0)
        if self._counts_minutes:
            self._gates.clear()
        for group in terms.groups:
            self._runs[group].append(run)
            for key in (held := self._held[group]):
                held[key] += need.amounts.get(key, 0)

    def excess_of_all(self, needs: list[tuple[Terms, Need]]) -> Excess | None:
        """The first limit that keeps several jobs from starting together; all that they take counts as asked."""
        trial = Tally(self._cluster, self._now_s)
        trial._runs = defaultdict(list, {group: [*self._runs[group]] for terms, _ in needs for group in terms.groups})
        for terms, need in needs:
            if found := trial.excess(terms, need):
                taken = self._taken(found.bound, terms) if found.taken else 0
                return Excess(found.bound, taken, found.asked + found.taken - taken)
            trial.add(terms, need)
        return None

    def _taken(self, bound: Bound, terms: Terms) -> float:
        if bound.limit.measure is Measure.HELD and bound.tres == NODE:
            return self.sums(bound.group, NODE)[1].bit_count()
        gate = self._gate(bound, terms)
        return gate[3][bound.tres] if gate else 0

    def _held_in(self, group: Group, key: int) -> dict[int, float]:
        """By TRES, this one among them; `add` keeps it current."""
        if key not in (held := self._held[group]):
            held[key] = sum([each.held(key) for each in self._runs[group]])
        return held

    def sums(self, group: Group, key: int) -> tuple[int, int, float, float]:
        """Of a TRES in a group: how much is held, on which nodes, its minutes to come, and those not billed yet."""
        seen, held, nodes, left, unbilled = self._sums.get((group, key), (0, 0, 0, 0.0, 0.0))
        runs = self._runs[group]
        if seen < len(runs):
            for amounts, count, mask, to_come, so_far in (run for each in runs[seen:] for run in each.runs):
                amount = amounts.get(key, 0)
                held, nodes = held + amount * count, nodes | mask
                left, unbilled = left + amount * to_come, unbilled + amount * so_far
            self._sums[group, key] = len(runs), held, nodes, left, unbilled
        return held, nodes, left, unbilled

    def minutes_spent(self, bound: Bound) -> float:
        """Until now."""
        kind, number, _ = bound.group
        bill = (self._cluster.qos_usage if kind == "qos" else self._bills).get(number, {})
        return bill.get(bound.tres, 0.0) / 60 + self.sums(bound.group, bound.tres)[3]

    def excess(self, terms: Terms, need: Need) -> Excess | None:
        """The first limit that keeps the job from starting."""
        gates, amounts, minutes = self._gates.get(terms), need.amounts, need.minutes
        if gates is None:
            gates = self._gates[terms] = [gate for bound in terms.bounds if (gate := self._gate(bound, terms))]
        for bound, key, most, taken, pace in gates:
            if pace is None:
                if found := self._by_nodes(bound, need) if bound.limit.measure is Measure.HELD else alone(bound, need):
                    return found
            elif (asked := amounts.get(key, 0) * (pace * minutes or 1)) > most - taken[key] and asked:
                return Excess(bound, taken[key], asked)
        return None

    def _gate(self, bound: Bound, terms: Terms) -> _Gate | None:
        if bound.limit.measure is Measure.HELD and bound.tres != NODE:
            return bound, bound.tres, bound.most, self._held_in(bound.group, bound.tres), 0
        if bound.limit.measure is Measure.MINUTES:
            return bound, bound.tres, bound.most, {bound.tres: 0.0}, 1
        self._counts_minutes |= bound.limit.measure in (Measure.MINUTES_LEFT, Measure.MINUTES_SPENT)
        factor = terms.of_qos("usage_factor", 1)
        taken, pace = 0.0, factor if terms.qos.flags & USAGE_FACTOR_SAFE else min(factor, 1)
        match bound.limit.measure:
            case Measure.SIZE:
                pace = 0
            case Measure.HELD | Measure.SIZE_ON_A_NODE | Measure.LEAST_SIZE:
                pace = None
            case Measure.MINUTES_LEFT if pace:
                taken = self.sums(bound.group, bound.tres)[2]
            case Measure.MINUTES_SPENT if pace and self._is_safe:
                taken = self.minutes_spent(bound) + self.sums(bound.group, bound.tres)[2]
            case Measure.MINUTES_SPENT if pace and self.minutes_spent(bound) >= bound.most:
                taken = self.minutes_spent(bound)
            case _:
                return None
        return bound, bound.tres, bound.most, {bound.tres: taken}, pace

    def _by_nodes(self, bound: Bound, need: Need) -> Excess | None:
        """A node that the group is on already is no further one."""
        nodes = self.sums(bound.group, NODE)[1]
        taken = nodes.bit_count()
        more = (
            (need.allocation.node_mask & ~nodes).bit_count() if need.allocation else max(0, need.amounts[NODE] - taken)
        )
        return Excess(bound, taken, more) if taken + more > bound.most else None


def alone(bound: Bound, need: Need) -> Excess | None:
    """Whether a job is beyond a limit even where no other runs."""
    asked, measure = need.amounts.get(bound.tres, 0), bound.limit.measure
    if measure is Measure.LEAST_SIZE:
        return Excess(bound, 0, asked) if need.allocation and asked < bound.most else None
    if measure is Measure.SIZE_ON_A_NODE:
        asked = _on_a_node(bound.tres, need)
    elif measure is Measure.MINUTES or measure is Measure.MINUTES_LEFT:
        asked *= need.minutes
    elif bound.tres == WALL or measure is Measure.MINUTES_SPENT:
        return None
    return Excess(bound, 0, asked) if asked > bound.most else None


def _on_a_node(key: int, need: Need) -> int:
    if need.allocation is None:
        return 0
    if key in (CPU, MEMORY):
        return max(share.held.cpus if key == CPU else share.held.memory_mib for share in need.allocation.shares)
    return (need.densest or {}).get(key) or need.amounts.get(key, 0) // need.amounts[NODE]


def beyond_reach(cluster: Cluster, spec: JobSpec, partition: str, minutes: int) -> Iterator[Bound]:
    """The limits that a job breaks by what it asks for."""
    need = Need(_named(cluster, spec, partition), minutes)
    for bound in terms_of(cluster, spec, partition).bounds:
        asked, measure = need.amounts.get(bound.tres, 0), bound.limit.measure
        is_small = measure is Measure.LEAST_SIZE and asked < bound.most
        is_dense = measure is Measure.SIZE_ON_A_NODE and spec.max_nodes and asked > bound.most * spec.max_nodes
        is_dear = measure is Measure.MINUTES_SPENT and asked * minutes > bound.most
        if is_small or is_dense or is_dear or alone(bound, need):
            yield bound


def beyond_reach_together(cluster: Cluster, parts: list[tuple[JobSpec, dict[str, int]]]) -> Bound | None:
    """The first limit under DenyOnLimit that parts of a job, each with its minutes by partition, add up to break in
    some choice of their partitions."""
    sums = Counter[Bound]()
    for spec, minutes_in in parts:
        most = Counter[Bound]()
        for partition, minutes in minutes_in.items():
            terms, amounts = terms_of(cluster, spec, partition), _named(cluster, spec, partition)
            for bound in terms.bounds if terms.denies else ():
                if bound.tres != WALL and (measure := bound.limit.measure) in (Measure.SIZE, Measure.HELD, *_TIMED):
                    most[bound] = max(most[bound], amounts.get(bound.tres, 0) * (minutes if measure in _TIMED else 1))
        sums.update(most)
    return next((bound for bound, asked in sums.items() if asked > bound.most), None)


def _named(cluster: Cluster, spec: JobSpec, partition: str) -> Amounts:
    """What it asks for, on as many nodes as --ntasks-per-node leaves its tasks; --mem=0 is the smallest node's."""
    if spec.memory_per_node_mib == 0:
        nodes = cluster.nodes_in(cluster.partitions[partition].node_mask)
        spec = spec.with_(memory_per_node_mib=min((each.job_memory_mib for each in nodes), default=0))
    if spec.num_tasks and spec.ntasks_per_node and not spec.overcommit:
        spec = spec.with_(min_nodes=max(spec.min_nodes, -(-spec.num_tasks // spec.ntasks_per_node)))
    return tres.asked_for(cluster, spec, partition)


def longest(cluster: Cluster, spec: JobSpec, partition: str) -> int:
    """The most minutes that a job of its size can ask for without breaking a limit by that."""
    amounts, bounds = _named(cluster, spec, partition), terms_of(cluster, spec, partition).bounds
    timed = (each for each in bounds if each.limit.measure in _TIMED and amounts.get(each.tres))
    return min((each.most // amounts[each.tres] for each in timed), default=UNLIMITED)


def too_many(cluster: Cluster, terms: Terms, more: int, counted: Container[Group] = ()) -> Bound | None:
    """The first limit that leaves no room for so many more jobs in the queue, which some groups have `counted`."""
    bounds = (each for each in terms.bounds if each.limit.measure is Measure.SUBMITTED and each.group not in counted)
    return next((each for each in bounds if submitted(cluster).get(each.group, 0) + more > each.most), None)


def submitted(cluster: Cluster) -> Map[Group, int]:
    """How many jobs and tasks of each group wait or run: the last answer, corrected by the payers that have changed."""
    known, now = _SUBMITTED.of(cluster), cluster.submitted
    before, counts = known.get(None) or (Map(), Map())
    for payer in changed_payers(before, now):
        more = (now[payer].count if payer in now else 0) - (before[payer].count if payer in before else 0)
        for group in groups_in(cluster, payer, payer.partition.split(",")) if more else ():
            count = counts.get(group, 0) + more
            counts = counts.set(group, count) if count else counts.delete(group)
    known[None] = now, counts
    return counts
