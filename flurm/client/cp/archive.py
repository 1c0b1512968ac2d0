"""A source of `flurm cp` as a stream in the tar format, for a download in a browser."""

import tarfile
import time
from collections.abc import Iterator

from flurm.client.cp.transfer import End, Source, call, new_marker
from flurm.client.errors import CommandError
from flurm.util.file_copy import pages
from flurm.util.file_copy.pages import Entry

NOTES_NAME = "FLURM-NOTES.txt"
MAX_NOTES = 1000
_TYPES = {pages.DIRECTORY: tarfile.DIRTYPE, pages.LINK: tarfile.SYMTYPE, pages.FILE: tarfile.REGTYPE}


def read_archive(end: End, source: Source, notes: list[str]) -> Iterator[bytes]:
    """Yield the archive, a page at a time. `notes`, and what was left out, become a text file at its end.

    Raises CommandError, also if a file changes after a part of it has been yielded.
    """
    cursor: list[str | int] | None = []
    marker, unfinished = new_marker(), None
    while cursor is not None:
        page, data = call(end, "read", source.directory, cursor=cursor, marker=marker, pattern=source.pattern, name="")
        if page.cursor == cursor:
            raise CommandError("the node sent the same page twice")
        try:
            entries = list(pages.parse_page(page.entries, data, source.pattern))
        except (ValueError, TypeError) as error:
            raise CommandError(f"the node sent invalid data: {error}") from None
        blocks: list[bytes | memoryview] = []
        for entry, piece in entries:
            if unfinished != ((entry.path, entry.size, entry.offset) if entry.offset else None):
                raise CommandError("a file changed while it was being read")
            if not (reason := _reason_to_omit(entry)):
                blocks += _encode(entry, piece)
            elif len(notes) < MAX_NOTES:
                notes.append(f"left out {entry.path}: {reason}")
            end_offset = entry.offset + entry.length
            unfinished = (entry.path, entry.size, end_offset) if not reason and end_offset < entry.size else None
        yield b"".join(blocks)
        cursor = page.cursor
    if unfinished:
        raise CommandError("a file changed while it was being read")
    if text := "".join(f"{note}\n" for note in notes).encode(errors="replace"):
        yield b"".join(_encode(Entry(pages.FILE, NOTES_NAME, "", 0o644, 0, len(text), 0, len(text)), memoryview(text)))
    yield bytes(2 * tarfile.BLOCKSIZE)


def _reason_to_omit(entry: Entry) -> str:
    if entry.kind == pages.LINK and not pages.is_inner_link(entry.path, entry.text):
        return "it is a link to a file outside the download"
    return "" if entry.kind in _TYPES else entry.text or "it cannot be read"


def _encode(entry: Entry, piece: memoryview) -> Iterator[bytes | memoryview]:
    """Yield an entry's header unless it continues a file, its data, and the padding if that ends the file."""
    size = entry.size if entry.kind == pages.FILE else 0
    if not entry.offset:
        info = tarfile.TarInfo(entry.path)
        info.type, info.size, info.mode = _TYPES[entry.kind], size, entry.mode & 0o777
        info.mtime = entry.mtime_ns // 10**9 or int(time.time())
        info.linkname = entry.text if entry.kind == pages.LINK else ""
        yield info.tobuf(tarfile.PAX_FORMAT)
    if size:
        yield piece
        yield bytes(-size % tarfile.BLOCKSIZE) if entry.offset + entry.length == size else b""
