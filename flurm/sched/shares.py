"""Fair share by accounts: each association's part of the shares, held against its part of the usage.

- Fair Tree: siblings are ordered by shares over usage, and users are ranked by walking the tree in that order.
- Classic (NO_FAIR_TREE): 2 ** -(usage / shares), where usage is drawn towards the parent's by one's part of its shares.
- DEPTH_OBLIVIOUS: the same power, of the parent's ratio times one's own among the siblings.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator
from itertools import groupby, islice
from typing import NamedTuple

from flurm.core.policy import usage
from flurm.core.records.case import lowered
from flurm.core.records.cluster import Cluster
from flurm.core.records.registry import AS_PARENT, Association


class Parts(NamedTuple):
    """Of the shares and of the usage, as sshare shows them; `level` is Fair Tree's one over the other."""

    shares: float
    usage: float
    level: float = 0.0


def shares_of(row: Association) -> int:
    """As they were given."""
    shares = row.limits.get("shares_raw")
    return shares if isinstance(shares, int) else 1


class ShareTree:
    """A cluster's associations with what each, and all below it, has used."""

    def __init__(self, cluster: Cluster, dampening: int = 1) -> None:
        here, flags = lowered(cluster.settings.cluster_name), cluster.scheduling.priorities.flags
        self._registry, self._dampening, self._is_oblivious = (
            cluster.registry,
            max(1, dampening),
            "depth_oblivious" in flags,
        )
        self.is_fair_tree = not self._is_oblivious and "no_fair_tree" not in flags
        self.rows = [row for row in cluster.registry.associations.values() if row.cluster == here and not row.deleted]
        self.bills = usage.rolled_up(cluster)
        self._roots = [row for row in self.rows if not (row.user or row.parent)]
        self.total = sum(map(self.used, self._roots)) or 1
        self._children: dict[int, list[Association]] = defaultdict(list)
        for row in self.rows:
            if row.user or (row.parent and shares_of(row) != AS_PARENT):
                self._children[self._parent(row).id].append(row)
        self._below = {key: sum(shares_of(row) % AS_PARENT for row in rows) for key, rows in self._children.items()}
        self._parts = {row.id: Parts(0.0 if self.is_fair_tree else 1.0, 1.0) for row in self._roots}

    def used(self, row: Association) -> float:
        """Billed seconds."""
        return usage.raw_usage(self.bills.get(row.id, {}))

    def _parent(self, row: Association) -> Association:
        above = self._roots[0]
        for above in islice(self._registry.lineage(row), 1, None):
            if shares_of(above) != AS_PARENT:
                break
        return above

    def of_siblings(self, row: Association) -> int:
        """The shares that it and its siblings have together."""
        return self._below.get(self._parent(row).id, 0) if row.user or row.parent else shares_of(row)

    def parts(self, row: Association) -> Parts:
        """Under Fair Tree among its siblings, else of the whole."""
        if row.id not in self._parts:
            self._parts[row.id] = self._parts_below(self._parent(row), row)
        return self._parts[row.id]

    def _parts_below(self, parent: Association, row: Association) -> Parts:
        above, used = self.parts(parent), self.used(row) / (self.used(parent) or 1)
        if shares_of(row) == AS_PARENT:
            return Parts(above.shares, used, math.inf) if self.is_fair_tree else above
        shares, of_all = shares_of(row) / (self._below.get(parent.id) or 1), self.used(row) / self.total
        if self.is_fair_tree:
            return Parts(shares, used, shares / used if used else math.inf if shares else 0.0)
        if not parent.parent or (self._is_oblivious and not (shares and used and above.shares and above.usage)):
            return Parts(shares * above.shares, of_all)
        if not self._is_oblivious:
            return Parts(shares * above.shares, of_all + (above.usage - of_all) * shares)
        theirs, own = above.usage / above.shares, used / shares
        weight = 1 if math.log(theirs) * math.log(own) >= 0 else 1 / (1 + (5 * math.log(theirs)) ** 2)
        return Parts(shares * above.shares, theirs * own**weight * shares * above.shares)

    def factors(self) -> dict[int, float]:
        """By association id, from 1 down; under Fair Tree users alone have one."""
        if not self.is_fair_tree:
            parts = {row.id: self.parts(row) for row in self.rows}
            return {i: 2 ** -(e.usage / e.shares / self._dampening) if e.shares else 0.0 for i, e in parts.items()}
        groups = list(self._ranked(self._roots))
        count, found = sum(map(len, groups)), dict[int, float]()
        for equals in groups:
            found |= dict.fromkeys(equals, (count - len(found)) / count)
        return found

    def _ranked(self, accounts: list[Association]) -> Iterator[list[int]]:
        rows = [(self.parts(row).level, row) for each in accounts for row in self._children[each.id]]
        for _, pairs in groupby(sorted(rows, key=lambda pair: -pair[0]), lambda pair: pair[0]):
            equals = [row for _, row in pairs]
            below = self._ranked([row for row in equals if not row.user])
            if first := [*(row.id for row in equals if row.user), *next(below, ())]:
                yield first
            yield from below
