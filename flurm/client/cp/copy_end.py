"""The copy of a job's directory as a source for `flurm cp`, for when its node is off."""

import posixpath
from collections.abc import Callable, Iterator

from flurm.client.copies import FoundCopy
from flurm.client.errors import CommandError
from flurm.client.output.copy_source import describe_age
from flurm.util.file_copy import pages
from flurm.util.file_copy.operations import Fields, Message
from flurm.util.terminal_text import inflect
from flurm.util.tree_copy import listing
from flurm.util.tree_copy.calls import CopyError
from flurm.util.tree_copy.listing import ORIGINAL, Entry
from flurm.util.tree_copy.restoring import read_pieces
from protocol.job_directory import OWN_NAMES, SUBMISSION_NAME

_KINDS = {
    listing.DIRECTORY: pages.DIRECTORY,
    listing.LINK: pages.LINK,
    listing.FILE: pages.FILE,
    listing.LOG: pages.FILE,
}
_ORIGINAL_TEXT = "the job has not changed it, so it is only in the snapshot that you sent"


class CopyEnd:
    """The `End` that answers "find" and "read" from the latest generation of a copy."""

    def __init__(self, node: str, copy: FoundCopy, root: str, log: Callable[[str], None]) -> None:
        """Stand in for the directory `root` on a node."""
        self.node, self._copy, self._root, self._log = node, copy, root, log
        self._pages: Iterator[Message] = iter(())

    def describe(self) -> str:
        """Say where the copy is and how old."""
        head = self._copy.head
        of = f" of run {head.labels['run'] + 1} on {head.labels['node']}" if head.labels["node"] != self.node else ""
        state = "when the job had stopped" if head.labels.get("is_final") else "while the job was running"
        return f"the copy{of} on {self._copy.holder}, made {describe_age(head.updated_s)} {state}"

    def execute(self, request: Fields, data: bytes) -> Message:
        """Perform an operation. Raises CommandError."""
        directory, pattern = request["path"], request["pattern"]
        try:
            if request["do"] == "find":
                found = [entry.path for entry in self._select(directory, pattern) if "/" not in entry.path]
                identity = f"{self._copy.holder} {self._copy.head.updated_s}" if found else ""
                return {"identity": identity, "is_literal": found == [pattern]}, b""
            if not request["cursor"]:
                self._pages = self._read(directory, pattern)
            return next(self._pages)
        except CopyError as error:
            raise CommandError(f"cannot read the copy on {self._copy.holder}: {error}") from None

    def list_blobs(self, directory: str, pattern: str) -> list[str]:
        """Return the blobs that a "read" of a source fetches. Raises CopyError."""
        return [name for entry in self._select(directory, pattern) for name in entry.blob_names() if name]

    def _select(self, directory: str, pattern: str) -> Iterator[Entry]:
        """Yield the entries that match a pattern in a directory and those below them, with paths relative to it."""
        prefix = posixpath.normpath(posixpath.join(self._root, directory)).rstrip("/") + "/"
        for entry in listing.read_entries(self._copy.call, self._copy.head.latest_pages):
            absolute = posixpath.join(self._root, entry.path).rstrip("/")
            path = absolute.removeprefix(prefix)
            is_selected = path != absolute and pages.is_selected(path.partition("/")[0], pattern)
            is_withheld = entry.path in OWN_NAMES and path != pattern
            if is_selected and not is_withheld and SUBMISSION_NAME not in entry.path.split("/"):
                yield entry._replace(path=path)

    def _read(self, directory: str, pattern: str) -> Iterator[Message]:
        entries, pieces, size, originals = list[pages.Entry](), list[memoryview](), 0, 0
        for number, (entry, offset, piece) in enumerate(read_pieces(self._copy.call, self._select(directory, pattern))):
            if len(entries) == pages.MAX_ENTRIES or size + len(piece) > pages.PAGE_BYTES:
                yield {"entries": entries, "cursor": [number]}, b"".join(pieces)
                entries, pieces, size = [], [], 0
            if entry.kind != ORIGINAL:
                fields = entry.path, entry.target, entry.mode, entry.mtime_ns, entry.size, offset, len(piece)
                entries.append(pages.Entry(_KINDS[entry.kind], *fields))
                pieces.append(piece)
                size += len(piece)
            elif entry.path == pattern:
                entries.append(pages.Entry(pages.FAILED, entry.path, _ORIGINAL_TEXT))
            else:
                originals += 1
        if originals:
            self._log(
                f"left out {originals:,} unchanged {inflect('file', originals)} of the snapshot, which the copy lacks"
            )
        yield {"entries": entries, "cursor": None}, b"".join(pieces)
