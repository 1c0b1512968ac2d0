"""User-exclusive nodes (slurm.conf(5), ExclusiveUser; sbatch(1), --exclusive=user).

Such a job runs only on nodes without other users' jobs, and keeps other users off them until it ends.
"""

from collections.abc import Callable
from typing import NamedTuple

from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Allocation
from flurm.core.records.nodes import Node, Partition
from flurm.core.select.request import ResourceRequest

EXCLUSIVE_USER = 2
"""A value of `JobSpec.exclusive`."""


def needs_user_exclusive(request: ResourceRequest, partition: Partition) -> bool:
    """Return whether a job must not share its nodes with other users."""
    return request.exclusive == EXCLUSIVE_USER or partition.exclusive_user


def may_use_node(cluster: Cluster, node: Node, user_id: int, *, exclusive: bool) -> bool:
    """Return whether user exclusivity allows a job of this user to start on a node now."""
    if node.owner not in (None, user_id):
        return False
    return not exclusive or all(cluster.jobs[job_id].spec.user_id == user_id for job_id in node.jobs)


class _NodeUse(NamedTuple):
    """One job's use of its nodes: the end time, the owner, and whether it is user-exclusive."""

    end_s: int
    nodes: int
    user_id: int
    exclusive: bool


class NodeUsers:
    """The users that occupy each node over time, for scheduling under --exclusive=user."""

    def __init__(self, cluster: Cluster, soon_s: int) -> None:
        """Record each active job's user, nodes and end time. Overdue jobs are assumed to end at `soon_s`."""
        self._uses: list[_NodeUse] = []
        for job_id in cluster.active:
            job = cluster.jobs[job_id]
            if job.allocation is not None:
                nodes = job.completing if job.is_completing else job.allocation.node_mask
                self._add(max(job.end_s, soon_s), nodes, job.spec.user_id, job.allocation)

    def start(self, end_s: int, user_id: int, allocation: Allocation) -> None:
        """Record that a newly placed job of this user occupies the allocation's nodes until `end_s`."""
        self._add(end_s, allocation.node_mask, user_id, allocation)

    def _add(self, end_s: int, nodes: int, user_id: int, allocation: Allocation) -> None:
        """Record that a user occupies the mask `nodes` until `end_s`, exclusively if the allocation is."""
        self._uses.append(_NodeUse(end_s, nodes, user_id, allocation.owner is not None))

    def closed_to(self, user_id: int, *, exclusive: bool) -> Callable[[int], int]:
        """Return a function from a time to the mask of nodes that this user's job may not use then."""
        others = [use for use in self._uses if use.user_id != user_id and (exclusive or use.exclusive)]

        def closed_at(time_s: int) -> int:
            """Return the mask of nodes that conflicting jobs of other users still occupy at this time."""
            mask = 0
            for use in others:
                if use.end_s > time_s:
                    mask |= use.nodes
            return mask

        return closed_at
