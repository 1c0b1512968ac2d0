"""The output of all runs of a job in order, and its last lines, for `flurm logs`, `flurm run` and the Python API.

An `OutputReader` follows the file of one run. If all runs share that file, nothing else is needed. Otherwise `AllRuns`
yields the parts that earlier runs left in other files, and tells the reader where the latest run begins.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from flurm.client import jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.client.history.query import fetch_runs
from flurm.client.history.source import ClientSource
from flurm.client.output import parts as output_files
from flurm.client.output.parts import Part, Read
from flurm.client.output.reader import OVERLAP_BYTES, OutputReader, describe_unreachable, job_streams
from flurm.slurm.run_records import JobRuns
from protocol.constants import NO_VAL, JobState
from protocol.errno import Errno
from protocol.job_output import CHUNK_BYTES
from protocol.messages import JobInfo

OPEN_TIMEOUT_S = 30
"""How long after its start a run may take to report that it has opened its files. Slurm's slurmd never does."""


@dataclass
class _Span:
    """The bytes of a run's output that are still to be read. `read` is None if its file cannot be read."""

    stream: str
    part: Part
    read: Read | None
    start: int
    end: int
    is_local_ambiguous: bool


class AllRuns:
    """Reads the output that precedes a job's latest run, or skips to the last `tail` lines."""

    def __init__(
        self, controller: ControllerClient, output: OutputReader, streams: Sequence[str], tail: int | None,
        log: Callable[[str], None], announce: Callable[[str], None],
    ) -> None:  # fmt: skip
        """Prepare to position `output`, which the caller uses to read the latest run. `announce` introduces runs."""
        self._streams, self._announce = streams, announce
        self._controller, self._output, self._log, self._tail = controller, output, log, tail
        self._ends: dict[tuple[str, int], int] = {}
        """The offset up to which each file has been dealt with, by stream and `Part.file`."""

    def keep_all_lines(self) -> None:
        """Stop applying `tail`, because all further output is new."""
        self._tail = None

    def last_ended_run(self, job: JobInfo) -> JobInfo | None:
        """Return a record with which to read the previous run of a requeued job, or None. Raises RpcError."""
        runs = self._fetch_runs(ClientSource(self._controller), job)
        hosts = {number: host for number, host in output_files.batch_hosts(runs).items() if number < job.restart_cnt}
        if not hosts:
            return None
        number = max(hosts)
        has_lost_node = any(run.number == number and hosts[number] in run.failed_nodes for run in runs.runs)
        if has_lost_node and self._output.run == number:  # Waiting for the node would delay the next run's output.
            return None
        return replace(job, job_state=JobState.FAILED, exit_code=0, restart_cnt=number, batch_host=hosts[number])

    def catch_up(self, job: JobInfo, confirm: Callable[[], None]) -> Generator[tuple[str, bytes], None, bool]:
        """Yield the stream and the chunks of what is left of the runs before that of `job`. Raises RpcError.

        Return False at once if the run has not opened its files yet, so that it is unknown which they are.
        `confirm` is called when the files have been measured, and may raise to discard the results.
        """
        streams = [stream for stream in job_streams(job) if stream in self._streams]
        if self._output.run == job.restart_cnt or not streams:
            return True
        source = ClientSource(self._controller)
        runs = self._fetch_runs(source, job)
        hosts = {number: host for number, host in output_files.batch_hosts(runs).items() if number < job.restart_cnt}
        hosts[job.restart_cnt] = job.batch_host or ""
        by_stream = {stream: output_files.find_parts(source, runs, stream, hosts) for stream in streams}
        if any(_is_opening(job, parts) for parts in by_stream.values()):
            return False
        is_split = any(part.file != parts[0].file for parts in by_stream.values() for part in parts)
        spans: list[_Span] = []
        ends = self._ends.copy()
        for stream, parts in by_stream.items() if is_split or self._tail is not None else ():
            found = self._find_spans(source, runs, stream, parts if is_split else [parts[-1]._replace(start=0)], ends)
            spans += found if self._tail is None else _keep_last_lines(found, self._tail)
        confirm()
        self._ends, self._tail, announced = ends, None, self._output.run
        for span in sorted(spans, key=lambda span: span.part.number):
            if is_split and span.part.number != announced:
                self._announce(f"run {(announced := span.part.number) + 1} on {span.part.host}:")
            if span.part.number == job.restart_cnt:
                self._hand_over(span, job)
            elif not (yield from _read_span(span)):
                self._report_unreadable(span.part, source)
        return True

    def _fetch_runs(self, source: ClientSource, job: JobInfo) -> JobRuns:
        """Return the job with its ended runs, which are unknown to anyone but its owner and operators."""
        task_id = job.array_task_id if job.array_job_id and job.array_task_id != NO_VAL else None
        known = None
        try:
            if job.restart_cnt:
                known = fetch_runs(source, job.job_id, task_id if job.job_id == job.array_job_id else None)
        except RpcError as error:
            if error.number != Errno.ESLURM_ACCESS_DENIED:
                raise
        return JobRuns(
            job_id=job.job_id, array_job_id=job.array_job_id, task_id=task_id, user_id=job.user_id,
            group_id=job.group_id, name=job.name or "", work_dir=job.work_dir, std_out=job.std_out, std_err=job.std_err,
            runs=known[job.job_id].runs if known and job.job_id in known else (),
        )  # fmt: skip

    def _find_spans(
        self, source: ClientSource, runs: JobRuns, stream: str, parts: list[Part], ends: dict[tuple[str, int], int]
    ) -> list[_Span]:
        """Return the unread bytes of each run from the one that the reader is at, and advance `ends` past them."""
        spans = []
        for part in (part for part in parts if part.number >= (self._output.run or 0)):
            start = ends.get((stream, part.file), 0) if part.start is None else part.start
            if part.number == self._output.run:
                start = self._output.offset(stream)
            read, size = _open(output_files.list_readers(source, runs, stream, parts, part), start)
            later_starts = [later.start for later in output_files.later_parts(parts, part) if later.start is not None]
            end = min([size, *later_starts])  # A later run that truncated the file has the start 0.
            ends[stream, part.file] = max(start, end)
            spans.append(_Span(stream, part, read, start, end, output_files.shares_path(parts, part)))
        return spans

    def _hand_over(self, span: _Span, job: JobInfo) -> None:
        """Make the reader continue at the start of the latest run's span."""
        offset = max(0, span.start - OVERLAP_BYTES)
        overlap = ((span.read and span.start and span.read(offset)) or b"")[: span.start - offset]
        position = (offset, overlap) if len(overlap) == span.start - offset else (span.start, b"")
        self._output.seek(job, span.stream, position, reads_locally=not span.is_local_ambiguous)

    def _report_unreadable(self, part: Part, source: ClientSource) -> None:
        if source.is_unreachable(part.host):
            place = f"{part.path} on {describe_unreachable(self._controller, part.host)}"
            self._log(f"the output of run {part.number + 1} is in {place}")
        else:
            self._log(f"cannot read {part.path}, the output of run {part.number + 1}, from node {part.host}")


