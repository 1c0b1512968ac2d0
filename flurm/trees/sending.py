"""Makes generations from a directory, with the permissions of the calling process.

A `Draft` is the listing of the next generation. `compare` finds how a directory, or some paths in it, differ from the
draft, and `apply` sends those changes. Only the pages that they touch are rewritten, so the cost follows the change.
"""

import bisect
import contextlib
import errno
import os
from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from compression import zstd
from functools import lru_cache, partial
from itertools import chain, groupby, islice
from typing import NamedTuple

from msgspec.structs import replace

from flurm.trees import blobs, listing
from flurm.trees.calls import Call, CopyError
from flurm.trees.listing import (
    BLOB_BYTES,
    DIRECTORY,
    FAILED,
    FILE,
    MAX_PACKED_BYTES,
    OMITTED,
    ORIGINAL,
    SKIPPED,
    Entry,
    Head,
    is_within,
    sort_key,
)
from flurm.trees.messages import Commit, Discard, GetHead
from flurm.trees.packing import ChangedError, Outbox, Packer, Read, read_closed_file
from flurm.trees.walking import Tree

MAX_FOLLOWED_CHANGES = 100_000
"""Among so many changes, a small file that has been renamed keeps its blob."""
LOST = -1
"""The `ctime_ns` of an entry whose blobs the holder has lost. It makes the file count as changed."""


class Change(NamedTuple):
    """A path whose entry is `new` in the directory and `old` in the draft. None means that there is none."""

    path: str
    new: Entry | None
    old: Entry | None


OnFailure = Callable[[Change, Exception], Entry | None]
"""Gets a file that could not be read. It raises, or returns the entry that stands for the file."""


class _Moves(NamedTuple):
    """The earlier entries and the inodes by which a small file is recognized after a rename."""

    departed: dict[tuple[int, int, int], Entry]
    """The earlier entries of the changed paths, by inode, size and digest."""
    kept_inodes: set[int]

    @classmethod
    def of(cls, changes: Sequence[Change]) -> _Moves:
        earlier = (change.old for change in changes if change.old and change.old.ctime_ns != LOST)
        departed = {(entry.inode, entry.size, entry.digest): entry for entry in earlier}
        return cls(departed, {change.new.inode for change in changes if change.new})


class _Page(NamedTuple):
    first_key: str
    name: str
    packed: bytes
    omitted: tuple[tuple[str, str], ...]

    @classmethod
    def of(cls, name: str, entries: Sequence[Entry], page: bytes) -> _Page:
        omitted = tuple((entry.path, entry.target) for entry in entries if entry.kind == OMITTED)
        return cls(sort_key(entries[0].path), name, zstd.compress(page, 1), omitted)


