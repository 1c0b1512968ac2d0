"""Continues an interrupted restore of a generation that never changes, even in the middle of a large file."""

import os
from collections.abc import Callable, Sequence

from flurm.util.tree_copy import listing, restoring
from flurm.util.tree_copy.calls import BLOB_BYTES, Call
from flurm.util.tree_copy.listing import FILE, Entry


def measure_tree(root: str) -> int:
    """Return the size of the files below a directory. Raises OSError."""
    return sum(entry.size for entry in listing.walk(root))


def resume_restore(call: Call, pages: Sequence[str], root: str, progress: Callable[[int], None]) -> None:
    """Restore a generation into a directory that nothing else has written to. Raises CopyError or OSError."""
    for found, wanted in listing.pair_up(listing.walk(root), listing.read_entries(call, pages)):
        if found and wanted and found.kind == wanted.kind == FILE and BLOB_BYTES <= found.size < wanted.size:
            _complete(call, f"{root}/{found.path}", wanted, found.size // BLOB_BYTES, progress)
    restoring.restore_tree(call, pages, root, progress=progress)


def _complete(call: Call, path: str, entry: Entry, chunks_done: int, progress: Callable[[int], None]) -> None:
    rest = entry._replace(size=entry.size - chunks_done * BLOB_BYTES, blobs=entry.blob_names()[chunks_done:])
    with open(os.open(path, os.O_WRONLY | os.O_NOFOLLOW), "wb", buffering=0) as file:
        os.ftruncate(file.fileno(), file.seek(chunks_done * BLOB_BYTES))
        for _, _, data in restoring.read_pieces(call, [rest]):
            restoring.write_piece(file.fileno(), entry, data)
            progress(len(data))
        os.fchmod(file.fileno(), entry.mode & 0o777)
        os.utime(file.fileno(), ns=(entry.mtime_ns, entry.mtime_ns))
