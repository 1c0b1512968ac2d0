"""Scrubbing: a running controller rereads its files, and repairs those that have become corrupt.

The state, the term and the vote are still intact in memory. Their files are therefore written again without help from
a peer, and the controller keeps its vote. Job scripts and the accounting history exist only on disk, so they are
copied from other controllers. `flurm.storage.rejoin` handles damage that is found when the files are loaded.

No step remembers anything: a repair that cannot finish yet finds the same damage in the next round.
"""

import contextlib
import threading
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from flurm.accounting.errors import AccountingUnavailableError
from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.ha.blob_sync import BlobSync
from flurm.controller.snapshots import without_initial_members, write_snapshot
from flurm.storage import damaged, hard_state
from flurm.storage.damaged import Part
from flurm.storage.errors import CorruptFileError, StorageError
from flurm.storage.recovery import find_segment_damage
from flurm.storage.state import job_blob_digests, referenced_blobs
from flurm.util.throttle import throttled, yielding

MIN_INTERVAL_S, MAX_INTERVAL_S = 30.0, 86_400.0
COOLDOWN_FACTOR = 200
"""The checks of one part are at least this many times their own duration apart."""
RETRY_COOLDOWN_FACTOR = 20
WRITER_TIMEOUT_S = 30.0
MAX_JOBS_NAMED = 10
MAX_KEPT_DURING_REPAIR = 32
"""Until a repair ends, its damaged files may be the only copy, so many more of them are kept."""


class _PostponedError(Exception):
    """A check or repair cannot continue now, and is repeated in a later round."""


