"""The files that a `--from` names, gathered from all nodes of their job's last run.

The result is what the job would have left on a shared file system. Every node starts with the same *originals*, the
files of the snapshot and the inputs, so an original gives way to whatever another node has made of it. Two other files
at one path must be equal.
"""

import filecmp
import os
import posixpath
import shutil
from collections.abc import Callable, Collection
from functools import cached_property
from pathlib import Path

from flurm.client import jobs
from flurm.client.connection import ControllerClient
from flurm.client.cp.node_files import NodeOffError
from flurm.client.errors import CommandError
from flurm.client.history.source import ClientSource
from flurm.client.source_jobs import find_source
from flurm.jobdir.node_part import NodePart, NoPartError, Part, UnreachableError
from flurm.jobdir.pinned_parts import Pins
from flurm.slurm.launch.sections import PinSection
from flurm.trees import listing
from flurm.trees.calls import CopyError
from flurm.trees.walking import TEMP_PREFIX, Tree
from flurm.util.terminal_text import sanitize_text
from protocol.constants import EXTERN_STEP, NO_VAL
from protocol.dbd_constants import JobCondFlag
from protocol.hostlist import expand
from protocol.job_inputs import JobPath
from protocol.messages import SelectedStep, StepId


class JobFiles:
    """One path of a job. Methods raise CommandError, OSError or RpcError."""

    def __init__(
        self, source: JobPath, own_node: str, controller: ControllerClient, pin: PinSection | None = None
    ) -> None:
        """Find the files for a job on `own_node`, and measure them. Without a `pin`, the source must have ended."""
        self._source, self._own_node, self._controller = source, own_node, controller
        self._job = find_source(source, controller)
        try:
            parts = Pins(source, self._job, pin, controller).list_parts(own_node) if pin else self._list_parts()
        except CopyError as error:
            raise UnreachableError(f"--from {source}: {error}") from None
        self._first, *self._others = parts
        self.size = sum(part.size for part in parts)
        if not self.size:
            notices = "".join(f"; {part.notice}" for part in parts if part.notice)
            raise CommandError(f"--from {source}: job {source.job} has left no {source.path}{notices}")

    def copy_to(self, destination: Path, notify: Callable[[str], None]) -> None:
        """Create `destination`, in a directory that exists. `notify` gets what is left out."""
        staging = destination.with_name(f"{TEMP_PREFIX}input")
        shutil.rmtree(staging, ignore_errors=True)
        staging.mkdir(0o700)
        try:
            merged = self._first.fetch(staging / "0", notify)
            others = [part for part in self._others if part.size]
            merger = Merger(merged.parent, self._first.node, self._first.list_originals(merged) if others else ())
            for part in others:
                fetched = part.fetch(staging / str(part.rank), notify)
                merger.add(fetched.parent, part.node, part.list_originals(fetched))
                shutil.rmtree(staging / str(part.rank), ignore_errors=True)
            if not os.path.lexists(merged):
                raise CommandError(f"--from {self._source}: job {self._source.job} has deleted {self._source.path}")
            merged.rename(destination)
        except ConflictError as error:
            raise CommandError(f"--from {self._source}: {sanitize_text(str(error))}") from None
        except (CopyError, NodeOffError) as error:
            raise UnreachableError(f"--from {self._source}: {error}") from None
        finally:
            shutil.rmtree(staging, ignore_errors=True)

    def _list_parts(self) -> list[Part]:
        if not jobs.is_finished(self._job):
            raise CommandError(f"--from {self._source}: job {self._source.job} has not ended")
        nodes = dict.fromkeys(filter(None, [self._job.batch_host, *expand(self._job.nodes)]))
        by_identity: dict[object, Part] = {}
        for part in filter(None, (self._find_part(node, rank) for rank, node in enumerate(nodes))):
            by_identity.setdefault(part.identify() if len(nodes) > 1 else None, part)
        return [*by_identity.values()]

    def _find_part(self, node: str, rank: int) -> NodePart | None:
        """Return a node's part, or None if it never had the directory. Only the first has it without a step."""
        try:
            return NodePart(self._source, self._job, node, rank, self._own_node, self._controller)
        except (NoPartError, UnreachableError) as error:
            if not rank:
                raise
            # Without a record of the steps, only the node itself can tell that it has no directory.
            is_unused = isinstance(error, NoPartError) if self._step_nodes is None else node not in self._step_nodes
            if not is_unused:
                raise
            return None

    @cached_property
    def _step_nodes(self) -> set[str] | None:
        """The nodes on which the last run had steps, or None if accounting does not know yet."""
        selector = SelectedStep(StepId(0, self._job.job_id, NO_VAL, NO_VAL), NO_VAL, NO_VAL)
        records = ClientSource(self._controller).ask_accounting(selector, JobCondFlag.NO_TRUNC)
        for record in records:
            if (record.jobid, record.end) == (self._job.job_id, self._job.end_time) and record.steps:
                steps = (step for step in record.steps if step.step_id.step_id != EXTERN_STEP)
                return {node for step in steps for node in expand(step.nodes)}
        return None


class ConflictError(Exception):
    """Two nodes have left different things at one path."""


class Merger:
    """The first node's tree, into which those of the other nodes are moved. Methods raise ConflictError or OSError."""

    def __init__(self, root: Path, node: str, originals: Collection[str]) -> None:
        """Take over a tree, in which these files are originals."""
        self._root, self._first_node, self._originals = root, node, set(originals)
        self._nodes: dict[str, str] = {}
        """The node that each added path came from."""

    def add(self, root: Path, node: str, originals: Collection[str]) -> None:
        """Move what a node has written into the tree."""
        # The first node may have deleted such a directory, so it comes only with a new file.
        original_parents = {str(parent) for path in originals for parent in Path(path).parents}
        for entry in list(Tree(str(root)).walk()):
            if not entry.path or entry.path in originals or entry.path in original_parents:
                continue
            self._make_directory(posixpath.dirname(entry.path), node)
            if entry.kind == listing.DIRECTORY:
                self._make_directory(entry.path, node)
            else:
                self._add_file(root / entry.path, entry.path, node)

    def _make_directory(self, path: str, node: str) -> None:
        target = self._root / path
        if target.is_dir() and not target.is_symlink():
            return
        self._make_directory(posixpath.dirname(path), node)
        if os.path.lexists(target):
            raise self._conflict(path, node)
        target.mkdir()
        self._nodes[path] = node

    def _add_file(self, file: Path, path: str, node: str) -> None:
        target = self._root / path
        if path in self._originals or not os.path.lexists(target):
            file.replace(target)
            self._originals.discard(path)
            self._nodes[path] = node
        elif not _are_equal(file, target):
            raise self._conflict(path, node)

    def _conflict(self, path: str, node: str) -> ConflictError:
        return ConflictError(
            f"{self._nodes.get(path, self._first_node)} and {node} have left different versions of {path}; "
            "name a path that only one of them wrote, or give each node's files names of their own"
        )


def _are_equal(left: Path, right: Path) -> bool:
    if left.is_symlink() or right.is_symlink():
        return left.is_symlink() and right.is_symlink() and left.readlink() == right.readlink()
    filecmp.clear_cache()  # It remembers results by path, size and time, and the staging paths repeat.
    return filecmp.cmp(left, right, shallow=False)
