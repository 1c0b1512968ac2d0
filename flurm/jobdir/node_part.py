"""One node's part of the files that a `--from` names: on that node, or else in the final copy of its directory.

A copy lacks the content of *originals*: the files of the snapshot and the inputs that its job has not changed. Those
come from where that job got them.
"""

import json
import os
import posixpath
import secrets
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from flurm.client.connection import ControllerClient
from flurm.client.copies import FoundCopy, find_directory_copies
from flurm.client.cp.copy_end import CopyEnd
from flurm.client.cp.job_directories import NodeEnd
from flurm.client.cp.node_files import NodeOffError, NoDirectoryError
from flurm.client.cp.transfer import Copier, End, LocalEnd, Source, call, read_file
from flurm.client.errors import CommandError
from flurm.client.sync.expiry import directory_of
from flurm.util.disk_space import FILE_OVERHEAD_BYTES
from flurm.util.file_copy import operations
from flurm.util.file_copy.operations import Fields, Message
from flurm.util.file_copy.pages import TEMP_PREFIX, is_inner_link
from flurm.util.tree_copy import listing
from flurm.util.tree_copy.calls import CopyError
from flurm.util.tree_copy.restoring import restore_tree
from protocol.hostlist import expand
from protocol.job_directory import (
    MARKER_NAME,
    ORIGINALS_NAME,
    OWN_NAMES,
    SUBMISSION_NAME,
    digest_in_marker,
    run_in_marker,
)
from protocol.job_inputs import JobPath
from protocol.job_options import reported_inputs
from protocol.messages import JobInfo

WriteSnapshot = Callable[[str, Path, set[str]], None]
"""Writes those of the paths that the snapshot with a digest has below a directory, where their parents exist."""
CopyInput = Callable[[JobPath, Path], None]
"""Creates a path with the files of an earlier job."""
_MAX_ORIGINALS_BYTES = 1 << 30


class NoPartError(CommandError):
    """A node that answers does not have the job's directory, and there is no copy."""


class UnreachableError(CommandError):
    """Neither a job's node nor a final copy of its directory can be reached now."""


class _OwnDisk(NamedTuple):
    """The `End` for a job's directory that this node can read."""

    root: Path

    def execute(self, request: Fields, data: bytes) -> Message:
        return operations.execute(self.root, request, data, OWN_NAMES)


class _Elsewhere(NamedTuple):
    """The container of the paths that are neither inside `path` nor its parents."""

    path: str

    def __contains__(self, other: object) -> bool:
        is_related = _is_within(str(other), self.path) or _is_within(self.path, str(other))
        return not is_related or posixpath.basename(str(other)) == SUBMISSION_NAME


def _is_within(path: str, outer: str) -> bool:
    return not outer or f"{path}/".startswith(f"{outer}/")


