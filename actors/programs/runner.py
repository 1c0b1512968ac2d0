"""Who runs the programs of `Cluster.programs`: beside the job manager, as node agents are beside the node manager.

The table says what is to run. `follow` compares it with what runs: what is new is begun, in order and at most
`AT_ONCE` of a kind; what is no longer in it is killed. An end is told as `Ended`; the job manager proposes it, and
again until the table no longer has the program, so that a proposal that is lost loses nothing. A controller that no
longer leads kills what it runs; the next leader begins it anew.

The processes themselves belong to the keeper (`actors.programs.keeper`), which is started with the first program and
whose death is told as `KeeperGone`: what ran is begun again, by a new one.
"""

from __future__ import annotations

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

from actors.programs import buffers
from flurm.bridge.buffers import calls
from flurm.bridge.jobs.programs import order_of
from flurm.config.records import Config
from flurm.core import pools
from flurm.core.around import mail
from flurm.core.around.programs import MAIL, TRIGGER, owner_of
from flurm.core.commands import BufferCallDone, ProgramDone
from flurm.core.records.buffers import Function
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import ProgramRun
from flurm.interpreter import interpreter_environment
from flurm.storage.errors import StorageError
from flurm.threads import helper

AT_ONCE = 64
AT_ONCE_FOR_A_USER = 16
"""Calls of one function of burst_buffer.lua: they may take a day, and are not to keep other users' waiting."""
AGAIN_S = 5.0
_OF_BUFFERS = frozenset(Function)
_KEEPER = Path(__file__).with_name("keeper.py")

log = structlog.get_logger(__name__)


class Ended(msgspec.Struct, frozen=True):
    """A program is over, or could not be begun."""

    run: int
    status: int = 0
    """As wait(2) gives it."""
    error: str | None = None
    output: str = ""
    answer: str = ""

    @property
    def never_began(self) -> bool:
        """Whether the keeper could not start it."""
        return (self.error or "").startswith("cannot run ")


class KeeperGone(msgspec.Struct, frozen=True):
    """The keeper of this number has ended, and its programs with it."""

    number: int


Line = tuple[str, int | None]
"""Where a program waits for its turn: its kind, and the user whose share it counts for."""
Tell = Callable[[Ended | KeeperGone], None]
Done = ProgramDone | BufferCallDone


