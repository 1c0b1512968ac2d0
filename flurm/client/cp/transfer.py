"""One copy, from a `Source` to a directory on this host or on a node."""

import contextlib
import os
import secrets
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple

from flurm.client.errors import CommandError
from flurm.trees import live, rows
from flurm.trees.calls import Call, CopyError
from flurm.trees.destination import CONTENTS, Destination, Guard
from flurm.trees.listing import DIRECTORY, FAILED, HELD, Entry, HardLinks, Piece
from flurm.trees.live import LiveTree
from flurm.trees.messages import Finish, Prepare, Write
from flurm.trees.source import IsHeld, Selection, Source, holds_nothing
from flurm.trees.walking import TEMP_PREFIX
from flurm.util.terminal_text import sanitize_text
from protocol.job_directory import OWN_NAMES


def open_local(root: Path = Path()) -> LiveTree:
    """Return a directory of this host as a source."""
    return LiveTree(partial(live.perform, live.Directory(root, OWN_NAMES)))


def new_marker() -> str:
    """Return a new name by which a copy recognizes its own destination."""
    return TEMP_PREFIX + secrets.token_hex(6)


@contextlib.contextmanager
def explaining_errors() -> Iterator[None]:
    """Run a block that works on trees, and raise CommandError for what goes wrong."""
    try:
        yield
    except CopyError as error:
        raise CommandError(sanitize_text(str(error))) from error
    except OSError as error:
        raise CommandError(sanitize_text(f"{os.fsdecode(error.filename or '.')}: {error.strerror}")) from error
    except (ValueError, OverflowError) as error:
        raise CommandError(sanitize_text(f"the other end sent invalid data: {error}")) from None


class _RemoteDestination(NamedTuple):
    """A `Destination` on a node."""

    directory: str
    name: str
    marker: str
    call: Call
    selection: Selection

    def write(self, pieces: Iterable[Piece]) -> list[Entry]:
        page = rows.PageBuilder(pieces)
        reply = self.call(Write(self.directory, self.marker, self.selection.pattern, self.name, page.rows, page.data))
        return [entry for entry, _, _ in rows.parse(reply.entries, b"", self.selection)]

    def finish(self, unfinished: Iterable[str]) -> None:
        with contextlib.suppress(CommandError, CopyError):
            self.call(Finish(self.directory, self.marker, self.selection.pattern, self.name, [*unfinished]))


@dataclass
class Totals:
    """The files and bytes that a command has copied so far, its failures, and the files that needed no transfer."""

    files: int = 0
    size: int = 0
    failures: int = 0
    unchanged: int = 0


class Copier:
    """Makes copies, counts them, and reports what they leave out. Methods raise CommandError."""

    def __init__(self, log: Callable[[str], None], show_progress: Callable[[Totals], None]) -> None:
        """Prepare to report to these functions."""
        self.totals, self.log, self._show_progress = Totals(), log, show_progress

    def fail(self, text: str) -> None:
        """Report something that was not copied."""
        self.totals.failures += 1
        self.log(text)

    def download(
        self,
        source: Source,
        selection: Selection,
        path: str,
        *,
        is_directory: bool,
        marker: str = "",
        guard: Guard | None = None,
        is_current: Callable[[Entry, str], bool] | None = None,
    ) -> None:
        """Copy a selection to a path on this host, or into it if it is, or must be, a directory.

        `is_current` says whether a local file needs no transfer.
        """
        with explaining_errors():
            is_directory = is_directory or selection.is_contents
            target = Destination.prepare(Path(path), marker or new_marker(), is_directory=is_directory, guard=guard)
            named = target._replace(name=CONTENTS) if selection.is_contents else target

            def is_held(entry: Entry) -> bool:
                return bool(is_current and entry.has_content and is_current(entry, named.locate(entry)))

            self._copy(source, selection, target, is_held)

    def upload(self, source: Source, selection: Selection, call: Call, path: str, *, is_directory: bool) -> None:
        """Copy a selection to a path in the directory that answers through `call`."""
        with explaining_errors():
            prepared = call(Prepare(path, marker := new_marker(), is_directory or selection.is_contents))
            self._copy(
                source, selection, _RemoteDestination(prepared.directory, prepared.name, marker, call, selection)
            )

    def _copy(
        self,
        source: Source,
        selection: Selection,
        target: Destination | _RemoteDestination,
        is_held: IsHeld = holds_nothing,
    ) -> None:
        target = target._replace(name=CONTENTS) if selection.is_contents else target
        links, directories, unfinished = HardLinks(), list[Piece](), list[str]()

        def read() -> Iterator[Piece]:
            for entry, offset, data in source.read(selection, target.marker, target.name, is_held):
                if entry.kind == HELD:
                    self.totals.unchanged += 1
                    continue
                if entry.kind == DIRECTORY:
                    directories.append((entry, 0, b""))
                yield links.link_up(entry), offset, data

        def list_pages() -> Iterator[list[Piece]]:
            count = 0
            for page in _paginate(read()):
                count += 1
                yield page
            if count > 1:  # The later pages have changed the times of the directories in earlier ones.
                yield from _paginate(directories)

        try:
            for page in list_pages():
                unfinished = unfinished[-1:] + [piece[0].path for piece in page[-1:] if _is_unfinished(piece)]
                self._count(page, target.write(page))
        finally:
            target.finish(unfinished)

    def _count(self, pieces: list[Piece], left_out: list[Entry]) -> None:
        for entry in left_out:
            if entry.kind == FAILED:
                self.fail(sanitize_text(f"cannot copy {entry.path}: {entry.target}"))
            elif entry.target:
                self.log(sanitize_text(f"left out {entry.path}: {entry.target}"))
        refused = {entry.path for entry in left_out}
        for piece in pieces:
            entry, offset, data = piece
            self.totals.size += -offset if entry.path in refused else len(data)  # Its earlier pieces were counted.
            self.totals.files += entry.has_content and entry.path not in refused and not _is_unfinished(piece)
        self._show_progress(self.totals)


def _paginate(pieces: Iterable[Piece]) -> Iterator[list[Piece]]:
    """Group pieces for one request each. A piece that leaves its file unfinished ends its group."""
    page, room = list[Piece](), rows.PAGE_BYTES
    for piece in pieces:
        size = rows.measure(piece)
        if page and (size > room or len(page) == rows.MAX_ROWS):
            yield page
            page, room = [], rows.PAGE_BYTES
        page.append(piece)
        room -= size
        if _is_unfinished(piece):
            yield page
            page, room = [], rows.PAGE_BYTES
    if page:
        yield page


def _is_unfinished(piece: Piece) -> bool:
    entry, offset, data = piece
    return offset + len(data) < entry.size
