"""One copy, from a source on one end to a destination on another (`flurm.util.file_copy`)."""

import contextlib
import secrets
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple, Protocol

import msgspec

from flurm.client.errors import CommandError
from flurm.util.file_copy import operations, pages
from flurm.util.file_copy.operations import Fields, Message
from flurm.util.file_copy.pages import Entry
from flurm.util.file_copy.writing import Guard
from flurm.util.terminal_text import sanitize_text
from protocol.job_directory import OWN_NAMES


class End(Protocol):
    """A directory on some host."""

    def execute(self, request: Fields, data: bytes) -> Message:
        """Perform an operation and return its reply. Raises CommandError."""


class LocalEnd(NamedTuple):
    """The current directory, and what decides whether a file in it may be replaced."""

    guard: Guard | None = None

    def execute(self, request: Fields, data: bytes) -> Message:
        """Perform an operation in this process."""
        return operations.execute(Path(), request, data, OWN_NAMES, self.guard)


class Source(NamedTuple):
    """A name or shell pattern in a directory, and whether only its contents are wanted, as in `results/.`."""

    directory: str
    pattern: str
    is_contents: bool = False


class Reply(msgspec.Struct):
    """The fields of all replies."""

    error: str = ""
    identity: str = ""
    is_literal: bool = True
    size: int = 0
    directory: str = ""
    name: str = ""
    entries: list[Entry] = []
    cursor: list[str | int] | None = None


@dataclass
class Totals:
    """The files and bytes that a command has copied so far, and the number of its failures."""

    files: int = 0
    size: int = 0
    failures: int = 0


def find_request(source: Source) -> Fields:
    """Return the request that looks for a source."""
    return {"do": "find", "path": source.directory, "pattern": source.pattern}


def read_request(source: Source, marker: str, name: str, cursor: list[str | int]) -> Fields:
    """Return the request for the page of a source after a cursor. `name` is that of a `writing.Destination`."""
    return find_request(source) | {"do": "read", "cursor": cursor, "marker": marker, "name": name}


def read_file_request(path: str, cursor: list[str | int]) -> Fields:
    """Return the request for a page of a file that is not copied to any destination."""
    directory, _, name = path.rpartition("/")
    return read_request(Source(directory, name), pages.TEMP_PREFIX, name, cursor)


def call(end: End, do: str, path: str, data: bytes = b"", **arguments: Any) -> tuple[Reply, bytes]:
    """Have an end perform an operation. Raises CommandError."""
    fields, data = end.execute({"do": do, "path": path, **arguments}, data)
    try:
        reply = msgspec.convert(fields, Reply)
    except (msgspec.ValidationError, UnicodeError) as error:
        raise CommandError(f"the node sent invalid data: {sanitize_text(str(error))}") from None
    if reply.error:
        raise CommandError(sanitize_text(reply.error[:5000]))
    return reply, data


def read_file(end: End, name: str, max_bytes: int, **arguments: Any) -> bytes:
    """Return a file below an end's directory, or as much of it as there is. Raises CommandError."""
    content, cursor = b"", list[str | int]()
    while True:
        page, data = call(end, **read_file_request(name, cursor), **arguments)
        content += data
        if page.cursor is None or not data or len(content) > max_bytes:
            return content
        cursor = page.cursor


def new_marker() -> str:
    """Return a new name by which a copy recognizes its own destination."""
    return pages.TEMP_PREFIX + secrets.token_hex(6)


class Copier:
    """Makes copies, counts them, and reports what they leave out."""

    def __init__(self, log: Callable[[str], None], show_progress: Callable[[Totals], None]) -> None:
        """Prepare to report to these functions."""
        self.totals, self.log, self._show_progress = Totals(), log, show_progress

    def fail(self, text: str) -> None:
        """Report something that was not copied."""
        self.totals.failures += 1
        self.log(text)

    def copy(
        self, sender: End, source: Source, receiver: End, path: str, *, is_directory: bool, marker: str = ""
    ) -> None:
        """Copy a source to `path`, or into it if it is, or must be, a directory. Raises CommandError."""
        marker, is_directory = marker or new_marker(), is_directory or source.is_contents
        prepared = call(receiver, "prepare", path, marker=marker, is_directory=is_directory)[0]
        directory, name = prepared.directory, pages.CONTENTS if source.is_contents else prepared.name
        copy: Fields = {"marker": marker, "pattern": source.pattern, "name": name}
        cursor: list[str | int] | None = []
        unfinished: list[str] = []
        try:
            while cursor is not None:
                page, data = call(sender, **read_request(source, marker, name, cursor))
                if page.cursor == cursor:
                    raise CommandError("the node sent the same page twice")
                unfinished = unfinished[-1:] + [entry.path for entry in page.entries[-1:] if _is_unfinished(entry)]
                left_out = call(receiver, "write", directory, data, entries=page.entries, **copy)[0].entries
                self._count(page.entries, left_out)
                cursor = page.cursor
        finally:
            with contextlib.suppress(CommandError):
                call(receiver, "finish", directory, paths=unfinished, **copy)

    def _count(self, entries: list[Entry], left_out: list[Entry]) -> None:
        for entry in left_out:
            if entry.kind == pages.FAILED:
                self.fail(sanitize_text(f"cannot copy {entry.path}: {entry.text}"))
            elif entry.text:
                self.log(sanitize_text(f"left out {entry.path}: {entry.text}"))
        refused = {entry.path for entry in left_out}
        self.totals.size -= sum(entry.offset for entry in entries if entry.path in refused)  # Its earlier pieces.
        entries = [entry for entry in entries if entry.path not in refused]
        self.totals.files += sum(entry.kind == pages.FILE and not _is_unfinished(entry) for entry in entries)
        self.totals.size += sum(entry.length for entry in entries)
        self._show_progress(self.totals)


def _is_unfinished(entry: Entry) -> bool:
    return entry.offset + entry.length < entry.size
