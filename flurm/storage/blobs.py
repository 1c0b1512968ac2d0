"""The blob store: job scripts and environments, addressed by the SHA-256 of their content.

Equal content is stored once, so storing a known blob costs only a hash and a dictionary lookup. Small blobs go into
pack files, where one sync serves all waiting callers. Each large blob has its own file in one of 256 directories, with
one sync per directory touched.

`put` makes content durable before it returns. `stage` is for content that is also in the Raft log: it is readable at
once but durable only after `sync`, which must precede log compaction. Until then a large blob has a temporary name, so
a file with its final name is always complete, and blobs that the disk rejects stay in memory.

There is no reference counting. The state's owner periodically calls `collect` with the digests in use. Blobs stored
within the grace period always survive, because the command that needs them may not be in the log yet.
"""

import hashlib
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from itertools import chain
from pathlib import Path

import structlog

from flurm.storage import damaged
from flurm.storage.errors import CorruptBlobError, StorageError, from_os_error
from flurm.storage.files import TEMP_SUFFIX, Device, make_directory, remove_leftovers, write_atomically, write_private
from flurm.storage.packs import PackFiles
from flurm.util.disk_sync import sync_directory
from flurm.util.throttle import yielding

PACK_THRESHOLD_BYTES = 128 * 1024
GRACE_S = 3600.0
log = structlog.get_logger(__name__)

_ADVICE = "Restore the file from a backup, or resubmit the job that needs it."


class BlobMissingError(StorageError):
    """No job script or environment with this SHA-256 digest is stored."""

    def __init__(self, digest: str) -> None:
        """Report that the job script or environment with the SHA-256 `digest` is not stored."""
        super().__init__(
            f"blob {digest} (a job script or environment) was never stored on this controller, or was deleted as unused"
        )
        self.digest = digest


