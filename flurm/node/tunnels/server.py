"""The tunnel server's main loop. Its stdin is the listening socket, on which flurmd passes each tunnel's connection.

It is a child subreaper, so it knows what its sessions have left running, such as tmux. As an added step it exits when
it has had no child for `LINGER_S`. As the batch step of `flurm dev` it stays until the job is idle.
"""

import contextlib
import json
import os
import signal
import socket
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

from flurm.node.event_loop import wait_readable
from flurm.node.tunnels import idle, terminals
from flurm.node.tunnels.services import Jupyter, ServiceError, Sshd, connect_to_port
from flurm.node.tunnels.session import Session
from flurm.portable import kernel
from flurm.util.keepalive import enable_keepalive
from flurm.util.threads import background_thread
from protocol import tunnels
from protocol.tunnels import Greeting, TunnelRequest

LINGER_S, TICK_S, HANDSHAKE_TIMEOUT_S = 60.0, 0.5, 10.0
MAX_TUNNELS = 256


class TunnelServer:
    """The tunnels of one step, each of which has a child process."""

    def __init__(self, listener: socket.socket, settings: dict[str, Any]) -> None:
        """Serve with the settings of `flurm.node.tunnels.launch`."""
        self._listener, self._settings, self._node = listener, settings, settings["node"]
        self._directory = Path(settings["directory"])
        session = Session(environment=dict(os.environ), work_dir=str(Path.cwd()), shell=settings["shell"])
        self._sshd = Sshd(self._directory, session, self._node)
        self._jupyter = Jupyter(self._directory, session, self._node)
        self._tunnels: set[int] = set()
        self._timer = idle.IdleTimer(settings["idle_s"], time.monotonic()) if settings["idle_s"] else None
        self._notice = ""

    def run(self) -> None:
        """Serve until the step should end."""
        busy_s = time.monotonic()
        while True:
            if wait_readable([self._listener.fileno()], TICK_S):
                self._accept()
                busy_s = time.monotonic()
            if self._timer and self._tunnels:
                self._timer.note_activity(time.monotonic())
            if self._reap():
                busy_s = time.monotonic()
            if self._settings["idle_s"] is None and time.monotonic() > busy_s + LINGER_S:
                return
            if self._timer and self._is_idle(self._timer):
                return

    def _reap(self) -> bool:
        """Reap the children that have exited, and return whether any remain."""
        try:
            while pid := os.waitpid(-1, os.WNOHANG)[0]:
                self._tunnels.discard(pid)
                if pid == self._jupyter.pid:
                    self._jupyter.pid = 0
        except ChildProcessError:
            return False
        return True

    def _is_idle(self, timer: idle.IdleTimer) -> bool:
        job_id = self._settings["job_id"]
        if not timer.is_due(time.monotonic()) or not timer.record(idle.measure_cpu_ms(job_id), time.monotonic()):
            return False
        is_idle, notice = idle.confirm_idle(job_id, self._settings["idle_s"], self._settings["helper_environment"])
        if notice and notice != self._notice:
            _report(notice)
            self._notice = notice
        return is_idle

    def _accept(self) -> None:
        """Take a connection from flurmd and start its tunnel."""
        try:
            with self._listener.accept()[0] as channel:
                channel.settimeout(HANDSHAKE_TIMEOUT_S)
                data, fds, _, _ = socket.recv_fds(channel, tunnels.MAX_REQUEST_BYTES, 1)
            with socket.socket(fileno=fds[0]) as connection:
                connection.set_inheritable(False)
                self._start_tunnel(connection, json.loads(data))
        except (OSError, ValueError, IndexError) as error:
            _report(f"cannot open a tunnel: {error}")

    def _start_tunnel(self, connection: socket.socket, request: TunnelRequest) -> None:
        """Prepare the service, and fork the process that serves or refuses the tunnel."""
        try:
            serve = self._prepare(request)
        except (ServiceError, OSError) as error:
            serve = partial(_refuse, error)
        if pid := os.fork():
            self._tunnels.add(pid)
            return
        try:
            self._listener.close()
            # flurmd still has the connection until it has replied, so its mode must not change before.
            if wait_readable([connection.fileno()], HANDSHAKE_TIMEOUT_S) and connection.recv(1) == tunnels.PROCEED:
                connection.setblocking(True)
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                enable_keepalive(connection)
                try:
                    serve(connection)
                except ServiceError as error:
                    _refuse(error, connection)
        finally:
            os._exit(0)

    def _prepare(self, request: TunnelRequest) -> Callable[[socket.socket], None]:
        """Return the function that serves a tunnel in its own process. Raises ServiceError or OSError."""
        if len(self._tunnels) >= MAX_TUNNELS:
            raise ServiceError(f"the job has {MAX_TUNNELS} open tunnels; close some")
        self._directory.mkdir(0o700, exist_ok=True)
        if self._directory.lstat().st_uid != os.getuid():
            raise ServiceError(f"{self._directory} on node {self._node} belongs to another user")
        if request["service"] == tunnels.SSH:
            command, host_key = self._sshd.prepare(request["key"])
            greeting = Greeting(host_key=host_key, terminal_problem=terminals.describe_problem(self._node))
            return partial(_exec_sshd, self._sshd, command, greeting)
        if request["service"] == tunnels.JUPYTER:
            self._jupyter.start()
            return partial(_relay, self._jupyter.connect, {"token": self._jupyter.token})
        return partial(_relay, partial(connect_to_port, int(request["service"]), self._node), {})


def _greet(connection: socket.socket, greeting: Greeting) -> None:
    connection.sendall(f"{json.dumps(greeting)}\n".encode())


def _refuse(error: Exception, connection: socket.socket) -> None:
    _greet(connection, {"error": str(error)})


def _exec_sshd(sshd: Sshd, command: list[str], greeting: Greeting, connection: socket.socket) -> NoReturn:
    sshd.admit_locked_account()
    _greet(connection, greeting)
    os.dup2(connection.fileno(), 0)
    os.dup2(connection.fileno(), 1)
    os.execve(command[0], command, {})  # noqa: S606


def _relay(connect: Callable[[], socket.socket], greeting: Greeting, connection: socket.socket) -> None:
    """Copy data between a tunnel and a service until both directions have ended, or the tunnel is gone."""
    service = connect()
    service.setblocking(True)
    _greet(connection, greeting)
    replies = background_thread("copies a service's replies", lambda: _copy(service, connection))
    replies.start()
    _copy(connection, service)
    # A silent service must not keep the job active after the client has gone.
    while replies.is_alive() and not connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
        replies.join(TICK_S)


def _copy(source: socket.socket, target: socket.socket) -> None:
    """Copy one direction and pass on its end. An error ends both directions."""
    try:
        while data := source.recv(tunnels.CHUNK_BYTES):
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)
    except OSError:
        for end in (source, target):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


def _report(text: str) -> None:
    """Write a line to the job's output. A full disk must not end the sessions."""
    with contextlib.suppress(OSError):
        os.write(2, f"flurm: {text}\n".encode(errors="replace"))


def main() -> None:
    """Run the server with the settings in the argument."""
    listener = socket.socket(fileno=os.dup(0))
    with Path(os.devnull).open("rb") as null:
        os.dup2(null.fileno(), 0)
    kernel.become_subreaper()
    settings = json.loads(sys.argv[1])
    if settings["idle_s"] is None:  # An added step ends with its job, and must not change the DerivedExitCode.
        signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    TunnelServer(listener, settings).run()
