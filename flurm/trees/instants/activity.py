"""The record of the writes to a directory, from the kernel's events and from the open files of a job."""

import contextlib
import math
import os
import stat
import threading
import time
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path, PurePosixPath

from flurm.trees.instants import saves
from flurm.trees.instants.events import Event, Kind, Watches
from flurm.trees.instants.open_files import (
    Access,
    OpenFile,
    Role,
    Timing,
    find_open_files,
    is_text,
    read_start,
    read_tail,
    role_of,
)
from flurm.trees.instants.saves import LARGE_BYTES, MAX_FINISHED, Saves, Stop, Writing
from flurm.trees.listing import FILE, Entry
from flurm.trees.walking import Tree, is_open_for_writing

MAX_CHANGED_PATHS = 100_000
"""Beyond this, everything counts as changed."""
MAX_EXAMINED = 100


class Activity:
    """The changed paths of a tree, and the role of each file that is in use. Hold `lock` to use it."""

    def __init__(self, tree: Tree, logs: Collection[str], timing: Timing) -> None:
        """Start to watch a tree. The files in `logs` never count as saves or as disturbances. Raises OSError."""
        self._tree, self._logs, self._timing, self._real_root = tree, logs, timing, os.path.realpath(tree.root)
        self.lock, self.watches, self.saves = threading.RLock(), Watches(tree), Saves(timing, logs)
        self.changed = {"": 0}
        """The paths that may differ from what has been sent, each with the number of its last event."""
        self.written: set[str] = set()
        """The changed paths whose content counts as changed, whatever their times say."""
        self.last_event = self.disturbances = 0
        self.closed_silently: set[str] = set()
        """The files that have been closed without any event for a write."""
        self.open_files: dict[str, OpenFile] = {}
        self._tails: dict[str, tuple[int, bytes]] = {}
        """The size and the end of each file that has been opened again for writing, when it was last closed."""
        self.behind_since_s: float | None = time.monotonic()
        """When the oldest change that is in no generation was made."""

    def read_events(self) -> None:
        """Take in what the kernel has reported."""
        for event in self.watches.read():
            self._note(event)

    def note_changed(self, path: str) -> None:
        """Note that anything at or below a path may have changed."""
        self.last_event += 1
        self.changed[path if len(self.changed) < MAX_CHANGED_PATHS else ""] = self.last_event
        self.behind_since_s = self.behind_since_s or time.monotonic()

    def recall_last_change(self) -> None:
        """Note when the tree last changed before it was watched. The next file of that save may yet be opened."""
        times_ns = (entry.ctime_ns for entry in self._tree.walk() if entry.path and entry.path not in self._logs)
        age_s = max(0, time.time_ns() - max(times_ns, default=0)) / 1e9
        self.saves.note(Event(Kind.CHANGED, ""), time.monotonic() - age_s)

    def forget_changes(self, last_event: int, unsent: Iterable[str]) -> None:
        """Note that the changes up to an event have been sent, except those of some paths."""
        later = {path: number for path, number in self.changed.items() if number > last_event}
        self.changed = dict.fromkeys(unsent, last_event) | later
        self.written &= self.changed.keys()

    def await_renames(self, paths: Iterable[str]) -> None:
        """Wait for the events of what is visible already. A rename locks its directories until it has sent them."""
        for directory in {str(parent) for path in paths for parent in PurePosixPath(path).parents}:
            with contextlib.suppress(OSError), os.scandir(self._tree.locate(directory)) as entries:
                next(entries, None)

    def find_open_files(self, pids: Iterable[int], *, with_maps: bool = True) -> dict[str, OpenFile]:
        """Return the tree's files that some processes can write to. This needs no lock."""
        found = find_open_files(pids, self._real_root, with_maps=with_maps)
        return {path: file for path, file in found.items() if not self._is_outside(path)}

    def assign_roles(self) -> None:
        """Decide which of the files that have been written to are still open, and what for."""
        now_s, writings = time.monotonic(), self.saves.open
        # Opening a file for writing alone has truncated it, or is about to be followed by a write.
        is_blind = not self.watches.is_complete
        begun = {path for path, file in self.open_files.items() if is_blind or Access.WRITE in file.access}
        for path in {*writings, *begun} - {*self._logs}:
            known, before = self.open_files.get(path), writings.get(path)
            if (start := self._read_if_open(path, known)) is not None:
                writing = before or self.saves.begin(path, now_s)
                writing.access = known.access if known else Access.WRITE
                writing.role = role_of(path, start, writing.access, now_s - writing.since_s, self._timing)
            elif before:
                self.read_events()  # If it has been closed just now, that counts.
                if writings.get(path) is before:
                    del writings[path]

    def list_roles(self) -> dict[str, Role]:
        """Return the role of each file that is in use."""
        roles = {}
        for path, file in self.open_files.items():
            if Access.WRITE not in file.access:
                roles[path] = Role.LOG if file.access == Access.APPEND else Role.LIVE
        roles |= {path: writing.role for path, writing in self.saves.open.items()}
        return roles | dict.fromkeys(self._logs, Role.LOG)

    def list_mappable(self) -> set[str]:
        """Return the files that can change without an event."""
        return {path for path, file in self.open_files.items() if file.access & (Access.UPDATE | Access.MAP)}

    def list_databases(self) -> set[str]:
        """Return the changed files that are databases, which a program may open again for each transaction."""
        found = set()
        for path in list(self.written)[:MAX_EXAMINED]:
            with contextlib.suppress(OSError), open(self._tree.open(path), "rb", buffering=0) as file:
                if role_of(path, read_start(file.fileno()), Access.WRITE, 0, self._timing) is Role.LIVE:
                    found.add(path)
        return found

    def is_cut(self, path: str, writing: Writing, earlier_size: int, stop: Stop) -> bool:
        """Return whether the end of a run has interrupted a save of this file. This needs no lock."""
        with contextlib.suppress(OSError), open(self._tree.open(path), "rb", buffering=0) as file:
            fd, open_s = file.fileno(), min(writing.closed_s, stop.exited_s) - writing.since_s
            was_opened = writing.closed_s < math.inf or is_open_for_writing(fd)  # A new link is never closed.
            is_save = was_opened and role_of(path, read_start(fd), writing.access, open_s, self._timing) is Role.SAVE
            return is_save and saves.is_cut(writing, max(os.fstat(fd).st_size, earlier_size), stop)
        return False

    def guess_writings(self, entries: Iterable[Entry]) -> Iterator[tuple[str, Writing]]:
        """Yield the last writes as the files' times tell them, for when no events have been seen."""
        offset_s = time.monotonic() - time.time()
        for entry in entries:
            time_s = entry.mtime_ns / 1e9 + offset_s
            was_written_last = entry.kind == FILE and entry.ctime_ns == entry.mtime_ns and entry.path not in self._logs
            if was_written_last and time.monotonic() - time_s < self._timing.max_save_s:
                yield entry.path, Writing(time_s, time_s, closed_s=time_s)

    def _note(self, event: Event) -> None:
        size, is_log = 0, event.path in self._logs
        if event.kind is Kind.CLOSED and not is_log:
            if event.path not in self.saves.open and len(self.closed_silently) < MAX_CHANGED_PATHS:
                self.closed_silently.add(event.path)
            with contextlib.suppress(OSError):
                size = os.lstat(self._tree.locate(event.path)).st_size
        if event.kind is not Kind.WRITTEN and (event.path in self._tails or self._is_rewritten(event.path)):
            self._follow_appends(event, size)
        if not self._is_touch(event):
            self.saves.note(event, time.monotonic(), size)
        self.note_changed(event.path)
        self.disturbances += not is_log
        if event.kind in (Kind.WRITTEN, Kind.CLOSED) and len(self.written) < MAX_CHANGED_PATHS:
            self.written.add(event.path)

    def _is_touch(self, event: Event) -> bool:
        """Return whether an event has only touched an empty file, as a job does with its heartbeat file."""
        if event.kind in (Kind.CHANGED, Kind.CLOSED) and event.path not in self.saves.open:
            with contextlib.suppress(OSError):
                status = os.lstat(self._tree.locate(event.path))
                return stat.S_ISREG(status.st_mode) and not status.st_size
        return False

    def _is_rewritten(self, path: str) -> bool:
        return path in self.saves.open and not self.saves.open[path].is_new

    def _follow_appends(self, event: Event, size: int) -> None:
        """Recognize a log that its program opens again for each line: it is text that has grown, and kept its end."""
        path, logs = event.path, self.saves.reopened_logs
        (earlier_size, earlier_tail), was_log = self._tails.pop(path, (0, b"")), path in logs
        logs.discard(path)
        if event.kind is not Kind.CLOSED or len(self._tails) >= MAX_FINISHED:
            return
        with contextlib.suppress(OSError), open(self._tree.open(path), "rb", buffering=0) as file:
            self._tails[path] = size, read_tail(file.fileno(), size)
            has_kept_end = bool(earlier_tail) and read_tail(file.fileno(), earlier_size) == earlier_tail
            # Events are read in batches, so several closes can find the same size.
            has_grown = earlier_size < size < earlier_size + LARGE_BYTES or (was_log and size == earlier_size)
            if has_kept_end and has_grown and is_text(earlier_tail):
                logs.add(path)

    def _is_outside(self, path: str) -> bool:
        parents = PurePosixPath(path).parents[:-1]
        marks = (Path(self._tree.root, parent, name) for parent in parents for name in self._tree.refusals)
        return any(map(os.path.lexists, marks)) or any(self._tree.is_left_out(str(each)) for each in (path, *parents))

    def _read_if_open(self, path: str, known: OpenFile | None) -> bytes | None:
        """Return the start of a file that is open for writing, or None. Only its owner can ask the kernel that."""
        with contextlib.suppress(OSError), open(self._tree.open(path), "rb", buffering=0) as file:
            is_owner = os.geteuid() in (0, os.fstat(fd := file.fileno()).st_uid)
            if is_open_for_writing(fd) if is_owner else known:
                return read_start(fd)
        return None
