"""A cache of each job's encoded `JobInfo` record, which all listings of one protocol version share.

A record stays valid while the job is the identical object and the rest of the state that it shows is unchanged. A new
priority is written into a copy of the record, and an accounting change discards only the records that it can affect.
"""

from collections.abc import Callable, Iterable, Iterator
from operator import attrgetter

from immutables import Map
from msgspec.structs import replace

from flurm.bridge.info.job_templates import UNENCODABLE_COMMENT, JobEncoder
from flurm.bridge.info.jobs import UserNameLookup, has_unknown_eligible_time
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import Registry
from flurm.util.throttle import LargeDict

_CONFIGURATION = attrgetter("partitions", "settings", "scheduling", "node_order", "federation", "registry.tres")
_NODE_SIZE = attrgetter("cpus", "sockets", "cores_per_socket", "threads_per_core", "real_memory_mib")
_UNENCODABLE = UNENCODABLE_COMMENT.encode()
_PRIORITY_BYTES = 4
_SHARD_SIZE = 1024
"""The number of job IDs per dict. Resizing, scanning or freeing one dict of all jobs would block other threads."""

_Shard = dict[int, tuple[Job, bytes]]


class JobRecords:
    """The encoded jobs for one protocol version and set of show flags.

    Threads share it without a lock: each access is one dict operation, and each record is stored with its job.
    """

    def __init__(self, cluster: Cluster, version: int, show_flags: int) -> None:
        """Start with no records, and remember the configuration and accounts that they will show."""
        self.key = version, show_flags
        self.encoder = JobEncoder(version, show_flags)
        self._shards: dict[int, _Shard] = LargeDict()
        self._configuration, self._registry = _CONFIGURATION(cluster), cluster.registry
        self._shape_version, self._node_sizes = cluster.shape_version, _node_sizes(cluster)

    @property
    def size(self) -> int:
        """The number of cached records."""
        return sum(map(len, self._shards.copy().values()))

    def for_state(self, cluster: Cluster) -> JobRecords:
        """Return this cache if it is valid for `cluster`, otherwise a new one with the records that still are."""
        configuration = _CONFIGURATION(cluster)
        if configuration != self._configuration or (
            cluster.shape_version != self._shape_version and _node_sizes(cluster) != self._node_sizes
        ):
            return JobRecords(cluster, *self.key)
        if (is_affected := _affected_by_registry(self._registry, cluster)) is not None:
            updated = JobRecords(cluster, *self.key)
            for number, shard in self._shards.copy().items():
                updated._shards[number] = {key: e for key, e in shard.copy().items() if not is_affected(e[0])}
            return updated
        # Keep the newer objects, so that the next comparison is one of identity.
        self._configuration, self._registry = configuration, cluster.registry
        self._shape_version = cluster.shape_version
        return self

    def encode(self, cluster: Cluster, user_name: UserNameLookup, jobs: list[Job]) -> tuple[bytes, ...]:
        """Return the record of each job, encoding only those that are not cached."""
        if not jobs:
            return ()
        shards, ids = self._shards, [job.id for job in jobs]
        number = min(ids) // _SHARD_SIZE
        cached = shards.setdefault(number, {})
        if cached.keys().isdisjoint(ids) and max(ids) // _SHARD_SIZE == number:
            records = self.encoder.encode(cluster, user_name, jobs)
            cached.update(zip(ids, zip(jobs, records, strict=True), strict=True))
            return tuple(records)
        records, missing = [], list[int]()
        for job in jobs:
            cached = shards.get(job.id // _SHARD_SIZE) or {}
            entry = cached.get(job.id)
            if entry and entry[0] is job:
                records.append(entry[1])
            elif entry and (patched := _patch_priority(entry[1], entry[0], job)):
                cached[job.id] = job, patched
                records.append(patched)
            else:
                missing.append(len(records))
                records.append(b"")
        if missing:
            changed = [jobs[index] for index in missing]
            encoded = self.encoder.encode(cluster, user_name, changed)
            for index, job, record in zip(missing, changed, encoded, strict=True):
                records[index] = record
                shards.setdefault(job.id // _SHARD_SIZE, {})[job.id] = job, record
        return tuple(records)

    def discard(self, job_ids: Iterable[int]) -> None:
        """Forget the records of purged jobs."""
        for job_id in job_ids:
            shard = self._shards.get(job_id // _SHARD_SIZE)
            if shard and shard.pop(job_id, None) and not shard:
                self._shards.pop(job_id // _SHARD_SIZE, None)


def _patch_priority(record: bytes, old: Job, new: Job) -> bytes | None:
    """Return `new`'s record given that of `old`, or None if they differ in more than a priority recalculation."""
    if new.accrue_s != old.accrue_s and has_unknown_eligible_time(old):  # Its accrue time is not shown.
        old = replace(old, accrue_s=new.accrue_s)
    if not (old.priority and 0 < new.priority < 1 << 32) or replace(old, priority=new.priority) != new:
        return None
    if new.priority == old.priority:
        return record
    if new.suspension.is_manual or _UNENCODABLE in record:  # The record does not contain the job's priority.
        return None
    if new.priorities:  # The record may also contain a priority for each partition.
        return None
    # The field's offset depends on the strings before it. If its value occurs only once, that must be the field.
    value = old.priority.to_bytes(_PRIORITY_BYTES)
    offset = record.find(value)
    if record.find(value, offset + 1) >= 0:
        return None
    return record[:offset] + new.priority.to_bytes(_PRIORITY_BYTES) + record[offset + _PRIORITY_BYTES :]


def _node_sizes(cluster: Cluster) -> list[tuple[int, ...]]:
    """Return each node's (CPUs, sockets, cores per socket, threads per core, MiB) in index order."""
    return [_NODE_SIZE(cluster.nodes[name]) for name in cluster.node_order]


def _affected_by_registry(old: Registry, cluster: Cluster) -> Callable[[Job], bool] | None:
    """Return a test for jobs whose records may differ since the registry was `old`, or None if there are none.

    A record shows the ID of its user's association and, with preemption, when its QOS lets it be preempted.
    """
    new = cluster.registry
    if old is new:
        return None
    names = {row.user for row in _changed_values(old.associations, new.associations) if row.user}
    names.update(row.name for row in _changed_values(old.users, new.users))
    names.update(name for name in _changed_values(old.names, new.names))
    affects_preemption = cluster.scheduling.preemption.by != "none" and old.qos != new.qos
    if not (names or affects_preemption):
        return None
    names = set(map(ascii_lower, names))
    user_ids = {uid for registry in (old, new) for uid, name in registry.names.items() if ascii_lower(name) in names}
    return lambda job: (
        job.spec.user_id in user_ids
        or (job.spec.user_name is not None and ascii_lower(job.spec.user_name) in names)
        or (affects_preemption and job.allocation is not None)
    )


def _changed_values[K, V](old: Map[K, V], new: Map[K, V]) -> Iterator[V]:
    """Yield the old and new values of the keys in which two tables differ."""
    for table, other in () if old is new else ((old, new), (new, old)):
        yield from (value for key, value in table.items() if other.get(key) != value)
