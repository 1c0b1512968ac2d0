"""Keeping jobs' TensorBoard event files current in a local directory.

Event files only grow, and their names are unique, so the local size says what is missing on whichever node has more.
Each job or task has a directory of its own, which TensorBoard shows as the name of its runs.
"""

import posixpath
import re
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from flurm.client import jobs
from flurm.client.connection import ControllerClient
from flurm.client.cp.job_directories import MAX_CONCURRENT_NODES, JobDirectory, fetch_jobs
from flurm.client.cp.node_files import NodeFiles, NodeOffError, NoDirectoryError
from flurm.client.errors import CommandError
from flurm.client.sweeps.parameters import Sweep
from flurm.client.sweeps.results import fetch_sweep
from flurm.client.sync.expiry import directory_of
from flurm.util.threads import create_thread_pool
from protocol.curves import MAX_EVENT_FILES, ReadEvents, is_event_file
from protocol.hostlist import expand
from protocol.messages import JobInfo

MAX_LABEL_CHARS = 60


@dataclass
class _MirroredJob:
    """A job's local directory, and the nodes that may have more for it."""

    job: JobInfo
    local: Path
    nodes: list[str] = field(default_factory=list)
    run: int = -1
    """The restart count for which `nodes` was listed."""

    def may_write_on(self, node: str) -> bool:
        """Return whether the job's files on a node can still grow, or are still to be unpacked."""
        return not jobs.is_finished(self.job) and node in expand(self.job.nodes or "")


class EventMirror:
    """The local copies of the event files of some jobs and arrays."""

    def __init__(
        self, names: Sequence[str], root: Path, controller: ControllerClient, log: Callable[[str], None]
    ) -> None:
        """Look the jobs up. `log` gets each problem once. Raises CommandError or RpcError."""
        self._root, self._controller, self._log = root, controller, log
        self._jobs: dict[int, _MirroredJob] = {}
        self._reported: set[str] = set()
        self._unfinished = {name: self._check(name) for name in names}

    def _check(self, name: str) -> Sweep | None:
        records, _ = fetch_jobs(name, self._controller)
        if records[0].user_id != self._controller.uid and self._controller.uid != 0:
            raise CommandError(f"job {name} belongs to another user")
        if any(job.nodes and not jobs.is_pending(job) and not directory_of(job) for job in records):
            raise CommandError(f"job {name} has no directory of its own; submit it with --sync, or use `flurm forward`")
        return fetch_sweep(records, self._controller) if records[0].array_job_id else None

    def update(self) -> None:
        """Fetch what is new. Raises CommandError, RpcError, or OSError for a local file."""
        for name, sweep in list(self._unfinished.items()):
            records, _ = fetch_jobs(name, self._controller)
            for job in records:
                if directory_of(job) and (job.restart_cnt or not jobs.is_pending(job)):
                    self._track(job, sweep)
            if all(map(jobs.is_finished, records)):
                del self._unfinished[name]
        # One node at a time serves a job, because two of them can have the same file.
        by_first_node = defaultdict[str, list[_MirroredJob]](list)
        for mirrored in (mirrored for mirrored in self._jobs.values() if mirrored.nodes):
            by_first_node[mirrored.nodes[0]].append(mirrored)
        with create_thread_pool("reads event files", MAX_CONCURRENT_NODES) as pool:
            list(pool.map(partial(self._update_jobs, set()), by_first_node.values()))

    def _track(self, job: JobInfo, sweep: Sweep | None) -> None:
        mirrored = self._jobs.setdefault(job.job_id, _MirroredJob(job, self._root / _name_directory(job, sweep)))
        mirrored.job = job
        if mirrored.run != job.restart_cnt:
            mirrored.nodes = [place.node for place in JobDirectory(job, self._controller, None).places]
            mirrored.run = -1 if jobs.is_pending(job) else job.restart_cnt

    def _update_jobs(self, off: set[str], mirrored_jobs: list[_MirroredJob]) -> None:
        for mirrored in mirrored_jobs:
            for node in [node for node in mirrored.nodes if node not in off]:
                try:
                    self._fetch(mirrored, node)
                except NoDirectoryError as error:
                    if not mirrored.may_write_on(node):
                        self._report(f"job {jobs.format_job_id(mirrored.job)}: {error}")
                except CommandError as error:
                    off.update([node] if isinstance(error, NodeOffError) else [])
                    self._report(f"cannot read event files, and will try again: {error}")
                    continue
                if not mirrored.may_write_on(node):
                    mirrored.nodes.remove(node)

    def _fetch(self, mirrored: _MirroredJob, node: str) -> None:
        """Append what a node has beyond the local files. Raises CommandError or OSError."""
        files, name = NodeFiles(self._controller, node), posixpath.basename(directory_of(mirrored.job) or "")
        has_more = True
        while has_more:
            local_files = (path for path in mirrored.local.rglob("*tfevents*") if path.is_file())
            sizes = {path.relative_to(mirrored.local).as_posix(): path.stat().st_size for path in local_files}
            reply = files.ask(ReadEvents(name, sizes), retry_s=0)
            if len(sizes.keys() | {piece.path for piece in reply.pieces}) > MAX_EVENT_FILES:
                raise CommandError(f"job {jobs.format_job_id(mirrored.job)} has more than {MAX_EVENT_FILES} of them")
            for piece in reply.pieces:
                (path := mirrored.local / check_event_path(piece.path)).parent.mkdir(parents=True, exist_ok=True)
                with path.open("ab") as file:
                    file.write(piece.data)
            if reply.is_search_cut:
                self._report(f"job {jobs.format_job_id(mirrored.job)} has too many files to find all event files")
            has_more = reply.has_more and bool(reply.pieces)

    def _report(self, text: str) -> None:
        if text not in self._reported:
            self._reported.add(text)
            self._log(text)


def check_event_path(path: str) -> str:
    """Return a path from a node if it names an event file inside the job's directory. Raises CommandError."""
    names = path.split("/")
    if {"", ".", ".."} & set(names) or not is_event_file(names[-1]) or not path.isprintable():
        raise CommandError(f"the node sent the unexpected path {path[:200]!r}")
    return path


def _name_directory(job: JobInfo, sweep: Sweep | None) -> str:
    """Return the job's ID with its parameters, or else with its name."""
    parameters = sweep.parameters_of(job.array_task_id) if sweep and 0 < job.array_task_id <= sweep.size else {}
    label = ",".join(f"{name}={value}" for name, value in parameters.items()) or job.name or ""
    return f"{jobs.format_job_id(job)}-{re.sub(r'[^\w=,.+-]+', '_', label, flags=re.ASCII)[:MAX_LABEL_CHARS]}"
