"""X11 forwarding (`--x11`): a display on this node whose windows appear where salloc or srun runs.

The controller requests the display with the job's prolog. As with ssh, it is a loopback port. Each connection of the
job's user is forwarded through salloc to the user's X server, which checks the cookie. A display closes with its job or
with flurmd.
"""

import contextlib
import socket
import threading
import time
from collections.abc import Callable
from functools import partial

import structlog

from flurm.net import rpc
from flurm.net.ports import listen_on_first_free, local_peer_uid
from flurm.net.splice import splice
from flurm.net.transport import for_command
from flurm.node.launch.srun_spec import Display
from flurm.util.supervised_threads import ServiceThread
from flurm.util.threads import background_thread
from protocol.auth import FrameSigner
from protocol.constants import MessageType, X11Flag
from protocol.errors import ProtocolError
from protocol.exchange import make_request
from protocol.hostlist import expand
from protocol.messages import NetForward, PrologLaunch, ReturnCode
from protocol.tls_streams import split_pin
from protocol.versions import Version

FIRST_PORT = 6000
DISPLAY_NUMBERS = range(20, 120)
"""Above the numbers that ssh uses first."""
MAX_CONNECTIONS_PER_JOB, MAX_CONNECTIONS = 32, 128
TIMEOUT_S = 5.0
_CANDIDATE_VERSIONS = (Version.V24_11, Version.V23_02, Version.V22_05)
"""salloc's release is unknown. It closes the connection on an unknown version, and every release knows one of these."""

log = structlog.get_logger(__name__)


def wants_x11(flags: int, job_nodes: str | None, node: str) -> bool:
    """Return whether a job's --x11 flags request a display on this node."""
    nodes = expand(job_nodes) if flags else []
    selected = nodes if flags & X11Flag.ALL else nodes[-1:] if flags & X11Flag.LAST else nodes[:1]
    return node in selected


class X11Displays:
    """The forwarded X11 displays of this node, by job. Thread-safe."""

    def __init__(self, signer_for: Callable[[int], FrameSigner]) -> None:
        """Start with no X11 displays. `signer_for` signs the forwarding requests to a uid's salloc or srun."""
        self._signer_for = signer_for
        self._open: dict[int, tuple[Display, socket.socket]] = {}
        self._changed = threading.Condition()
        self._slots = threading.Semaphore(MAX_CONNECTIONS)

    def open(self, job_id: int, uid: int, launch: PrologLaunch) -> None:
        """Open a job's X11 display on a loopback port and start forwarding it, unless it has one."""
        with self._changed:
            if job_id in self._open:
                return
            try:
                listener = listen_on_first_free([FIRST_PORT + number for number in DISPLAY_NUMBERS], "127.0.0.1")
            except OSError as error:
                log.error("cannot open an X11 display for the job", job=job_id, reason=str(error))
                return
            self._open[job_id] = (
                Display(listener.getsockname()[1] - FIRST_PORT, launch.x11_magic_cookie or ""),
                listener,
            )
            self._changed.notify_all()
        ServiceThread("accepts a job's X11 connections", partial(self._accept, listener, job_id, uid, launch)).start()

    def get(self, job_id: int, *, wait: bool) -> Display | None:
        """Return a job's display, or None. With `wait`, wait briefly for the controller's request to open it."""
        with self._changed:
            self._changed.wait_for(lambda: job_id in self._open, TIMEOUT_S if wait else 0)
            return self._open[job_id][0] if job_id in self._open else None

    def close(self, job_id: int) -> None:
        """Close a job's display. Existing connections last until their programs exit."""
        with self._changed, contextlib.suppress(KeyError, OSError):
            self._open.pop(job_id)[1].shutdown(socket.SHUT_RDWR)

    def _accept(self, listener: socket.socket, job_id: int, uid: int, launch: PrologLaunch) -> None:
        """Accept X11 connections from the job's user and forward each in its own thread."""
        job_slots, versions = threading.Semaphore(MAX_CONNECTIONS_PER_JOB), list(_CANDIDATE_VERSIONS)

        def serve(connection: socket.socket) -> None:
            """Forward one X11 connection, then release its slot."""
            with connection, self._slots, contextlib.suppress(OSError, ProtocolError, rpc.UnreachableError):
                self._forward_to_salloc(connection, job_id, uid, launch, versions)
            job_slots.release()

        with contextlib.suppress(OSError):
            while True:
                connection = listener.accept()[0]
                if local_peer_uid(connection) != uid or not job_slots.acquire(blocking=False):
                    connection.close()
                    continue
                try:
                    background_thread("forwards an X11 connection", partial(serve, connection)).start()
                except RuntimeError as error:  # The system cannot start another thread.
                    log.warning("cannot forward an X11 connection", job=job_id, reason=str(error))
                    job_slots.release()
                    connection.close()
        listener.close()  # After any other exception, the restarted thread still needs it.

    def _forward_to_salloc(
        self, connection: socket.socket, job_id: int, uid: int, launch: PrologLaunch, versions: list[Version]
    ) -> None:
        """Relay an X11 connection to salloc, narrowing `versions` to the protocol version that it accepts."""
        address = (launch.x11_alloc_host or "", launch.x11_alloc_port)
        target, pin = split_pin(launch.x11_target)
        forward = NetForward(job_id, port=launch.x11_target_port, target=target)
        for version in list(versions):
            request = make_request(
                MessageType.SRUN_NET_FORWARD, forward, version, self._signer_for(uid), time.time(), restrict_uid=uid
            )
            salloc = rpc.secure(socket.create_connection(address, TIMEOUT_S), address, for_command(pin), TIMEOUT_S)
            with salloc, contextlib.suppress(rpc.NoResponseError):
                salloc.sendall(request)
                response = rpc.decode_response(rpc.receive(salloc, time.monotonic() + TIMEOUT_S, 1 << 16), address)
                versions[:] = [version]
                if response.body == ReturnCode(0):
                    splice(connection, salloc)
                return
