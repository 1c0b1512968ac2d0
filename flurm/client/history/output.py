"""Finds the last lines that one run wrote to the output files, which it may share with the job's other runs."""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

from flurm.bridge.run_records import JobRuns
from flurm.client.history.source import OutputSource
from flurm.client.output_paths import expand_job_path
from flurm.client.output_tail import MAX_TAIL_READS, TAIL_BYTES, EndSearch, to_display_lines
from flurm.console.sanitize import sanitize_text
from flurm.core.records.fault_tolerance import JobRun, RunCause
from protocol.constants import NO_VAL
from protocol.job_output import JobOutputRequest
from protocol.messages import JobInfo

MAX_LINES, MAX_LINE_CHARS = 10, 300


class RunOutput(NamedTuple):
    """The last lines of a run's output, or a sentence that says why there are none."""

    lines: tuple[str, ...] = ()
    note: str = ""


def read_run_output(source: OutputSource, job: JobRuns, run: JobRun) -> RunOutput:
    """Return the end of a run's stderr, or of its stdout if it has no separate error output."""
    if not job.is_batch or run.cause is RunCause.LAUNCH_FAILURE or not run.nodes:
        return RunOutput()
    if source.uid not in (0, job.user_id):
        return RunOutput(note="Only the job's owner and root see the output of each run.")
    if job.std_err not in (None, job.std_out) and (errors := _read_stream(source, job, run, "stderr")).lines:
        return errors
    return _read_stream(source, job, run, "stdout")


def _read_stream(source: OutputSource, job: JobRuns, run: JobRun, stream: str) -> RunOutput:
    path = _path(job, stream, run.number, run.nodes[0])
    if str(path) == os.devnull:
        return RunOutput()
    launched = [other for other in job.runs if other.nodes and other.cause is not RunCause.LAUNCH_FAILURE]
    hosts = {other.number: other.nodes[0] for other in launched}
    hosts |= {job.runs[-1].number + 1: job.running_on} if job.running_on else {}
    writers = {number: host for number, host in hosts.items() if _path(job, stream, number, host) == path}
    ends = {other.number: other.stderr_end if stream == "stderr" else other.stdout_end for other in job.runs}
    known = {number: end for number, end in ends.items() if end is not None and number in writers}
    start = next((end for number, end in reversed(known.items()) if number < run.number), 0)
    end = known.get(run.number)
    if end is None and max(writers) > run.number:
        return RunOutput(note="A later run has reused the output file.")
    if any(size == 0 for number, size in known.items() if number >= run.number):
        return RunOutput(note="The run wrote no output, or a later run has overwritten it.")
    # With a shared file system, the node of the last run can read what a failed node wrote.
    nodes = dict.fromkeys((run.nodes[0], writers[max(writers)]))
    readers = [partial(_read_from_node, source, job, name, stream, path) for name in nodes]
    readers.append(partial(source.read_locally, job, path))
    if run.nodes[0] in run.failed_nodes:
        readers.append(readers.pop(0))
    cause = ""
    for read in readers:
        try:
            data = _read_tail(read, start, end)
        except TimeoutError:
            data, cause = None, ": its file system does not respond"
        if data is not None:
            lines = to_display_lines(data.decode(errors="replace").rstrip())[-MAX_LINES:]
            return RunOutput(tuple(map(_format_line, lines)), "" if lines else "The run wrote no output.")
    return RunOutput(note=f"The output file {_format_line(str(path))} cannot be read{cause}.")


def _format_line(line: str) -> str:
    return sanitize_text(line[:MAX_LINE_CHARS], multiline="\n" not in line) + "..." * (len(line) > MAX_LINE_CHARS)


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


def _read_tail(read: Callable[[int], bytes | None], start: int, end: int | None) -> bytes | None:
    """Return the last bytes from `start` to `end`, or to the end of the file. Return None if a read fails."""
    if end is None:
        search = EndSearch(start)
        for _ in range(MAX_TAIL_READS):
            if (data := read(search.offset)) is None:
                return None
            if not search.advance(len(data)):
                break
        else:
            return None
        end = search.offset + len(data)
    offset = max(start if start <= end else 0, end - TAIL_BYTES)  # A script can truncate its own output.
    data = read(offset)
    return None if data is None or len(data) < end - offset else data[: end - offset]
