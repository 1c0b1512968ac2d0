"""The files of a copy's head in a holder's store (`flurm.trees.store`).

    NAME/head             the `listing.Head` in sealed JSON, which is replaced to commit a generation
    NAME/spare            the same, once there is a generation
    _damaged/NAME/head    exists from when neither could be read until the next commit, with what was left of the head

Without its head, nothing tells which files a copy's blobs are. So they all stay until a sender has committed again.
"""

import contextlib
import errno
from pathlib import Path

import msgspec

from flurm.trees import blob_files
from flurm.trees.blobs import DAMAGED
from flurm.trees.listing import Head
from flurm.util import sealed_json
from flurm.util.disk_sync import sync_directory

HEAD, SPARE = "head", "spare"
_NEEDED_LABELS = {"job": {"job_id", "node", "run"}, "pin": {"pinned_for"}}


class HeadFiles:
    """The head of one copy. All methods but `read` need the copy's lock. They raise OSError."""

    def __init__(self, directory: Path) -> None:
        """Use the directory of a copy."""
        self._directory = directory
        self._mark = directory.with_name(blob_files.DAMAGED_DIR) / directory.name / HEAD

    def read(self, name: str = HEAD) -> Head | None:
        """Return the content of one file, or None if it is missing or damaged."""
        data = self._read_bytes(name)
        try:
            head = msgspec.convert(fields := sealed_json.loads(data), Head)
            if sealed_json.is_sealed(data):
                return head
            _ = head.previous, head.verdict
        except ValueError:
            return None
        # Release 0.5.0 wrote no checksum, so only damage to a name or a type shows.
        needed = _NEEDED_LABELS.get(self._directory.name.partition("-")[0], set())
        has_labels = not head.labels or needed <= head.labels.keys()
        return head if has_labels and fields.keys() <= {*Head.__struct_fields__} else None

    def recover(self) -> Head | None:
        """Return the head, if need be from the spare, or None if there is no copy. The error for damage is DAMAGED."""
        if head := self.read():
            return head
        if head := self.read(SPARE):
            with contextlib.suppress(OSError):  # A full disk must not prevent reading.
                self.save(head)
                blob_files.note_damage(self._directory.parent)
            return head
        if not ((self._directory / HEAD).exists() or any(self._directory.glob("blobs/*"))):
            return None
        if not self._mark.exists():
            self._mark.parent.mkdir(0o700, parents=True, exist_ok=True)
            self._mark.write_bytes(self._read_bytes(HEAD))
            blob_files.note_damage(self._directory.parent)
        name = f"{self._directory.name}/{HEAD}"
        raise OSError(DAMAGED, f"{name} is damaged; it is repaired once another machine that has these files is up")

    def awaits_commit(self, head: Head) -> bool:
        """Return whether a head has only just replaced a damaged one, and so does not list the copy's blobs."""
        return not head.updated_s and self._mark.exists()

    def check_spare(self, head: Head) -> None:
        """Write both files again unless they are sealed and equal."""
        if head.updated_s and self._read_bytes(SPARE) != sealed_json.dumps(msgspec.to_builtins(head)):
            if self.read(SPARE) is None and sealed_json.is_sealed(self._read_bytes(HEAD)):
                blob_files.note_damage(self._directory.parent)
            self.save(head)

    def save(self, head: Head) -> None:
        """Replace the head, and sync it."""
        data = sealed_json.dumps(msgspec.to_builtins(head))
        for name in (SPARE, HEAD) if head.updated_s else (HEAD,):
            blob_files.write_whole(self._directory / name, data)
        sync_directory(self._directory)

    def _read_bytes(self, name: str) -> bytes:
        try:
            return (self._directory / name).read_bytes()
        except OSError as error:
            if error.errno not in (errno.ENOENT, *blob_files.DISK_ERRORS):
                raise
            return b""
