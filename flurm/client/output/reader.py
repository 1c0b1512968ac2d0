"""Streams the output of all of a job's runs in order, for `flurm logs`, `flurm run` and the Python API.

The caller polls the job and passes each record to `OutputReader.read_new`. When a record shows a new run, the reader
plans a `Span` for each part that it has not read. If all runs share a file, one span covers them. The spans of ended
runs are read once, and those of the latest run at every poll.
"""

import errno
import os
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

from msgspec.structs import replace

from flurm.client import federation, jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError
from flurm.client.nodes import describe_unreachable
from flurm.client.output import errors
from flurm.client.output.client_sources import ENDED_RUN_TIMEOUT_S, client_sources, read_locally
from flurm.client.output.parts import Part, batch_hosts, find_parts, later_starts
from flurm.client.output.paths import STREAMS, expand_job_path, job_streams, stream_path
from flurm.client.output.run_marks import Mark, describe_run_start, find_marks, split_at_marks
from flurm.client.output.sources import News, SourceError, Sources
from flurm.client.output.spans import OVERLAP_BYTES, Position, Span, keep_last_lines
from flurm.client.read_ahead import ReadAhead
from flurm.config.discovery import has_lab_defaults
from flurm.slurm.run_records import JobRuns
from protocol.constants import NO_VAL, JobState, OpenMode
from protocol.job_options import reported_fault_tolerance
from protocol.messages import JobDescription, JobInfo

OPEN_TIMEOUT_S = 30
"""How long after its start a run may take to report that it has opened its files. Slurm's slurmd never does."""
OPEN_POLL_S = 0.2
Chunks = Iterator[tuple[str, bytes]]
"""Chunks of output, each with the name of its stream."""


class _OutdatedRecordError(Exception):
    """A job's files have to be read again with a newer record, as when it has moved on to another run."""

    def __init__(self, job: JobInfo) -> None:
        super().__init__()
        self.job = job


