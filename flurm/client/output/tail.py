"""Finds the last lines that one run wrote to the output files, which it may share with the job's other runs."""

from __future__ import annotations

import os
from typing import NamedTuple

from flurm.client.history.source import OutputSource
from flurm.client.output import parts as output_files
from flurm.client.output_tail import TAIL_BYTES, to_display_lines
from flurm.core.records.fault_tolerance import JobRun, RunCause
from flurm.slurm.run_records import JobRuns
from flurm.util.terminal_text import sanitize_text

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
    if (job.std_err if stream == "stderr" else job.std_out) == os.devnull:
        return RunOutput()
    hosts = output_files.batch_hosts(job) | ({job.runs[-1].number + 1: job.running_on} if job.running_on else {})
    parts = output_files.find_parts(source, job, stream, hosts)
    part = next(part for part in parts if part.number == run.number)
    later = output_files.later_parts(parts, part)
    earlier = [other for other in parts if other.file == part.file and other.number <= part.number]
    start = next((other.start for other in reversed(earlier) if other.start is not None), 0)
    end = later[0].start if later else None
    if later and end is None:
        return RunOutput(note="A later run has reused the output file.")
    if any(other.start == 0 for other in later):
        return RunOutput(note="The run wrote no output, or a later run has overwritten it.")
    cause = f" from node {part.host}" if output_files.shares_path(parts, part) else ""
    for read in output_files.list_readers(source, job, stream, parts, part):
        try:
            data = _read_tail(read, start, end)
        except TimeoutError:
            data, cause = None, ": its file system does not respond"
        if data is not None:
            lines = to_display_lines(data.decode(errors="replace").rstrip())[-MAX_LINES:]
            return RunOutput(tuple(map(_format_line, lines)), "" if lines else "The run wrote no output.")
    return RunOutput(note=f"The output file {_format_line(str(part.path))} cannot be read{cause}.")


def _format_line(line: str) -> str:
    return sanitize_text(line[:MAX_LINE_CHARS], multiline="\n" not in line) + "..." * (len(line) > MAX_LINE_CHARS)


def _read_tail(read: output_files.Read, start: int, end: int | None) -> bytes | None:
    """Return the last bytes from `start` to `end`, or to the end of the file. Return None if a read fails."""
    if end is None and (end := output_files.find_end(read, start)) is None:
        return None
    offset = max(start if start <= end else 0, end - TAIL_BYTES)  # A script can truncate its own output.
    data = read(offset)
    return None if data is None or len(data) < end - offset else data[: end - offset]
