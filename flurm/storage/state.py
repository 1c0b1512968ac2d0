"""Rebuilds the cluster state of a stopped controller from its newest snapshot and the log after it.

The whole log is replayed, including entries that may be uncommitted. A single controller commits them at its next
start, and with several, only a majority could decide.
"""

from collections.abc import Callable, Iterable, Mapping
from itertools import chain

import msgspec

from flurm.core import commands, snapshot, versions
from flurm.core.apply import apply
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.raft import machine_versions as log_machine
from flurm.raft.records import Entry, EntryKind
from flurm.storage.digest_set import DigestSet
from flurm.storage.layout import Store
from flurm.storage.snapshots import Snapshot
from flurm.util.throttle import yielding


class AppliedState(msgspec.Struct, frozen=True):
    """The cluster state after the log entry (`index`, `term`)."""

    cluster: Cluster
    index: int
    term: int


def load_latest_state(store: Store) -> AppliedState:
    """Rebuild the latest state from a store that has no active writer. Raises CorruptFileError or StorageError."""
    newest = store.snapshots.newest().snapshot
    first_index = newest.index + 1 if newest else 1
    return replay(newest, store.segments.read(first_index, store.segments.last_index), store.blobs.stage)


def replay(
    base: Snapshot | None, entries: Iterable[Entry], on_blobs: Callable[[Mapping[str, bytes]], object]
) -> AppliedState:
    """Apply Raft log entries on top of a snapshot, or of an empty cluster, and return the state.

    The job scripts and environments in the entries are passed to `on_blobs`, keyed by digest. Raises
    msgspec.DecodeError for content that this release does not know.
    """
    cluster, index, term = Cluster(), 0, 0
    if base is not None:
        cluster, index, term = snapshot.load(base.content), base.index, base.term
    for entry in entries:
        index, term = entry.index, entry.term
        if entry.kind is EntryKind.COMMAND:
            command = commands.decode(entry.payload)
            if blobs := commands.get_blobs(command):
                on_blobs(blobs)
            cluster = apply(cluster, command).cluster
        elif entry.kind is EntryKind.MACHINE_VERSION:
            cluster = versions.switch_version(cluster, log_machine.decode(entry.payload))
    return AppliedState(cluster, index, term)


def referenced_blobs(cluster: Cluster) -> DigestSet:
    """Return the digests of all scripts and environments of the cluster's jobs and steps, and of its packages."""
    steps = (step for job_steps in cluster.steps.values() for step in (*job_steps.running, *job_steps.queued))
    groups = chain((step.spec.launch_digests for step in steps), map(job_blob_digests, cluster.jobs.values()))
    packages = cluster.rollout.blob_digests if cluster.rollout else ()
    return DigestSet(chain(packages, chain.from_iterable(yielding(groups))))


def job_blob_digests(job: Job) -> set[str]:
    """Return the digests of a job's script and environment."""
    return {digest for digest in (job.script.digest, job.script.environment_digest) if digest}
