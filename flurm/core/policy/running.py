"""What runs, by who pays for it. Counting is cheap; sizes in all TRES and minutes are worked out when asked for."""

from collections import defaultdict
from operator import attrgetter
from typing import NamedTuple

from flurm.core.policy import tres, usage
from flurm.core.policy.holders import Holders
from flurm.core.policy.terms import terms_of
from flurm.core.policy.tres import WALL, Amounts
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.registry import CPU, MEMORY

_HELD = attrgetter("held", "gres")


class Run(NamedTuple):
    """Jobs of one size."""

    amounts: Amounts
    jobs: int
    nodes: int
    minutes_left: float
    minutes_unbilled: float

    @property
    def runs(self) -> "list[Run]":
        """As `Running` has them."""
        return [self]

    def held(self, key: int) -> int:
        """Of a TRES."""
        return self.amounts.get(key, 0) * self.jobs


class Running:
    """The jobs of one payer; kept for as long as they stay the same."""

    def __init__(self, cluster: Cluster, now_s: int, jobs: list[Job]) -> None:
        self._cluster, self._now_s, self._jobs = cluster, now_s, jobs
        self.terms, self.first_id = terms_of(cluster, jobs[0].spec, jobs[0].partition), jobs[0].id
        self._held = {WALL: len(jobs)}
        self._runs: list[Run] | None = None

    def go_on_with(self, cluster: Cluster, now_s: int) -> None:
        """Another moment, and another state of the same accounts and partitions."""
        self._cluster, self._now_s, self._runs = cluster, now_s, None

    def held(self, key: int) -> int:
        """Of a TRES."""
        if key not in self._held:
            self._held[key] = self._count(key) if key in (CPU, MEMORY) else sum(each.held(key) for each in self.runs)
        return self._held[key]

    def _count(self, key: int) -> int:
        held = 0
        for job in self._jobs:
            for share in job.allocation.shares if job.allocation is not None else ():
                held += share.held.cpus if key == CPU else share.held.memory_mib
        return held

    @property
    def runs(self) -> list[Run]:
        """By their sizes."""
        if self._runs is None:
            alike = defaultdict(list)
            for job in self._jobs:
                assert job.allocation is not None
                alike[job.spec.licenses, *map(_HELD, job.allocation.shares)].append(job)
            self._runs = [self._run_of(jobs) for jobs in alike.values()]
        return self._runs

    def _run_of(self, jobs: list[Job]) -> Run:
        first, now_s, nodes, left_s, unbilled_s = jobs[0], self._now_s, 0, 0, 0
        for each in jobs:
            nodes |= each.allocation.node_mask if each.allocation else 0
            left_s += max(0, each.expected_end_s(now_s) - now_s)
            unbilled_s += usage.unbilled_s(self._cluster, each, now_s)
        assert first.allocation is not None
        amounts = tres.given(self._cluster, first.spec, first.partition, first.allocation)
        factor = self.terms.of_qos("usage_factor", 1) / 60
        return Run(amounts, len(jobs), nodes, left_s * factor, unbilled_s * factor)


def running(cluster: Cluster, now_s: int, holders: Holders) -> list[Running]:
    """Those of the jobs that count for limits, in an order that their history has no say in: minutes are added up."""
    known: dict[object, Running] = holders.notes(_payer)
    for payer, jobs in holders.by(_payer).items():
        if payer in known:
            known[payer].go_on_with(cluster, now_s)
        elif payer is not None:
            known[payer] = Running(cluster, now_s, [jobs[job_id] for job_id in sorted(jobs)])
    return sorted(known.values(), key=attrgetter("first_id"))


def _payer(job: Job) -> object:
    if job.allocation is None or job.is_completing:
        return None
    spec = job.spec
    return spec.user_id, spec.user_name, spec.account, spec.qos, job.partition
