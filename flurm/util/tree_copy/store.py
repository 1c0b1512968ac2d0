"""The holder's side of copies: a private directory with a subdirectory for each.

    NAME/head      the `listing.Head` in JSON, which is replaced to commit a generation
    NAME/blobs/    the blobs of its generations, and of the one that is being sent

| Operation | Arguments | Effect or reply |
|---|---|---|
| open | owner, epoch, labels | Creates the copy if needed, shuts out senders with a lower epoch, and returns the head |
| head | | Returns the head |
| missing | blobs | Returns the `blobs` that it lacks |
| put, get | blob | Stores or returns the data of a blob |
| reserve | size | Fails unless there is room for so many bytes |
| commit | pages, epoch, labels, age_s, is_whole | Makes a generation current, or stores it as `remains` |
| discard | prefix | Deletes the blobs with this prefix that no generation has |
| remove | | Deletes the copy |
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import re
import secrets
import shutil
import threading
import time
from collections.abc import Callable, Iterable
from pathlib import Path

from flurm.util.direct_io import write_uncached
from flurm.util.file_copy.operations import Fields, Message, encode
from flurm.util.tree_copy.calls import BLOB_BYTES, CopyError
from flurm.util.tree_copy.listing import Head, blobs_of_page

NAME_PATTERN = "[a-z][A-Za-z0-9_.-]{0,199}"
READ_OPERATIONS = ("head", "get")
MIN_RESERVE_BYTES, MAX_RESERVE_BYTES, RESERVE_SHARE = 1 << 30, 50 << 30, 0.1
_BLOB_NAME = re.compile(r"[0-9a-f]{24}(\.[0-9]{1,8})?")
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
        except FileNotFoundError, ValueError:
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
            shutil.rmtree(self._directory(name) / "blobs", ignore_errors=True)  # The head keeps the rest findable.
            shutil.rmtree(self._directory(name))

    def link_blobs(self, source: str, target: str) -> None:
        """Give an opened copy the blobs of another, without taking space. Raises OSError."""
        for blob in filter(_BLOB_NAME.fullmatch, self._list_blobs(source)):
            with contextlib.suppress(FileExistsError, FileNotFoundError):
                self._blob(target, blob).hardlink_to(self._blob(source, blob))

    def measure(self, name: str) -> int:
        """Return the size of a copy's blobs, including those of no generation. Raises OSError."""
        return sum(self._list_blobs(name).values())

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
                _sync(self.root)
            return opened._asdict(), b""

    def _head(self, name: str, request: Fields, data: bytes) -> Message:
        return self._require_head(name)._asdict(), b""

    def _missing(self, name: str, request: Fields, data: bytes) -> Message:
        return {"blobs": [blob for blob in request["blobs"] if not self._blob(name, blob).exists()]}, b""

    def _reserve(self, name: str, request: Fields, data: bytes) -> Message:
        require_room(self.root, int(request["size"]))
        return {}, b""

    def _put(self, name: str, request: Fields, data: bytes) -> Message:
        if len(data) > BLOB_BYTES:
            raise ValueError("the blob is too large")
        require_room(self.root, len(data))
        _write(self._blob(name, request["blob"]), data)
        return {}, b""

    def _get(self, name: str, request: Fields, data: bytes) -> Message:
        try:
            return {}, self._blob(name, request["blob"]).read_bytes()
        except FileNotFoundError:
            raise CopyError(errno.ENOENT, "the copy has been replaced or deleted") from None

    def _commit(self, name: str, request: Fields, data: bytes) -> Message:
        with self._lock(name):
            head, pages = _with_epoch(self._require_head(name), request), list(request["pages"])
            made_s = time.time() - float(request.get("age_s", 0))
            head = head._replace(labels=head.labels | request.get("labels", {}), updated_s=made_s, remains=pages)
            if request.get("is_whole", True):
                head = head._replace(generation=head.generation + 1, made_s=made_s, pages=pages, remains=None)
            sizes, needed = self._list_blobs(name), self._needed_blobs(name, head)
            if not needed <= sizes.keys():
                raise CopyError(errno.ENODATA, "the generation is incomplete")
            _sync(self._directory(name) / "blobs")
            self._save(name, head := head._replace(size=sum(sizes[blob] for blob in needed)))
            self._delete(name, sizes.keys() - needed)
            return head._asdict(), b""

    def _discard(self, name: str, request: Fields, data: bytes) -> Message:
        with self._lock(name):
            unused = self._list_blobs(name).keys() - self._needed_blobs(name, self._require_head(name))
            self._delete(name, (blob for blob in unused if blob.startswith(request.get("prefix", ""))))
        return {}, b""

    def _remove(self, name: str, request: Fields, data: bytes) -> Message:
        self.remove(name)
        return {}, b""

    def _needed_blobs(self, name: str, head: Head) -> set[str]:
        needed = {*head.pages, *(head.remains or ())}
        for page in list(needed):
            with contextlib.suppress(FileNotFoundError), self._blob(name, page).open("rb") as file:
                needed.update(blobs_of_page(file.readline()))
        return needed

    def _list_blobs(self, name: str) -> dict[str, int]:
        sizes = {}
        with os.scandir(self._directory(name) / "blobs") as entries:
            for entry in entries:
                with contextlib.suppress(FileNotFoundError):  # A temporary file has been renamed.
                    sizes[entry.name] = entry.stat().st_size
        return sizes

    def _delete(self, name: str, blobs: Iterable[str]) -> None:
        for blob in blobs:
            (self._directory(name) / "blobs" / blob).unlink(missing_ok=True)

    def _require_head(self, name: str) -> Head:
        if (head := self.head(name)) is None:
            raise CopyError(errno.ENOENT, "there is no such copy")
        return head

    def _save(self, name: str, head: Head) -> None:
        _write(self._directory(name) / "head", json.dumps(head._asdict()).encode())
        _sync(self._directory(name))

    def _directory(self, name: str) -> Path:
        if not re.fullmatch(NAME_PATTERN, name):
            raise ValueError("the name of the copy is invalid")
        return self.root / name

    def _blob(self, name: str, blob: str) -> Path:
        if not _BLOB_NAME.fullmatch(blob):
            raise ValueError("the name of a blob is invalid")
        return self._directory(name) / "blobs" / blob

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


def _write(path: Path, data: bytes) -> None:
    """Create a file that is whole if it exists. Syncing each one also keeps a backlog from delaying others' syncs."""
    temp = path.with_name(f"{path.name}-{secrets.token_hex(4)}")
    try:
        with open(os.open(temp, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb", buffering=0) as file:
            write_uncached(file.fileno(), data)
            os.fsync(file.fileno())
        temp.rename(path)
    except OSError:
        temp.unlink(missing_ok=True)
        raise


def _sync(directory: Path) -> None:
    fd = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
