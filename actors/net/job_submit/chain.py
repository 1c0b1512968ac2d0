"""The plugins of JobSubmitPlugins, one after the other, in a thread of their own and within a time.

They run at the controller in charge, in front of the managers: before there is a command, so that nothing of them is
ever replicated or carried out again. A connection handler waits for its turn, no manager does. One thread carries them
out, as Slurm does it under a lock. What takes longer than `LIMIT_S` is refused; a Lua script is stopped then, a Python
hook has an exception raised in it. A thread that does not even end by that (it waits for something outside) is left
behind, and the next request has a fresh one with fresh scripts; after `MOST_LEFT_BEHIND` of these all is refused until
one of them ends.

The line is bounded, so that a slow script leaves handlers for other requests: who finds no place in it, or has waited
`IN_LINE_S` for his turn, is told to come again, and nothing comes of his request.
"""

from __future__ import annotations

import ctypes
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import structlog

from actors.net.door import Door
from actors.net.job_submit.lua_script import LuaScript
from actors.net.job_submit.plugins import AllPartitions, Case, Logging, Plugin, RequireTimeLimit
from actors.net.job_submit.python_hook import PythonHook
from actors.net.job_submit.script import Script
from flurm.bridge.context import Context
from flurm.bridge.jobs.hooks import ERROR, JobView, Verdict
from flurm.bridge.jobs.privileges import before_plugins
from flurm.bridge.readable import make_readable
from flurm.config import Config, ConfigError
from flurm.core.records.jobs import Job
from flurm.os_errors import in_words
from flurm.otp import Overloaded
from flurm.threads import APPLICATION, helper, name_of
from protocol.errno import Errno
from protocol.messages import JobDescription
from protocol.versions import Version

__all__ = ["LIMIT_S", "Chain", "check"]

LIMIT_S = 5.0
GRACE_S = 1.0
IN_LINE_S = 3.0
"""With `LIMIT_S` and `GRACE_S` less than the ten seconds that clients wait."""
MOST_IN_LINE = 24
MOST_LEFT_BEHIND = 4
_NAME = "job submit plugins"
_FAILED = "the site's job_submit plugin failed; contact an administrator"
_TOO_LONG = "the site's job_submit script took too long; contact an administrator"

log = structlog.get_logger(__name__)


def check(config: Config) -> None:
    """Refuse plugins whose scripts cannot be loaded. Raises ConfigError."""
    _plugins(config)


def _plugins(config: Config) -> tuple[Plugin, ...]:
    return tuple(_plugin(name, config) for name in config.job_submit_plugins)


def _plugin(name: str, config: Config) -> Plugin:
    folder = Path(config.slurm_conf or config.source or "/etc/slurm/slurm.conf").parent
    try:
        match name:
            case "lua":
                return Script(folder / "job_submit.lua", partial(LuaScript, config=config))
            case "python":
                return Script(folder / "job_submit.py", PythonHook)
            case "all_partitions":
                return AllPartitions()
            case "require_timelimit":
                return RequireTimeLimit()
            case "logging":
                return Logging()
    except Exception as error:
        raise ConfigError(
            f"cannot load the job_submit script: {error}", file=config.slurm_conf or config.source or "defaults",
            key="JobSubmitPlugins", value=name,
        ) from error  # fmt: skip
    raise AssertionError(name)


