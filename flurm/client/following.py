"""A batch job seen from afar: how it stands, what it has written, how it has ended.

For `flurm run`, `logs` and `wait`, and for Python.

Output is fetched from the node that runs the script. Slurm's slurmd gives none: then the file is read here, which
takes a file system that both share. A job of a federation is followed to the sibling that runs it.
"""

from __future__ import annotations

import errno
import os
import re
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from flurm.bridge import states
from flurm.client import federation, jobs
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.job_files import file_of
from flurm.client.named_jobs import is_range, narrowed, target_of, tasks_of
from flurm.client.steps.ends import exit_status
from flurm.client.steps.nodes import Nodes
from flurm.client.struck_out import Roll
from flurm.core.records.enums import Reason
from flurm.node.outputs import PIECE
from protocol import messages as wire
from protocol.constants import NO_VAL, JobReason, JobState, JobStateFlag, MessageType, OpenMode, ShowFlag
from protocol.errno import Errno
from protocol.job_output import OutputPiece

__all__ = [
    "Output",
    "Removed",
    "all_of",
    "end_of",
    "kill",
    "known_of",
    "one_with_a_script",
    "pauses",
    "records_of",
    "show_output",
    "show_outputs",
    "status_of",
    "summary",
    "unopened",
]

FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.02, 1.0
WAITS_S = 1.0
"""Why a job waits is said after so long."""
OVERLAP = 256
"""So many bytes of a file are read again with each piece, to notice that it was begun anew."""
STREAMS = ("stdout", "stderr")


class Removed(CommandError):
    """The file of a job's output is not there, as when the job has cleaned its directory, or never began."""

    def __init__(self, text: str, job: wire.JobInfo) -> None:
        super().__init__(text)
        self.job = job


def records_of(name: str, controller: Controller) -> list[wire.JobInfo]:
    """The job of this name: all its records, or those of `12_3`, `12_[3-5]`, `12+1`. Raises Refused."""
    return _named(name, lambda job_id: _shown(job_id, controller))


def known_of(name: str, controller: Controller) -> list[wire.JobInfo]:
    """As `records_of`, with what the history has of the records that the controller has forgotten."""
    return _named(name, lambda job_id: _shown(job_id, controller), lambda job_id: _remembered(job_id, controller))


def all_of(controller: Controller, uid: int | None = None) -> list[wire.JobInfo]:
    """The records that the controller has of a user's jobs, or of everybody's. Raises Refused."""
    if uid is None:
        everybodys = wire.JobInfoRequest(show_flags=int(ShowFlag.ALL))
        return controller.fetch(wire.JobInfoResponse, MessageType.REQUEST_JOB_INFO, everybodys).jobs
    his = wire.UserJobsRequest(uid, int(ShowFlag.ALL))
    return controller.fetch(wire.JobInfoResponse, MessageType.REQUEST_JOB_USER_INFO, his).jobs


def pauses(longest_s: float = LONGEST_PAUSE_S) -> Iterator[float]:
    """How long to wait between two looks at a job: ever longer."""
    pause_s = FIRST_PAUSE_S
    while True:
        yield (pause_s := min(pause_s * 1.2, longest_s))


def end_of(names: list[str], controller: Controller, say: Callable[[str], None]) -> Iterator[wire.JobInfo]:
    """The records of these jobs as they end: one that ends early may be forgotten before the others have."""
    told: set[tuple[str, str]] = set()
    for waited in _looks(names, controller, say):
        for name, found in list(waited.items()):
            for job in filter(jobs.is_pending, found):
                if (reason := jobs.reason_word(job.state_reason)) in _STUCK and (name, reason) not in told:
                    told.add((name, reason))
                    say(f"job {jobs.job_id_text(job)} will not start by itself: {jobs.reason(job)}")
            if all(map(jobs.is_over, found)):
                del waited[name]
                for job in sorted(found, key=lambda job: job.array_task_id):
                    if job.job_state & JobStateFlag.STAGE_OUT:
                        its = jobs.job_id_text(job)
                        say(f"job {its} has ended, but its data are not staged out: {jobs.reason(job)}")
                    yield job


def kill(name: str, controller: Controller, number: int = signal.SIGKILL, flags: int = 0) -> None:
    """Cancel a job, or send it another signal. Raises Refused."""
    asked = wire.KillStep(wire.StepId(0, NO_VAL, NO_VAL, NO_VAL), name, signal=int(number), flags=int(flags))
    controller.ask(MessageType.REQUEST_KILL_JOB, asked)


def status_of(job: wire.JobInfo) -> int:
    """The exit status of its script as a shell would have it; 1 where the job has failed without one."""
    return exit_status(job.exit_code) or int(jobs.base(job) != JobState.COMPLETE)


