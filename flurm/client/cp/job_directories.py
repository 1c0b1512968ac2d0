"""Copies to and from the directory of a job, of which each of its nodes may have its own.

Files come from the first node that has them, starting with the latest run. They go to all nodes of the latest run.
"""

import errno
import os
import posixpath
from collections.abc import Sequence
from functools import cache, partial
from pathlib import Path

from flurm.client import job_monitor, jobs
from flurm.client.connection import ControllerClient
from flurm.client.copies import find_directory_copies
from flurm.client.cp.copy_end import CopyEnd
from flurm.client.cp.local_edits import EditGuard, Origin
from flurm.client.cp.node_files import RETRY_S, NodeFiles, NodeOffError, NoDirectoryError
from flurm.client.cp.transfer import Copier, LocalEnd, Reply, Source, call, find_request, new_marker
from flurm.client.errors import CommandError
from flurm.client.history.query import fetch_runs
from flurm.client.history.source import ClientSource
from flurm.client.job_targets import array_task_ids, is_task_range, parse_job_target
from flurm.client.read_ahead import ReadAhead
from flurm.client.sync.expiry import directory_of
from flurm.util.file_copy import operations
from flurm.util.file_copy.operations import Fields, Message
from flurm.util.threads import create_thread_pool
from protocol import hostlist
from protocol.extensions import CopyFiles
from protocol.messages import JobInfo

MAX_CONCURRENT_NODES = 8


class NodeEnd(NodeFiles):
    """A job's directory on one node."""

    def __init__(
        self, controller: ControllerClient, node: str, job_id: int, directory_name: str, ahead: ReadAhead | None = None
    ) -> None:
        """Prepare to work on the job's directory with this name, or without one on its working directory."""
        super().__init__(controller, node, ahead)
        self._job_id, self._directory_name = job_id, directory_name

    def to_request(self, request: Fields, data: bytes = b"") -> CopyFiles:
        """Return the message for an operation."""
        return CopyFiles(self._job_id, self._directory_name, operations.encode(request, data))

    def execute(self, request: Fields, data: bytes) -> Message:
        """Have the node perform an operation. Raises CommandError."""
        # An interrupted command must not wait long for its cleanup.
        reply = self.ask(self.to_request(request, data), 0 if request["do"] == "finish" else RETRY_S)
        try:
            fields, data = operations.decode(reply)
        except ValueError as error:
            raise CommandError(f"node {self.node} sent invalid data: {error}") from None
        return ({"error": f"{self.node}: {fields['error']}"} if "error" in fields else fields), data


