"""The zygote: a small single-threaded process that forks a step manager per step.

A daemon with threads must not fork, and starting an interpreter takes tens of milliseconds; this process is started
once, imports what a step manager needs and then only forks. A request is one message: the name of the step's
directory, and with it the manager's end of a socket pair to the daemon; or an order in JSON about a user's file
(`errands`). There is no answer: the daemon sees on its own end what becomes of it. The zygote ends with its daemon; the
managers that it forked live on.
Standard library only.
"""

from __future__ import annotations

import fcntl
import gc
import json
import os
import signal
import socket
import sys
import traceback
from pathlib import Path

from flurm.node import identity, spool
from flurm.node.errands import run_errand
from flurm.node.srun_step import SrunStep
from flurm.node.stepd import StepManager
from flurm.portable import kernel
from flurm.portable.sockets import receive_message

REQUEST_BYTES = 1 << 16


def main() -> int:
    """`python -m flurm.node.zygote SPOOL FD`: serves requests on the socket FD until its other end is closed."""
    spool, requests = Path(sys.argv[1]), socket.socket(fileno=int(sys.argv[2]))
    os.setsid()
    os.chdir("/")
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    gc.disable()
    gc.freeze()
    while True:
        request, handles = receive_message(requests, REQUEST_BYTES, 2)
        if not request:
            return 0
        _fork(request.decode(), handles, requests, spool)


def _fork(request: str, handles: list[int], requests: socket.socket, directory: Path) -> None:
    try:
        pid = os.fork()
    except OSError as error:
        print(f"flurm zygote: cannot fork: {error}", file=sys.stderr, flush=True)
        pid = -1
    if pid == 0:
        status = 1
        try:
            requests.close()
            if request.startswith("{"):
                run_errand(json.loads(request), handles[0], socket.socket(fileno=handles[1]))
            else:
                _manage(directory / request, socket.socket(fileno=handles[0]))
            status = 0
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(status)
    for handle in handles:
        os.close(handle)


def _manage(directory: Path, channel: socket.socket) -> None:
    """Locks a step for as long as this process lives and manages it to its end; nothing where it was started before."""
    _become_manager()
    os.chdir(directory)
    lock = os.open(spool.LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    fcntl.flock(lock, fcntl.LOCK_EX)
    if Path(spool.STARTED).exists():
        return
    plan = spool.read_record(Path(), spool.PLAN)
    if plan is None:
        raise RuntimeError(f"{directory} holds no plan")
    manager = SrunStep if "srun" in plan else StepManager
    manager(plan, directory, channel).run()


def _become_manager() -> None:
    for signum in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGPIPE, signal.SIGTSTP):
        signal.signal(signum, signal.SIG_IGN)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    os.setsid()
    os.umask(0o077)
    kernel.adopt_orphans()
    identity.set_oom_score(-1000)


if __name__ == "__main__":
    sys.exit(main())