class Draft:
    """A listing whose blobs the holder has, or is about to get. Methods raise CopyError or OSError."""

    def __init__(self, outbox: Outbox, pages: Iterable[str] = ()) -> None:
        """Begin with the generation that has these pages, as far as it is intact."""
        self.outbox, self._pages = outbox, list[_Page]()
        self._decode = lru_cache(16)(lambda page: listing.decode_page(zstd.decompress(page.packed)))
        try:
            for name in pages:
                self._load(name)
        except CopyError as error:
            if error.number != blobs.DAMAGED:
                raise

    @property
    def pages(self) -> list[str]:
        """The names of the pages."""
        return [page.name for page in self._pages]

    def entries(self, top: str = "") -> Iterator[Entry]:
        """Yield the entry with a path, and those in it."""
        key, pages = sort_key(top), self._pages
        for page in islice(pages, self._find_page(top), None):
            entries = self._decode(page)
            for entry in islice(entries, bisect.bisect_left(entries, key, key=lambda each: sort_key(each.path)), None):
                if not is_within(entry.path, top):
                    return
                yield entry

    def list_omitted(self) -> Iterator[tuple[str, str]]:
        """Yield the path of each entry without its content, and the reason."""
        return (pair for page in self._pages for pair in page.omitted)

    def find(self, path: str) -> Entry | None:
        """Return the entry with a path."""
        return next((entry for entry in islice(self.entries(path), 1) if entry.path == path), None)

    def compare(self, found: Iterable[Entry], top: str = "", written: Container[str] = ()) -> Iterator[Change]:
        """Yield the differences at and below `top`. Files that have been `written` differ whatever their times say."""
        for new, old in listing.pair_up((entry for entry in found if entry.kind != SKIPPED), self.entries(top)):
            if new is None or old is None:
                yield Change((new or old or Entry()).path, new, old)
            elif new[1:8] != old[1:8] or (
                new.path in written if new.has_content and old.has_content else new.kind != old.kind
            ):
                yield Change(new.path, new, old)

    def apply(self, changes: Iterable[Change], read: Read, on_failure: OnFailure) -> None:
        """Send changes, which are in order, and replace the pages that they touch."""
        remaining = iter(changes)
        first = list(islice(remaining, MAX_FOLLOWED_CHANGES))
        moves = _Moves.of(first)
        new_pages, next_unchanged = list[_Page](), 0
        for index, page_changes in groupby(chain(first, remaining), key=lambda change: self._find_page(change.path)):
            new_pages += self._pages[next_unchanged:index]
            new_pages += self._rewrite_page(index, page_changes, moves, read, on_failure)
            next_unchanged = index + 1
        self.outbox.flush()
        self._pages = [*new_pages, *self._pages[next_unchanged:]]

    def _rewrite_page(
        self, index: int, changes: Iterable[Change], moves: _Moves, read: Read, on_failure: OnFailure
    ) -> Iterator[_Page]:
        """Send the changes to one page, and yield the pages that replace it."""
        entries = self._decode(self._pages[index]) if self._pages else []
        emptied_packs: set[str] = set()
        for items in listing.paginate(_merge(entries, changes, emptied_packs, moves.kept_inodes)):
            if page := self._send_page(items, Packer(self.outbox, moves.departed), read, on_failure, emptied_packs):
                yield page

    def _find_page(self, path: str) -> int:
        return max(0, bisect.bisect_right(self._pages, sort_key(path), key=lambda page: page.first_key) - 1)

    def _load(self, name: str) -> None:
        entries = listing.decode_page(blobs.fetch(self.outbox.call, name))
        needed = {blob for entry in entries for blob in entry.blob_names()}
        if lost := set(blobs.find_missing(self.outbox.call, needed)):
            entries = [each if lost.isdisjoint(each.blob_names()) else each._replace(ctime_ns=LOST) for each in entries]
        self._pages.append(_Page.of(name, entries, listing.encode_page(entries)))

    def _send_page(
        self,
        items: Sequence[tuple[Entry, Change | None]],
        packer: Packer,
        read: Read,
        on_failure: OnFailure,
        emptied: Container[str],
    ) -> _Page | None:
        large = (entry for entry, change in items if change and entry.size > MAX_PACKED_BYTES and not entry.target)
        self.outbox.expected_bytes = sum(entry.size - len(entry.blobs) * BLOB_BYTES for entry in large)
        sparse, entries = self._fetch_sparse_packs(items, emptied), list[Entry]()
        for entry, change in items:
            if change and entry.has_content:
                try:
                    entries.append(packer.add(entry, read(entry)))
                except (ChangedError, PermissionError) as error:
                    entries += filter(None, [on_failure(change, error)])
            elif entry.blobs and (pack := sparse.get(entry.blobs[0])):
                entries.append(packer.add(entry, [pack[entry.offset : entry.offset + entry.size]]))
            else:
                entries.append(entry)
        packer.finish()
        if not entries:
            return None
        page = listing.encode_page(entries)
        return _Page.of(self.outbox.add(blobs.digest_of(page), page), entries, page)

    def _fetch_sparse_packs(
        self, items: Sequence[tuple[Entry, Change | None]], emptied: Container[str]
    ) -> dict[str, bytes]:
        """Return the packs that are now mostly taken up by files that have been replaced."""
        used = Counter[str]()
        for entry, change in items:
            if not change and entry.blobs and entry.blobs[0] in emptied:
                used[entry.blobs[0]] += entry.size
        names = [name for name, size in used.items() if 4 * size + 65536 < int(name.partition(".")[2] or 0)]
        return {name: blobs.fetch(self.outbox.call, name) for name in names}