def summary(job: wire.JobInfo) -> str:
    """Id, state and exit status."""
    return f"{jobs.job_id_text(job)} {states.job_state(job.job_state)} {status_of(job)}"


def unopened(job: wire.JobInfo) -> str:
    """What to say of a job whose script never ran, because its node could not open its files; else nothing."""
    if job.exit_code != Errno.ESLURMD_IO_ERROR or not jobs.is_over(job):
        return ""
    streams = STREAMS[: 1 if job.std_err in (None, job.std_out) else 2]
    files = [f"write {path}" for path in dict.fromkeys(_path(job, stream) for stream in streams)]
    files += [f"read {job.std_in}"] if job.std_in not in (None, os.devnull) else []
    return f"its script has not run: {job.batch_host} could not {' or '.join(files)}"


def show_output(
    name: str, controller: Controller, say: Callable[[str], None], *, follows: bool, output: Output | None = None
) -> wire.JobInfo:
    """Write what a job has written, or all until it is over; the job as it was last. Raises Refused, CommandError."""
    output, said, began_s = output or Output(controller), "", time.monotonic()
    for waited in _looks([name], controller, say) if follows else [{name: known_of(name, controller)}]:
        job = one_with_a_script(name, waited[name])
        is_last = jobs.is_over(job) or not follows
        is_early = _is_made_ready(job)
        if (is_early or jobs.is_pending(job)) and (is_last or time.monotonic() > began_s + WAITS_S):
            reason = "its nodes are being made ready" if is_early else jobs.reason(job)
            has_reason = reason != "None"  # the scheduler has yet to look at it
            if reason != said and (has_reason or not follows):
                is_stuck = follows and jobs.reason_word(job.state_reason) in _STUCK
                does = "will not start by itself" if is_stuck else "waits"
                say(f"job {name} {does}" + f": {(said := reason)}" * has_reason)
        if not follows and jobs.is_pending(job):
            _tell_of_last_run(job, say)
        for stream in STREAMS:
            to: BinaryIO = getattr(sys, stream).buffer
            for piece in output.news(job, stream, must=is_last and not is_early):
                to.write(piece)
                to.flush()
        if is_last:
            break
    return job


def show_outputs(name: str, controller: Controller, say: Callable[[str], None], *, follows: bool) -> None:
    """As `show_output`; of a range of tasks, that of one after the other."""
    if not is_range(target_of(name)):
        _show_or_explain(name, controller, say, follows)
        return
    found = next(_looks([name], controller, say))[name] if follows else known_of(name, controller)
    waiting = [] if follows else [job for job in found if jobs.is_pending(job)]
    missing = []
    for task in sorted(task for job in found if follows or not jobs.is_pending(job) for task in tasks_of(job)):
        its = f"{found[0].array_job_id}_{task}"
        say(f"job {its}:")
        try:
            _show_or_explain(its, controller, say, follows)
        except CommandError as error:
            say(str(error))
            missing.append(task)
    for job in waiting:
        say(f"job {jobs.job_id_text(job)} waits" + f": {jobs.reason(job)}" * (jobs.reason(job) != "None"))
    if missing:
        raise CommandError(f"output is missing of {found[0].array_job_id}_[{jobs.ranges(missing)}]")


def one_with_a_script(name: str, found: list[wire.JobInfo]) -> wire.JobInfo:
    """The record that has the output of this name. Raises CommandError."""
    if (whole := found[0].het_job_id) and not (found := [job for job in found if job.job_id == whole]):
        raise CommandError(f"job {name} is a part of job {whole}, which has the output: name that one")
    if target_of(name).tasks is None and (len(found) > 1 or found[0].array_task_str):
        first = min((task for job in found for task in tasks_of(job)), default=1)
        raise CommandError(f"job {name} is an array: name one of its tasks, as in {found[0].array_job_id}_{first}")
    if not found[0].batch_flag:
        raise CommandError(f"job {name} has no script: its output goes to its srun; try `flurm sattach {name}.0`")
    return found[0]


