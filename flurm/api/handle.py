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
    """A job, an array as a whole, or one of its tasks. `str()` gives `12`, or `12_3`."""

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
        """How it stands now. Of an array: a task that has begun, else one that waits, else the one that ended worst."""
        return _foremost(self._infos())

    @property
    def state(self) -> str:
        """`info().state`."""
        return self.info().state

    @property
    def exit_code(self) -> int | None:
        """`info().exit_code`."""
        return self.info().exit_code

    def done(self) -> bool:
        """Whether it is over."""
        return self.exit_code is not None

    def tasks(self) -> list[Job]:
        """The tasks of an array in their order; of another job, itself."""
        own = (each.task_id for each in self._infos() if each.id == self.id)  # a task may go by a number of its own
        return [self.task(task_id) for task_id in own if task_id is not None] or [self]

    def task(self, task_id: int) -> Job:
        """One task of an array."""
        task_id = whole("task_id", task_id, 0)
        task = Job(self._controller, self.id, task_id)
        task._seen = {key: each for key, each in self._seen.items() if each.array_task_id == task_id}
        task._roll = self._roll.of_task(task_id)
        return task

    def wait(self, timeout: float | None = None, *, check: bool = False) -> int:
        """Wait until it is over, also while controllers are away; its exit code, of an array the highest.

        Raises TimeoutError after so many seconds, and the job goes on; with `check`, JobFailed unless the code is 0.
        """
        waiting = Waiting(self, timeout, check)
        while (exit_code := waiting.look()) is None:
            time.sleep(waiting.pause_s())
        return exit_code

    def output(self, stream: Stream = "stdout") -> str:
        """What it has written so far. Errors are in "stdout" too, unless the job was given an `error` file."""
        return self.output_bytes(stream).decode(errors="replace")

    def output_bytes(self, stream: Stream = "stdout") -> bytes:
        """The same, byte for byte."""
        return b"".join(self._news(written.Output(self._controller), stream, self._with_a_script()))

    def follow(self, stream: Stream = "stdout") -> Iterator[str]:
        """Its lines as they are written, each with its line break, until it is over."""
        lines = Lines(self, stream)
        for pause_s in following.pauses():
            yield from lines.news()
            if lines.is_over:
                return
            time.sleep(pause_s)

    def cancel(self) -> None:
        """End it. That it is over already is no error."""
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
        """Send a signal to the script, what it has started, and the job's steps; of an array, to the tasks that run."""
        if (number := whole("number", number, 1)) >= signals.NSIG:
            raise ValueError(f"there is no signal {number}")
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
            raise Error(f"job {self} is an array: each of its tasks() has an output")
        with asking(self._controller, self):
            return following.one_with_a_script(str(self), records)

    def _news(self, output: written.Output, stream: Stream, record: wire.JobInfo) -> Iterator[bytes]:
        if stream not in written.STREAMS:
            raise ValueError(f"there is no stream {stream!r}; there are {' and '.join(written.STREAMS)}")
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
            stands = f"cannot be asked for: {error}"
        else:
            if info.exit_code and self._check:
                text = f"job {info} ({info.name}) is {info.state}, exit code {info.exit_code}"
                ended = self._job if info.task_id is None else self._job.task(info.task_id)
                raise JobFailed(text + last_words(ended), info)
            if info.exit_code is not None:
                return info.exit_code
            stands = f"is {info.state}" + (f" ({info.reason})" if info.reason else "")
        if time.monotonic() >= self._until_s:
            raise TimeoutError(f"after {self._timeout_s:g} s job {self._job} {stands}")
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
        raise ValueError(f"{job!r} is of another cluster than the one that is submitted to")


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
