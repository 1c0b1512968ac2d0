"""Runs the JobSubmitPlugins in order, on a worker thread and with a time limit.

Plugins run on the active leader before a command is built, so they are never replicated or replayed, and only the
connection handler waits for them. One thread runs them, much as Slurm runs them under a lock.

A request that exceeds `PLUGIN_TIMEOUT_S` is rejected: a Lua script is stopped, and an exception is raised in a Python
hook. A thread that stays blocked is abandoned, and the next request gets a new one with freshly loaded scripts. With
`MAX_ABANDONED_WORKERS` such threads, all requests are rejected until one exits.

The queue is bounded so that a slow script cannot occupy all handlers. If it is full, or a request has waited for
`QUEUE_TIMEOUT_S`, the request has no effect and the client is asked to retry.
"""

import ctypes
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import structlog

from flurm.bridge.context import Context
from flurm.bridge.jobs.job_submit_fields import ERROR, JobView, PluginResult
from flurm.bridge.jobs.privileged_fields import check_before_plugins
from flurm.config import Config, ConfigError
from flurm.controller.job_submit.lua_script import LuaScript
from flurm.controller.job_submit.plugins import AllPartitions, Logging, RequireTimeLimit, SubmitPlugin, SubmitRequest
from flurm.controller.job_submit.python_hook import PythonHook
from flurm.controller.job_submit.script import ScriptPlugin
from flurm.controller.rpc.admission_control import AdmissionControl
from flurm.core.records.jobs import Job
from flurm.otp import Overloaded
from flurm.slurm.sanitize import sanitize_record
from flurm.util.os_errors import describe_error
from flurm.util.supervised_threads import ServiceThread
from flurm.util.threads import format_thread_name
from protocol.errno import Errno
from protocol.messages import JobDescription
from protocol.versions import Version

PLUGIN_TIMEOUT_S = 5.0
GRACE_S = 1.0
QUEUE_TIMEOUT_S = 3.0
"""Together with `PLUGIN_TIMEOUT_S` and `GRACE_S`, this stays below the clients' 10-second timeout."""
MAX_QUEUED = 24
MAX_ABANDONED_WORKERS = 4
_NAME = "job submit plugins"
_FAILED_MESSAGE = "the site's job_submit plugin failed; contact an administrator"
_TIMEOUT_MESSAGE = "the site's job_submit script took too long; contact an administrator"

log = structlog.get_logger(__name__)


def check_submit_plugins(config: Config) -> None:
    """Raise ConfigError if the script of a configured job submit plugin cannot be loaded."""
    _load_plugins(config)


def _plugin_settings(config: Config) -> tuple[object, ...]:
    """Return the settings whose change requires the job submit plugins to be loaded again."""
    return config.job_submit_plugins, config.slurm_conf, config.lua_version, config.gres_spelling


def _load_plugins(config: Config) -> tuple[SubmitPlugin, ...]:
    """Create the plugins listed in JobSubmitPlugins, in order. Raises ConfigError."""
    return tuple(_load_plugin(name, config) for name in config.job_submit_plugins)


def _load_plugin(name: str, config: Config) -> SubmitPlugin:
    """Create the job submit plugin `name`, loading any script from the directory of slurm.conf.

    Raises ConfigError if the script cannot be loaded.
    """
    directory = Path(config.slurm_conf or config.source or "/etc/slurm/slurm.conf").parent
    try:
        match name:
            case "lua":
                return ScriptPlugin(directory / "job_submit.lua", partial(LuaScript, config=config))
            case "python":
                return ScriptPlugin(
                    directory / "job_submit.py", partial(PythonHook, gres_spelling=config.gres_spelling)
                )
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


