"""The values in the `metrics.json` of many tasks, read with one request to each of their nodes or else from copies."""

import errno
import json
import math
import os
import posixpath
from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import cached_property
from itertools import islice
from typing import Any, NamedTuple

from flurm.client import jobs
from flurm.client.connection import ControllerClient
from flurm.client.copies import find_directory_copies
from flurm.client.cp.array_download import Wanted, fetch_from_copies
from flurm.client.cp.copy_end import CopyEnd
from flurm.client.cp.job_directories import MAX_CONCURRENT_NODES, NodeEnd
from flurm.client.cp.node_files import NodeFiles, NodeOffError
from flurm.client.cp.originals import OriginalsReader
from flurm.client.cp.transfer import End, Source, call, read_file_request
from flurm.client.errors import CommandError, RpcError
from flurm.client.read_ahead import ReadAhead
from flurm.client.sync.expiry import directory_of
from flurm.util.file_copy import pages
from flurm.util.threads import create_thread_pool
from protocol.job_files import MAX_DIRECTORIES, MAX_FILE_BYTES, NO_DIRECTORY, JobFile, ReadJobFiles
from protocol.messages import JobInfo

FILE_NAME, MAX_VALUES = "metrics.json", 200
Value = str | int | float | bool | None
_MISSING = f"no {FILE_NAME}"
_ERRORS = {
    errno.ENOENT: _MISSING,
    errno.EFBIG: f"{FILE_NAME} is larger than {MAX_FILE_BYTES >> 20} MiB",
    errno.EINVAL: f"{FILE_NAME} is not a regular file",
    NO_DIRECTORY: "its directory was deleted or is not unpacked yet",
}


class Metrics(NamedTuple):
    """The values of one task, and what is wrong with its file."""

    values: dict[str, Value]
    note: str = ""


def parse_metrics(data: bytes) -> Metrics:
    """Return the single values in a JSON object. Those of a nested object have dotted names, and lists are left out."""
    try:
        if not isinstance(document := json.loads(data), dict):
            return Metrics({}, f"{FILE_NAME} is not a JSON object")
        return Metrics(dict(islice(_flatten(document, ""), MAX_VALUES + 1)))
    except ValueError, RecursionError:
        return Metrics({}, f"{FILE_NAME} is not valid JSON")


def _flatten(document: dict[str, Any], prefix: str) -> Iterator[tuple[str, Value]]:
    for name, value in document.items():
        if isinstance(value, dict):
            yield from _flatten(value, f"{prefix}{name}.")
        elif isinstance(value, float) and not math.isfinite(value):  # Strict JSON has no such numbers.
            yield prefix + name, str(value)
        elif not isinstance(value, list):
            yield prefix + name, value


def read_metrics(records: Sequence[JobInfo], controller: ControllerClient) -> dict[int, Metrics]:
    """Return the metrics of those tasks of one job that have started, by job ID."""
    metrics, by_node = {}, defaultdict(list)
    for job in records:
        if not job.batch_host or jobs.is_pending(job):
            continue
        if directory_of(job):
            by_node[job.batch_host, _path_in_directory(job)].append(job)
        else:  # Nothing tells which job wrote a file in a directory that they share.
            metrics[job.job_id] = Metrics({}, "it has no directory of its own (--sync)")
    readers = [_NodeReader(controller, node, path, tasks) for (node, path), tasks in by_node.items()]
    with create_thread_pool("reads the metrics of tasks", MAX_CONCURRENT_NODES) as pool:
        for found in pool.map(_NodeReader.read, readers):
            metrics |= found
    return metrics


def _explain(error: int) -> Metrics:
    return Metrics({}, _ERRORS.get(error) or f"cannot read {FILE_NAME}: {os.strerror(error)}")


def _directory_name(job: JobInfo) -> str:
    return posixpath.basename(directory_of(job) or "")


def _path_in_directory(job: JobInfo) -> str:
    return posixpath.relpath(posixpath.join(job.work_dir or "", FILE_NAME), directory_of(job))


def _read_from(end: End, path: str) -> JobFile:
    """Read one file as `flurm cp` does. Raises CommandError."""
    page, data = call(end, **read_file_request(path, []))
    if not page.entries or (entry := page.entries[0]).kind != pages.FILE:
        return JobFile(error=errno.ENOENT)
    return JobFile(error=errno.EFBIG) if entry.size > MAX_FILE_BYTES else JobFile(data, entry.mtime_ns)


class _NodeReader:
    """Reads the metrics of the tasks whose latest run was on one node."""

    def __init__(self, controller: ControllerClient, node: str, path: str, tasks: list[JobInfo]) -> None:
        self._controller, self._node, self._path, self._tasks = controller, node, path, tasks
        self._metrics: dict[int, Metrics] = {}
        self._sample = tasks[0]
        """A task whose directory is known to exist."""

    def read(self) -> dict[int, Metrics]:
        """Return the metrics of all tasks by job ID."""
        try:
            self._read_from_node()
        except NodeOffError:
            self._read_copies([job for job in self._tasks if job.job_id not in self._metrics])
        except CommandError as error:
            return {job.job_id: Metrics({}, str(error)) for job in self._tasks} | self._metrics
        return self._metrics

    def _read_copies(self, tasks: list[JobInfo]) -> None:
        ahead, sources = ReadAhead(self._controller), [Source(*posixpath.split(self._path))]
        for window in ahead.windows(tasks):
            fetch_from_copies(ahead, [Wanted(self._node, directory_of(job) or "", sources) for job in window])
            self._metrics |= {job.job_id: self._read_copy(job, ahead) for job in window}

    def _read_copy(self, job: JobInfo, ahead: ReadAhead) -> Metrics:
        """Read the second copy of a task's directory. It lacks the files that came with the snapshot."""
        off = f"node {self._node} is off or unreachable"
        try:
            if not (copies := find_directory_copies(self._controller, self._node, _directory_name(job), 0, ahead)):
                return Metrics({}, off)
            end = CopyEnd(self._node, copies[0], directory_of(job) or "", lambda _: None)
            file = _read_from(end, self._path)
        except (CommandError, RpcError) as error:
            return Metrics({}, f"{off}; {error}")
        metrics = _explain(file.error) if file.error else parse_metrics(file.data)
        is_final = copies[0].head.labels.get("is_final")
        note = "" if is_final else f"{off}, so this is {end.describe()}"
        return metrics._replace(note="; ".join(filter(None, (metrics.note, note))))

    def _read_from_node(self) -> None:
        files, remaining = NodeFiles(self._controller, self._node), self._tasks
        while remaining:
            page = files.ask(ReadJobFiles([*map(_directory_name, remaining[:MAX_DIRECTORIES])], self._path))
            if not page:
                raise CommandError(f"node {self._node} sent no files")
            for job, file in zip(remaining, page, strict=False):
                self._metrics[job.job_id] = self._parse(job, file)
            remaining = remaining[len(page) :]

    def _end_of(self, job: JobInfo) -> NodeEnd:
        return NodeEnd(self._controller, self._node, job.job_id, _directory_name(job))

    def _parse(self, job: JobInfo, file: JobFile) -> Metrics:
        if file.error:
            return _explain(file.error)
        self._sample = job
        return Metrics({}, _MISSING) if file.mtime_ns == self._snapshot_mtime_ns else parse_metrics(file.data)

    @cached_property
    def _snapshot_mtime_ns(self) -> int | None:
        """The time of the file that the snapshot itself has from a local run, which is no task's result."""
        original = (OriginalsReader().read(self._end_of(self._sample)) or {}).get(self._path)
        return (original.target or original).mtime_ns if original else None
