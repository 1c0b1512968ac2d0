"""Follows a directory that a job writes to, and makes generations that are each the directory at one instant.

1. While the job runs, the changed files that are closed are sent into the draft. That alone is no instant.
2. At a moment that `saves` chooses, the paths that have changed since are compared again, and `capture` keeps them. If
   anything but a log is in use, or an attempt has been disturbed, the job is frozen for this step.
3. If the kernel has reported no change meanwhile, the draft with those files is the directory as it was in step 2.
"""

import contextlib
import math
import time
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from pathlib import Path
from typing import NamedTuple, Protocol

from msgspec.structs import replace

from flurm.portable.files import start_writeback
from flurm.trees import sending
from flurm.trees.calls import Call, CopyError
from flurm.trees.instants import capture
from flurm.trees.instants.activity import Activity
from flurm.trees.instants.capture import TOO_LARGE, Capture, SaveUnderWayError
from flurm.trees.instants.events import Event, Kind
from flurm.trees.instants.open_files import LARGE_BYTES, Role, Timing
from flurm.trees.instants.verdict import Evidence
from flurm.trees.listing import DIRECTORY, FAILED, FILE, LINKED, Entry, Head
from flurm.trees.messages import Commit, GetHead
from flurm.trees.packing import ChangedError, Outbox, read_closed_file
from flurm.trees.sending import Change, Draft
from flurm.trees.walking import Tree

TIMING = Timing()
MAX_FREEZE_S, FROZEN_SHARE, CPU_SHARE = 0.2, 0.01, 0.02
MAX_SLOW_FREEZES, MIN_ASIDE_BYTES = 3, 4 << 20
"""After so many freezes in a row that took too long, less is set aside, but not less than this."""
MAX_NAMED = 100
URGENT_SCANS = 8
"""How often in an interval the open files are scanned while a file is written that the last scan did not find."""


class Job(Protocol):
    """The processes that write to the directory."""

    def list_pids(self) -> Sequence[int]:
        """Return all of them."""

    def freeze(self) -> bool:
        """Stop them for at most `MAX_FREEZE_S`, and return whether that is possible."""

    def thaw(self) -> bool:
        """Let them go on, and return whether they have stood still until now."""


class _Instant(NamedTuple):
    """How the directory differs from the draft at one time."""

    changes: list[Change]
    unsent: set[str]
    """The paths that the changes leave out."""
    has_unfinished: bool
    last_event: int
    time_s: float


