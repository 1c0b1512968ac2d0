"""What has changed between two states, found in a time that grows with the changes and not with the tables.

A table is a tree, and a changed one shares with the old all branches that were not touched. The library does not show
its branches, but the cycle collector is told what each object refers to. So both trees are walked level by level, and
whatever they have in common is left aside, without knowing more of how they are built.
"""

from collections.abc import Iterator
from gc import get_referents
from itertools import compress
from operator import is_not
from typing import TypeVar

from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node

__all__ = ["changed_jobs", "changed_nodes"]

R = TypeVar("R")


def changed_jobs(before: Cluster, after: Cluster) -> list[int]:
    """Ids of those that have come or gone, or are not the very same record, in order."""
    ids = {job.id for job in _apart(before.jobs, after.jobs, Job)}
    return [each for each in sorted(ids) if before.jobs.get(each) is not after.jobs.get(each)]


def changed_nodes(before: Cluster, after: Cluster) -> list[str]:
    """Likewise, by name."""
    names = {node.name for node in _apart(before.nodes, after.nodes, Node)}
    return [each for each in sorted(names) if before.nodes.get(each) is not after.nodes.get(each)]


def _apart(one: object, other: object, kind: type[R]) -> Iterator[R]:
    """The records that two tables do not have in the same place."""
    leaves = kind, int, str, type
    left, right = ([], []) if one is other else ([one], [other])
    while left or right:
        below = _not_shared(get_referents(*left), get_referents(*right))
        yield from (each for side in below for each in side if isinstance(each, kind))
        left, right = ([each for each in side if not isinstance(each, leaves)] for side in below)


def _not_shared(left: list[object], right: list[object]) -> tuple[list[object], list[object]]:
    if len(left) == len(right):  # near the root both have all branches, side by side
        differs = [*map(is_not, left, right)]
        left, right = [*compress(left, differs)], [*compress(right, differs)]
    in_left, in_right = {*map(id, left)}, {*map(id, right)}
    return [each for each in left if id(each) not in in_right], [each for each in right if id(each) not in in_left]
