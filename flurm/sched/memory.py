"""What passes keep for later ones: what is free, who holds the rest, who waits. It saves work and decides nothing.

It is corrected by the jobs and nodes that have changed. When the rules change (`rules_of`), or what a node is, only
that stays which follows from the records of jobs.
"""

from __future__ import annotations

from itertools import filterfalse
from operator import attrgetter, is_

from flurm.core.places.placement import Free
from flurm.core.policy.holders import Holders
from flurm.core.policy.terms import terms_of
from flurm.core.records.changes import changed_nodes
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.sched.queue import Begins
from flurm.sched.roster import Roster
from flurm.sched.stretches import Stretches

rules_of = attrgetter(
    "node_order", "shape_version", "machine_version", "partitions", "settings", "scheduling", "accounting", "registry",
    "ranking.fair_shares",
)  # fmt: skip
_COUNTED = attrgetter("spec", "partition", "allocation", "is_completing")


class Memory:
    """Of one state at one moment."""

    def __init__(self, cluster: Cluster, now_s: int) -> None:
        self.cluster, self.now_s = cluster, now_s
        self.free, self.holders, self.roster = Free.of(cluster), Holders(cluster), Roster()
        self.stretches = Stretches(self.roster)
        self._begins: Begins | None = None

    def next_begin_s(self) -> int | None:
        """The earliest begin time of a pending job that is still to come."""
        if self._begins is None:
            others = filterfalse(self.roster.entries.__contains__, self.cluster.pending)
            self._begins = Begins(map(self.cluster.jobs.__getitem__, others), self.now_s)
        self._begins.come(self.now_s)
        return self._begins.next_s

    def can_follow(self, cluster: Cluster, now_s: int) -> bool:
        """Not where the clock has gone back, or where it may have grown much larger than a new one would be."""
        return now_s >= self.now_s and self.roster.made < 8 * (len(cluster.pending) + len(cluster.active)) + 1000

    def has_the_rules_of(self, cluster: Cluster) -> bool:
        """Whether that state has the very same."""
        return all(map(is_, rules_of(cluster), rules_of(self.cluster)))

    def follow(self, cluster: Cluster, now_s: int, changed: list[int]) -> None:
        """Become that of another state, in which these jobs are not what they were."""
        holding = [job_id for job_id in changed if job_id in self.holders.jobs or job_id in cluster.active]
        self._follow_nodes(cluster, bool(holding))
        self.cluster, self.now_s = cluster, now_s
        for job_id in holding:
            self._hold(self.holders.jobs.get(job_id), cluster.jobs[job_id] if job_id in cluster.active else None)
        for job_id in changed:
            self.roster.entries.pop(job_id, None)
            self.stretches.forget(job_id, is_gone=job_id not in cluster.pending)
            if self._begins is not None:
                self._begins.note(job_id, cluster, now_s)

    def _follow_nodes(self, cluster: Cluster, holders_changed: bool) -> None:
        if self.has_the_rules_of(cluster):
            names = changed_nodes(self.cluster, cluster)
            if free := self.free.following(cluster, names) if names or holders_changed else self.free:
                self.free = free
                return
        self.free = Free.of(cluster)
        self.holders.forget_notes()
        self.roster.forget_terms()

    def _hold(self, before: Job | None, after: Job | None) -> None:
        if before is not None:
            self.holders.remove(before.id)
        if after is not None:
            self.holders.add(after)
        if self.cluster.accounting.has_limits and not (before and after and _COUNTED(before) == _COUNTED(after)):
            for job in filter(None, (before, after)):
                self.roster.recount(terms_of(self.cluster, job.spec, job.partition).groups)
