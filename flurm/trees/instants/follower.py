"""Follows a directory that a job writes to, and makes generations that are each the directory at one instant.

1. While the job runs, the changed files that are closed are sent into the draft. That alone is no instant.
2. At a moment that `saves` chooses, the paths that have changed since are compared again, and `capture` keeps them. If
   anything but a log is in use, or an attempt has been disturbed, the job is frozen for this step.
3. If the kernel has reported no change meanwhile, the draft with those files is the directory as it was in step 2.
"""

import contextlib
import math
import os
import threading
import time
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from pathlib import Path, PurePosixPath
from typing import Protocol

from msgspec.structs import replace

from flurm.trees import sending
from flurm.trees.calls import Call, CopyError
from flurm.trees.instants import capture, saves
from flurm.trees.instants.capture import TOO_LARGE, Capture, SaveUnderWayError
from flurm.trees.instants.events import Event, Kind, Watches
from flurm.trees.instants.open_files import Access, OpenFile, Role, Timing, find_open_files, read_start, role_of
from flurm.trees.instants.saves import Saves, Stop, Writing
from flurm.trees.listing import DIRECTORY, FAILED, FILE, LINKED, OMITTED, ORIGINAL, Entry, Head
from flurm.trees.messages import Commit, GetHead
from flurm.trees.packing import ChangedError, Outbox, read_closed_file
from flurm.trees.sending import Change, Draft
from flurm.trees.walking import Tree, is_open_for_writing

MAX_FREEZE_S, FROZEN_SHARE, CPU_SHARE = 0.2, 0.01, 0.02
MAX_CHANGED_PATHS, MAX_NAMED = 100_000, 100
MIN_ASIDE_BYTES = 4 << 20
_CAN_MAP = Access.UPDATE | Access.MAP


class Job(Protocol):
    """The processes that write to the directory."""

    def list_pids(self) -> Sequence[int]:
        """Return all of them."""

    def freeze(self) -> bool:
        """Stop them for at most `MAX_FREEZE_S`, and return whether that is possible."""

    def thaw(self) -> bool:
        """Let them go on, and return whether they have stood still until now."""


