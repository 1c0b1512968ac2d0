"""scontrol's job subcommands: hold, release, requeue, suspend, top, notify, wait_job and write."""

import os
import re
import sys
import time
from collections.abc import Callable
from pathlib import Path

import msgspec

from flurm.client import caller
from flurm.client.abbreviations import Keyword
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.jobs import is_finished, parse_task_ids, split_job_ids
from flurm.client.raw_job_ids import resolve_raw_job_id
from flurm.client.scontrol.pairs import single_arg_or_none
from flurm.client.scontrol.update import UpdateRequest, empty_job_update
from flurm.core.jobs.targets import MAX_ARRAY_TASKS, parse_tasks
from flurm.core.records.bits import bit_indexes
from flurm.portable import trusted_paths
from flurm.portable.files import overwrite_in_place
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
from protocol.messages.common import StepId
from protocol.messages.job_control import JobArrayErrors, JobNotify, RequeueJob, SuspendJob, TopJob
from protocol.messages.job_info import BatchScript, JobIdRequest, JobInfo, JobInfoRequest, JobInfoResponse
from protocol.messages.job_submit import JobDescription
from protocol.messages.replies import ReturnCode, ReturnCodeText
from protocol.schema import Record
from protocol.versions import Version

_POLL_S = (0.1, 0.2, 0.5, 1.0, 2.0)
_UNSET_UID = JobDescription().user_id


def update_jobs(change: UpdateRequest, controller: ControllerClient, as_uid: int | None = None) -> int:
    """Update each selected job, print errors per task and return the exit status.

    `UserId=` filters jobs selected by name. With `as_uid`, root acts with that user's permissions.
    """
    record, status = change.record, 0
    assert isinstance(record, JobDescription)
    if change.by_name:
        if record.name is not None:
            raise CommandError("scontrol: error: to rename a job, select it with JobId=")
        record.name = record.job_id_str
        jobs = _active_job_ids_by_name(
            record.name or "", controller, None if record.user_id == _UNSET_UID else record.user_id
        )
    else:
        jobs = _expand_job_list(record.job_id_str or "")
    if change.by_name and not jobs:
        raise CommandError(f"scontrol: error: No jobs with name '{record.name}'")
    _enable_job_submit_messages(controller)
    for job in jobs:
        request = msgspec.structs.replace(record, job_id_str=job, user_id=_UNSET_UID if as_uid is None else as_uid)
        if change.time_shift:
            request.time_limit = _adjusted_time_limit(job, change.time_shift, controller)
        status |= _run_job_request(MessageType.REQUEST_UPDATE_JOB, request, job, controller)
    return status


def _enable_job_submit_messages(controller: ControllerClient) -> None:
    """Prefer protocol 23.11, because 22.05 omits job_submit plugin messages from update responses.

    Sites without such plugins skip the extra ping.
    """
    if controller.config.job_submit_plugins:
        controller.prefer_version(Version.V23_11)


def _adjusted_time_limit(job: str, shift_min: int, controller: ControllerClient) -> int:
    """Return the job's time limit plus `shift_min`.

    Raises CommandError if the job has no single finite limit or the result is under a minute.
    """
    if not _JOB_ID_PATTERN.fullmatch(job):
        return NO_VAL
    request = JobIdRequest(job_id=int(re.split(r"\D", job)[0]), show_flags=int(ShowFlag.ALL))
    try:
        records = controller.fetch(JobInfoResponse, MessageType.REQUEST_JOB_INFO_SINGLE, request).jobs
    except RpcError as error:
        raise CommandError(f"{error} for job {job}") from error
    matches = [record for record in records if _matches_job_id(record, job)] or records[:1]
    limits = {record.time_limit for record in [record for record in matches if not is_finished(record)] or matches}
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


def _matches_job_id(record: JobInfo, job: str) -> bool:
    """Return whether an ID such as `12+1` or `12_3,5` selects `record`. A plain ID selects all."""
    if "+" in job:
        return record.het_job_offset == int(job.partition("+")[2])
    tasks = job.partition("_")[2]
    if tasks in ("", "*"):
        return True
    record_tasks = parse_task_ids(record.array_task_str or "") or [record.array_task_id]
    task_mask = parse_tasks(tasks.partition("%")[0], MAX_ARRAY_TASKS) or 0
    return not set(bit_indexes(task_mask)).isdisjoint(record_tasks)


