"""Slurm's /metrics endpoints on the controller's Slurm port.

Anyone may send these requests, so their cost is bounded: they take turns on a few background threads, and a page is
reused for ten times the CPU time that it took to build.
"""

import socket
import threading
import time
from http import HTTPStatus

from flurm.bridge.info.metrics import PAGES, SCHEDULER_PAGE, render_page
from flurm.config.records import bracket_ipv6
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.read_replica.view import ReplicaView
from flurm.core.outcome import is_super_user
from flurm.net.server.slurm_port_http import respond
from flurm.slurm.name_service import user_name
from flurm.util.threads import background_thread
from flurm.util.work_time import work_time_s
from protocol.auth import CredentialError, Identity
from protocol.versions import NEWEST

MAX_SCRAPES = 16
PAUSE_S = 0.01
REUSE_FACTOR = 10


class MetricsEndpoint:
    """Authorizes and answers scrapes of Slurm's metrics."""

    def __init__(self, env: ControllerEnvironment) -> None:
        """Start without cached pages or threads."""
        self._env = env
        self._slots, self._lock = threading.Semaphore(MAX_SCRAPES), threading.Lock()
        self._pages: dict[str, tuple[float, bytes]] = {}

    def submit(self, connection: socket.socket, path: str, headers: bytes) -> None:
        """Take over a connection and answer its scrape in the background."""
        if path != "/metrics" and path not in PAGES:
            respond(connection, HTTPStatus.NOT_FOUND)
        elif not self._env.published.is_active_leader:
            self._redirect(connection, path)
        elif not self._slots.acquire(blocking=False):
            respond(connection, HTTPStatus.SERVICE_UNAVAILABLE)
        else:
            try:
                background_thread("answers a metrics scrape", lambda: self._serve(connection, path, headers)).start()
            except RuntimeError:  # No thread could be started.
                self._slots.release()
                respond(connection, HTTPStatus.SERVICE_UNAVAILABLE)

    def _redirect(self, connection: socket.socket, path: str) -> None:
        leader = self._env.published.leader
        for entry in self._env.config.all_controllers if leader != self._env.config.member_name else ():
            if leader in (entry.name, address := f"{bracket_ipv6(entry.host)}:{entry.port}"):
                respond(connection, HTTPStatus.SEE_OTHER, location=f"http://{address}{path}")
                return
        respond(connection, HTTPStatus.SERVICE_UNAVAILABLE)

    def _serve(self, connection: socket.socket, path: str, headers: bytes) -> None:
        try:
            with self._lock:
                time.sleep(PAUSE_S)
                body = self._page(path) if self._is_authorized(headers) else None
            status = HTTPStatus.UNAUTHORIZED if body is None else HTTPStatus.OK
            respond(connection, status, body or b"", timeout_s=self._env.config.message_timeout)
        finally:
            connection.close()
            self._slots.release()

    def _is_authorized(self, headers: bytes) -> bool:
        env = self._env
        config = env.config
        is_private = config.private_data and not config.metrics_ignore_private_data
        if not (is_private or config.metrics_auth_users or config.owner_only):
            return True
        lines = (line.partition(":") for line in headers.decode("latin-1").split("\r\n"))
        values = {name.lower(): value.strip() for name, _, value in lines}
        token = values.get("x-slurm-user-token") or values.get("authorization", "").partition(" ")[2]
        try:
            uid = env.authority.check_access(env.authority.authenticate_token(token, env.clock.time())).uid
        except CredentialError:
            return False
        users = {name.strip() for name in (config.metrics_auth_users or "").split(",")} - {""}
        return is_super_user(env.published.cluster, uid) or user_name(uid) in users

    def _page(self, path: str) -> bytes:
        config = self._env.config
        if path not in PAGES:
            return "".join(f"{name}\n" for name in PAGES).encode()
        if not (config.metrics_type or "").endswith("openmetrics"):
            return b""
        expiry_s, body = self._pages.get(path, (0.0, b""))
        if time.monotonic() >= expiry_s:
            start_s = work_time_s()
            answer = self._env.read_replica.ask(_render_in_replica, path) if path != SCHEDULER_PAGE else None
            if answer is None or (body := answer.value) is None:
                body = render_page(path, self._env.service.make_context(Identity(0, 0), NEWEST, ("", 0)))
            self._pages[path] = time.monotonic() + REUSE_FACTOR * (work_time_s() - start_s), body
        return body


def _render_in_replica(view: ReplicaView, path: str) -> bytes:
    return render_page(path, view.make_context(NEWEST, 0, 0, int(time.time())))
