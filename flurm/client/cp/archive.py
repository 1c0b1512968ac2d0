"""A source of `flurm cp` as a stream in the tar format, for a download in a browser."""

import tarfile
import time
from collections.abc import Iterator

from flurm.client.cp.transfer import explaining_errors
from flurm.client.errors import CommandError
from flurm.trees.listing import BLOB_BYTES, DIRECTORY, FILE, LINK, LOG, Entry, is_inner_link
from flurm.trees.source import Selection, Source

NOTES_NAME = "FLURM-NOTES.txt"
MAX_NOTES = 1000
_TYPES = {DIRECTORY: tarfile.DIRTYPE, LINK: tarfile.SYMTYPE, FILE: tarfile.REGTYPE, LOG: tarfile.REGTYPE}


def read_archive(source: Source, selection: Selection, notes: list[str]) -> Iterator[bytes]:
    """Yield the archive, some megabytes at a time. `notes`, and what was left out, become a text file at its end.

    Raises CommandError, also if a file changes after a part of it has been yielded.
    """
    blocks, unfinished = bytearray(), None
    with explaining_errors():
        for entry, offset, data in source.read(selection):
            if unfinished != ((entry.path, entry.size, offset) if offset else None):
                raise CommandError("a file changed while it was being read")
            if not (reason := _reason_to_omit(entry)):
                blocks += _encode(entry, offset, data)
            elif len(notes) < MAX_NOTES:
                notes.append(f"left out {entry.path}: {reason}")
            end = offset + len(data)
            unfinished = (entry.path, entry.size, end) if not reason and end < entry.size else None
            if unfinished or len(blocks) >= BLOB_BYTES:
                yield blocks.take_bytes()
    if unfinished:
        raise CommandError("a file changed while it was being read")
    if text := "".join(f"{note}\n" for note in notes).encode(errors="replace"):
        blocks += _encode(Entry(FILE, NOTES_NAME, 0o644, 0, len(text)), 0, text)
    yield blocks.take_bytes() + bytes(2 * tarfile.BLOCKSIZE)


def _reason_to_omit(entry: Entry) -> str:
    if entry.kind == LINK and not is_inner_link(entry.path, entry.target):
        return "it is a link to a file outside the download"
    return "" if entry.kind in _TYPES else entry.target or "it cannot be read"


def _encode(entry: Entry, offset: int, data: bytes | memoryview) -> bytes:
    """Return an entry's header unless it continues a file, its data, and the padding if that ends the file."""
    info = tarfile.TarInfo(entry.path)
    info.type, info.size, info.mode = _TYPES[entry.kind], entry.size if entry.has_content else 0, entry.mode & 0o777
    info.mtime = entry.mtime_ns // 10**9 or int(time.time())
    info.linkname = entry.target if entry.kind == LINK else ""
    padding = bytes(-info.size % tarfile.BLOCKSIZE) if offset + len(data) == info.size else b""
    return b"".join((b"" if offset else info.tobuf(tarfile.PAX_FORMAT), data[: info.size], padding))
