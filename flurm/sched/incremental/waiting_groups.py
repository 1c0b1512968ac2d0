"""An index of pending job groups by the resources they wait for, to find the groups that an event could help.

A group waits for nodes, or for a *counted resource*: usage under an association or QOS limit, a license, or a slot of a
throttled array. Any other obstacle is left to the sweep.
"""

from bisect import bisect_left, insort
from collections.abc import Hashable, Iterable, Iterator
from functools import lru_cache
from heapq import nsmallest
from typing import Any

import msgspec

from flurm.core.policy.effective_limits import effective_limits_of
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Job
from flurm.core.records.record import UNLIMITED
from flurm.core.select import licenses
from flurm.core.select.placement import Demand
from flurm.sched.backfill_table import Queue
from flurm.sched.cache.queue_entries import RANK, JobGroup, QueueEntry
from flurm.sched.plan import SchedulingCycle

MAX_GROUPS_PER_RESOURCE = 100
"""When a counted resource is released, this many of the groups that wait for it are evaluated at once."""
MAX_GROUPS_PER_RULE_CHANGE = 500
"""Without this bound, a stream of sacctmgr commands could keep the quick pass from reaching the jobs that can start."""
SORT_RATIO = 20
"""If more than one group in this many has moved, sorting all is faster than moving each."""
MAX_NODES_INSPECTED = 64
"""If more nodes than this have changed, it is not worthwhile to find the largest free amounts on them."""


class NodeRequest(msgspec.Struct, gc=False, eq=False):
    """A summary of the nodes that a group needs. The minimums are lower bounds for any one node."""

    key: Any
    group: JobGroup
    queues: tuple[Queue, ...] = ()
    """The queues that the group blocks if no job is ahead of it."""
    min_cpus: int = 0
    min_memory_mib: int = 0
    min_duration_s: int = 0
    """Rounded down to a power of two."""
    shapes: tuple[tuple[Demand, int, int], ...] = ()
    """(demand, eligible nodes, duration) in each partition. Empty if the job could also start in other shapes."""


class WaitingGroups:
    """An index of the evaluated groups by what they wait for."""

    def __init__(self) -> None:
        """Start empty."""
        self.node_requests: dict[tuple[str, ...], list[NodeRequest]] = {}
        """The groups that wait for nodes, by their partitions, in rank order."""
        self._request_of: dict[JobGroup, NodeRequest] = {}
        self._waiters: dict[Hashable, dict[JobGroup, None]] = {}
        self._resources_of: dict[JobGroup, set[Hashable]] = {}

    def record(self, group: JobGroup, entry: QueueEntry, cycle: SchedulingCycle) -> None:
        """Note what prevented the start of the entry that `cycle` has just evaluated."""
        if entry is group.members[0]:
            self.forget(group)
            if cycle.tried_shapes or entry.job.het_components:
                request = self._request_of[group] = _node_request(group, entry, cycle)
                insort(self.node_requests.setdefault(group.partitions, []), request, key=RANK)
        for resource in _awaited_resources(entry.job, cycle):
            self._waiters.setdefault(resource, {})[group] = None
            self._resources_of.setdefault(group, set()).add(resource)

    def forget(self, group: JobGroup) -> None:
        """Remove a group until it is evaluated again."""
        if (request := self._request_of.pop(group, None)) is not None:
            requests = self.node_requests[group.partitions]
            del requests[requests.index(request, bisect_left(requests, request.key, key=RANK))]
            if not requests:
                del self.node_requests[group.partitions]
        for resource in self._resources_of.pop(group, ()):
            del self._waiters[resource][group]
            if not self._waiters[resource]:
                del self._waiters[resource]

    def follow(self, groups: Iterable[JobGroup]) -> None:
        """Restore the rank order after these groups have moved."""
        moved = [each for each in map(self._request_of.get, groups) if each and each.key != each.group.members[0].key]
        if len(moved) * SORT_RATIO > len(self._request_of):
            for request in moved:
                request.key = request.group.members[0].key
            for partitions in {request.group.partitions for request in moved}:
                self.node_requests[partitions].sort(key=RANK)
            return
        for request in moved:
            requests = self.node_requests[request.group.partitions]
            del requests[requests.index(request, bisect_left(requests, request.key, key=RANK))]
            request.key = request.group.members[0].key
            insort(requests, request, key=RANK)

    def not_waiting_for_nodes(self, groups: Iterable[JobGroup]) -> list[JobGroup]:
        """Return the best-ranked groups that a limit or another rule holds back, which no scan of nodes would find."""
        held = (group for group in groups if group not in self._request_of or group in self._resources_of)
        return nsmallest(MAX_GROUPS_PER_RULE_CHANGE, held, key=lambda group: group.members[0].key)

    def helped_by(self, cluster: Cluster, jobs: Iterable[Job]) -> Iterator[JobGroup]:
        """Yield the best-ranked groups that wait for a counted resource that these jobs held."""
        released = {resource for job in jobs for resource in _held_resources(cluster, job)} if self._waiters else ()
        for groups in filter(None, map(self._waiters.get, released)):
            yield from nsmallest(MAX_GROUPS_PER_RESOURCE, groups, key=lambda group: group.members[0].key)


