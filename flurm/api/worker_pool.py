"""The pool of worker jobs behind an executor.

A manager thread submits jobs while calls are queued, polls their state and retires idle ones. Each connected worker has
a thread that sends it calls.

A job that ends, for example at its time limit, is replaced. A cancelled job is not. Neither is a job whose worker never
connected, because its replacement would fail too, unless it was preempted or its node failed. The calls then run on the
remaining jobs, and fail if there are none.

A rejected submission may succeed later, so it fails the queued calls but does not break the executor.
"""

import contextlib
import itertools
import json
import math
import os
import re
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import BrokenExecutor, CancelledError
from dataclasses import dataclass, field
from pathlib import Path

from flurm.api.call_queue import CallQueue, RemoteCall
from flurm.api.errors import Error, NoSuchJob, Refused, Unreachable, WorkerLost, translate_errors
from flurm.api.handle import Job, format_output_tail, log
from flurm.api.interruptible import WakeupEvent
from flurm.api.records import JobInfo, job_infos
from flurm.calls.channel import WorkerChannel
from flurm.client import job_monitor
from flurm.client.connection import ControllerClient
from flurm.util.threads import format_thread_name

__all__ = ["WorkerPool"]

IDLE_TIMEOUT_S = 10.0
"""A job that has been idle for this long is retired."""
EXIT_TIMEOUT_S = 10.0
"""A retired job that has not ended within this time is cancelled."""
MAX_POLL_INTERVAL_S = 5.0
"""The interval at which the jobs are polled while nothing happens."""
MAX_INDIVIDUAL_QUERIES = 4
"""With more jobs than this, one request lists them all."""
SUBMIT_RETRY_DELAY_S = 10.0
"""A rejected submission is retried after this delay, or when a worker job ends."""
_PERMANENT_REASONS = re.compile(r"Partition|BadConstraints|Invalid|.*NotAllowed|QOSMin|(QOS|Assoc)Max\w+Per(Job|Node)")
"""Pending reasons that will not clear when other jobs end."""


@dataclass(eq=False)
class _WorkerJob:
    """An executor's record of one worker job, created before the job is submitted."""

    job: Job | None = None
    channels: set[WorkerChannel] = field(default_factory=set)
    busy: set[WorkerChannel] = field(default_factory=set)
    has_connected: bool = False
    has_lost_a_call: bool = False
    last_needed_s: float = field(default_factory=time.monotonic)
    disconnected_s: float = -math.inf
    """When one of its workers last disconnected."""
    retired_s: float | None = None
    """When the job was retired. Its workers take no more calls after that."""
    released: threading.Event = field(default_factory=threading.Event)
    """Set when its workers are to be disconnected."""