class Keeper:
    """The keeper process, and two threads that talk with it; what a simulation puts in its place has the same
    methods."""

    def __init__(self, number: int, tell: Tell) -> None:
        self._number, self._tell = number, tell
        self._orders: SimpleQueue[dict[str, Any] | None] = SimpleQueue()
        self._process = subprocess.Popen(
            [sys.executable, "-P", "-S", str(_KEEPER)], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
            env=interpreter_environment() | {"LC_ALL": "C.UTF-8"}, start_new_session=True,
        )  # fmt: skip
        helper("sends commands to the script runner process", self._write).start()
        helper("reads results from the script runner process", self._read).start()

    def begin(self, order: dict[str, Any]) -> None:
        """Run a program."""
        self._orders.put(order)

    def end(self, run: int) -> None:
        """Kill it."""
        self._orders.put({"end": run})

    def close(self) -> None:
        """Kill all of them."""
        self._orders.put(None)

    def _write(self) -> None:
        assert self._process.stdin is not None
        try:
            while (order := self._orders.get()) is not None:
                self._process.stdin.write(json.dumps(order).encode() + b"\n")
                self._process.stdin.flush()
            self._process.stdin.close()
        except OSError as error:
            log.debug("cannot write to the script runner process", reason=str(error))

    def _read(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            self._tell(msgspec.json.decode(line, type=Ended))
        self._orders.put(None)
        self._process.wait()
        self._tell(KeeperGone(self._number))


class Programs:
    """What runs, of what is to run; `config` gives the configuration in force, `read_blob` the script of a job."""

    def __init__(
        self,
        config: Callable[[], Config],
        tell: Tell,
        make_keeper: Callable[[int, Tell], Keeper],
        read_blob: Callable[[str], bytes],
    ) -> None:
        self._config, self._tell, self._make_keeper, self._read_blob = config, tell, make_keeper, read_blob
        self._keeper: Keeper | None = None
        self._keepers = 0
        self._seen = 0
        self._waiting: defaultdict[Line, deque[int]] = defaultdict(deque)
        self._running: dict[int, tuple[ProgramRun, int]] = {}
        self._told: dict[int, tuple[Done, float]] = {}
        self._at_once: defaultdict[str, Counter[int]] = defaultdict(Counter)
        """The number of running programs by kind and by the uid of their queue."""

    def follow(self, cluster: Cluster) -> None:
        """Begin what is new in the table, kill what is gone from it."""
        wanted = cluster.programs
        for number in [number for number in self._running if number not in wanted]:
            if self._keeper is not None:
                self._keeper.end(number)
            self._is_over(number)
        for number in [number for number in self._told if number not in wanted]:
            del self._told[number]
        if self._seen < cluster.next_program:
            fresh = range(self._seen, cluster.next_program) if self._seen else sorted(wanted)
            for number in fresh:
                if number in wanted:
                    self._waiting[_line(wanted[number])].append(number)
            self._seen = cluster.next_program
        self._begin_waiting(cluster)

    def _begin_waiting(self, cluster: Cluster) -> None:
        if not any(self._waiting.values()) or not self._has_keeper():
            return
        for line, waiting in list(self._waiting.items()):
            kind, user = line
            while waiting and self._has_room(kind, user):
                run = cluster.programs.get(waiting.popleft())
                if run is not None:
                    self._at_once[kind][user or 0] += 1
                    self._begin(run, 0, cluster)
            if not waiting:
                del self._waiting[line]

    def _has_room(self, kind: str, user: int | None) -> bool:
        running = self._at_once[kind]
        if kind in _OF_BUFFERS:
            return running.total() < AT_ONCE and (user is None or running[user] < AT_ONCE_FOR_A_USER)
        return pools.admits(AT_ONCE, running, user or 0)

    def _begin(self, run: ProgramRun, place: int, cluster: Cluster) -> None:
        self._running[run.id] = (run, place)
        if run.kind == MAIL and run.arguments:
            words = mail.words_for(run.arguments)
            if words is None:
                self._tell(
                    Ended(
                        run.id,
                        error=f"mail recipient {run.arguments[-1]!r} is neither a user name nor an email address",
                    )
                )
                return
            run = msgspec.structs.replace(run, arguments=words)
        assert self._keeper is not None
        if run.kind not in _OF_BUFFERS:
            self._keeper.begin(order_of(run, place, cluster, self._config()))
            return
        function = Function(run.kind)
        try:
            asked = calls.of_job(function, run.job, cluster, self._read_blob) if run.job else calls.Asked(function)
            self._keeper.begin(buffers.order_of(asked, run.id, run.limit_s, cluster, self._config()))
        except (OSError, StorageError) as error:
            self._tell(Ended(run.id, error=str(error)))

    def ended(self, ended: Ended, cluster: Cluster, now_s: float) -> Done | None:
        """What is to be proposed now that a program has ended; None where more of its kind follow, or nobody waits."""
        known = self._running.get(ended.run)
        if known is None:
            return None
        run, place = known
        done: Done = ProgramDone(now_s=int(now_s), id=run.id, status=ended.status, error=ended.error)
        if run.kind in _OF_BUFFERS:
            job_id = run.job.id if run.job else None
            answer, _ = buffers.answered(run.kind, job_id, ended.answer, ended.status, ended.error)
            done = calls.command_of(Function(run.kind), run.id, answer, int(now_s))
            ended = msgspec.structs.replace(ended, error=done.failure)
        failed = bool(ended.status) or ended.error is not None
        _log_end(run, place, ended)
        if not failed and place + 1 < len(run.programs) and run.id in cluster.programs:
            self._begin(run, place + 1, cluster)
            return None
        self._is_over(run.id)
        if run.id in cluster.programs:
            self._told[run.id] = (done, now_s)
        self._begin_waiting(cluster)
        return done

    def is_unrunnable(self, ended: Ended) -> bool:
        """Whether this is the end of a program that the configuration names, and that the keeper could not begin."""
        run, _ = self._running.get(ended.run, (None, 0))
        is_the_sites = run is not None and run.kind != TRIGGER and run.kind not in _OF_BUFFERS
        return is_the_sites and ended.never_began

    def _is_over(self, number: int) -> None:
        run, _ = self._running.pop(number)
        self._at_once[run.kind] -= Counter([_line(run)[1] or 0])

    def untaken(self, now_s: float) -> list[Done]:
        """Ends that were told and are not written down: to be told again."""
        late = [done for done, told_s in self._told.values() if now_s - told_s >= AGAIN_S]
        for done in late:
            self._told[done.id] = (done, now_s)
        return late

    def keeper_gone(self, gone: KeeperGone) -> None:
        """A keeper has ended without being told to: what ran in it waits to begin again, in a new one."""
        if self._keeper is None or gone.number != self._keepers:
            return
        log.error(
            "script runner process exited; restarting the programs that it was running", programs=len(self._running)
        )
        self._keeper = None
        for number in sorted(self._running, reverse=True):
            self._waiting[_line(self._running[number][0])].appendleft(number)
            self._is_over(number)

    def stop(self) -> None:
        """Kill everything: another controller leads, or this one ends."""
        if self._keeper is not None:
            self._keeper.close()
        self._keeper = None
        self._seen = 0
        for kept in (self._waiting, self._running, self._told, self._at_once):
            kept.clear()

    def _has_keeper(self) -> bool:
        """Whether there is a keeper; one that cannot be started is tried again when the table is looked at again."""
        if self._keeper is None:
            self._keepers += 1
            try:
                self._keeper = self._make_keeper(self._keepers, self._tell)
            except OSError as error:
                log.error(
                    "cannot start the script runner process; site-configured programs cannot run", reason=str(error)
                )
        return self._keeper is not None


def _line(run: ProgramRun) -> Line:
    if run.kind in (MAIL, TRIGGER):
        return run.kind, owner_of(run)
    return run.kind, run.job.spec.user_id if run.job is not None and run.kind in _OF_BUFFERS else None


def _log_end(run: ProgramRun, place: int, ended: Ended) -> None:
    about = {
        "program": run.programs[place], "kind": run.kind, "job": run.job.id if run.job is not None else None,
        "status": ended.status,
    }  # fmt: skip
    if ended.status or ended.error is not None:
        log.error("site-configured program failed", reason=ended.error, printed=ended.output, **about)
    else:
        log.debug("site-configured program finished", **about)
