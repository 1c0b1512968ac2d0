"""A user's directory as the destination of `flurm cp`, on this host or on a node."""

import contextlib
import errno
import os
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import NamedTuple

from flurm.trees.listing import DIRECTORY, FAILED, FILE, LINK, SAME_AS, SKIPPED, Entry, Piece, is_inner_link
from flurm.trees.writing import Writer

CONTENTS = "."
"""The new name that makes a directory's entries the destination's own."""

Guard = Callable[[Entry, str, str], Entry | None]
"""Gets a file or link that has arrived, its temporary path and its final one. Returns why it is left out, or None."""


class Destination(NamedTuple):
    """The directory that receives a copy, the source's new name or "", and the name of the copy's marker file.

    It keeps no state, and each call can be repeated. Methods raise OSError, or ValueError for an invalid entry.
    """

    directory: Path
    name: str
    marker: str
    guard: Guard | None = None

    @classmethod
    def prepare(cls, path: Path, marker: str, *, is_directory: bool, guard: Guard | None = None) -> Destination:
        """Resolve a path as cp does, and mark it. With `is_directory`, create it if needed."""
        if is_directory:
            try:
                path.mkdir(parents=True, exist_ok=True)
            except FileExistsError:
                raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), str(path)) from None
        if path.is_symlink():
            path = Path(os.path.realpath(path))
        directory, name = (path, "") if path.is_dir() else (path.parent, path.name)
        try:
            (directory / marker).touch(0o600)
        except PermissionError:
            pass  # Its subdirectories may be writable.
        except OSError as error:
            raise OSError(error.errno, error.strerror, str(directory)) from None
        return cls(directory, name, marker, guard)

    def write(self, pieces: Iterable[Piece]) -> list[Entry]:
        """Store pieces, and return the entries that are left out, each with its reason."""
        left_out: list[Entry] = []

        def may_replace(_: Entry, arrived: str, final: str) -> bool:
            refusal = self.guard(entry, arrived, final) if self.guard else None
            left_out.extend(filter(None, [refusal]))
            return refusal is None

        with Writer(self.directory, self.marker, may_replace if self.guard else None) as writer:
            for entry, offset, data in pieces:
                path = self._rename(entry.path)
                if entry.kind == LINK and not is_inner_link(entry.path, entry.target):
                    reason = f"it is a link to {entry.target}, outside the copy"
                    left_out.append(Entry(SKIPPED, entry.path, target=reason))
                elif entry.kind in (SKIPPED, FAILED):
                    left_out.append(entry)
                    if path:
                        writer.discard(path)
                elif path:
                    writer.write(entry._replace(path=path, target=self._rename_target(entry)), offset, data)
                elif entry.kind != DIRECTORY:
                    left_out.append(Entry(FAILED, entry.path, target=os.strerror(errno.ENOTDIR)))
        return left_out

    def locate(self, entry: Entry) -> str:
        """Return where an entry goes."""
        return f"{self.directory}/{self._rename(entry.path)}"

    def finish(self, unfinished: Iterable[str]) -> None:
        """Remove the marker, and what has arrived of the files with these paths."""
        with contextlib.suppress(OSError):
            self.write((Entry(FAILED, path), 0, b"") for path in unfinished)
        with contextlib.suppress(OSError):
            (self.directory / self.marker).unlink()

    def _rename(self, path: str) -> str:
        first, slash, rest = path.partition("/")
        return rest if self.name == CONTENTS else (self.name or first) + slash + rest

    def _rename_target(self, entry: Entry) -> str:
        letters, sign, first = entry.target.partition(SAME_AS)
        return letters + sign + self._rename(first) if entry.kind == FILE and sign else entry.target