class OutputReader:
    """An incremental reader of the output of all of a job's runs."""

    def __init__(
        self,
        controller: ControllerClient,
        streams: Sequence[str],
        *,
        tail: int | None,
        follows: bool,
        log: Callable[[str], None],
        announce: Callable[[str], None],
        fetch_latest: Callable[[JobInfo], JobInfo],
        fetch_runs: Callable[[JobInfo], JobRuns | None],
        ahead: ReadAhead | None = None,
    ) -> None:
        """Prepare to read `streams`, of whose existing output only the last `tail` lines if that is given.

        `log` reports missing output, and `announce` introduces the runs of a job that has several. `fetch_latest`
        returns a job's current record, and `fetch_runs` what the cluster has recorded of its runs.
        """
        self._controller, self._streams, self._tail, self._follows = controller, streams, tail, follows
        self._log, self._announce, self._ahead = log, announce, ahead
        self._fetch_latest, self._fetch_recorded_runs = fetch_latest, fetch_runs
        self.unreachable_node: str | None = None
        """The node of the latest run, if it did not answer the latest request."""
        self._run: int | None = None
        """The restart count of the latest run that has been planned."""
        self._backlog: deque[Span] = deque()
        self._latest: dict[str, Span] = {}
        self._file_ends: dict[tuple[str, int], int] = {}
        """The offset at which the planned runs end in each file, by stream and `Part.file`."""
        self._is_split = False
        """Whether the runs wrote to more than one file for a stream."""
        self._submitted_to_append = False
        self._first_positions: dict[str, Position] = {}
        """Where the output of a job that was submitted to append begins, by stream."""
        self._announced_run: int | None = None
        self._marks: list[Mark] = []
        """The runs that are still to be announced in a file that all runs share, for the first stream."""
        self._requeues_seen = 0
        self._runs_from_copies: set[int] = set()

    def skip_existing_content(self, submission: JobDescription) -> None:
        """Skip what is already in the output files of a job that is about to be submitted, if it will append.

        The ends of this host's files stand in for the recorded start where there is none, as with Slurm's slurmd.
        """
        default_mode = OpenMode.APPEND if self._controller.config.job_file_append else OpenMode.TRUNCATE
        self._submitted_to_append = (submission.open_mode or default_mode) == OpenMode.APPEND
        if self._submitted_to_append and not self._controller.is_remote_login:
            self._first_positions = _find_local_ends(submission)

    def read_new(self, job: JobInfo, *, is_last: bool) -> Chunks:
        """Yield what the job has written since the last call. Raises RpcError or CommandError.

        `is_last` means that no call follows, so that a missing file is an error, unless the run has only just started.
        """
        while True:
            try:
                yield from self._read_as_of(job, is_last=is_last)
                return
            except _OutdatedRecordError as error:
                job = error.job

    def await_new(self, job: JobInfo, wait_s: float) -> News:
        """Wait until a running job writes more. If it has, `read_new` must follow. Raises RpcError."""
        with suppress(_OutdatedRecordError):
            is_planned = _has_started(job) and self._plan(job, lambda: self._confirm_run(job))
            # A wait for one of two files would delay the other.
            if is_planned and not self._backlog and len(self._latest) == 1:
                return next(iter(self._latest.values())).await_new(wait_s)
        return News.UNKNOWN

    def _read_as_of(self, job: JobInfo, *, is_last: bool) -> Chunks:
        def confirm() -> None:
            self._confirm_run(job)

        is_waiting = jobs.is_pending(job) or jobs.is_preparing_nodes(job)
        if is_last and not (job.batch_host or job.restart_cnt or is_waiting) and self._sibling_of(job):
            text = f"cluster {job.cluster} did not report which node ran job {job.job_id}"
            raise CommandError(f"{text}; its output file is {stream_path(job, self._streams[0])}")
        # During the first run's Prolog, the script may already be running on the first node.
        is_readable = _has_started(job) if job.restart_cnt else _has_batch_host(job)
        if is_readable and self._plan(job, confirm):
            yield from self._read_planned(job, confirm, must_exist=is_last and _has_started(job))
        elif is_readable and self._follows:
            return  # The new run may be adding to an earlier run's file, at an offset that is not known yet.
        else:
            yield from self._read_previous_run(job, confirm, is_last=is_last)
            self._tail = None  # All further output is new.

    def _confirm_run(self, job: JobInfo) -> None:
        """Raise unless a job is still at the same run. A later one may have added to a file that was just read."""
        if jobs.is_finished(job) or not (job.restart_cnt or _has_retries(job)):
            return
        latest = self._fetch_latest(job)
        if latest.restart_cnt > job.restart_cnt or (_has_started(latest) and not _has_started(job)):
            raise _OutdatedRecordError(latest)

    def _read_previous_run(self, job: JobInfo, confirm: Callable[[], None], *, is_last: bool) -> Chunks:
        """Yield the output so far of a requeued job whose next run has not begun, once for each requeue."""
        if job.restart_cnt == self._requeues_seen:
            return
        runs = self._fetch_runs(job)
        if hosts := _earlier_hosts(runs, job):
            part = Part(runs, "stdout", max(hosts), hosts[max(hosts)])
            previous = replace(job, job_state=JobState.FAILED, exit_code=0, restart_cnt=part.run, batch_host=part.host)
            # Waiting for a lost node whose output has been followed would delay the output of the next run.
            if not (part.has_lost_host and part.run == self._run):
                self._plan(previous, confirm)
                try:
                    yield from self._read_planned(previous, confirm, must_exist=True)
                except CommandError as error:
                    self._log(str(error))
        elif is_last and os.access(path := stream_path(job, "stdout"), os.F_OK):  # Slurm may not know the run's node.
            self._log(f"the job was requeued; the output of its previous run is in {path}")
        self._requeues_seen = job.restart_cnt

    def _plan(self, job: JobInfo, confirm: Callable[[], None]) -> bool:
        """Plan the spans up to the run of `job`. Return False if it is not known yet which file that run writes."""
        if self._run == job.restart_cnt:
            return True
        cluster = self._sibling_of(job) or self._controller
        ended_sources = client_sources(cluster, ENDED_RUN_TIMEOUT_S)
        latest_sources, self._ahead = client_sources(cluster, ahead=self._ahead), None  # It has no later run.
        runs = self._fetch_runs(job)
        if runs.awaits_output_start and _may_still_report(job):
            return False
        if self._submitted_to_append and runs.output_start is not None:
            self._first_positions = dict(zip(STREAMS, map(Position, runs.output_start), strict=True))
        hosts = _earlier_hosts(runs, job) | {job.restart_cnt: job.batch_host or ""}
        streams = [stream for stream in job_streams(job) if stream in self._streams]
        parts_by_stream = {stream: find_parts(runs, stream, hosts, ended_sources.status_on_host) for stream in streams}
        if any(_is_opening(job, parts[-1]) for parts in parts_by_stream.values()):
            return False
        is_split = any(part.file != parts[0].file for parts in parts_by_stream.values() for part in parts)
        file_ends = self._file_ends.copy()
        ended: list[Span] = []
        latest: dict[str, Span] = {}
        for stream, parts in parts_by_stream.items():
            parts[-1].is_latest = True
            latest_file = latest_sources.open(parts[-1])
            if is_split:
                spans = self._plan_ended_runs(parts, ended_sources, file_ends)
                spans.append(Span(latest_file, self._start_of(parts[-1], file_ends)))
            else:
                spans = [Span(latest_file, self._position_in_shared_file(job, parts))]
            if self._tail is not None:
                spans = keep_last_lines(spans, self._tail)
            ended += spans[:-1]
            latest[stream] = spans[-1]
        confirm()  # Nothing has changed so far, so that an outdated plan can be discarded.
        self._backlog += sorted(ended, key=lambda span: span.file.part.run)
        self._marks = (
            [] if is_split or not streams else self._find_marks(parts_by_stream[streams[0]], latest[streams[0]])
        )
        self._run, self._latest, self._file_ends = job.restart_cnt, latest, file_ends
        self._is_split, self._tail = is_split, None
        return True

    def _find_marks(self, parts: Sequence[Part], span: Span) -> list[Mark]:
        """Return the marks of the new runs. One that has not reported its start begins after the output seen so far."""
        new_parts = [part for part in parts if part.run > (self._run or 0)]
        return find_marks(new_parts, None if self._run is None else span.position.offset)

    def _plan_ended_runs(
        self, parts: Sequence[Part], sources: Sources, file_ends: dict[tuple[str, int], int]
    ) -> list[Span]:
        """Return the unread spans of all runs but the last, and advance `file_ends` past them."""
        spans = []
        for part in (part for part in parts[:-1] if part.run >= (self._run or 0)):
            span = Span(sources.open(part), self._start_of(part, file_ends))
            limits = [start for start in later_starts(parts, part) if start is not None]
            with suppress(SourceError):  # Reading the span reports it.
                limits.append(span.file.size() or 0)
            span.end = min(limits, default=None)
            file_ends[part.stream, part.file] = max(span.position.offset, span.end or 0)
            spans.append(span)
        return spans

    def _start_of(self, part: Part, file_ends: dict[tuple[str, int], int]) -> Position:
        """Return where the unread output of a run begins."""
        if part.run == (self._run or 0):
            return self._position_so_far(part.stream)
        return Position(file_ends.get((part.stream, part.file), 0) if part.start is None else part.start)

    def _position_in_shared_file(self, job: JobInfo, parts: Sequence[Part]) -> Position:
        """Return where reading continues in a file to which all runs write."""
        new_starts = [part.start for part in parts if part.run > (self._run or 0)]
        # If a run without a recorded start truncates the file after all, the span notices that.
        appends = self._submitted_to_append or _has_retries(job) or has_lab_defaults(self._controller.config)
        is_truncated = 0 in new_starts or (None in new_starts and not appends)
        return Position() if is_truncated else self._position_so_far(parts[-1].stream)

    def _position_so_far(self, stream: str) -> Position:
        span = self._latest.get(stream)
        return span.position if span else self._first_positions.get(stream, Position())

    def _read_planned(self, job: JobInfo, confirm: Callable[[], None], *, must_exist: bool) -> Chunks:
        while self._backlog:
            span = self._backlog[0]
            try:
                yield from self._read_span(span, lambda: None, ())
            except SourceError:
                self._log(errors.describe_earlier_run(span.file, self._controller))
            self._backlog.popleft()
        if self._latest and (reason := errors.open_failure_message(job)):
            raise CommandError(f"job {jobs.format_job_id(job)}: {reason}")
        for span in self._latest.values():
            yield from self._read_latest(job, span, confirm, must_exist=must_exist)
        self._report_unreachable_node(job)

    def _read_latest(self, job: JobInfo, span: Span, confirm: Callable[[], None], *, must_exist: bool) -> Chunks:
        # Until the run has created its file, another source could only have that of an earlier job.
        may_be_opening = not must_exist or _may_still_report(job)
        final_errors = (errno.ESPIPE, *errors.NOT_STARTED_ERRORS) if may_be_opening else (errno.ESPIPE,)
        try:
            yield from self._read_span(span, confirm, final_errors)
        except SourceError as error:
            is_missing = span.file.failures[-1].number in errors.NOT_STARTED_ERRORS
            if must_exist and may_be_opening and is_missing and not span.file.is_host_unreachable:
                time.sleep(OPEN_POLL_S)
                raise _OutdatedRecordError(self._fetch_latest(job)) from error
            is_pipe_or_device = span.file.failures[-1].number == errno.ESPIPE
            if not is_pipe_or_device and (must_exist or errors.is_forbidden(span.file)):
                raise errors.latest_run_error(job, span.file, self._controller) from error

    def _read_span(self, span: Span, confirm: Callable[[], None], final_errors: Sequence[int]) -> Chunks:
        part = span.file.part
        if self._is_split and part.run != self._announced_run:
            self._announce(f"{describe_run_start(part)}:")
        self._announced_run = part.run
        for chunk in span.read_new(confirm, final_errors):
            yield from self._announce_within(span, chunk)
        yield from self._announce_within(span, b"")  # A run may not have written anything yet.
        if span.file.copy and part.run not in self._runs_from_copies:
            self._runs_from_copies.add(part.run)
            self._log(
                f"{part.host} does not serve the output of run {part.run + 1}; this was {span.file.copy.describe()}"
            )

    def _announce_within(self, span: Span, chunk: bytes) -> Chunks:
        """Yield the chunk that a span has just read, and announce the runs that begin in it."""
        marks = self._marks if span is next(iter(self._latest.values()), None) else []
        for piece in split_at_marks(chunk, span.position.offset - len(chunk), marks.copy()):
            if isinstance(piece, Mark):
                marks.remove(piece)
                self._announce(f"{piece.text}:")
            else:
                yield span.file.part.stream, piece

    def _report_unreachable_node(self, job: JobInfo) -> None:
        node = job.batch_host if any(span.file.is_host_unreachable for span in self._latest.values()) else None
        # A site has a shared file system, and may well keep its login hosts from reaching the nodes.
        is_missing = not all(span.file.copy and span.file.copy.header.is_final for span in self._latest.values())
        if (
            node is not None
            and node != self.unreachable_node
            and is_missing
            and has_lab_defaults(self._controller.config)
        ):
            place = describe_unreachable(self._controller, node)
            self._log(f"the output of job {jobs.format_job_id(job)} may be incomplete: it is written on {place}")
        self.unreachable_node = node

    def _fetch_runs(self, job: JobInfo) -> JobRuns:
        recorded = self._fetch_recorded_runs(job) if job.restart_cnt or self._submitted_to_append else None
        return JobRuns(
            job_id=job.job_id, array_job_id=job.array_job_id, user_id=job.user_id, group_id=job.group_id,
            task_id=job.array_task_id if job.array_job_id and job.array_task_id != NO_VAL else None,
            name=job.name or "", work_dir=job.work_dir, std_out=job.std_out, std_err=job.std_err,
            runs=recorded.runs if recorded and job.restart_cnt else (),
            output_start=recorded.output_start if recorded else None,
            awaits_output_start=recorded is not None and recorded.awaits_output_start,
        )  # fmt: skip

    def _sibling_of(self, job: JobInfo) -> ControllerClient | None:
        """Return a client for the other federation cluster that runs the job, or None."""
        return federation.find_sibling(job.cluster, self._controller) if federation.is_federated(job.job_id) else None


