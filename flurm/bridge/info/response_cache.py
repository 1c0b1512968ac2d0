"""The caches that let an info response cost time in proportion to what has changed since the previous one.

A job listing is built in four layers:

1. `job_pages` divides the job table into pages, and knows which pages have changed and which belong to a user.
2. `listing` keeps the result for each page, for one protocol version, set of show flags and filter.
3. `job_records` keeps each job's encoded record, which listings with different filters share.
4. `job_templates` encodes new and changed jobs.

While no job changes, the same body is returned, including the timestamp. A client that sends this timestamp back
learns that nothing has changed. The body is therefore hashed only once between two sweeps.

Identical requests that arrive during a build wait for it. Their own states are old by then, and listing each would move
the caches back in time. The first of them therefore lists the latest state, and the others share its result. A request
was authorized against its own state, so it gets a later one only if the access rules are still the same.
"""

import threading
import weakref
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from io import BytesIO
from itertools import compress, count, filterfalse
from math import inf
from operator import attrgetter, is_, not_
from typing import Any, NamedTuple

from flurm.bridge.info.command_lines import HIDE_COMMANDS
from flurm.bridge.info.job_filter import is_revoked, without_hidden_jobs
from flurm.bridge.info.job_pages import PAGE_SIZE, JobPage, JobPages
from flurm.bridge.info.job_records import JobRecords
from flurm.bridge.info.job_templates import JobEncoder
from flurm.bridge.info.jobs import UserNameLookup, wire_job_state
from flurm.bridge.info.last_update import ChangeTracker, job_tables, node_tables, partition_tables
from flurm.bridge.info.listing import JobListing, build_listing, encode_header
from flurm.bridge.info.nodes import NodeInfoCache
from flurm.bridge.info.partitions import PartitionInfoCache
from flurm.bridge.info.priority_listing import PriorityListing
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.util.threads import blocking_section
from flurm.util.throttle import backing_off
from flurm.util.user_names import is_same_user
from protocol.auth.k12 import body_digest, clear_digest_cache
from protocol.chunked_body import Body, Chunk, ChunkedBody
from protocol.constants import MessageType, ShowFlag
from protocol.state_filters import is_listed
from protocol.versions import Version

MAX_VARIANTS = 8
"""The number of (version, flags) combinations to cache. The least recently used is evicted first."""
MAX_WARM_VARIANTS = 2
MAX_LISTINGS = 2048
"""Each user who polls with `squeue -u` has a listing."""
MAX_RECORDS_PER_JOB = 4
"""The limit on encoded records, and on entries of all listings, per existing job.

Above this or MAX_LISTINGS, the least recently used listing is evicted.
"""
MAX_IDLE_SWEEPS = 20
"""A listing that has not been requested for this many sweeps is evicted."""
MAX_JOINED_BYTES = 16 << 20
"""A listing up to this size is joined when it is reused a second time, because one block is cheaper to send."""

_RELEVANT_FLAGS = int(ShowFlag.ALL | ShowFlag.DETAIL) | HIDE_COMMANDS
_ACCESS_RULES = attrgetter("settings", "partitions", "registry")


class ListingFilter(NamedTuple):
    """The criteria that select the jobs of a cached RESPONSE_JOB_INFO."""

    user_id: int | None = None
    """The user whose jobs are listed, or None for all users."""
    denied_partitions: frozenset[str] = frozenset()
    """Partitions to treat as hidden."""
    skips_revoked: bool = False
    """Whether to omit revoked jobs even with SHOW_ALL."""
    user_name: str | None = None
    """The name that goes with `user_id`, if the jobs of another user with that uid are to be left out."""
    reader: tuple[int, str | None] | None = None
    """The uid and name of the user whose own jobs keep their command lines despite HIDE_COMMANDS."""
    state_flags: int = 0
    """The request's `ShowFlag.STATES`."""

    def select(self, cluster: Cluster, jobs: Iterable[Job], show_flags: int) -> list[Job]:
        """Return those of `jobs` that the filter and the show flags select."""
        if (user_id := self.user_id) is not None:
            jobs = [job for job in jobs if job.spec.user_id == user_id]
            if self.user_name is not None:
                jobs = [job for job in jobs if is_same_user(job.spec.user_name, self.user_name)]
        if self.state_flags:
            jobs = [job for job in jobs if is_listed(self.state_flags, wire_job_state(job))]
        if self.skips_revoked:
            jobs = filterfalse(is_revoked, jobs)
        return list(without_hidden_jobs(cluster, jobs, show_flags, self.denied_partitions))


