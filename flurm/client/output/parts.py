"""Works out which file each run of a job wrote, and reads ranges of those files.

With a shared file system, all runs write to one file. Without one, each node has its own file of that name, which holds
only the runs on that node. Nothing in the configuration tells the two apart, so the nodes are asked for the file's
modification time and size. Each run's node has reported the size at which it found the file, where that run starts.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from flurm.client.history.source import OutputSource
from flurm.client.output.paths import expand_job_path
from flurm.client.output_tail import MAX_TAIL_READS, EndSearch
from flurm.core.records.fault_tolerance import RunCause
from flurm.slurm.run_records import JobRuns
from protocol.constants import NO_VAL
from protocol.job_output import JobOutputRequest, parse_file_status
from protocol.messages import JobInfo

Read = Callable[[int], bytes | None]
"""A function that returns the chunk of a file at an offset, or None if the file cannot be read."""


class Part(NamedTuple):
    """The part of an output file that one run wrote."""

    number: int
    host: str
    path: Path
    file: int
    """The number of the first run that wrote to the same file."""
    start: int | None
    """The size of the file when the run had opened it, if that is known."""


def batch_hosts(job: JobRuns) -> dict[int, str]:
    """Return the node on which each ended run's script was started, by run number."""
    return {run.number: run.nodes[0] for run in job.runs if run.nodes and run.cause is not RunCause.LAUNCH_FAILURE}


def find_parts(source: OutputSource, job: JobRuns, stream: str, hosts: Mapping[int, str]) -> list[Part]:
    """Return the part of each run in `hosts`, oldest first."""
    starts = {run.number + 1: run.stderr_end if stream == "stderr" else run.stdout_end for run in job.runs}
    parts: list[Part] = []
    for number, host in sorted(hosts.items()):
        part = Part(number, host, _path(job, stream, number, host), number, starts.get(number))
        same_path = [other for other in parts if other.path == part.path]
        latest_by_file = {other.file: other for other in same_path}.values()
        earlier = next((other for other in same_path if other.host == host), None) or next(
            (other for other in latest_by_file if _is_same_file(source, job, stream, other, part)), None
        )
        parts.append(part._replace(file=earlier.file) if earlier else part)
    return parts


def later_parts(parts: Sequence[Part], part: Part) -> list[Part]:
    """Return the parts that later runs added to the same file."""
    return [other for other in parts if other.file == part.file and other.number > part.number]


def shares_path(parts: Sequence[Part], part: Part) -> bool:
    """Return whether another node has a different file of the same name, so that a local one could be either."""
    return any(other.path == part.path and other.file != part.file for other in parts)


def list_readers(source: OutputSource, job: JobRuns, stream: str, parts: Sequence[Part], part: Part) -> list[Read]:
    """Return the ways to read a part's file, starting with the most promising."""

    def from_node(name: str) -> Read:
        return lambda offset: _read_from_node(source, job, name, stream, part.path, offset)

    # With a shared file system, the node of the last run can read what a failed node wrote.
    last = [part, *later_parts(parts, part)][-1]
    readers = [from_node(name) for name in dict.fromkeys((part.host, last.host))]
    if not shares_path(parts, part):
        readers.append(lambda offset: source.read_locally(job, part.path, offset))
    return [*readers[1:], readers[0]] if _has_failed(job, part) else readers


def find_end(read: Read, start: int) -> int | None:
    """Return the size of a file that probably has at least `start` bytes, or None if a read fails."""
    search = EndSearch(start)
    for _ in range(MAX_TAIL_READS):
        if (data := read(search.offset)) is None:
            return None
        if not search.advance(len(data)):
            return search.offset + len(data)
    return None


def _is_same_file(source: OutputSource, job: JobRuns, stream: str, earlier: Part, later: Part) -> bool:
    """Return whether the nodes of two runs see the same file."""

    def status_on(name: str) -> tuple[int, int] | None:
        response = source.read_from_node(name, JobOutputRequest(job.job_id, stream, 0, for_status=True))
        return parse_file_status(response.data) if response else None

    if later.start and _has_failed(job, earlier):  # A dead node would make the caller wait.
        return True
    before, other = status_on(later.host), status_on(earlier.host)
    if before is None or other is None:
        # The later run's node may have found earlier output. Slurm's slurmd never answers, and needs shared files.
        return bool(later.start) or before == other
    # A running job may write between the requests.
    return before == other or before <= other <= (status_on(later.host) or before)


def _has_failed(job: JobRuns, part: Part) -> bool:
    return any(run.number == part.number and part.host in run.failed_nodes for run in job.runs)


def _pattern(job: JobRuns, stream: str) -> str | None:
    return job.std_err if stream == "stderr" else job.std_out


def _path(job: JobRuns, stream: str, number: int, host: str) -> Path:
    info = JobInfo(
        job_id=job.job_id, user_id=job.user_id, name=job.name, work_dir=job.work_dir, restart_cnt=number,
        array_job_id=job.array_job_id, array_task_id=NO_VAL if job.task_id is None else job.task_id,
    )  # fmt: skip
    return expand_job_path(info, _pattern(job, stream), host)


def _read_from_node(
    source: OutputSource, job: JobRuns, name: str, stream: str, path: Path, offset: int
) -> bytes | None:
    """Read a chunk from a node, which serves only the file of the job's latest run there."""
    if (response := source.read_from_node(name, JobOutputRequest(job.job_id, stream, offset))) is None:
        return None
    has_file_per_run = re.search("%[0-9]*r", _pattern(job, stream) or "")
    return None if has_file_per_run and Path(job.work_dir or "", response.address or "") != path else response.data
