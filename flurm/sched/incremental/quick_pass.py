"""The quick pass: the evaluations that recent events call for, kept separately for each set of partitions.

A group is evaluated if its members have changed or a counted resource that it waits for was released. When nodes
change, the partitions that contain them are scanned, to a bounded depth, for groups that those nodes could serve. Each
set of partitions has its own time budget, so a flood of work in one does not delay jobs on other nodes.
"""

from collections.abc import Iterator
from functools import reduce
from operator import or_

from flurm.core.records.cluster import Cluster
from flurm.sched.cache.queue_entries import JobGroup, QueueEntry
from flurm.sched.incremental.waiting_groups import FreedNodes, NodeRequest
from flurm.sched.incremental.worklist import Worklist
from flurm.sched.plan import SchedulingCycle

MAX_SCANNED_GROUPS = 5000
MAX_FILTERED_GROUPS = 500
"""A scan ends after this many groups that looked small enough for the nodes but that the nodes cannot serve."""
MAX_FAILED_GROUPS = 100
"""A scan ends after this many groups that were evaluated and did not start."""


class PartitionWork:
    """The unfinished quick pass of the groups that have one set of partitions."""

    def __init__(self) -> None:
        """Start with nothing to do."""
        self.worklist = Worklist()
        self.changed_nodes = 0
        """The mask of the nodes for which a scan is in progress."""
        self._requests: Iterator[NodeRequest] = iter(())
        self._candidate: NodeRequest | None = None
        self._filter: FreedNodes | None = None
        self._filtered = self._failed = 0

    def start_scan(self, requests: list[NodeRequest], nodes: int) -> None:
        """Scan from the first of the waiting groups, for these nodes and those of an unfinished scan."""
        self.changed_nodes |= nodes
        self._requests, self._candidate = iter(requests[:MAX_SCANNED_GROUPS]), None
        self._filtered = self._failed = 0

    def begin_cycle(self, cycle: SchedulingCycle) -> None:
        """Continue with the resources of a new cycle."""
        self._filter = FreedNodes(cycle, self.changed_nodes)

    def first(self) -> QueueEntry | None:
        """Return the best-ranked entry to consider, or None if the work is done."""
        listed, scanned = self.worklist.first(), self._scanned_entry()
        return scanned if listed is None or (scanned is not None and scanned.key < listed.key) else listed

    def _scanned_entry(self) -> QueueEntry | None:
        """Return the first member of the scan's next plausible group, or None at the end of the scan."""
        while self.changed_nodes and self._filter:
            is_within_bounds = self._filtered < MAX_FILTERED_GROUPS and self._failed < MAX_FAILED_GROUPS
            request = self._candidate or (self._filter.next_plausible(self._requests) if is_within_bounds else None)
            if request is None:
                self.changed_nodes = 0
            elif (members := request.group.members) and members[0].key == request.key:
                self._candidate = request
                return members[0]
            self._candidate = None  # A group with another first member has been listed since the scan began.
        return None

    def is_listed(self, group: JobGroup, entry: QueueEntry) -> bool:
        """Return whether an entry must be evaluated whatever the scan finds."""
        return self.worklist.next_entries.get(group) is entry

    def accept_scanned(self) -> bool:
        """Return whether the scan's current group is worth an evaluation, and move past it if not."""
        assert self._filter is not None and self._candidate is not None
        if self._filter.could_serve(self._candidate):
            return True
        self._candidate, self._filtered = None, self._filtered + 1
        return False

    def advance(self, group: JobGroup, entry: QueueEntry, continues: bool) -> None:
        """Move past an evaluated entry, and past the rest of its group unless the evaluation `continues` there."""
        if self._candidate is not None and self._candidate.group is group:
            self._candidate, self._failed = None, self._failed + (not entry.is_starting)
        following = group.member_after(entry, skip_planned=not entry.is_starting) if continues else None
        self.worklist.put(group, following)


def nodes_of(cluster: Cluster, partitions: tuple[str, ...]) -> int:
    """Return the mask of the nodes of these partitions."""
    return reduce(or_, (each.node_mask for each in map(cluster.partitions.get, partitions) if each), 0)
