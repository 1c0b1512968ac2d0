"""The holder's side of copies: a private directory with a subdirectory for each.

    NAME/head      its record, which is replaced to commit a generation (`head_files`)
    NAME/blobs/    the blobs of its generations, and of the one that is being sent (`blob_files`)

`flurm.trees.messages` describes its requests.
"""

import contextlib
import errno
import io
import os
import re
import shutil
import threading
import time
from collections.abc import Callable, Container, Iterable
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from flurm.trees import blob_files, blobs
from flurm.trees import messages as m
from flurm.trees.blob_files import BlobFiles
from flurm.trees.calls import Call, CopyError
from flurm.trees.head_files import HEAD, SPARE, HeadFiles
from flurm.trees.listing import BLOB_BYTES, Head, Previous, blobs_of_page
from flurm.util.disk_sync import sync_directory

NAME_PATTERN = "[a-z][A-Za-z0-9_.-]{0,199}"
MIN_RESERVE_BYTES, MAX_RESERVE_BYTES, RESERVE_SHARE = 1 << 30, 50 << 30, 0.1
_LOCKS = [threading.RLock() for _ in range(64)]
_DAMAGED_TEXT = "a stored part fails its checksum; it is repaired once another machine that has these files is up"


def reserve_bytes(disk_bytes: int) -> int:
    """Return how much of a file system copies leave free for everything else."""
    return min(max(int(disk_bytes * RESERVE_SHARE), MIN_RESERVE_BYTES), MAX_RESERVE_BYTES)


def require_room(directory: Path, size: int) -> None:
    """Raise CopyError unless the reserve of a directory's file system stays free after `size` more bytes."""
    disk = os.statvfs(directory)
    free, reserve = disk.f_bavail * disk.f_frsize, reserve_bytes(disk.f_blocks * disk.f_frsize)
    if free - size < reserve:
        text = f"no room: {free >> 20:,} MiB are free in {directory}, and copies leave {reserve >> 20:,} MiB"
        raise CopyError(errno.ENOSPC, text)
    if disk.f_favail < disk.f_files * RESERVE_SHARE / 2:
        raise CopyError(errno.ENOSPC, f"no room: the file system of {directory} is short of inodes")


def make_private(directory: Path) -> None:
    """Create a directory that only this user can enter. It may be the mount point of a new file system."""
    directory.mkdir(0o700, exist_ok=True)
    directory.chmod(0o700)


