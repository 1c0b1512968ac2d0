"""Turns the content of files into blobs, and sends those that the holder lacks."""

import errno
import os
from collections.abc import Callable, Iterable, Iterator, Mapping

from flurm.trees import blobs
from flurm.trees.calls import Call
from flurm.trees.listing import BLOB_BYTES, MAX_NAMED_CHUNKS, MAX_PACKED_BYTES, ORIGINAL, Entry
from flurm.trees.messages import Discard, Put, Reserve
from flurm.trees.walking import Tree, describe, is_open_for_writing, read_at

WINDOW_BYTES = 2 * BLOB_BYTES
"""How much is hashed before the holder is asked what it lacks."""

Read = Callable[[Entry], Iterable[bytes]]
"""Yields the content of a file as its entry describes it, in chunks of `BLOB_BYTES`. Raises ChangedError or OSError.

It leaves out the first chunks if the entry has their blobs already.
"""


class ChangedError(Exception):
    """A file was being written, so it could not be read as it had been listed."""

    def __init__(self, path: str) -> None:
        """Store the file's path in the tree."""
        super().__init__(f"{path or '.'} changed while it was being copied")
        self.path = path


def read_closed_file(tree: Tree, entry: Entry, is_open: Callable[[int], bool] = is_open_for_writing) -> Iterator[bytes]:
    """Read a file that nobody is writing to. This is a `Read`."""
    try:
        fd = tree.open(entry.path)
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
            raise ChangedError(entry.path) from None
        raise
    try:
        if is_open(fd) or describe(entry.path, os.fstat(fd)).version != entry.version:
            raise ChangedError(entry.path)
        yield from read_chunks(fd, entry)
    finally:
        os.close(fd)


def read_chunks(fd: int, entry: Entry) -> Iterator[bytes]:
    """Read an opened file, which may be renamed or deleted meanwhile, but not changed. Raises as a `Read` does."""
    for offset in range(0, entry.size, BLOB_BYTES):
        chunk, status = read_at(fd, offset, min(BLOB_BYTES, entry.size - offset)), os.fstat(fd)
        if (status.st_mtime_ns, status.st_size) != (entry.mtime_ns, entry.size):
            raise ChangedError(entry.path)
        yield chunk


class Outbox:
    """The blobs that are on their way to one copy. Methods raise CopyError."""

    def __init__(self, call: Call, progress: Callable[[int], None] = lambda size: None) -> None:
        """Prepare to send to an opened copy. `progress` gets the size of each blob that is added."""
        self.call, self._progress = call, progress
        self.blobs: dict[str, bytes] = {}
        self.expected_bytes = 0
        """How much is still to come. If the holder lacks some of it, it is first asked whether it has that room."""
        self.added_bytes = self._waiting_bytes = 0

    def add(self, name: str, data: bytes) -> str:
        """Take a blob, and return its name."""
        self.blobs[name] = data
        self.added_bytes += len(data)
        self._waiting_bytes += len(data)
        if self._waiting_bytes >= WINDOW_BYTES or len(self.blobs) == blobs.MAX_NAMES:
            self.flush()
        self._progress(len(data))
        return name

    def flush(self) -> None:
        """Send the blobs that the holder lacks."""
        waiting, self.blobs = self.blobs, {}
        size, self._waiting_bytes = self._waiting_bytes, 0
        for name in blobs.find_missing(self.call, waiting):
            if self.expected_bytes > WINDOW_BYTES:
                expected_bytes, self.expected_bytes = self.expected_bytes, 0
                self.call(Reserve(expected_bytes))
            self.call(Put(name, waiting[name]))
        self.expected_bytes -= size


class Packer:
    """Gives the entries of one page their blobs. Methods raise ChangedError, CopyError or OSError."""

    def __init__(self, outbox: Outbox, moved: Mapping[tuple[int, int, int], Entry]) -> None:
        """Prepare to pack. `moved` has the small files that have left their paths, by inode, size and digest."""
        self._outbox, self._moved = outbox, moved
        # What a job has received is packed by itself, so that all tasks of an array have the same blobs for it.
        self._packs = {is_original: _Pack() for is_original in (False, True)}

    def add(self, entry: Entry, chunks: Iterable[bytes]) -> Entry:
        """Return an entry with its blobs. The name of a pack is there only after `finish`."""
        if entry.size > MAX_PACKED_BYTES:
            return entry._replace(blobs=self._send_chunks(entry, chunks))
        if not (content := b"".join(chunks)):
            return entry
        digest = blobs.digest_of_packed(content)
        if known := self._moved.get((entry.inode, entry.size, digest)):
            return entry._replace(blobs=known.blobs, offset=known.offset, digest=digest)
        if (pack := self._packs[entry.is_marked(ORIGINAL)]).size + entry.size > BLOB_BYTES:
            pack.finish(self._outbox)
        return entry._replace(blobs=pack.names, offset=pack.add(content), digest=digest)

    def finish(self) -> None:
        """Send the packs that are not full."""
        for pack in self._packs.values():
            pack.finish(self._outbox)

    def _send_chunks(self, entry: Entry, chunks: Iterable[bytes]) -> list[str]:
        is_numbered = entry.size > MAX_NAMED_CHUNKS * BLOB_BYTES
        prefix = blobs.digest_of(repr((entry.path, entry.version)).encode())
        names = list(entry.blobs)
        try:
            for index, chunk in enumerate(chunks, len(names)):
                names.append(self._outbox.add(f"{prefix}.{index}" if is_numbered else blobs.digest_of(chunk), chunk))
        except ChangedError:
            if len(names) > 1:
                self._outbox.flush()
                self._outbox.call(Discard(prefix=prefix) if is_numbered else Discard(names))
            raise
        return [prefix] if is_numbered else names


class _Pack:
    """Small files that are to become one blob. Their entries share the list that gets its name."""

    def __init__(self) -> None:
        self.size, self.names, self._contents = 0, list[str](), list[bytes]()

    def add(self, content: bytes) -> int:
        offset, self.size = self.size, self.size + len(content)
        self._contents.append(content)
        return offset

    def finish(self, outbox: Outbox) -> None:
        if self.size:
            data = b"".join(self._contents)
            self.names.append(outbox.add(blobs.name_of_pack(data), data))
        self.size, self.names, self._contents = 0, [], []