class Chain:
    """Has the configured plugins look at requests; `limit_s` bounds each, `in_line_s` the wait for its turn."""

    def __init__(self, limit_s: float = LIMIT_S, in_line_s: float = IN_LINE_S, places: int = MOST_IN_LINE) -> None:
        self._limit_s, self._in_line_s = limit_s, in_line_s
        self._line = Door(places)
        self._lock = threading.Lock()
        self._worker: _Worker | None = None
        self._left_behind: list[_Worker] = []

    def look(self, record: JobDescription, job: Job | None, context: Context, part: int | None = None) -> Verdict:
        """Have all plugins look at a submission, which may be a `part` of a heterogeneous job, or at a change of `job`;
        they may change the record. Raises Overloaded."""
        if refusal := before_plugins(record, context, is_change=job is not None):
            return Verdict(Errno[refusal.code.value], refusal.text)
        try:
            worker = self._current(context.config)
        except ConfigError as error:
            log.error(
                "job_submit: cannot load the script; rejecting all job submissions and updates", reason=str(error)
            )
            return Verdict(ERROR, _FAILED, failure=str(error))
        if worker is None:
            return Verdict(ERROR, _TOO_LONG, failure="too many timed-out job_submit scripts are still running")
        case = Case(JobView(record, context, part), context, job)
        with self._line.admitted(_NAME, context.uid):
            turn = worker.begin(case)
            if not turn.done.wait(self._in_line_s) and turn.take():
                raise Overloaded(_NAME, len(self._line))
            is_done = turn.done.wait(turn.taken_s + self._limit_s + GRACE_S - time.monotonic())
        if not is_done:
            log.error(
                "job_submit: the script timed out and cannot be interrupted; abandoning its thread", uid=context.uid
            )
            self._leave_behind(worker)
            return Verdict(ERROR, _TOO_LONG, failure="a job_submit script timed out and cannot be interrupted")
        make_readable(record)  # scripts write bytes, too
        is_heard = case.job is None or context.version >= Version.V23_02
        return Verdict(turn.code, "\n".join(case.messages) if is_heard and case.messages else None, case.failure)

    def _current(self, config: Config) -> _Worker | None:
        with self._lock:
            self._left_behind = [each for each in self._left_behind if each.is_alive]
            if len(self._left_behind) >= MOST_LEFT_BEHIND:
                return None
            worker = self._worker
            if (
                worker is None
                or not worker.is_alive
                or worker.names != config.job_submit_plugins
                or worker.source != config.slurm_conf
            ):
                if worker is not None:
                    worker.end()
                worker = self._worker = _Worker(config, self._limit_s)
            return worker

    def _leave_behind(self, worker: _Worker) -> None:
        with self._lock:
            if self._worker is worker:
                self._worker = None
                worker.end()
                self._left_behind.append(worker)


class _Turn:
    def __init__(self, case: Case) -> None:
        self.case, self.code, self.done = case, ERROR, threading.Event()
        self.taken_s = 0.0
        self._guard = threading.Lock()

    def take(self) -> bool:
        """Take it out of the line, to carry it out or to give it up; false for who comes second."""
        with self._guard:
            is_first = not self.taken_s
            self.taken_s = self.taken_s or time.monotonic()
            return is_first


class _Worker:
    """One thread with its own plugins; a watch beside it interrupts what takes too long."""

    def __init__(self, config: Config, limit_s: float) -> None:
        self.names, self.source = config.job_submit_plugins, config.slurm_conf
        self._plugins = _plugins(config)
        self._limit_s = limit_s
        self._turns: SimpleQueue[_Turn | None] = SimpleQueue()
        self._thread = helper("runs job submit plugins", self._run, owner=APPLICATION)
        self._thread.start()

    @property
    def is_alive(self) -> bool:
        """Whether its thread has not ended."""
        return self._thread.is_alive()

    def begin(self, case: Case) -> _Turn:
        """Put a request in line."""
        turn = _Turn(case)
        self._turns.put(turn)
        return turn

    def end(self) -> None:
        """Have the thread end when it has nothing to do."""
        self._turns.put(None)

    def _run(self) -> None:
        while (turn := self._turns.get()) is not None:
            if not turn.take():
                continue
            watch = threading.Timer(self._limit_s, _interrupt, (self._thread,)) if self._has_python() else None
            if watch is not None:
                watch.name = name_of("interrupts a job submit plugin that times out")
                watch.start()
            try:
                turn.code = self._look(turn.case)
            except BaseException as error:
                log.error("job_submit failed", reason=repr(error))
                turn.case.failure = in_words(error)
                turn.case.messages.append(_TOO_LONG if isinstance(error, TimeoutError) else _FAILED)
            finally:
                if watch is not None:
                    watch.cancel()
                turn.done.set()

    def _has_python(self) -> bool:
        return "python" in self.names

    def _look(self, case: Case) -> int:
        until_s = time.monotonic() + self._limit_s
        for plugin in self._plugins:
            if isinstance(plugin, Script):
                plugin.expired = _after(until_s)
            code = plugin.look(case)
            if code:
                return code
        return 0


def _after(until_s: float) -> Callable[[], bool]:
    return lambda: time.monotonic() > until_s


def _interrupt(thread: threading.Thread) -> None:
    """Raise TimeoutError in a thread at its next Python instruction."""
    number: Any = ctypes.c_ulong(thread.ident or 0)
    ctypes.pythonapi.PyThreadState_SetAsyncExc(number, ctypes.py_object(TimeoutError))
