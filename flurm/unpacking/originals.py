"""The files of a job's snapshot as they were sent, from the manifest that the job's directory keeps."""

import os
import posixpath
from collections.abc import Callable
from typing import NamedTuple

from flurm.trees.listing import FILE, LINK
from flurm.trees.snapshots import list_entries
from protocol.code_snapshots import MAX_MANIFEST_BYTES, InvalidSnapshotError, Manifest, decode_manifest
from protocol.job_directory import MANIFEST_NAME, MARKER_NAME, digest_in_marker

_MAX_MARKER_BYTES = 256
ReadFile = Callable[[str, int], bytes]
"""Returns a file of a job's directory, given its name and the most bytes that are needed, or b"" if it is missing."""


class Version(NamedTuple):
    """The size of a file or link, and the digests of its chunks or its target."""

    size: int
    content: tuple[bytes, ...] | bytes


class Original(NamedTuple):
    """A file or link of a snapshot."""

    version: Version
    mtime_ns: int | None = None
    target: Original | None = None
    """The file to which a link leads."""


Originals = dict[str, Original]


def list_originals(manifest: Manifest) -> Originals:
    """Return the files and links of a snapshot by their paths."""
    originals = Originals()
    for entry in list_entries(manifest):
        if entry.kind == FILE:
            version = Version(entry.size, tuple(map(bytes.fromhex, entry.blobs)))
            originals[entry.path] = Original(version, entry.mtime_ns if manifest.mtimes_ns else None)
        elif entry.kind == LINK:
            file = originals.get(posixpath.normpath(posixpath.join(posixpath.dirname(entry.path), entry.target)))
            originals[entry.path] = Original(Version(len(target := os.fsencode(entry.target)), target), target=file)
    return originals


class ManifestReader:
    """Reads manifests, and remembers the last one, which all tasks of an array share."""

    def __init__(self) -> None:
        """Start without a manifest."""
        self._last = "", Originals()

    def read(self, read_file: ReadFile) -> Originals | None:
        """Return the snapshot of a job's directory, or None if that has no valid manifest."""
        if not (digest := digest_in_marker(read_file(MARKER_NAME, _MAX_MARKER_BYTES))):
            return None
        last_digest, originals = self._last  # Another thread may replace it.
        if digest != last_digest:
            try:
                manifest = decode_manifest(digest, read_file(MANIFEST_NAME, MAX_MANIFEST_BYTES))
            except InvalidSnapshotError:
                return None
            self._last = digest, (originals := list_originals(manifest))
        return originals
