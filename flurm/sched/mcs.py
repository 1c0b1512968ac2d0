"""The nodes that MCS labels close to a job during one scheduling cycle, now and in the future."""

from bisect import bisect_left
from collections import defaultdict
from functools import cached_property, reduce
from itertools import accumulate
from operator import neg, or_

from flurm.core.policy.mcs import label_for_nodes
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Allocation
from flurm.sched.timeline import ClosedAt, Timeline


class _LabelUse:
    """The nodes of all jobs with one MCS label, and when those jobs end."""

    def __init__(self) -> None:
        """Start with no nodes in use under this MCS label."""
        self.nodes = 0
        self._by_end_s: dict[int, int] = defaultdict(int)
        self._index: tuple[list[int], list[int]] | None = None

    def add(self, end_s: int, nodes: int) -> None:
        """Record that a job with this MCS label uses the nodes in a mask until `end_s`."""
        self.nodes |= nodes
        self._by_end_s[end_s] |= nodes
        self._index = None

    def nodes_at(self, time_s: int) -> int:
        """Return the mask of nodes that jobs with this MCS label still use at the given time."""
        if self._index is None:
            ends_s = sorted(self._by_end_s, reverse=True)
            self._index = ends_s, [0, *accumulate(map(self._by_end_s.__getitem__, ends_s), or_)]
        ends_s, unions = self._index
        return unions[bisect_left(ends_s, -time_s, key=neg)]


class NodeLabels:
    """The use of nodes by MCS label in one scheduling cycle.

    Jobs that give their nodes no label count under None.
    """

    def __init__(self, cluster: Cluster, timeline: Timeline) -> None:
        """Track the nodes' MCS labels for one scheduling cycle; active jobs are indexed on first use."""
        self._cluster, self._timeline, self._mcs = cluster, timeline, cluster.settings.mcs

    @cached_property
    def _uses(self) -> dict[str | None, _LabelUse]:
        """The node usage of active jobs, by MCS label."""
        uses: dict[str | None, _LabelUse] = defaultdict(_LabelUse)
        now_s, soon_s = self._timeline.now_s, self._timeline.soon_s
        for job in map(self._cluster.jobs.__getitem__, self._cluster.active):
            if job.allocation is not None:
                nodes = job.completing if job.is_completing else job.allocation.node_mask
                end_s = max(job.expected_end_s(now_s), soon_s)
                uses[label_for_nodes(self._mcs, job.spec)].add(end_s, nodes)
        return uses

    def add(self, label: str | None, end_s: int, allocation: Allocation) -> None:
        """Record that a job placed in this scheduling cycle gives its nodes an MCS label until `end_s`."""
        if self._mcs is not None:
            self._uses[label].add(end_s, allocation.node_mask)

    def closed_to(self, label: str | None, also: ClosedAt | None) -> ClosedAt | None:
        """Return a function from a time to the mask of nodes that jobs with another MCS label use then.

        The mask includes the nodes that `also` returns. If MCS is not configured, return `also` itself.
        """
        if self._mcs is None:
            return also
        others = [use for other, use in self._uses.items() if other != label]

        def closed_at(time_s: int) -> int:
            """Return the mask of nodes that other MCS labels, or the caller's `also`, rule out at this time."""
            is_now = time_s < self._timeline.soon_s
            masks = (use.nodes if is_now else use.nodes_at(time_s) for use in others)
            return reduce(or_, masks, also(time_s) if also else 0)

        return closed_at
