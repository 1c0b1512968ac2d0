"""The changes in a tree, from Linux's inotify. It reports no write through a memory map."""

import contextlib
import enum
import errno
import os
import struct
from collections.abc import Iterator
from typing import NamedTuple

from flurm.portable import IS_LINUX, syscalls
from flurm.trees.listing import DIRECTORY, FILE, is_within
from flurm.trees.walking import Tree, is_open_for_writing

_MODIFY, _ATTRIB, _CLOSE_WRITE, _MOVED_FROM, _MOVED_TO, _CREATE, _DELETE = 0x2, 0x4, 0x8, 0x40, 0x80, 0x100, 0x200
_OVERFLOW, _IGNORED, _IS_DIRECTORY = 0x4000, 0x8000, 0x40000000
_ONLY_DIRECTORY, _DONT_FOLLOW, _NOT_UNLINKED = 0x1000000, 0x2000000, 0x4000000
_MASK = _MODIFY | _ATTRIB | _CLOSE_WRITE | _MOVED_FROM | _MOVED_TO | _CREATE | _DELETE | _ONLY_DIRECTORY | _NOT_UNLINKED
_HEADER = struct.Struct("iIII")


class Kind(enum.Enum):
    """The kind of a change to a path."""

    CREATED = enum.auto()
    WRITTEN = enum.auto()
    CLOSED = enum.auto()
    REMOVED = enum.auto()
    CHANGED = enum.auto()
    """Anything else, also inside it."""
    UNKNOWN = enum.auto()
    """Anything may have happened anywhere."""


class Event(NamedTuple):
    """One change."""

    kind: Kind
    path: str


_KINDS = {
    _CREATE: Kind.CREATED,
    _MODIFY: Kind.WRITTEN,
    _CLOSE_WRITE: Kind.CLOSED,
    _DELETE: Kind.REMOVED,
    _MOVED_FROM: Kind.REMOVED,
}


class Watches:
    """The watches on a tree's directories. Without `is_complete`, changes can be found only by scanning."""

    def __init__(self, tree: Tree) -> None:
        """Watch a tree as far as the system's limits allow. Raises OSError if it cannot be read."""
        self._tree, self._paths, self._fd = tree, dict[int, str](), -1
        self._device = os.stat(tree.root).st_dev  # noqa: PTH116
        with contextlib.suppress(OSError):
            self._fd = syscalls.call_libc("inotify_init1", os.O_NONBLOCK | os.O_CLOEXEC) if IS_LINUX else -1
        for _ in self._watch(""):
            pass

    @property
    def is_complete(self) -> bool:
        """Whether every directory is watched."""
        return self._fd >= 0

    @property
    def fds(self) -> list[int]:
        """The descriptors that become readable with an event."""
        return [self._fd] if self.is_complete else []

    def close(self) -> None:
        """Give all watches back."""
        fd, self._fd = self._fd, -1
        if fd >= 0:
            os.close(fd)

    def read(self) -> Iterator[Event]:
        """Yield the events that the kernel has queued."""
        try:
            data = os.read(self._fd, 8 << 20) if self.is_complete else b""
        except BlockingIOError:
            return
        position, recent = 0, dict[bytes, None]()
        while position < len(data):
            watch, mask, _, length = _HEADER.unpack_from(data, position)
            raw = data[position : (position := position + _HEADER.size + length)]
            if mask != _MODIFY:
                recent.clear()
            elif raw in recent:  # A busy program repeats this thousands of times.
                continue
            recent[raw] = None
            yield from self._translate(watch, mask, os.fsdecode(raw[_HEADER.size :].rstrip(b"\0")))

    def _translate(self, watch: int, mask: int, name: str) -> Iterator[Event]:
        if mask & _OVERFLOW:
            yield from self._watch("")
            yield Event(Kind.UNKNOWN, "")
        if mask & _IGNORED:
            self._paths.pop(watch, None)
        if not name or (directory := self._paths.get(watch)) is None:
            return
        if self._tree.is_left_out(path := f"{directory}/{name}" if directory else name):
            return
        if directory and name in self._tree.refusals:
            self._forget(directory)
            yield Event(Kind.REMOVED, directory)
        elif not mask & _IS_DIRECTORY:
            yield Event(_KINDS.get(mask, Kind.CHANGED), path)
            yield from self._find_writer(path) if mask & _MOVED_TO else ()
        elif mask & (_MOVED_FROM | _DELETE):
            if mask & _MOVED_FROM:
                self._forget(path)
            yield Event(Kind.REMOVED, path)
        else:
            yield Event(Kind.CHANGED, path)
            yield from self._watch(path, mask)

    def _watch(self, path: str, cause: int = 0) -> Iterator[Event]:
        """Watch a directory and those in it. If it has just appeared, report the saves that began before that."""
        try:
            location, mask = os.fsencode(self._tree.locate(path)), _MASK | (_DONT_FOLLOW if path else 0)
            watch = syscalls.call_libc("inotify_add_watch", self._fd, location, mask) if self.is_complete else None
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.ENOMEM):
                self.close()
                yield Event(Kind.UNKNOWN, "")
            return
        if watch is None or self._tree.look_at(path, self._device)[0].kind != DIRECTORY:
            return
        self._paths[watch] = path
        with contextlib.suppress(OSError), os.scandir(location) as entries:  # It has been removed.
            for entry in list(entries):
                if self._tree.is_left_out(inner := f"{path}/{os.fsdecode(entry.name)}".removeprefix("/")):
                    continue
                if entry.is_dir(follow_symlinks=False):
                    yield from self._watch(inner, cause)
                elif cause & (_CREATE | _MOVED_TO):
                    yield from self._find_writer(inner, is_new=bool(cause & _CREATE))

    def _find_writer(self, path: str, *, is_new: bool = False) -> Iterator[Event]:
        if self._tree.look_at(path, self._device)[0].kind == FILE:
            with contextlib.suppress(OSError), open(self._tree.open(path), "rb", buffering=0) as file:
                if is_open_for_writing(file.fileno()):
                    yield Event(Kind.CREATED, path)
                elif is_new:
                    yield from (Event(Kind.CREATED, path), Event(Kind.CLOSED, path))

    def _forget(self, top: str) -> None:
        for watch in [watch for watch, path in self._paths.items() if is_within(path, top)]:
            del self._paths[watch]
            with contextlib.suppress(OSError):
                syscalls.call_libc("inotify_rm_watch", self._fd, watch)
