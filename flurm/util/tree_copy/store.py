"""The holder's side of copies: a private directory with a subdirectory for each.

    NAME/head      the `listing.Head` in JSON, which is replaced to commit a generation
    NAME/blobs/    the blobs of its generations, and of the one that is being sent (`blob_files`)

| Operation | Arguments | Effect or reply |
|---|---|---|
| open | owner, epoch, labels | Creates the copy if needed, shuts out senders with a lower epoch, and returns the head |
| head | | Returns the head |
| missing | blobs | Returns the `blobs` that neither it nor another copy of its owner has |
| put | blob | Checks and stores the data of a blob |
| get | blob, is_checked | Returns a blob, which it checks unless the caller does |
| reserve | size | Fails unless there is room for so many bytes |
| commit | pages, epoch, labels, age_s, is_whole | Makes a generation current, or stores it as `remains` |
| discard | blobs | Deletes these blobs, or all, if no generation has them |
| remove | | Deletes the copy |
"""

import contextlib
import errno
import json
import os
import re
import shutil
import threading
import time
from collections.abc import Callable, Container, Iterable
from pathlib import Path

from flurm.util.disk_sync import sync_directory
from flurm.util.file_copy.operations import Fields, Message, encode
from flurm.util.tree_copy import blob_files, blobs
from flurm.util.tree_copy.blob_files import BlobFiles
from flurm.util.tree_copy.calls import BLOB_BYTES, CopyError
from flurm.util.tree_copy.listing import Head, blobs_of_page

