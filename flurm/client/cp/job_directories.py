"""Copies to and from the directory of a job, of which each of its nodes may have its own.

Files come from the first node that has them, starting with the latest run. They go to all nodes of the latest run.
"""

import errno
import os
import posixpath
from collections.abc import Callable, Iterator, Sequence
from functools import cache, partial
from pathlib import Path

from flurm.client import job_monitor, jobs
from flurm.client.connection import ControllerClient
from flurm.client.cp.local_edits import EditGuard, Origin
from flurm.client.cp.node_files import NodeOffError, NoDirectoryError
from flurm.client.cp.places import ClientNodes, Input, Located, Place, locate_latest, locate_previous
from flurm.client.cp.transfer import Copier, explaining_errors, new_marker, open_local
from flurm.client.cp.whole_saves import name_cut_files, replace_cut_files
from flurm.client.errors import CommandError
from flurm.client.history.query import fetch_runs
from flurm.client.history.source import ClientSource
from flurm.client.job_targets import array_task_ids, is_task_range, parse_job_target
from flurm.client.read_ahead import ReadAhead
from flurm.client.rerun.stored import find_submission
from flurm.client.sync.expiry import directory_of
from flurm.trees.listing import Head
from flurm.trees.messages import Find
from flurm.trees.source import Selection
from flurm.util.terminal_text import sanitize_text
from flurm.util.threads import create_thread_pool
from protocol import hostlist
from protocol.job_options import requested_options
from protocol.messages import JobInfo

MAX_CONCURRENT_NODES = 8


