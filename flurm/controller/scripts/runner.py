"""Runs the programs listed in `Cluster.programs` on behalf of the hook runner actor.

`ProgramRunner.reconcile` compares that table with the running programs. It starts new entries in order, up to
`MAX_RUNNING_PER_KIND`, and kills those that were removed. Each exit is reported as a `ProgramResult`, which the job
manager proposes until the entry leaves the table, so a lost proposal is harmless. A controller that loses leadership
kills its programs, and the next leader restarts them.

The programs are children of the script runner process (`flurm.controller.scripts.scriptd`), which starts on first use.
If it dies, `ScriptdExited` is reported and a new one restarts them.
"""

import json
import subprocess
import sys
from collections import Counter, defaultdict, deque
from collections.abc import Callable
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import msgspec
import structlog

from flurm.bridge.burst_buffer import script_calls
from flurm.bridge.jobs.script_environment import build_script_request
from flurm.config.records import Config
from flurm.controller.scripts import burst_buffer
from flurm.core import pools
from flurm.core.commands import BufferCallDone, ProgramDone
from flurm.core.records.burst_buffer import BufferFunction
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import ProgramRun
from flurm.core.scripts import mail
from flurm.core.scripts.prolog_epilog import MAIL, TRIGGER, owner_of
from flurm.storage.errors import StorageError
from flurm.util.interpreter import interpreter_environment
from flurm.util.threads import background_thread

MAX_RUNNING_PER_KIND = 64
MAX_BUFFER_CALLS_PER_USER = 16
"""Applies to each burst_buffer.lua function. A call can take a day, and must not block other users' calls."""
RETRY_DELAY_S = 5.0
_BURST_BUFFER_KINDS = frozenset(BufferFunction)
_SCRIPTD_PATH = Path(__file__).with_name("scriptd.py")

log = structlog.get_logger(__name__)


class ProgramResult(msgspec.Struct, frozen=True):
    """The result of a site program that the controller ran or failed to start.

    `run` is the ID of the run, and `answer` the content of the program's result file.
    """

    run: int
    status: int = 0
    """The wait(2) status."""
    error: str | None = None
    output: str = ""
    answer: str = ""

    @property
    def failed_to_start(self) -> bool:
        """Whether the script runner could not start the program."""
        return (self.error or "").startswith("cannot run ")


class ScriptdExited(msgspec.Struct, frozen=True):
    """The process that runs the controller's site programs has exited, and its programs with it.

    `generation` distinguishes it from earlier and later such processes.
    """

    generation: int


QueueKey = tuple[str, int | None]
"""A queue of waiting programs: (kind, UID of the user whose share they count against)."""
EventCallback = Callable[[ProgramResult | ScriptdExited], None]
CompletionCommand = ProgramDone | BufferCallDone


class ScriptdClient:
    """A handle to the process that runs the controller's site programs, like slurmscriptd.

    It has a reader and a writer thread. If either fails, the process ends and its owner receives ScriptdExited instead
    of crashing, because one user's job may be the cause. The simulator's stand-in has the same methods.
    """

    def __init__(self, generation: int, on_event: EventCallback) -> None:
        """Start the process that runs site programs, and the threads that communicate with it.

        `on_event` receives each program's result on the reader thread, and finally a ScriptdExited tagged with
        `generation`.
        """
        self._generation, self._on_event = generation, on_event
        self._requests: SimpleQueue[dict[str, Any] | None] = SimpleQueue()
        self._process = subprocess.Popen(
            [sys.executable, "-P", "-S", str(_SCRIPTD_PATH)], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
            env=interpreter_environment() | {"LC_ALL": "C.UTF-8"}, start_new_session=True,
        )  # fmt: skip
        background_thread("sends commands to the script runner process", self._write).start()
        background_thread("reads results from the script runner process", self._read).start()

    def begin(self, request: dict[str, Any]) -> None:
        """Ask the script runner to start a program."""
        self._requests.put(request)

    def end(self, run_id: int) -> None:
        """Kill a running program without reporting its result."""
        self._requests.put({"end": run_id})

    def close(self) -> None:
        """Stop the script runner, which kills all of its programs."""
        self._requests.put(None)

    def _write(self) -> None:
        """Write queued requests to the script runner's stdin as JSON lines, and close it when asked to stop."""
        assert self._process.stdin is not None
        try:
            with self._process.stdin as stdin:
                while (request := self._requests.get()) is not None:
                    stdin.write(json.dumps(request).encode() + b"\n")
                    stdin.flush()
        except OSError as error:
            log.debug("cannot write to the script runner process", reason=str(error))

    def _read(self) -> None:
        """Pass each result from the script runner's stdout to the callback, and finally report its exit."""
        assert self._process.stdout is not None
        with self._process.stdout as stdout:
            try:
                for line in stdout:
                    self._on_event(msgspec.json.decode(line, type=ProgramResult))
            finally:
                self._requests.put(None)
                stdout.read()  # The process cannot exit while it is blocked on a full pipe.
                self._process.wait()
                self._on_event(ScriptdExited(self._generation))


