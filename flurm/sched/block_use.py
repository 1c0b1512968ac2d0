"""The nodes that exclusive base blocks close to a job during one scheduling cycle, now and in the future.

A block that a job holds with --exclusive=topo is closed to every other job. A job that wants its blocks to itself must
also stay out of those in which anything runs, or has a backfill reservation during its run.
"""

from bisect import bisect_right
from collections.abc import Container, Iterable
from operator import itemgetter
from typing import NamedTuple

from flurm.core.policy.active_job_index import ActiveJobIndex
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Allocation, Job
from flurm.core.select import exclusive_blocks
from flurm.core.select.topology_block import hierarchies_of


class _Use(NamedTuple):
    """A mask of nodes that are closed until a time."""

    end_s: int
    nodes: int


def _holds_blocks(job: Job) -> bool:
    return job.allocation is not None and job.allocation.exclusive_in is not None


class BlockUse:
    """The use of base blocks by active jobs and by the jobs that start in this cycle.

    In each method, `topology` is `Demand.exclusive_in` of the job to be placed, so None stands for an ordinary job.
    """

    def __init__(self, cluster: Cluster, active_jobs: ActiveJobIndex, now_s: int, soon_s: int) -> None:
        """Find the jobs that hold blocks. Overdue jobs are assumed to end at `soon_s`."""
        self._hierarchies, self._jobs = hierarchies_of(cluster), active_jobs.jobs
        self._now_s, self._soon_s = now_s, soon_s
        self._holders = active_jobs.group_by(_holds_blocks).get(True, {}) if self._hierarchies else {}
        self._is_any_held = bool(self._holders)
        self._started: list[tuple[int, Allocation]] = []
        self._steps: dict[str | None, list[_Use]] = {}

    def restricts(self, topology: str | None) -> bool:
        """Return whether any node can be closed to the job."""
        return self._is_any_held or topology is not None

    def widen(self, topology: str | None, nodes: int) -> int:
        """Return a node mask extended to the base blocks of a topology, or unchanged for None."""
        return exclusive_blocks.widen(self._hierarchies, topology, nodes)

    def footprint(self, allocation: Allocation) -> int:
        """Return the mask of an allocation's nodes, with the rest of their base blocks if it holds them."""
        return self.widen(allocation.exclusive_in, allocation.node_mask)

    def start(self, allocation: Allocation, end_s: int) -> None:
        """Record a job that starts in this cycle."""
        if self._hierarchies:
            self._started.append((end_s, allocation))
            self._is_any_held |= allocation.exclusive_in is not None
            for topology, steps in self._steps.items():
                if topology or allocation.exclusive_in:
                    steps[:] = self._accumulate(topology, [*steps, _Use(end_s, self.footprint(allocation))])

    def closed_at(self, topology: str | None, time_s: int) -> int:
        """Return the mask of the nodes that active jobs close to the job at a time."""
        if not self.restricts(topology):
            return 0
        steps = self._steps_for(topology)
        position = bisect_right(steps, time_s, key=itemgetter(0))
        return steps[position].nodes if position < len(steps) else 0

    def opening_times_s(self, topology: str | None) -> list[int]:
        """Return the times at which `closed_at` shrinks."""
        return [step.end_s for step in self._steps_for(topology)]

    def closed_by(self, topology: str | None, job: Job) -> int:
        """Return the mask of the nodes that one active job closes to the job."""
        return self.widen(topology, self._use_of(job).nodes) if topology or job.id in self._holders else 0

    def closed_without(self, topology: str | None, ended_ids: Container[int]) -> int:
        """Return the mask of the nodes that would be closed to the job now if some active jobs had ended."""
        steps = self._accumulate(topology, self._uses(topology, ended_ids))
        return steps[0].nodes if steps else 0

    def _steps_for(self, topology: str | None) -> list[_Use]:
        if topology not in self._steps:
            self._steps[topology] = self._accumulate(topology, self._uses(topology, ()))
        return self._steps[topology]

    def _uses(self, topology: str | None, ended_ids: Container[int]) -> list[_Use]:
        jobs = self._jobs if topology else self._holders
        return [
            *(self._use_of(job) for job in jobs.values() if job.id not in ended_ids),
            *(_Use(end_s, self.footprint(held)) for end_s, held in self._started if topology or held.exclusive_in),
        ]

    def _use_of(self, job: Job) -> _Use:
        if job.allocation is None:
            return _Use(0, 0)
        nodes = job.completing if job.is_completing else job.allocation.node_mask
        return _Use(max(job.expected_end_s(self._now_s), self._soon_s), self.widen(job.allocation.exclusive_in, nodes))

    def _accumulate(self, topology: str | None, uses: Iterable[_Use]) -> list[_Use]:
        """Return each time at which nodes open, in ascending order, with all nodes that are closed until then."""
        steps, closed = [], 0
        for end_s, nodes in sorted(uses, reverse=True):
            if nodes & ~closed:
                closed |= self.widen(topology, nodes)
                steps.append(_Use(end_s, closed))
        return steps[::-1]
