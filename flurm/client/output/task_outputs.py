"""Reads the output of many array tasks ahead (`flurm.client.read_ahead`), from their nodes or else from copies."""

import threading
from collections.abc import Callable, Iterator, Sequence

from flurm.client import federation, jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.client.jobs import Run, run_of
from flurm.client.output.copy_source import copy_request
from flurm.client.output.paths import STREAMS, job_streams
from flurm.client.read_ahead import FIRST_WINDOW, MIN_WINDOW, ReadAhead
from flurm.trees.messages import decode
from protocol.extensions import TO_NODE, CopiedOutput, decode_request, encode_request, find_extension
from protocol.job_copies import ReadOutput
from protocol.job_output import JobOutputRequest
from protocol.messages import ForwardData, JobInfo

API_MAX_AGE_S = 2.0
MAX_SKIPPED_TASKS = 8


def read_ahead_for(
    tasks: Sequence[JobInfo], controller: ControllerClient, *, follows: bool, has_tail: bool
) -> Iterator[ReadAhead | None]:
    """Yield what has been read ahead for each task in turn. A task that is still to be followed gets None."""
    ahead = ReadAhead(controller)
    for window in ahead.windows(tasks):
        is_read = [_has_output(job) and (jobs.is_finished(job) or not follows) for job in window]
        if sum(is_read) >= MIN_WINDOW:
            _fetch(ahead, [job for job, flag in zip(window, is_read, strict=True) if flag], STREAMS, has_tail=has_tail)
        yield from (ahead if flag else None for flag in is_read)


def answer(ahead: ReadAhead, node: str, record: ForwardData) -> ForwardData | RpcError | None:
    """Return the reply to a request for output from any offset. A file that was read ahead is there up to its end."""
    if (reply := ahead.answer(node, record)) is not None or (row := find_extension(TO_NODE, record)) is None:
        return reply
    request = decode_request(row, record)
    if isinstance(request, JobOutputRequest) and not request.for_status:
        whole = ahead.answer(node, encode_request(request._replace(offset=0)))
        return ForwardData(whole.address, data=whole.data[request.offset :]) if isinstance(whole, ForwardData) else None
    if isinstance(request, CopiedOutput) and (asked := decode(request.data, ReadOutput)).offset:
        whole = ahead.answer(node, encode_request(copy_request(request.origin, asked.job_id, asked.stream, 0)))
        if isinstance(whole, ForwardData):
            header, _, data = whole.data.partition(b"\n")
            return ForwardData(data=b"%b\n%b" % (header, data[asked.offset :]))
    return None


class SiblingOutputs:
    """Reads one stream of an array's ended tasks ahead while a Python program asks for them in order. Thread-safe."""

    def __init__(self, controller: ControllerClient, stream: str) -> None:
        """Prepare to read "stdout" or "stderr"."""
        self._ahead, self._stream, self._lock = ReadAhead(controller, API_MAX_AGE_S), stream, threading.Lock()
        self._runs: set[Run] = set()
        self._last_position, self._used = -MAX_SKIPPED_TASKS, FIRST_WINDOW
        """The position of the last call, and the number of tasks of the window that have been asked for."""

    def prepare(self, job: JobInfo, position: int, list_following: Callable[[int], list[JobInfo]]) -> ReadAhead | None:
        """Return what has been read ahead for a task, given its current record and its position in the array.

        `list_following` returns the last known records of so many tasks after it.
        """
        if not (jobs.is_finished(job) and _has_output(job)):
            return None
        with self._lock:
            is_in_order, self._last_position = 0 < position - self._last_position <= MAX_SKIPPED_TASKS, position
            if self._ahead.has_expired or run_of(job) not in self._runs:
                if not is_in_order:
                    return None
                # A program that works long on each task would leave most of a window to expire.
                count, self._used = min(self._ahead.start_window(), 4 * self._used), 0
                tasks = [job, *filter(_has_output, filter(jobs.is_finished, list_following(count - 1)))]
                _fetch(self._ahead, tasks, (self._stream,))
                self._runs = set(map(run_of, tasks))
            self._used += 1
            self._runs.remove(run_of(job))  # A second call reads the file again.
            return self._ahead


def _has_output(job: JobInfo) -> bool:
    is_preparing = jobs.is_pending(job) or jobs.is_preparing_nodes(job)
    return bool(job.batch_host) and not is_preparing and not federation.is_federated(job.job_id)


def _fetch(ahead: ReadAhead, tasks: Sequence[JobInfo], streams: Sequence[str], *, has_tail: bool = False) -> None:
    files = [(job.batch_host or "", job.job_id, name) for job in tasks for name in job_streams(job) if name in streams]
    # The size comes first, so that the content is at least as long.
    ahead.fetch(
        (node, JobOutputRequest(job_id, stream, 0, for_status=for_status))
        for node, job_id, stream in files
        for for_status in ((True, False) if has_tail else (False,))
    )
    ahead.fetch(
        (holder.name, copy_request(node, job_id, stream, offset))
        for node, job_id, stream in files
        if ahead.is_off(node)
        for holder in ahead.holders(node).nodes
        if holder.is_up
        for offset in (None, 0)
    )