def _run_job_request(msg_type: MessageType, record: Record, job: str, controller: ControllerClient) -> int:
    """Send a request for one job and return exit status 0 or 1."""
    code, _ = _validate_and_send(msg_type, record, job, controller)
    return int(code != 0)


def _validate_and_send(
    msg_type: MessageType, record: Record, job: str, controller: ControllerClient
) -> tuple[int, str]:
    """Validate the job ID, send the request and print any errors.

    Returns (last error code or 0, error text). The text is empty unless the whole request failed.
    """
    if not _JOB_ID_PATTERN.fullmatch(job):
        code = int(Errno.ESLURM_INVALID_JOB_ID)
        print(f"{errno_text(code)} for job {job}", file=sys.stderr)
        return code, errno_text(code)
    return _send(msg_type, record, job, controller)


def _send(msg_type: MessageType, record: Record, job: str, controller: ControllerClient) -> tuple[int, str]:
    """Send a job request, print messages and errors, and return (error code or 0, error text)."""
    has_plugin_messages = msg_type == MessageType.REQUEST_UPDATE_JOB and bool(controller.config.job_submit_plugins)
    try:
        response = controller.request(msg_type, record)
    except RpcError as error:
        text = error.message or str(error)
        if has_plugin_messages:
            _print_plugin_message(text.removesuffix(str(error)))
        print(f"{error if has_plugin_messages else text} for job {job}", file=sys.stderr)
        return error.number, str(error)
    if has_plugin_messages and isinstance(response, ReturnCodeText):
        _print_plugin_message(response.err_msg)
    return _print_task_results(response) if isinstance(response, JobArrayErrors) else 0, ""


def _print_plugin_message(message: str | None) -> None:
    """Print a job_submit plugin's message to stderr, with `scontrol:` before each line."""
    for line in (message or "").splitlines():
        print(f"scontrol: {line}", file=sys.stderr)


def _print_task_results(response: JobArrayErrors) -> int:
    """Print an array's per-task results and return the last error code, or 0."""
    codes = [result.error_code for result in response.job_array if result.error_code]
    if not codes:
        for message in dict.fromkeys(result.err_msg for result in response.job_array):
            _print_plugin_message(message)
        return 0
    for result in response.job_array:
        # List the successful tasks too, or all would appear to have failed.
        print(f"{result.job_array_id}: {result.err_msg or errno_text(result.error_code)}", file=sys.stderr)
    return codes[-1]


def _resolve_job_ids(args: list[str], controller: ControllerClient) -> list[str]:
    """Return the job IDs selected by comma-separated ID lists and `jobname=` arguments."""
    job_ids: list[str] = []
    for arg in args:
        name, equals, value = arg.partition("=")
        if equals and name.lower() in ("jobname", "name"):
            job_ids += _active_job_ids_by_name(value, controller)
        else:
            job_ids += _expand_job_list(value if equals and _JOB_ID_KEYWORD.matches(name) else arg)
    return job_ids


_JOB_ID_PATTERN = re.compile(r"\d+(?:_(?:[\d,:%-]+|\*)|\+\d+)?", re.ASCII)
"""A job, array task list or hetjob component, in the form that the controller accepts."""
_JOB_ID_KEYWORD = Keyword("JobId", 1)
_MAX_RANGE_SIZE = 10_000


def _expand_job_list(text: str) -> list[str]:
    """Expand a list such as `17,18_[1-3,5],[20-22]` into job IDs, keeping an array's tasks together."""
    job_ids: list[str] = []
    for item in split_job_ids(text):
        span = re.fullmatch(r"\[(\d{1,10})-(\d{1,10})\]", item, re.ASCII)
        if span and 0 <= int(span[2]) - int(span[1]) < _MAX_RANGE_SIZE:
            job_ids += map(str, range(int(span[1]), int(span[2]) + 1))
        else:
            job_ids.append(re.sub(r"(?<=_)\[(.*)\]", r"\1", item))
    return job_ids


