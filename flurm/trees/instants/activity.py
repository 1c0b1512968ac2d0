"""The record of the writes to a directory, from the kernel's events and from the open files of a job."""

import contextlib
import os
import stat
import threading
import time
from collections.abc import Collection, Iterable
from pathlib import Path, PurePosixPath

from flurm.trees.instants.events import Event, Kind, Watches
from flurm.trees.instants.open_files import (
    LARGE_BYTES,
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
from flurm.trees.instants.saves import MAX_FINISHED, Saves, Writing
from flurm.trees.instants.verdict import Evidence, Write
from flurm.trees.walking import Tree, is_open_for_writing

MAX_CHANGED_PATHS = 100_000
"""Beyond this, everything counts as changed."""
MAX_EXAMINED = 100
MAX_EVIDENCE = 200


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
        self.unwritten: set[str] = set()
        """The large files that have been saved, and whose data the kernel has not been asked to write yet."""
        self._evidence_key: object = None
        for entry in tree.walk():
            self.saves.note_size(entry.path, entry.size)

    def read_events(self) -> None:
        """Take in what the kernel has reported."""
        for event in self.watches.read():
            self._note(event)

    def note_changed(self, path: str) -> None:
        """Note that anything at or below a path may have changed."""
        self.last_event += 1
        self.changed[path if len(self.changed) < MAX_CHANGED_PATHS else ""] = self.last_event
        self.behind_since_s = self.behind_since_s or time.monotonic()

    def note_stopped(self, doubtful: Iterable[str]) -> None:
        """Note that no process is left, and that some files have to be read again whatever their times say."""
        self.read_events()
        self.open_files = {}
        self.assign_roles()
        self.saves.reopened_logs.clear()
        self.written.update(doubtful)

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
            if (opened := self._read_if_open(path, known)) is not None:
                writing = before or self.saves.begin(path, now_s)
                start, writing.size = opened
                writing.access = known.access if known else Access.WRITE
                role = role_of(path, start, writing.access, now_s - writing.since_s, self._timing)
                writing.role = Role.LIVE if role is Role.SAVE and writing.is_trace else role
            elif before:
                self.read_events()  # If it has been closed just now, that counts.
                if writings.get(path) is before:
                    del writings[path]

    def list_roles(self) -> dict[str, Role]:
        """Return the role of each file that is in use."""
        roles = dict.fromkeys(self.saves.reopened_logs, Role.LOG)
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

    def read_evidence(self) -> Evidence | None:
        """Return what is known of the last saves, or None if that is as at the last call."""
        saves, offset_s = self.saves, time.time() - time.monotonic()
        last = [*saves.finished.items()][-MAX_EVIDENCE:] + [*saves.open.items()][-MAX_EVIDENCE:]
        logs = {path for path, writing in last if writing.role is not Role.SAVE} | saves.reopened_logs
        writes = {path: writing for path, writing in last if path not in logs}
        key = logs, [(path, writing.since_s, writing.closed_s) for path, writing in writes.items()]
        if key == self._evidence_key:
            return None
        self._evidence_key = key

        def describe(writing: Writing) -> Write:
            closed_s = None if writing.closed_s is None else writing.closed_s + offset_s
            return Write(writing.since_s + offset_s, closed_s, writing.is_new, writing.size_before)

        due_s = max(0, saves.rounds.next_file_due_s + offset_s)
        half_saved = [*saves.rounds.current] if due_s else []
        return Evidence(
            {path: describe(writing) for path, writing in writes.items()},
            sorted(logs),
            half_saved,
            due_s,
            saves.list_regrown(),
        )

    def _note(self, event: Event) -> None:
        is_log = event.path in self._logs
        size = 0 if is_log or event.kind not in (Kind.CLOSED, Kind.CHANGED) else self._measure(event.path)
        if event.kind is Kind.CLOSED and not is_log:
            if event.path not in self.saves.open and len(self.closed_silently) < MAX_CHANGED_PATHS:
                self.closed_silently.add(event.path)
        elif event.kind is Kind.CHANGED and event.path not in self.saves.open:  # It may have been renamed to this.
            self.saves.note_size(event.path, size)
        if size >= LARGE_BYTES and len(self.unwritten) < MAX_FINISHED:
            self.unwritten.add(event.path)
        if event.kind is not Kind.WRITTEN and (event.path in self._tails or self._is_rewritten(event.path)):
            self._follow_appends(event, size)
        if not self._is_touch(event):
            self.saves.note(event, time.monotonic(), size)
            if (writing := self.saves.open.get(event.path)) and writing.size_before and not writing.was_shorter:
                writing.was_shorter = self._measure(event.path) < writing.size_before
        self.note_changed(event.path)
        self.disturbances += not is_log
        if event.kind in (Kind.WRITTEN, Kind.CLOSED) and len(self.written) < MAX_CHANGED_PATHS:
            self.written.add(event.path)

    def _measure(self, path: str) -> int:
        return self._tree.look_at(path, 0, lists=False)[0].size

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

    def _read_if_open(self, path: str, known: OpenFile | None) -> tuple[bytes, int] | None:
        """Return the start and the size of a file that is open for writing. Only its owner can ask the kernel that."""
        with contextlib.suppress(OSError), open(self._tree.open(path), "rb", buffering=0) as file:
            status = os.fstat(fd := file.fileno())
            if is_open_for_writing(fd) if os.geteuid() in (0, status.st_uid) else known:
                return read_start(fd), status.st_size
        return None