class SubmitPluginChain:
    """A runner of the configured job submit plugins.

    `limit_s` bounds the run time per request, and `in_line_s` its wait in the queue, which holds `places` requests.
    """

    def __init__(
        self, limit_s: float = PLUGIN_TIMEOUT_S, in_line_s: float = QUEUE_TIMEOUT_S, places: int = MAX_QUEUED
    ) -> None:
        """Set the limits for the job submit plugins, which are loaded on the first request.

        `limit_s` bounds the run time per request, and `in_line_s` its wait in the queue, which holds `places` requests.
        """
        self._limit_s, self._queue_timeout_s = limit_s, in_line_s
        self._admission = AdmissionControl(places)
        self._lock = threading.Lock()
        self._worker: _Worker | None = None
        self._abandoned: list[_Worker] = []

    def run(
        self, record: JobDescription, job: Job | None, context: Context, component: int | None = None
    ) -> PluginResult:
        """Run all plugins on a submission, or on an update of `job`. They may modify `record`.

        `component` is the index within a heterogeneous job. Raises `Overloaded`.
        """
        if refusal := check_before_plugins(record, context, is_update=job is not None):
            return PluginResult(Errno[refusal.code.value], refusal.text)
        try:
            worker = self._get_worker(context.config)
        except ConfigError as error:
            log.error(
                "job_submit: cannot load the script; rejecting all job submissions and updates", reason=str(error)
            )
            return PluginResult(ERROR, _FAILED_MESSAGE, failure=str(error))
        if worker is None:
            return PluginResult(
                ERROR, _TIMEOUT_MESSAGE, failure="too many timed-out job_submit scripts are still running"
            )
        request = SubmitRequest(JobView(record, context, component), context, job)
        with self._admission.admit(_NAME, context.uid):
            item = worker.submit(request)
            if not item.done.wait(self._queue_timeout_s) and item.claim():
                raise Overloaded(_NAME, len(self._admission))
            is_done = item.done.wait(item.claimed_s + self._limit_s + GRACE_S - time.monotonic())
        if not is_done:
            log.error(
                "job_submit: the script timed out and cannot be interrupted; abandoning its thread", uid=context.uid
            )
            self._abandon(worker)
            return PluginResult(
                ERROR, _TIMEOUT_MESSAGE, failure="a job_submit script timed out and cannot be interrupted"
            )
        sanitize_record(record)  # Scripts can also write arbitrary bytes.
        client_shows_messages = request.job is None or context.version >= Version.V23_02
        return PluginResult(
            item.code,
            "\n".join(request.messages) if client_shows_messages and request.messages else None,
            request.failure,
        )

    def _get_worker(self, config: Config) -> _Worker | None:
        """Return the thread that runs the job submit plugins, replacing it if it is dead or outdated.

        Return None if too many earlier threads are still stuck in a script. Raises ConfigError.
        """
        with self._lock:
            self._abandoned = [abandoned for abandoned in self._abandoned if abandoned.is_alive]
            if len(self._abandoned) >= MAX_ABANDONED_WORKERS:
                return None
            worker = self._worker
            if worker is None or not worker.is_alive or worker.settings != _plugin_settings(config):
                if worker is not None:
                    worker.stop()
                worker = self._worker = _Worker(config, self._limit_s)
            return worker

    def _abandon(self, worker: _Worker) -> None:
        """Give up on a thread that is stuck in a job submit script, so the next request gets a new one."""
        with self._lock:
            if self._worker is worker:
                self._worker = None
                worker.stop()
                self._abandoned.append(worker)


class _WorkItem:
    """A job submission or update that is queued for the job submit plugins, and its return code."""

    def __init__(self, request: SubmitRequest) -> None:
        """Wrap a request for the job submit plugins. Its return code is an error until they have run."""
        self.request, self.code, self.done = request, ERROR, threading.Event()
        self.claimed_s = 0.0
        self._lock = threading.Lock()

    def claim(self) -> bool:
        """Claim this job submit request in order to run or cancel it. Return False if already claimed."""
        with self._lock:
            is_first = not self.claimed_s
            self.claimed_s = self.claimed_s or time.monotonic()
            return is_first


class _Worker:
    """A thread with its own job submit plugins. A timer interrupts Python hooks that run too long."""

    def __init__(self, config: Config, limit_s: float) -> None:
        """Load the job submit plugins and start the thread that runs them for up to `limit_s` per request.

        Raises ConfigError if a script cannot be loaded.
        """
        self.names, self.settings = config.job_submit_plugins, _plugin_settings(config)
        self._plugins = _load_plugins(config)
        self._limit_s = limit_s
        self._queue: SimpleQueue[_WorkItem | None] = SimpleQueue()
        self._thread = ServiceThread("runs job submit plugins", self._run)
        self._thread.start()

    @property
    def is_alive(self) -> bool:
        """Whether the thread for the job submit plugins is still running."""
        return self._thread.is_alive()

    def submit(self, request: SubmitRequest) -> _WorkItem:
        """Queue a request for the job submit plugins, and return the item on which to await the result."""
        item = _WorkItem(request)
        self._queue.put(item)
        return item

    def stop(self) -> None:
        """Make the job submit plugin thread exit after the queued requests."""
        self._queue.put(None)

    def _run(self) -> None:
        """Run the job submit plugins on each queued request until stopped. An exception rejects a request."""
        while (item := self._queue.get()) is not None:
            if not item.claim():
                continue
            timer = threading.Timer(self._limit_s, _interrupt, (self._thread,)) if self._has_python() else None
            if timer is not None:
                timer.name = format_thread_name("interrupts a job submit plugin that times out")
                timer.start()
            try:
                item.code = self._run_plugins(item.request)
            except BaseException as error:
                log.error("job_submit failed", reason=repr(error))
                item.request.failure = describe_error(error)
                item.request.messages.append(_TIMEOUT_MESSAGE if isinstance(error, TimeoutError) else _FAILED_MESSAGE)
            finally:
                if timer is not None:
                    timer.cancel()
                item.done.set()

    def _has_python(self) -> bool:
        """Return whether JobSubmitPlugins includes the `python` plugin."""
        return "python" in self.names

    def _run_plugins(self, request: SubmitRequest) -> int:
        """Run the job submit plugins in order, and return the first nonzero error code or 0."""
        deadline_s = time.monotonic() + self._limit_s
        for plugin in self._plugins:
            if isinstance(plugin, ScriptPlugin):
                plugin.expired = _deadline_check(deadline_s)
            code = plugin.run(request)
            if code:
                return code
        return 0


def _deadline_check(deadline_s: float) -> Callable[[], bool]:
    """Return a function that reports whether the deadline has passed."""
    return lambda: time.monotonic() > deadline_s


def _interrupt(thread: threading.Thread) -> None:
    """Raise TimeoutError in a thread at its next Python instruction."""
    thread_id: Any = ctypes.c_ulong(thread.ident or 0)
    ctypes.pythonapi.PyThreadState_SetAsyncExc(thread_id, ctypes.py_object(TimeoutError))
