"""What has changed between two states, found in a time that grows with the changes and not with the tables.

A table is a tree, and a changed one shares with the old all branches that were not touched. The library does not show
its branches, but the cycle collector is told what each object refers to. So both trees are walked level by level, and
whatever they have in common is left aside, without knowing more of how they are built.
"""

from collections.abc import Iterator
from gc import get_referents
from itertools import compress
from operator import is_not
from typing import Any, TypeVar
from weakref import ref

from immutables import Map

from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.scheduling import Payer, Queued

__all__ = ["changed_jobs", "changed_nodes", "changed_payers"]

R = TypeVar("R")
_AT_A_TIME = 64
"""Branches of each table: what they refer to stays in the processor's cache."""
_last: tuple[ref[Any], ref[Any], tuple[int, ...]] | None = None
"""The queue and then the planner ask of the same two tables, which are not kept alive for that."""


def changed_jobs(before: Cluster, after: Cluster) -> list[int]:
    """Ids of those that have come or gone, or are not the very same record, in order."""
    global _last
    old, new, last = before.jobs, after.jobs, _last
    if last is None or last[0]() is not old or last[1]() is not new:
        ids = sorted({job.id for job in _apart(old, new, Job)})
        _last = last = ref(old), ref(new), tuple(compress(ids, map(is_not, map(old.get, ids), map(new.get, ids))))
    return list(last[2])


def changed_nodes(before: Cluster, after: Cluster) -> list[str]:
    """Likewise, by name."""
    names = {node.name for node in _apart(before.nodes, after.nodes, Node)}
    return [each for each in sorted(names) if before.nodes.get(each) is not after.nodes.get(each)]


def changed_payers(before: Map[Payer, Queued], after: Map[Payer, Queued]) -> set[Payer]:
    """Those whose numbers differ in two tables of `Cluster.submitted`, and maybe a few more."""
    return {each.payer for each in _apart(before, after, Queued)}


def _apart(one: object, other: object, kind: type[R]) -> Iterator[R]:
    """The records that two tables do not have in the same place, and maybe a few more."""
    leaves = kind, int, str, type
    to_do = [] if one is other else [([one], [other])]
    while to_do:
        left, right = to_do.pop()
        below = _not_shared(get_referents(*left), get_referents(*right))
        yield from [each for side in below for each in side if isinstance(each, kind)]
        left, right = ([each for each in side if not isinstance(each, leaves)] for side in below)
        if len(left) == len(right):
            to_do += (
                (left[at : at + _AT_A_TIME], right[at : at + _AT_A_TIME]) for at in range(0, len(left), _AT_A_TIME)
            )
        else:
            to_do.append((left, right))


def _not_shared(left: list[object], right: list[object]) -> tuple[list[object], list[object]]:
    if len(left) == len(right):  # near the root both have all branches, side by side
        differs = [*map(is_not, left, right)]
        left, right = [*compress(left, differs)], [*compress(right, differs)]
    in_left, in_right = {*map(id, left)}, {*map(id, right)}
    if in_left.isdisjoint(in_right):
        return left, right
    return [each for each in left if id(each) not in in_right], [each for each in right if id(each) not in in_left]
