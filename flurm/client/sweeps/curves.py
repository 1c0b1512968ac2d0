"""The curves and last values in the `metrics.jsonl` of many tasks, from their nodes or else from copies."""

import errno
import io
import os
import posixpath
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from flurm.client import jobs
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
from flurm.unpacking.received_metrics import Received
from flurm.util.terminal_text import pluralize
from flurm.util.threads import create_thread_pool
from protocol import curve_summary
from protocol.curves import FILE_NAME, MAX_DIRECTORIES, Curves, ReadCurves
from protocol.job_files import DOUBTED, NO_DIRECTORY
from protocol.messages import JobInfo

MAX_COPY_BYTES, MAX_WAIT_S, COPY_TTL_S = 64 << 20, 120.0, 30.0
LAST_VALUES_WORK_S = 2
"""How long a node reads in one round of `read_last_values`."""
_MISSING = Curves(error=errno.ENOENT)
_STILL_READING = f"{FILE_NAME} is still being read"


class CurveFile(NamedTuple):
    """A job's `metrics.jsonl`. `path` is relative to the job's directory on that node."""

    job_id: int
    node: str
    directory: str
    path: str


class JobCurves(NamedTuple):
    """The content of a file, and what is wrong with it or with its source."""

    content: Curves
    note: str = ""


class _KnownCopy(NamedTuple):
    """The result of reading a file from its copy, the file's size and time then, and when to look again."""

    found: JobCurves
    version: tuple[int, int] | None = None
    expires_s: float = 0


_UNREAD = _KnownCopy(JobCurves(Curves(is_complete=False), _STILL_READING))


def locate_curve_files(records: Iterable[JobInfo]) -> dict[str, CurveFile]:
    """Return the files of the jobs that have started in a directory of their own, by IDs such as `12_3`."""
    files = {}
    for job in records:
        if job.batch_host and (directory := directory_of(job)):
            path = posixpath.relpath(posixpath.join(job.work_dir or "", FILE_NAME), directory)
            files[jobs.format_job_id(job)] = CurveFile(job.job_id, job.batch_host, directory, path)
    return files


