"""The values in the `metrics.json` of many tasks, read with one request to each of their nodes or else from copies."""

import contextlib
import errno
import json
import math
import os
import posixpath
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any, NamedTuple

from flurm.client.connection import ControllerClient
from flurm.client.cp.array_download import prepare_places
from flurm.client.cp.job_directories import MAX_CONCURRENT_NODES
from flurm.client.cp.node_files import NodeFiles, NodeOffError, NoDirectoryError
from flurm.client.cp.originals import ReceivedMetrics
from flurm.client.cp.places import ClientNodes, Place
from flurm.client.cp.transfer import explaining_errors
from flurm.client.cp.whole_saves import locate
from flurm.client.errors import CommandError, RpcError
from flurm.client.sync.expiry import directory_of
from flurm.trees.live import LiveTree
from flurm.trees.source import Selection, Source, read_file
from flurm.util.threads import create_thread_pool
from protocol.curves import FINAL_FILE_NAME
from protocol.job_files import DOUBTED, MAX_DIRECTORIES, MAX_FILE_BYTES, NO_DIRECTORY, JobFile, ReadJobFiles
from protocol.messages import JobInfo

FILE_NAME, MAX_VALUES = FINAL_FILE_NAME, 200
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

    def with_last_values(self, values: dict[str, Value], note: str) -> Metrics:
        """Add the last values of `metrics.jsonl`, and the note on that file. Those of `metrics.json` prevail."""
        own_note = "" if self.note == _MISSING else self.note
        return Metrics(
            values | self.values, own_note if note in own_note else "; ".join(filter(None, (own_note, note)))
        )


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
        if not job.batch_host:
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


class _NodeReader:
    """Reads the metrics of the tasks whose latest run was on one node."""

    def __init__(self, controller: ControllerClient, node: str, path: str, tasks: list[JobInfo]) -> None:
        self._controller, self._node, self._path, self._tasks = controller, node, path, tasks
        self._metrics: dict[int, Metrics] = {}
        self._received = ReceivedMetrics()

    def read(self) -> dict[int, Metrics]:
        """Return the metrics of all tasks by job ID."""
        try:
            with contextlib.suppress(NodeOffError):
                self._read_from_node()
            self._read_each([job for job in self._tasks if job.job_id not in self._metrics])
        except CommandError as error:
            return {job.job_id: Metrics({}, str(error)) for job in self._tasks} | self._metrics
        return self._metrics

    def _read_from_node(self) -> None:
        files, remaining, nodes = NodeFiles(self._controller, self._node), self._tasks, ClientNodes(self._controller)
        while remaining:
            page = files.ask(ReadJobFiles([*map(_directory_name, remaining[:MAX_DIRECTORIES])], self._path))
            if not page:
                raise CommandError(f"node {self._node} sent no files")
            for job, file in zip(remaining, page, strict=False):
                if file.error not in (NO_DIRECTORY, DOUBTED):
                    source = LiveTree(self._place_of(job, nodes).call)
                    self._metrics[job.job_id] = self._parse(source, _directory_name(job), file)
            remaining = remaining[len(page) :]

    def _read_each(self, tasks: list[JobInfo]) -> None:
        """Read the tasks whose node does not provide their files."""
        selection, nodes = Selection.of_file(self._path), ClientNodes(self._controller)
        for place in prepare_places([self._place_of(job, nodes) for job in tasks], selection, self._controller):
            self._metrics[place.job_id] = self._read_one(place, selection)

    def _read_one(self, place: Place, selection: Selection) -> Metrics:
        try:
            with explaining_errors():
                located = locate(place, selection)
                entry, data = read_file(located.source, self._path, MAX_FILE_BYTES)
        except NoDirectoryError:
            return _explain(NO_DIRECTORY)
        except NodeOffError:
            return Metrics({}, f"node {self._node} is off or unreachable")
        except (CommandError, RpcError) as error:
            return Metrics({}, str(error))
        if entry is None or entry.size > MAX_FILE_BYTES:
            metrics = _explain(errno.EFBIG if entry else errno.ENOENT)
        else:
            metrics = self._parse(located.source, place.name, JobFile(data, entry.mtime_ns))
        notice = "" if located.copy and located.copy.head.labels.get("is_final") else located.notice
        return metrics._replace(note="; ".join(filter(None, (metrics.note, notice))))

    def _place_of(self, job: JobInfo, nodes: ClientNodes) -> Place:
        return Place(nodes, job.job_id, self._node, _directory_name(job), directory_of(job) or "")

    def _parse(self, source: Source, directory_name: str, file: JobFile) -> Metrics:
        if file.error:
            return _explain(file.error)
        received = self._received.find(source, directory_name, self._path)
        return Metrics({}, _MISSING) if received and file.mtime_ns == received.mtime_ns else parse_metrics(file.data)
