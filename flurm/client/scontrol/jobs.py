"""The commands of scontrol that act on jobs: hold, release, requeue, suspend, top, notify, wait_job, write."""

from __future__ import annotations

import os
import re
import sys
import time
from collections.abc import Callable
from pathlib import Path

import msgspec

from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.job_names import own_id
from flurm.client.jobs import ids_in, is_over, task_ids
from flurm.client.scontrol.pairs import at_most_one
from flurm.client.scontrol.update import Change, empty_job_change
from flurm.client.shortened import Word
from flurm.core.jobs.targets import MOST_TASKS, parse_tasks
from flurm.core.records.bits import bits_of
from flurm.storage import trusted_paths
from flurm.storage.files import write_over
from protocol.constants import (
    ALLOC_SID_USER_HOLD,
    INFINITE,
    NO_VAL,
    JobState,
    JobStateFlag,
    MessageType,
    ReadyBit,
    ShowFlag,
    SuspendOp,
)
from protocol.errno import Errno, errno_text
from protocol.messages import (
    BatchScript,
    JobArrayErrors,
    JobDescription,
    JobIdRequest,
    JobInfo,
    JobInfoRequest,
    JobInfoResponse,
    JobNotify,
    RequeueJob,
    ReturnCode,
    ReturnCodeText,
    StepId,
    SuspendJob,
    TopJob,
)
from protocol.schema import Record
from protocol.versions import Version

__all__ = ["JOB_COMMANDS", "change_jobs"]

_POLL_S = (0.1, 0.2, 0.5, 1.0, 2.0)
_ANYBODY = JobDescription().user_id


def change_jobs(change: Change, controller: Controller, as_uid: int | None = None) -> int:
    """Send an update for each job that is meant and tell what was refused, task by task; the exit status.

    `UserId=` chooses among the jobs of a name; with `as_uid` root asks for no more than that user may.
    """
    record, status = change.record, 0
    assert isinstance(record, JobDescription)
    if change.by_name:
        if record.name is not None:
            raise CommandError("scontrol: error: to rename a job, select it with JobId=")
        record.name = record.job_id_str
        jobs = _named(record.name or "", controller, None if record.user_id == _ANYBODY else record.user_id)
    else:
        jobs = _listed(record.job_id_str or "")
    if change.by_name and not jobs:
        raise CommandError(f"scontrol: error: No jobs with name '{record.name}'")
    _listen_for_words(controller)
    for job in jobs:
        one = msgspec.structs.replace(record, job_id_str=job, user_id=_ANYBODY if as_uid is None else as_uid)
        if change.time_shift:
            one.time_limit = _shifted(job, change.time_shift, controller)
        status |= _ask(MessageType.REQUEST_UPDATE_JOB, one, job, controller)
    return status


def _listen_for_words(controller: Controller) -> None:
    """What job submit plugins say of a change is not told in 22.05. Sites without any are spared the ping."""
    if controller.config.job_submit_plugins:
        controller.prefer(Version.V23_11)


def _shifted(job: str, shift_min: int, controller: Controller) -> int:
    """The time limit of what is named, moved. Raises CommandError where it has not one, or too little of it."""
    if not _JOB.fullmatch(job):
        return NO_VAL
    one = JobIdRequest(job_id=int(re.split(r"\D", job)[0]), show_flags=int(ShowFlag.ALL))
    try:
        found = controller.fetch(JobInfoResponse, MessageType.REQUEST_JOB_INFO_SINGLE, one).jobs
    except Refused as error:
        raise CommandError(f"{error} for job {job}") from error
    meant = [each for each in found if _is_named(each, job)] or found[:1]
    limits = {each.time_limit for each in [each for each in meant if not is_over(each)] or meant}
    if len(limits) > 1:
        raise CommandError(
            f"scontrol: error: job {job} has several time limits; specify one array task or "
            "component, or an absolute limit"
        )
    (limit_min,) = limits
    if limit_min in (NO_VAL, INFINITE):
        raise CommandError(
            f"scontrol: error: job {job} has no time limit to increase or decrease; specify an absolute limit"
        )
    if limit_min + shift_min < 1:
        raise CommandError(
            f"scontrol: error: cannot subtract {-shift_min} minutes from the {limit_min}-minute time limit of job {job}"
        )
    return limit_min + shift_min


def _is_named(record: JobInfo, job: str) -> bool:
    """Whether it is among what `12+1` or `12_3,5` names; of a bare number all records are."""
    if "+" in job:
        return record.het_job_offset == int(job.partition("+")[2])
    tasks = job.partition("_")[2]
    if tasks in ("", "*"):
        return True
    own = task_ids(record.array_task_str or "") or [record.array_task_id]
    named = parse_tasks(tasks.partition("%")[0], MOST_TASKS) or 0
    return not set(bits_of(named)).isdisjoint(own)


def _ask(msg_type: MessageType, record: Record, job: str, controller: Controller) -> int:
    number, _ = _try(msg_type, record, job, controller)
    return int(number != 0)