class Output:
    """The files of a job, and how far each was read. A job that is run again is read from its beginning, and so is a
    file that was cut off, as `echo > /dev/stderr` does.

    Where a `coming` job, which is yet to be submitted, appends to its files, what they hold here now is left out, and
    so is in each run what was read in those before.
    """

    def __init__(self, controller: Controller, coming: wire.JobDescription | None = None) -> None:
        self._controller = controller
        self._run: int | None = None
        self._read = dict.fromkeys(STREAMS, (0, b""))
        """Where the last bytes that were read begin, and these."""
        self._node_gives = False
        self._nodes = Nodes(controller, [])
        usual = OpenMode.APPEND if coming and controller.config.job_file_append else OpenMode.TRUNCATE
        self._appends = coming is not None and (coming.open_mode or usual) == OpenMode.APPEND
        self._held = _ends_of_files(coming) if coming and self._appends else {}
        """As `_read`, of what was there before this run."""

    def news(self, job: wire.JobInfo, stream: str, *, must: bool) -> Iterator[bytes]:
        """What is new of a stream that has a file of its own.

        The file may be yet to come; where it `must` be there, raises CommandError.
        """
        if jobs.is_pending(job) or _is_configuring(job) or (stream == "stderr" and job.std_err in (None, job.std_out)):
            return
        if not job.batch_host:
            if must and self._sibling(job) is not None:
                raise CommandError(
                    f"cluster {job.cluster} does not tell where job {job.job_id} has run: see {_path(job, stream)}"
                )
            return
        if why := unopened(job):
            raise CommandError(f"job {jobs.job_id_text(job)}: {why}")
        if self._run != job.restart_cnt:
            self._held = self._read | self._held if self._appends else {}
            self._run, self._read = job.restart_cnt, dict.fromkeys(STREAMS, (0, b""))
            self._nodes = Nodes(self._sibling(job) or self._controller, [job.batch_host])
        if stream in self._held:
            if not self._piece(job, stream, 0, must)[0]:  # flurmd gives nothing of an old file while the job begins
                return
            self._read[stream] = self._held.pop(stream)
        while True:
            offset, last = self._read[stream]
            piece, is_sure = self._piece(job, stream, offset, must)
            if is_sure and not piece.startswith(last):
                self._read[stream] = 0, b""
            elif len(piece) > len(last):
                self._read[stream] = offset + max(0, len(piece) - OVERLAP), piece[-OVERLAP:]
                yield piece[len(last) :]
            else:
                return

    def _sibling(self, job: wire.JobInfo) -> Controller | None:
        return federation.member(job.cluster, self._controller) if federation.is_federated(job.job_id) else None

    def _piece(self, job: wire.JobInfo, stream: str, offset: int, must: bool) -> tuple[bytes, bool]:
        """And whether that is how the file is now: what is seen of it here may lag behind what the node has given."""
        (node,) = self._nodes.names
        asked = wire.ForwardData(OutputPiece(job.job_id, stream, offset).address)
        answer = self._nodes.ask(node, MessageType.REQUEST_FORWARD_DATA, asked)
        if isinstance(answer, wire.ForwardData):
            self._node_gives = True
            return answer.data, True
        path = _path(job, stream, self._nodes)
        if isinstance(answer, Refused) and answer.number in (errno.ESPIPE, *(() if must else _NOT_YET)):
            return b"", False
        try:
            with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
                return os.pread(file.fileno(), PIECE, offset), not self._node_gives
        except OSError as error:
            number = answer.number if isinstance(answer, Refused) else 0
            is_secret = isinstance(error, PermissionError) and number in _NEVER and job.user_id != os.getuid()
            if must or is_secret:
                said = answer if number == error.errno else _NEVER.get(number, answer)
                text = f"{path} cannot be had from {node} ({said}), nor here ({error.strerror})"
                if jobs.base(job) == JobState.CANCELLED and error.errno == errno.ENOENT and number in _MAY_HAVE_NONE:
                    why = f"job {jobs.job_id_text(job)} was cancelled, perhaps before its script began"
                    text = f"no output is found at {path}" if number in _NOT_YET else text
                    raise Removed(f"{why}: {text}", job) from error
                raise (Removed(text, job) if number == errno.ENOENT else CommandError(text)) from error
        return b"", False


def _ends_of_files(coming: wire.JobDescription) -> dict[str, tuple[int, bytes]]:
    """By stream, where the last bytes of its file begin, and these. A name with the job's id or node finds none."""
    job = wire.JobInfo(user_id=coming.user_id, name=coming.name, work_dir=coming.work_dir, array_task_id=NO_VAL)
    ends = {}
    for stream, pattern in zip(STREAMS, (coming.std_out, coming.std_err), strict=True):
        with suppress(OSError):
            if pattern and (path := file_of(job, pattern, None)).is_file():
                with path.open("rb") as file:
                    ends[stream] = file.seek(max(0, path.stat().st_size - OVERLAP)), file.read(OVERLAP)
    return ends


def _show_or_explain(name: str, controller: Controller, say: Callable[[str], None], follows: bool) -> None:
    job = show_output(name, controller, say, follows=follows)
    if jobs.base(job) in _ENDS_IN_THE_QUEUE and not job.batch_host:
        say(f"job {name} {_ENDS_IN_THE_QUEUE[jobs.base(job)]} while it waited")
        _tell_of_last_run(job, say)


def _tell_of_last_run(job: wire.JobInfo, say: Callable[[str], None]) -> None:
    if job.restart_cnt and os.access(path := _path(job, "stdout"), os.F_OK):
        say(f"it has run before: see {path}")


