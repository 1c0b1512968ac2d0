"""The files of the blobs in a holder's store (`flurm.trees.store`).

    NAME/blobs/BLOB         a blob of the copy NAME
    NAME/checksums/BLOB     a symbolic link whose target is the digest, for a blob whose name has none
    _equal/OWNER/BLOB       a hard link to each blob with a digest, by which one user's copies share equal content
    _damaged/NAME/BLOB      a damaged blob until it is replaced, or an empty file for one that has vanished
    _damaged/_last          an empty file with the time at which damage was last found

A damaged blob is kept, because most of the files in a pack may be intact, and no other machine may have them.
"""

import contextlib
import errno
import os
import secrets
import shutil
from collections.abc import Iterable
from pathlib import Path

from flurm.trees import blobs
from flurm.util.direct_io import write_uncached

EQUAL_DIR, DAMAGED_DIR = "_equal", "_damaged"
_LAST_DAMAGE = "_last"
DISK_ERRORS = (errno.EIO, errno.EBADMSG)


class BlobFiles:
    """The blobs of one copy. Methods raise OSError, or ValueError for an invalid name."""

    def __init__(self, directory: Path, owner: str) -> None:
        """Use the directory of a copy that belongs to the user with this name."""
        self.directory, self._checksums = directory / "blobs", directory / "checksums"
        self._equal = directory.with_name(EQUAL_DIR) / blobs.digest_of(os.fsencode(owner))
        self._damaged = directory.with_name(DAMAGED_DIR) / directory.name

    def sizes(self) -> dict[str, int]:
        """Return the size of each file, including the temporary ones."""
        sizes = {}
        with contextlib.suppress(FileNotFoundError), os.scandir(self.directory) as entries:
            for entry in entries:
                with contextlib.suppress(FileNotFoundError):  # A temporary file has been renamed.
                    sizes[entry.name] = entry.stat().st_size
        return sizes

    def provide(self, name: str) -> bool:
        """Return whether the copy has a blob, after taking it from another copy of its owner if possible."""
        if (path := self.path(name)).exists():
            return True
        try:
            path.hardlink_to(self._equal / name)
        except OSError as error:  # It is new, or has as many links as the file system allows.
            return isinstance(error, FileExistsError)
        return True

    def is_shared(self, name: str) -> bool:
        """Return whether `provide` could take a blob from another copy."""
        return (self._equal / self.path(name).name).exists()

    def write(self, name: str, data: bytes) -> None:
        """Store a blob and sync its content."""
        path, digest = self.path(name), blobs.digest_of(data)
        if (named := blobs.digest_in(name)) is None:
            self._record_checksum(name, digest)
        elif named != digest:
            raise ValueError("the blob does not match its name")
        write_whole(path, data)
        with contextlib.suppress(OSError):  # Without the link, equal content is only stored again.
            if named:
                self._equal.mkdir(0o700, parents=True, exist_ok=True)
                (self._equal / name).unlink(missing_ok=True)
                (self._equal / name).hardlink_to(path)

    def read(self, name: str, *, checks: bool = True) -> bytes | None:
        """Return a blob, or None if it is missing or damaged. One whose name has no digest is always checked."""
        try:
            data = self.path(name).read_bytes()
        except FileNotFoundError:
            return None
        except OSError as error:
            if error.errno not in DISK_ERRORS:
                raise
        else:
            if (not checks and blobs.digest_in(name)) or self._is_intact(name, data):
                return data
        self._set_aside(name)
        return None

    def delete(self, names: Iterable[str]) -> None:
        """Delete files that `sizes` lists, and the content that no other copy shares."""
        for name in names:
            (self.directory / name).unlink(missing_ok=True)
            if blobs.digest_in(name):
                delete_if_unshared(self._equal / name)
            else:
                (self._checksums / name).unlink(missing_ok=True)

    def note_missing(self, names: Iterable[str]) -> None:
        """Record as damaged the blobs that the copy needs and lacks."""
        for name in names:
            if not (mark := self._damaged / self.path(name).name).exists():
                self._damaged.mkdir(0o700, parents=True, exist_ok=True)
                mark.touch(0o600)
                note_damage(self._damaged.parent.parent)

    def forget_damage(self) -> None:
        """Delete what is kept of damaged blobs."""
        shutil.rmtree(self._damaged, ignore_errors=True)

    def path(self, name: str) -> Path:
        """Return the file of a blob."""
        if not blobs.NAME.fullmatch(name):
            raise ValueError("the name of a blob is invalid")
        return self.directory / name

    def _is_intact(self, name: str, data: bytes) -> bool:
        digest = blobs.digest_of(data)
        try:
            return digest == (blobs.digest_in(name) or str((self._checksums / name).readlink()))
        except FileNotFoundError:  # Release 0.4.0 has stored it, so only later damage can be found.
            with contextlib.suppress(OSError):  # A full disk must not prevent reading.
                self._record_checksum(name, digest)
            return True

    def _record_checksum(self, name: str, digest: str) -> None:
        self._checksums.mkdir(0o700, exist_ok=True)
        (self._checksums / name).unlink(missing_ok=True)
        with contextlib.suppress(FileExistsError):
            (self._checksums / name).symlink_to(digest)

    def _set_aside(self, name: str) -> None:
        """Take a damaged blob out of every copy that shares it, so that senders find it missing."""
        root = self._damaged.parent.parent
        with contextlib.suppress(FileNotFoundError):
            status = self.path(name).stat()
            for path in [self._equal / name, *root.glob(f"[a-z]*/blobs/{name}")]:
                with contextlib.suppress(FileNotFoundError):
                    if not os.path.samestat(path.stat(), status):
                        continue
                    if path.parent == self._equal:
                        path.unlink()
                    else:
                        (aside := root / DAMAGED_DIR / path.parent.parent.name).mkdir(
                            0o700, parents=True, exist_ok=True
                        )
                        path.replace(aside / name)
            note_damage(root)


def note_damage(root: Path) -> None:
    """Record in a store that damage was found on its disk just now. Raises OSError."""
    (root / DAMAGED_DIR).mkdir(0o700, parents=True, exist_ok=True)
    (root / DAMAGED_DIR / _LAST_DAMAGE).touch(0o600)


def last_damage_s(root: Path) -> int:
    """Return when damage was last found on a store's disk, or 0. Raises OSError."""
    try:
        return int((root / DAMAGED_DIR / _LAST_DAMAGE).stat().st_mtime)
    except FileNotFoundError:
        return 0


def delete_if_unshared(path: Path) -> None:
    """Delete a link in `EQUAL_DIR` if no copy has its blob. Raises OSError."""
    with contextlib.suppress(FileNotFoundError):
        if path.stat().st_nlink == 1:
            path.unlink()


def write_whole(path: Path, data: bytes) -> None:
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