def _try(msg_type: MessageType, record: Record, job: str, controller: Controller) -> tuple[int, str]:
    """The last error number of a request about a job (0 for none), and its text where the whole request was refused;
    each is told on stderr."""
    if not _JOB.fullmatch(job):
        number = int(Errno.ESLURM_INVALID_JOB_ID)
        print(f"{errno_text(number)} for job {job}", file=sys.stderr)
        return number, errno_text(number)
    return _send(msg_type, record, job, controller)


def _send(msg_type: MessageType, record: Record, job: str, controller: Controller) -> tuple[int, str]:
    has_words = msg_type == MessageType.REQUEST_UPDATE_JOB and bool(controller.config.job_submit_plugins)
    try:
        answer = controller.ask(msg_type, record)
    except Refused as error:
        text = error.message or str(error)
        if has_words:
            _say(text.removesuffix(str(error)))
        print(f"{error if has_words else text} for job {job}", file=sys.stderr)
        return error.number, str(error)
    if has_words and isinstance(answer, ReturnCodeText):
        _say(answer.err_msg)
    return _tell_tasks(answer) if isinstance(answer, JobArrayErrors) else 0, ""


def _say(words: str | None) -> None:
    for line in (words or "").splitlines():
        print(f"scontrol: {line}", file=sys.stderr)


def _tell_tasks(answer: JobArrayErrors) -> int:
    """The last error number. Where some tasks are refused the others are named too, or all would seem to be."""
    refused = [each.error_code for each in answer.job_array if each.error_code]
    if not refused:
        for words in dict.fromkeys(each.err_msg for each in answer.job_array):
            _say(words)
        return 0
    for each in answer.job_array:
        print(f"{each.job_array_id}: {each.err_msg or errno_text(each.error_code)}", file=sys.stderr)
    return refused[-1]


def _ids(words: list[str], controller: Controller) -> list[str]:
    """The jobs that the words name: ids with commas between, or all of a name by `jobname=`."""
    found: list[str] = []
    for word in words:
        name, equals, value = word.partition("=")
        if equals and name.lower() in ("jobname", "name"):
            found += _named(value, controller)
        else:
            found += _listed(value if equals and _JOB_ID.is_meant(name) else word)
    return found


_JOB = re.compile(r"\d+(?:_(?:[\d,:%-]+|\*)|\+\d+)?", re.ASCII)
"""A job, tasks of its array, or a part of its group, as the controller takes it."""
_JOB_ID = Word("JobId", 1)
_MOST_IN_RANGE = 10_000


def _listed(text: str) -> list[str]:
    """`17,18_[1-3,5],[20-22]`: each job by itself, the tasks of an array together."""
    found: list[str] = []
    for word in ids_in(text):
        span = re.fullmatch(r"\[(\d{1,10})-(\d{1,10})\]", word, re.ASCII)
        if span and 0 <= int(span[2]) - int(span[1]) < _MOST_IN_RANGE:
            found += map(str, range(int(span[1]), int(span[2]) + 1))
        else:
            found.append(re.sub(r"(?<=_)\[(.*)\]", r"\1", word))
    return found


def _named(name: str, controller: Controller, user_id: int | None = None) -> list[str]:
    asked = JobInfoRequest(show_flags=int(ShowFlag.LOCAL))
    try:
        jobs = controller.fetch(JobInfoResponse, MessageType.REQUEST_JOB_INFO, asked).jobs
    except Refused as error:
        raise CommandError(f"slurm_load_jobs error: {error}") from error
    alive = [job for job in jobs if job.name == name and job.job_state & 0xFF <= JobState.SUSPENDED]
    return list(dict.fromkeys(str(job.array_job_id or job.job_id) for job in alive if user_id in (None, job.user_id)))


def _held(**fields: int) -> Callable[[list[str], Controller], int]:
    def command(words: list[str], controller: Controller) -> int:
        status = 0
        _listen_for_words(controller)
        for job in _ids(words, controller):
            record = msgspec.structs.replace(empty_job_change(job), **fields)
            number, text = _try(MessageType.REQUEST_UPDATE_JOB, record, job, controller)
            if text:
                print(f"slurm_suspend error: {text}", file=sys.stderr)
            status |= int(number != 0)
        return status

    return command


_INCOMPLETE = 1
"""Only jobs that have not ended."""


def _requeue(flags: int) -> Callable[[list[str], Controller], int]:
    def command(words: list[str], controller: Controller) -> int:
        extra, ids = flags, []
        for word in words:
            name, equals, value = word.partition("=")
            if equals and name.lower() == "state" and value.lower() == "specialexit":
                extra |= JobStateFlag.SPECIAL_EXIT
            elif word.lower() == "incomplete":
                extra |= _INCOMPLETE
            else:
                ids.append(word)
        status = 0
        for job in _ids(ids, controller):
            record = RequeueJob(job_id=NO_VAL, job_id_str=job, flags=int(extra))
            status |= _ask(MessageType.REQUEST_JOB_REQUEUE, record, job, controller)
        return status

    return command


