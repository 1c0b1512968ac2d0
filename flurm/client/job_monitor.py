"""Monitoring of a batch job's state, output and exit status.

Used by `flurm run`, `flurm logs`, `flurm wait` and the Python API. A federated job is followed to the sibling that runs
it.
"""

import math
import signal
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, BinaryIO

from flurm.client import federation, jobs
from flurm.client.cancelled_array_tasks import ArrayTaskTracker
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.job_targets import array_task_ids, filter_by_target, is_task_range, parse_job_target
from flurm.client.output.paths import STREAMS
from flurm.client.steps.wait_statuses import exit_status
from flurm.core.records.enums import Reason
from flurm.slurm import state_names
from protocol import messages as wire
from protocol.constants import NO_VAL, JobState, JobStateFlag, MessageType, ShowFlag
from protocol.errno import Errno

if TYPE_CHECKING:
    from flurm.client.job_waits import JobWaits, Reply
    from flurm.client.output.reader import OutputReader
    from flurm.client.read_ahead import ReadAhead
    from flurm.slurm.run_records import JobRuns


INITIAL_POLL_DELAY_S, MAX_POLL_DELAY_S = 0.02, 1.0
MIN_OUTPUT_INTERVAL_S = 0.2
"""A job that keeps writing is soon asked only this often."""
RECORDS_POLLED_PER_S, MAX_ARRAY_POLL_DELAY_S = 1000, 30.0
PENDING_NOTICE_DELAY_S = 1.0
"""How long to wait before printing why a job is pending."""

type _Records = dict[str, list[wire.JobInfo]]
type _Pause = Callable[[JobWaits, _Records, float, float], list[wire.JobInfo] | None]
"""Pauses after a poll, given the delay of a client that polls and the time left. Returns what `JobWaits.pause` does."""


class WaitTimeoutError(CommandError):
    """Jobs have not ended in the time that the caller has allowed."""


class _WholeArrayError(CommandError):
    """The ID of an array was given where one task is needed."""

    def __init__(self, text: str, records: list[wire.JobInfo]) -> None:
        super().__init__(text)
        self.records = records


def fetch_job_records(name: str, controller: ControllerClient) -> list[wire.JobInfo]:
    """Fetch the records that match a job ID such as `12`, `12_3`, `12_[3-5]` or `12+1`. Raises RpcError."""
    return _lookup_records(name, lambda job_id: _fetch_from_controller(job_id, controller))


def fetch_with_history(
    name: str, controller: ControllerClient, live: list[wire.JobInfo] | None = None
) -> list[wire.JobInfo]:
    """Fetch the records that match a job ID, using accounting for those that the controller has purged.

    `live` are the controller's records, if the caller has just got them.
    """
    return _lookup_records(
        name,
        lambda job_id: _fetch_from_controller(job_id, controller) if live is None else live,
        lambda job_id: _fetch_from_accounting(job_id, controller),
    )


def fetch_all_tasks(
    name: str, controller: ControllerClient, known: list[wire.JobInfo] | None = None
) -> list[wire.JobInfo]:
    """Fetch records as `fetch_with_history` does, and also the purged tasks of an array whose others still run.

    `known` is the result of that function, if the caller has just got it.
    """
    records, target = known or fetch_with_history(name, controller), parse_job_target(name)
    is_one_task = target.tasks is not None and not is_task_range(target)
    if all(map(jobs.is_finished, records)) or records[0].array_job_id != target.job_id or is_one_task:
        return records
    listed = {task for job in records for task in array_task_ids(job)}
    purged = filter_by_target(_fetch_from_accounting(target.job_id, controller), target)
    return records + [job for job in purged if listed.isdisjoint(array_task_ids(job))]


