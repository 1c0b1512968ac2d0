"""A cache of the last encoded job listing for each protocol version, set of show flags and filter.

Each new listing is built from the previous one. Cached data stays valid while its other inputs (partitions, settings,
registry, node order and sizes) compare equal, so a reconfigure that changes none of them costs nothing.

While no job changes, the same bytes are returned, including the timestamp. A client that sends this timestamp back
learns that nothing has changed. The body is therefore not copied again, and is hashed only once between two sweeps.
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

from flurm.bridge.info.job_filter import in_listing_order, is_revoked, without_hidden_jobs
from flurm.bridge.info.job_templates import JobEncoder
from flurm.bridge.info.jobs import UserNameLookup
from flurm.bridge.info.last_update import ChangeTracker, job_tables, node_tables, partition_tables
from flurm.bridge.info.listing import JobListing, build_listing
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.util.threads import blocking_section
from protocol.auth.k12 import clear_digest_cache
from protocol.constants import ShowFlag
from protocol.versions import Version

__all__ = ["ListingFilter", "ResponseCache"]

MAX_VARIANTS = 8
"""The number of (version, flags) combinations to cache. The oldest is evicted first."""
MAX_LISTINGS = 256
MAX_RECORDS_PER_JOB = 4
"""Encoded records in all listings, per existing job.

Above this or MAX_LISTINGS, the least recently used listing is evicted.
"""
MAX_IDLE_SWEEPS = 20
"""A listing that has not been requested for this many sweeps is evicted."""

_RELEVANT_FLAGS = int(ShowFlag.ALL | ShowFlag.DETAIL)


class ListingFilter(NamedTuple):
    """The criteria that select the jobs of a cached RESPONSE_JOB_INFO."""

    user_id: int | None = None
    """The user whose jobs are listed, or None for all users."""
    denied_partitions: frozenset[str] = frozenset()
    """Partitions to treat as hidden."""
    skips_revoked: bool = False
    """Whether to omit revoked jobs even with SHOW_ALL."""

    def jobs(self, cluster: Cluster) -> list[Job]:
        """Return the jobs of the selected user, or of all users, in slurmctld's order."""
        user_jobs: Iterable[Job] | None = None
        if self.user_id is not None:
            user_jobs = (job for job in cluster.jobs.values() if job.spec.user_id == self.user_id)
        jobs = map(cluster.jobs.__getitem__, in_listing_order(cluster, user_jobs))
        return list(filterfalse(is_revoked, jobs) if self.skips_revoked else jobs)


_ALL_JOBS = ListingFilter()


class _EncodingInputs:
    """The cluster state, other than the jobs, that encoded job records depend on."""

    __slots__ = ("_inputs", "_sizes")

    def __init__(self, cluster: Cluster) -> None:
        """Remember the partitions, settings, accounting data and node sizes used to encode job records."""
        self._inputs = self._inputs_of(cluster)
        self._sizes = self._node_sizes(cluster)

    def matches(self, cluster: Cluster) -> bool:
        """Return whether `cluster` still has the non-job state that job records were encoded with.

        Values are compared by identity before equality.
        """
        inputs = self._inputs_of(cluster)
        if all(old is new for old, new in zip(self._inputs[:-1], inputs[:-1], strict=True)):
            if self._inputs[-1] == inputs[-1]:
                return True
        elif self._inputs[:-1] != inputs[:-1]:
            return False
        if self._sizes != self._node_sizes(cluster):
            return False
        self._inputs = inputs
        return True

    @staticmethod
    def _inputs_of(cluster: Cluster) -> tuple[object, ...]:
        """Return the non-job state that encoded job records depend on, with `shape_version` last."""
        policies = cluster.settings, cluster.scheduling, cluster.registry
        return cluster.partitions, *policies, cluster.node_order, cluster.shape_version

    @staticmethod
    def _node_sizes(cluster: Cluster) -> list[tuple[int, ...]]:
        """Return each node's (CPUs, sockets, cores per socket, threads per core, MiB) in index order."""
        nodes = map(cluster.nodes.__getitem__, cluster.node_order)
        return [(n.cpus, n.sockets, n.cores_per_socket, n.threads_per_core, n.real_memory_mib) for n in nodes]


@dataclass(slots=True, eq=False)
class _Variant:
    """The job encoder for one protocol version and set of show flags."""

    key: tuple[int, int]
    inputs: _EncodingInputs
    encoder: JobEncoder


@dataclass(slots=True)
class _CachedListing:
    """A cached RESPONSE_JOB_INFO body and a weak reference to the job table it was built from.

    `idle_sweeps` counts the periodic cache cleanups since its last use.
    """

    listing: JobListing
    table: Callable[[], object]
    idle_sweeps: int = 0