class Follower:
    """One directory and its draft. Methods raise CopyError or OSError.

    Another thread may call `read_evidence`.
    """

    def __init__(
        self, tree: Tree, job: Job, scratch: Path, originals: Mapping[str, Sequence[int]], logs: Collection[str] = ()
    ) -> None:
        """Start to watch a tree. The files in `logs` have a copy of their own, and never disturb an instant."""
        self._tree, self._job, self._scratch, self._originals, self._logs = tree, job, scratch, originals, logs
        self.activity = Activity(tree, logs, TIMING)
        self._draft: Draft | None = None
        self._committed: list[str] | None = None
        self._has_saved = False
        """Whether anything but logs and databases is new in the draft."""
        self._extended: set[str] = set()
        """The logs of which only the end has been read. The last generation reads them whole."""
        self._was_disturbed = False
        self._max_aside_bytes, self._clones, self._slow_freezes = capture.MAX_ASIDE_BYTES, True, 0
        self._due_s = self._next_freeze_s = self._scanned_s = -math.inf
        self._interval_s = TIMING.interval_s
        self.age_s = 0.0
        """How old the latest generation was when it was committed."""
        self.omitted: dict[str, str] = {}
        """Some of the files that the latest generation lacks, other than caches, each with the reason."""

    def read_evidence(self) -> Evidence | None:
        """Take in what the kernel has reported, and return what is known of the last saves if that has changed."""
        with self.activity.lock:
            self.activity.read_events()
            return self.activity.read_evidence()

    def forget_holder(self) -> None:
        """Make the next generation from what the holder really has, even if nothing has changed."""
        with self.activity.lock:
            self._draft, self._committed, self._due_s = None, None, -math.inf
            self.activity.note_changed("")

    def list_saves(self) -> list[str]:
        """Return the files that were being saved at the last look."""
        with self.activity.lock:
            return [*self.activity.saves.list_saves()]

    def list_exempt(self) -> list[str]:
        """Return the files that are in use and are no saves."""
        with self.activity.lock:
            return sorted(path for path, role in self.activity.list_roles().items() if role is not Role.SAVE)[
                :MAX_NAMED
            ]

    def look(self) -> bool:
        """Bring the knowledge of open files up to date, and return whether there is anything to `copy` by now."""
        activity = self.activity
        with activity.lock:
            activity.read_events()
            has_unknown_writer = any(path not in activity.open_files for path in activity.saves.open)
            saved, activity.unwritten = activity.unwritten, set()
        self._start_writeback(saved)
        self._scan_if_due(is_urgent=has_unknown_writer)
        with activity.lock:
            activity.assign_roles()
            has_changed = activity.behind_since_s is not None
            may_change_unseen = not activity.watches.is_complete or bool(activity.list_mappable())
        return (has_changed or may_change_unseen) and time.monotonic() >= self._due_s

    def copy(self, call: Call, request: Commit, *, has_stopped: bool = False) -> Head | None:
        """Send what has settled, and make a generation if this is a good instant and it differs from the last one."""
        activity, cpu_s = self.activity, time.process_time()
        try:
            with sending.freeing_space(call):
                draft = self._draft = self._draft or Draft(Outbox(call), call(GetHead()).pages)
                with activity.lock:
                    if has_stopped or not activity.watches.is_complete:
                        activity.note_changed("")
                    if has_stopped:
                        activity.note_stopped(self._extended)
                self._send_settled(draft)
                instant = self._send_instant(draft, has_stopped)
                return None if instant is None else self._commit(draft, instant, request, has_stopped)
        except ChangedError as error:
            self._was_disturbed = not isinstance(error, SaveUnderWayError)
            return None
        except CopyError:
            self.forget_holder()
            raise
        finally:
            if not activity.watches.is_complete:  # Each attempt scans everything.
                rest_s = min((time.process_time() - cpu_s) / CPU_SHARE, TIMING.interval_s)
                self._due_s = max(self._due_s, time.monotonic() + rest_s)

    def _start_writeback(self, paths: Iterable[str]) -> None:
        """Have finished saves written to disk now, so that the job need not wait for that at its end."""
        for path in paths:
            with contextlib.suppress(OSError), open(self._tree.open(path), "rb", buffering=0) as file:
                start_writeback(file.fileno())

    def _scan_if_due(self, *, is_urgent: bool) -> None:
        """Find the job's open files once in an interval, which grows if that takes too much time."""
        started_s = time.monotonic()
        if started_s - self._scanned_s >= self._interval_s / (URGENT_SCANS if is_urgent else 1):
            self._scan_open_files()
            affordable_s = (time.monotonic() - started_s) / CPU_SHARE
            self._interval_s = min(max(TIMING.interval_s, affordable_s), TIMING.max_interval_s)

    def _scan_open_files(self) -> None:
        self.activity.open_files = self.activity.find_open_files(self._job.list_pids())
        self._scanned_s = time.monotonic()

    def _adjust(self, entry: Entry) -> Entry:
        if entry.kind == FAILED:
            return sending.omit(entry, entry.target)
        return sending.mark_original(self._originals, entry)

    def _compare(self, draft: Draft, paths: Collection[str], written: Collection[str]) -> Iterable[Change]:
        if "" not in paths:
            changes = sending.compare_paths(draft, self._tree, paths, written, self._adjust)
            # The kernel names only the link through which a file was changed.
            if not any(entry and entry.is_marked(LINKED) for change in changes for entry in (change.new, change.old)):
                return changes
        return draft.compare(map(self._adjust, self._tree.walk()), "", written)

    def _send_settled(self, draft: Draft) -> None:
        """Bring the draft up to date, except for the files that are in use."""
        activity = self.activity
        with activity.lock:
            last_event, written, in_use = activity.last_event, set(activity.written), activity.list_roles()
            unsent, paths = activity.changed.keys() & in_use, activity.changed.keys() - in_use

        def list_settled() -> Iterator[Change]:
            for change in self._compare(draft, paths, written):
                if change.new and change.new.kind == FILE and change.path in in_use:
                    unsent.add(change.path)
                    continue
                self._has_saved |= _is_saved(change)
                if not activity.watches.is_complete:
                    with activity.lock:
                        activity.saves.note(Event(Kind.CHANGED, change.path), time.monotonic())
                yield change

        def skip(change: Change, error: Exception) -> Entry | None:
            if isinstance(error, OSError) and change.new:
                return sending.omit(change.new, error.strerror or "")
            unsent.add(change.path)
            return None

        if paths:
            draft.apply(list_settled(), partial(read_closed_file, self._tree), skip)
            with activity.lock:
                activity.forget_changes(last_event, unsent)

    def _choose_instant(self, has_stopped: bool) -> Collection[str] | None:
        """Return the unfinished files to leave out if this is a good instant, or None."""
        with (activity := self.activity).lock:
            activity.read_events()
            activity.assign_roles()
            now_s = time.monotonic()
            waited_s = now_s - (activity.behind_since_s or now_s)
            return () if has_stopped else activity.saves.choose_instant(waited_s, now_s)

    def _send_instant(self, draft: Draft, has_stopped: bool) -> _Instant | None:
        """Make the draft the directory as it is now, if this is a good instant. Raises ChangedError."""
        if self._choose_instant(has_stopped) is None:
            return None
        self._scan_open_files()
        with Capture(self._tree, self._scratch, self._max_aside_bytes, clones=self._clones) as files:
            with self.activity.lock:
                if (unfinished := self._choose_instant(has_stopped)) is None:
                    return None
                is_busy = self._was_disturbed or bool(unfinished) or Role.LIVE in self.activity.list_roles().values()
                needs_freeze = is_busy and not has_stopped
                if needs_freeze and time.monotonic() < self._next_freeze_s:
                    return None
                with self._frozen(files) if needs_freeze else contextlib.nullcontext():
                    instant = self._capture(draft, files, has_stopped)
            self._check_mappings(draft, instant)
            draft.apply(instant.changes, files.read, sending.give_up)
        with self.activity.lock:
            self.activity.forget_changes(instant.last_event, instant.unsent)
        self._was_disturbed, self._due_s = False, instant.time_s + self._interval_s
        return instant

    def _commit(self, draft: Draft, instant: _Instant, request: Commit, has_stopped: bool) -> Head | None:
        head = None
        if draft.pages != self._committed or has_stopped:
            previous = request.previous if self._has_saved or request.previous == "drop" else "keep"
            self.age_s = time.monotonic() - instant.time_s
            head = sending.commit(draft, replace(request, age_s=self.age_s, previous=previous))
            self._committed, self._has_saved = draft.pages, False
            expected = {reason for _, reason in self._tree.refusals.values()}
            self.omitted = dict(islice((pair for pair in draft.list_omitted() if pair[1] not in expected), MAX_NAMED))
        with (activity := self.activity).lock:
            is_behind = activity.last_event > instant.last_event or instant.has_unfinished
            activity.behind_since_s = instant.time_s if is_behind else None
        return head

    @contextlib.contextmanager
    def _frozen(self, files: Capture) -> Iterator[None]:
        """Run a block while the job stands still, if it can be made to. The block checks for changes in any case."""
        activity, started_s, is_frozen = self.activity, time.monotonic(), self._job.freeze()
        try:
            if is_frozen:  # A log may have been opened again since the last look.
                activity.open_files = (
                    activity.find_open_files(self._job.list_pids(), with_maps=False) | activity.open_files
                )
            yield
        finally:
            was_still = not is_frozen or self._job.thaw()
            self._next_freeze_s = started_s + min(time.monotonic() - started_s, MAX_FREEZE_S) / FROZEN_SHARE
        self._slow_freezes = 0 if was_still else self._slow_freezes + 1
        if self._slow_freezes >= MAX_SLOW_FREEZES:
            self._clones &= not files.has_cloned
            if files.aside_bytes >= 2 * MIN_ASIDE_BYTES:
                self._max_aside_bytes, self._slow_freezes = files.aside_bytes // 2, 0
        if not was_still:
            raise ChangedError("")

    def _capture(self, draft: Draft, files: Capture, has_stopped: bool) -> _Instant:
        """Set aside what has changed. Raises ChangedError unless the directory has stayed as it is meanwhile."""
        activity = self.activity
        if (unfinished := self._choose_instant(has_stopped)) is None:
            raise SaveUnderWayError("")
        disturbances, is_blind = activity.disturbances, not activity.watches.is_complete
        roles = dict.fromkeys(activity.list_databases(), Role.LIVE) | activity.list_roles()
        roles = {path: Role.LIVE if role is Role.SAVE else role for path, role in roles.items()}
        live = {path for path, role in roles.items() if role is Role.LIVE} | activity.list_mappable()
        forced = {companion for path in live for companion in capture.list_companions(path)}
        paths, written = {*activity.changed, *forced, *([""] if is_blind else [])}, activity.written | forced
        changes = list(self._compare(draft, paths, written))
        if any(change.old for change in changes if change.path in unfinished):
            raise SaveUnderWayError("")
        kept = files.set_aside([change for change in changes if change.path not in unfinished], roles)
        activity.await_renames(paths)
        activity.read_events()
        if activity.disturbances != disturbances or (is_blind and not self._is_unchanged(draft, changes, written)):
            raise ChangedError("")
        self._extended |= {change.path for change in kept if change.new and change.new.blobs}
        self._has_saved |= any(_is_saved(change) for change in kept if change.path not in roles.keys() | forced)
        too_large = (change.path for change in kept if change.new and change.new.target == TOO_LARGE)
        activity.closed_silently = set()
        return _Instant(kept, {*unfinished, *too_large}, bool(unfinished), activity.last_event, time.monotonic())

    def _is_unchanged(self, draft: Draft, changes: list[Change], written: Collection[str]) -> bool:
        def without_logs(found: Iterable[Change]) -> list[Change]:
            return [change for change in found if change.path not in self._logs]

        return without_logs(self._compare(draft, [""], written)) == without_logs(changes)

    def _check_mappings(self, draft: Draft, instant: _Instant) -> None:
        """Raise ChangedError if a file may have been mapped and written just before the instant, without an event."""
        activity, known = self.activity, set(self.activity.open_files)
        self._scan_open_files()
        with activity.lock:
            activity.read_events()
            suspects = (activity.list_mappable() - known) | activity.closed_silently
        for path in suspects - {change.path for change in instant.changes}:
            if draft.find(path):
                raise ChangedError(path)


def _is_saved(change: Change) -> bool:
    """Return whether a change is more than a directory's new time, or a few more lines of a log."""
    new, old = change.new, change.old
    is_appended = new and old and new.inode == old.inode and 0 < new.size - old.size < LARGE_BYTES
    return not is_appended and any(entry and entry.kind != DIRECTORY for entry in (new, old))