def _is_opening(job: JobInfo, parts: list[Part]) -> bool:
    """Return whether the latest run may have a file of its own, and its node has not reported on that yet."""
    is_unconfirmed = parts[-1].start is None and output_files.shares_path(parts, parts[-1])
    return is_unconfirmed and not jobs.is_finished(job) and time.time() < job.start_time + OPEN_TIMEOUT_S


def _open(readers: list[Read], start: int) -> tuple[Read | None, int]:
    """Return the first reader that works and the size of the file, or (None, 0)."""
    for read in map(_without_timeout, readers):
        if (size := output_files.find_end(read, start)) is not None:
            return read, size
    return None, 0


def _without_timeout(read: Read) -> Read:
    """Wrap a reader so that a file system that does not respond is a failed read."""

    def read_or_fail(offset: int) -> bytes | None:
        try:
            return read(offset)
        except TimeoutError:
            return None

    return read_or_fail


def _keep_last_lines(spans: list[_Span], count: int) -> list[_Span]:
    """Shorten consecutive spans to their last `count` lines. The last span always stays."""
    kept: list[_Span] = []
    for span in reversed(spans):
        if count == 0 and kept:
            break
        if span.read is not None and span.end > span.start:
            span.start, count = find_last_lines(span.read, span.start, span.end, count)
        kept.insert(0, span)
    return kept


def find_last_lines(read: Read, start: int, end: int, count: int) -> tuple[int, int]:
    """Return the offset of the last `count` lines in a nonempty range, and the number of lines that it lacks."""
    if count == 0:
        return end, 0
    position = end - 1  # The last byte belongs to the last line, whether or not it is a newline.
    while position > start:
        offset = max(start, position - CHUNK_BYTES)
        data, index = read(offset) or b"", position - offset
        while (index := data.rfind(b"\n", 0, index)) >= 0:
            if (count := count - 1) == 0:
                return offset + index + 1, 0
        position = offset
    return start, count - 1


def _read_span(span: _Span) -> Generator[tuple[str, bytes], None, bool]:
    """Yield a span's stream with each of its chunks, and return whether all of it could be read."""
    if span.read is None:
        return False
    offset = span.start
    while offset < span.end:
        if not (data := span.read(offset)):
            return False
        yield span.stream, data[: span.end - offset]
        offset += len(data)
    return True