class Follower:
    """One directory and its draft. Methods raise CopyError or OSError.

    Another thread may call `read_events` and `find_cut`.
    """

    def __init__(
        self,
        tree: Tree,
        job: Job,
        scratch: Path,
        originals: Mapping[str, Sequence[int]],
        logs: Collection[str] = (),
        timing: Timing = Timing(),  # noqa: B008
    ) -> None:
        """Start to watch a tree. The files in `logs` have a copy of their own, and never disturb an instant."""
        self._tree, self._job, self._scratch, self._originals, self._logs, self._timing = (
            tree,
            job,
            scratch,
            originals,
            logs,
            timing,
        )
        self._real_root, self._lock = os.path.realpath(tree.root), threading.RLock()
        self.watches, self._saves = Watches(tree), Saves(timing, logs)
        self._draft: Draft | None = None
        self._changed: dict[str, int] = {"": 0}
        """The paths that the draft may be wrong about, each with the number of its last event."""
        self._written: set[str] = set()
        self._events = self._disturbances = 0
        self._closed_silently: set[str] = set()
        """The files that have been closed without any event for a write."""
        self._open_files: dict[str, OpenFile] = {}
        self._committed: list[str] | None = None
        self._has_saved = self._was_disturbed = False
        """Whether anything but logs and databases is new in the draft, and whether the last attempt has failed."""
        self._max_aside_bytes, self._clones = capture.MAX_ASIDE_BYTES, True
        self._due_s = self._next_freeze_s = self._scanned_s = -math.inf
        self._scan_interval_s = timing.interval_s
        self.behind_since_s: float | None = time.monotonic()
        """When the oldest change that is in no generation was made."""
        self.age_s = 0.0
        """How old the latest generation was when it was committed."""
        self.omitted: dict[str, str] = {}
        """Some of the files that the latest generation lacks, other than caches, each with the reason."""

    def read_events(self) -> None:
        """Take in what the kernel has reported."""
        with self._lock:
            for event in self.watches.read():
                self._note(event)

    def forget_holder(self) -> None:
        """Make the next generation from what the holder really has, even if nothing has changed."""
        with self._lock:
            self._draft, self._committed, self._due_s = None, None, -math.inf
            self._note_changed("")

    def list_saves(self) -> list[str]:
        """Return the files that were being saved at the last look."""
        with self._lock:
            return [*self._saves.list_saves()]

    def list_exempt(self) -> list[str]:
        """Return the files that are in use and are no saves."""
        with self._lock:
            return sorted(self._list_roles().keys() - self._saves.list_saves().keys())[:MAX_NAMED]

    def look(self) -> bool:
        """Bring the knowledge of open files up to date, and return whether there is anything to `copy` by now."""
        self.read_events()
        now_s = time.monotonic()
        with self._lock:
            has_unknown = any(path not in self._open_files for path in self._saves.open)
        if now_s - self._scanned_s >= self._scan_interval_s / (8 if has_unknown else 1):
            self._open_files = self._find_open_files()
            self._scan_interval_s = min(
                max(self._timing.interval_s, (time.monotonic() - now_s) / CPU_SHARE), self._timing.impatience_s
            )
        self._assign_roles()
        is_unseen = not self.watches.is_complete or any(each.access & _CAN_MAP for each in self._open_files.values())
        return (self.behind_since_s is not None or is_unseen) and now_s >= self._due_s

    def copy(self, call: Call, request: Commit, *, has_stopped: bool = False) -> Head | None:
        """Send what has settled, and make a generation if this is a good instant and it differs from the last one."""
        cpu_s = time.process_time()
        try:
            with sending.freeing_space(call):
                draft = self._draft = self._draft or Draft(Outbox(call), call(GetHead()).pages)
                with self._lock:
                    if has_stopped or not self.watches.is_complete:
                        self._note_changed("")
                if has_stopped:
                    self._open_files = {}
                    self._assign_roles()
                self._send_settled(draft)
                return self._take_instant(draft, request, has_stopped)
        except ChangedError as error:
            self._was_disturbed = not isinstance(error, SaveUnderWayError)
            return None
        except CopyError:
            self.forget_holder()
            raise
        finally:
            if not self.watches.is_complete:
                self._due_s = max(
                    self._due_s,
                    time.monotonic() + min((time.process_time() - cpu_s) / CPU_SHARE, self._timing.interval_s),
                )

    def find_cut(self, stop: Stop, was_watching: bool) -> str:
        """Return a file in whose save the run has ended, or "". Without `was_watching`, the files' times tell."""
        self.read_events()
        with self._lock:
            recent = list(
                self._saves.list_recent() if was_watching and self.watches.is_complete else self._list_last_written()
            )
        for path, writing in recent:
            with contextlib.suppress(OSError), open(self._tree.open(path), "rb", buffering=0) as file:
                open_s, fd = min(writing.closed_s, stop.exited_s) - writing.since_s, file.fileno()
                is_open = writing.closed_s < math.inf or is_open_for_writing(fd)  # A new link is never closed.
                copied = self._draft.find(path) if self._draft else None
                size = max(os.fstat(fd).st_size, copied.size if copied else 0)
                role = role_of(path, read_start(fd), writing.access, open_s, self._timing)
                if is_open and role is Role.SAVE and saves.is_cut(writing, size, stop):
                    return path
        return ""

    def _list_last_written(self) -> Iterator[tuple[str, Writing]]:
        offset_s = time.monotonic() - time.time()
        for entry in map(self._adjust, self._tree.walk()):
            if entry.kind == FILE and entry.path not in self._logs and not entry.is_marked(ORIGINAL):
                time_s = entry.mtime_ns / 1e9 + offset_s
                if entry.ctime_ns == entry.mtime_ns and time.monotonic() - time_s < self._timing.max_save_s:
                    yield entry.path, Writing(time_s, time_s, closed_s=time_s)

    def _note(self, event: Event) -> None:
        size = 0
        if event.kind is Kind.CLOSED and event.path not in self._logs:
            if event.path not in self._saves.open and len(self._closed_silently) < MAX_CHANGED_PATHS:
                self._closed_silently.add(event.path)
            with contextlib.suppress(OSError):
                size = os.lstat(self._tree.locate(event.path)).st_size
        self._saves.note(event, time.monotonic(), size)
        self._note_changed(event.path)
        self._disturbances += event.path not in self._logs
        if event.kind in (Kind.WRITTEN, Kind.CLOSED) and len(self._written) < MAX_CHANGED_PATHS:
            self._written.add(event.path)

    def _note_changed(self, path: str) -> None:
        self._events += 1
        self._changed[path if len(self._changed) < MAX_CHANGED_PATHS else ""] = self._events
        self.behind_since_s = self.behind_since_s or time.monotonic()

    def _find_open_files(self) -> dict[str, OpenFile]:
        found = find_open_files(self._job.list_pids(), self._real_root)
        self._scanned_s = time.monotonic()
        return {path: file for path, file in found.items() if not self._is_outside(path)}

    def _is_outside(self, path: str) -> bool:
        parents = (Path(self._tree.root, parent) for parent in Path(path).parents[:-1])
        is_refused = any(os.path.lexists(parent / name) for parent in parents for name in self._tree.refusals)
        return is_refused or any(map(self._tree.is_left_out, map(str, (path, *Path(path).parents[:-1]))))

    def _assign_roles(self) -> None:
        with self._lock:
            now_s, writings = time.monotonic(), self._saves.open
            for path, file in self._open_files.items():
                # Opening a file for writing alone has truncated it, or is about to be followed by a write.
                if (
                    path not in writings
                    and path not in self._logs
                    and (Access.WRITE in file.access or not self.watches.is_complete)
                ):
                    writings[path] = Writing(now_s, now_s)
            for path, writing in list(writings.items()):
                known = self._open_files.get(path)
                writing.access = known.access if known else Access.WRITE
                try:
                    with open(self._tree.open(path), "rb", buffering=0) as opened:
                        if self._is_open(opened.fileno(), known):
                            writing.role = role_of(
                                path, read_start(opened.fileno()), writing.access, now_s - writing.since_s, self._timing
                            )
                            continue
                except OSError:
                    pass  # It is gone, or is no regular file.
                self.read_events()  # If it has been closed just now, that counts.
                if writings.get(path) is writing and writing.written_s < now_s:
                    del writings[path]

    def _is_open(self, fd: int, known: OpenFile | None) -> bool:
        """Return whether a file is open for writing. Only its owner can ask the kernel."""
        return is_open_for_writing(fd) if os.geteuid() in (0, os.fstat(fd).st_uid) else known is not None

    def _list_roles(self) -> dict[str, Role]:
        """Return the role of each file that is in use."""
        idle = {
            path: Role.LOG if file.access == Access.APPEND else Role.LIVE
            for path, file in self._open_files.items()
            if Access.WRITE not in file.access
        }
        return (
            idle
            | {path: writing.role for path, writing in self._saves.open.items()}
            | dict.fromkeys(self._logs, Role.LOG)
        )

    def _adjust(self, entry: Entry) -> Entry:
        return (
            sending.omit(entry, entry.target) if entry.kind == FAILED else sending.mark_original(self._originals, entry)
        )

    def _compare(self, draft: Draft, paths: Collection[str], written: Collection[str]) -> Iterable[Change]:
        if "" not in paths:
            changes = sending.compare_paths(draft, self._tree, paths, written, self._adjust)
            # The kernel names only the link through which a file was changed.
            if not any(entry and entry.is_marked(LINKED) for change in changes for entry in change[1:]):
                return changes
        return draft.compare(map(self._adjust, self._tree.walk()), "", written)

    def _forget_changes(self, last_event: int, unsent: Iterable[str]) -> None:
        with self._lock:
            kept = {path: number for path, number in self._changed.items() if number > last_event}
            self._changed = dict.fromkeys(unsent, last_event) | kept
            self._written &= self._changed.keys()

    def _send_settled(self, draft: Draft) -> None:
        """Bring the draft up to date, except for the files that are in use."""
        with self._lock:
            last_event, written, unsent = (
                self._events,
                set(self._written),
                set(self._list_roles()) & self._changed.keys(),
            )
            paths, in_use = self._changed.keys() - unsent, self._list_roles()

        def list_settled() -> Iterator[Change]:
            for change in self._compare(draft, paths, written):
                if change.new and change.new.kind == FILE and change.path in in_use:
                    unsent.add(change.path)
                    if change.old is None or change.old.kind != DIRECTORY:
                        continue
                    change = change._replace(new=None)
                self._has_saved |= any(entry and entry.kind != DIRECTORY for entry in change[1:])
                if not self.watches.is_complete:
                    with self._lock:
                        self._saves.note(Event(Kind.CHANGED, change.path), time.monotonic())
                yield change

        def skip(change: Change, error: Exception) -> Entry | None:
            if isinstance(error, OSError) and change.new:
                return sending.omit(change.new, error.strerror or "")
            unsent.add(change.path)
            return None

        if paths:
            draft.apply(list_settled(), partial(read_closed_file, self._tree), skip)
            self._forget_changes(last_event, unsent)

    def _choose_instant(self, has_stopped: bool) -> Collection[str] | None:
        self.read_events()
        self._assign_roles()
        now_s = time.monotonic()
        return () if has_stopped else self._saves.choose_instant(now_s - (self.behind_since_s or now_s), now_s)

    def _take_instant(self, draft: Draft, request: Commit, has_stopped: bool) -> Head | None:
        with self._lock:
            if self._choose_instant(has_stopped) is None:
                return None
        self._open_files = self._find_open_files()
        with Capture(self._tree, self._scratch, self._max_aside_bytes, clones=self._clones) as files:
            with self._lock:
                if (unfinished := self._choose_instant(has_stopped)) is None:
                    return None
                needs_freeze = self._was_disturbed or bool(unfinished) or Role.LIVE in self._list_roles().values()
                if needs_freeze and not has_stopped and time.monotonic() < self._next_freeze_s:
                    return None
                with self._frozen(files) if needs_freeze and not has_stopped else contextlib.nullcontext():
                    changes, unsent = self._capture(draft, files, has_stopped)
                    last_event, instant_s, self._closed_silently = self._events, time.monotonic(), set()
            self._check_mappings({change.path for change in changes}, draft)
            draft.apply(changes, files.read, sending.give_up)
        self._forget_changes(last_event, unsent)
        self._was_disturbed, self._due_s = False, instant_s + self._scan_interval_s
        head = None
        if draft.pages != self._committed or has_stopped:
            previous = request.previous if self._has_saved or request.previous == "drop" else "keep"
            self.age_s = time.monotonic() - instant_s
            head = sending.commit(draft, replace(request, age_s=self.age_s, previous=previous))
            self._committed, self._has_saved = draft.pages, False
            expected = {reason for _, reason in self._tree.refusals.values()}
            self.omitted = dict(islice((pair for pair in draft.list_omitted() if pair[1] not in expected), MAX_NAMED))
        with self._lock:
            self.behind_since_s = instant_s if self._events > last_event or unfinished else None
        return head

    @contextlib.contextmanager
    def _frozen(self, files: Capture) -> Iterator[None]:
        """Run a block while the job stands still, if it can be made to. The block checks for changes in any case."""
        started_s, is_frozen, was_still = time.monotonic(), self._job.freeze(), False
        try:
            if is_frozen:  # A log may have been opened again since the last look.
                found = find_open_files(self._job.list_pids(), self._real_root, with_maps=False)
                new = (path for path in found.keys() - self._open_files.keys() if not self._is_outside(path))
                self._open_files |= {path: found[path] for path in new}
            yield
        finally:
            was_still = not is_frozen or self._job.thaw()
            self._next_freeze_s = started_s + min(time.monotonic() - started_s, MAX_FREEZE_S) / FROZEN_SHARE
        if not was_still:
            self._clones &= not files.has_cloned
            if files.aside_bytes > 2 * MIN_ASIDE_BYTES:
                self._max_aside_bytes = files.aside_bytes // 2
            raise ChangedError("")

    def _capture(self, draft: Draft, files: Capture, has_stopped: bool) -> tuple[list[Change], set[str]]:
        """Return the changes up to now, and the paths that they leave out. Raises ChangedError."""
        if (unfinished := self._choose_instant(has_stopped)) is None:
            raise SaveUnderWayError("")
        disturbances, roles = (
            self._disturbances,
            {path: Role.LIVE if role is Role.SAVE else role for path, role in self._list_roles().items()},
        )
        mapped = {path for path, file in self._open_files.items() if file.access & _CAN_MAP}
        live = {path for path, role in roles.items() if role is Role.LIVE} | self._list_databases()
        companions = {each for path in live for each in capture.list_companions(path)}
        paths = {*self._changed, *mapped, *companions, *([] if self.watches.is_complete else [""])}
        changes = list(self._compare(draft, paths, written := self._written | mapped | companions))
        if any(change.old for change in changes if change.path in unfinished):
            raise SaveUnderWayError("")
        kept = files.set_aside(
            [change for change in changes if change.path not in unfinished], dict.fromkeys(live, Role.LIVE) | roles
        )
        self._await_renames(paths)
        self.read_events()
        if self._disturbances != disturbances or not (
            self.watches.is_complete or self._is_unchanged(draft, changes, written)
        ):
            raise ChangedError("")
        self._has_saved |= any(
            change.path not in roles.keys() | companions and (change.new or change.old or Entry()).kind != DIRECTORY
            for change in kept
        )
        return kept, {*unfinished, *(change.path for change in kept if _is_too_large(change.new))}

    def _await_renames(self, paths: Iterable[str]) -> None:
        """Wait for the events of what is visible already. A rename locks its directories until it has sent them."""
        for directory in {str(parent) for path in paths for parent in PurePosixPath(path).parents}:
            with contextlib.suppress(OSError), os.scandir(self._tree.locate(directory)) as entries:
                next(entries, None)

    def _list_databases(self) -> set[str]:
        """Return the changed files that are databases, which a program may open anew for each transaction."""
        found = set()
        for path in list(self._written)[:MAX_NAMED]:
            with contextlib.suppress(OSError), open(self._tree.open(path), "rb", buffering=0) as file:
                if role_of(path, read_start(file.fileno()), Access.WRITE, 0, self._timing) is Role.LIVE:
                    found.add(path)
        return found

    def _is_unchanged(self, draft: Draft, changes: list[Change], written: Collection[str]) -> bool:
        def without_logs(found: Iterable[Change]) -> list[Change]:
            return [change for change in found if change.path not in self._logs]

        return without_logs(self._compare(draft, [""], written)) == without_logs(changes)

    def _check_mappings(self, captured: Collection[str], draft: Draft) -> None:
        """Raise ChangedError if a file may have been mapped and written just before the instant, without an event."""
        known, self._open_files = self._open_files, self._find_open_files()
        self.read_events()
        with self._lock:
            opened = {path for path, file in self._open_files.items() if file.access & _CAN_MAP and path not in known}
            for path in (opened | self._closed_silently) - {*captured}:
                if draft.find(path):
                    raise ChangedError(path)


def _is_too_large(entry: Entry | None) -> bool:
    return entry is not None and (entry.kind, entry.target) == (OMITTED, TOO_LARGE)