_ALL_JOBS = ListingFilter()


@dataclass(slots=True)
class _CachedListing:
    """A cached job listing, the times in its header and a weak reference to the job table it was built from.

    `idle_sweeps` counts the periodic cache cleanups since its last use.
    """

    listing: JobListing
    table: Callable[[], object]
    now_s: int
    backfill_s: int
    body: Body | None = None
    uses: int = 0
    idle_sweeps: int = 0

    def next_body(self, *, is_for_one_user: bool) -> Body:
        """Return the body for one more response, and keep it for the next if that is worth its memory."""
        body = self.body or self.listing.body(self.now_s, self.backfill_s)
        self.uses += 1
        if is_for_one_user:  # There are many such listings, and a joined body is a copy of its records.
            self.body = None if isinstance(body, bytes) else body
        else:
            self.body = body = bytes(body) if self.uses > 2 and len(body) <= MAX_JOINED_BYTES else body
        return body


class _BuildQueue:
    """The concurrent requests for one listing, which take turns."""

    def __init__(self) -> None:
        """Start with no requests."""
        self.lock, self.tickets = threading.Lock(), count()
        self.shared: tuple[int, tuple[object, ...], Body] = -1, (), b""
        """A ticket, and the access rules and body of a state that is recent enough for all earlier tickets."""


