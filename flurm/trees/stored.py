"""A generation on a holder as the source of a transfer. Every blob is checked against its name."""

import errno
import posixpath
from collections import deque
from collections.abc import Collection, Container, Iterable, Iterator, Sequence
from concurrent.futures import Future
from typing import NamedTuple

from flurm.trees import blobs, listing
from flurm.trees.calls import MAX_IN_FLIGHT, Call, CopyError
from flurm.trees.listing import BLOB_BYTES, HELD, LINK, Entry, Piece
from flurm.trees.messages import Found
from flurm.trees.source import IsHeld, Selection, holds_nothing
from flurm.trees.walking import TEMP_PREFIX
from flurm.util.disk_space import FILE_OVERHEAD_BYTES
from flurm.util.threads import create_thread_pool
from protocol.job_directory import SUBMISSION_NAME

MAX_WAITING_ENTRIES, MAX_LINKS = 5000, 8


class StoredTree(NamedTuple):
    """The `Source` with the generation that has these pages. `call` must be thread-safe. Methods raise CopyError."""

    call: Call
    pages: Sequence[str]
    root: str = "/"
    """The path of the directory that was copied, by which a selection may name it."""
    hidden: Container[str] = ()
    """The paths that are read only if they are the source itself."""
    dropped: Collection[str] = ()
    """The files and directories that count as absent."""

    def entries(self) -> Iterator[Entry]:
        """Yield the whole listing."""
        try:
            pages = map(listing.decode_page, blobs.fetch_all(self.call, self.pages))
            entries = listing.check_order(entry for page in pages for entry in page)
            yield from filter(self._is_kept, entries) if self.dropped else entries
        except CopyError as error:
            raise _name_damage(error, "the list of files") from None
        except (ValueError, RecursionError) as error:
            raise CopyError(errno.EINVAL, f"the listing of the copy is invalid: {error}") from None

    def _is_kept(self, entry: Entry) -> bool:
        return not any(listing.is_within(entry.path, path) for path in self.dropped)

    def select(self, selection: Selection, links: int = MAX_LINKS) -> Iterator[Entry]:
        """Yield the selected entries and those in them. As on a node, a link that is named is followed."""
        wanted = posixpath.normpath(posixpath.join(self.root, selection.directory, selection.pattern))
        prefix = posixpath.dirname(wanted).rstrip("/") + "/"
        for entry in self.entries():
            absolute = posixpath.join(self.root, entry.path).rstrip("/")
            path = absolute.removeprefix(prefix)
            if entry.kind == LINK and links and listing.is_within(wanted, absolute):
                real = posixpath.normpath(posixpath.join(posixpath.dirname(absolute), entry.target))
                if listing.is_within(real, self.root.rstrip("/")):
                    target = Selection(*posixpath.split(real + wanted.removeprefix(absolute)))
                    for found in self.select(target, links - 1):
                        is_renamed = absolute == wanted
                        renamed = selection.pattern + found.path.removeprefix(target.pattern)
                        yield found._replace(path=renamed) if is_renamed else found
                    return
            is_selected = path != absolute and selection.matches(path.partition("/")[0])
            is_withheld = entry.path in self.hidden and path != selection.pattern
            if is_selected and not is_withheld and SUBMISSION_NAME not in entry.path.split("/"):
                yield entry._replace(path=path)

    def find(self, selection: Selection) -> Found:
        """Say whether the tree has anything that is selected."""
        names = [entry.path for entry in self.select(selection) if "/" not in entry.path]
        return Found(" ".join(self.pages) if names else "", names == [selection.pattern])

    def measure(self, selection: Selection) -> int:
        """Return about how much space a copy of the selection takes."""
        return sum(entry.size + FILE_OVERHEAD_BYTES for entry in self.select(selection))

    def list_entries(self, selection: Selection, depth: int) -> Iterator[Entry]:
        """Yield the selected entries, and those up to `depth` levels inside them."""
        return (entry for entry in self.select(selection) if entry.path.count("/") <= depth)

    def read(
        self, selection: Selection, marker: str = TEMP_PREFIX, name: str = "", is_held: IsHeld = holds_nothing
    ) -> Iterator[Piece]:
        """Yield the selected entries and what is in them."""
        entries = self.select(selection)
        return self.read_entries(Entry(HELD, each.path) if is_held(each) else each for each in entries)

    def read_entries(self, entries: Iterable[Entry]) -> Iterator[Piece]:
        """Yield the pieces of entries, while later blobs are fetched. One without blobs has one empty piece."""
        waiting: deque[tuple[Entry, int, Future[bytes] | None]] = deque()
        recent: dict[str, Future[bytes]] = {}
        started: deque[int] = deque()
        """The numbers of the waiting pieces that have started a request."""
        done = 0
        with create_thread_pool("reads a copy", MAX_IN_FLIGHT) as pool:
            for entry in entries:
                for index, name in enumerate(entry.blob_names() or [""]):
                    if name:
                        if (blob := recent.pop(name, None)) is None:
                            blob = pool.submit(blobs.fetch, self.call, name)
                            started.append(done + len(waiting))
                        recent[name] = blob
                        if len(recent) > MAX_IN_FLIGHT:
                            del recent[next(iter(recent))]
                    waiting.append((entry, index * BLOB_BYTES, recent.get(name)))
                    while len(started) > MAX_IN_FLIGHT or len(waiting) > MAX_WAITING_ENTRIES:
                        yield _finish_piece(*waiting.popleft())
                        if started and started[0] == done:
                            started.popleft()
                        done += 1
            while waiting:
                yield _finish_piece(*waiting.popleft())


def _finish_piece(entry: Entry, offset: int, blob: Future[bytes] | None) -> Piece:
    length = min(BLOB_BYTES, entry.size - offset) if entry.has_content else 0
    try:
        data = memoryview(blob.result() if blob else b"")[entry.offset : entry.offset + length]
    except CopyError as error:
        raise _name_damage(error, entry.path) from None
    if len(data) != length:
        raise CopyError(blobs.DAMAGED, f"{entry.path} is damaged: a stored part has the wrong size")
    return entry, offset, data


def _name_damage(error: CopyError, what: str) -> CopyError:
    """Return an error that says what is damaged, if that is its cause."""
    return CopyError(error.number, f"{what} is damaged: {error}") if error.number == blobs.DAMAGED else error
