"""Kept wire forms: the last listing of jobs for each release, set of flags and view, from which the next is made.

What is kept holds while what it was made from beside the jobs (partitions, settings, registry, the order and size of
the nodes) is equal, so a reconfiguration that changes none of that costs nothing. Readers in many threads share one
`KeptForms`: every access is one dict operation on values that are never changed in place. Those who want the same
listing take turns, since a first one may take seconds: made side by side, it would take that long for each of them.

As long as no job changes a listing is given again as the very same bytes, time included: it says as of when it is true,
and a client that brings that time back learns that nothing changed. So it is not copied again, and hashed only once
between two sweeps.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import filterfalse
from typing import NamedTuple

from flurm.bridge.shown.jobs import UserName
from flurm.bridge.shown.listing import Listing, listing_of
from flurm.bridge.shown.moulds import Moulds
from flurm.bridge.shown.news import News, of_jobs, of_nodes, of_partitions
from flurm.bridge.shown.which_jobs import in_listing_order, is_revoked, unhidden
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.threads import waiting
from protocol.auth.k12 import forget_bodies
from protocol.constants import ShowFlag
from protocol.versions import Version

__all__ = ["KeptForms", "View"]

MOST_VARIANTS = 8
"""Combinations of release and flags that are kept at once; the one that was made first goes first."""
MOST_LISTINGS = 256
MOST_FORMS = 4
"""For each job that there is, in all listings together. Beyond either the one that was given longest ago goes."""
UNUSED_SWEEPS = 20
"""A listing that nobody has asked for while there were so many sweeps goes too."""

_SEEN_FLAGS = int(ShowFlag.ALL | ShowFlag.DETAIL)


class View(NamedTuple):
    """Which jobs somebody is listed."""

    user_id: int | None = None
    """Whose; None: everybody's."""
    closed: frozenset[str] = frozenset()
    """Partitions that count as hidden."""
    skips_revoked: bool = False
    """Even where all that is hidden is shown."""

    def jobs(self, cluster: Cluster) -> list[Job]:
        """Those of this user, in slurmctld's order."""
        his: Iterable[Job] | None = None
        if self.user_id is not None:
            his = (job for job in cluster.jobs.values() if job.spec.user_id == self.user_id)
        jobs = map(cluster.jobs.__getitem__, in_listing_order(cluster, his))
        return list(filterfalse(is_revoked, jobs) if self.skips_revoked else jobs)


_EVERYBODYS = View()


class _Basis:
    """What forms are made from beside their jobs."""

    __slots__ = ("_known", "_sizes")

    def __init__(self, cluster: Cluster) -> None:
        self._known = self._known_by(cluster)
        self._sizes = self._sizes_in(cluster)

    def holds(self, cluster: Cluster) -> bool:
        """Whether it is the same in this cluster: seen at a glance, unless it has been written anew."""
        known = self._known_by(cluster)
        if all(ours is theirs for ours, theirs in zip(self._known[:-1], known[:-1], strict=True)):
            if self._known[-1] == known[-1]:
                return True
        elif self._known[:-1] != known[:-1]:
            return False
        if self._sizes != self._sizes_in(cluster):
            return False
        self._known = known
        return True

    @staticmethod
    def _known_by(cluster: Cluster) -> tuple[object, ...]:
        terms = cluster.settings, cluster.scheduling, cluster.registry
        return cluster.partitions, *terms, cluster.node_order, cluster.shape_version

    @staticmethod
    def _sizes_in(cluster: Cluster) -> list[tuple[int, ...]]:
        nodes = map(cluster.nodes.__getitem__, cluster.node_order)
        return [(n.cpus, n.sockets, n.cores_per_socket, n.threads_per_core, n.real_memory_mib) for n in nodes]


@dataclass(slots=True, eq=False)
class _Variant:
    """What makes the forms of one release and one set of flags."""

    key: tuple[int, int]
    basis: _Basis
    moulds: Moulds


@dataclass(slots=True)
class _Kept:
    """A listing, the table that it is of, and the sweeps since it was given."""

    listing: Listing
    table: Callable[[], object]
    unused: int = 0