class Scrubber:
    """The periodic check and repair of one controller's storage. It reports to `Store.repairs`."""

    def __init__(self, env: BaseEnvironment, blob_sync: BlobSync | None) -> None:
        """Schedule the first checks. `blob_sync` fetches job scripts, and is None without peers."""
        self._env, self._store, self._status, self._blob_sync = env, env.store, env.store.repairs, blob_sync
        self._due_s = dict.fromkeys(Part, env.clock.monotonic() + MIN_INTERVAL_S)
        self._round_lock = threading.Lock()

    def run_round(self, *, check_all: bool = False) -> None:
        """Check the parts that are due, or all of them, and continue unfinished repairs. This call blocks."""
        scrubs = {
            Part.VOTE: self._scrub_vote,
            Part.SNAPSHOT: self._scrub_snapshots,
            Part.LOG: self._scrub_log,
            Part.SCRIPTS: self._scrub_scripts,
            Part.HISTORY: self._check_history,
        }
        with self._round_lock:
            self._attempt(self._store.finish_rejoin)
            if self._store.blobs.take_damage_notice():
                self._due_s[Part.SCRIPTS] = 0.0
            for part, scrub in scrubs.items():
                started_s = self._env.clock.monotonic()
                if check_all or started_s >= self._due_s[part]:
                    try:
                        self._attempt(scrub)
                    finally:
                        self._schedule(part, started_s)
            self._attempt(self._repair_history)

    def retire_log(self) -> None:
        """Close the current segment and take a snapshot, so that a quiet cluster's old entries go too. This blocks."""
        segments = self._store.segments

        def retire() -> None:
            if extents := self._on_writer(segments.extents):
                self._on_writer(lambda: segments.seal(extents[-1].path))
            self._take_snapshot(self._store.snapshots.newest_index() + 1)

        with self._round_lock:
            self._attempt(retire)

    def _attempt(self, step: Callable[[], None]) -> None:
        """Run a step in the background. A failing or full disk is reported, but is not damage."""
        try:
            with contextlib.suppress(_PostponedError), throttled(self._check_store_is_open):
                self._check_store_is_open()
                step()
        except (StorageError, OSError) as error:
            self._env.failures.report("storage check", str(error))

    def _check_store_is_open(self) -> None:
        # The files of a state directory that was moved or deleted must not be created again.
        if self._store.is_closed or not self._store.segments.directory.is_dir():
            raise _PostponedError

    def _schedule(self, part: Part, started_s: float) -> None:
        now_s = self._env.clock.monotonic()
        if part in self._status.unfinished:
            delay_s = RETRY_COOLDOWN_FACTOR * (now_s - started_s)
        else:
            delay_s = max(MIN_INTERVAL_S, COOLDOWN_FACTOR * (now_s - started_s))
        self._due_s[part] = now_s + min(delay_s, MAX_INTERVAL_S)

    def _on_writer[T](self, task: Callable[[], T]) -> T:
        """Return `task()`, called on the thread that owns the log, the term and the vote."""
        if (writer := self._env.published.log_writer) is None:
            raise _PostponedError
        try:
            return writer.call(task, WRITER_TIMEOUT_S)
        except TimeoutError:
            raise _PostponedError from None

    def _preserve(self, part: Part, errors: Sequence[CorruptFileError], related: Iterable[Path] = ()) -> None:
        """Report newly found damage, and keep its files under `damaged`."""
        self._check_store_is_open()
        if part not in self._status.unfinished:
            self._status.report(part, errors[0].summary)
        damaged.preserve(self._store.directory, part, {*related, *(error.path for error in errors)})
        damaged.prune(self._store.directory, part, recent=MAX_KEPT_DURING_REPAIR)

    def _finish(self, part: Part, outcome: str) -> None:
        damaged.prune(self._store.directory, part)
        self._status.finish(part, f"{outcome}; the damaged files are in {self._store.directory / damaged.DIRECTORY}")

    def _scrub_vote(self) -> None:
        file = self._store.hard_state
        if error := self._on_writer(file.find_damage):
            self._preserve(Part.VOTE, [error], [file.path, file.path.with_name(hard_state.IDENTITY)])
            self._on_writer(file.rewrite)
        self._finish(Part.VOTE, "written again from memory")

    def _scrub_snapshots(self) -> None:
        snapshots = self._store.snapshots
        if errors := snapshots.find_damage():
            self._preserve(Part.SNAPSHOT, errors)
            new_path = snapshots.path(self._take_snapshot(snapshots.newest_index()))
            self._store.remove_snapshots(error.path for error in errors if error.path != new_path)
        self._finish(Part.SNAPSHOT, "written again from memory")

    def _scrub_log(self) -> None:
        """Compact the log beyond its last damaged segment."""
        segments = self._store.segments
        extents = self._on_writer(segments.extents)
        errors = {extent: error for extent in extents if (error := find_segment_damage(extent.path, extent.end))}
        if errors:
            # A segment that was truncated or compacted during the check only looks damaged.
            current = {(extent.path, extent.truncations) for extent in self._on_writer(segments.extents)}
            if any((extent.path, extent.truncations) not in current for extent in errors):
                raise _PostponedError
            self._preserve(Part.LOG, [*errors.values()])
            last_index = self._on_writer(lambda: segments.seal(max(errors).path))
            self._take_snapshot(last_index)
            if segments is not self._store.segments:
                raise _PostponedError  # The log was reopened.
            self._on_writer(lambda: segments.truncate_prefix(last_index))
        self._finish(Part.LOG, "replaced with a snapshot of the state in memory")

    def _take_snapshot(self, min_index: int) -> int:
        """Write a snapshot once the state includes the entry `min_index`, and return the snapshot's index."""
        published = self._env.published
        applied = published.applied
        # After a restart of consensus has discarded the log, the published state is ahead of it.
        if published.is_diverged or Part.STATE in self._status.unfinished or applied.index < min_index:
            raise _PostponedError
        write_snapshot(self._env, without_initial_members(self._env, applied))
        self._check_store_is_open()
        return applied.index

    def _scrub_scripts(self) -> None:
        """Drop damaged job scripts and environments, and fetch all that the current jobs lack."""
        blobs, published = self._store.blobs, self._env.published
        self._check_not_catching_up()
        if errors := blobs.find_damage():
            self._preserve(Part.SCRIPTS, errors)
            blobs.discard_files({error.path for error in errors})
        if published.known_cluster is None:
            raise _PostponedError
        missing = blobs.missing(referenced_blobs(published.cluster))
        if missing and self._blob_sync is not None:
            self._check_not_catching_up()  # A snapshot may have arrived during the check.
            self._blob_sync.fetch(missing)
            blobs.sync()
            missing = blobs.missing(missing)
        jobs = yielding(published.cluster.jobs.values() if missing else ())
        if ids := sorted(job.id for job in jobs if not job.state.is_finished and job_blob_digests(job) & missing):
            named = ", ".join(map(str, ids[:MAX_JOBS_NAMED])) + (" and others" if len(ids) > MAX_JOBS_NAMED else "")
            remedy = "Start a controller that has a copy" if self._blob_sync else "Restore a backup"
            self._status.report(
                Part.SCRIPTS,
                f"the script or environment of some jobs is unreadable: {named}. {remedy}, or cancel and resubmit them",
            )
        else:
            self._finish(Part.SCRIPTS, "all unfinished jobs have their scripts and environments")
            # A later start could not tell the remains of an interrupted write from damage.
            blobs.discard_files({error.path for error in blobs.packs.torn})

    def _check_not_catching_up(self) -> None:
        if self._blob_sync is not None and self._blob_sync.is_catching_up:
            raise _PostponedError

    def _check_history(self) -> None:
        if self._env.accounts is not None:
            self._env.accounts.store.check_integrity()

    def _repair_history(self) -> None:
        """Replace a corrupt history database as soon as another controller can supply a copy."""
        if (backend := self._env.accounts) is None:
            return
        if corruption := backend.store.corruption:
            try:
                backend.repair_history()
            except AccountingUnavailableError as error:
                self._status.report(Part.HISTORY, f"{corruption} It cannot be repaired now: {error}")
            else:
                self._status.report(Part.HISTORY, "the database is corrupt; copying that of another controller")
        elif not backend.store.is_rebuilding:
            self._status.finish(Part.HISTORY, "the database was replaced; the damaged one is kept as *.replaced-*")