class CurveReader:
    """Reads the files of one job or array again and again, and remembers what cannot change."""

    def __init__(self, controller: ControllerClient) -> None:
        """Prepare to ask as the user of `controller`."""
        self._controller = controller
        self._received = ReceivedMetrics()
        self._copies: dict[CurveFile, _KnownCopy] = {}

    def read(self, files: Sequence[CurveFile], wanted: ReadCurves, copies_until_s: float = 0) -> dict[int, JobCurves]:
        """Return what each node has read so far by job ID, without missing files. `wanted` has the options.

        Copies are read for as long as a node would work, or until the monotonic time `copies_until_s`.
        """
        by_node = defaultdict[tuple[str, str], list[CurveFile]](list)
        for file in files:
            by_node[file.node, file.path].append(file)
        with create_thread_pool("reads the curves of tasks", MAX_CONCURRENT_NODES) as pool:
            groups = list(pool.map(lambda group: self._read_group(group, wanted, copies_until_s), by_node.values()))
        return {job_id: found for group in groups for job_id, found in group.items() if found != JobCurves(_MISSING)}

    def read_last_values(self, files: Sequence[CurveFile]) -> dict[int, JobCurves]:
        """Return the same as `read` without curves, once the nodes have read the files to their ends."""
        found, deadline_s = dict[int, JobCurves](), time.monotonic() + MAX_WAIT_S
        while files and time.monotonic() < deadline_s:
            latest = self.read(files, ReadCurves([], "", work_s=LAST_VALUES_WORK_S), deadline_s)
            found = {job_id: each for job_id, each in found.items() if each.content.is_complete} | latest
            files = [file for file in files if file.job_id in latest and not latest[file.job_id].content.is_complete]
        return found

    def _read_group(self, files: list[CurveFile], wanted: ReadCurves, copies_until_s: float) -> dict[int, JobCurves]:
        """Read the files that one node has, or should have."""
        found = dict[int, JobCurves]()
        try:
            for file, content in self._ask_node(files, wanted):
                if content.error not in (NO_DIRECTORY, DOUBTED):
                    found[file.job_id] = self._check(file, content)
        except NodeOffError:
            pass
        except CommandError as error:
            failure = JobCurves(Curves(error=errno.EIO), f"cannot read {FILE_NAME}: {error}")
            return {file.job_id: failure for file in files} | found
        others = [file for file in files if file.job_id not in found]
        self._refresh_copies(others, max(copies_until_s, time.monotonic() + wanted.work_s))
        for file in others:
            known = self._copies.get(file, _UNREAD).found
            found[file.job_id] = known._replace(content=curve_summary.select_curves(known.content, wanted))
        return found

    def _refresh_copies(self, files: list[CurveFile], deadline_s: float) -> None:
        """Read the copies that are due until the time is up, those that have waited longest first."""
        expiries_s = {file: self._copies.get(file, _UNREAD).expires_s for file in files}
        due = sorted((file for file in files if expiries_s[file] < time.monotonic()), key=expiries_s.__getitem__)
        if not due:
            return
        places = prepare_places([*map(self._place_of, due)], Selection.of_file(due[0].path), self._controller)
        for file, place in zip(due, places, strict=True):
            known = self._read_copy(file, place, self._copies.get(file, _UNREAD))
            self._copies[file] = known._replace(expires_s=time.monotonic() + COPY_TTL_S)
            if time.monotonic() > deadline_s:
                break

    def _ask_node(self, files: list[CurveFile], wanted: ReadCurves) -> Iterator[tuple[CurveFile, Curves]]:
        node = NodeFiles(self._controller, files[0].node)
        while files:
            names = [posixpath.basename(file.directory) for file in files[:MAX_DIRECTORIES]]
            if not (page := node.ask(replace(wanted, directory_names=names, path=files[0].path))):
                raise CommandError(f"node {node.node} sent no files")
            yield from zip(files, page, strict=False)
            files = files[len(page) :]

    def _place_of(self, file: CurveFile) -> Place:
        name = posixpath.basename(file.directory)
        return Place(ClientNodes(self._controller), file.job_id, file.node, name, file.directory)

    def _find_received(self, file: CurveFile, source: Source) -> Received | None:
        return self._received.find(source, posixpath.basename(file.directory), file.path)

    def _check(self, file: CurveFile, content: Curves) -> JobCurves:
        """Add the note to a node's reply. Raises CommandError."""
        if content.error == errno.ENOENT:
            return JobCurves(_MISSING)
        if content.error:
            return JobCurves(content, f"cannot read {FILE_NAME}: {os.strerror(content.error)}")
        # A node of release 0.5.0 also sends a file that the job has only received.
        received = self._find_received(file, LiveTree(self._place_of(file).call))
        is_original = received is not None and content.mtime_ns == received.mtime_ns
        return JobCurves(_MISSING) if is_original else JobCurves(content, _describe_problems(content))

    def _read_copy(self, file: CurveFile, place: Place, known: _KnownCopy) -> _KnownCopy:
        """Summarize the file in the second copy of a directory, whose holder cannot do that."""
        try:
            with explaining_errors():
                located = locate(place, Selection.of_file(file.path))
                entry, _ = read_file(located.source, file.path, 0)
                if entry is None or entry.size > MAX_COPY_BYTES:
                    too_large = Curves(error=errno.EFBIG), f"{located.notice}, whose {FILE_NAME} is too large to read"
                    return _KnownCopy(JobCurves(*too_large) if entry else JobCurves(_MISSING))
                if (version := (entry.size, entry.mtime_ns)) == known.version:
                    return known
                data = read_file(located.source, file.path, MAX_COPY_BYTES)[1]
            found = _summarize(data, entry.mtime_ns, self._find_received(file, located.source))
        except NoDirectoryError:
            return _KnownCopy(JobCurves(_MISSING))
        except NodeOffError:
            return _KnownCopy(JobCurves(Curves(error=errno.EIO), f"node {file.node} is off or unreachable"))
        except (CommandError, RpcError) as error:
            return _KnownCopy(JobCurves(Curves(error=errno.EIO), f"cannot read {FILE_NAME}: {error}"))
        is_current = found.content.error or (located.copy and located.copy.head.labels.get("is_final"))
        return _KnownCopy(found if is_current else found._replace(note=located.notice or found.note), version)


def _summarize(data: bytes, mtime_ns: int, received: Received | None) -> JobCurves:
    start = received.count_bytes_in(len(data), mtime_ns, lambda size, at: data[at : at + size]) if received else 0
    if 0 < start == len(data):
        return JobCurves(_MISSING)
    summary, file = Curves(), io.BytesIO(curve_summary.split_whole_lines(data[start:]))
    while lines := file.readlines(1 << 20):
        curve_summary.add_lines(summary, b"".join(lines))
    return JobCurves(summary, _describe_problems(summary))


def _describe_problems(content: Curves) -> str:
    notes = [f"{FILE_NAME} has {pluralize(content.invalid_lines, 'invalid line')}"] if content.invalid_lines else []
    notes += [f"{FILE_NAME} has too many metrics to show all"] if content.has_more_names else []
    notes += [_STILL_READING] if not content.is_complete else []
    return "; ".join(notes)
