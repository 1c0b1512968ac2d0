"""Association fair share: each association's fraction of shares compared with its fraction of usage.

- Fair Tree: siblings are sorted by shares / usage, and users are ranked by walking the tree in that order.
- Classic (NO_FAIR_TREE): 2 ** -(usage / shares), with usage pulled towards the parent's by the share fraction.
- DEPTH_OBLIVIOUS: the same formula, using the parent's ratio times the association's ratio among its siblings.
"""

import math
from collections import defaultdict
from collections.abc import Iterator
from copy import copy
from itertools import groupby, islice
from typing import NamedTuple

from flurm.core.policy import usage
from flurm.core.records.cluster import Cluster
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import SHARES_USE_PARENT, Association


class NormalizedShares(NamedTuple):
    """An association's normalized shares and usage, as in sshare. `level` is Fair Tree's LevelFS."""

    shares: float
    usage: float
    level: float = 0.0


def raw_shares(row: Association) -> int:
    """Return an association's configured shares, which default to 1."""
    shares = row.limits.get("shares_raw")
    return shares if isinstance(shares, int) else 1


class ShareTree:
    """A cluster's association tree, with the usage of each subtree."""

    def __init__(self, cluster: Cluster, dampening: int = 1) -> None:
        """Build the tree of this cluster's associations for the fair-share algorithm set in PriorityFlags.

        `dampening` is FairShareDampeningFactor.
        """
        cluster_name, flags = ascii_lower(cluster.settings.cluster_name), cluster.scheduling.priorities.flags
        self._registry, self._dampening, self._is_oblivious = (
            cluster.registry,
            max(1, dampening),
            "depth_oblivious" in flags,
        )
        self.is_fair_tree = not self._is_oblivious and "no_fair_tree" not in flags
        self.rows = [
            row for row in cluster.registry.associations.values() if row.cluster == cluster_name and not row.deleted
        ]
        self.usage_by_id = usage.subtree_usage(cluster)
        self._roots = [row for row in self.rows if not (row.user or row.parent)]
        self.total = sum(map(self.raw_usage, self._roots)) or 1
        self._parents: dict[str, Association] = {}
        self._children: dict[int, list[Association]] = defaultdict(list)
        for row in self.rows:
            if row.user or (row.parent and raw_shares(row) != SHARES_USE_PARENT):
                self._children[self._parent(row).id].append(row)
        self._child_shares = {
            key: sum(raw_shares(row) % SHARES_USE_PARENT for row in rows) for key, rows in self._children.items()
        }
        self._normalized = {row.id: NormalizedShares(0.0 if self.is_fair_tree else 1.0, 1.0) for row in self._roots}

    def with_usage(self, usage_by_id: dict[int, usage.TresSeconds]) -> ShareTree:
        """Return the same tree with another result of `usage.subtree_usage`."""
        tree = copy(self)
        tree.usage_by_id = usage_by_id
        tree.total = sum(map(tree.raw_usage, self._roots)) or 1
        tree._normalized = {row.id: self._normalized[row.id] for row in self._roots}
        return tree

    def raw_usage(self, row: Association) -> float:
        """Return the billing-seconds used by an association and its descendants."""
        return usage.raw_usage(self.usage_by_id.get(row.id, {}))

    def _parent(self, row: Association) -> Association:
        """Return the nearest ancestor that does not have Fairshare=parent."""
        account = row.account if row.user else row.parent
        if account not in self._parents:
            ancestor = self._roots[0]
            for ancestor in islice(self._registry.lineage(row), 1, None):
                if raw_shares(ancestor) != SHARES_USE_PARENT:
                    break
            self._parents[account] = ancestor
        return self._parents[account]

    def level_shares(self, row: Association) -> int:
        """Return the total shares of an association and its siblings."""
        return self._child_shares.get(self._parent(row).id, 0) if row.user or row.parent else raw_shares(row)

    def normalized(self, row: Association) -> NormalizedShares:
        """Return an association's shares and usage relative to its siblings (Fair Tree) or the cluster."""
        if row.id not in self._normalized:
            self._normalized[row.id] = self._normalize(self._parent(row), row)
        return self._normalized[row.id]

    def _normalize(self, parent: Association, row: Association) -> NormalizedShares:
        """Compute an association's normalized shares and effective usage from its parent's."""
        inherited, used = self.normalized(parent), self.raw_usage(row) / (self.raw_usage(parent) or 1)
        if raw_shares(row) == SHARES_USE_PARENT:
            return NormalizedShares(inherited.shares, used, math.inf) if self.is_fair_tree else inherited
        shares, cluster_fraction = (
            raw_shares(row) / (self._child_shares.get(parent.id) or 1),
            self.raw_usage(row) / self.total,
        )
        if self.is_fair_tree:
            return NormalizedShares(shares, used, shares / used if used else math.inf if shares else 0.0)
        if not parent.parent or (self._is_oblivious and not (shares and used and inherited.shares and inherited.usage)):
            return NormalizedShares(shares * inherited.shares, cluster_fraction)
        if not self._is_oblivious:
            return NormalizedShares(
                shares * inherited.shares, cluster_fraction + (inherited.usage - cluster_fraction) * shares
            )
        parent_ratio, local_ratio = inherited.usage / inherited.shares, used / shares
        weight = (
            1 if math.log(parent_ratio) * math.log(local_ratio) >= 0 else 1 / (1 + (5 * math.log(parent_ratio)) ** 2)
        )
        return NormalizedShares(
            shares * inherited.shares, parent_ratio * local_ratio**weight * shares * inherited.shares
        )

    def factors(self) -> dict[int, float]:
        """Return fair-share factors from 0 to 1 by association ID. Under Fair Tree, only users have one."""
        if not self.is_fair_tree:
            normalized = {row.id: self.normalized(row) for row in self.rows}
            return {i: 2 ** -(e.usage / e.shares / self._dampening) if e.shares else 0.0 for i, e in normalized.items()}
        groups = list(self._rank_users(self._roots))
        count, factors = sum(map(len, groups)), dict[int, float]()
        for tied in groups:
            factors |= dict.fromkeys(tied, (count - len(factors)) / count)
        return factors

    def _rank_users(self, accounts: list[Association]) -> Iterator[list[int]]:
        """Yield groups of tied user association IDs under these accounts, best Fair Tree rank first."""
        rows = [(self.normalized(row).level, row) for account in accounts for row in self._children[account.id]]
        for _, pairs in groupby(sorted(rows, key=lambda pair: -pair[0]), lambda pair: pair[0]):
            tied = [row for _, row in pairs]
            descendants = self._rank_users([row for row in tied if not row.user])
            if first := [*(row.id for row in tied if row.user), *next(descendants, ())]:
                yield first
            yield from descendants