def fetch_all_jobs(controller: ControllerClient, uid: int | None = None, state_flags: int = 0) -> list[wire.JobInfo]:
    """Fetch the controller's jobs for one user, or for all users if `uid` is None. Raises RpcError.

    With `state_flags` from `protocol.state_filters`, the controller may leave out the jobs in other states.
    """
    flags = int(ShowFlag.ALL) | state_flags
    if uid is None:
        request = wire.JobInfoRequest(show_flags=flags)
        return controller.fetch(wire.JobInfoResponse, MessageType.REQUEST_JOB_INFO, request).jobs
    user_request = wire.UserJobsRequest(uid, flags)
    return controller.fetch(wire.JobInfoResponse, MessageType.REQUEST_JOB_USER_INFO, user_request).jobs


def poll_delays(max_delay_s: float = MAX_POLL_DELAY_S) -> Iterator[float]:
    """Yield growing delays, in seconds, to sleep between polls of a job."""
    delay_s = INITIAL_POLL_DELAY_S
    while True:
        yield (delay_s := min(delay_s * 1.2, max_delay_s))


def min_poll_delay_s(record_count: int, controller: ControllerClient) -> float:
    """Return the least delay after a poll that fetched this many records.

    Each poll of an array fetches all its started tasks, so at a fixed rate, waiting would cost the square of its size.
    The next poll must still come before the controller purges the records.
    """
    before_purge_s = controller.config.min_job_age / 2 or math.inf
    return min(record_count / RECORDS_POLLED_PER_S, MAX_ARRAY_POLL_DELAY_S, before_purge_s)


def wait_for_jobs(
    names: list[str], controller: ControllerClient, log: Callable[[str], None], timeout_s: float = math.inf
) -> Iterator[wire.JobInfo]:
    """Wait for jobs and yield their records as they finish. Raises WaitTimeoutError.

    All jobs are polled together, because one that ends early may be purged before the others end.
    """
    reported: set[tuple[str, str]] = set()
    for records_by_name in _poll_jobs(names, controller, log, timeout_s, _pause_until_end):
        for name, records in list(records_by_name.items()):
            for job in filter(jobs.is_pending, records):
                if (reason := jobs.reason_name(job.state_reason)) in _STUCK_REASONS and (name, reason) not in reported:
                    reported.add((name, reason))
                    log(f"job {jobs.format_job_id(job)} will not start without intervention: {_describe_reason(job)}")
            if all(map(jobs.is_finished, records)):
                del records_by_name[name]
                for job in sorted(records, key=lambda job: job.array_task_id):
                    if job.job_state & JobStateFlag.STAGE_OUT:
                        label = jobs.format_job_id(job)
                        log(
                            f"job {label} has ended, but its burst buffer data has not been staged "
                            f"out: {jobs.format_reason(job)}"
                        )
                    yield job


def wait_for_start(
    name: str,
    controller: ControllerClient,
    log: Callable[[str], None],
    while_waiting: Callable[[], None] = lambda: None,
) -> wire.JobInfo:
    """Wait until a job's script can run or the job has ended, log why it is pending, and return its record.

    `while_waiting` is called after each poll that finds the job pending.
    """
    last_reason, start_s = "None", time.monotonic()
    for records_by_name in _poll_jobs([name], controller, log):
        job = records_by_name[name][0]
        if not (jobs.is_pending(job) or jobs.is_preparing_nodes(job)):
            break
        if jobs.is_pending(job):
            while_waiting()
        reason = _describe_reason(job) if jobs.is_pending(job) else "its nodes are being prepared"
        if reason not in (last_reason, "None") and time.monotonic() > start_s + PENDING_NOTICE_DELAY_S:
            log(f"job {name} is pending: {(last_reason := reason)}")
    return job


def kill_job(name: str, controller: ControllerClient, signum: int = signal.SIGKILL, flags: int = 0) -> None:
    """Cancel a job, or send it another signal. Raises RpcError."""
    request = wire.KillStep(wire.StepId(0, NO_VAL, NO_VAL, NO_VAL), name, signal=int(signum), flags=int(flags))
    controller.request(MessageType.REQUEST_KILL_JOB, request)


