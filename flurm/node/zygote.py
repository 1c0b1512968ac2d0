"""The zygote: a small single-threaded process that forks stepds for flurmd.

A multithreaded daemon must not fork, and starting an interpreter takes tens of milliseconds. The zygote starts once,
imports the stepd's modules and then only forks. Each request is one message: either a step directory's name with the
stepd's end of a socket pair, or a JSON request for `user_file_ops`, `launch_reply_fallback`, `preparer` or
`tls_relay`. The zygote does not reply; flurmd sees the outcome on its end of the socket pair.

The zygote exits with flurmd, but its stepds keep running.
"""

import contextlib
import gc
import json
import os
import signal
import socket
import sys
import traceback
from pathlib import Path

from flurm.node import file_limit
from flurm.node.preparer import PREPARE_OP, run_preparer
from flurm.node.stepd.launch_reply_fallback import FALLBACK_REPLY_OP, run_reply_fallback
from flurm.node.stepd.main import run_stepd
from flurm.node.tunnels.tls_relay import RELAY_OP, run_relay
from flurm.node.user_file_ops import AGENT_OPS, WATCH_OP, load_agent, run_file_op
from flurm.portable.sockets import receive_message

REQUEST_BYTES = 1 << 16
_HELPERS = {FALLBACK_REPLY_OP: run_reply_fallback, RELAY_OP: run_relay, PREPARE_OP: run_preparer}


def main() -> int:
    """Run the zygote, which forks stepds and helpers for flurmd until flurmd closes the socket.

    Usage: `python -m flurm.node.zygote SPOOL FD [FILES]`. FD is the request socket, and FILES is the soft open file
    limit, which a flurmd started before an upgrade may omit.
    """
    spool, requests = Path(sys.argv[1]), socket.socket(fileno=int(sys.argv[2]))
    if sys.argv[3:]:
        file_limit.set_soft_limit(int(sys.argv[3]))
    os.setsid()
    os.chdir("/")
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    gc.disable()
    gc.freeze()
    while True:
        request, fds = receive_message(requests, REQUEST_BYTES, 2)
        if not request:
            return 0
        _fork_for_request(request.decode(), fds, requests, spool)


def _fork_for_request(request: str, fds: list[int], requests: socket.socket, directory: Path) -> None:
    """Fork a child that serves one request from flurmd, and close `fds` in the parent.

    A step name starts a stepd for that step in the spool `directory`. A JSON request performs a file operation as a
    user, or answers a launch RPC if flurmd dies first. The child closes the `requests` socket.
    """
    operation = json.loads(request) if request.startswith("{") else None
    if operation and operation["do"] in (WATCH_OP, *AGENT_OPS):
        with contextlib.suppress(ImportError):  # The child reports it.
            load_agent()  # Once for all children, if this node's files are read at all.
    try:
        pid = os.fork()
    except OSError as error:
        print(f"flurm zygote: cannot fork: {error}", file=sys.stderr, flush=True)
        pid = -1
    if pid == 0:
        status = 1
        try:
            requests.close()
            if operation and operation["do"] == WATCH_OP:
                from flurm.node.copies.watcher import run_watcher  # Imported late to keep the forks of stepds fast.

                run_watcher(operation, socket.socket(fileno=fds[0]))
            elif operation:
                _HELPERS.get(operation["do"], run_file_op)(operation, fds[0], socket.socket(fileno=fds[1]))
            else:
                run_stepd(directory, request, socket.socket(fileno=fds[0]))
            status = 0
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(status)
    for fd in fds:
        os.close(fd)


if __name__ == "__main__":
    sys.exit(main())
