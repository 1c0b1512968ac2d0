"""The last lines of a job's output, for `flurm logs --tail`, `flurm why`, the web UI and notifications."""

import errno
import os
import re
from pathlib import Path
from typing import NamedTuple

from flurm.client.output.parts import batch_hosts, find_parts, later_starts
from flurm.client.output.sources import OutputFile, SourceError, Sources
from flurm.core.records.fault_tolerance import JobRun, RunCause
from flurm.slurm.run_records import JobRuns
from flurm.util.terminal_text import sanitize_text
from protocol.job_output import CHUNK_BYTES

TAIL_BYTES = 64 << 10
MAX_LINES, MAX_LINE_CHARS = 10, 300
"""The limits of a `RunOutput`."""
_ESCAPE_SEQUENCES = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b\n]*(?:\x07|\x1b\\)?|[()][0-9A-Z]|[@-_])")


class Tail(NamedTuple):
    """Up to TAIL_BYTES of a file, which end at the offset `end`."""

    data: bytes
    end: int
    path: Path


class RunOutput(NamedTuple):
    """The last lines of a run's output, and a sentence that says why there are none or that they are a copy."""

    lines: tuple[str, ...] = ()
    note: str = ""


class RunRange(NamedTuple):
    """The part of a file that one run wrote. Without an `end`, it extends to the end of the file."""

    file: OutputFile
    start: int
    end: int | None


def read_tail(file: OutputFile, start: int = 0, known_size: int = 0) -> Tail:
    """Return the last bytes of a file, but none before `start`. Raises SourceError.

    One read is enough if the file has not grown by much since it had `known_size`.
    """
    offset = max(start, known_size - TAIL_BYTES)
    chunk = file.read(offset)
    if len(chunk.data) == CHUNK_BYTES or (offset and not chunk.data):
        size = file.size() or 0
        start = start if start <= size else 0  # A script can truncate its own output.
        offset = max(start, size - TAIL_BYTES)
        chunk = file.read(offset)
    return Tail(chunk.data[-TAIL_BYTES:], offset + len(chunk.data), chunk.path)


def find_last_lines(file: OutputFile, start: int, end: int, count: int) -> tuple[int, int]:
    """Return the offset of the last `count` lines in a nonempty range, and the number of lines that it lacks.

    Raises SourceError.
    """
    if count == 0:
        return end, 0
    position = end - 1  # The last byte belongs to the last line, whether or not it is a newline.
    while position > start:
        offset = max(start, position - CHUNK_BYTES)
        data, index = file.read(offset).data, position - offset
        while (index := data.rfind(b"\n", 0, index)) >= 0:
            if (count := count - 1) == 0:
                return offset + index + 1, 0
        position = offset
    return start, count - 1


def to_display_lines(text: str) -> list[str]:
    """Split program output into lines and remove escape sequences.

    For a line overwritten with carriage returns, such as a progress bar, keep only the last version.
    """
    lines = _ESCAPE_SEQUENCES.sub("", text).removesuffix("\n").split("\n") if text else []
    return [line.rstrip("\r").rpartition("\r")[2] for line in lines]


def read_run_output(sources: Sources, job: JobRuns, run: JobRun, uid: int) -> RunOutput:
    """Return the end of a run's stderr, or of its stdout if it has no separate error output, for the user `uid`."""
    if not job.is_batch or run.cause is RunCause.LAUNCH_FAILURE or not run.nodes:
        return RunOutput()
    if uid not in (0, job.user_id):
        return RunOutput(note="Only the job's owner and root see the output of each run.")
    has_error_file = job.std_err not in (None, job.std_out, os.devnull)
    if has_error_file and (errors := _read_stream(sources, job, run, "stderr")).lines:
        return errors
    return RunOutput() if job.std_out == os.devnull else _read_stream(sources, job, run, "stdout")


def locate_run(sources: Sources, job: JobRuns, run: JobRun, stream: str) -> RunRange | str:
    """Return where the output of an ended run is, or a sentence that says why it is gone."""
    hosts = batch_hosts(job) | ({job.runs[-1].number + 1: job.running_on} if job.running_on else {})
    if run.number not in hosts:
        return "The run did not start."
    parts = find_parts(job, stream, hosts, sources.status_on_host)
    part = next(part for part in parts if part.run == run.number)
    ends = later_starts(parts, part)
    if ends and ends[0] is None:
        return "A later run has reused the output file."
    if 0 in ends:
        return "The run wrote no output, or a later run has overwritten it."
    starts_so_far = [other.start for other in parts if other.file == part.file and other.run <= part.run]
    start = next((start for start in reversed(starts_so_far) if start is not None), 0)
    return RunRange(sources.open(part), start, ends[0] if ends else None)


def _read_stream(sources: Sources, job: JobRuns, run: JobRun, stream: str) -> RunOutput:
    if isinstance(found := locate_run(sources, job, run, stream), str):
        return RunOutput(note=found)
    file, part = found.file, found.file.part
    try:
        data = _read_last_bytes(*found)
    except SourceError:
        cause = f" from node {part.host}" if part.is_path_ambiguous else ""
        if any(failure.number == errno.ETIMEDOUT for failure in file.failures):
            cause = ": its file system does not respond"
        return RunOutput(note=f"The output file {_format_line(str(part.path))} cannot be read{cause}.")
    lines = to_display_lines(data.decode(errors="replace").rstrip())[-MAX_LINES:]
    note = f"This output is from {file.copy.describe()}." if file.copy else ""
    return RunOutput(tuple(map(_format_line, lines)), note if lines else "The run wrote no output.")


def _read_last_bytes(file: OutputFile, start: int, end: int | None) -> bytes:
    """Return the last bytes from `start` to `end`, or to the end of the file. Raises SourceError."""
    if end is None:
        return read_tail(file, start).data
    offset = max(start if start <= end else 0, end - TAIL_BYTES)  # A script can truncate its own output.
    return file.read(offset, min_bytes=end - offset).data[: end - offset]


def _format_line(line: str) -> str:
    shown = sanitize_text(line[:MAX_LINE_CHARS], multiline="\n" not in line)
    return f"{shown}..." if len(line) > MAX_LINE_CHARS else shown
