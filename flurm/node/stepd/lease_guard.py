"""The guard: a process that enforces the lease of one fenced step, and is the parent of its stepd.

A stepd can be busy for seconds, and it can be stopped or killed. The guard does nothing but read the lease, and freeze,
thaw or kill the step's processes. As a subreaper, it inherits them if the stepd dies, and kills them. If the guard
dies, the stepd kills them. Neither needs flurmd for this.

The guard tells the stepd until when the step may run. Beyond that time, the stepd waits in its `LeaseGate` and executes
no command or timer, so nothing that it does can thaw or start a process. If the guard is silent at that time, the
stepd freezes the step itself: a hung spool disk blocks both the renewals and the guard's reads.
"""

import contextlib
import os
import signal
import socket
import struct
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from flurm.node import spool
from flurm.node.error_numbers import ESLURMD_IO_ERROR
from flurm.node.event_loop import wait_readable
from flurm.node.lease_files import LeaseFile, lease_clock_s
from flurm.node.lease_state import Verdict
from flurm.node.stepd.freezer import STEP_VARIABLE, Freezer, step_marker
from flurm.node.stepd.run_clock import RunClock
from flurm.portable import kernel
from flurm.portable.sockets import has_hung_up

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan

POLL_INTERVAL_S, START_POLL_INTERVAL_S = 0.1, 0.02
GUARD_TIMEOUT_MS = 300
"""How often the stepd checks for an expiry, and how long it then waits for the guard. Both must fit in one second."""
REVOKED_FAILURE = {"stage": "lease", "error": "the run's lease was revoked", "wait_status": int(signal.SIGKILL)}
_NOTICE = struct.Struct("d")
_FROZEN, _KILLED = 0.0, -1.0
"""The notices that the guard sends in place of the time until which the step may run."""


class LeaseGate:
    """The stepd's connection to its guard."""

    def __init__(self, plan: StepPlan, channel: socket.socket) -> None:
        """Take the stepd's end of the connection. The gate is closed until the guard's first notice."""
        self._freezer, self.channel, self._until_s = Freezer(plan, os.getpid()), channel, _FROZEN

    def wait(self, clock: RunClock) -> bool:
        """Block, with `clock` paused, while the step is frozen.

        Return False if the step was killed. The stepd must then start none of the user's programs any more.
        """
        has_frozen = False
        while self._until_s != _KILLED:
            if lease_clock_s() >= self._until_s:
                clock.pause("frozen")
                while self._until_s != _FROZEN and not wait_readable([self.channel.fileno()], GUARD_TIMEOUT_MS / 1000):
                    self._freezer.freeze()
                    has_frozen = True
            elif not wait_readable([self.channel.fileno()], 0):
                if has_frozen:
                    self._freezer.thaw()
                clock.resume("frozen")
                return True
            notice = self.channel.recv(_NOTICE.size, socket.MSG_WAITALL)
            self._until_s = _NOTICE.unpack(notice)[0] if len(notice) == _NOTICE.size else _KILLED
        self._freezer.kill()
        with contextlib.suppress(OSError):
            self.channel.send(b"\0")  # From now on, the guard spares the stepd's cleanup processes.
        return False


def run_guarded(plan: StepPlan, spool_dir: Path, daemon: socket.socket, run_stepd: Callable[[LeaseGate], None]) -> None:
    """Wait for the step's lease, call `run_stepd` in a child process, and enforce the lease until that child exits."""
    try:
        lease = LeaseFile(spool_dir, plan["run"]["lease"])
    except FileNotFoundError:
        _record_revoked(plan)
        return
    with lease:
        lease.hold()
        while (verdict := lease.read().verdict(lease_clock_s(), is_running=False)) is Verdict.FREEZE:
            if has_hung_up(daemon):  # The next flurmd hands the step to a new stepd.
                return
            time.sleep(START_POLL_INTERVAL_S)
        if verdict is Verdict.KILL:
            _record_revoked(plan)
            return
        stepd_pid, channel = _fork_stepd(plan, run_stepd)
        freezer = Freezer(plan, stepd_pid)
        try:
            _enforce(lease, freezer, stepd_pid, channel)
        finally:
            freezer.kill()
            channel.close()


def _fork_stepd(plan: StepPlan, run_stepd: Callable[[LeaseGate], None]) -> tuple[int, socket.socket]:
    """Start the stepd, and return its PID and the guard's connection to it.

    The two share a session. Otherwise the kernel would continue the step's stopped processes when the stepd dies.
    """
    guard_end, stepd_end = socket.socketpair()
    if not (pid := os.fork()):
        try:
            guard_end.close()
            kernel.become_subreaper()
            plan["environment"][STEP_VARIABLE] = step_marker(plan)
            run_stepd(LeaseGate(plan, stepd_end))
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(0)
    stepd_end.close()
    guard_end.setblocking(False)
    with contextlib.suppress(PermissionError):
        os.nice(-20)  # The job must not be able to starve its guard.
    return pid, guard_end


def _enforce(lease: LeaseFile, freezer: Freezer, stepd_pid: int, channel: socket.socket) -> None:
    """Keep the step's processes in line with its lease until the stepd has exited."""
    verdict, sent = Verdict.RUN, None
    while not os.waitpid(stepd_pid, os.WNOHANG)[0]:
        state, previous = lease.read(), verdict
        if verdict is not Verdict.KILL:
            verdict = state.verdict(lease_clock_s(), is_running=verdict is Verdict.RUN)
        if verdict is Verdict.KILL:
            freezer.kill()
        elif verdict is Verdict.FREEZE:
            freezer.freeze()
        elif previous is Verdict.FREEZE:
            freezer.thaw()
        notice = {Verdict.RUN: state.until_s, Verdict.FREEZE: _FROZEN, Verdict.KILL: _KILLED}[verdict]
        if notice != sent:
            with contextlib.suppress(OSError):  # The stepd is stopped or gone.
                channel.send(_NOTICE.pack(notice))
                sent = notice
        if wait_readable([channel.fileno()], POLL_INTERVAL_S):  # The stepd has exited, or has killed the step.
            os.waitpid(stepd_pid, 0)
            return


def _record_revoked(plan: StepPlan) -> None:
    """Record in the spool that the step will never start."""
    spool.write_record(os.curdir, spool.STARTED, {})
    spool.write_record(os.curdir, spool.STATUS, REVOKED_FAILURE | {"slurm_rc": ESLURMD_IO_ERROR * ("srun" in plan)})
