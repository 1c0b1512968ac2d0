"""The stepd's side of a `stop_sequence`: it starts the process, gives it the deadline, and collects what it reports."""

import contextlib
import json
import math
import os
import select
import signal
import socket
import time
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from flurm.node.event_loop import EventLoop, wait_readable
from flurm.node.stepd.helper_processes import fork_as_user_unconfined
from flurm.node.stepd.stop_sequence import StopSequence
from flurm.node.stepd.termination import StepTerminator
from flurm.portable.sockets import NO_SIGNAL
from flurm.unpacking import watch_records

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan

EXIT_TRAP_S = 5.0
"""How long a script's EXIT trap may run after its program has been killed for lack of time."""
MAX_REPORT_BYTES = 1 << 20


@dataclass
class StopFacts:
    """The events since a run was asked to stop. Times are those of the wall clock."""

    asked_s: float
    has_catcher: bool = False
    has_plain_program: bool = False
    kills_s: list[float] = field(default_factory=list)
    """When processes have died of the stop's signals."""
    interrupted: list[str] = field(default_factory=list)
    """The real paths of the files that those processes had open for writing."""
    crashes_s: list[float] = field(default_factory=list)
    """When a program died of another signal."""
    is_overdue: bool = False
    is_complete: bool = False

    def describe(self) -> str:
        """Say what the programs have done with the signal, or return "" if the step had only wrappers."""
        if self.is_overdue:
            return "the program did not exit in time after SIGTERM and was killed, so its save may be incomplete"
        if self.has_catcher:
            return f"the program caught SIGTERM, had {time.time() - self.asked_s:.0f} s to save, and exited"
        return "the program does not catch SIGTERM, so it stopped without saving" if self.has_plain_program else ""


class OrderlyStop:
    """The stop of one step. `facts` is None until the step is asked to stop."""

    def __init__(self, plan: StepPlan, loop: EventLoop, get_terminator: Callable[[], StepTerminator]) -> None:
        """Start nothing yet."""
        self._plan, self._loop, self._get_terminator = plan, loop, get_terminator
        self.facts: StopFacts | None = None
        self.has_begun = False
        self._channel: socket.socket | None = None
        self._pid, self._received = 0, bytearray()

    @property
    def is_running(self) -> bool:
        """Whether the sequence is under way."""
        return self._channel is not None

    def expect(self) -> None:
        """Note that the step has been told to stop with a signal of its own choice."""
        self.facts = self.facts or StopFacts(time.time())

    def begin(self) -> None:
        """Start the sequence, unless that has happened."""
        if self.has_begun:
            return
        self.expect()
        self.has_begun, terminator = True, self._get_terminator()
        parents = terminator.list_parents()
        spared = {terminator.epilog_pid, terminator.keeper_pid, *terminator.helper_pids}
        try:
            self._channel, theirs = socket.socketpair()
            with theirs:
                self._pid = fork_as_user_unconfined(
                    self._plan, lambda: _run_sequence(self._plan, parents, spared, theirs), theirs.fileno()
                )
        except OSError:
            self._close()
            return
        terminator.helper_pids.add(self._pid)
        self._loop.watch(self._channel.fileno(), select.POLLIN, self._read)

    def limit(self, grace_s: float) -> None:
        """Have the programs killed after `grace_s`. The earliest deadline wins."""
        if self._channel is not None:
            with contextlib.suppress(OSError):  # It has ended, or has many deadlines waiting.
                self._channel.send(b"%f\n" % (time.monotonic() + grace_s), NO_SIGNAL | socket.MSG_DONTWAIT)

    def _read(self, events: int) -> None:
        assert self._channel is not None and self.facts is not None
        try:
            data = self._channel.recv(65536)
        except ConnectionResetError:  # It has left a deadline unread.
            data = b""
        self._received += data
        while (end := self._received.find(b"\n")) >= 0:
            for name, value in json.loads(self._received.take_bytes(end + 1)).items():
                setattr(self.facts, name, getattr(self.facts, name) + value if isinstance(value, list) else value)
        if not data or len(self._received) > MAX_REPORT_BYTES:
            self._close()

    def _close(self) -> None:
        if self._channel is not None:
            self._loop.unwatch(self._channel.fileno())
            self._channel.close()
        self._channel = None
        self._get_terminator().helper_pids.discard(self._pid)
        if not (self.facts and self.facts.is_complete):  # The process has failed, so all get the signal at once.
            self._get_terminator().signal_termination()


class _Connection:
    """The sequence's end of the channel."""

    def __init__(self, channel: socket.socket) -> None:
        self._channel, self._deadline_s = channel, math.inf

    def sleep(self, duration_s: float) -> bool:
        if time.monotonic() < self._deadline_s and wait_readable([self._channel.fileno()], duration_s):
            deadlines_s = [*map(float, self._channel.recv(65536).split())] or [0]  # Without any, the stepd is gone.
            self._deadline_s = min(self._deadline_s, *deadlines_s)
        return time.monotonic() < self._deadline_s

    def report(self, **facts: object) -> None:
        self._channel.sendall(json.dumps(facts).encode() + b"\n", NO_SIGNAL)


def _run_sequence(plan: StepPlan, parents: Sequence[int], spared: Collection[int], channel: socket.socket) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # Those for the step are not meant for this one.
    StopSequence(parents, spared, connection := _Connection(channel), _list_logs(plan)).run()
    connection.report(is_complete=True)


def _list_logs(plan: StepPlan) -> set[str]:
    """Return the real paths of the files that the watcher of the job's directory knows to be no saves."""
    code = plan.get("run", {}).get("code")
    if code is None or (record := watch_records.read(Path(code["directory"]))) is None:
        return set()
    return {f"{os.path.realpath(code['directory'])}/{path}" for path in record.exempt or ()}
