"""One job, as a program holds it: its number and its cluster. All else is asked for when it is wanted."""

from __future__ import annotations

import codecs
import logging
import math
import signal as signals
import time
from collections.abc import Iterator
from typing import Any, Literal

from flurm.api.connecting import Connection, Whence
from flurm.api.errors import Error, JobFailed, NoSuchJob, Refused, Unreachable, asking
from flurm.api.numbers import check_timeout, whole
from flurm.api.records import JobInfo, job_infos
from flurm.client import federation, following, jobs, submitting, written
from flurm.client.connection import Controller
from flurm.client.struck_out import NO_RECORD, Roll, standing_for, tasks_asked_for
from protocol import messages as wire
from protocol.constants import KillFlag
from protocol.errno import Errno

__all__ = ["Job", "Lines", "Stream", "Waiting", "check_cluster", "last_words", "log", "submitted"]

Stream = Literal["stdout", "stderr"]
LAST_LINES, LAST_BYTES = 10, 2000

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

    def __init__(self, controller: Controller, id: int, task_id: int | None = None) -> None:
        self.id, self.task_id = id, task_id
        self._controller = controller
        self._seen: dict[int, wire.JobInfo] = {}
        self._roll = Roll()
        self._was_cancelled = False

    def __str__(self) -> str:
        return str(self.id) if self.task_id is None else f"{self.id}_{self.task_id}"

    def __repr__(self) -> str:
        return f"<job {self} of cluster {self._controller.cluster}>"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Job) and (str(self), self._controller.addresses) == (
            str(other),
            other._controller.addresses,
        )

    def __hash__(self) -> int:
        return hash(str(self))

    def __getstate__(self) -> dict[str, Any]:
        """Its number means it in one cluster only, whichever is the nearest where it is unpickled."""
        asked = self._controller
        return vars(self) | {"_controller": Whence.of(asked) if isinstance(asked, Connection) else asked}

    def __setstate__(self, state: dict[str, Any]) -> None:
        asked = state["_controller"]
        vars(self).update(state, _controller=asked.connected() if isinstance(asked, Whence) else asked)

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
        return _foremost(self._infos())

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
        own = (each.task_id for each in self._infos() if each.id == self.id)  # a task may go by a number of its own
        return [self.task(task_id) for task_id in own if task_id is not None] or [self]

    def task(self, task_id: int) -> Job:
        """Select one task of a job array.

        Args:
            task_id: The task's array index.

        Returns:
            A `Job` that refers to that task.
        """
        task_id = whole("task_id", task_id, 0)
        task = Job(self._controller, self.id, task_id)
        task._seen = {key: each for key, each in self._seen.items() if each.array_task_id == task_id}
        task._roll = self._roll.of_task(task_id)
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
        waiting = Waiting(self, timeout, check)
        while (exit_code := waiting.look()) is None:
            time.sleep(waiting.pause_s())
        return exit_code

    def output(self, stream: Stream = "stdout") -> str:
        """Read the output that the job has written so far.

        FLURM fetches the output from the job's node. If that node runs Slurm's `slurmd`, or the job belongs to another
        user, the output file must be readable on this host. The `slurmdbd` of Slurm 22.05 does not record output paths,
        so for a job known only from there, only the default file `slurm-JOBID.out` is found.

        Args:
            stream: `"stdout"` or `"stderr"`. Standard error is part of `"stdout"` unless the job has an `error` file.

        Returns:
            The output decoded as UTF-8, with invalid bytes replaced. A pending job has no output, even after a requeue.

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
        return b"".join(self._news(written.Output(self._controller), stream, self._with_a_script()))

    def follow(self, stream: Stream = "stdout") -> Iterator[str]:
        """Stream the job's output until the job ends. After a requeue, the output file is read again from its start.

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
        lines = Lines(self, stream)
        for pause_s in following.pauses():
            yield from lines.news()
            if lines.is_over:
                return
            time.sleep(pause_s)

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
                self._records()
        except Refused as error:
            if error.number != Errno.ESLURM_ALREADY_DONE:
                raise

    def signal(self, number: int) -> None:
        """Send a signal to the job's batch script, its child processes and its steps.

        For a job array, the signal goes to every running task.

        Args:
            number: The signal number, such as `signal.SIGUSR1`.

        Raises:
            ValueError: The signal number is invalid.
            Refused: The job is pending, or the caller may not signal it.
        """
        if (number := whole("number", number, 1)) >= signals.NSIG:
            raise ValueError(f"invalid signal number {number}")
        try:
            self._kill(number, KillFlag.FULL_JOB)
        except Refused as error:  # Slurm tells of the tasks that wait, when those that run have had it
            if error.number != Errno.ESLURM_TRANSITION_STATE_NO_UPDATE or not self._runs_in_part():
                raise

    def _runs_in_part(self) -> bool:
        return {"RUNNING", "PENDING"} <= {each.state for each in self._infos()}

    def _is_of(self, controller: Controller) -> bool:
        """Whether its number means it there too. A host may have several names, and a federation shares its numbers."""
        own, theirs = ((each.cluster, {port for _, port in each.addresses}) for each in (self._controller, controller))
        return federation.is_federated(self.id) or (own[0] == theirs[0] and bool(own[1] & theirs[1]))

    def _kill(self, number: int, flags: int) -> None:
        with asking(self._controller, self):
            following.kill(str(self), self._controller, number, flags)

    def _records(self) -> list[wire.JobInfo]:
        """As they are now. What was seen to be over is kept: the cluster forgets it, and a history knows less."""
        over = {key: each for key, each in self._seen.items() if jobs.is_over(each)}
        ask = following.records_of if over and len(over) == len(self._seen) else following.known_of
        try:
            with asking(self._controller, self):
                found = self._roll.called(self._narrowest(), self._controller, ask)
            self._seen = over | {each.job_id: each for each in found}
        except NoSuchJob:
            if self._was_cancelled and self.task_id is not None and not over:
                self._seen = {NO_RECORD: standing_for({self.task_id}, Job(self._controller, self.id)._records()[0])}
            elif ask is following.known_of:
                raise
        return list(self._seen.values())

    def _narrowest(self) -> str:
        """Its name; of a task with a record of its own that one's number, for `12_3` brings all records of 12."""
        own = (key for key in self._seen if key not in (NO_RECORD, self.id))
        return str(self if self.task_id is None else next(own, self))

    def _infos(self) -> list[JobInfo]:
        found = (info for record in self._records() for info in job_infos(record, self.task_id))
        return sorted(found, key=lambda it: it.task_id or 0)

    def _with_a_script(self) -> wire.JobInfo:
        records = self._records()
        if self.task_id is None and any(each.array_job_id == self.id for each in records):
            raise Error(f"job {self} is an array and has no output of its own; read the output of each of its tasks()")
        with asking(self._controller, self):
            return following.one_with_a_script(str(self), records)

    def _news(self, output: written.Output, stream: Stream, record: wire.JobInfo) -> Iterator[bytes]:
        if stream not in written.STREAMS:
            raise ValueError(f"unknown output stream {stream!r}; expected {' or '.join(written.STREAMS)}")
        with asking(self._controller, self):
            yield from output.news(record, stream, must=jobs.is_over(record))