def job_exit_status(job: wire.JobInfo) -> int:
    """Return the script's shell-style exit status, or 1 if the job failed without one."""
    return exit_status(job.exit_code) or int(jobs.base_state(job) != JobState.COMPLETE)


def format_job_summary(job: wire.JobInfo) -> str:
    """Format a job's ID, state and exit status on one line."""
    return f"{jobs.format_job_id(job)} {state_names.format_job_state(job.job_state)} {job_exit_status(job)}"


def show_output(
    name: str,
    controller: ControllerClient,
    log: Callable[[str], None],
    *,
    follow: bool,
    reader: OutputReader | None = None,
    tail: int | None = None,
    record: wire.JobInfo | None = None,
    ahead: ReadAhead | None = None,
    list_hints: Callable[[wire.JobInfo], Iterable[str]] | None = None,
) -> wire.JobInfo:
    """Print a job's output so far, or until it ends if `follow` is set, and return its latest record.

    With `tail`, only that many lines of the existing output are printed. A `record` that the caller has just fetched
    saves a request. `list_hints` is for a job that has just been submitted, and gets its first record. Raises RpcError
    or CommandError.
    """
    follow = follow and not (record and jobs.is_finished(record))
    reader = reader or open_output(controller, log, tail=tail, follows=follow, ahead=ahead)
    last_reason, start_s = "", time.monotonic()
    for records_by_name in (
        _poll_jobs([name], controller, log, pause=_OutputPause(name, reader), is_new=list_hints is not None)
        if follow
        else [{name: [record] if record else fetch_with_history(name, controller)}]
    ):
        job = single_batch_record(name, records_by_name[name])
        is_last = jobs.is_finished(job) or not follow
        is_first, hints, list_hints = list_hints is not None, list_hints(job) if list_hints else (), None
        for hint in hints:
            log(hint)
        is_preparing = jobs.is_preparing_nodes(job)
        if (is_preparing or jobs.is_pending(job)) and (is_last or time.monotonic() > start_s + PENDING_NOTICE_DELAY_S):
            reason = "its nodes are being prepared" if is_preparing else _describe_reason(job)
            has_reason = reason != "None"  # The scheduler may not have evaluated the job yet.
            if reason != last_reason and (has_reason or not follow):
                is_stuck = follow and jobs.reason_name(job.state_reason) in _STUCK_REASONS
                status_text = "will not start without intervention" if is_stuck else "is pending"
                last_reason = reason
                log(f"job {name} {status_text}: {reason}" if has_reason else f"job {name} {status_text}")
        if is_first and not is_last:  # It has hardly written anything yet, and the pause waits for its first output.
            continue
        try:
            _print_new(reader, job, is_last=is_last)
        except RpcError as error:
            if not (follow and error.is_transient):
                raise
            continue
        if is_last:
            break
    return job


def _print_new(reader: OutputReader, job: wire.JobInfo, *, is_last: bool) -> None:
    for stream, chunk in reader.read_new(job, is_last=is_last):
        sink: BinaryIO = getattr(sys, stream).buffer
        sink.write(chunk)
        sink.flush()