def _active_job_ids_by_name(name: str, controller: ControllerClient, user_id: int | None = None) -> list[str]:
    """Fetch the IDs of unfinished jobs with this name, optionally of one user. An array has one ID."""
    request = JobInfoRequest(show_flags=int(ShowFlag.LOCAL))
    try:
        jobs = controller.fetch(JobInfoResponse, MessageType.REQUEST_JOB_INFO, request).jobs
    except RpcError as error:
        raise CommandError(f"slurm_load_jobs error: {error}") from error
    active = [job for job in jobs if job.name == name and job.job_state & 0xFF <= JobState.SUSPENDED]
    return list(dict.fromkeys(str(job.array_job_id or job.job_id) for job in active if user_id in (None, job.user_id)))


def _make_hold_handler(**fields: int) -> Callable[[list[str], ControllerClient], int]:
    """Return a scontrol handler that holds or releases jobs by setting these JobDescription fields."""

    def update_hold(args: list[str], controller: ControllerClient) -> int:
        """Hold or release each job that `args` select, and return 1 if any of them fails."""
        status = 0
        _enable_job_submit_messages(controller)
        for job in _resolve_job_ids(args, controller):
            record = msgspec.structs.replace(empty_job_update(job), **fields)
            code, text = _validate_and_send(MessageType.REQUEST_UPDATE_JOB, record, job, controller)
            if text:
                print(f"slurm_suspend error: {text}", file=sys.stderr)
            status |= int(code != 0)
        return status

    return update_hold


_INCOMPLETE = 1
"""The requeue flag that selects only unfinished jobs."""


def _make_requeue_handler(flags: int) -> Callable[[list[str], ControllerClient], int]:
    """Return the handler for `scontrol requeue` or `requeuehold`, which sends `flags` for each job."""

    def requeue_jobs(args: list[str], controller: ControllerClient) -> int:
        """Requeue each job that `args` select, and return 1 if any of them fails.

        `args` may also contain `State=SpecialExit` and `Incomplete`.
        """
        all_flags, ids = flags, []
        for arg in args:
            name, equals, value = arg.partition("=")
            if equals and name.lower() == "state" and value.lower() == "specialexit":
                all_flags |= JobStateFlag.SPECIAL_EXIT
            elif arg.lower() == "incomplete":
                all_flags |= _INCOMPLETE
            else:
                ids.append(arg)
        status = 0
        for job in _resolve_job_ids(ids, controller):
            record = RequeueJob(job_id=NO_VAL, job_id_str=job, flags=int(all_flags))
            status |= _run_job_request(MessageType.REQUEST_JOB_REQUEUE, record, job, controller)
        return status

    return requeue_jobs


def _make_suspend_handler(op: SuspendOp) -> Callable[[list[str], ControllerClient], int]:
    """Return the handler for `scontrol suspend` or `scontrol resume`, according to `op`."""

    def suspend_or_resume(args: list[str], controller: ControllerClient) -> int:
        """Suspend or resume each job that `args` select, and return 1 if any of them fails."""
        status = 0
        for job in _resolve_job_ids(args, controller):
            record = SuspendJob(op=int(op), job_id=NO_VAL, job_id_str=job)
            status |= _run_job_request(MessageType.REQUEST_SUSPEND, record, job, controller)
        return status

    return suspend_or_resume


def _top(args: list[str], controller: ControllerClient) -> int:
    """Run `scontrol top JOBS`, which moves jobs ahead of their owner's other pending jobs."""
    jobs = ",".join(args)
    code, _ = _send(MessageType.REQUEST_TOP_JOB, TopJob(job_id_str=jobs), jobs, controller)
    return int(code != 0)


def _parse_raw_job_id(arg: str, controller: ControllerClient) -> int:
    """Resolve an argument such as `12_3` or `JobId=12+1` to a numeric job ID. Raises CommandError."""
    try:
        return resolve_raw_job_id(arg.rpartition("=")[2], controller)
    except RpcError as error:
        raise CommandError(f"{error} for job {arg}") from error
    except ValueError:
        raise CommandError(f"Invalid job_id {arg}") from None