class ResponseCache:
    """The cached parts of job, priority, node and partition listings, and their change trackers.

    Thread-safe: the job pages and each listing have their own lock, and every other access is one dict operation.
    """

    def __init__(
        self, latest_state: Callable[[], Cluster | None] = lambda: None, *, tracks_changes: bool = True
    ) -> None:
        """Start with empty caches. `latest_state` returns the published state, for requests that had to wait.

        Without `tracks_changes`, another process checks clients' timestamps, so every listing gets the present one.
        """
        self._latest_state, self._tracks_changes = latest_state, tracks_changes
        self._requested: dict[tuple[int, int], int] = {}
        """The sweeps since the last listing of all users' jobs, by version and show flags, the most recent last."""
        self.shares: Any = None
        """The records that `flurm.bridge.shares.warm_shares` has prepared."""
        self._pages = JobPages()
        self._variants: dict[tuple[int, int], JobRecords] = {}
        self._listings: dict[tuple[JobRecords, ListingFilter], _CachedListing] = {}
        self._pages_lock, self._variants_lock = threading.Lock(), threading.Lock()
        self._pages_idle_sweeps = 0
        self._queues = weakref.WeakValueDictionary[object, _BuildQueue]()
        self._queues_lock = threading.Lock()
        self._priorities: dict[int, PriorityListing] = {}
        self.nodes, self.partitions = NodeInfoCache(), PartitionInfoCache()
        self.peak_job_count = 0
        """The largest job count seen by a sweep since the heap was last trimmed."""
        self.job_changes, self.node_changes, self.partition_changes = (
            ChangeTracker(job_tables),
            ChangeTracker(node_tables),
            ChangeTracker(partition_tables),
        )

    def job_pages(self, cluster: Cluster, user_id: int | None = None) -> list[JobPage]:
        """Return the pages of the cluster's job table, or only those that list a job of this user."""
        with _holding(self._pages_lock):
            index, self._pages = self._pages, JobPages()  # If the update raises, the next request starts afresh.
            purged = index.update(cluster.jobs)
            self._pages, self._pages_idle_sweeps = index, 0
            for variant in self._variants.copy().values():
                variant.discard(purged)
            return index.pages(user_id)

    def ordered_jobs(self, cluster: Cluster, user_id: int | None = None) -> list[Job]:
        """Return the jobs of one user, or of all users, in slurmctld's order."""
        pages = backing_off(self.job_pages(cluster, user_id))
        return [job for page in pages for job in page.by_position if user_id is None or job.spec.user_id == user_id]

    def encode_all_jobs(
        self,
        cluster: Cluster,
        version: int,
        show_flags: int,
        now_s: int,
        backfill_s: int,
        user_name: UserNameLookup,
        view: ListingFilter = _ALL_JOBS,
    ) -> Body:
        """Return the RESPONSE_JOB_INFO body for all jobs that the filter and the show flags select."""

        def build(cluster: Cluster) -> Body:
            """Update the cached listing to this state, and return its body."""
            changed_s = self.job_changes.changed_s(cluster, now_s) if self._tracks_changes else inf
            variant = self._get_variant(cluster, version, show_flags)
            entry = self._update_listing(cluster, variant, show_flags, user_name, view, (now_s, backfill_s))
            if entry.backfill_s != backfill_s or (entry.now_s <= changed_s and entry.now_s != now_s):
                # A listing stamped in the second of the last change needs a newer time, or its client would refetch it
                # forever.
                entry = self._listings[variant, view] = _CachedListing(entry.listing, entry.table, now_s, backfill_s)
            return entry.next_body(is_for_one_user=view.user_id is not None or view.reader is not None)

        if view.user_id is None:
            self._requested.pop((version, show_flags), None)
            self._requested = dict([*self._requested.copy().items(), ((version, show_flags), 0)][-MAX_WARM_VARIANTS:])
        return self._build_in_turn(MessageType.RESPONSE_JOB_INFO, (version, show_flags, view), cluster, build)

    def requested_variants(self) -> list[tuple[int, int]]:
        """Return the versions and show flags with which all users' jobs were listed most recently."""
        return list(self._requested.copy())

    def warm_jobs(self, cluster: Cluster, version: int, show_flags: int, user_name: UserNameLookup) -> None:
        """Encode the changed jobs ahead of a request. A request for the same listing waits for this."""
        queue = self._queue_for(MessageType.RESPONSE_JOB_INFO, (version, show_flags, _ALL_JOBS))
        with queue.lock:
            cluster = self._latest_state() or cluster
            variant = self._get_variant(cluster, version, show_flags)
            self._update_listing(cluster, variant, show_flags, user_name, _ALL_JOBS, (0, 0))

    def _update_listing(
        self,
        cluster: Cluster,
        variant: JobRecords,
        show_flags: int,
        user_name: UserNameLookup,
        view: ListingFilter,
        times_s: tuple[int, int],
    ) -> _CachedListing:
        """Return the cached listing of this state. If any job has changed, it gets the header times `times_s`."""

        def encode(jobs: list[Job]) -> Chunk:
            """Return the records of the selected jobs of one page."""
            selected = view.select(cluster, jobs, show_flags)
            if view.reader is None:
                return variant.encode(cluster, user_name, selected)
            uid, name = view.reader
            is_own = [job.spec.user_id == uid and is_same_user(job.spec.user_name, name) for job in selected]
            own = iter(complete.encode(cluster, user_name, [*compress(selected, is_own)]))
            others = iter(variant.encode(cluster, user_name, [*compress(selected, map(not_, is_own))]))
            return tuple([next(own if flag else others) for flag in is_own])

        complete = self._get_variant(cluster, variant.key[0], show_flags & ~HIDE_COMMANDS) if view.reader else variant
        entry = self._listings.get((variant, view))
        if entry is None or entry.table() is not cluster.jobs:
            listing = build_listing(self.job_pages(cluster, view.user_id), encode, entry.listing if entry else None)
            entry = _CachedListing(listing, weakref.ref(cluster.jobs), *times_s)
        entry.idle_sweeps = self._pages_idle_sweeps = 0
        is_new = self._listings.pop((variant, view), None) is None
        self._listings[variant, view] = entry
        if is_new:
            self._evict(cluster)
        return entry

    def encode_jobs(
        self,
        cluster: Cluster,
        jobs: list[Job],
        version: int,
        show_flags: int,
        now_s: int,
        backfill_s: int,
        user_name: UserNameLookup,
    ) -> bytes:
        """Return the RESPONSE_JOB_INFO body for the given jobs, in order."""
        encoder, body = self._get_variant(cluster, version, show_flags).encoder, BytesIO()
        body.write(encode_header(len(jobs), now_s, backfill_s))
        for start in backing_off(range(0, len(jobs), PAGE_SIZE)):
            body.writelines(encoder.encode(cluster, user_name, jobs[start : start + PAGE_SIZE]))
        return body.getvalue()

    def encode_priorities(
        self, cluster: Cluster, version: int, now_s: int, make_encoder: Callable[[Cluster], Callable[[Job], Chunk]]
    ) -> Body:
        """Return the RESPONSE_PRIORITY_FACTORS body for all jobs. An encoder returns the records of one job."""

        def build(cluster: Cluster) -> Body:
            """Update the cached factors to this state, and return their body."""
            listing = self._priorities.setdefault(version, PriorityListing())
            return listing.build(cluster, self.job_pages(cluster), now_s, make_encoder(cluster))

        return self._build_in_turn(MessageType.RESPONSE_PRIORITY_FACTORS, version, cluster, build)

    def _queue_for(self, msg_type: int, key: object) -> _BuildQueue:
        """Return the queue of the requests for one listing."""
        with self._queues_lock:
            return self._queues.setdefault((msg_type, key), _BuildQueue())

    def _build_in_turn(self, msg_type: int, key: object, cluster: Cluster, build: Callable[[Cluster], Body]) -> Body:
        """Return a body for `cluster` or a later state, which concurrent requests with the same key may share."""
        queue = self._queue_for(msg_type, key)
        ticket = next(queue.tickets)
        with _holding(queue.lock) as has_waited:
            shared_ticket, rules, body = queue.shared
            if ticket < shared_ticket and _has_access_rules(cluster, rules):
                return body
            ticket = next(queue.tickets)  # Every request with an earlier ticket has read its state by now.
            latest = self._latest_state() if has_waited else None
            if latest is None or not _has_access_rules(cluster, rules := _ACCESS_RULES(latest)):
                return build(cluster)
            body = build(latest)
            if isinstance(body, ChunkedBody):  # Otherwise each request would hash it at the same time.
                body_digest(msg_type, body)
            queue.shared = ticket, rules, body
            return body

    def sweep(self, cluster: Cluster) -> None:
        """Evict what is idle or mostly describes purged jobs, and drop cached user names."""
        max_jobs = 2 * len(cluster.jobs)
        self._requested = {key: idle + 1 for key, idle in self._requested.copy().items() if idle < MAX_IDLE_SWEEPS}
        for key, entry in self._listings.copy().items():
            entry.idle_sweeps += 1
            if entry.idle_sweeps > MAX_IDLE_SWEEPS or max(entry.listing.job_count, key[0].size) > max_jobs:
                self._listings.pop(key, None)
        self._evict(cluster)
        in_use = {variant for variant, _ in self._listings.copy()}
        for variant in self._variants.copy().values():
            variant.encoder = JobEncoder(*variant.key)
            if variant not in in_use and variant.size and not self._queues:  # A queue means a build in progress.
                self._variants.pop(variant.key, None)
        self._pages_idle_sweeps += 1
        if self._pages_idle_sweeps > MAX_IDLE_SWEEPS or self._pages.job_count > max_jobs:
            self._pages = JobPages()
        for version, listing in self._priorities.copy().items():
            listing.idle_sweeps += 1
            if listing.idle_sweeps > MAX_IDLE_SWEEPS or not listing.is_valid_for(cluster):
                self._priorities.pop(version, None)
        clear_digest_cache()

    @property
    def size(self) -> int:
        """The number of jobs in all cached listings."""
        return sum(entry.listing.job_count for entry in self._listings.copy().values())

    def _evict(self, cluster: Cluster) -> None:
        """Evict the least recently used job records and listings until the cache is within its limits."""
        record_budget = listing_budget = MAX_RECORDS_PER_JOB * len(cluster.jobs)
        for variant in reversed(self._variants.copy().values()):
            record_budget -= variant.size
            if record_budget < 0:
                self._variants.pop(variant.key, None)
        for rank, (key, entry) in enumerate(reversed(self._listings.copy().items())):
            listing_budget -= entry.listing.job_count
            if listing_budget < 0 or rank >= MAX_LISTINGS or self._variants.get(key[0].key) is not key[0]:
                self._listings.pop(key, None)

    def _get_variant(self, cluster: Cluster, version: int, show_flags: int) -> JobRecords:
        """Return the valid job records for a protocol version and show flags, marking them as recently used."""
        key = (version, show_flags if version < Version.V24_11 else show_flags & _RELEVANT_FLAGS)
        with _holding(self._variants_lock):
            variants = self._variants.copy()
            known = variants.pop(key, None)
            variant = variants[key] = JobRecords(cluster, *key) if known is None else known.for_state(cluster)
            self._variants = dict(list(variants.items())[-MAX_VARIANTS:])
        return variant


def _has_access_rules(cluster: Cluster, rules: tuple[object, ...]) -> bool:
    """Compare by identity, because a reconfiguration of PrivateData replaces the settings with equal ones."""
    return all(map(is_, _ACCESS_RULES(cluster), rules))


@contextmanager
def _holding(lock: threading.Lock) -> Iterator[bool]:
    """Hold a lock and yield whether the thread had to wait, which the pool of connection handlers is told."""
    if has_waited := not lock.acquire(blocking=False):
        with blocking_section():
            lock.acquire()
    try:
        yield has_waited
    finally:
        lock.release()
