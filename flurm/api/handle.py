"""The `Job` handle, which holds a job's ID and cluster and fetches everything else on demand."""

import codecs
import logging
import math
import signal as signals
import time
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from typing import Any, Literal

from flurm.api.connecting import Connection, Whence
from flurm.api.errors import Error, JobFailed, NoSuchJob, Refused, Unreachable, translate_errors
from flurm.api.options import Command, OptionValue, build_changes
from flurm.api.records import FileInfo, JobInfo, job_infos
from flurm.api.validation import check_timeout, require_int
from flurm.client import batch_submit, federation, job_monitor, jobs, pauses, work_directory
from flurm.client.cancelled_array_tasks import (
    PLACEHOLDER_JOB_ID,
    ArrayTaskTracker,
    cancelled_placeholder,
    requested_task_ids,
)
from flurm.client.connection import ControllerClient
from flurm.client.history.report import JobHistory
from flurm.client.options import ParsedOptions
from flurm.client.output.errors import open_failure_message
from flurm.client.output.paths import STREAMS
from flurm.client.output.reader import OutputReader
from flurm.client.output.task_outputs import SiblingOutputs
from flurm.client.read_ahead import ReadAhead
from flurm.client.sweeps.task_result import TaskResult
from flurm.client.task_runs import EndedRuns
from protocol import messages as wire
from protocol.constants import KillFlag
from protocol.errno import Errno

__all__ = [
    "Job",
    "JobWaiter",
    "OutputFollower",
    "Stream",
    "check_same_cluster",
    "format_output_tail",
    "log",
    "submit_description",
]

Stream = Literal["stdout", "stderr"]
TAIL_LINES, TAIL_BYTES = 10, 2000

log = logging.getLogger("flurm")


