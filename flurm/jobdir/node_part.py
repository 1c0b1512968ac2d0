"""One node's part of the files that a `--from` names: on that node, or else in the final copy of its directory."""

import json
import posixpath
from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from flurm.client.connection import ControllerClient
from flurm.client.cp.job_directories import open_inputs
from flurm.client.cp.job_source import JobSource
from flurm.client.cp.node_files import NodeOffError, NoDirectoryError
from flurm.client.cp.places import ClientNodes, Located, Place, locate_latest
from flurm.client.cp.transfer import Copier, open_local
from flurm.client.cp.whole_saves import choose_instant
from flurm.client.errors import CommandError
from flurm.client.sync.expiry import directory_of
from flurm.trees.calls import CopyError
from flurm.trees.listing import OMITTED, ORIGINAL, Head
from flurm.trees.source import Selection, read_file
from flurm.trees.stored import StoredTree
from flurm.trees.walking import Tree
from flurm.unpacking import verdict_records
from protocol.hostlist import expand
from protocol.job_directory import MARKER_NAME, ORIGINALS_NAME, run_in_marker
from protocol.job_inputs import JobPath
from protocol.messages import JobInfo

_MAX_ORIGINALS_BYTES = 1 << 30


class NoPartError(CommandError):
    """A node that answers does not have the job's directory, and there is no copy."""


class UnreachableError(CommandError):
    """Neither a job's node nor a final copy of its directory can be reached now."""


class Part(ABC):
    """One node's part of a path. Methods raise CommandError, CopyError, OSError or RpcError."""

    def __init__(self, source: JobPath, located: Located, selection: Selection) -> None:
        """Measure the files. `size` is 0 if the directory lacks the path."""
        self.node, self.rank = located.place.node, located.place.rank
        self._source, self._located, self._selection, self.notice = source, located, selection, located.notice
        self.size = located.source.measure(selection) if located.found.identity else 0

    def fetch(self, staging: Path, notify: Callable[[str], None]) -> Path:
        """Create `staging`, and return where the files are in it, if any. `notify` gets what is left out."""
        staging.mkdir(0o700)
        notices: list[str] = []
        copier = Copier(notices.append, lambda totals: None)
        try:
            if self.size:
                copier.download(self._located.source, self._selection, str(staging), is_directory=True)
        except CommandError as error:
            raise error.__cause__ if isinstance(error.__cause__, CopyError | OSError) else error from None
        fetched = staging / self._selection.pattern
        if copier.totals.failures or (self._located.copy and notices and not fetched.exists()):
            problem = next((text for text in notices if text.startswith("cannot")), notices[0])
            raise (UnreachableError if self._located.copy else CommandError)(f"--from {self._source}: {problem}")
        for text in filter(None, [self.notice, *notices]):
            notify(f"--from {self._source}: {text}")
        return fetched

    @abstractmethod
    def list_originals(self, fetched: Path) -> set[str]:
        """Return the files in the result of `fetch` that are as the job received them, relative to its parent."""


def list_stored_originals(stored: StoredTree, selection: Selection) -> set[str]:
    """Return the selected files of a copy that are as its job received them."""
    entries = stored.select(selection)
    return {each.path for each in entries if each.is_marked(ORIGINAL) or (each.kind, each.target) == (OMITTED, "")}


class NodePart(Part):
    """One path of an ended job on one of its nodes."""

    def __init__(
        self, source: JobPath, job: JobInfo, node: str, rank: int, own_node: str, controller: ControllerClient
    ) -> None:
        """Find the files for a job on `own_node`, and measure them."""
        self._job, self._source, root = job, source, directory_of(job) or ""
        self._selection = Selection.of_file(posixpath.relpath(posixpath.join(job.work_dir or "", source.path), root))
        nodes = ClientNodes(controller, None, partial(open_inputs, job, controller))
        place = Place(nodes, job.job_id, node, posixpath.basename(root), root, rank)
        try:
            super().__init__(source, self._locate(place, own_node), self._selection)
        except NoDirectoryError:
            raise NoPartError(
                f"--from {source}: the directory of job {source.job} has been deleted on {node}"
            ) from None
        except NodeOffError as error:
            raise UnreachableError(f"--from {source}: the files are only on {error}") from None
        except CopyError as error:
            raise UnreachableError(f"--from {source}: {error}") from None

    def identify(self) -> object:
        """Return what is equal for the parts of two nodes that share the directory."""
        if self._located.copy:
            return self.node
        return self._located.source.find(Selection.of_file(MARKER_NAME)).identity, self._located.found.identity

    def list_originals(self, fetched: Path) -> set[str]:
        """Return the files in the result of `fetch` that are as the job received them, relative to its parent."""
        if copy := self._located.copy:
            return list_stored_originals(StoredTree(copy.call, copy.head.latest_pages), self._selection)
        try:
            versions = json.loads(read_file(self._located.source, ORIGINALS_NAME, _MAX_ORIGINALS_BYTES)[1])
            parent = self._selection.directory or "."
            stamps = {posixpath.relpath(path, parent): tuple(version[:2]) for path, version in versions.items()}
        except ValueError, TypeError, AttributeError:  # Then every file counts as the job's own.
            return set()
        found = Tree(str(fetched.parent)).walk()
        return {entry.path for entry in found if stamps.get(entry.path) == (entry.mtime_ns, entry.size)}

    def _locate(self, place: Place, own_node: str) -> Located:
        def is_final(head: Head) -> bool:  # An earlier copy may lack results.
            is_latest = head.labels["run"] >= self._job.restart_cnt
            return bool(head.labels.get("is_final")) and is_latest

        local = JobSource(open_local(Path(place.root)), place.root)
        if own_node not in expand(self._job.nodes) and self._is_visible(place.root):  # It is on shared storage.
            found = replace(local.find(self._selection), verdict=verdict_records.read_verdict(Path(place.root)))
            return choose_instant(Located(place, local, found), self._selection)
        latest = locate_latest(place, self._selection, is_final)
        if latest.found.is_doubted:
            raise UnreachableError(f"--from {self._source}: {latest.notice}")
        if own_node == place.node and not latest.copy:
            latest = latest._replace(source=local)
        # Which machine has the last files is of no interest.
        return choose_instant(latest._replace(notice=""), self._selection)

    def _is_visible(self, root: str) -> bool:
        try:
            return run_in_marker(Path(root, MARKER_NAME).read_bytes()) == self._job.restart_cnt
        except OSError:
            return False
