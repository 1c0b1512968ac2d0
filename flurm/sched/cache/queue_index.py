"""The scheduler's queue: the entries of all ready jobs, in groups of equivalent ones.

In the standard order, an entry's key depends only on its job, so an update costs time in proportion to the changed
jobs. In an order that a plugin has chosen, the keys are positions, and every update reads the whole order.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import accumulate, count, filterfalse
from operator import attrgetter
from typing import Any

from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job, JobSpec
from flurm.sched.avoidance import failed_runs
from flurm.sched.backfill_table import BackfillTable
from flurm.sched.cache.equivalence_keys import NO_GROUP, get_key_cache
from flurm.sched.cache.queue_entries import RANK, JobGroup, QueueEntry, insert_entries, remove_entries
from flurm.sched.queue import is_ready
from flurm.sched.ranking import JobOption, Ranking

_REQUEST = attrgetter("spec", "revision", "array", "buffer", "restarts", "partition", "directories")
"""The job fields whose change makes earlier results void."""


@dataclass(slots=True)
class QueueChanges:
    """The effect of an update on the queue. The dictionaries are ordered sets."""

    changed: dict[JobGroup, None] = field(default_factory=dict)
    """The groups that have gained or lost members. Some may be empty now."""
    reordered: dict[JobGroup, None] = field(default_factory=dict)
    released_nodes: int = 0
    """The mask of the nodes that the removed entries had blocked or reserved."""


class QueueIndex:
    """The entries of the ready jobs, with their pending reasons and backfill reservations."""

    def __init__(self, ranking: Ranking) -> None:
        """Start with an empty queue."""
        self.ranking, self.table = ranking, BackfillTable()
        self.entries: dict[int, QueueEntry] = {}
        """Each job's best entry, by job ID."""
        self.further_entries: dict[int, tuple[QueueEntry, ...]] = {}
        """The other entries of the jobs that have several."""
        self.groups: dict[Hashable, JobGroup] = {}
        self.unreported: dict[int, None] = {}
        """The IDs of the jobs whose records may differ from their pending reasons, as an ordered set."""

    def entries_of(self, job_id: int) -> tuple[QueueEntry, ...]:
        """Return a queued job's entries, best first."""
        return self.entries[job_id], *self.further_entries.get(job_id, ())

    def follow_standard_order(
        self, cluster: Cluster, now_s: int, ids: Sequence[int], excluded: frozenset[int]
    ) -> QueueChanges:
        """Update the jobs in `ids`. The queue holds all ready jobs that are not `excluded`."""
        changes, best_key = QueueChanges(), self.ranking.best_key
        self._remove([job_id for job_id in ids if job_id in excluded and job_id in self.entries], changes)
        self._rekey(self._refresh(cluster, now_s, ids, changes), changes)
        new_ids = filterfalse(excluded.__contains__, filterfalse(self.entries.__contains__, ids))
        jobs = [job for job in map(cluster.jobs.get, new_ids) if job and is_ready(job, now_s)]
        self._insert(self._create_entries(cluster, now_s, ((best_key(cluster, job), job) for job in jobs)), changes)
        return changes

    def follow_order(self, cluster: Cluster, now_s: int, ids: Sequence[int], order: Sequence[int]) -> QueueChanges:
        """Update the jobs in `ids`, and make the queue hold the ready jobs of `order`, in that order."""
        changes, entries = QueueChanges(), self.entries
        if len(positions := dict(zip(order, count()))) < len(
            order
        ):  # A job that is listed twice keeps its first place.
            positions = dict(zip(dict.fromkeys(order), count()))
        self._remove([*filterfalse(positions.__contains__, entries)], changes)
        self._refresh(cluster, now_s, ids, changes)
        keys: dict[QueueEntry, Any] = dict(zip(entries.values(), map(positions.get, entries), strict=True))
        new = (
            {job_id: positions[job_id] for job_id in filterfalse(entries.__contains__, positions)}
            if entries
            else positions
        )
        added = self._create_entries(cluster, now_s, zip(new.values(), [*map(cluster.jobs.get, new)], strict=True))
        if self.further_entries:
            keys |= self._further_positions(cluster, positions)
        self._rekey(keys, changes)
        self._insert(added, changes)
        return changes

    def _further_positions(self, cluster: Cluster, positions: dict[int, int]) -> dict[QueueEntry, float]:
        """Place each further entry behind its job's best entry, and ahead of the first job that it outranks."""
        ids, ranking = sorted(self.entries, key=positions.__getitem__), self.ranking
        worst_keys = [*accumulate((ranking.best_key(cluster, self.entries[job_id].job) for job_id in ids), max)]
        ranked = sorted(
            (option.key, entry)
            for entries in self.further_entries.values()
            for option, entry in zip(ranking.options_of(cluster, entries[0].job)[1:], entries, strict=True)
        )
        result = {}
        for number, (key, entry) in enumerate(ranked, 1):
            ahead_id = ids[max(0, bisect_right(worst_keys, key) - 1)]
            result[entry] = max(positions[ahead_id], positions[entry.job.id]) + number / (len(ranked) + 1)
        return result

    def _refresh(
        self, cluster: Cluster, now_s: int, ids: Iterable[int], changes: QueueChanges
    ) -> dict[QueueEntry, Any]:
        """Give the entries of changed jobs their new records, and return their standard keys.

        A job is removed instead if it is no longer ready, or if its request or its options have changed.
        """
        keys, removed = {}, []
        for job_id in filter(self.entries.__contains__, ids):
            job, entries = cluster.jobs.get(job_id), self.entries_of(job_id)
            if job is None or not is_ready(job, now_s) or _REQUEST(job) != _REQUEST(entries[0].job):
                removed.append(job_id)
                continue
            if _has_one_option(job):
                keys[entries[0]] = self.ranking.best_key(cluster, job)
            elif self._has_options(entries, options := self.ranking.options_of(cluster, job)):
                keys.update(zip(entries, (option.key for option in options), strict=True))
            else:
                removed.append(job_id)
                continue
            for entry in entries:
                entry.job = job
            self.unreported[job_id] = None
        self._remove(removed, changes)
        return keys

    def _has_options(self, entries: Iterable[QueueEntry], options: list[JobOption]) -> bool:
        """Return whether a job's entries stand for these QOS and partitions, in this order."""
        groups = [self.groups[entry.group_key] for entry in entries]
        return [(group.qos, group.partitions) for group in groups] == [option[1:] for option in options]

    def _create_entries(
        self, cluster: Cluster, now_s: int, jobs: Iterable[tuple[Any, Job | None]]
    ) -> dict[JobGroup, list[QueueEntry]]:
        """Register the new jobs that are ready, with the keys of their best entries. Return the entries by group."""
        added: dict[JobGroup, list[QueueEntry]] = defaultdict(list)
        key_cache, entries, groups = get_key_cache(len(cluster.pending)), self.entries, self.groups
        # The spec alone determines the group of a plain job.
        by_spec: dict[JobSpec, tuple[Hashable, list[QueueEntry]]] = {}
        for key, job in jobs:
            if job is None or not is_ready(job, now_s):
                continue
            spec, is_plain = job.spec, job.array is None and not job.het_components and not job.runs
            if is_plain and (known := by_spec.get(spec)):
                group_key, members = known
                entry = entries[job.id] = QueueEntry(key, job, group_key)
                members.append(entry)
                continue
            # Each retry avoids its own nodes for its own time.
            shared_key = NO_GROUP if job.runs and (spec.code or failed_runs(job)) else key_cache[spec].group
            group_key = shared_key or job.id
            if job.array is not None and job.array.max_running:
                group_key = group_key, job.array.job_id
            if _has_one_option(job):
                entry = entries[job.id] = QueueEntry(key, job, group_key)
                members = added[groups.get(group_key) or self._group(group_key, spec.qos, spec.partitions)]
                members.append(entry)
                if is_plain and shared_key:
                    by_spec[spec] = group_key, members
                continue
            own: list[QueueEntry] = []
            for option in self.ranking.options_of(cluster, job):
                option_key = job.id if job.het_components else group_key, option.qos, option.partitions
                own.append(QueueEntry(option.key if own else key, job, option_key))
                added[self._group(option_key, option.qos, option.partitions)].append(own[-1])
            entries[job.id] = own[0]
            if own[1:]:
                self.further_entries[job.id] = tuple(own[1:])
        return added

    def _group(self, key: Hashable, qos: str | None, partitions: tuple[str, ...]) -> JobGroup:
        """Return the group with this key, creating it if necessary."""
        return self.groups.get(key) or self.groups.setdefault(key, JobGroup(qos, partitions))

    def _insert(self, added: dict[JobGroup, list[QueueEntry]], changes: QueueChanges) -> None:
        """Make new entries members of their groups."""
        for group, entries in added.items():
            insert_entries(group.members, entries)
            self._note_change(group, entries[0].job, changes)
            if group.reason is not None:
                self.report(entries)

    def _remove(self, ids: Iterable[int], changes: QueueChanges) -> None:
        """Remove queued jobs with their backfill reservations, and the groups that become empty."""
        removed: dict[Hashable, list[QueueEntry]] = defaultdict(list)
        for job_id in ids:
            self.unreported.pop(job_id, None)
            for entry in (self.entries.pop(job_id), *self.further_entries.pop(job_id, ())):
                removed[entry.group_key].append(entry)
                self.groups[entry.group_key].evaluated.pop(entry, None)
                if (claim := self.table.remove(entry)) is not None:
                    changes.released_nodes |= claim.nodes
        for key, entries in removed.items():
            remove_entries((group := self.groups[key]).members, entries)
            self._note_change(group, entries[0].job, changes)
            if not group.members:
                del self.groups[key]

    def _note_change(self, group: JobGroup, job: Job, changes: QueueChanges) -> None:
        """Record that a job has joined or left a group, which also concerns the job's other components."""
        changes.changed[group] = None
        for entry in filter(None, map(self.entries.get, job.het_components)):
            changes.changed[self.groups[entry.group_key]] = None

    def _rekey(self, keys: dict[QueueEntry, Any], changes: QueueChanges) -> None:
        """Move entries to new ranks. They keep their pending reasons and backfill reservations."""
        for entry, key in keys.items():
            if entry.key != key:
                entry.key = key
                changes.reordered[self.groups[entry.group_key]] = None
        for group in changes.reordered:
            group.members.sort(key=RANK)
        if changes.reordered:
            self.table.sort()

    def discard_results(self) -> None:
        """Drop all backfill reservations and pending reasons, whose node masks may no longer be valid."""
        self.table = BackfillTable()
        for group in self.groups.values():
            for entry in group.evaluated:
                entry.reason, entry.is_starting = None, False
            group.reason, group.evaluated = None, {}

    def report(self, entries: Iterable[QueueEntry]) -> None:
        """Note that the pending reasons of these entries may have changed."""
        self.unreported |= {entry.job.id: None for entry in entries}


def _has_one_option(job: Job) -> bool:
    """Return whether a job is not heterogeneous and names a single partition and QOS."""
    spec = job.spec
    return len(spec.partitions) == 1 and not spec.qos_choices and not job.het_components