class JobDirectory:
    """The directory of one batch job or array task."""

    def __init__(
        self, job: JobInfo, controller: ControllerClient, node: str | None, ahead: ReadAhead | None = None
    ) -> None:
        """Find the nodes that the job has run on, or use only `node`. Raises CommandError or RpcError."""
        self._name, self._work_dir = jobs.format_job_id(job), job.work_dir or "/"
        self._ahead, self.marker = ahead, new_marker()
        if job.user_id != controller.uid and controller.uid != 0:
            raise CommandError(f"job {self._name} belongs to another user")
        if not job.batch_flag:
            raise CommandError(f"job {self._name} is not a batch job, so it has no directory")
        own = directory_of(job)
        self.root, self.has_snapshot = posixpath.normpath(own or self._work_dir), bool(own)
        # Only its first node has a record of a job without a snapshot.
        runs = [nodes if own else nodes[:1] for nodes in _nodes_of_runs(job, controller)]
        if not runs:
            raise CommandError(f"job {self._name} has not started, so it has no directory")
        names = list(dict.fromkeys(name for nodes in runs for name in nodes))
        if node is not None and node not in names:
            raise CommandError(f"job {self._name} has a directory on {hostlist.fold_sorted(names)}, not on {node}")
        directory_name = posixpath.basename(own or "")
        self.ends = [
            NodeEnd(controller, name, job.job_id, directory_name, ahead) for name in ([node] if node else names)
        ]
        self._controller, self._runs, self._is_node_chosen = controller, runs, node is not None
        self._latest = self.ends[: 1 if node else len(runs[0])]

    def source_of(self, text: str) -> Source:
        """Return the source for a path of the job. Raises CommandError."""
        path = self._resolve(text)
        return Source(*posixpath.split(self.root if path == "." else path), _names_contents(text))

    def download(self, text: str, destination: str, copier: Copier, guard: EditGuard, *, is_directory: bool) -> None:
        """Copy a path of the job to this host. Raises CommandError."""
        path, source = self._resolve(text), self.source_of(text)
        ends: list[NodeEnd | CopyEnd] = [*self.ends]
        found = _find(ends, source)
        self._replace_with_copies(ends, found, source, copier)
        holders = {end: reply for end, reply in found.items() if isinstance(reply, Reply) and reply.identity}
        failures = {end: error for end, error in found.items() if isinstance(error, CommandError)}
        first = next((end for end in ends if end in holders or end in failures), None)
        if first is None:
            if not found:
                raise self._missing(self.ends)
            nodes = hostlist.fold_sorted(end.node for end in found)
            copies = "".join(
                f"; {end.node} is off, so this is {end.describe()}" for end in found if isinstance(end, CopyEnd)
            )
            raise CommandError(f"job {self._name} has no {text} in {self._work_dir} on {nodes}{copies}")
        if first in failures:  # Another node's files may be older, so only the user can choose them.
            advice = "".join(f"; {end.node} has {text or 'one'} too: use --node {end.node}" for end in [*holders][:1])
            raise CommandError(self._describe(failures[first]) + advice)
        if isinstance(first, CopyEnd):
            copier.log(f"{first.node} is off or unreachable; copying from {first.describe()}")
        for error in failures.values():
            copier.log(self._describe(error, "may have more files"))
        if others := [end.node for end, reply in holders.items() if reply.identity != holders[first].identity]:
            copier.log(
                f"copying from {first.node}; use --node for the separate files on {hostlist.fold_sorted(others)}"
            )
        origin = Origin(
            load_originals=cache(lambda: guard.manifests.read(first) if self.has_snapshot else {}),
            locate=lambda entry: entry.partition("/")[2] if path == "." else posixpath.join(source.directory, entry),
            named_path=source.pattern,
        )
        local = LocalEnd(partial(guard.check, origin))
        try:
            is_directory = is_directory or not holders[first].is_literal
            copier.copy(first, source, local, destination, is_directory=is_directory, marker=self.marker)
        except NodeOffError as error:
            raise CommandError(self._describe(error)) from None

    def _replace_with_copies(
        self,
        ends: list[NodeEnd | CopyEnd],
        found: dict[NodeEnd | CopyEnd, Reply | CommandError],
        source: Source,
        copier: Copier,
    ) -> None:
        """Look for the source in the copies of the nodes that are off."""
        for index, end in enumerate(ends):
            if not (self.has_snapshot and isinstance(found.get(end), NodeOffError)):
                continue
            nodes = next(nodes for nodes in self._runs if end.node in nodes)
            copies = find_directory_copies(
                self._controller, end.node, posixpath.basename(self.root), nodes.index(end.node), self._ahead
            )
            # The latest run has started from the copy of an earlier one.
            is_any = nodes is self._runs[0] and not self._is_node_chosen
            if copy := next((copy for copy in copies if is_any or copy.head.labels["node"] == end.node), None):
                del found[end]
                ends[index] = CopyEnd(end.node, copy, self.root, copier.log)
                found |= _find(ends[index : index + 1], source)

    def upload(self, text: str, destination: str, copier: Copier, *, is_directory: bool) -> None:
        """Copy a local path to the job. Raises CommandError."""
        path, local = self._resolve(destination), Path(os.path.realpath(text) if _names_contents(text) else text)
        source = Source(str(local.parent), local.name, _names_contents(text))
        if not (local.name and os.path.lexists(text)):
            raise CommandError(f"cannot copy {text}: {os.strerror(errno.ENOENT if local.name else errno.EINVAL)}")
        found, seen = _find(self._latest, Source(*posixpath.split(self.root))), set()
        if not found:
            raise self._missing(self._latest)
        for end in self._latest:
            try:
                if isinstance(reply := found.get(end), CommandError):
                    raise reply
                if reply is None:
                    copier.log(f"left out {end.node}, where job {self._name} has no directory")
                elif reply.identity not in seen:
                    seen.add(reply.identity)
                    copier.copy(LocalEnd(), source, end, path, is_directory=is_directory)
            except CommandError as error:
                copier.fail(self._describe(error))

    def _resolve(self, text: str) -> str:
        """Convert a path that is absolute or relative to the working directory to one in the job's directory."""
        path = posixpath.relpath(posixpath.join(self._work_dir, text), self.root)
        if path.partition("/")[0] == "..":
            raise CommandError(f"{text} is outside the directory of job {self._name}, {self.root}")
        return path

    def _missing(self, ends: Sequence[NodeEnd]) -> CommandError:
        place = hostlist.fold_sorted(end.node for end in ends)
        cause = "it was deleted or is not unpacked yet"
        if not self.has_snapshot:
            cause = "it was removed, or flurmd has forgotten the job"
        return CommandError(f"cannot find {self.root}, the directory of job {self._name}, on {place}: {cause}")

    def _describe(self, error: CommandError, relation: str = "has its directory") -> str:
        return f"job {self._name} {relation} on {error}" if isinstance(error, NodeOffError) else str(error)


def fetch_jobs(name: str, controller: ControllerClient) -> tuple[list[JobInfo], bool]:
    """Return a job or the tasks of an array, and whether the name stands for several. Raises RpcError."""
    records, target = job_monitor.fetch_with_history(name, controller), parse_job_target(name)
    if records[0].het_job_id:
        records = [min(records, key=lambda job: job.het_job_offset)]
    is_array = any(map(array_task_ids, records)) and records[0].array_job_id == target.job_id
    return sorted(records, key=array_task_ids), is_array and (target.tasks is None or is_task_range(target))


def _nodes_of_runs(job: JobInfo, controller: ControllerClient) -> list[list[str]]:
    """Return the nodes of each run, with the latest run and the node of its script first."""
    runs = []
    if job.restart_cnt:
        task_id = job.array_task_id if job.job_id == job.array_job_id else None
        if known := fetch_runs(ClientSource(controller), job.job_id, task_id).get(job.job_id):
            runs = [list(run.nodes) for run in reversed(known.runs) if run.nodes]
    if job.batch_host and not jobs.is_pending(job):
        runs.insert(0, list(dict.fromkeys([job.batch_host, *hostlist.expand(job.nodes or "")])))
    return runs


def _find[E: "NodeEnd | CopyEnd"](ends: Sequence[E], source: Source) -> dict[E, Reply | CommandError]:
    """Look for a source on several nodes. Those without the job's directory are left out."""

    def find(end: E) -> Reply | CommandError:
        try:
            return call(end, **find_request(source))[0]
        except CommandError as error:
            return error

    with create_thread_pool("looks for a job's files", MAX_CONCURRENT_NODES) as pool:
        results = zip(ends, pool.map(find, ends) if len(ends) > 1 else map(find, ends), strict=True)
        return {end: result for end, result in results if not isinstance(result, NoDirectoryError)}


def _names_contents(text: str) -> bool:
    return text.rstrip("/").rpartition("/")[2] in (".", "..")
