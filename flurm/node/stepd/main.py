"""The main loop of a stepd process, which runs successive steps of one user.

Forking a stepd and warming its memory is the largest cost of a short job. If a step leaves no process or open file
behind, the stepd reports that it is idle and waits up to `IDLE_TIMEOUT_S` for another step:

    to flurmd     {"event": "rests"}
    from flurmd   {"do": "manage", "step": "job00043.0.batch"}

A stepd serves only one user, because its memory may still hold data of earlier steps and tasks are forked from it.
"""

import contextlib
import fcntl
import gc
import json
import os
import resource
import socket
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from flurm.node import process_setup, spool
from flurm.node.event_loop import wait_readable
from flurm.node.stepd.extern_step import ExternStepd
from flurm.node.stepd.lease_guard import LeaseGate, run_guarded
from flurm.node.stepd.manager import Stepd
from flurm.node.stepd.srun_step import SrunStepd
from flurm.portable import files, kernel
from flurm.portable.sockets import NO_SIGNAL

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan


IDLE_TIMEOUT_S = 10.0
SYNC_DELAY_S = 0.1
MAX_STEPS = 1000
_IDLE_EVENT = b'{"event": "rests"}\n'


def run_stepd(spool_dir: Path, name: str, daemon: socket.socket) -> None:
    """Turn this process into a stepd and run the named step, then any further steps that flurmd assigns."""
    process_setup.ignore_signals()
    os.setsid()
    os.umask(0o077)
    kernel.become_subreaper()
    process_setup.set_oom_score(-1000)
    initial_state = _process_state()
    for remaining in reversed(range(MAX_STEPS)):
        directory = spool_dir / name
        is_clean, needs_sync = _run_step(directory, daemon)
        gc.collect()
        is_idle = bool(remaining) and is_clean and _process_state() == initial_state and _report_idle(daemon)
        # The result must survive a power failure, here or on a controller. A sync would delay every writer on this
        # disk, so first give flurmd a moment to report and purge the step.
        if needs_sync:
            if is_idle:
                wait_readable([daemon.fileno()], SYNC_DELAY_S)
            with contextlib.suppress(FileNotFoundError):  # A controller already has the result.
                spool.make_durable(directory, spool.STATUS)
        if not (is_idle and (name := _wait_for_next_step(daemon))):
            return


def _run_step(directory: Path, daemon: socket.socket) -> tuple[bool, bool]:
    """Lock a step and run it to completion, unless it was already started.

    Return (whether this process can be reused, whether the result must be synced).
    """
    os.chdir(directory)
    lock = os.open(spool.LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    fcntl.flock(lock, fcntl.LOCK_EX)
    if os.access(spool.STARTED, os.F_OK):
        return False, False
    plan = spool.read_plan(os.curdir)
    if plan is None:
        raise RuntimeError(
            f"step directory {directory} contains no launch plan (the file that tells the step daemon what to run)"
        )
    if "lease" in plan.get("run", ()):
        run_guarded(plan, directory.parent, daemon, partial(_run_fenced_step, plan, directory, daemon))
        return False, False
    stepd = _create_stepd(plan, directory, daemon)
    stepd.run()
    is_clean = stepd.close()
    os.close(lock)
    os.chdir("/")
    return is_clean, stepd.needs_durable_status


def _run_fenced_step(plan: StepPlan, directory: Path, daemon: socket.socket, gate: LeaseGate) -> None:
    """Run a step as the child of its lease guard. Such a stepd is not reused."""
    stepd = _create_stepd(plan, directory, daemon)
    stepd.obey_lease(gate)
    stepd.run()
    stepd.close()
    if stepd.needs_durable_status:
        with contextlib.suppress(FileNotFoundError):  # A controller already has the result.
            spool.make_durable(directory, spool.STATUS)


def _create_stepd(plan: StepPlan, directory: Path, daemon: socket.socket) -> Stepd:
    """Create the supervisor for a batch, srun or extern step, with a plugin host if it needs SPANK or PAM."""
    if "srun" not in plan and "tasks" in plan and plan["step"] == "extern":
        return ExternStepd(plan, directory, daemon)
    if "spank" in plan or plan.get("programs", {}).get("use_pam"):
        from flurm.node.spank.steps import SpankSrunStepd, SpankStepd

        return (SpankSrunStepd if "srun" in plan else SpankStepd)(plan, directory, daemon)
    if "srun" in plan:
        return SrunStepd(plan, directory, daemon)
    return Stepd(plan, directory, daemon)


def _process_state() -> object:
    """Return the open file count and limit, to detect whether a step changed this process."""
    return len(files.list_open_fds()), resource.getrlimit(resource.RLIMIT_NOFILE)


def _report_idle(daemon: socket.socket) -> bool:
    """Report that this stepd is idle, and return whether flurmd is still connected."""
    try:
        daemon.settimeout(IDLE_TIMEOUT_S)
        daemon.sendall(_IDLE_EVENT, NO_SIGNAL)
    except OSError:
        return False
    return True


def _wait_for_next_step(daemon: socket.socket) -> str:
    """Return the name of the next assigned step, or "" if none arrives. Late commands are skipped."""
    with contextlib.suppress(OSError):
        while line := _read_line(daemon):
            if (command := json.loads(line))["do"] == "manage":
                return str(command["step"])
    return ""


def _read_line(daemon: socket.socket) -> bytes:
    """Read exactly one command line from flurmd, leaving later data unread. Return b"" at EOF."""
    line = b""
    while not line.endswith(b"\n"):
        if not (peeked := daemon.recv(4096, socket.MSG_PEEK)):
            return b""
        line += daemon.recv(peeked.find(b"\n") + 1 or len(peeked))
    return line