def _merge(
    entries: Sequence[Entry], changes: Iterable[Change], emptied: set[str], kept_inodes: Container[int]
) -> Iterator[tuple[Entry, Change | None]]:
    """Yield the entries of a page after its changes, and collect the packs that lose a file."""
    position = 0
    for change in changes:
        end = bisect.bisect_left(entries, sort_key(change.path), position, key=lambda entry: sort_key(entry.path))
        yield from ((entry, None) for entry in entries[position:end])
        position = end + (end < len(entries) and entries[end].path == change.path)
        if (old := change.old) and old.size <= MAX_PACKED_BYTES and (change.new or old.inode not in kept_inodes):
            emptied.update(old.blobs)
        if change.new:
            yield change.new, change
    yield from ((entry, None) for entry in entries[position:])


def omit(entry: Entry, reason: str) -> Entry:
    """Return the entry that stands for something which a generation leaves out."""
    return Entry(OMITTED, entry.path, target=reason)


def mark_original(versions: Mapping[str, Sequence[int]], entry: Entry) -> Entry:
    """Return an entry, with `ORIGINAL` if it still has the version that is recorded for its path."""
    is_original = entry.kind == FILE and tuple(versions.get(entry.path, ())) == entry.version
    return entry._replace(target=entry.target + ORIGINAL) if is_original else entry


def commit(draft: Draft, request: Commit) -> Head:
    """Make a draft the current generation. Raises CopyError."""
    return draft.outbox.call(replace(request, pages=draft.pages))


@contextlib.contextmanager
def freeing_space(call: Call) -> Iterator[None]:
    """Run a block that sends blobs. If the holder has no room, delete those that belong to no generation."""
    try:
        yield
    except CopyError as error:
        if error.number == errno.ENOSPC:
            with contextlib.suppress(CopyError):
                call(Discard())
        raise


def send_tree(
    tree: Tree,
    call: Call,
    request: Commit = Commit(),  # noqa: B008
    read: Read | None = None,
    progress: Callable[[int], None] = lambda size: None,
) -> Head:
    """Make a generation of a tree that nobody writes to. Raises ChangedError, CopyError or OSError."""
    with freeing_space(call):
        draft = Draft(Outbox(call, progress), call(GetHead()).pages)
        draft.apply(draft.compare(map(require_readable, tree.walk())), read or partial(read_closed_file, tree), give_up)
        return commit(draft, request)


def require_readable(entry: Entry) -> Entry:
    """Return an entry of a walk, or raise OSError if it could not be read."""
    if entry.kind == FAILED:
        raise OSError(errno.EACCES, entry.target, entry.path)
    return entry


def give_up(change: Change, error: Exception) -> None:
    """Raise the error. This is the `on_failure` of a generation that must have every file."""
    raise error


def compare_paths(
    draft: Draft, tree: Tree, paths: Iterable[str], written: Container[str], adjust: Callable[[Entry], Entry]
) -> list[Change]:
    """Return the differences in some paths and the directories above them, in order. `adjust` sees each entry found."""
    tops, parents, device = set(paths), dict[str, Change | None](), os.stat(tree.root).st_dev  # noqa: PTH116
    for path in list(tops):
        while path and (path := path.rpartition("/")[0]) not in parents:
            new, old = adjust(tree.look_at(path, device, lists=False)[0]), draft.find(path)
            parents[path] = None if old and new[:8] == old[:8] else Change(path, new, old)
            if not (old and new.kind == old.kind == DIRECTORY and new.inode == old.inode) or tree.is_left_out(path):
                tops.add(path)
    outermost = {top for top in tops if not any(parent in tops for parent in _list_parents(top))}
    changes = [change for top in outermost for change in draft.compare(map(adjust, tree.walk(top)), top, written)]
    above = {parent for top in outermost for parent in _list_parents(top)}
    changes += filter(None, (parents[parent] for parent in above))
    return sorted(changes, key=lambda change: sort_key(change.path))


def _list_parents(path: str) -> Iterator[str]:
    while path:
        yield (path := path.rpartition("/")[0])
