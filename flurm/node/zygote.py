"""The zygote: a small single-threaded process that forks step managers (`tenure`).

A daemon with threads must not fork, and starting an interpreter takes tens of milliseconds; this process is started
once, imports what a step manager needs and then only forks. A request is one message: the name of the step's
directory, and with it the manager's end of a socket pair to the daemon; or an order in JSON about a user's file
(`errands`) or an srun that waits (`stand_in`). There is no answer: the daemon sees on its own end what becomes of it.
The zygote ends with its daemon; the managers that it forked live on.
Standard library only.
"""

from __future__ import annotations

import gc
import json
import os
import signal
import socket
import sys
import traceback
from pathlib import Path

from flurm.node import file_limit
from flurm.node.errands import run_errand
from flurm.node.stand_in import STAND_IN, stand_in
from flurm.node.tenure import manage_steps
from flurm.portable.sockets import receive_message

REQUEST_BYTES = 1 << 16


def main() -> int:
    """`python -m flurm.node.zygote SPOOL FD [FILES]`: serves requests on the socket FD until its other end is closed.
    FILES is its soft limit of open files; a daemon that has run since before an upgrade names none."""
    spool, requests = Path(sys.argv[1]), socket.socket(fileno=int(sys.argv[2]))
    if sys.argv[3:]:
        file_limit.set_soft(int(sys.argv[3]))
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
                order = json.loads(request)
                carry_out = stand_in if order["do"] == STAND_IN else run_errand
                carry_out(order, handles[0], socket.socket(fileno=handles[1]))
            else:
                manage_steps(directory, request, socket.socket(fileno=handles[0]))
            status = 0
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(status)
    for handle in handles:
        os.close(handle)


if __name__ == "__main__":
    sys.exit(main())