def _notify(args: list[str], controller: ControllerClient) -> int:
    """Run `scontrol notify JOB MESSAGE`, which has the controller deliver a message to the job."""
    job = StepId(job_id=_parse_raw_job_id(args[0], controller), step_id=NO_VAL, step_het_comp=NO_VAL)
    try:
        controller.request(MessageType.REQUEST_JOB_NOTIFY, JobNotify(job, " ".join(args[1:])))
    except RpcError as error:
        raise CommandError(f"job notify failure: {error}") from error
    return 0


def _wait_job(args: list[str], controller: ControllerClient) -> int:
    """Run `scontrol wait_job JOB`: poll until the job's nodes are ready.

    Raises CommandError if the job is not running or the query fails.
    """
    job_id = _parse_raw_job_id(single_arg_or_none(args, "wait_job") or "", controller)
    record = JobIdRequest(job_id=job_id, step_id=StepId(job_id=job_id), show_flags=0)
    delays = iter(_POLL_S)
    while True:
        try:
            response = controller.fetch(ReturnCode, MessageType.REQUEST_JOB_READY, record)
        except RpcError as error:
            if error.unreachable:
                raise CommandError(f"scontrol: error: {error}") from error
            raise CommandError(f"scontrol: Problem running job {job_id}") from error
        ready = response.return_code
        if ready >= 1 << 31:
            raise CommandError(f"scontrol: Problem running job {job_id}")
        if not ready & ReadyBit.JOB_STATE:
            raise CommandError(f"scontrol: Job {job_id} no longer running")
        if ready & ReadyBit.NODE_STATE:
            print(f"scontrol: Nodes are ready for job {job_id}", file=sys.stderr)
            return 0
        caller.prepare_long_wait()
        time.sleep(next(delays, _POLL_S[-1]))


def _write_batch_script(args: list[str], controller: ControllerClient) -> int:
    """Run `scontrol write batch_script JOB [FILE]`, which saves the job's script.

    FILE defaults to slurm-JOB.sh, and `-` means stdout. A failure to fetch the script is printed, but the exit status
    is still 0.
    """
    if args[0].lower() == "config":
        raise CommandError("FLURM does not support `write config`; use `scontrol show config` or `flurm client-config`")
    if args[0].lower() not in ("batch_script", "batch"):
        raise CommandError(f"invalid write keyword: {args[0]}")
    if len(args) < 2:
        raise CommandError("too few arguments for keyword:write")
    job_id = _parse_raw_job_id(args[1], controller)
    target = single_arg_or_none(args[2:] or [f"slurm-{job_id}.sh"], "write") or ""
    record = JobIdRequest(job_id=job_id, step_id=StepId(job_id=job_id))
    try:
        script = controller.fetch(BatchScript, MessageType.REQUEST_BATCH_SCRIPT, record).data or ""
    except RpcError as error:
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
    print(f"batch script for job {job_id} written to {target}")
    return 0


def _write_file(path: Path, data: bytes) -> None:
    """Write a file without following links created by another user. Raises OSError."""
    fd = trusted_paths.open_file(path, os.O_WRONLY | os.O_CREAT, 0o666)
    with os.fdopen(fd, "wb"):
        overwrite_in_place(fd, data)


JOB_COMMANDS: dict[str, tuple[int, Callable[[list[str], ControllerClient], int]]] = {
    "hold": (1, _make_hold_handler(priority=0, alloc_sid=0)),
    "holdu": (1, _make_hold_handler(priority=0, alloc_sid=ALLOC_SID_USER_HOLD)),
    "uhold": (1, _make_hold_handler(priority=0, alloc_sid=ALLOC_SID_USER_HOLD)),
    "n[otify]": (2, _notify),
    "rel[ease]": (1, _make_hold_handler(priority=INFINITE)),
    "req[ueue]": (1, _make_requeue_handler(0)),
    "requeuehold": (1, _make_requeue_handler(int(JobStateFlag.REQUEUE_HOLD))),
    "res[ume]": (1, _make_suspend_handler(SuspendOp.RESUME)),
    "su[spend]": (1, _make_suspend_handler(SuspendOp.SUSPEND)),
    "top": (1, _top),
    "wa[it_job]": (1, _wait_job),
    "write": (1, _write_batch_script),
}
"""Maps each subcommand to its minimum argument count and its handler."""