def _is_made_ready(job: wire.JobInfo) -> bool:
    """While the Prolog runs on some of its nodes, the script may have begun on the first."""
    return _is_configuring(job) or (jobs.base(job) == JobState.RUNNING and job.state_reason == JobReason.PROLOG)


def _is_configuring(job: wire.JobInfo) -> bool:
    return bool(job.job_state & JobStateFlag.CONFIGURING) and not jobs.is_over(job)


def _path(job: wire.JobInfo, stream: str, nodes: Nodes | None = None) -> Path:
    pattern = job.std_err if stream == "stderr" else job.std_out
    by_node = file_of(job, pattern, job.batch_host)
    if not nodes or not re.search("%[0-9]*N", pattern or ""):
        return by_node
    by_host = file_of(job, pattern, nodes.first_host)
    # slurmd 26.05 takes the node's name for %N, 24.11 the host's
    return by_node if os.access(by_node, os.F_OK) else by_host


def _named(name: str, *sources: Callable[[int], list[wire.JobInfo]]) -> list[wire.JobInfo]:
    """The records of this name. A later source is asked where they are missing, or may be: tasks of an array that is
    over have ended one by one."""
    target = target_of(name)
    found: dict[int, wire.JobInfo] = {}
    for source in sources:
        for job in narrowed(source(target.job_id), target):
            found.setdefault(job.job_id, job)
        are_several = target.tasks is None or is_range(target)
        is_array = are_several and any(job.array_job_id == target.job_id for job in found.values())
        if found and not (is_array and all(map(jobs.is_over, found.values()))):
            break
    if not found:
        raise Refused(Errno.ESLURM_INVALID_JOB_ID, f"Invalid job id {name}: no such job is known, or no longer")
    return list(found.values())


def _shown(job_id: int, controller: Controller) -> list[wire.JobInfo]:
    asked = wire.JobIdRequest(job_id=job_id, show_flags=int(ShowFlag.ALL | ShowFlag.STRUCK_OUT))
    try:
        found = controller.fetch(wire.JobInfoResponse, MessageType.REQUEST_JOB_INFO_SINGLE, asked).jobs
    except Refused as error:
        if error.number == Errno.ESLURM_INVALID_JOB_ID:
            return []
        raise
    return [federation.followed(job, controller) for job in found]


def _remembered(job_id: int, controller: Controller) -> list[wire.JobInfo]:
    from flurm.client.remembered import remembered

    return remembered(job_id, controller)


def _looks(
    names: list[str], controller: Controller, say: Callable[[str], None]
) -> Iterator[dict[str, list[wire.JobInfo]]]:
    """The records by name, ever more rarely, until the caller has taken all out.

    Controllers may be away meanwhile. Where they are from the first, that is said: the cluster may not run at all.
    """
    rolls = {name: Roll() for name in names}
    waited: dict[str, list[wire.JobInfo]] = {name: [] for name in names}
    is_first = True
    for pause_s in pauses():
        try:
            waited = {name: rolls[name].called(name, controller, known_of) for name in waited}
        except Refused as error:
            if not error.passes:
                raise
            if is_first:
                say(f"{error}; trying until a controller answers")
        else:
            yield waited
        if not waited:
            return
        is_first = False
        time.sleep(pause_s)


_STUCK = (
    Reason.DEPENDENCY_NEVER_SATISFIED, Reason.HELD_USER, Reason.HELD_ADMIN, Reason.BAD_CONSTRAINTS,
    Reason.PARTITION_TIME_LIMIT, Reason.PARTITION_NODE_LIMIT, Reason.PARTITION_CONFIG, Reason.TOO_MUCH_MEMORY,
    Reason.RESERVATION_DELETED, Reason.BURST_BUFFER_OPERATION, Reason.ACCOUNT_NOT_ALLOWED, Reason.QOS_NOT_ALLOWED,
    Reason.INVALID_ACCOUNT, Reason.INVALID_QOS, "AssocMaxWallDurationPerJobLimit", "QOSMaxWallDurationPerJobLimit",
)  # fmt: skip
"""Reasons that last until somebody does something."""
_ENDS_IN_THE_QUEUE: dict[int, str] = {JobState.CANCELLED: "was cancelled", JobState.DEADLINE: "has missed its deadline"}
_NOT_YET = (errno.ENOENT, Errno.ESLURM_INVALID_JOB_ID)
"""What flurmd says before a job has begun to write."""
_MAY_HAVE_NONE = (*_NOT_YET, errno.ENOTDIR)
"""The same, or what slurmd always says."""
_NEVER: dict[int, str] = {
    errno.ENOTDIR: "Slurm's slurmd gives no output",
    Errno.ESLURM_USER_ID_MISSING: "the job is another user's",
}
"""What a node says that will give none of it later either."""