class Store:
    """The copies on this host. Thread-safe. The caller decides who may perform an operation."""

    def __init__(self, root: Path) -> None:
        """Use this directory, which is created with the first copy."""
        self.root = root

    def names(self) -> list[str]:
        """Return the names of the copies in order."""
        return sorted(path.name for path in self.root.glob("[a-z]*"))

    def head(self, name: str) -> Head | None:
        """Return the head of a copy, or None if there is no such copy. Raises OSError, with DAMAGED if it is that."""
        files = HeadFiles(directory := self._directory(name))
        if (head := files.read()) or not directory.exists():
            return head
        with self._lock(name):
            return files.recover()

    def intact_head(self, name: str) -> Head | None:
        """Like `head`, but return None for a damaged one, which must not stop the work on other copies."""
        try:
            return self.head(name)
        except OSError as error:
            if error.errno != blobs.DAMAGED:
                raise
            return None

    def lacks_head(self, name: str) -> bool:
        """Return whether a copy has lost its head, and has had no commit since. Raises OSError."""
        return HeadFiles(self._directory(name)).awaits_commit(self.intact_head(name) or Head())

    def changed_s(self, name: str, head: Head) -> float:
        """Return the time of a copy's newest files, or of its opening if none has been committed. Raises OSError."""
        try:
            return head.updated_s or (self._directory(name) / HEAD).stat().st_mtime
        except FileNotFoundError:
            return 0

    def remove(self, name: str) -> None:
        """Delete a copy if it exists. Raises OSError."""
        with self._lock(name), contextlib.suppress(FileNotFoundError):
            files = self._files(name, self.intact_head(name) or Head())
            files.delete(files.sizes())  # The head keeps the rest findable.
            (self._directory(name) / SPARE).unlink(missing_ok=True)
            files.forget_damage()
            shutil.rmtree(self._directory(name))

    def measure(self, name: str) -> int:
        """Return the size of a copy's blobs, including those of no generation. Raises OSError."""
        return sum(self._files(name, Head()).sizes().values())

    def check(self, name: str, pause: Callable[[], None], shared_inodes: set[int]) -> None:
        """Reread a copy and record its damage. Blobs in `shared_inodes` are skipped, and added. Raises OSError."""
        with self._lock(name):
            if (head := self.intact_head(name)) is None:
                return
            HeadFiles(self._directory(name)).check_spare(head)
        files = self._files(name, head)
        for blob in filter(blobs.NAME.fullmatch, files.sizes()):
            with contextlib.suppress(FileNotFoundError):
                if (status := files.path(blob).stat()).st_ino not in shared_inodes:
                    shared_inodes.update([status.st_ino] if status.st_nlink > 2 else [])
                    files.read(blob)
                    pause()
        self._find_missing(name)

    def list_damaged(self) -> dict[str, Head]:
        """Return the copies that lack a blob because of damage, or a head, for which they get an empty one.

        Raises OSError.
        """
        names = sorted(path.name for path in (self.root / blob_files.DAMAGED_DIR).glob("[a-z]*"))
        return {name: self.intact_head(name) or Head() for name in names if self._find_missing(name)}

    def delete_unshared(self) -> None:
        """Delete the content that a crash has left without any copy. Raises OSError."""
        for path in (self.root / blob_files.EQUAL_DIR).glob("*/*"):
            blob_files.delete_if_unshared(path)

    def copy(self, name: str) -> Call:
        """Return the way to one copy. It also raises ValueError, for an invalid request."""
        return partial(self._try, name)

    def _try(self, name: str, request: Any, /) -> Any:
        try:
            return self._perform(name, request)
        except OSError as error:
            raise CopyError(error.errno or errno.EIO, f"{self.root}: {error.strerror}") from None

    def _perform(self, name: str, request: m.StoreRequest) -> object:
        match request:
            case m.Open():
                return self._open(name, request)
            case m.GetHead():
                return self._require_head(name)
            case m.Missing(names, owner):
                head = self.intact_head(name)
                files = self._files(name, head or Head(owner))
                has_blob = files.provide if head else files.is_shared
                return m.Names([blob for blob in names if not has_blob(blob)])
            case m.Get():
                return m.Blob(self._get(name, request))
            case m.Commit():
                return self._commit(name, request)
            case m.Create(copies, data):
                contents = io.BytesIO(data)
                return m.Generations([self._create(copy, contents) for copy in copies])
            case m.Reserve(size):
                require_room(self.root, size)
            case m.Put():
                self._put(name, request)
            case m.Discard():
                self._discard(name, request)
        return m.Done()

    def _open(self, name: str, request: m.Open) -> Head:
        with self._lock(name):
            if (head := self.intact_head(name)) is None:
                make_private(self.root)
                require_room(self.root, 0)
            elif head.owner != request.owner:
                raise CopyError(errno.EEXIST, "another user has a copy of this name")
            (self._directory(name) / "blobs").mkdir(0o700, parents=True, exist_ok=True)
            opened = _with_epoch(head or Head(request.owner, request.labels), request.epoch)
            if opened != head:
                self._save(name, opened)
                sync_directory(self.root)
            return opened

    def _put(self, name: str, request: m.Put) -> None:
        if len(request.data) > BLOB_BYTES:
            raise ValueError("the blob is too large")
        require_room(self.root, len(request.data))
        self._files(name, self._require_head(name)).write(request.blob, request.data)

    def _get(self, name: str, request: m.Get) -> bytes:
        files = self._files(name, self.intact_head(name) or Head())
        if (content := files.read(request.blob, checks=not request.is_checked)) is not None:
            return content
        if not self._find_missing(name).isdisjoint({request.blob, HEAD}):
            raise CopyError(blobs.DAMAGED, _DAMAGED_TEXT)
        if (content := files.read(request.blob)) is not None:  # Another copy has supplied it.
            return content
        raise CopyError(errno.ENOENT, "the copy has been replaced or deleted")

    def _commit(self, name: str, request: m.Commit) -> Head:
        with self._lock(name):
            head, pages = _with_epoch(self._require_head(name), request.epoch), request.pages
            made_s = time.time() - request.age_s
            files = self._files(name, head)
            labels = head.labels | request.labels | {"previous": _choose_previous(files, head, request)}
            head = replace(
                head, labels={k: v for k, v in labels.items() if v is not None}, updated_s=made_s, remains=pages
            )
            if request.is_whole:
                head = replace(head, generation=head.generation + 1, made_s=made_s, pages=pages, remains=None)
            sizes = files.sizes()
            shared = [files.provide(page) for page in pages if page not in sizes]
            new = _needed_blobs(files, pages)
            shared += [files.provide(blob) for blob in new - sizes.keys()]
            if not all(shared):
                raise CopyError(errno.ENODATA, "the generation is incomplete")
            sizes = files.sizes() if shared else sizes
            needed = new | _needed_blobs(files, set(head.all_pages) - set(pages))
            sync_directory(files.directory)
            self._save(name, head := replace(head, size=sum(sizes.get(blob, 0) for blob in needed)))
            _delete_unused(files, head, needed, sizes)
            return head

    def _create(self, copy: m.NewCopy, contents: io.BytesIO) -> int:
        puts = [m.Put(name, contents.read(size)) for name, size in copy.blobs]
        try:
            self._open(copy.name, m.Open(copy.owner, 0, copy.labels))
            for put in puts:
                self._put(copy.name, put)
            return self._commit(copy.name, m.Commit(copy.pages, 0, copy.labels, copy.age_s)).generation
        except CopyError as error:
            if error.number == errno.ENOSPC:
                raise
            return 0

    def _discard(self, name: str, request: m.Discard) -> None:
        with self._lock(name):
            files = self._files(name, head := self._require_head(name))
            if self.lacks_head(name):
                return
            if request == m.Discard() and head.previous:
                self._save(name, head := replace(head, labels=head.labels | {"previous": None}))
            chosen = {blob for blob in files.sizes() if blob.startswith(request.prefix)}
            candidates = chosen if request.blobs is None else chosen.intersection(request.blobs)
            _delete_unused(files, head, _needed_blobs(files, head.all_pages), candidates)

    def _find_missing(self, name: str) -> set[str]:
        """Return the blobs that a copy needs and lacks, or `HEAD`, and bring the record of its damage up to date."""
        with self._lock(name):
            if self.lacks_head(name) and self._directory(name).exists():
                return {HEAD}
            files = self._files(name, head := self.head(name) or Head())
            if head.previous and not _is_complete(files, head.previous.pages):  # Nobody can supply it again.
                self._save(name, head := replace(head, labels=head.labels | {"previous": None}))
            needed = _needed_blobs(files, head.all_pages)
            if missing := {blob for blob in needed - files.sizes().keys() if not files.provide(blob)}:
                files.note_missing(missing)
            else:
                files.forget_damage()
            return missing

    def _files(self, name: str, head: Head) -> BlobFiles:
        return BlobFiles(self._directory(name), head.owner)

    def _require_head(self, name: str) -> Head:
        if (head := self.head(name)) is None:
            raise CopyError(errno.ENOENT, "there is no such copy")
        return head

    def _save(self, name: str, head: Head) -> None:
        HeadFiles(self._directory(name)).save(head)

    def _directory(self, name: str) -> Path:
        if not re.fullmatch(NAME_PATTERN, name):
            raise ValueError("the name of the copy is invalid")
        return self.root / name

    def _lock(self, name: str) -> threading.RLock:
        return _LOCKS[hash(name) % len(_LOCKS)]