class ResponseCache:
    """A cache of encoded job listings, with change trackers for jobs, nodes and partitions.

    Thread-safe: every access is a single dict operation, and listings are never modified in place.
    """

    def __init__(self) -> None:
        """Start with no cached job info responses and new change trackers for jobs, nodes and partitions."""
        self._variants: dict[tuple[int, int], _Variant] = {}
        self._listings: dict[tuple[_Variant, ListingFilter], _CachedListing] = {}
        self._locks: weakref.WeakValueDictionary[object, threading.Lock] = weakref.WeakValueDictionary()
        self.peak_job_count = 0
        """The largest job count seen by a sweep since the heap was last trimmed."""
        self.job_changes, self.node_changes, self.partition_changes = (
            ChangeTracker(job_tables),
            ChangeTracker(node_tables),
            ChangeTracker(partition_tables),
        )

    def encode_all_jobs(
        self, cluster: Cluster, version: int, show_flags: int, now_s: int, backfill_s: int, user_name: UserNameLookup,
        view: ListingFilter = _ALL_JOBS,
    ) -> bytes:  # fmt: skip
        """Return the RESPONSE_JOB_INFO body for all jobs that the filter and the show flags select."""
        changed_s = self.job_changes.changed_s(cluster, now_s)
        with self._locked((version, show_flags, view)):
            variant = self._get_variant(cluster, version, show_flags)
            entry = self._listings.get((variant, view))
            if entry is None or entry.table() is not cluster.jobs:
                jobs = list(without_hidden_jobs(cluster, view.jobs(cluster), show_flags, view.denied_partitions))
                pack = partial(variant.encoder.encode, cluster, user_name)
                listing = build_listing(jobs, now_s, backfill_s, pack, entry.listing if entry else None)
            elif entry.listing.backfill_s != backfill_s or entry.listing.now_s <= changed_s:
                # A listing stamped in the second of the last change needs a newer time, or its client would refetch it
                # forever.
                listing = entry.listing.with_times(now_s, backfill_s)
            else:
                listing = entry.listing
            self._listings.pop((variant, view), None)
            self._listings[variant, view] = _CachedListing(listing, weakref.ref(cluster.jobs))
        self._evict(cluster)
        return listing.body

    def encode_jobs(
        self, cluster: Cluster, jobs: list[Job], version: int, show_flags: int, now_s: int, backfill_s: int,
        user_name: UserNameLookup,
    ) -> bytes:  # fmt: skip
        """Return the RESPONSE_JOB_INFO body for the given jobs, in order."""
        pack = partial(self._get_variant(cluster, version, show_flags).encoder.encode, cluster, user_name)
        return build_listing(jobs, now_s, backfill_s, pack).body

    def sweep(self, cluster: Cluster) -> None:
        """Evict job info responses that are idle or mostly list purged jobs, and drop cached user names."""
        for key, entry in self._listings.copy().items():
            entry.idle_sweeps += 1
            if entry.idle_sweeps > MAX_IDLE_SWEEPS or len(entry.listing.jobs) > 2 * len(cluster.jobs):
                self._listings.pop(key, None)
        for variant in self._variants.copy().values():
            variant.encoder = JobEncoder(*variant.key)
        clear_digest_cache()

    @property
    def size(self) -> int:
        """The number of encoded job records in the cache."""
        return sum(len(entry.listing.jobs) for entry in self._listings.copy().values())

    @contextmanager
    def _locked(self, key: object) -> Iterator[None]:
        """Hold the lock that serializes requests for the job info response identified by `key`.

        Its first build may take seconds and should happen once.
        """
        lock = self._locks.setdefault(key, threading.Lock())
        if not lock.acquire(blocking=False):
            with blocking_section():
                lock.acquire()
        try:
            yield
        finally:
            lock.release()

    def _evict(self, cluster: Cluster) -> None:
        """Evict the least recently used job info responses until the cache is within its limits.

        Responses whose encoder is no longer cached are evicted too.
        """
        budget = MAX_RECORDS_PER_JOB * len(cluster.jobs)
        for rank, (key, entry) in enumerate(reversed(self._listings.copy().items())):
            budget -= len(entry.listing.jobs)
            if budget < 0 or rank >= MAX_LISTINGS or self._variants.get(key[0].key) is not key[0]:
                self._listings.pop(key, None)

    def _get_variant(self, cluster: Cluster, version: int, show_flags: int) -> _Variant:
        """Return the cached job encoder entry for a protocol version and show flags.

        A missing or outdated one is created, evicting the oldest if there are too many.
        """
        key = (version, show_flags if version < Version.V24_11 else show_flags & _RELEVANT_FLAGS)
        variant = self._variants.get(key)
        if variant is None or not variant.inputs.matches(cluster):
            self._variants.pop(key, None)
            for oldest in list(self._variants)[: 1 - MAX_VARIANTS]:
                self._variants.pop(oldest, None)
            variant = self._variants[key] = _Variant(key, _EncodingInputs(cluster), JobEncoder(*key))
        return variant
