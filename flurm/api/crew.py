"""The jobs that work for an executor, and their workers.

One thread, the foreman, submits jobs while calls wait, looks how they stand, and dismisses those that have nothing to
do. Each worker has a thread that gives it calls. A job that has ended is replaced, by the time limit for instance; not
one that somebody has cancelled, nor one that never had a worker, as the next would fare no better, unless it was
preempted or its node has failed: the calls then do with the jobs that are left. When there is none, they fail.
What the cluster refuses it may take later, so that fails the calls that wait, and not the executor.
"""

from __future__ import annotations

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

from flurm.api.backlog import Backlog, Call
from flurm.api.errors import Error, NoSuchJob, Refused, Unreachable, WorkerLost, asking
from flurm.api.handle import Job, last_words, log
from flurm.api.interruptible import Bell
from flurm.api.records import JobInfo, job_infos
from flurm.calls.line import Line
from flurm.client import following
from flurm.client.connection import Controller
from flurm.threads import name_of

__all__ = ["Crew"]

IDLE_S = 10.0
"""A job that has had nothing to do for so long is dismissed."""
LEAVING_S = 10.0
"""One that has not ended so long after is cancelled."""
RARELY_S = 5.0
"""The cluster is asked about the jobs this often when nothing happens."""
ONE_BY_ONE = 4
"""More jobs than these are asked for by one request."""
REFUSED_S = 10.0
"""Where a job was refused, another is submitted after so long, or when one of these has ended."""
_FOR_GOOD = re.compile(r"Partition|BadConstraints|Invalid|.*NotAllowed|QOSMin|(QOS|Assoc)Max\w+Per(Job|Node)")
"""Reasons to wait that no other job's end takes away."""


@dataclass(eq=False)
class _Hired:
    """A job, from before its submission."""

    job: Job | None = None
    lines: set[Line] = field(default_factory=set)
    busy: set[Line] = field(default_factory=set)
    has_worked: bool = False
    has_lost_a_call: bool = False
    needed_s: float = field(default_factory=time.monotonic)
    left_s: float = -math.inf
    """When a worker of it has gone last."""
    dismissed_s: float | None = None
    """From then on its workers take no call."""
    sent_away: threading.Event = field(default_factory=threading.Event)
    """From then on they are hung up on."""


