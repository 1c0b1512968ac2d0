"""What runs, by who pays for it. Counting is cheap; sizes in all TRES and minutes are worked out when asked for."""

from collections import defaultdict
from collections.abc import Iterable
from functools import cached_property
from operator import attrgetter
from typing import NamedTuple

from flurm.core.policy import tres, usage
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
    """The jobs of one payer."""

    def __init__(self, cluster: Cluster, now_s: int, jobs: list[Job]) -> None:
        self._cluster, self._now_s, self._jobs = cluster, now_s, jobs
        self.terms = terms_of(cluster, jobs[0].spec, jobs[0].partition)

    def held(self, key: int) -> int:
        """Of a TRES."""
        if key == WALL:
            return len(self._jobs)
        if key not in (CPU, MEMORY):
            return sum(each.held(key) for each in self.runs)
        held = 0
        for job in self._jobs:
            for share in job.allocation.shares if job.allocation is not None else ():
                held += share.held.cpus if key == CPU else share.held.memory_mib
        return held

    @cached_property
    def runs(self) -> list[Run]:
        """By their sizes."""
        alike = defaultdict(list)
        for job in self._jobs:
            assert job.allocation is not None
            alike[job.spec.licenses, *map(_HELD, job.allocation.shares)].append(job)
        return [self._run_of(jobs) for jobs in alike.values()]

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


def running(cluster: Cluster, now_s: int, active: Iterable[Job]) -> list[Running]:
    """Those of the active jobs that count for limits."""
    by_payer = defaultdict(list)
    for job in active:
        if job.allocation is not None and not job.is_completing:
            spec = job.spec
            by_payer[spec.user_id, spec.account, spec.qos, job.partition].append(job)
    return [Running(cluster, now_s, jobs) for jobs in by_payer.values()]