class FreedNodes:
    """A filter for the requests that some nodes could serve in one cycle. It may pass a request that does not fit."""

    def __init__(self, cycle: SchedulingCycle, nodes: int) -> None:
        """Filter for the nodes in a mask."""
        self._cycle, self._nodes = cycle, nodes & cycle.timeline.free.usable
        self._largest: dict[int, tuple[int, int]] = {}
        """By duration, the most free CPUs and memory on any of the nodes. The true amounts only shrink in a cycle."""

    def next_plausible(self, requests: Iterator[NodeRequest]) -> NodeRequest | None:
        """Return the next request that is small enough for the nodes or may now be the first of its queue."""
        largest, are_blocked = self._largest, self._cycle.backfill.blocked.issuperset
        blocked_queues: tuple[Queue, ...] = ()
        for request in requests:
            cpus, memory_mib = largest.get(request.min_duration_s) or self._measure(request.min_duration_s)
            if request.min_cpus <= cpus and request.min_memory_mib <= memory_mib:
                return request
            if request.queues is not blocked_queues and not are_blocked(blocked_queues := request.queues):
                return request
        return None

    def could_serve(self, request: NodeRequest) -> bool:
        """Return whether a request is worth an evaluation. The cycle must have reached its rank."""
        cycle = self._cycle
        if not cycle.backfill.blocked.issuperset(request.queues):
            return True
        if not request.shapes or any(cycle.timeline.may_fit_now(*shape) & self._nodes for shape in request.shapes):
            return True
        self._largest.pop(request.min_duration_s, None)
        return False

    def _measure(self, duration_s: int) -> tuple[int, int]:
        """Find and remember the most CPUs and memory that any of the nodes has free for a duration."""
        timeline = self._cycle.timeline
        if (nodes := self._nodes & timeline.free.nodes_with_cores(1)).bit_count() > MAX_NODES_INSPECTED:
            result = UNLIMITED, UNLIMITED
        else:
            free = timeline.free_for(duration_s, nodes)
            indexes = bit_indexes(nodes & free.nodes_with_cores(1))
            cores = max([0, *map(free.core_counts.__getitem__, indexes)])
            result = cores * free.layout.max_threads, max([0, *map(free.memory.__getitem__, indexes)])
        self._largest[duration_s] = result
        return result


@lru_cache(maxsize=1024)
def _intern(value: Any) -> Any:
    """Return a shared copy of a value. A scan of thousands of requests is otherwise dominated by cache misses."""
    return value


def _node_request(group: JobGroup, entry: QueueEntry, cycle: SchedulingCycle) -> NodeRequest:
    """Summarize the shapes in which a cycle has just tried to start an entry."""
    shapes, spec, request = cycle.tried_shapes, entry.job.spec, NodeRequest(entry.key, group)
    if any(reason.blocks for reason in cycle.obstacles):
        named = (shape for shape in shapes if spec.reservation or not shape.reservation)
        request.queues = _intern(tuple((shape.partition.name, shape.reservation) for shape in named))
    demands = [shape.demand for shape in shapes]
    if demands and not any(demand.shared_in for demand in demands):
        request.min_cpus = min(demand.min_free_node_cpus for demand in demands)
        request.min_memory_mib = min(d.memory_per_node_mib or d.memory_per_cpu_mib * d.min_node_cpus for d in demands)
    if shapes and not (spec.prefer or spec.time_min_min):
        request.min_duration_s = _intern(1 << min(shape.blocking_s for shape in shapes).bit_length() >> 1)
        # Avoidance may have ended by the time of a scan.
        request.shapes = tuple((shape.demand, shape.eligible | shape.avoided, shape.blocking_s) for shape in shapes)
    return request


def _awaited_resources(job: Job, cycle: SchedulingCycle) -> Iterator[Hashable]:
    """Yield the counted resources whose lack has just kept a job from starting."""
    for pending in cycle.obstacles:
        if pending.violation is not None and not pending.violation.is_permanent:
            yield pending.violation.bound.group
        elif pending.reason is Reason.LICENSES:
            for component in cycle.cluster.components_of(job):
                yield from _license_keys(component)
        elif pending.reason is Reason.JOB_ARRAY_TASK_LIMIT and job.array is not None:
            yield "array", job.array.job_id


def _held_resources(cluster: Cluster, job: Job) -> Iterator[Hashable]:
    """Yield the counted resources that a job holds while it runs."""
    if cluster.accounting.enforces_limits:
        yield from effective_limits_of(cluster, job.spec, job.partition).groups
    yield from _license_keys(job)
    if job.array is not None:
        yield "array", job.array.job_id


def _license_keys(job: Job) -> Iterator[Hashable]:
    """Yield a key for each license that a job requests."""
    for text in licenses.alternatives(job.spec.licenses) if job.spec.licenses else ():
        yield from (("license", name) for name, _ in licenses.requested(text).counts)
