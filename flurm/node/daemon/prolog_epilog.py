"""Execution of job prologs and epilogs, each in its own thread and once per run of a job.

The steps actor owns the runner and receives `PrologFinished` and `EpilogFinished`. A repeated request repeats the
result but not the script. A run is identified by job ID and restart count. A stopping flurmd waits for the scripts.
After a restart, an unfinished script runs again, as in slurmd, but a successful prolog does not (see `prolog_state`).
"""

import threading
import time
from collections import OrderedDict
from collections.abc import Callable

import msgspec
import structlog

from flurm.node import file_limit, prolog_state
from flurm.node.prolog_epilog import SPANK_MARKER, ProgramSettings
from flurm.node.spank.daemon_side import PluginCrashError, run_hook
from flurm.slurm.site_programs import run_site_programs
from flurm.util.threads import background_thread
from protocol.spank import strip_spank_options

MAX_REMEMBERED = 10_000
SLOW_THRESHOLD_S = 5.0

JobRun = tuple[int, int]

log = structlog.get_logger(__name__)


class PrologFinished(msgspec.Struct, frozen=True):
    """The result of a job's prolog. `failure` describes the error, or is None on success."""

    job_id: int
    restart_count: int
    failure: str | None
    is_node_fault: bool = True
    """False if a SPANK plugin crashed or hung, which fails only this job."""


class EpilogFinished(msgspec.Struct, frozen=True):
    """The result of a job's epilog. `failure` describes the error, or is None on success."""

    job_id: int
    failure: str | None