NAME_PATTERN = "[a-z][A-Za-z0-9_.-]{0,199}"
READ_OPERATIONS = ("head", "get")
MIN_RESERVE_BYTES, MAX_RESERVE_BYTES, RESERVE_SHARE = 1 << 30, 50 << 30, 0.1
_LOCKS = [threading.Lock() for _ in range(64)]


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
        """Return the head of a copy, or None if there is none. Raises OSError."""
        try:
            return Head(**json.loads((self._directory(name) / "head").read_bytes()))
        except FileNotFoundError, ValueError, TypeError:
            return None

    def changed_s(self, name: str, head: Head) -> float:
        """Return the time of a copy's newest files, or of its opening if none has been committed. Raises OSError."""
        try:
            return head.updated_s or (self._directory(name) / "head").stat().st_mtime
        except FileNotFoundError:
            return 0

    def remove(self, name: str) -> None:
        """Delete a copy if it exists. Raises OSError."""
        with self._lock(name), contextlib.suppress(FileNotFoundError):
            files = self._files(name, self.head(name) or Head())
            files.delete(files.sizes())  # The head keeps the rest findable.
            files.forget_damage()
            shutil.rmtree(self._directory(name))

    def measure(self, name: str) -> int:
        """Return the size of a copy's blobs, including those of no generation. Raises OSError."""
        return sum(self._files(name, Head()).sizes().values())

    def check(self, name: str, pause: Callable[[], None], shared_inodes: set[int]) -> None:
        """Reread a copy and record its damage. Blobs in `shared_inodes` are skipped, and added. Raises OSError."""
        if (head := self.head(name)) is None:
            if (self._directory(name) / "head").exists():
                blob_files.note_damage(self.root)
            return
        files = self._files(name, head)
        for blob in filter(blobs.NAME.fullmatch, files.sizes()):
            with contextlib.suppress(FileNotFoundError):
                if (status := files.path(blob).stat()).st_ino not in shared_inodes:
                    shared_inodes.update([status.st_ino] if status.st_nlink > 2 else [])
                    files.read(blob)
                    pause()
        self._find_missing(name)

    def list_damaged(self) -> dict[str, Head]:
        """Return the copies that lack a blob because of damage. Raises OSError."""
        names = sorted(path.name for path in (self.root / blob_files.DAMAGED_DIR).glob("[a-z]*"))
        return {name: head for name in names if self._find_missing(name) and (head := self.head(name))}

    def delete_unshared(self) -> None:
        """Delete the content that a crash has left without any copy. Raises OSError."""
        for path in (self.root / blob_files.EQUAL_DIR).glob("*/*"):
            blob_files.delete_if_unshared(path)

    def execute(self, name: str, request: Fields, data: bytes) -> bytes:
        """Perform an operation on a copy, and return the encoded reply."""
        try:
            return encode(*_OPERATIONS[request["do"]](self, name, request, data))
        except CopyError as error:
            return error.encode()
        except OSError as error:
            return CopyError(error.errno or errno.EIO, f"{self.root}: {error.strerror}").encode()
        except (ValueError, TypeError, KeyError, OverflowError, RecursionError) as error:
            return CopyError(errno.EINVAL, f"the request is invalid: {error}").encode()

    def _open(self, name: str, request: Fields, data: bytes) -> Message:
        with self._lock(name):
            if (head := self.head(name)) is None:
                make_private(self.root)
                require_room(self.root, 0)
            elif head.owner != request["owner"]:
                raise CopyError(errno.EEXIST, "another user has a copy of this name")
            (self._directory(name) / "blobs").mkdir(0o700, parents=True, exist_ok=True)
            opened = _with_epoch(head or Head(str(request["owner"]), dict(request.get("labels", {}))), request)
            if opened != head:
                self._save(name, opened)
                sync_directory(self.root)
            return opened._asdict(), b""

    def _head(self, name: str, request: Fields, data: bytes) -> Message:
        return self._require_head(name)._asdict(), b""

    def _missing(self, name: str, request: Fields, data: bytes) -> Message:
        files = self._files(name, self.head(name) or Head())
        return {"blobs": [blob for blob in request["blobs"] if not files.provide(blob)]}, b""

    def _reserve(self, name: str, request: Fields, data: bytes) -> Message:
        require_room(self.root, int(request["size"]))
        return {}, b""

    def _put(self, name: str, request: Fields, data: bytes) -> Message:
        if len(data) > BLOB_BYTES:
            raise ValueError("the blob is too large")
        require_room(self.root, len(data))
        self._files(name, self._require_head(name)).write(request["blob"], data)
        return {}, b""

    def _get(self, name: str, request: Fields, data: bytes) -> Message:
        files, blob = self._files(name, self.head(name) or Head()), request["blob"]
        if (content := files.read(blob, checks=not request.get("is_checked"))) is not None:
            return {}, content
        if blob in self._find_missing(name):
            raise CopyError(blobs.DAMAGED, "a stored part is damaged")
        if (content := files.read(blob)) is not None:  # Another copy has supplied it.
            return {}, content
        raise CopyError(errno.ENOENT, "the copy has been replaced or deleted")

    def _commit(self, name: str, request: Fields, data: bytes) -> Message:
        with self._lock(name):
            head, pages = _with_epoch(self._require_head(name), request), list(request["pages"])
            made_s = time.time() - float(request.get("age_s", 0))
            head = head._replace(labels=head.labels | request.get("labels", {}), updated_s=made_s, remains=pages)
            if request.get("is_whole", True):
                head = head._replace(generation=head.generation + 1, made_s=made_s, pages=pages, remains=None)
            files = self._files(name, head)
            new, sizes = _needed_blobs(files, pages), files.sizes()
            if not new <= sizes.keys():
                raise CopyError(errno.ENODATA, "the generation is incomplete")
            needed = new if head.remains is None else new | _needed_blobs(files, head.pages)
            sync_directory(files.directory)
            self._save(name, head := head._replace(size=sum(sizes.get(blob, 0) for blob in needed)))
            _delete_unused(files, head, needed, sizes)
            return head._asdict(), b""

    def _discard(self, name: str, request: Fields, data: bytes) -> Message:
        with self._lock(name):
            files = self._files(name, head := self._require_head(name))
            chosen = (blob for blob in files.sizes() if blob.startswith(request.get("prefix", "")))  # As 0.4.0 asks.
            candidates = set(chosen).intersection(request["blobs"]) if "blobs" in request else set(chosen)
            _delete_unused(files, head, _needed_blobs(files, head.all_pages), candidates)
        return {}, b""

    def _remove(self, name: str, request: Fields, data: bytes) -> Message:
        self.remove(name)
        return {}, b""

    def _find_missing(self, name: str) -> set[str]:
        """Return the blobs that a copy needs and lacks, and bring the record of its damage up to date."""
        with self._lock(name):
            files = self._files(name, head := self.head(name) or Head())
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
        blob_files.write_whole(self._directory(name) / "head", json.dumps(head._asdict()).encode())
        sync_directory(self._directory(name))

    def _directory(self, name: str) -> Path:
        if not re.fullmatch(NAME_PATTERN, name):
            raise ValueError("the name of the copy is invalid")
        return self.root / name

    def _lock(self, name: str) -> threading.Lock:
        return _LOCKS[hash(name) % len(_LOCKS)]


_OPERATIONS: dict[str, Callable[[Store, str, Fields, bytes], Message]] = {
    "open": Store._open,
    "head": Store._head,
    "missing": Store._missing,
    "reserve": Store._reserve,
    "put": Store._put,
    "get": Store._get,
    "commit": Store._commit,
    "discard": Store._discard,
    "remove": Store._remove,
}


def _with_epoch(head: Head, request: Fields) -> Head:
    if (epoch := int(request.get("epoch", 0))) < head.epoch:
        raise CopyError(errno.ESTALE, "a later sender has taken over the copy")
    return head._replace(epoch=epoch)


def _needed_blobs(files: BlobFiles, pages: Iterable[str]) -> set[str]:
    """Return the pages, and the blobs that the intact ones name."""
    needed = set(pages)
    for page in list(needed):
        if (content := files.read(page)) is not None:
            needed.update(blobs_of_page(content.partition(b"\n")[0]))
    return needed


def _delete_unused(files: BlobFiles, head: Head, needed: Container[str], candidates: Iterable[str]) -> None:
    if all(files.path(page).exists() for page in head.all_pages):  # A lost page may need any of them.
        files.delete(blob for blob in candidates if blob not in needed)