class ProgramRunner:
    """Runs the site programs that the cluster state lists as due, such as MailProg or trigger programs.

    It keeps the running programs in line with `Cluster.programs`. `config` returns the current configuration, and
    `read_blob` a job's script.
    """

    def __init__(
        self,
        config: Callable[[], Config],
        on_event: EventCallback,
        make_scriptd: Callable[[int, EventCallback], ScriptdClient],
        read_blob: Callable[[str], bytes],
    ) -> None:
        """Prepare to run the controller's site programs. `make_scriptd` starts their parent on first use.

        `config` returns the current configuration, and `read_blob` a job's script by digest. `on_event` receives the
        programs' results and the exit of that parent process.
        """
        self._config, self._on_event, self._make_scriptd, self._read_blob = config, on_event, make_scriptd, read_blob
        self._scriptd: ScriptdClient | None = None
        self._generation = 0
        self._next_unseen_id = 0
        self._waiting: defaultdict[QueueKey, deque[int]] = defaultdict(deque)
        self._running: dict[int, tuple[ProgramRun, int]] = {}
        self._uncommitted: dict[int, tuple[CompletionCommand, float]] = {}
        self._running_counts: defaultdict[str, Counter[int]] = defaultdict(Counter)
        """The number of running programs by kind and by the uid of their queue."""

    def reconcile(self, cluster: Cluster) -> None:
        """Start the programs that are new in the cluster state, and kill those that were removed from it."""
        programs = cluster.programs
        for run_id in [run_id for run_id in self._running if run_id not in programs]:
            if self._scriptd is not None:
                self._scriptd.end(run_id)
            self._remove_running(run_id)
        for run_id in [run_id for run_id in self._uncommitted if run_id not in programs]:
            del self._uncommitted[run_id]
        if self._next_unseen_id < cluster.next_program:
            new_ids = range(self._next_unseen_id, cluster.next_program) if self._next_unseen_id else sorted(programs)
            for run_id in new_ids:
                if run_id in programs:
                    self._waiting[_queue_key(programs[run_id])].append(run_id)
            self._next_unseen_id = cluster.next_program
        self._start_queued(cluster)

    def _start_queued(self, cluster: Cluster) -> None:
        """Start as many waiting site programs as the per-kind and per-user limits allow, in queue order."""
        if not any(self._waiting.values()) or not self._ensure_scriptd():
            return
        for key, queue in list(self._waiting.items()):
            kind, user = key
            while queue and self._has_capacity(kind, user):
                run = cluster.programs.get(queue.popleft())
                if run is not None:
                    self._running_counts[kind][user or 0] += 1
                    self._start(run, 0, cluster)
            if not queue:
                del self._waiting[key]

    def _has_capacity(self, kind: str, user: int | None) -> bool:
        """Return whether another site program of this kind may start for the UID `user`, if there is one."""
        running = self._running_counts[kind]
        if kind in _BURST_BUFFER_KINDS:
            return running.total() < MAX_RUNNING_PER_KIND and (
                user is None or running[user] < MAX_BUFFER_CALLS_PER_USER
            )
        return pools.admits(MAX_RUNNING_PER_KIND, running, user or 0)

    def _start(self, run: ProgramRun, position: int, cluster: Cluster) -> None:
        """Start the program at index `position` of a run's program list."""
        self._running[run.id] = (run, position)
        if run.kind == MAIL and run.arguments:
            arguments = mail.sanitize_mail_args(run.arguments)
            if arguments is None:
                self._on_event(
                    ProgramResult(
                        run.id,
                        error=f"mail recipient {run.arguments[-1]!r} is neither a user name nor an email address",
                    )
                )
                return
            run = msgspec.structs.replace(run, arguments=arguments)
        assert self._scriptd is not None
        if run.kind not in _BURST_BUFFER_KINDS:
            self._scriptd.begin(build_script_request(run, position, cluster, self._config()))
            return
        function = BufferFunction(run.kind)
        try:
            script_call = (
                script_calls.build_job_call(function, run.job, cluster, self._read_blob)
                if run.job
                else script_calls.ScriptCall(function)
            )
            self._scriptd.begin(
                burst_buffer.build_run_request(script_call, run.id, run.limit_s, cluster, self._config())
            )
        except (OSError, StorageError) as error:
            self._on_event(ProgramResult(run.id, error=str(error)))

    def on_result(self, result: ProgramResult, cluster: Cluster, now_s: float) -> CompletionCommand | None:
        """Handle a program's exit and return the command to propose.

        Return None if the run is unknown or continues with its next program.
        """
        entry = self._running.get(result.run)
        if entry is None:
            return None
        run, position = entry
        command: CompletionCommand = ProgramDone(now_s=int(now_s), id=run.id, status=result.status, error=result.error)
        if run.kind in _BURST_BUFFER_KINDS:
            job_id = run.job.id if run.job else None
            call_result, _ = burst_buffer.parse_call_result(
                run.kind, job_id, result.answer, result.status, result.error
            )
            command = script_calls.result_to_command(BufferFunction(run.kind), run.id, call_result, int(now_s))
            result = msgspec.structs.replace(result, error=command.failure)
        failed = bool(result.status) or result.error is not None
        _log_result(run, position, result)
        if not failed and position + 1 < len(run.programs) and run.id in cluster.programs:
            self._start(run, position + 1, cluster)
            return None
        self._remove_running(run.id)
        if run.id in cluster.programs:
            self._uncommitted[run.id] = (command, now_s)
        self._start_queued(cluster)
        return command

    def is_unrunnable(self, result: ProgramResult) -> bool:
        """Return whether the result is a start failure of a program that the configuration names."""
        run, _ = self._running.get(result.run, (None, 0))
        is_configured = run is not None and run.kind != TRIGGER and run.kind not in _BURST_BUFFER_KINDS
        return is_configured and result.failed_to_start

    def _remove_running(self, run_id: int) -> None:
        """Forget a running site program, and stop counting it against its kind's and user's limits."""
        run, _ = self._running.pop(run_id)
        self._running_counts[run.kind] -= Counter([_queue_key(run)[1] or 0])

    def due_retries(self, now_s: float) -> list[CompletionCommand]:
        """Return the completion commands that are still uncommitted and due to be proposed again."""
        overdue = [command for command, proposed_s in self._uncommitted.values() if now_s - proposed_s >= RETRY_DELAY_S]
        for command in overdue:
            self._uncommitted[command.id] = (command, now_s)
        return overdue

    def on_scriptd_exit(self, event: ScriptdExited) -> None:
        """Requeue the programs of a script runner that exited unexpectedly."""
        if self._scriptd is None or event.generation != self._generation:
            return
        log.error(
            "script runner process exited; restarting the programs that it was running", programs=len(self._running)
        )
        self._scriptd = None
        for run_id in sorted(self._running, reverse=True):
            self._waiting[_queue_key(self._running[run_id][0])].appendleft(run_id)
            self._remove_running(run_id)

    def stop(self) -> None:
        """Kill all programs and reset, on loss of leadership or shutdown."""
        if self._scriptd is not None:
            self._scriptd.close()
        self._scriptd = None
        self._next_unseen_id = 0
        for table in (self._waiting, self._running, self._uncommitted, self._running_counts):
            table.clear()

    def _ensure_scriptd(self) -> bool:
        """Start the script runner if needed, and return whether it is running. The next `reconcile` retries."""
        if self._scriptd is None:
            self._generation += 1
            try:
                self._scriptd = self._make_scriptd(self._generation, self._on_event)
            except OSError as error:
                log.error(
                    "cannot start the script runner process; site-configured programs cannot run", reason=str(error)
                )
        return self._scriptd is not None


def _queue_key(run: ProgramRun) -> QueueKey:
    """Return the (kind, UID) of the queue in which a site program waits to start.

    The UID is None unless the run is a mail, a trigger or a job's burst buffer call.
    """
    if run.kind in (MAIL, TRIGGER):
        return run.kind, owner_of(run)
    return run.kind, run.job.spec.user_id if run.job is not None and run.kind in _BURST_BUFFER_KINDS else None


def _log_result(run: ProgramRun, position: int, result: ProgramResult) -> None:
    """Log the outcome of the site program at index `position` of `run`, as an error if it failed."""
    fields = {
        "program": run.programs[position], "kind": run.kind, "job": run.job.id if run.job is not None else None,
        "status": result.status,
    }  # fmt: skip
    if result.status or result.error is not None:
        log.error("site-configured program failed", reason=result.error, printed=result.output, **fields)
    else:
        log.debug("site-configured program finished", **fields)