class _OutputPause:
    """The `_Pause` of a job whose output is followed. While the job runs, it prints what the job writes."""

    def __init__(self, name: str, reader: OutputReader) -> None:
        self._name, self._reader, self._delays_s = name, reader, poll_delays()

    def __call__(self, waits: JobWaits, records: _Records, delay_s: float, left_s: float) -> list[wire.JobInfo] | None:
        job = single_batch_record(self._name, records[self._name])
        if jobs.is_pending(job) or jobs.is_preparing_nodes(job):
            wait_s = max(PENDING_NOTICE_DELAY_S, 10 * delay_s)
            return waits.pause(self._name, "start", wait_s=wait_s, delay_s=delay_s, run=job.restart_cnt)
        print_output = partial(self._print_until, job)
        return waits.pause(
            self._name, "end", wait_s=left_s, delay_s=delay_s, run=job.restart_cnt, meanwhile=print_output
        )

    def _print_until(self, job: wire.JobInfo, reply: Reply, due_s: float) -> None:
        from concurrent import futures

        from flurm.client.output.sources import News

        try:
            while not reply.done() and (start_s := time.monotonic()) < due_s:
                if (news := self._reader.await_new(job, due_s - start_s)) is News.NONE:
                    return
                _print_new(self._reader, job, is_last=False)
                delay_s = min(next(self._delays_s), MIN_OUTPUT_INTERVAL_S if news is News.CHANGED else math.inf)
                futures.wait([reply], max(0.0, start_s + delay_s - time.monotonic()))
        except RpcError as error:
            if not error.is_transient:
                raise


def open_output(
    controller: ControllerClient,
    log: Callable[[str], None],
    streams: Sequence[str] = STREAMS,
    *,
    tail: int | None = None,
    follows: bool = False,
    announce: Callable[[str], None] | None = None,
    ahead: ReadAhead | None = None,
) -> OutputReader:
    """Return a reader for the output of one job. Runs are introduced through `log` unless `announce` is given."""
    from flurm.client.output.reader import OutputReader  # Many commands that monitor jobs read no output.

    def fetch_latest(job: wire.JobInfo) -> wire.JobInfo:
        name = jobs.format_job_id(job)
        return single_batch_record(name, fetch_with_history(name, controller))

    def fetch_runs(job: wire.JobInfo) -> JobRuns | None:
        from flurm.client.history import query  # Slow to import, and most jobs run once.

        return query.fetch_runs_of(job, controller)

    return OutputReader(
        controller, streams, tail=tail, follows=follows, log=log, announce=announce or log,
        fetch_latest=fetch_latest, fetch_runs=fetch_runs, ahead=ahead,
    )  # fmt: skip


def show_outputs(
    name: str, controller: ControllerClient, log: Callable[[str], None], *, follow: bool, tail: int | None = None
) -> None:
    """Print the output of a job, or of each task of an array or a range in turn."""
    from flurm.client.output.task_outputs import read_ahead_for  # Many commands that monitor jobs read no output.

    known = None
    if not is_task_range(parse_job_target(name)):
        try:
            _show_or_explain(name, controller, log, follow, tail)
            return
        except _WholeArrayError as error:
            known = None if follow else error.records
    elif follow:
        next(_poll_jobs([name], controller, log))  # This waits for a controller.
    records = fetch_all_tasks(name, controller, known)
    # There may be very many tasks without output, so each of their records gets one line.
    silent = [
        job
        for job in records
        if (jobs.is_pending(job) and not follow and not job.restart_cnt)
        or (jobs.is_finished(job) and job.array_task_str)
    ]
    silent_ids, missing = set(map(id, silent)), []
    tasks = {task: job for job in records if id(job) not in silent_ids for task in array_task_ids(job)}
    ordered = sorted(tasks.items())
    aheads = read_ahead_for([job for _, job in ordered], controller, follows=follow, has_tail=tail is not None)
    for (task, job), ahead in zip(ordered, aheads, strict=True):
        label = f"{job.array_job_id}_{task}"
        log(f"job {label}:")
        try:
            _show_or_explain(label, controller, log, follow, tail, job, ahead)
        except CommandError as error:
            log(str(error))
            missing.append(task)
    for job in silent:
        if jobs.is_pending(job):
            reason = _describe_reason(job)
            text = f"job {jobs.format_job_id(job)} is pending"
            log(text if reason == "None" else f"{text}: {reason}")
        else:
            log(
                f"job {jobs.format_job_id(job)} {_ENDED_WHILE_PENDING.get(jobs.base_state(job), 'ended')} while pending"
            )
    if missing:
        raise CommandError(
            f"cannot read the output of array tasks {records[0].array_job_id}_[{jobs.format_id_ranges(missing)}]"
        )