class KeptForms:
    """Listings of jobs, for as long as something in them is true and somebody asks."""

    def __init__(self) -> None:
        self._variants: dict[tuple[int, int], _Variant] = {}
        self._listings: dict[tuple[_Variant, View], _Kept] = {}
        self._turns: weakref.WeakValueDictionary[object, threading.Lock] = weakref.WeakValueDictionary()
        self.most_jobs = 0
        """That a sweep has seen since the heap was last given back."""
        self.news, self.node_news, self.partition_news = News(of_jobs), News(of_nodes), News(of_partitions)

    def all_jobs(
        self, cluster: Cluster, version: int, show_flags: int, now_s: int, backfill_s: int, user_name: UserName,
        view: View = _EVERYBODYS,
    ) -> bytes:  # fmt: skip
        """The body of RESPONSE_JOB_INFO for all jobs of a view that a request with these flags may see.

        One that was given within the second of the last change is not given again with that second, or its client would
        be sent the same list again and again.
        """
        changed_s = self.news.changed_s(cluster, now_s)
        with self._turn((version, show_flags, view)):
            variant = self._variant(cluster, version, show_flags)
            kept = self._listings.get((variant, view))
            if kept is None or kept.table() is not cluster.jobs:
                jobs = list(unhidden(cluster, view.jobs(cluster), show_flags, view.closed))
                pack = partial(variant.moulds.forms, cluster, user_name)
                listing = listing_of(jobs, now_s, backfill_s, pack, kept.listing if kept else None)
            elif kept.listing.backfill_s != backfill_s or kept.listing.now_s <= changed_s:
                listing = kept.listing.told_at(now_s, backfill_s)
            else:
                listing = kept.listing
            self._listings.pop((variant, view), None)
            self._listings[variant, view] = _Kept(listing, weakref.ref(cluster.jobs))
        self._keep_within_bounds(cluster)
        return listing.body

    def some_jobs(
        self, cluster: Cluster, jobs: list[Job], version: int, show_flags: int, now_s: int, backfill_s: int,
        user_name: UserName,
    ) -> bytes:  # fmt: skip
        """The body of RESPONSE_JOB_INFO for these jobs, in this order."""
        pack = partial(self._variant(cluster, version, show_flags).moulds.forms, cluster, user_name)
        return listing_of(jobs, now_s, backfill_s, pack).body

    def sweep(self, cluster: Cluster) -> None:
        """Forget listings that nobody asks for any more or whose jobs are gone, and what users were called."""
        for key, kept in self._listings.copy().items():
            kept.unused += 1
            if kept.unused > UNUSED_SWEEPS or len(kept.listing.jobs) > 2 * len(cluster.jobs):
                self._listings.pop(key, None)
        for variant in self._variants.copy().values():
            variant.moulds = Moulds(*variant.key)
        forget_bodies()

    @property
    def size(self) -> int:
        """How many forms are kept."""
        return sum(len(kept.listing.jobs) for kept in self._listings.copy().values())

    @contextmanager
    def _turn(self, wanted: object) -> Iterator[None]:
        lock = self._turns.setdefault(wanted, threading.Lock())
        if not lock.acquire(blocking=False):
            with waiting():
                lock.acquire()
        try:
            yield
        finally:
            lock.release()

    def _keep_within_bounds(self, cluster: Cluster) -> None:
        room = MOST_FORMS * len(cluster.jobs)
        for younger, (key, kept) in enumerate(reversed(self._listings.copy().items())):
            room -= len(kept.listing.jobs)
            if room < 0 or younger >= MOST_LISTINGS or self._variants.get(key[0].key) is not key[0]:
                self._listings.pop(key, None)

    def _variant(self, cluster: Cluster, version: int, show_flags: int) -> _Variant:
        key = (version, show_flags if version < Version.V24_11 else show_flags & _SEEN_FLAGS)
        variant = self._variants.get(key)
        if variant is None or not variant.basis.holds(cluster):
            self._variants.pop(key, None)
            for oldest in list(self._variants)[: 1 - MOST_VARIANTS]:
                self._variants.pop(oldest, None)
            variant = self._variants[key] = _Variant(key, _Basis(cluster), Moulds(*key))
        return variant
