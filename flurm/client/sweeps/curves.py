"""The curves and last values in the `metrics.jsonl` of many tasks, from their nodes or else from copies."""

import errno
import io
import os
import posixpath
import time
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from flurm.client import jobs
from flurm.client.connection import ControllerClient
from flurm.client.copies import find_directory_copies
from flurm.client.cp.copy_end import CopyEnd
from flurm.client.cp.job_directories import MAX_CONCURRENT_NODES, NodeEnd
from flurm.client.cp.node_files import NodeFiles, NodeOffError
from flurm.client.cp.originals import OriginalsReader
from flurm.client.cp.transfer import read_file
from flurm.client.errors import CommandError, RpcError
from flurm.client.sync.expiry import directory_of
from flurm.util.terminal_text import pluralize
from flurm.util.threads import create_thread_pool
from protocol import curve_summary
from protocol.curves import FILE_NAME, MAX_DIRECTORIES, NO_DIRECTORY, Curves, ReadCurves
from protocol.messages import JobInfo

MAX_COPY_BYTES, MAX_WAIT_S = 64 << 20, 120.0
_MISSING = Curves(error=errno.ENOENT)


class CurveFile(NamedTuple):
    """A job's `metrics.jsonl`. `path` is relative to the job's directory on that node."""

    job_id: int
    node: str
    directory: str
    path: str

    @classmethod
    def locate(cls, job_id: int, node: str, directory: str, work_dir: str) -> CurveFile:
        """Return the file in a job's working directory."""
        return cls(job_id, node, directory, posixpath.relpath(posixpath.join(work_dir, FILE_NAME), directory))


class JobCurves(NamedTuple):
    """The content of a file, and what is wrong with it or with its source."""

    content: Curves
    note: str = ""


def list_curve_files(records: Iterable[JobInfo]) -> list[CurveFile]:
    """Return the files of the jobs that have started in a directory of their own."""
    return [
        CurveFile.locate(job.job_id, job.batch_host, directory, job.work_dir or "")
        for job in records
        if job.batch_host and not jobs.is_pending(job) and (directory := directory_of(job))
    ]


class CurveReader:
    """Reads the files of one job or array again and again, and remembers what cannot change."""

    def __init__(self, controller: ControllerClient) -> None:
        """Prepare to ask as the user of `controller`."""
        self._controller = controller
        self._snapshot_mtimes_ns: dict[str, int | None] = {}
        self._copies: dict[CurveFile, tuple[float, Curves]] = {}

    def read(self, files: Sequence[CurveFile], wanted: ReadCurves) -> dict[int, JobCurves]:
        """Return what each node has read so far by job ID, without missing files. `wanted` has the options."""
        by_node = defaultdict[tuple[str, str], list[CurveFile]](list)
        for file in files:
            by_node[file.node, file.path].append(file)
        with create_thread_pool("reads the curves of tasks", MAX_CONCURRENT_NODES) as pool:
            groups = list(pool.map(lambda group: self._read_group(group, wanted), by_node.values()))
        return {job_id: found for group in groups for job_id, found in group.items() if found != JobCurves(_MISSING)}

    def read_last_values(self, files: Sequence[CurveFile]) -> dict[int, JobCurves]:
        """Return the same as `read` without curves, once the nodes have read the files to their ends."""
        found, deadline_s = dict[int, JobCurves](), time.monotonic() + MAX_WAIT_S
        while files and time.monotonic() < deadline_s:
            latest = self.read(files, ReadCurves([], ""))
            found |= latest
            files = [file for file in files if file.job_id in latest and not latest[file.job_id].content.is_complete]
        return found

    def _read_group(self, files: list[CurveFile], wanted: ReadCurves) -> dict[int, JobCurves]:
        node, found = NodeFiles(self._controller, files[0].node), dict[int, JobCurves]()
        try:
            while remaining := files[len(found) : len(found) + MAX_DIRECTORIES]:
                names = [posixpath.basename(file.directory) for file in remaining]
                if not (page := node.ask(replace(wanted, directory_names=names, path=files[0].path))):
                    raise CommandError(f"node {node.node} sent no files")
                found |= {file.job_id: self._check(file, item) for file, item in zip(remaining, page, strict=False)}
        except NodeOffError:
            deadline_s = time.monotonic() + wanted.work_s
            found |= {file.job_id: self._read_copy(file, wanted, deadline_s) for file in files[len(found) :]}
        except CommandError as error:
            failure = JobCurves(Curves(error=errno.EIO), f"cannot read {FILE_NAME}: {error}")
            found |= {file.job_id: failure for file in files[len(found) :]}
        return found

    def _check(self, file: CurveFile, content: Curves) -> JobCurves:
        """Leave out a file that the snapshot has from a local run. Raises CommandError."""
        if content.error in (errno.ENOENT, NO_DIRECTORY):
            return JobCurves(_MISSING)
        if content.error:
            return JobCurves(content, f"cannot read {FILE_NAME}: {os.strerror(content.error)}")
        if file.path not in self._snapshot_mtimes_ns:
            end = NodeEnd(self._controller, file.node, file.job_id, posixpath.basename(file.directory))
            original = (OriginalsReader().read(end) or {}).get(file.path)
            self._snapshot_mtimes_ns[file.path] = (original.target or original).mtime_ns if original else None
        is_original = content.mtime_ns == self._snapshot_mtimes_ns[file.path]
        return JobCurves(_MISSING) if is_original else JobCurves(content, _describe_problems(content))

    def _read_copy(self, file: CurveFile, wanted: ReadCurves, deadline_s: float) -> JobCurves:
        """Summarize the file in the second copy of a directory, whose holder cannot do that."""
        off = f"node {file.node} is off or unreachable"
        if time.monotonic() > deadline_s and file not in self._copies:
            return JobCurves(Curves(is_complete=False), off)
        try:
            if not (
                copies := find_directory_copies(self._controller, file.node, posixpath.basename(file.directory), 0)
            ):
                return JobCurves(Curves(error=errno.EIO), off)
            end, head = CopyEnd(file.node, copies[0], file.directory, lambda _: None), copies[0].head
            if file not in self._copies or self._copies[file][0] != head.updated_s:
                self._copies[file] = head.updated_s, _summarize(read_file(end, file.path, MAX_COPY_BYTES))
        except (CommandError, RpcError) as error:
            return JobCurves(Curves(error=errno.EIO), f"{off}; {error}")
        if (content := self._copies[file][1]).error == errno.EFBIG:
            return JobCurves(content, f"{off}, and its {FILE_NAME} is larger than {MAX_COPY_BYTES >> 20} MiB")
        is_current = content.error or head.labels.get("is_final")
        note = _describe_problems(content) if is_current else f"{off}, so this is {end.describe()}"
        return JobCurves(curve_summary.select_curves(content, wanted), note)


def _summarize(data: bytes) -> Curves:
    if not 0 < len(data) <= MAX_COPY_BYTES:
        return Curves(error=errno.EFBIG) if data else _MISSING
    summary, file = Curves(), io.BytesIO(curve_summary.split_whole_lines(data))
    while lines := file.readlines(1 << 20):
        curve_summary.add_lines(summary, b"".join(lines))
    return summary


def _describe_problems(content: Curves) -> str:
    notes = [f"{FILE_NAME} has {pluralize(content.invalid_lines, 'invalid line')}"] if content.invalid_lines else []
    notes += [f"{FILE_NAME} has too many metrics to show all"] if content.has_more_names else []
    notes += [f"{FILE_NAME} is still being read"] if not content.is_complete else []
    return "; ".join(notes)
