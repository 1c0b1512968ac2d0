"""Differences between two cluster states, in time proportional to the number of changes.

A table is a persistent tree that shares all unchanged branches with its previous version. The library does not expose
the branches, but `gc.get_referents` does. Both trees are walked level by level and shared objects are skipped, without
further knowledge of their structure.
"""

from collections.abc import Iterator
from gc import get_referents
from itertools import compress
from operator import is_not
from typing import Any
from weakref import ref

from immutables import Map

from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.scheduling import LimitKey, SubmittedCount

_BATCH_SIZE = 64
"""Branches per table to expand at once, so that their children stay in the CPU cache."""
_last_job_diff: tuple[ref[Any], ref[Any], tuple[int, ...]] | None = None
"""The queue and then the planner compare the same two tables. Weak references avoid keeping them alive."""


def changed_jobs(before: Cluster, after: Cluster) -> list[int]:
    """Return the sorted IDs of jobs that were added, removed or replaced by another record object."""
    global _last_job_diff
    old, new, last = before.jobs, after.jobs, _last_job_diff
    if last is None or last[0]() is not old or last[1]() is not new:
        ids = sorted({job.id for job in _unshared_records(old, new, Job)})
        _last_job_diff = last = (
            ref(old),
            ref(new),
            tuple(compress(ids, map(is_not, map(old.get, ids), map(new.get, ids)))),
        )
    return list(last[2])


def iter_changed_jobs(before: Map[int, Job], after: Map[int, Job]) -> Iterator[tuple[int, Job | None, Job | None]]:
    """Yield (ID, old record, new record) for each job that differs between two tables, in arbitrary order."""
    if max(len(before), len(after)) > 2 * min(len(before), len(after)):
        # Most jobs differ. The branches would not line up, so the walk would compare all jobs in one C call.
        yield from ((job_id, job, None) for job_id, job in before.items() if job_id not in after)
        yield from ((job_id, old, job) for job_id, job in after.items() if (old := before.get(job_id)) is not job)
        return
    for job in _unshared_records(before, after, Job):
        new = after.get(job.id)
        if new is None:
            yield job.id, job, None
        elif new is job and (old := before.get(job.id)) is not job:
            yield job.id, old, job


def changed_nodes(before: Cluster, after: Cluster) -> list[str]:
    """Return the sorted names of nodes that were added, removed or replaced by another record object."""
    names = {node.name for node in _unshared_records(before.nodes, after.nodes, Node)}
    return [name for name in sorted(names) if before.nodes.get(name) is not after.nodes.get(name)]


def changed_limit_keys(before: Map[LimitKey, SubmittedCount], after: Map[LimitKey, SubmittedCount]) -> set[LimitKey]:
    """Return the (user, account, QOS, partition) keys whose count of unfinished jobs may have changed."""
    return {item.limit_key for item in _unshared_records(before, after, SubmittedCount)}


def _unshared_records[R](old: object, new: object, record_type: type[R]) -> Iterator[R]:
    """Yield the records that differ between two tables, and possibly a few unchanged ones."""
    leaf_types = record_type, int, str, type
    stack = [] if old is new else [([old], [new])]
    while stack:
        left, right = stack.pop()
        children = _drop_shared(get_referents(*left), get_referents(*right))
        yield from [item for side in children for item in side if isinstance(item, record_type)]
        left, right = ([item for item in side if not isinstance(item, leaf_types)] for side in children)
        if len(left) == len(right):
            stack += (
                (left[start : start + _BATCH_SIZE], right[start : start + _BATCH_SIZE])
                for start in range(0, len(left), _BATCH_SIZE)
            )
        else:
            stack.append((left, right))


def _drop_shared(left: list[object], right: list[object]) -> tuple[list[object], list[object]]:
    """Return both lists without the objects that they have in common, compared by identity."""
    if len(left) == len(right):  # Near the root, both trees are full and their branches line up.
        differs = [*map(is_not, left, right)]
        left, right = [*compress(left, differs)], [*compress(right, differs)]
    left_ids, right_ids = {*map(id, left)}, {*map(id, right)}
    if left_ids.isdisjoint(right_ids):
        return left, right
    return [item for item in left if id(item) not in right_ids], [item for item in right if id(item) not in left_ids]