class BlobStore:
    """A thread-safe store of job scripts and environments (blobs) in `directory`, keyed by SHA-256.

    Its methods raise StorageError. With `read_only`, opening it changes nothing and is safe while another process
    writes.
    """

    def __init__(
        self,
        directory: Path,
        pack_below: int = PACK_THRESHOLD_BYTES,
        grace_s: float = GRACE_S,
        clock: Callable[[], float] = time.monotonic,
        device: Device | None = None,
        read_only: bool = False,
    ) -> None:
        """Open or create the store of job scripts and environments, removing leftover temporary files.

        Blobs smaller than `pack_below` bytes share pack files, which are written through `device`. A blob is safe from
        garbage collection for `grace_s` after it is stored. With `read_only`, nothing on disk changes.
        """
        self.directory = directory if read_only else make_directory(directory)
        self.packs = PackFiles(directory / "packs", device=device, read_only=read_only)
        self._pack_below = pack_below
        self._grace_s = grace_s
        self._clock = clock
        self._durable: set[str] = set()
        self._staged_files: dict[str, Path] = {}
        self._in_memory: dict[str, bytes] = {}
        self._sync_lock = threading.Lock()
        self._touched: dict[str, float] = {}
        self._lock = threading.Lock()
        self._is_closed = False
        self._has_new_damage = bool(self.packs.damaged)
        self.generation = 0
        """The number of calls to `cancel_collection`."""
        for shard in self._shard_directories() if not read_only else ():
            remove_leftovers(shard)

    def put(self, content: bytes) -> str:
        """Make ``content`` durable and return its digest."""
        return self.put_many([content])[0]

    def put_many(self, contents: Iterable[bytes]) -> list[str]:
        """Store all contents durably with as few syncs as possible, and return their digests in order."""
        contents = list(contents)
        digests = [hashlib.sha256(content).hexdigest() for content in contents]
        new = {}
        for digest, content in zip(digests, contents, strict=True):
            if not self._touch(digest):
                new[digest] = content
        small = {digest: content for digest, content in new.items() if len(content) < self._pack_below}
        self._put_files({digest: content for digest, content in new.items() if digest not in small})
        if small:
            self.packs.put(small)
        with self._lock:
            self._durable.update(new.keys() - small.keys())
        return digests

    def find_new(self, contents: Iterable[bytes]) -> tuple[list[str], dict[str, bytes]]:
        """Hash contents and return (all digests in order, the contents that the command must carry by digest).

        Stores nothing. Each controller collects garbage on its own, and only content in the log renews the grace
        period on all of them. A stored blob is therefore left out only during the first half of its grace period.
        """
        digests, new = [], {}
        for content in contents:
            digest = hashlib.sha256(content).hexdigest()
            digests.append(digest)
            if not (self._is_recent(digest, margin_s=self._grace_s / 2) and self._is_stored(digest, content)):
                new[digest] = content
        return digests, new

    def stage(self, contents: Mapping[str, bytes]) -> None:
        """Store blobs so that they are readable now and durable after `sync`.

        The keys are hexadecimal SHA-256 digests and are not verified. A disk error is raised by `sync`, not here.
        """
        with self._lock:
            self._touched.update(dict.fromkeys(contents, self._clock()))
        new = {digest: content for digest, content in contents.items() if not self._is_stored(digest, content)}
        if new:
            try:
                self._write_staged(new)
            except StorageError as error:
                log.warning(
                    "cannot write job scripts and environments to disk; keeping them in memory",
                    count=len(new),
                    reason=str(error),
                )
                self._in_memory.update(new)

    def sync(self) -> None:
        """Make durable all blobs that `stage` stored without syncing.

        Raises StorageError, in which case they remain readable.
        """
        with self._sync_lock:
            in_memory = dict(self._in_memory)
            if in_memory:
                self._write_staged(in_memory)
                for digest in in_memory:
                    self._in_memory.pop(digest, None)
            self.packs.sync()
            for digest in list(self._staged_files):
                self._finalize_staged(digest)

    def missing(self, digests: Iterable[str]) -> set[str]:
        """Return the given digests that are not stored."""
        return {digest for digest in yielding(digests) if digest not in self}

    def get(self, digest: str) -> bytes:
        """Return a blob's content. Raises BlobMissingError, CorruptBlobError or StorageError."""
        in_memory = self._in_memory.get(digest)
        if in_memory is not None:
            return in_memory
        try:
            return self.packs.get(digest)
        except KeyError:
            pass
        path = self._staged_files.get(digest) or self._path(digest)
        try:
            content = path.read_bytes()
        except FileNotFoundError:
            if path != self._path(digest):
                # Either `sync` has just given the blob its final name, or another program deleted the temporary file.
                with self._lock:
                    if digest in self._staged_files and not path.exists():
                        del self._staged_files[digest]
                return self.get(digest)
            raise BlobMissingError(digest) from None
        except OSError as error:
            raise from_os_error("reading a job script or environment from", path, error) from error
        if hashlib.sha256(content).hexdigest() != digest:
            raise CorruptBlobError(
                path,
                0,
                f"checksum mismatch in a job script or environment: expected content with SHA-256 {digest}",
                _ADVICE,
            )
        return content

    def __contains__(self, digest: str) -> bool:
        """Return whether a blob with this SHA-256 digest is stored, durably or not, without verifying it."""
        is_known = digest in self.packs or digest in self._staged_files or digest in self._in_memory
        return is_known or self._path(digest).exists()

    def digests(self) -> set[str]:
        """Return the digests of all stored blobs."""
        return set(self._iter_digests())

    def _iter_digests(self) -> Iterator[str]:
        """Iterate over the digests of all stored blobs, possibly with duplicates, while other threads write."""
        return chain(self.packs.iter_digests(), self._file_digests(), list(self._staged_files), list(self._in_memory))

    def delete(self, digest: str) -> None:
        """Remove a blob if it exists; space in a shared pack file is reclaimed later, by `collect`."""
        with self._lock:
            self._remove(digest)

    def delete_damaged(self, digests: Iterable[str]) -> None:
        """Remove those of the given blobs whose content no longer matches their digest, preserving their files."""
        for digest in digests:
            try:
                self.get(digest)
            except BlobMissingError:
                self._durable.discard(digest)
            except CorruptBlobError as error:
                log.warning("setting a damaged job script or environment aside", reason=str(error))
                if error.path.parent != self.packs.directory:
                    damaged.preserve(self.directory.parent, damaged.Part.SCRIPTS, [error.path])
                elif all(known.path != error.path for known in self.packs.damaged):
                    self.packs.damaged.append(error)
                self.delete(digest)
                self._has_new_damage = True

    def take_damage_notice(self) -> bool:
        """Return whether opening the store or `delete_damaged` has found damage since the last call."""
        is_new, self._has_new_damage = self._has_new_damage, False
        return is_new

    def find_damage(self) -> list[CorruptBlobError]:
        """Verify all blobs while the store is in use, and return at least one error for each damaged file."""
        errors = self.packs.find_damage()
        for digest in yielding({*self._file_digests(), *self._staged_files, *self._durable}, every=1):
            try:
                self.get(digest)
            except BlobMissingError:
                self._durable.discard(digest)  # Otherwise a fetched copy would not be stored.
            except CorruptBlobError as error:
                errors.append(error)
        return errors

    def discard_files(self, paths: Iterable[Path]) -> None:
        """Delete files that `find_damage` has reported, keeping their intact blobs. Raises StorageError or OSError."""
        for path in paths:
            if path.parent == self.packs.directory:
                self.packs.discard(path)
            else:
                self.delete(path.parent.name + path.name.partition(".")[0])

    def garbage(self, keep: Set[str]) -> set[str]:
        """Return the digests of the blobs that are neither in `keep` nor stored too recently to delete."""
        return {
            digest for digest in yielding(self._iter_digests()) if digest not in keep and not self._is_recent(digest)
        }

    def collect(self, keep: Set[str], generation: int | None = None) -> set[str]:
        """Delete the blobs that are neither in `keep` nor recently stored, and return their digests.

        The pack files that hold small blobs are then compacted. `generation` is the value that this attribute had
        before `keep` was computed. The collection stops once that changes or the store is closed.
        """
        collected = set[str]()
        for digest in yielding(self.garbage(keep)):
            with self._lock:
                if self._is_closed or generation not in (None, self.generation):
                    return collected
                if not self._is_recent(digest):
                    self._remove(digest)
                    collected.add(digest)
        for digest in yielding(list(self._touched)):
            with self._lock:
                if not self._is_recent(digest):
                    self._touched.pop(digest, None)
        self.packs.compact()
        return collected

    def cancel_collection(self) -> None:
        """Stop a running `collect` from deleting more blobs, because its `keep` is out of date."""
        with self._lock:
            self.generation += 1

    def close(self) -> None:
        """Close the pack files. A running `collect` changes no file after this returns."""
        with self._lock:
            self._is_closed = True
        self.packs.close()

    def _touch(self, digest: str) -> bool:
        """Renew a blob's protection from garbage collection, and return whether it is known to be durable."""
        with self._lock:
            self._touched[digest] = self._clock()
            return digest in self._durable or self.packs.is_durable(digest)

    def _is_stored(self, digest: str, content: bytes) -> bool:
        """Return whether a blob is stored, durably or not."""
        if (
            digest in self._durable
            or self.packs.is_intact(digest)
            or digest in self._staged_files
            or digest in self._in_memory
        ):
            return True
        return len(content) >= self._pack_below and self._path(digest).exists()

    def _write_staged(self, contents: Mapping[str, bytes]) -> None:
        """Write blobs, keyed by digest, without syncing: small ones to a pack, large ones to temp files."""
        small = {digest: content for digest, content in contents.items() if len(content) < self._pack_below}
        if small:
            self.packs.stage(small)
        for digest in contents.keys() - small.keys():
            make_directory(self._path(digest).parent)
            path = self._path(digest).with_suffix(f".kept{TEMP_SUFFIX}")
            try:
                write_private(path, contents[digest])
            except OSError as error:
                path.unlink(missing_ok=True)
                raise from_os_error("writing a job script or environment to", path, error) from error
            self._staged_files[digest] = path

    def _finalize_staged(self, digest: str) -> None:
        """Make a large blob that is still in an unsynced temporary file durable under its final name.

        It is copied instead of renamed, because a failed sync leaves a file's content undefined.
        """
        try:
            self._put_files({digest: self.get(digest)})
        except BlobMissingError:
            return
        with self._lock:
            self._durable.add(digest)
            self._remove_staged_file(digest)

    def _remove_staged_file(self, digest: str) -> None:
        """Delete the unsynced temporary file of a large blob, if it has one."""
        path = self._staged_files.pop(digest, None)
        if path is not None:
            path.unlink(missing_ok=True)

    def _is_recent(self, digest: str, margin_s: float = 0.0) -> bool:
        """Return whether a blob was stored too recently to be garbage collected, now or within `margin_s`."""
        touched = self._touched.get(digest)
        return touched is not None and touched > self._clock() + margin_s - self._grace_s

    def _remove(self, digest: str) -> None:
        """Remove a blob from memory, the pack index and its own files; the caller holds the store's lock."""
        self._durable.discard(digest)
        self._touched.pop(digest, None)
        self._in_memory.pop(digest, None)
        self.packs.remove([digest])
        try:
            self._remove_staged_file(digest)
            self._path(digest).unlink(missing_ok=True)
        except OSError as error:
            raise from_os_error("removing the stored job script or environment", self._path(digest), error) from error

    def _put_files(self, blobs: dict[str, bytes]) -> None:
        """Durably write each blob to its own file. An existing file is kept, but its directory is still synced."""
        shards = set()
        for digest, content in blobs.items():
            path = self._path(digest)
            if not path.parent.exists():
                make_directory(path.parent)
            if not path.exists():
                write_atomically(path, [content], sync_name=False)
            shards.add(path.parent)
        for shard in shards:
            try:
                sync_directory(shard)
            except OSError as error:
                raise from_os_error("flushing job scripts and environments to disk (fsync) in", shard, error) from error

    def _path(self, digest: str) -> Path:
        """Return the path that a blob has if it is large enough for a file of its own."""
        return self.directory / digest[:2] / digest[2:]

    def _shard_directories(self) -> Iterator[Path]:
        """Iterate over the subdirectories for large blobs, named after a digest's first two hex digits."""
        return self.directory.glob("[0-9a-f][0-9a-f]")

    def _file_digests(self) -> Iterator[str]:
        """Yield the digests of the large blobs that have their own file under its final name."""
        for shard in self._shard_directories():
            for path in shard.iterdir():
                if len(path.name) == 62:
                    yield shard.name + path.name
