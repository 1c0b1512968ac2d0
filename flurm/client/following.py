"""A batch job seen from afar: how it stands, what it has written, how it has ended. For `flurm run`, `logs` and `wait`.

Output is fetched from the node that runs the script. Slurm's slurmd gives none: then the file is read here, which
takes a file system that both share.
"""

from __future__ import annotations

import errno
import os
import re
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import BinaryIO

from flurm.client import jobs, states
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.steps.ends import exit_status
from flurm.client.steps.nodes import Nodes
from flurm.client.texts import user_name
from flurm.node import filenames
from flurm.node.outputs import PIECE
from flurm.node.spec import LaunchSpec
from protocol import messages as wire
from protocol.constants import JobState, MessageType, ShowFlag
from protocol.errno import Errno
from protocol.job_output import OutputPiece

__all__ = ["end_of", "records_of", "show_output", "status_of", "summary"]

FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.02, 1.0
WAITS_S = 1.0
"""Why a job waits is said after so long."""


def records_of(name: str, controller: Controller) -> list[wire.JobInfo]:
    """The job of this name: all records of an array, or the one of `12_3`. Raises Refused."""
    if not (named := re.fullmatch(r"([0-9]{1,9})(?:_([0-9]{1,9}))?", name)):
        raise Refused(Errno.ESLURM_INVALID_JOB_ID)
    asked = wire.JobIdRequest(job_id=int(named[1]), show_flags=int(ShowFlag.ALL))
    found = controller.fetch(wire.JobInfoResponse, MessageType.REQUEST_JOB_INFO_SINGLE, asked).jobs
    if named[2] is not None:
        found = [
            job for job in found if int(named[2]) in (job.array_task_id, *jobs.task_ids(job.array_task_str or "0x0"))
        ]
    if not found:
        raise Refused(Errno.ESLURM_INVALID_JOB_ID)
    return found


def end_of(names: list[str], controller: Controller) -> Iterator[wire.JobInfo]:
    """The records of these jobs as they end: one that ends early may be forgotten before the others have."""
    for waited in _looks(names, controller):
        for name, found in list(waited.items()):
            if all(map(jobs.is_over, found)):
                del waited[name]
                yield from sorted(found, key=lambda job: job.array_task_id)


def status_of(job: wire.JobInfo) -> int:
    """The exit status of its script as a shell would have it; 1 where the job has failed without one."""
    return exit_status(job.exit_code) or int(jobs.base(job) != JobState.COMPLETE)


def summary(job: wire.JobInfo) -> str:
    """Id, state and exit status."""
    return f"{jobs.job_id_text(job)} {states.job_state(job.job_state)} {status_of(job)}"


def show_output(name: str, controller: Controller, say: Callable[[str], None], *, follows: bool) -> wire.JobInfo:
    """Write what a job has written, or all until it is over; the job as it was last. Raises Refused, CommandError."""
    output, said, began_s = None, "", time.monotonic()
    for waited in _looks([name], controller):
        job = _one_with_a_script(name, waited[name])
        is_last = jobs.is_over(job) or not follows
        if jobs.is_pending(job):
            if jobs.reason(job) != said and (is_last or time.monotonic() > began_s + WAITS_S):
                say(f"job {name} waits: {(said := jobs.reason(job))}")
        elif job.batch_host:
            if output is None or output.run != job.restart_cnt:
                output = _Output(job, controller)
            output.copy(must=is_last)
        if is_last:
            break
    return job


def _one_with_a_script(name: str, found: list[wire.JobInfo]) -> wire.JobInfo:
    if "_" not in name and (len(found) > 1 or found[0].array_task_str):
        raise CommandError(f"job {name} is an array: name one of its tasks, as in {name}_1")
    if not found[0].batch_flag:
        raise CommandError(f"job {name} has no script: its output goes to its srun; try `flurm sattach {name}.0`")
    return found[0]


def _looks(names: list[str], controller: Controller) -> Iterator[dict[str, list[wire.JobInfo]]]:
    """The records by name, ever more rarely, until the caller has taken all out. Controllers may be away meanwhile."""
    waited, pause_s = {name: records_of(name, controller) for name in names}, FIRST_PAUSE_S
    while True:
        yield waited
        if not waited:
            return
        time.sleep(pause_s := min(pause_s * 1.2, LONGEST_PAUSE_S))
        try:
            waited = {name: records_of(name, controller) for name in waited}
        except Refused as error:
            if not error.passes:
                raise


class _Output:
    """The files of one run of a job, and how far each was shown."""

    def __init__(self, job: wire.JobInfo, controller: Controller) -> None:
        self.run = job.restart_cnt
        self._job, self._node = job, job.batch_host or ""
        self._nodes = Nodes(controller, [self._node])
        self._shown = dict.fromkeys(("stdout",) if job.std_err in (None, job.std_out) else ("stdout", "stderr"), 0)

    def copy(self, *, must: bool) -> None:
        """Show what is new. A file may be yet to come; where it `must` be there, raises CommandError."""
        for stream in self._shown:
            to: BinaryIO = getattr(sys, stream).buffer
            while piece := self._next(stream, must):
                self._shown[stream] += to.write(piece)
                to.flush()

    def _next(self, stream: str, must: bool) -> bytes:
        asked = wire.ForwardData(OutputPiece(self._job.job_id, stream, self._shown[stream]).address)
        answer = self._nodes.ask(self._node, MessageType.REQUEST_FORWARD_DATA, asked)
        if isinstance(answer, wire.ForwardData):
            return answer.data
        path = self._path(stream)
        if isinstance(answer, Refused) and answer.number in (errno.ESPIPE, *(() if must else _NOT_YET)):
            return b""
        try:
            with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
                return os.pread(file.fileno(), PIECE, self._shown[stream])
        except OSError as error:
            if must:
                raise CommandError(
                    f"{path} cannot be had from {self._node} ({answer}), nor here ({error.strerror})"
                ) from error
        return b""

    def _path(self, stream: str) -> Path:
        job = self._job
        names = LaunchSpec(
            job_id=job.job_id, uid=job.user_id, gid=job.group_id, script=b"", array_job_id=job.array_job_id,
            array_task_id=job.array_task_id, user_name=user_name(job.user_id), job_name=job.name or "",
            std_out=(job.std_err if stream == "stderr" else job.std_out) or "",
        )  # fmt: skip
        return Path(job.work_dir or "", filenames.expand(filenames.stdout_pattern(names), names, self._node))


_NOT_YET = (errno.ENOENT, Errno.ESLURM_INVALID_JOB_ID)
"""What flurmd says before a job has begun to write."""
