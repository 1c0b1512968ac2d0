"""The life of a step manager's process: one step after the other, of one user.

Forking a manager and warming its memory costs more than all else about a short job. So one whose step has left nothing
behind, no process and no open file, says so and rests, for `REST_S` at most, until the daemon has another step for it:

    to the daemon     {"event": "rests"}
    from the daemon   {"do": "manage", "step": "job00043.0.batch"}

How the step ended has to outlive a power cut, here or with a controller. A sync would hold up everybody who writes to
the same disk, so the report has `REPORTED_S` to get there first, and the daemon to forget the step.

Its memory may still hold what earlier steps had, and its tasks begin as copies of it: hence one user.
Standard library only.
"""

from __future__ import annotations

import contextlib
import fcntl
import gc
import json
import os
import resource
import socket
from pathlib import Path

from flurm.node import identity, spool
from flurm.node.extern_step import ExternStep
from flurm.node.loop import with_input
from flurm.node.srun_step import SrunStep
from flurm.node.stepd import StepManager
from flurm.portable import files, kernel
from flurm.portable.sockets import NO_SIGNAL

__all__ = ["manage_steps"]

REST_S = 10.0
REPORTED_S = 0.1
MOST_STEPS = 1000
_RESTS = b'{"event": "rests"}\n'


def manage_steps(spool_dir: Path, name: str, daemon: socket.socket) -> None:
    """Makes this process the manager of a step, and of those that the daemon names afterwards."""
    identity.ignore_signals()
    os.setsid()
    os.umask(0o077)
    kernel.adopt_orphans()
    identity.set_oom_score(-1000)
    at_first = _belongings()
    for left in reversed(range(MOST_STEPS)):
        directory = spool_dir / name
        is_clean, outlives_power = _manage(directory, daemon)
        gc.collect()
        rests = bool(left) and is_clean and _belongings() == at_first and _offer(daemon)
        if outlives_power:
            if rests:
                with_input([daemon.fileno()], REPORTED_S)
            with contextlib.suppress(FileNotFoundError):  # a controller knows
                spool.make_durable(directory, spool.STATUS)
        if not (rests and (name := _next_step(daemon))):
            return


def _manage(directory: Path, daemon: socket.socket) -> tuple[bool, bool]:
    """Locks a step and manages it to its end, unless it was started before. Whether another may follow, and whether
    this one's end is to outlive a power cut."""
    os.chdir(directory)
    lock = os.open(spool.LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    fcntl.flock(lock, fcntl.LOCK_EX)
    if os.access(spool.STARTED, os.F_OK):
        return False, False
    plan = spool.read_record(os.curdir, spool.PLAN)
    if plan is None:
        raise RuntimeError(
            f"step directory {directory} contains no launch plan (the file that tells the step daemon what to run)"
        )
    kind = SrunStep if "srun" in plan else ExternStep if plan.get("step") == "extern" else StepManager
    if "spank" in plan:
        from flurm.node.spank.steps import SrunStepWithPlugins, StepWithPlugins

        kind = SrunStepWithPlugins if "srun" in plan else StepWithPlugins
    manager = kind(plan, directory, daemon)
    manager.run()
    is_clean = manager.close()
    os.close(lock)
    os.chdir("/")
    return is_clean, manager.outlives_power


def _belongings() -> object:
    """What a step may have changed about this process."""
    return len(files.open_ones()), resource.getrlimit(resource.RLIMIT_NOFILE)


def _offer(daemon: socket.socket) -> bool:
    """Says that it rests; whether the daemon is there."""
    try:
        daemon.settimeout(REST_S)
        daemon.sendall(_RESTS, NO_SIGNAL)
    except OSError:
        return False
    return True


def _next_step(daemon: socket.socket) -> str:
    """Its name; empty where none comes. Orders that were too late for the last step are passed over."""
    with contextlib.suppress(OSError):
        while line := _line(daemon):
            if (order := json.loads(line))["do"] == "manage":
                return str(order["step"])
    return ""


def _line(daemon: socket.socket) -> bytes:
    """The next one, and no byte more: what follows is for the step. Empty where the daemon has gone."""
    line = b""
    while not line.endswith(b"\n"):
        if not (coming := daemon.recv(4096, socket.MSG_PEEK)):
            return b""
        line += daemon.recv(coming.find(b"\n") + 1 or len(coming))
    return line