def _choose_previous(files: BlobFiles, head: Head, request: m.Commit) -> object:
    """Return the label for the earlier generation that a commit leaves, if that is complete."""
    previous = None if request.previous == "drop" else head.previous
    if request.previous == "replace" and request.is_whole and head.pages not in ([], request.pages):
        previous = Previous(head.pages, head.made_s)
    return msgspec.to_builtins(previous) if previous and _is_complete(files, previous.pages) else None


def _is_complete(files: BlobFiles, pages: Iterable[str]) -> bool:
    return _needed_blobs(files, pages) <= files.sizes().keys()


def _with_epoch(head: Head, epoch: int) -> Head:
    if epoch < head.epoch:
        raise CopyError(errno.ESTALE, "a later sender has taken over the copy")
    return replace(head, epoch=epoch)


def _needed_blobs(files: BlobFiles, pages: Iterable[str]) -> set[str]:
    """Return the pages, and the blobs that the intact ones name."""
    needed = set(pages)
    for page in list(needed):
        if (content := files.read(page)) is not None:
            needed.update(blobs_of_page(content))
    return needed


def _delete_unused(files: BlobFiles, head: Head, needed: Container[str], candidates: Iterable[str]) -> None:
    if all(files.path(page).exists() for page in head.all_pages):  # A lost page may need any of them.
        files.delete(blob for blob in candidates if blob not in needed)