class JobDirectory:
    """The directory of one batch job or array task."""

    def __init__(
        self, job: JobInfo, controller: ControllerClient, node: str | None, ahead: ReadAhead | None = None
    ) -> None:
        """Find the nodes that the job has run on, or use only `node`. Raises CommandError or RpcError."""
        self._name, self._work_dir = jobs.format_job_id(job), job.work_dir or "/"
        self.marker = new_marker()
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
        nodes = ClientNodes(controller, ahead, partial(open_inputs, job, controller))
        directory_name = posixpath.basename(own or "")
        ranks = {name: rank for run in reversed(runs) for rank, name in enumerate(run)}
        self.places = [
            Place(nodes, job.job_id, name, directory_name, self.root, ranks[name])
            for name in ([node] if node else names)
        ]
        self._latest, self._is_node_chosen = self.places[: 1 if node else len(runs[0])], node is not None

    def select(self, text: str) -> Selection:
        """Return the selection for a path of the job. Raises CommandError."""
        directory, name = posixpath.split(self.root if (path := self._resolve(text)) == "." else path)
        return Selection(directory, name, _names_contents(text))

    def find(self, text: str, log: Callable[[str], None], *, is_previous: bool = False) -> Located:
        """Return the source of a path, on the first node that has it or in its copy. Raises CommandError."""
        selection = self.select(text)

        def find_on(place: Place) -> Located:
            def accepts(head: Head) -> bool:  # The latest run has started from the copy of an earlier one.
                return head.labels["node"] == place.node or (place in self._latest and not self._is_node_chosen)

            def on_wait(path: str) -> None:
                log(sanitize_text(f"waiting for {path}, which job {self._name} is saving"))

            if is_previous:
                return locate_previous(place, selection)
            latest = locate_latest(place, selection, accepts, on_wait, trusts_node=self._is_node_chosen)
            return name_cut_files(latest) if self._is_node_chosen else replace_cut_files(latest)

        results = _ask_each(self._latest if is_previous else self.places, find_on)
        failures = [result for result in results.values() if isinstance(result, CommandError)]
        found = [result for result in results.values() if isinstance(result, Located)]
        holders = [result for result in found if result.found.identity]
        first = next((result for result in results.values() if result in holders or result in failures), None)
        if first is None:
            if not results:
                raise self._missing(self.places)
            nodes = hostlist.fold_sorted(place.node for place in results)
            notices = "".join(f"; {result.notice}" for result in found if result.notice)
            raise CommandError(f"job {self._name} has no {text} in {self._work_dir} on {nodes}{notices}")
        if isinstance(first, CommandError):  # Another node's files may be older, so only the user can choose them.
            nodes_with_it = [result.place.node for result in holders[:1]]
            advice = "".join(f"; {node} has {text or 'one'} too: use --node {node}" for node in nodes_with_it)
            raise CommandError(self._describe(first) + advice)
        for notice in filter(
            None, [first.notice, *(self._describe(error, "may have more files") for error in failures)]
        ):
            log(notice)
        if others := [result.place.node for result in holders if result.found.identity != first.found.identity]:
            log(f"copying from {first.place.node}; use --node for the separate files on {hostlist.fold_sorted(others)}")
        return first

    def download(
        self,
        text: str,
        destination: str,
        copier: Copier,
        guard: EditGuard,
        *,
        is_directory: bool,
        is_previous: bool = False,
    ) -> None:
        """Copy a path of the job to this host. Raises CommandError."""
        path, selection, first = (
            self._resolve(text),
            self.select(text),
            self.find(text, copier.log, is_previous=is_previous),
        )
        origin = Origin(
            load_originals=cache(lambda: guard.manifests.read(first.source) if self.has_snapshot else {}),
            locate=lambda entry: entry.partition("/")[2] if path == "." else posixpath.join(selection.directory, entry),
            named_path=selection.pattern,
        )
        is_directory, check = is_directory or not first.found.is_literal, partial(guard.check, origin)
        try:
            copier.download(
                first.source,
                selection,
                destination,
                is_directory=is_directory,
                marker=self.marker,
                guard=check,
                is_current=guard.is_current,
            )
        except NodeOffError as error:
            raise CommandError(self._describe(error)) from None

    def upload(self, text: str, destination: str, copier: Copier, *, is_directory: bool) -> None:
        """Copy a local path to the job. Raises CommandError."""
        path, local = self._resolve(destination), Path(os.path.realpath(text) if _names_contents(text) else text)
        selection = Selection(str(local.parent), local.name, _names_contents(text))
        if not (local.name and os.path.lexists(text)):
            raise CommandError(f"cannot copy {text}: {os.strerror(errno.ENOENT if local.name else errno.EINVAL)}")
        found, seen = _ask_each(self._latest, lambda place: place.call(Find(*posixpath.split(self.root)))), set()
        if not found:
            raise self._missing(self._latest)
        for place in self._latest:
            try:
                if isinstance(reply := found.get(place), CommandError):
                    raise reply
                if reply is None:
                    copier.log(f"left out {place.node}, where job {self._name} has no directory")
                elif reply.identity not in seen:
                    seen.add(reply.identity)
                    copier.upload(open_local(), selection, place.call, path, is_directory=is_directory)
            except CommandError as error:
                copier.fail(self._describe(error))

    def _resolve(self, text: str) -> str:
        """Convert a path that is absolute or relative to the working directory to one in the job's directory."""
        path = posixpath.relpath(posixpath.join(self._work_dir, text), self.root)
        if path.partition("/")[0] == "..":
            raise CommandError(f"{text} is outside the directory of job {self._name}, {self.root}")
        return path

    def _missing(self, places: Sequence[Place]) -> CommandError:
        nodes = hostlist.fold_sorted(place.node for place in places)
        cause = "it was deleted or is not unpacked yet"
        if not self.has_snapshot:
            cause = "it was removed, or flurmd has forgotten the job"
        return CommandError(f"cannot find {self.root}, the directory of job {self._name}, on {nodes}: {cause}")

    def _describe(self, error: CommandError, relation: str = "has its directory") -> str:
        return f"job {self._name} {relation} on {error}" if isinstance(error, NodeOffError) else str(error)


def open_inputs(job: JobInfo, controller: ControllerClient) -> Iterator[Input]:
    """Yield each `--from` of a job. Raises CommandError or RpcError."""
    # The record of a purged job comes from accounting, which does not have its inputs.
    if (submission := find_submission([job], controller)) is None:
        return
    request = submission.build_request([])
    for earlier in requested_options(request.script, request.spank_job_env).from_jobs:
        directory = JobDirectory(fetch_jobs(earlier.job, controller)[0][0], controller, None)
        source = directory.find(earlier.path, lambda notice: None).source
        yield posixpath.join(job.work_dir or "", earlier.place), source, directory.select(earlier.path)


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


def _ask_each[T](places: Sequence[Place], ask: Callable[[Place], T]) -> dict[Place, T | CommandError]:
    """Ask about a directory on several nodes at once. Those that do not have it are left out."""

    def try_to_ask(place: Place) -> T | CommandError:
        try:
            with explaining_errors():
                return ask(place)
        except CommandError as error:
            return error

    with create_thread_pool("looks for a job's files", MAX_CONCURRENT_NODES) as pool:
        results = zip(places, (pool.map if len(places) > 1 else map)(try_to_ask, places), strict=True)
        return {place: result for place, result in results if not isinstance(result, NoDirectoryError)}


def _names_contents(text: str) -> bool:
    return text.rstrip("/").rpartition("/")[2] in (".", "..")