class Crew:
    """At most `most` jobs; `hire(number)` submits one, whose workers tell `serve` that number."""

    def __init__(self, controller: Controller, hire: Callable[[int], Job], most: int, retries: int) -> None:
        self.backlog = Backlog()
        self._controller, self._hire, self._most, self._retries = controller, hire, most, retries
        self._hired: dict[int, _Hired] = {}
        self._numbers = itertools.count()
        self._news = Bell()
        self._told: set[str] = set()
        self._refused_until_s = 0.0
        self._left: int | None = None
        """So many jobs were left when one was lost for good: it counts until no call waits or runs."""
        self._foreman: threading.Thread | None = None
        self._thread = threading.local()

    @property
    def jobs(self) -> list[Job]:
        """Those that are not known to have ended."""
        return [each.job for each in list(self._hired.values()) if each.job is not None]

    def start(self, is_held: Callable[[], bool], at_end: Callable[[], None]) -> None:
        """Begin; calls may come while it `is_held`. The program does not end before the foreman has."""
        name = name_of("manages worker jobs")
        self._foreman = threading.Thread(target=self._lead, args=(is_held, at_end), name=name, daemon=False)
        self._foreman.start()

    def add(self, call: Call) -> None:
        """Have a call made. Raises RuntimeError where no more are taken."""
        try:
            self._thread.is_adding = True
            self.backlog.add(call)
            if len(self._staying()) < self._wanted():
                self._news.ring()
        finally:
            self._thread.is_adding = False

    def end(self, *, wait: bool) -> None:
        """Take no more calls, and dismiss all when those that there are have been made.

        A future's callback runs in a thread of the crew, which would wait for itself, and a signal's handler may run
        in the midst of `add`, with its lock: there is no waiting then.
        """
        self.backlog.close(RuntimeError("cannot schedule new futures after shutdown"))
        self._news.ring()
        is_own_thread = self._foreman is threading.current_thread() or hasattr(self._thread, "line")
        if wait and self._foreman is not None and not (is_own_thread or getattr(self._thread, "is_adding", False)):
            self._foreman.join()

    def abort(self) -> None:
        """Cancel all calls, also those that run, and the jobs."""
        self.end(wait=False)
        self.backlog.cancel()
        self.backlog.give_up(CancelledError("the executor was aborted"))
        self.end(wait=True)

    def serve(self, line: Line) -> None:
        """Give calls to the worker at this line until it goes, or is to. Raises OSError."""
        self._thread.line = line
        hired = self._hired.get(int(line.receive()))
        if hired is None or hired.sent_away.is_set():
            return
        line.send(json.dumps(sys.version_info[:2]).encode())
        line.receive()
        hired.has_worked = True
        hired.lines.add(line)
        try:
            self._give_calls(hired, line)
        finally:
            hired.left_s = time.monotonic()
            hired.lines.discard(line)
            self._news.ring()

    def _give_calls(self, hired: _Hired, line: Line) -> None:
        known = known_path = b""
        while call := self.backlog.take(lambda: hired.dismissed_s is None):
            if line.is_closed():
                self.backlog.put_back(call)
                return
            hired.busy.add(line)
            path = _search_path()
            try:
                function = b"" if call.function is known else call.function
                line.send(b"" if path == known_path else path, function, call.arguments)
                answer = line.receive(), line.receive()
            except (OSError, MemoryError):
                self._lost(call, hired)
                return
            finally:
                hired.needed_s = time.monotonic()
                hired.busy.discard(line)
            known, known_path = call.function, path
            try:
                call.settle(*answer, f"in job {hired.job}")
            finally:
                self.backlog.finished()
            if self.backlog.is_done:
                self._news.ring()
        hired.sent_away.wait()

    def _lost(self, call: Call, hired: _Hired) -> None:
        hired.has_lost_a_call = True
        call.losses += 1
        if call.losses <= self._retries or self.backlog.is_given_up:
            self.backlog.put_back(call)
            return
        how_often = "" if call.losses == 1 else f" {call.losses} times, most recently"
        said = last_words(hired.job) if hired.job else ""
        call.future.set_exception(WorkerLost(f"the worker running this call died{how_often} in job {hired.job}{said}"))
        self.backlog.finished()

    def _lead(self, is_held: Callable[[], bool], at_end: Callable[[], None]) -> None:
        pauses, next_look_s = following.pauses(RARELY_S), 0.0
        try:
            while self._hired or not self.backlog.is_done:
                if self._news.has_rung(min(1.0, max(0.0, next_look_s - time.monotonic()))):
                    pauses, next_look_s = following.pauses(RARELY_S), 0.0
                if not threading.main_thread().is_alive():
                    self.backlog.close(RuntimeError("cannot schedule new futures after interpreter shutdown"))
                if not is_held():
                    self.backlog.close(RuntimeError("the executor was garbage-collected"))
                if self._dismiss() or time.monotonic() >= next_look_s:
                    self._round()
                    next_look_s = time.monotonic() + next(pauses)
        except Exception as error:
            self._break(error)
            for hired in self._hired.values():
                self._send_away(hired, at_once=True)
            raise
        finally:
            at_end()

    def _round(self) -> None:
        """Jobs that wait are cancelled before others leave, or they would start in their place."""
        try:
            with contextlib.suppress(Unreachable):
                self._review()
        except Refused as error:
            self._go_on_unseen(error)
        if not self.backlog.unfinished:
            self._left = None
        for number, hired in list(self._hired.items()):
            if hired.dismissed_s is not None:
                self._send_away(hired, at_once=self.backlog.is_given_up)
                if not hired.busy and time.monotonic() > max(hired.dismissed_s, hired.needed_s) + 2 * LEAVING_S:
                    del self._hired[number]  # no controller answers; its workers will find nobody, and end
        with contextlib.suppress(Unreachable):
            while len(self._staying()) < self._wanted() and time.monotonic() >= self._refused_until_s:
                self._take_on()

    def _staying(self) -> list[_Hired]:
        return [each for each in list(self._hired.values()) if each.dismissed_s is None]

    def _wanted(self) -> int:
        if self.backlog.is_given_up:
            return 0
        return min(self._most, self._left or self._most, self.backlog.unfinished)

    def _take_on(self) -> None:
        hired = self._hired[number := next(self._numbers)] = _Hired()
        try:
            hired.job = self._hire(number)
        except Error as error:
            del self._hired[number]
            if isinstance(error, Unreachable):
                raise
            if not isinstance(error, Refused):
                self._do_with(len(self._staying()), error)
            elif self._hired:
                self._refused_until_s = time.monotonic() + REFUSED_S
            else:
                self.backlog.fail(error)

    def _go_on_unseen(self, why: Refused) -> None:
        """The cluster tells no more of the jobs, as when a token has expired. Workers that there are do not need it."""
        self._tell(str(why.number), f"cannot query the state of the executor's worker jobs: {why}")
        for number, hired in list(self._hired.items()):
            if hired.dismissed_s is not None and not hired.lines:
                self._send_away(self._hired.pop(number), at_once=True)
                self._refused_until_s = 0.0
        lately_s, staying = time.monotonic() - LEAVING_S, self._staying()
        if self.backlog.waiting and staying and not any(each.lines or each.left_s > lately_s for each in staying):
            self._break(why)

    def _tell(self, about: str, text: str) -> None:
        if about not in self._told:
            self._told.add(about)
            log.warning("%s", text)

    def _dismiss(self) -> bool:
        """Whether a job was dismissed just now."""
        now_s, staying = time.monotonic(), self._staying()
        is_over, is_needed = self.backlog.is_done or self.backlog.is_given_up, bool(self.backlog.waiting)
        for hired in staying:
            if is_needed or hired.busy:
                hired.needed_s = now_s
            if is_over or (now_s > hired.needed_s + IDLE_S and len(self._staying()) > self._wanted()):
                hired.dismissed_s = now_s
        return len(self._staying()) < len(staying)

    def _send_away(self, hired: _Hired, *, at_once: bool) -> None:
        hired.dismissed_s = hired.dismissed_s or time.monotonic()
        hired.sent_away.set()
        self.backlog.wake()
        for line in list(hired.lines) if at_once else ():
            line.hang_up()

    def _review(self) -> None:
        with asking(self._controller):
            listed = following.all_of(self._controller, os.getuid()) if len(self._hired) > ONE_BY_ONE else []
        by_id = {each.job_id: next(job_infos(each)) for each in listed if not each.array_job_id}
        for number, hired in list(self._hired.items()):
            assert hired.job is not None
            info = by_id.get(hired.job.id) or _info(hired.job)
            if info is None or info.exit_code is not None or (info.ended and hired.dismissed_s is not None):
                del self._hired[number]
                self._has_ended(hired, hired.job, info)
            elif hired.dismissed_s is not None and self._is_to_be_cancelled(hired, hired.dismissed_s, info):
                with contextlib.suppress(Refused):
                    hired.job.cancel()
            elif info.reason and _FOR_GOOD.match(info.reason):
                text = f"worker job {hired.job} cannot start with the cluster's current configuration: {info.reason}"
                self._tell(info.reason, text)

    def _is_to_be_cancelled(self, hired: _Hired, dismissed_s: float, info: JobInfo) -> bool:
        if hired.busy:
            return self.backlog.is_given_up
        return info.started is None or time.monotonic() > max(dismissed_s, hired.needed_s) + LEAVING_S

    def _has_ended(self, hired: _Hired, job: Job, info: JobInfo | None) -> None:
        was_dismissed, self._refused_until_s = hired.dismissed_s is not None, 0.0
        self._send_away(hired, at_once=True)
        if was_dismissed:
            return
        if info is not None and info.state == "CANCELLED":
            self._do_without(hired, WorkerLost(f"the executor's worker job {job} was cancelled"))
        elif not hired.has_worked and not (info and info.state in ("PREEMPTED", "NODE_FAIL")):
            how = "ended" if info is None else f"ended as {info.state}"
            self._do_without(hired, WorkerLost(f"job {job} {how} before its worker connected{last_words(job)}"))

    def _do_without(self, hired: _Hired, why: Error) -> None:
        """No job comes in its place, also where the executor may have more than its calls have needed."""
        was_idle = hired.has_worked and not (hired.busy or hired.has_lost_a_call)
        if self.backlog.unfinished and not was_idle:
            self._left = len(self._staying())
        self._do_with(0 if self._left == 0 else self._most - 1, why)

    def _do_with(self, most: int, why: Error) -> None:
        self._most = most
        if most <= 0:
            self._break(why)

    def _break(self, why: Exception) -> None:
        self.backlog.close(BrokenExecutor(f"this executor has no workers left: {why}"))
        self.backlog.give_up(why)


def _search_path() -> bytes:
    """`sys.path` as JSON. A relative entry means what it did when Python first looked there, also after a chdir."""
    found = [getattr(sys.path_importer_cache.get(each), "path", each) for each in sys.path if isinstance(each, str)]
    with contextlib.suppress(OSError):  # the directory is gone
        found = [each if each.startswith("/") else str(Path(each).absolute()) for each in found]
    return json.dumps(found).encode()


def _info(job: Job) -> JobInfo | None:
    try:
        return job.info()
    except NoSuchJob:
        return None
