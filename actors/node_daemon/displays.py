"""`--x11`: a display on this node for a job, whose windows appear where its salloc or srun runs.

The controller asks for it with the job's prolog. It is a port on the loopback, as with ssh: each connection of the
job's user is joined with one to his salloc, which passes it on to his X server, and that one checks the cookie. A
display ends with its job, or with this daemon.
"""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from functools import partial

import structlog

from flurm.net import rpc
from flurm.net.ports import first_free, local_user_of
from flurm.net.splice import splice
from flurm.node.srun_spec import Display
from flurm.threads import helper
from protocol.auth import FrameSigner
from protocol.constants import MessageType, X11Flag
from protocol.errors import ProtocolError
from protocol.exchange import make_request
from protocol.hostlist import expand
from protocol.messages import NetForward, PrologLaunch, ReturnCode
from protocol.versions import Version

__all__ = ["Displays", "is_wanted"]

FIRST_PORT = 6000
NUMBERS = range(20, 120)
"""Above those that ssh takes first."""
OF_ONE_JOB, OF_ALL = 32, 128
"""Connections."""
PATIENCE_S = 5.0
_TRIED = (Version.V24_11, Version.V23_02, Version.V22_05)
"""Nobody says which release salloc is of. It hangs up on those that it does not know, and each knows one of these."""

log = structlog.get_logger(__name__)


def is_wanted(flags: int, job_nodes: str | None, node: str) -> bool:
    """Whether a job wants a display on this one of its nodes."""
    nodes = expand(job_nodes) if flags else []
    meant = nodes if flags & X11Flag.ALL else nodes[-1:] if flags & X11Flag.LAST else nodes[:1]
    return node in meant


class Displays:
    """Those of this node, by job; for many threads."""

    def __init__(self, signer: FrameSigner) -> None:
        self._signer = signer
        self._open: dict[int, tuple[Display, socket.socket]] = {}
        self._changed = threading.Condition()
        self._places = threading.Semaphore(OF_ALL)

    def open(self, job_id: int, uid: int, asked: PrologLaunch) -> None:
        """Give a job its display, unless it has one."""
        with self._changed:
            if job_id in self._open:
                return
            try:
                listener = first_free([FIRST_PORT + number for number in NUMBERS], "127.0.0.1")
            except OSError as error:
                log.error("cannot open an X11 display for the job", job=job_id, reason=str(error))
                return
            self._open[job_id] = Display(listener.getsockname()[1] - FIRST_PORT, asked.x11_magic_cookie or ""), listener
            self._changed.notify_all()
        helper("accepts a job's X11 connections", partial(self._accept, listener, job_id, uid, asked)).start()

    def of(self, job_id: int, *, waits: bool) -> Display | None:
        """A job's display; its first step may be here before the controller's word."""
        with self._changed:
            self._changed.wait_for(lambda: job_id in self._open, PATIENCE_S if waits else 0)
            return self._open[job_id][0] if job_id in self._open else None

    def close(self, job_id: int) -> None:
        """The job is over; its connections end with its programs."""
        with self._changed, contextlib.suppress(KeyError, OSError):
            self._open.pop(job_id)[1].shutdown(socket.SHUT_RDWR)

    def _accept(self, listener: socket.socket, job_id: int, uid: int, asked: PrologLaunch) -> None:
        own, versions = threading.Semaphore(OF_ONE_JOB), list(_TRIED)

        def serve(program: socket.socket) -> None:
            with program, self._places, contextlib.suppress(OSError, ProtocolError, rpc.Unreachable):
                self._pass_on(program, job_id, uid, asked, versions)
            own.release()

        with listener, contextlib.suppress(OSError):
            while True:
                program = listener.accept()[0]
                if local_user_of(program) == uid and own.acquire(blocking=False):
                    helper("forwards an X11 connection", partial(serve, program)).start()
                else:
                    program.close()

    def _pass_on(
        self, program: socket.socket, job_id: int, uid: int, asked: PrologLaunch, versions: list[Version]
    ) -> None:
        address = (asked.x11_alloc_host or "", asked.x11_alloc_port)
        wish = NetForward(job_id, port=asked.x11_target_port, target=asked.x11_target)
        for version in list(versions):
            request = make_request(
                MessageType.SRUN_NET_FORWARD, wish, version, self._signer, time.time(), restrict_uid=uid
            )
            with socket.create_connection(address, PATIENCE_S) as salloc, contextlib.suppress(rpc.NoAnswer):
                salloc.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                salloc.sendall(request)
                answer = rpc.answer_of(rpc.receive(salloc, time.monotonic() + PATIENCE_S, 1 << 16), address)
                versions[:] = [version]
                if answer.body == ReturnCode(0):
                    splice(program, salloc)
                return
