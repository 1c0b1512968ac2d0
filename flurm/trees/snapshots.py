"""The listing of a code snapshot, which is stored in the encoding of `protocol.code_snapshots`.

That encoding has no inode numbers, so that equal trees have one digest, and its blobs are chunks of single files, so
that an edit uploads little.
"""

import os
import stat
import time
from collections.abc import Iterable, Iterator, Sequence

from flurm.trees.listing import DIRECTORY, FILE, LINK, Entry, Piece
from protocol.code_snapshots import CHUNK_BYTES, MAX_MTIME_NS, File, Manifest


def to_manifest(entries: Sequence[Entry]) -> Manifest:
    """Return the manifest of sorted entries, whose `blobs` are the hexadecimal digests of their chunks."""
    directories, files, links = ([entry for entry in entries if entry.kind == kind] for kind in (DIRECTORY, FILE, LINK))
    return Manifest(
        [os.fsencode(entry.path) for entry in directories],
        [
            File(
                os.fsencode(entry.path),
                entry.size,
                bool(entry.mode & stat.S_IXUSR),
                (*map(bytes.fromhex, entry.blobs),),
            )
            for entry in files
        ],
        [(os.fsencode(entry.path), os.fsencode(entry.target)) for entry in links],
        [min(max(entry.mtime_ns, 0), MAX_MTIME_NS) for entry in (*directories, *files, *links)],
        [entry.mode for entry in (*directories, *files)],
        {index: os.fsencode(entry.target) for index, entry in enumerate(files) if entry.target},
    )


def list_entries(manifest: Manifest) -> list[Entry]:
    """Return the directories, the files and the links of a manifest. What earlier releases left out gets defaults."""
    os.umask(umask := os.umask(0o077))
    entries = [Entry(DIRECTORY, os.fsdecode(path), 0o777 & ~umask) for path in manifest.directories]
    for index, file in enumerate(manifest.files):
        mode, marks = (0o777 if file.is_executable else 0o666) & ~umask, os.fsdecode(manifest.marks.get(index, b""))
        entries.append(
            Entry(FILE, os.fsdecode(file.path), mode, 0, file.size, 0, 0, marks, [*map(bytes.hex, file.chunks)])
        )
    entries += [Entry(LINK, os.fsdecode(path), target=os.fsdecode(target)) for path, target in manifest.links]
    mtimes_ns = manifest.mtimes_ns or [time.time_ns()] * len(entries)
    modes = [*manifest.modes, *(entry.mode for entry in entries[len(manifest.modes) :])]
    return [
        Entry(entry.kind, entry.path, mode, mtime_ns, *entry[4:])
        for entry, mode, mtime_ns in zip(entries, modes, mtimes_ns, strict=True)
    ]


def sized_chunks(entry: Entry) -> Iterator[tuple[bytes, int]]:
    """Yield the digest and size of each chunk of an entry."""
    for index, name in enumerate(entry.blobs):
        yield bytes.fromhex(name), min(CHUNK_BYTES, entry.size - index * CHUNK_BYTES)


def to_pieces(entries: Iterable[Entry], chunks: Iterator[bytes]) -> Iterator[Piece]:
    """Yield the pieces of entries, given their chunks in order."""
    for entry in entries:
        for offset in range(0, entry.size or 1, CHUNK_BYTES):
            yield entry, offset, next(chunks) if entry.size else b""