def single_batch_record(name: str, records: list[wire.JobInfo]) -> wire.JobInfo:
    """Return the record whose batch script writes the named job's output.

    Raises CommandError for a whole array, a non-leading hetjob component or a non-batch job.
    """
    if (leader_id := records[0].het_job_id) and not (records := [job for job in records if job.job_id == leader_id]):
        raise CommandError(
            f"job {name} is a component of heterogeneous job {leader_id}; specify {leader_id} to see the output"
        )
    if parse_job_target(name).tasks is None and (len(records) > 1 or records[0].array_task_str):
        first = min((task for job in records for task in array_task_ids(job)), default=1)
        raise _WholeArrayError(
            f"job {name} is an array: specify one of its tasks, such as {records[0].array_job_id}_{first}", records
        )
    if not records[0].batch_flag:
        advice = f"try `flurm sattach {name}.0` on a host of the cluster"
        raise CommandError(f"job {name} is not a batch job, so its output goes to srun; {advice}")
    return records[0]


def _show_or_explain(
    name: str,
    controller: ControllerClient,
    log: Callable[[str], None],
    follow: bool,
    tail: int | None,
    record: wire.JobInfo | None = None,
    ahead: ReadAhead | None = None,
) -> None:
    """Print a job's output, or explain that it ended while pending."""
    job = show_output(name, controller, log, follow=follow, tail=tail, record=record, ahead=ahead)
    if jobs.base_state(job) in _ENDED_WHILE_PENDING and not job.batch_host:
        log(f"job {name} {_ENDED_WHILE_PENDING[jobs.base_state(job)]} while pending")


def _describe_reason(job: wire.JobInfo) -> str:
    """Return a job's pending reason in plain words, or "None" if the scheduler has not given one yet."""
    from flurm.slurm.reason_phrases import describe_reason  # Slow to import, and many jobs never wait.

    return reason if (reason := jobs.format_reason(job)) == "None" else describe_reason(reason)


def _lookup_records(name: str, *sources: Callable[[int], list[wire.JobInfo]]) -> list[wire.JobInfo]:
    """Collect the records that match a job ID, trying later sources only if some may be missing.

    A finished array always needs the later sources, since its tasks end and are purged one by one.
    """
    target = parse_job_target(name)
    records: dict[int, wire.JobInfo] = {}
    for source in sources:
        for job in filter_by_target(source(target.job_id), target):
            records.setdefault(job.job_id, job)
        may_match_many = target.tasks is None or is_task_range(target)
        is_array = may_match_many and any(job.array_job_id == target.job_id for job in records.values())
        if records and not (is_array and all(map(jobs.is_finished, records.values()))):
            break
    if not records:
        raise RpcError(Errno.ESLURM_INVALID_JOB_ID, f"Invalid job id {name}: the job does not exist or has been purged")
    return list(records.values())


def _fetch_from_controller(job_id: int, controller: ControllerClient) -> list[wire.JobInfo]:
    """Fetch a job's records from the controller, or [] if it does not know the job.

    The request includes array tasks cancelled while pending. A revoked federated record is replaced by that of the
    sibling that runs the job. Raises RpcError.
    """
    flags = int(ShowFlag.ALL | ShowFlag.STRUCK_OUT)
    request = wire.JobIdRequest(job_id=job_id, step_id=wire.StepId(job_id=job_id), show_flags=flags)
    try:
        records = controller.fetch(wire.JobInfoResponse, MessageType.REQUEST_JOB_INFO_SINGLE, request).jobs
    except RpcError as error:
        if error.number == Errno.ESLURM_INVALID_JOB_ID:
            return []
        raise
    return [federation.resolve_revoked_job(job, controller) for job in records]