class WorkerPool:
    """A pool of up to `max_jobs` worker jobs that execute queued function calls.

    `submit_job(number)` submits one job, whose workers identify themselves to `serve` by that number.
    """

    def __init__(
        self, controller: ControllerClient, submit_job: Callable[[int], Job], max_jobs: int, retries: int
    ) -> None:
        """Set up an executor's empty call queue and job pool, without starting a thread or submitting a job.

        `submit_job(number)` submits one job, whose workers identify themselves by that number. `retries` is how often a
        call is repeated if its worker dies.
        """
        self.queue = CallQueue()
        self._controller, self._submit_job, self._max_jobs, self._retries = controller, submit_job, max_jobs, retries
        self._worker_jobs: dict[int, _WorkerJob] = {}
        self._numbers = itertools.count()
        self._wakeup = WakeupEvent()
        self._warned: set[str] = set()
        self._retry_submit_s = 0.0
        self._surviving_jobs: int | None = None
        """The number of jobs that remained after one was permanently lost. It caps the pool until all calls finish."""
        self._manager: threading.Thread | None = None
        self._thread_state = threading.local()

    @property
    def jobs(self) -> list[Job]:
        """The worker jobs that are not known to have ended."""
        return [entry.job for entry in list(self._worker_jobs.values()) if entry.job is not None]

    def start(self, is_referenced: Callable[[], bool], on_exit: Callable[[], None]) -> None:
        """Start the thread that submits and monitors the worker jobs, which the program waits for at exit.

        Calls are accepted while `is_referenced()` is true. `on_exit` runs when the thread ends.
        """
        name = format_thread_name("manages worker jobs")
        self._manager = threading.Thread(
            target=self._run_manager, args=(is_referenced, on_exit), name=name, daemon=False
        )
        self._manager.start()

    def add(self, call: RemoteCall) -> None:
        """Queue a function call, and request more worker jobs if needed. Raises RuntimeError after shutdown."""
        try:
            self._thread_state.is_adding = True
            self.queue.add(call)
            if len(self._active_jobs()) < self._target_size():
                self._wakeup.set()
        finally:
            self._thread_state.is_adding = False

    def shutdown(self, *, wait: bool) -> None:
        """Stop accepting calls, and end all worker jobs once the queued calls have finished.

        `wait` is ignored where it would deadlock: in a future's callback, which runs on a pool thread, and in a signal
        handler that interrupted `add` while it held the lock.
        """
        self.queue.close(RuntimeError("cannot schedule new futures after shutdown"))
        self._wakeup.set()
        is_own_thread = self._manager is threading.current_thread() or hasattr(self._thread_state, "line")
        if (
            wait
            and self._manager is not None
            and not (is_own_thread or getattr(self._thread_state, "is_adding", False))
        ):
            self._manager.join()

    def abort(self) -> None:
        """Cancel all queued and running calls, and the worker jobs."""
        self.shutdown(wait=False)
        self.queue.cancel()
        self.queue.abort(CancelledError("the executor was aborted"))
        self.shutdown(wait=True)

    def serve(self, channel: WorkerChannel) -> None:
        """Complete a worker's handshake, then send it calls until it disconnects or is no longer needed.

        Raises OSError.
        """
        self._thread_state.line = channel
        worker_job = self._worker_jobs.get(int(channel.receive()))
        if worker_job is None or worker_job.released.is_set():
            return
        channel.send(json.dumps(sys.version_info[:2]).encode())
        channel.receive()
        worker_job.has_connected = True
        worker_job.channels.add(channel)
        try:
            self._dispatch_calls(worker_job, channel)
        finally:
            worker_job.disconnected_s = time.monotonic()
            worker_job.channels.discard(channel)
            self._wakeup.set()

    def _dispatch_calls(self, worker_job: _WorkerJob, channel: WorkerChannel) -> None:
        """Send queued calls to one worker and complete their futures, until it is lost or no longer needed."""
        sent_function = sent_path = b""
        while call := self.queue.take(lambda: worker_job.retired_s is None):
            if channel.is_closed():
                self.queue.put_back(call)
                return
            worker_job.busy.add(channel)
            path = _encode_sys_path()
            try:
                function = b"" if call.function is sent_function else call.function
                channel.send(b"" if path == sent_path else path, function, call.arguments)
                reply = channel.receive(), channel.receive()
            except OSError, MemoryError:
                self._handle_lost_call(call, worker_job)
                return
            finally:
                worker_job.last_needed_s = time.monotonic()
                worker_job.busy.discard(channel)
            sent_function, sent_path = call.function, path
            try:
                call.complete(*reply, f"in job {worker_job.job}")
            finally:
                self.queue.task_done()
            if self.queue.is_done:
                self._wakeup.set()
        worker_job.released.wait()

    def _handle_lost_call(self, call: RemoteCall, worker_job: _WorkerJob) -> None:
        """Requeue a call whose worker died, or fail it with WorkerLost if it has no retries left."""
        worker_job.has_lost_a_call = True
        call.losses += 1
        if call.losses <= self._retries or self.queue.is_aborted:
            self.queue.put_back(call)
            return
        repeats = "" if call.losses == 1 else f" {call.losses} times, most recently"
        output_tail = format_output_tail(worker_job.job) if worker_job.job else ""
        call.future.set_exception(
            WorkerLost(f"the worker running this call died{repeats} in job {worker_job.job}{output_tail}")
        )
        self.queue.task_done()

    def _run_manager(self, is_referenced: Callable[[], bool], on_exit: Callable[[], None]) -> None:
        """Scale and monitor the worker jobs until the queue is done and all jobs are gone."""
        pauses, next_poll_s = job_monitor.poll_delays(MAX_POLL_INTERVAL_S), 0.0
        try:
            while self._worker_jobs or not self.queue.is_done:
                if self._wakeup.wait(min(1.0, max(0.0, next_poll_s - time.monotonic()))):
                    pauses, next_poll_s = job_monitor.poll_delays(MAX_POLL_INTERVAL_S), 0.0
                if not threading.main_thread().is_alive():
                    self.queue.close(RuntimeError("cannot schedule new futures after interpreter shutdown"))
                if not is_referenced():
                    self.queue.close(RuntimeError("the executor was garbage-collected"))
                if self._retire_idle_jobs() or time.monotonic() >= next_poll_s:
                    self._reconcile()
                    next_poll_s = time.monotonic() + next(pauses)
        except Exception as error:
            self._mark_broken(error)
            for worker_job in self._worker_jobs.values():
                self._release_workers(worker_job, force=True)
            raise
        finally:
            on_exit()

    def _reconcile(self) -> None:
        """Poll the worker jobs, disconnect those marked for shutdown, and submit any that are needed.

        Pending jobs are cancelled before running ones exit, because they would otherwise start in their place.
        """
        try:
            with contextlib.suppress(Unreachable):
                self._poll_jobs()
        except Refused as error:
            self._handle_poll_refused(error)
        if not self.queue.unfinished:
            self._surviving_jobs = None
        for number, worker_job in list(self._worker_jobs.items()):
            if worker_job.retired_s is not None:
                self._release_workers(worker_job, force=self.queue.is_aborted)
                if (
                    not worker_job.busy
                    and time.monotonic() > max(worker_job.retired_s, worker_job.last_needed_s) + 2 * EXIT_TIMEOUT_S
                ):
                    del self._worker_jobs[number]  # No controller responds. The workers exit when they cannot connect.
        with contextlib.suppress(Unreachable):
            while len(self._active_jobs()) < self._target_size() and time.monotonic() >= self._retry_submit_s:
                self._add_job()

    def _active_jobs(self) -> list[_WorkerJob]:
        """Return the pending and running worker jobs that are not marked for shutdown."""
        return [entry for entry in list(self._worker_jobs.values()) if entry.retired_s is None]

    def _target_size(self) -> int:
        """Return the number of worker jobs that the unfinished calls need, within the pool's limits."""
        if self.queue.is_aborted:
            return 0
        return min(self._max_jobs, self._surviving_jobs or self._max_jobs, self.queue.unfinished)

    def _add_job(self) -> None:
        """Submit one worker job. On failure, retry later, shrink the pool or fail the queued calls."""
        worker_job = self._worker_jobs[number := next(self._numbers)] = _WorkerJob()
        try:
            worker_job.job = self._submit_job(number)
        except Error as error:
            del self._worker_jobs[number]
            if isinstance(error, Unreachable):
                raise
            if not isinstance(error, Refused):
                self._set_max_jobs(len(self._active_jobs()), error)
            elif self._worker_jobs:
                self._retry_submit_s = time.monotonic() + SUBMIT_RETRY_DELAY_S
            else:
                self.queue.fail_queued(error)

    def _handle_poll_refused(self, error: Refused) -> None:
        """Continue with the connected workers when job queries are rejected, e.g. after a token expires.

        The executor breaks if calls are queued and no worker has been connected recently.
        """
        self._warn_once(str(error.number), f"cannot query the state of the executor's worker jobs: {error}")
        for number, worker_job in list(self._worker_jobs.items()):
            if worker_job.retired_s is not None and not worker_job.channels:
                self._release_workers(self._worker_jobs.pop(number), force=True)
                self._retry_submit_s = 0.0
        cutoff_s, active = time.monotonic() - EXIT_TIMEOUT_S, self._active_jobs()
        if (
            self.queue.waiting
            and active
            and not any(entry.channels or entry.disconnected_s > cutoff_s for entry in active)
        ):
            self._mark_broken(error)

    def _warn_once(self, key: str, text: str) -> None:
        """Log `text` as a warning, unless this pool has already logged one with the same `key`."""
        if key not in self._warned:
            self._warned.add(key)
            log.warning("%s", text)

    def _retire_idle_jobs(self) -> bool:
        """Mark surplus idle worker jobs for shutdown, or all if the call queue is finished.

        Return whether any was marked.
        """
        now_s, active = time.monotonic(), self._active_jobs()
        is_finished, is_needed = self.queue.is_done or self.queue.is_aborted, bool(self.queue.waiting)
        for worker_job in active:
            if is_needed or worker_job.busy:
                worker_job.last_needed_s = now_s
            if is_finished or (
                now_s > worker_job.last_needed_s + IDLE_TIMEOUT_S and len(self._active_jobs()) > self._target_size()
            ):
                worker_job.retired_s = now_s
        return len(self._active_jobs()) < len(active)

    def _release_workers(self, worker_job: _WorkerJob, *, force: bool) -> None:
        """Mark a worker job for shutdown and let its workers disconnect; `force` disconnects them at once."""
        worker_job.retired_s = worker_job.retired_s or time.monotonic()
        worker_job.released.set()
        self.queue.wake()
        for channel in list(worker_job.channels) if force else ():
            channel.disconnect()

    def _poll_jobs(self) -> None:
        """Query the worker jobs: handle ended ones, cancel unneeded ones and warn about unschedulable ones."""
        with translate_errors(self._controller):
            records = (
                job_monitor.fetch_all_jobs(self._controller, os.getuid())
                if len(self._worker_jobs) > MAX_INDIVIDUAL_QUERIES
                else []
            )
        by_id = {record.job_id: next(job_infos(record)) for record in records if not record.array_job_id}
        for number, worker_job in list(self._worker_jobs.items()):
            assert worker_job.job is not None
            info = by_id.get(worker_job.job.id) or _job_info_or_none(worker_job.job)
            if info is None or info.exit_code is not None or (info.ended and worker_job.retired_s is not None):
                del self._worker_jobs[number]
                self._handle_job_end(worker_job, worker_job.job, info)
            elif worker_job.retired_s is not None and self._should_cancel(worker_job, worker_job.retired_s, info):
                with contextlib.suppress(Refused):
                    worker_job.job.cancel()
            elif worker_job.retired_s is None and (info.state, info.reason) == ("COMPLETING", "NodeDown"):
                worker_job.retired_s = time.monotonic()  # It may have to wait until that node returns.
            elif info.reason and _PERMANENT_REASONS.match(info.reason):
                text = (
                    f"worker job {worker_job.job} cannot start with the cluster's current configuration: {info.reason}"
                )
                self._warn_once(info.reason, text)

    def _should_cancel(self, worker_job: _WorkerJob, retired_s: float, info: JobInfo) -> bool:
        """Return whether a worker job that was marked for shutdown at `retired_s` must be cancelled.

        That is so if it is pending, slow to exit, or busy after an abort.
        """
        if worker_job.busy:
            return self.queue.is_aborted
        return info.started is None or time.monotonic() > max(retired_s, worker_job.last_needed_s) + EXIT_TIMEOUT_S

    def _handle_job_end(self, worker_job: _WorkerJob, job: Job, info: JobInfo | None) -> None:
        """Disconnect an ended job's workers, and shrink the pool if it was cancelled or never connected."""
        was_retired, self._retry_submit_s = worker_job.retired_s is not None, 0.0
        self._release_workers(worker_job, force=True)
        if was_retired:
            return
        if info is not None and info.state == "CANCELLED":
            self._shrink_after_loss(worker_job, WorkerLost(f"the executor's worker job {job} was cancelled"))
        elif not worker_job.has_connected and not (info and info.state in ("PREEMPTED", "NODE_FAIL")):
            outcome = "ended" if info is None else f"ended as {info.state}"
            self._shrink_after_loss(
                worker_job, WorkerLost(f"job {job} {outcome} before its worker connected{format_output_tail(job)}")
            )

    def _shrink_after_loss(self, worker_job: _WorkerJob, error: Error) -> None:
        """Lower the pool's limits so that a lost job is not replaced, even if the pool was not full."""
        was_idle = worker_job.has_connected and not (worker_job.busy or worker_job.has_lost_a_call)
        if self.queue.unfinished and not was_idle:
            self._surviving_jobs = len(self._active_jobs())
        self._set_max_jobs(0 if self._surviving_jobs == 0 else self._max_jobs - 1, error)

    def _set_max_jobs(self, max_jobs: int, error: Error) -> None:
        """Set the pool's job limit, and break the executor with `error` if the limit reaches zero."""
        self._max_jobs = max_jobs
        if max_jobs <= 0:
            self._mark_broken(error)

    def _mark_broken(self, error: Exception) -> None:
        """Fail the queued calls with `error`, and reject new calls with BrokenExecutor."""
        self.queue.close(BrokenExecutor(f"this executor has no workers left: {error}"))
        self.queue.abort(error)


def _encode_sys_path() -> bytes:
    """Return `sys.path` as JSON with absolute entries.

    A relative entry resolves to the directory that Python first searched for it, even after a chdir.
    """
    paths = [getattr(sys.path_importer_cache.get(entry), "path", entry) for entry in sys.path if isinstance(entry, str)]
    with contextlib.suppress(OSError):  # The working directory has been deleted.
        paths = [entry if entry.startswith("/") else str(Path(entry).absolute()) for entry in paths]
    return json.dumps(paths).encode()


def _job_info_or_none(job: Job) -> JobInfo | None:
    """Fetch a job's current details, or return None if the cluster does not know the job."""
    try:
        return job.info()
    except NoSuchJob:
        return None