class Job:
    """A handle for a job, a whole job array or one array task. Get one from `flurm.submit` or `flurm.job`.

    `str(job)` is the job ID in Slurm's notation, such as `12` or `12_3`. Each component of a heterogeneous job is
    addressed by its own job ID, not as `12+1`. The first component represents the whole job and has the output.

    A `Job` can be pickled. The pickle identifies the job's cluster but contains no credentials. Loading it raises
    `Unreachable` if that cluster cannot be found.

    Attributes:
        id: The job ID. For an array task, this is the ID of the array.
        task_id: The array index, or `None` if the handle does not refer to a single array task.
    """

    _siblings: _Siblings | None = None
    """The list from `tasks()` that this handle is in. A pickle leaves it out."""

    def __init__(self, controller: ControllerClient, id: int, task_id: int | None = None) -> None:
        """Refer to job `id`, or to its array task `task_id`, without contacting the controller."""
        self.id, self.task_id = id, task_id
        self._controller = controller
        self._seen: dict[int, wire.JobInfo] = {}
        self._roll = ArrayTaskTracker()
        self._was_cancelled = False

    def __str__(self) -> str:
        """Return the job ID in Slurm's notation, such as `12` or `12_3`."""
        return str(self.id) if self.task_id is None else f"{self.id}_{self.task_id}"

    def __repr__(self) -> str:
        return f"<job {self} of cluster {self._controller.cluster}>"

    def __eq__(self, other: object) -> bool:
        """Return whether `other` is a handle with the same job ID, array index and controller addresses."""
        return isinstance(other, Job) and (str(self), self._controller.addresses) == (
            str(other),
            other._controller.addresses,
        )

    def __hash__(self) -> int:
        return hash(str(self))

    def __getstate__(self) -> dict[str, Any]:
        """Pickle the cluster's identity too, because the loading process may have another default cluster."""
        controller = self._controller
        state = {name: value for name, value in vars(self).items() if name != "_siblings"}
        return state | {"_controller": Whence.of(controller) if isinstance(controller, Connection) else controller}

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Restore a pickled job handle and look up its cluster; raise Unreachable if that is not found."""
        controller = state["_controller"]
        vars(self).update(state, _controller=controller.connected() if isinstance(controller, Whence) else controller)

    def info(self) -> JobInfo:
        """Fetch the job's current details from the cluster.

        The controller purges a job `MinJobAge` after it ends, and the details then come from accounting. Accounting
        does not record the signal that ended a cancelled job, so its exit code is then 1 instead of 143.

        An array task that is cancelled while pending may have no job record. Slurm forgets such a task immediately, and
        FLURM after `MinJobAge`. A `Job` that submitted the array or saw the task pending still reports it as cancelled.

        Returns:
            A `JobInfo`. For a whole array, it describes a running task if there is one, otherwise a pending task,
            otherwise the task with the highest exit code.

        Raises:
            NoSuchJob: The job is unknown, or was purged on a cluster without accounting before this handle saw it end.
        """
        return _representative_task(self._fetch_infos())

    @property
    def state(self) -> str:
        """The job's current state, such as `"RUNNING"`. Each access queries the cluster."""
        return self.info().state

    @property
    def exit_code(self) -> int | None:
        """The job's exit code, or `None` if the job has not ended. Each access queries the cluster."""
        return self.info().exit_code

    def done(self) -> bool:
        """Return whether the job has ended, successfully or not."""
        return self.exit_code is not None

    def tasks(self) -> list[Job]:
        """List the tasks of a job array.

        Returns:
            One `Job` per task, in index order. For a job that is not an array, the list contains only that job.
        """
        # A task may be addressed by its own job ID.
        task_ids = [info.task_id for info in self._fetch_infos() if info.id == self.id and info.task_id is not None]
        siblings, seen = _Siblings(self, task_ids), defaultdict[int, dict[int, wire.JobInfo]](dict)
        for key, record in self._seen.items():
            seen[record.array_task_id][key] = record
        tasks = [self._make_task(task_id, seen[task_id]) for task_id in task_ids]
        for task in tasks:
            task._siblings = siblings
        return tasks or [self]

    def task(self, task_id: int) -> Job:
        """Select one task of a job array.

        Args:
            task_id: The task's array index.

        Returns:
            A `Job` that refers to that task.
        """
        task_id = require_int("task_id", task_id, 0)
        return self._make_task(task_id, {key: job for key, job in self._seen.items() if job.array_task_id == task_id})

    def _make_task(self, task_id: int, seen: dict[int, wire.JobInfo]) -> Job:
        task = Job(self._controller, self.id, task_id)
        task._seen, task._roll = seen, self._roll.for_task(task_id)
        return task

    def wait(self, timeout: float | None = None, *, check: bool = False) -> int:
        """Block until the job ends. Waiting continues through a controller outage or a requeue of the job.

        Args:
            timeout: The maximum number of seconds to wait, or `None` for no limit.
            check: Whether to raise an exception if the job does not succeed.

        Returns:
            The job's exit code. For an array, this is the highest exit code of its tasks.

        Raises:
            TimeoutError: The timeout expired. The job is not cancelled.
            JobFailed: `check` is set and the exit code is not 0. The message includes the job's last lines of output.

        Example:
            flurm.submit("make all").wait(timeout=600, check=True)
        """
        waiter = JobWaiter(self, timeout, check)
        while (exit_code := waiter.poll()) is None:
            time.sleep(waiter.next_delay_s())
        return exit_code

    def history(self) -> JobHistory:
        """Fetch the job's ended runs, each with its nodes, cause and last lines of output, as `flurm why` does.

        Returns:
            A `JobHistory`, which has no runs until the first one ends. For a whole array, it summarizes the failures.

        Raises:
            NoSuchJob: The job is unknown.
            Refused: The job belongs to another user.

        Example:
            if job.wait() != 0:
                print(job.history())
        """
        from flurm.client.history.query import history_of_records  # Slow to import.

        records = self._fetch_records()
        with translate_errors(self._controller, self):
            return history_of_records(records, self._controller)

    def output(self, stream: Stream = "stdout") -> str:
        """Read the output that the job has written so far, in all of its runs.

        FLURM fetches the output from the job's node. If that node runs Slurm's `slurmd`, or the job belongs to another
        user, the output file must be readable on this host. The `slurmdbd` of Slurm 22.05 does not record output paths,
        so for a job known only from there, only the default file `slurm-JOBID.out` is found.

        Args:
            stream: `"stdout"` or `"stderr"`. Standard error is part of `"stdout"` unless the job has an `error` file.

        Returns:
            The output decoded as UTF-8, with invalid bytes replaced. An earlier run whose node is off is left out,
            with a warning to the logger `flurm`.

        Raises:
            Error: The output cannot be read, or the job is a whole array. Read an array's output through `tasks()`.
        """
        return self.output_bytes(stream).decode(errors="replace")

    def output_bytes(self, stream: Stream = "stdout") -> bytes:
        """Read the output that the job has written so far, without decoding it.

        Args:
            stream: `"stdout"` or `"stderr"`. Standard error is part of `"stdout"` unless the job has an `error` file.

        Returns:
            The output as bytes.

        Raises:
            Error: The output cannot be read, or the job is a whole array. Read an array's output through `tasks()`.
        """
        _check_stream(stream)
        record = self._find_confirmed_record() or self._fetch_batch_record()
        ahead = self._siblings.read_ahead(record, stream) if self._siblings else None
        output = b"".join(self._read_new_output(self._open_output(stream, ahead=ahead), record))
        if self._siblings:
            self._siblings.runs.note_return()
        return output

    def follow(self, stream: Stream = "stdout") -> Iterator[str]:
        """Stream the job's output until the job ends, through all of its retries.

        If a new run truncates the output file, the file is read again from its start.

        Args:
            stream: `"stdout"` or `"stderr"`. Standard error is part of `"stdout"` unless the job has an `error` file.

        Yields:
            Each line of output, including its newline.

        Raises:
            Error: The output cannot be read, or the job is a whole array. Read an array's output through `tasks()`.

        Example:
            for line in job.follow():
                print(line, end="")
        """
        reader = OutputFollower(self, stream)
        for pause_s in job_monitor.poll_delays():
            yield from reader.read_lines()
            if reader.is_finished:
                return
            time.sleep(pause_s)

    def ls(self, path: str = ".") -> list[FileInfo]:
        """List the job's files, as `flurm ls` does. If its node is off, the list comes from the second copy.

        Args:
            path: A path relative to the job's working directory. Its last component may be a shell pattern.

        Returns:
            One `FileInfo` for each entry of the directory, or for each match.

        Raises:
            Error: The path does not exist, or the job has not started, is a whole array or belongs to another user.

        Example:
            names = [file.name for file in job.ls("checkpoints/*.pt")]
        """
        from flurm.client.job_listing import describe_kind, list_job_path  # Slow to import.

        with translate_errors(self._controller, self):
            entries = list_job_path(str(self), path, self._controller, None, log.warning)
        return [
            FileInfo(
                entry.path,
                describe_kind(entry),
                entry.size if entry.has_content else None,
                datetime.fromtimestamp(entry.mtime_ns // 10**9, UTC) if entry.mtime_ns else None,
            )
            for entry in entries
        ]

    def results(self) -> list[TaskResult]:
        """Fetch the parameters, state and metrics of the job or of each of its tasks, as `flurm results` does.

        Returns:
            A `TaskResult` for the job, or for each task in index order. A task that was retried has its latest retry's.

        Raises:
            NoSuchJob: The job is unknown.
            Error: The job is not a batch job, or belongs to another user.

        Example:
            best = min(sweep.results(), key=lambda row: row.metrics["loss"])
        """
        from flurm.client.sweeps.results import fetch_results  # Slow to import.

        with translate_errors(self._controller, self):
            table = fetch_results(str(self), self._controller)
        for note in table.notes:
            log.warning(note)
        return table.tasks

    def cancel(self) -> None:
        """Cancel the job. Cancelling a job that has already ended has no effect.

        Raises:
            NoSuchJob: The job is unknown.
            Refused: The caller may not cancel the job.
        """
        try:
            self._kill(signals.SIGKILL, 0)
            self._was_cancelled = True
        except NoSuchJob:
            if not self._seen:
                self._fetch_records()
        except Refused as error:
            if error.number != Errno.ESLURM_ALREADY_DONE:
                raise

    def pause(self) -> None:
        """Let the job save, and hold it until `continue_`, as `flurm pause` does. This returns before it has stopped.

        Raises:
            NoSuchJob: The job is unknown.
            Refused: The job has ended, has `no_requeue`, or belongs to another user.

        Example:
            job.pause()
        """
        with translate_errors(self._controller, self):
            pauses.pause(str(self), self._controller)

    def continue_(
        self,
        /,
        command: Command | None = None,
        *,
        env: Mapping[str, str] | None = None,
        force: bool = False,
        **options: OptionValue,
    ) -> Job:
        """Let a paused job run again, or submit a job that starts with an ended one's files, as `flurm continue` does.

        Args:
            command: The command of the new job, as for `flurm.submit`, or `None` for the recorded one.
            env: Variables to set in addition to the recorded ones.
            force: Whether to continue although the new job might not find the saves, for example because they are
                named after `$SLURM_JOB_ID`.
            **options: Options of `flurm.submit` that override the recorded ones, such as `time="8h"` or `sync=True`.

        Returns:
            This `Job` if it was paused, and otherwise the new one.

        Raises:
            Error: The job is neither paused nor ended, is paused and would have to change, lacks its directory or an
                input, or has saves that the new job would miss.

        Example:
            longer = job.continue_(["python", "train.py", "--epochs=40"], time="8h")
        """
        from flurm.client.rerun.continuation import continue_job  # Slow to import.

        changes = build_changes(f"flurm.job({str(self)!r}).continue_", command, options, env, is_forced=force)
        with translate_errors(self._controller, self):
            request = continue_job(str(self), changes, self._controller, log.warning)
        if request is None:
            return self
        job = submit_description(request, self._controller)
        return job if self.task_id is None else job.task(self.task_id)

    def signal(self, number: int) -> None:
        """Send a signal to the job's batch script, its child processes and its steps.

        For a job array, the signal goes to every running task.

        Args:
            number: The signal number, such as `signal.SIGUSR1`.

        Raises:
            ValueError: The signal number is invalid.
            Refused: The job is pending, or the caller may not signal it.
        """
        if (number := require_int("number", number, 1)) >= signals.NSIG:
            raise ValueError(f"invalid signal number {number}")
        try:
            self._kill(number, KillFlag.FULL_JOB)
        except Refused as error:  # Slurm signals the running tasks, then reports an error for the pending ones.
            if error.number != Errno.ESLURM_TRANSITION_STATE_NO_UPDATE or not self._is_partly_running():
                raise

    def _is_partly_running(self) -> bool:
        """Return whether the array has both running and pending tasks."""
        return {"RUNNING", "PENDING"} <= {info.state for info in self._fetch_infos()}

    def _belongs_to(self, controller: ControllerClient) -> bool:
        """Return whether this job's ID refers to the same job on `controller`.

        Clusters are compared by name and port, because a host may have several names. A federation shares its job IDs.
        """
        this_cluster, other_cluster = (
            (client.cluster, {port for _, port in client.addresses}) for client in (self._controller, controller)
        )
        return federation.is_federated(self.id) or (
            this_cluster[0] == other_cluster[0] and bool(this_cluster[1] & other_cluster[1])
        )

    def _kill(self, number: int, flags: int) -> None:
        """Ask the controller to send the job signal `number`, with Slurm's KILL_* `flags`."""
        with translate_errors(self._controller, self):
            job_monitor.kill_job(str(self), self._controller, number, flags)

    def _fetch_records(self) -> list[wire.JobInfo]:
        """Fetch the current records of the job or its array tasks, in the form of Slurm's RPC protocol.

        Records of ended jobs are cached, because the controller purges them and accounting has less detail.
        """
        ended = {key: record for key, record in self._seen.items() if jobs.is_finished(record)}
        fetch = (
            job_monitor.fetch_job_records if ended and len(ended) == len(self._seen) else job_monitor.fetch_with_history
        )
        try:
            with translate_errors(self._controller, self):
                records = self._roll.poll(self._query_id(), self._controller, fetch)
            self._seen = ended | {record.job_id: record for record in records}
        except NoSuchJob:
            if self._was_cancelled and self.task_id is not None and not ended:
                self._seen = {
                    PLACEHOLDER_JOB_ID: cancelled_placeholder(
                        {self.task_id}, Job(self._controller, self.id)._fetch_records()[0]
                    )
                }
            elif fetch is job_monitor.fetch_with_history:
                raise
        return list(self._seen.values())

    def _query_id(self) -> str:
        """Return the most specific ID with which to query this job.

        That is a task's own job ID if it has one, because `12_3` fetches all records of array 12.
        """
        task_job_ids = (key for key in self._seen if key not in (PLACEHOLDER_JOB_ID, self.id))
        return str(self if self.task_id is None else next(task_job_ids, self))

    def _fetch_infos(self) -> list[JobInfo]:
        """Fetch a JobInfo for the job, or for each of its array tasks in index order."""
        infos = (info for record in self._fetch_records() for info in job_infos(record, self.task_id))
        return sorted(infos, key=lambda task: task.task_id or 0)

    def _fetch_batch_record(self) -> wire.JobInfo:
        """Fetch the job record that has the batch script and its output. Raises Error for a whole array."""
        records = self._fetch_records()
        if self.task_id is None and any(record.array_job_id == self.id for record in records):
            raise Error(f"job {self} is an array and has no output of its own; read the output of each of its tasks()")
        with translate_errors(self._controller, self):
            return job_monitor.single_batch_record(str(self), records)

    def _find_confirmed_record(self) -> wire.JobInfo | None:
        """Return the known record of an ended task from `tasks()`, if a listing of its array confirms it."""
        if self._siblings is None or len(self._seen) != 1:
            return None
        (record,) = self._seen.values()
        with translate_errors(self._controller, self):
            has_run = jobs.is_finished(record) and record.batch_host
            return record if has_run and self._siblings.runs.confirm(record) else None

    def _open_output(
        self, stream: Stream, *, follows: bool = False, tail: int | None = None, ahead: ReadAhead | None = None
    ) -> OutputReader:
        """Return a reader of one stream of all runs."""
        _check_stream(stream)
        return job_monitor.open_output(
            self._controller, log.warning, (stream,), tail=tail, follows=follows, announce=log.info, ahead=ahead
        )

    def _read_new_output(self, output: OutputReader, record: wire.JobInfo) -> Iterator[bytes]:
        """Yield the chunks that `output` has not read yet."""
        with translate_errors(self._controller, self):
            yield from (chunk for _, chunk in output.read_new(record, is_last=jobs.is_finished(record)))


class _Siblings:
    """The tasks that one call of `Job.tasks` has listed, whose output a program often reads one after another."""

    def __init__(self, array: Job, task_ids: list[int]) -> None:
        self._array, self._task_ids = array, task_ids
        self.runs = EndedRuns(array._controller, array.id, len(task_ids))
        self._outputs = {stream: SiblingOutputs(array._controller, stream) for stream in STREAMS}

    def read_ahead(self, record: wire.JobInfo, stream: str) -> ReadAhead | None:
        """Return what has been read ahead of a task's output, given its current record."""
        position = bisect_right(self._task_ids, record.array_task_id)

        def list_following(count: int) -> list[wire.JobInfo]:
            known = {job.array_task_id: job for job in self._array._seen.values()}
            return [known[task_id] for task_id in self._task_ids[position : position + count] if task_id in known]

        return self._outputs[stream].prepare(record, position, list_following)


def _check_stream(stream: str) -> None:
    if stream not in STREAMS:
        raise ValueError(f"unknown output stream {stream!r}; expected {' or '.join(STREAMS)}")


class JobWaiter:
    """The polling logic of `Job.wait`. The caller sleeps, so the asyncio API can share it."""

    def __init__(self, job: Job, timeout_s: float | None, check: bool) -> None:
        """Start the timeout for waiting on a job; with `check`, polling raises JobFailed if the job fails."""
        check_timeout(timeout_s)
        self._job, self._timeout_s, self._check = job, timeout_s, check
        self._deadline_s = time.monotonic() + (math.inf if timeout_s is None else timeout_s)
        self._pauses = job_monitor.poll_delays()

    def poll(self) -> int | None:
        """Return the job's exit code, or None if it has not ended. Raises the same errors as `Job.wait`."""
        try:
            info = self._job.info()
        except Unreachable as error:
            status_text = f"cannot be queried: {error}"
        else:
            if info.exit_code and self._check:
                text = f"job {info} ({info.name}) is {info.state}, exit code {info.exit_code}"
                failed_job = self._job if info.task_id is None else self._job.task(info.task_id)
                raise JobFailed(text + format_output_tail(failed_job), info)
            if info.exit_code is not None:
                return info.exit_code
            status_text = f"is {info.state}" + (f" ({info.reason})" if info.reason else "")
        if time.monotonic() >= self._deadline_s:
            raise TimeoutError(f"timed out after {self._timeout_s:g} s: job {self._job} {status_text}")
        return None

    def next_delay_s(self) -> float:
        """Return how long to sleep before the next poll."""
        delay_s = max(next(self._pauses), job_monitor.min_poll_delay_s(len(self._job._seen), self._job._controller))
        return max(0.0, min(delay_s, self._deadline_s - time.monotonic()))


class OutputFollower:
    """The line reader of `Job.follow`. The caller sleeps, so the asyncio API can share it."""

    def __init__(self, job: Job, stream: Stream) -> None:
        """Prepare to read a job's stdout or stderr line by line from its start, without fetching anything."""
        self.is_finished = False
        self._job, self._output = job, job._open_output(stream, follows=True)
        self._decoder = codecs.getincrementaldecoder("utf-8")(errors="replace")
        self._partial_line: list[str] = []
        """The chunks of an unfinished line, which may be very long."""

    def read_lines(self) -> Iterator[str]:
        """Yield the lines completed since the last call, and any unterminated last line once the job ends."""
        try:
            record = self._job._fetch_batch_record()
            for chunk in self._job._read_new_output(self._output, record):
                *ends, rest = self._decoder.decode(chunk).split("\n")
                for end in ends:
                    prefix, self._partial_line = self._partial_line, []
                    yield "".join([*prefix, end, "\n"])
                self._partial_line += [rest] if rest else []
        except Unreachable:
            return
        self.is_finished = jobs.is_finished(record)
        if self.is_finished and (rest := "".join([*self._partial_line, self._decoder.decode(b"", final=True)])):
            yield rest


def submit_description(job: wire.JobDescription, controller: ControllerClient, busy_timeout_s: float = 0) -> Job:
    """Submit a job description and return its handle, retrying a busy controller for `busy_timeout_s`."""
    with translate_errors(controller):
        job_id, messages = batch_submit.submit(job, controller, log.warning, busy_timeout_s)
    return _new_handle(job_id, messages, job, controller)


def submit_or_snapshot(build: Callable[[ParsedOptions], wire.JobDescription], controller: ControllerClient) -> Job:
    """Submit what `build` makes of added options, with a snapshot if it needs nodes that lack its directory."""
    with translate_errors(controller):
        (job_id, messages), job = work_directory.submit_or_snapshot(
            build, lambda job: batch_submit.submit(job, controller, log.warning), log.warning
        )
    return _new_handle(job_id, messages, job, controller)


def _new_handle(job_id: int, messages: list[str], job: wire.JobDescription, controller: ControllerClient) -> Job:
    for line in messages:
        log.warning("job %d: %s", job_id, line)
    handle = Job(controller, job_id)
    handle._roll = ArrayTaskTracker(requested_task_ids(job))
    return handle


def check_same_cluster(ref: object, controller: ControllerClient) -> None:
    """Raise ValueError if `ref` is a Job of another cluster, where its ID means a different job."""
    if isinstance(job := getattr(ref, "blocking", ref), Job) and not job._belongs_to(controller):
        raise ValueError(f"the new job cannot depend on {job!r}, which belongs to another cluster")


def format_output_tail(job: Job) -> str:
    """Return the last lines of a job's error output as a message suffix, or "" if unavailable."""
    try:
        record, tail = job._fetch_batch_record(), b""
        if reason := open_failure_message(record):
            return f"; {reason}"
        stream: Stream = "stdout" if record.std_err in (None, record.std_out) else "stderr"
        for chunk in job._read_new_output(job._open_output(stream, tail=TAIL_LINES), record):
            tail = (tail + chunk)[-TAIL_BYTES:]
    except Error:
        return ""
    return "".join(f"\n  | {line}" for line in tail.decode(errors="replace").splitlines()[-TAIL_LINES:])


def _representative_task(tasks: list[JobInfo]) -> JobInfo:
    """Return a running task, or else a pending one, or else the one with the highest exit code."""
    return max(tasks, key=lambda task: (task.exit_code is None, task.exit_code or 0, task.started is not None))