def _has_batch_host(job: JobInfo) -> bool:
    return bool(job.batch_host) and not (jobs.is_pending(job) or jobs.is_configuring(job))


def _has_started(job: JobInfo) -> bool:
    return _has_batch_host(job) and not jobs.is_preparing_nodes(job)


def _has_retries(job: JobInfo) -> bool:
    """Return whether the job has --retries, so that each run appends to the output of the earlier ones."""
    return bool(reported_fault_tolerance(job.system_comment).retries)


def _earlier_hosts(runs: JobRuns, job: JobInfo) -> dict[int, str]:
    return {run: host for run, host in batch_hosts(runs).items() if run < job.restart_cnt}


def _is_opening(job: JobInfo, latest: Part) -> bool:
    """Return whether the latest run may have a file of its own, and its node has not reported on that yet."""
    return latest.start is None and latest.is_path_ambiguous and _may_still_report(job)


def _may_still_report(job: JobInfo) -> bool:
    return not jobs.is_finished(job) and abs(time.time() - job.start_time) < OPEN_TIMEOUT_S


def _find_local_ends(submission: JobDescription) -> dict[str, Position]:
    """Return the ends of a new job's existing output files. A pattern with the job ID or node matches no file."""
    uid = os.geteuid() if submission.user_id == NO_VAL else submission.user_id
    gid = os.getegid() if submission.group_id == NO_VAL else submission.group_id
    job = JobInfo(user_id=uid, group_id=gid, name=submission.name, work_dir=submission.work_dir, array_task_id=NO_VAL)
    ends = {}
    for stream, pattern in zip(STREAMS, (submission.std_out, submission.std_err), strict=True):
        with suppress(OSError):
            if pattern:
                path = expand_job_path(job, pattern, None)
                offset, last_bytes = read_locally(path, uid, gid, -OVERLAP_BYTES, OVERLAP_BYTES)
                ends[stream] = Position(offset + len(last_bytes), last_bytes)
    return ends