def _fetch_from_accounting(job_id: int, controller: ControllerClient) -> list[wire.JobInfo]:
    """Fetch the finished records of a job from accounting, for when the controller has purged it."""
    from flurm.client.purged_jobs import fetch_finished_history

    return fetch_finished_history(job_id, controller)


def _pause_until_end(waits: JobWaits, records: _Records, delay_s: float, left_s: float) -> list[wire.JobInfo] | None:
    # Only the first job is awaited. The others are polled meanwhile, as are the reasons why a job is pending.
    wait_s = delay_s if len(records) > 1 else max(PENDING_NOTICE_DELAY_S, 10 * delay_s)
    return waits.pause(next(iter(records)), "end", wait_s=min(wait_s, left_s), delay_s=delay_s)


def _poll_jobs(
    names: list[str],
    controller: ControllerClient,
    log: Callable[[str], None],
    timeout_s: float = math.inf,
    pause: _Pause | None = None,
    *,
    is_new: bool = False,
) -> Iterator[_Records]:
    """Poll the job IDs in `names` and yield their records by ID. Without a `pause`, the intervals grow.

    If the job `is_new`, the first poll waits a moment for its start.

    The caller deletes an entry from the yielded dict to stop polling that job, and the iteration ends when none is
    left. Polling continues through controller outages. A failure of the first poll is logged, since the cluster may not
    be running at all.
    """
    from flurm.client.job_waits import JobWaits  # Most commands that use this module do not wait.

    trackers, waits = {name: ArrayTaskTracker() for name in names}, JobWaits(controller)
    records_by_name: _Records = {name: [] for name in names}
    is_first, deadline_s = True, time.monotonic() + timeout_s
    pushed = waits.pause(names[0], "start", wait_s=PENDING_NOTICE_DELAY_S, delay_s=0) if is_new else None
    for delay_s in poll_delays():
        fetchers = [fetch_with_history] * len(records_by_name)
        if pushed is not None:
            fetchers[0] = partial(fetch_with_history, live=pushed)
        try:
            records_by_name = {
                name: trackers[name].poll(name, controller, fetch)
                for name, fetch in zip(records_by_name, fetchers, strict=True)
            }
        except RpcError as error:
            if not error.is_transient:
                raise
            if is_first:
                log(f"{error}; retrying until a controller responds")
            is_answered = False
        else:
            is_answered = True
            yield records_by_name
        if not records_by_name:
            return
        is_first, pushed = False, None
        if (left_s := deadline_s - time.monotonic()) <= 0:
            raise WaitTimeoutError(f"timed out while waiting for {', '.join(records_by_name)}")
        min_delay_s = min_poll_delay_s(sum(map(len, records_by_name.values())), controller)
        delay_s = min(left_s, max(delay_s, min_delay_s))
        if pause is not None and is_answered:
            pushed = pause(waits, records_by_name, delay_s, left_s)
        else:
            time.sleep(delay_s)


_STUCK_REASONS = (
    Reason.DEPENDENCY_NEVER_SATISFIED, Reason.HELD_USER, Reason.HELD_ADMIN, Reason.BAD_CONSTRAINTS,
    Reason.PARTITION_TIME_LIMIT, Reason.PARTITION_NODE_LIMIT, Reason.PARTITION_CONFIG, Reason.TOO_MUCH_MEMORY,
    Reason.RESERVATION_DELETED, Reason.BURST_BUFFER_OPERATION, Reason.ACCOUNT_NOT_ALLOWED, Reason.QOS_NOT_ALLOWED,
    Reason.INVALID_ACCOUNT, Reason.INVALID_QOS, "AssocMaxWallDurationPerJobLimit", "QOSMaxWallDurationPerJobLimit",
)  # fmt: skip
"""Pending reasons that persist until a user or administrator intervenes."""
_ENDED_WHILE_PENDING: dict[int, str] = {JobState.CANCELLED: "was cancelled", JobState.DEADLINE: "missed its deadline"}