class PrologEpilogRunner:
    """The runner and tracker of this node's prologs and epilogs. Not thread-safe.

    `programs` returns the current settings, and `notify` receives the results.
    """

    def __init__(
        self, programs: Callable[[], ProgramSettings], notify: Callable[[object], None], spool_dir: str
    ) -> None:
        """Set up the running of this node's prologs and epilogs, with none started.

        `programs` returns the current settings. `notify` receives each `PrologFinished` and `EpilogFinished`.
        Successful prologs are recorded in `spool_dir`.
        """
        self.is_stopping = False
        """Whether flurmd is shutting down.

        No new epilog starts then, or a busy node could never stop. The controller repeats its request to the next
        flurmd.
        """
        self._spool_dir = spool_dir
        self._programs = programs
        self._notify = notify
        self._serial_lock = threading.Lock()
        self._slots = threading.Semaphore(file_limit.max_concurrent_scripts())
        self._prologs: OrderedDict[JobRun, PrologFinished | None] = OrderedDict()
        self._running_prologs: set[JobRun] = set()
        self._to_report: set[JobRun] = set()
        self._running_epilogs: set[int] = set()
        self._acknowledged_ends: OrderedDict[tuple[int, ...], None] = OrderedDict()

    def start_prolog(self, run: JobRun, environment: dict[str, str], *, report: bool = False) -> None:
        """Start a job's prolog unless it has already run. `PrologFinished` delivers the result.

        `report` means that the controller requested the prolog and needs the result, even if a launch has already
        started it.
        """
        if report:
            self._to_report.add(run)
        if run not in self._prologs and prolog_state.has_run(self._spool_dir, run[0], environment):
            self.mark_prolog_done(run)
        if run in self._prologs:
            result = self._prologs[run]
            if result is not None:
                self._notify(result)
            return
        put_bounded(self._prologs, run, None)
        self._running_prologs.add(run)
        programs = self._programs()

        def run_prolog() -> None:
            """Run the job's prolog, record a success in the spool, and deliver `PrologFinished`."""
            failure, plugin_crash = self._run("prolog", run[0], programs.prolog, environment, programs.prolog_timeout_s)
            if not (failure or plugin_crash):
                prolog_state.mark_done(self._spool_dir, run[0], environment)
            self._notify(PrologFinished(*run, failure or plugin_crash, is_node_fault=failure is not None))

        background_thread(f"runs the prolog of job {run[0]}", run_prolog).start()

    def on_prolog_finished(self, result: PrologFinished) -> bool:
        """Record a prolog's result and return whether it must be reported to the controller."""
        run = result.job_id, result.restart_count
        should_report = run in self._to_report
        self._running_prologs.discard(run)
        self._to_report.discard(run)
        put_bounded(self._prologs, run, result)
        return should_report

    def mark_prolog_done(self, run: JobRun) -> None:
        """Record that a job's prolog need not run, for example because an earlier flurmd ran it."""
        put_bounded(self._prologs, run, PrologFinished(*run, None))

    def skip_prolog(self, run: JobRun, environment: dict[str, str], *, persist: bool) -> None:
        """Record that a job started with no prolog configured, so that one added later does not run for it.

        `persist` also writes this to the spool, for a job with no batch step here to inform a later flurmd.
        """
        if run not in self._prologs:
            self.mark_prolog_done(run)
            if persist:
                prolog_state.mark_done(self._spool_dir, run[0], environment)

    def reset_prolog(self, run: JobRun) -> None:
        """Discard a finished prolog's result because it belonged to another job with the same ID."""
        if self._prologs.get(run) is not None:
            del self._prologs[run]
            self.discard_prolog_record(run[0])

    def discard_prolog_record(self, job_id: int) -> None:
        """Delete the spool's prolog record for a job that has ended on this node."""
        prolog_state.discard(self._spool_dir, job_id)

    def is_prolog_running(self, job_id: int) -> bool:
        """Return whether a prolog of the job is running."""
        return any(run[0] == job_id for run in self._running_prologs)

    def is_epilog_running(self, job_id: int) -> bool:
        """Return whether an epilog of the job is running."""
        return job_id in self._running_epilogs

    @property
    def is_busy(self) -> bool:
        """Whether any prolog or epilog is running."""
        return bool(self._running_prologs or self._running_epilogs)

    def start_epilog(self, job_id: int, environment: dict[str, str]) -> None:
        """Start a job's epilog unless it is running or flurmd is stopping. `EpilogFinished` follows."""
        if job_id in self._running_epilogs or self.is_stopping:
            return
        self._running_epilogs.add(job_id)
        programs = self._programs()

        def run_epilog() -> None:
            """Run the job's epilog and deliver `EpilogFinished`. A SPANK plugin crash is not a failure."""
            failure, _ = self._run("epilog", job_id, programs.epilog, environment, programs.epilog_timeout_s)
            self._notify(EpilogFinished(job_id, failure))

        background_thread(f"runs the epilog of job {job_id}", run_epilog).start()

    def on_epilog_finished(self, result: EpilogFinished) -> None:
        """Record that an epilog has finished."""
        self._running_epilogs.discard(result.job_id)

    def mark_end_acknowledged(self, end: tuple[int, ...]) -> None:
        """Record that a controller has acknowledged the end of a job's run, which needs no further epilog.

        `end` is (job ID, start time, restart count).
        """
        put_bounded(self._acknowledged_ends, end, None)

    def is_end_acknowledged(self, end: tuple[int, ...]) -> bool:
        """Return whether a controller acknowledged the end of the run (job ID, start time, restart count)."""
        return end in self._acknowledged_ends

    def _run(
        self, kind: str, job_id: int, patterns: tuple[str, ...], environment: dict[str, str], timeout_s: float | None
    ) -> tuple[str | None, str | None]:
        """Run the SPANK hook and the programs of a prolog or epilog, and return (failure, plugin crash).

        Each value is a description or None. The programs run even if the plugins fail.
        """
        started_s, failure, plugin_crash = time.monotonic(), None, None
        try:
            with self._serial_lock if self._programs().serial else self._slots:
                if patterns[:1] == (SPANK_MARKER,):
                    patterns, stack = patterns[1:], self._programs().spank
                    try:
                        if stack and not run_hook(stack, f"job_{kind}", environment, timeout_s):
                            failure = f"a required SPANK plugin has failed in job_{kind}()"
                    except PluginCrashError as error:
                        plugin_crash = str(error)
                failure = run_site_programs(patterns, strip_spank_options(environment), timeout_s) or failure
        except Exception as error:
            log.exception("unexpected error while running a prolog or epilog", program=kind, job=job_id)
            failure = repr(error)
        elapsed_s = time.monotonic() - started_s
        if failure or plugin_crash:
            log.error(f"{kind} failed", job=job_id, reason=failure or plugin_crash)
        elif elapsed_s > SLOW_THRESHOLD_S:
            log.info(f"{kind} was slow to finish", job=job_id, seconds=round(elapsed_s, 1))
        return failure, plugin_crash


def put_bounded[K, V](table: OrderedDict[K, V], key: K, value: V) -> None:
    """Store an entry and evict the oldest ones beyond `MAX_REMEMBERED`."""
    table[key] = value
    while len(table) > MAX_REMEMBERED:
        table.popitem(last=False)
