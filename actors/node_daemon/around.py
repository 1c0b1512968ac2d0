"""Prologs and epilogs of the node's jobs: each is run in a thread of its own, once for each run of a job.

The steps process owns this, asks, and is told by `PrologRan` and `EpilogRan`. What is asked for twice is told twice and
run once. A run of a job is its number and restart count. A daemon that is stopped waits for them. After a restart
one that was not seen to end is run again, as slurmd does; a prolog that has ended well is not (`prolog_notes`).
"""

from __future__ import annotations

import threading
import time
from collections import OrderedDict
from collections.abc import Callable

import msgspec
import structlog

from flurm.node import file_limit, prolog_notes
from flurm.node.programs import PLUGINS, Programs
from flurm.node.run_program import run_all
from flurm.node.spank.around import Broken, run_hook
from flurm.threads import helper
from protocol.spank import without_options

REMEMBERED = 10_000
LONG_S = 5.0

Run = tuple[int, int]

log = structlog.get_logger(__name__)


class PrologRan(msgspec.Struct, frozen=True):
    """A job's prolog is over; `failure` says what was wrong, None where nothing was."""

    job_id: int
    restart_count: int
    failure: str | None
    is_the_nodes_fault: bool = True
    """Not so where a plugin has crashed or hung: that costs this job alone."""


class EpilogRan(msgspec.Struct, frozen=True):
    """A job's epilog is over."""

    job_id: int
    failure: str | None


class Around:
    """`programs` gives what is configured now, `tell` takes what has happened; all methods are for one thread."""

    def __init__(self, programs: Callable[[], Programs], tell: Callable[[object], None], spool_dir: str) -> None:
        self.winds_down = False
        """Whether the daemon is to stop: it begins no epilog, which the controller asks the next one for. A busy node
        would never be without one."""
        self._spool_dir = spool_dir
        self._programs = programs
        self._tell = tell
        self._one_at_a_time = threading.Lock()
        self._places = threading.Semaphore(file_limit.most_programs())
        self._prologs: OrderedDict[Run, PrologRan | None] = OrderedDict()
        self._preparing: set[Run] = set()
        self._to_report: set[Run] = set()
        self._epilogs: set[int] = set()
        self._concluded: OrderedDict[tuple[int, ...], None] = OrderedDict()

    def prepare(self, run: Run, environment: dict[str, str], *, reported: bool = False) -> None:
        """Run a job's prolog, unless it has been; `PrologRan` comes when it is over. `reported`: the controller
        has asked for it by itself, be it while it runs for a launch, and is to be told."""
        if reported:
            self._to_report.add(run)
        if run not in self._prologs and prolog_notes.has_run(self._spool_dir, run[0], environment):
            self.take_as_prepared(run)
        if run in self._prologs:
            ran = self._prologs[run]
            if ran is not None:
                self._tell(ran)
            return
        _remember(self._prologs, run, None)
        self._preparing.add(run)
        programs = self._programs()

        def work() -> None:
            failure, broken = self._run("prolog", run[0], programs.prolog, environment, programs.prolog_timeout_s)
            if not (failure or broken):
                prolog_notes.note(self._spool_dir, run[0], environment)
            self._tell(PrologRan(*run, failure or broken, is_the_nodes_fault=failure is not None))

        helper(f"runs the prolog of job {run[0]}", work).start()

    def prepared(self, ran: PrologRan) -> bool:
        """Take note that a prolog is over; whether the controller is to be told."""
        run = ran.job_id, ran.restart_count
        is_reported = run in self._to_report
        self._preparing.discard(run)
        self._to_report.discard(run)
        _remember(self._prologs, run, ran)
        return is_reported

    def take_as_prepared(self, run: Run) -> None:
        """Its prolog has run under an earlier daemon."""
        _remember(self._prologs, run, PrologRan(*run, None))

    def go_without(self, run: Run, environment: dict[str, str], *, is_noted: bool) -> None:
        """It begins while the site has no prolog: one that is configured later is not to run under its feet.
        `is_noted`: no script of it will be here to tell a later daemon."""
        if run not in self._prologs:
            self.take_as_prepared(run)
            if is_noted:
                prolog_notes.note(self._spool_dir, run[0], environment)

    def unprepare(self, run: Run) -> None:
        """The prolog that has run under this name was another job's."""
        if self._prologs.get(run) is not None:
            del self._prologs[run]
            self.release(run[0])

    def release(self, job_id: int) -> None:
        """A job is ended here: no later daemon has to know of its prolog."""
        prolog_notes.forget(self._spool_dir, job_id)

    def is_preparing(self, job_id: int) -> bool:
        """Whether a prolog of a job runs."""
        return any(run[0] == job_id for run in self._preparing)

    def is_concluding(self, job_id: int) -> bool:
        """Whether an epilog of a job runs."""
        return job_id in self._epilogs

    @property
    def is_at_work(self) -> bool:
        """Whether any prolog or epilog runs."""
        return bool(self._preparing or self._epilogs)

    def conclude(self, job_id: int, environment: dict[str, str]) -> None:
        """Run a job's epilog, unless it runs; `EpilogRan` comes when it is over."""
        if job_id in self._epilogs or self.winds_down:
            return
        self._epilogs.add(job_id)
        programs = self._programs()

        def work() -> None:
            failure, _ = self._run("epilog", job_id, programs.epilog, environment, programs.epilog_timeout_s)
            self._tell(EpilogRan(job_id, failure))

        helper(f"runs the epilog of job {job_id}", work).start()

    def concluded(self, ran: EpilogRan) -> None:
        """Take note that an epilog is over."""
        self._epilogs.discard(ran.job_id)

    def forget(self, end: tuple[int, ...]) -> None:
        """A controller knows of this end of a job: it needs no further epilog."""
        _remember(self._concluded, end, None)

    def is_concluded(self, end: tuple[int, ...]) -> bool:
        """Whether a controller knows of this end of a job already."""
        return end in self._concluded

    def _run(
        self, what: str, job_id: int, patterns: tuple[str, ...], environment: dict[str, str], timeout_s: float | None
    ) -> tuple[str | None, str | None]:
        """What has failed, and what has become of plugins that are broken. Programs run whatever plugins do."""
        began_s, failure, broken = time.monotonic(), None, None
        try:
            with self._one_at_a_time if self._programs().serial else self._places:
                if patterns[:1] == (PLUGINS,):
                    patterns, stack = patterns[1:], self._programs().spank
                    try:
                        if stack and not run_hook(stack, f"job_{what}", environment, timeout_s):
                            failure = f"a required SPANK plugin has failed in job_{what}()"
                    except Broken as error:
                        broken = str(error)
                failure = run_all(patterns, without_options(environment), timeout_s) or failure
        except Exception as error:
            log.exception("unexpected error while running a prolog or epilog", program=what, job=job_id)
            failure = repr(error)
        took_s = time.monotonic() - began_s
        if failure or broken:
            log.error(f"{what} failed", job=job_id, reason=failure or broken)
        elif took_s > LONG_S:
            log.info(f"{what} was slow to finish", job=job_id, seconds=round(took_s, 1))
        return failure, broken


def _remember(table: OrderedDict, key: object, value: object) -> None:
    table[key] = value
    while len(table) > REMEMBERED:
        table.popitem(last=False)