class NodePart:
    """One path of an ended job on one of its nodes. Methods raise CommandError, CopyError, OSError or RpcError."""

    def __init__(
        self,
        source: JobPath,
        job: JobInfo,
        node: str,
        rank: int,
        own_node: str,
        controller: ControllerClient,
        write_snapshot: WriteSnapshot,
    ) -> None:
        """Find the files for a job on `own_node`, and measure them. `size` is 0 if the directory lacks the path."""
        self.node, self.rank, self._job, self._own_node = node, rank, job, own_node
        self._source, self._controller, self._write_snapshot = source, controller, write_snapshot
        self._root = directory_of(job) or ""
        self._path = posixpath.relpath(posixpath.join(job.work_dir or "", source.path), self._root)
        self._end: End = (
            _OwnDisk(Path(self._root))
            if self._is_here()
            else NodeEnd(controller, node, job.job_id, posixpath.basename(self._root))
        )
        self._copy: FoundCopy | None = None
        self.size = self._measure()

    def identify(self) -> object:
        """Return what is equal for the parts of two nodes that share the directory."""
        if self._copy:
            return self.node
        paths = map(posixpath.split, (MARKER_NAME, self._path))
        return tuple(call(self._end, "find", directory, pattern=name)[0].identity for directory, name in paths)

    def fetch(self, staging: Path, notify: Callable[[str], None], copy_input: CopyInput) -> Path:
        """Create `staging`, and return where the files are in it, if any. `notify` gets what is left out."""
        staging.mkdir(0o700)
        if not self.size:
            return staging / posixpath.basename(self._path)
        if self._copy is None:
            return self._download(staging, notify)
        return self._restore(self._copy, staging, notify, copy_input)

    def list_originals(self, fetched: Path) -> set[str]:
        """Return the originals in the result of `fetch`, relative to its parent."""
        parent = posixpath.dirname(self._path) or "."
        if self._copy:
            entries = self._list(self._copy)
            return {posixpath.relpath(entry.path, parent) for entry in entries if entry.kind == listing.ORIGINAL}
        try:
            versions = json.loads(read_file(self._end, ORIGINALS_NAME, _MAX_ORIGINALS_BYTES))
            stamps = {posixpath.relpath(path, parent): tuple(version[:2]) for path, version in versions.items()}
        except ValueError, TypeError, AttributeError:  # Then every file counts as the job's own.
            return set()
        found = listing.walk(str(fetched.parent))
        return {entry.path for entry in found if stamps.get(entry.path) == (entry.mtime_ns, entry.size)}

    def _is_here(self) -> bool:
        """Return whether this node has the directory of that node, be it on shared storage."""
        if self._own_node != self.node and self._own_node in expand(self._job.nodes):
            return False
        try:
            return run_in_marker(Path(self._root, MARKER_NAME).read_bytes()) == self._job.restart_cnt
        except OSError:
            return False

    def _measure(self) -> int:
        directory, name = posixpath.split(self._path)
        try:
            is_there = call(self._end, "find", directory, pattern=name)[0].identity
            return call(self._end, "measure", directory, pattern=name)[0].size if is_there else 0
        except (NodeOffError, NoDirectoryError) as error:
            self._copy = self._find_final_copy(error)
        try:
            return sum(entry.size + FILE_OVERHEAD_BYTES for entry in self._list(self._copy))
        except CopyError as error:
            raise UnreachableError(f"--from {self._source}: {error}") from None

    def _find_final_copy(self, error: CommandError) -> FoundCopy:
        """Return the copy that was made after the job's end. An earlier one may lack results."""
        for copy in find_directory_copies(self._controller, self.node, posixpath.basename(self._root), self.rank):
            labels = copy.head.labels
            if labels.get("is_final") and copy.head.remains is None and labels["run"] >= self._job.restart_cnt:
                return copy
        if isinstance(error, NoDirectoryError):
            text = f"the directory of job {self._source.job} has been deleted on {self.node}"
            raise NoPartError(f"--from {self._source}: {text}")
        raise UnreachableError(f"--from {self._source}: the files are only on {error}")

    def _list(self, copy: FoundCopy) -> Iterator[listing.Entry]:
        return (each for each in listing.read_entries(copy.call, copy.head.pages) if _is_within(each.path, self._path))

    def _download(self, staging: Path, notify: Callable[[str], None]) -> Path:
        notices: list[str] = []
        copier, source = Copier(notices.append, lambda totals: None), Source(*posixpath.split(self._path))
        copier.copy(self._end, source, LocalEnd(), str(staging), is_directory=True)
        if copier.totals.failures:
            problem = next(text for text in notices if text.startswith("cannot"))
            raise CommandError(f"--from {self._source}: {problem}")
        for text in notices:
            notify(f"--from {self._source}: {text}")
        return staging / source.pattern

    def _restore(self, copy: FoundCopy, staging: Path, notify: Callable[[str], None], copy_input: CopyInput) -> Path:
        restore_tree(copy.call, copy.head.pages, str(staging), left_out=_Elsewhere(self._path))
        originals, parent = set(), posixpath.dirname(self._path)
        for entry in self._list(copy):
            name = posixpath.relpath(entry.path, parent or ".")
            if entry.kind == listing.ORIGINAL:
                originals.add(entry.path)
            elif entry.kind == listing.LINK and entry.path == self._path:
                raise UnreachableError(f"--from {self._source}: it is a link, which only {self.node} can follow")
            elif entry.kind == listing.LINK and not is_inner_link(name, entry.target):
                (staging / entry.path).unlink()
                notify(f"--from {self._source}: left out {name}: it is a link to {entry.target}, outside the copy")
        if originals:
            self._add_originals(copy, staging, originals, copy_input)
        return staging / self._path

    def _add_originals(self, copy: FoundCopy, staging: Path, originals: set[str], copy_input: CopyInput) -> None:
        work_dir = posixpath.relpath(self._job.work_dir or "", self._root)
        for earlier in reported_inputs(self._job.system_comment).from_jobs:
            place = posixpath.normpath(posixpath.join(work_dir, earlier.path))
            if not (wanted := {path for path in originals if _is_within(path, place)}):
                continue
            common = posixpath.commonpath(wanted)
            narrowed = JobPath(earlier.job, earlier.path + common.removeprefix(place))
            fetched = staging / (TEMP_PREFIX + secrets.token_hex(6))
            copy_input(narrowed, fetched)
            for path in wanted:
                Path(f"{fetched}{path.removeprefix(common)}").rename(staging / path)
            shutil.rmtree(fetched, ignore_errors=True)
            originals -= wanted
        if originals:
            marker = read_file(CopyEnd(self.node, copy, self._root, lambda text: None), MARKER_NAME, 256)
            if digest := digest_in_marker(marker):
                self._write_snapshot(digest, staging, originals)
        if lacking := next((path for path in sorted(originals) if not os.path.lexists(staging / path)), None):
            raise UnreachableError(f"--from {self._source}: {lacking} is only on {self.node}, which is off")