class Waiting:
    """Waiting for a job, for whoever does the sleeping."""

    def __init__(self, job: Job, timeout_s: float | None, check: bool) -> None:
        check_timeout(timeout_s)
        self._job, self._timeout_s, self._check = job, timeout_s, check
        self._until_s = time.monotonic() + (math.inf if timeout_s is None else timeout_s)
        self._pauses = following.pauses()

    def look(self) -> int | None:
        """Its exit code; None while it is not over. Raises as `Job.wait`."""
        try:
            info = self._job.info()
        except Unreachable as error:
            stands = f"cannot be queried: {error}"
        else:
            if info.exit_code and self._check:
                text = f"job {info} ({info.name}) is {info.state}, exit code {info.exit_code}"
                ended = self._job if info.task_id is None else self._job.task(info.task_id)
                raise JobFailed(text + last_words(ended), info)
            if info.exit_code is not None:
                return info.exit_code
            stands = f"is {info.state}" + (f" ({info.reason})" if info.reason else "")
        if time.monotonic() >= self._until_s:
            raise TimeoutError(f"timed out after {self._timeout_s:g} s: job {self._job} {stands}")
        return None

    def pause_s(self) -> float:
        """Until the next look."""
        return max(0.0, min(next(self._pauses), self._until_s - time.monotonic()))


class Lines:
    """Following a job's output, for whoever does the sleeping."""

    def __init__(self, job: Job, stream: Stream) -> None:
        self.is_over = False
        self._job, self._stream, self._output = job, stream, written.Output(job._controller)
        self._decoder = codecs.getincrementaldecoder("utf-8")(errors="replace")
        self._begun: list[str] = []
        """The pieces of a line that is not finished, which may be huge."""

    def news(self) -> Iterator[str]:
        """The lines that were finished since the last time; at the end also one that was not."""
        try:
            record = self._job._with_a_script()
        except Unreachable:
            return
        for piece in self._job._news(self._output, self._stream, record):
            *ends, rest = self._decoder.decode(piece).split("\n")
            for end in ends:
                begun, self._begun = self._begun, []
                yield "".join([*begun, end, "\n"])
            self._begun += [rest] if rest else []
        self.is_over = jobs.is_over(record)
        if self.is_over and (rest := "".join([*self._begun, self._decoder.decode(b"", final=True)])):
            yield rest


def submitted(job: wire.JobDescription, controller: Controller, patience_s: float = 0) -> Job:
    """Submit it; a controller that is busy is waited for so long."""
    with asking(controller):
        job_id, said = submitting.submit(job, controller, log.warning, patience_s)
    for line in said:
        log.warning("job %d: %s", job_id, line)
    handle = Job(controller, job_id)
    handle._roll = Roll(tasks_asked_for(job))
    return handle


def check_cluster(named: object, controller: Controller) -> None:
    """Raises ValueError for a job of another cluster, whose number means another job here."""
    if isinstance(job := getattr(named, "blocking", named), Job) and not job._is_of(controller):
        raise ValueError(f"the new job cannot depend on {job!r}, which belongs to another cluster")


def last_words(job: Job) -> str:
    """The end of a job's errors, as lines to put behind a message; nothing where there are none to be had."""
    try:
        record, tail = job._with_a_script(), b""
        if why := written.unopened(record):
            return f"; {why}"
        stream: Stream = "stdout" if record.std_err in (None, record.std_out) else "stderr"
        for piece in job._news(written.Output(job._controller), stream, record):
            tail = (tail + piece)[-LAST_BYTES:]
    except Error:
        return ""
    return "".join(f"\n  | {line}" for line in tail.decode(errors="replace").splitlines()[-LAST_LINES:])


def _foremost(tasks: list[JobInfo]) -> JobInfo:
    return max(tasks, key=lambda it: (it.exit_code is None, it.exit_code or 0, it.started is not None))