def _suspend(op: SuspendOp) -> Callable[[list[str], Controller], int]:
    def command(words: list[str], controller: Controller) -> int:
        status = 0
        for job in _ids(words, controller):
            record = SuspendJob(op=int(op), job_id=NO_VAL, job_id_str=job)
            status |= _ask(MessageType.REQUEST_SUSPEND, record, job, controller)
        return status

    return command


def _top(words: list[str], controller: Controller) -> int:
    jobs = ",".join(words)
    number, _ = _send(MessageType.REQUEST_TOP_JOB, TopJob(job_id_str=jobs), jobs, controller)
    return int(number != 0)


def _job_number(word: str, controller: Controller) -> int:
    try:
        return own_id(word.rpartition("=")[2], controller)
    except Refused as error:
        raise CommandError(f"{error} for job {word}") from error
    except ValueError:
        raise CommandError(f"Invalid job_id {word}") from None


def _notify(words: list[str], controller: Controller) -> int:
    job = StepId(job_id=_job_number(words[0], controller), step_id=NO_VAL, step_het_comp=NO_VAL)
    try:
        controller.ask(MessageType.REQUEST_JOB_NOTIFY, JobNotify(job, " ".join(words[1:])))
    except Refused as error:
        raise CommandError(f"job notify failure: {error}") from error
    return 0


def _wait_job(words: list[str], controller: Controller) -> int:
    number = _job_number(at_most_one(words, "wait_job") or "", controller)
    record = JobIdRequest(job_id=number, step_id=StepId(job_id=number), show_flags=0)
    pauses = iter(_POLL_S)
    while True:
        try:
            answer = controller.fetch(ReturnCode, MessageType.REQUEST_JOB_READY, record)
        except Refused as error:
            if error.unreachable:
                raise CommandError(f"scontrol: error: {error}") from error
            raise CommandError(f"scontrol: Problem running job {number}") from error
        ready = answer.return_code
        if ready >= 1 << 31:
            raise CommandError(f"scontrol: Problem running job {number}")
        if not ready & ReadyBit.JOB_STATE:
            raise CommandError(f"scontrol: Job {number} no longer running")
        if ready & ReadyBit.NODE_STATE:
            print(f"scontrol: Nodes are ready for job {number}", file=sys.stderr)
            return 0
        time.sleep(next(pauses, _POLL_S[-1]))


def _write(words: list[str], controller: Controller) -> int:
    if words[0].lower() == "config":
        raise CommandError("FLURM does not support `write config`; use `scontrol show config` or `flurm client-config`")
    if words[0].lower() not in ("batch_script", "batch"):
        raise CommandError(f"invalid write keyword: {words[0]}")
    if len(words) < 2:
        raise CommandError("too few arguments for keyword:write")
    number = _job_number(words[1], controller)
    target = at_most_one(words[2:] or [f"slurm-{number}.sh"], "write") or ""
    record = JobIdRequest(job_id=number, step_id=StepId(job_id=number))
    try:
        script = controller.fetch(BatchScript, MessageType.REQUEST_BATCH_SCRIPT, record).data or ""
    except Refused as error:
        print(f"job script retrieval failed: {error}", file=sys.stderr)
        return 0
    raw = script.encode(errors="surrogateescape")
    if target == "-":
        sys.stdout.flush()
        sys.stdout.buffer.write(raw)
        sys.stdout.flush()
        return 0
    try:
        _write_file(Path(target), raw)
    except OSError as error:
        raise CommandError(f"failed to open file `{target}`: {error.strerror}") from error
    print(f"batch script for job {number} written to {target}")
    return 0


def _write_file(path: Path, data: bytes) -> None:
    """Write a file, through no link that somebody else has put there. Raises OSError."""
    handle = trusted_paths.open_file(path, os.O_WRONLY | os.O_CREAT, 0o666)
    with os.fdopen(handle, "wb"):
        write_over(handle, data)


JOB_COMMANDS: dict[str, tuple[int, Callable[[list[str], Controller], int]]] = {
    "hold": (1, _held(priority=0, alloc_sid=0)),
    "holdu": (1, _held(priority=0, alloc_sid=ALLOC_SID_USER_HOLD)),
    "uhold": (1, _held(priority=0, alloc_sid=ALLOC_SID_USER_HOLD)),
    "n[otify]": (2, _notify),
    "rel[ease]": (1, _held(priority=INFINITE)),
    "req[ueue]": (1, _requeue(0)),
    "requeuehold": (1, _requeue(int(JobStateFlag.REQUEUE_HOLD))),
    "res[ume]": (1, _suspend(SuspendOp.RESUME)),
    "su[spend]": (1, _suspend(SuspendOp.SUSPEND)),
    "top": (1, _top),
    "wa[it_job]": (1, _wait_job),
    "write": (1, _write),
}
"""Command word -> how many words it needs at least, and what it does."""
