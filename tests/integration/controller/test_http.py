"""HTTP access control: read-only on the TCP port, and full access on the control socket."""

import contextlib
import http.client
import json
import os
import signal
import socket
import stat
import struct
from collections.abc import Iterator
from pathlib import Path

import pytest
from starlette.routing import Route

from actors import prometheus_exporter
from flurm.web import app, routes
from flurm.web.rest_api import routes as rest
from tests.support.controller.in_process import running_controller
from tests.support.faults.daemons import Daemons
from tests.thorough import thorough_only

READ_METHODS = {"GET", "HEAD"}
WRITE_METHODS = ("POST", "PUT", "PATCH", "DELETE")
PROXY_HEADERS = [
    {"X-Forwarded-For": ""},
    {"X-Forwarded-For": "", "X-Forwarded-Proto": "http"},
    {"X-Forwarded-For": "127.0.0.1"},
    {"X-Forwarded-For": "unix:"},
    {"Forwarded": ""},
    {"Forwarded": "for=127.0.0.1"},
    {"X-Real-IP": ""},
    {"X-Real-IP": "127.0.0.1"},
]
LINGER_RESET = struct.pack("ii", 1, 0)
"""The SO_LINGER value that makes close() reset the connection."""


@pytest.fixture
def cluster() -> Iterator[Daemons]:
    with Daemons(embedded_node=False) as cluster:
        yield cluster


def http_status(port: int, method: str, path: str, host: str = "127.0.0.1", **kwargs) -> int:
    """Send a request to the TCP port and return the response status."""
    with contextlib.closing(http.client.HTTPConnection(host, port, timeout=60)) as connection:
        connection.request(method, path, **kwargs)
        return connection.getresponse().status


def make_eval_request(marker: Path) -> str:
    """Return the body of a console request that creates `marker` if it is evaluated."""
    return json.dumps({"source": f"open({str(marker)!r}, 'w')"})


def test_public_routes_are_read_only_except_web_forms(tmp_path):
    with running_controller(tmp_path) as application:
        port, system = application.config.http_port, application.system
        tracer = system.whereis("flurm_tracer")
        token_paths = {route.path for route in rest.routes(system) if route.methods != READ_METHODS}
        public_routes: list[Route] = [
            route for route in app.create_public_app(system).routes if route.path not in token_paths
        ]
        assert {"/", "/metrics", "/health"} <= {route.path for route in public_routes}
        for route in public_routes:
            assert route.methods == READ_METHODS or route.path in routes.FORMS, route.path
            refusals = [403 if route.path in routes.FORMS else 405, 405, 405, 405]
            assert [http_status(port, method, route.path) for method in WRITE_METHODS] == refusals, route.path

        control_routes: list[Route] = app.create_control_app(system).routes
        paths = {route.path for route in control_routes} - {route.path for route in public_routes}
        assert "/control/eval" in paths
        assert paths >= {route.path for route in control_routes if route.methods != READ_METHODS}
        for path in paths:
            path = path.replace("{name}", "flurm_tracer")
            assert {http_status(port, method, path) for method in (*WRITE_METHODS, *READ_METHODS)} == {404}, path
        assert system.whereis("flurm_tracer") == tracer is not None


def test_exporter_lists_every_module_with_routes(tmp_path):
    with running_controller(tmp_path) as application:
        routes = [*app.create_public_app(application.system).routes, *app.create_control_app(application.system).routes]
        modules = {route.endpoint.__module__ for route in routes}
        assert modules == set(prometheus_exporter.APP_MODULES)


def test_invalid_trace_limit_crashes_no_actor(tmp_path):
    with running_controller(tmp_path) as application:
        port, system = application.config.http_port, application.system
        tracer = system.whereis("flurm_tracer")
        statuses = [
            http_status(port, "GET", f"/api/trace?limit={limit}") for limit in (-1, "9" * 30, "9" * 5000, "x", 5)
        ]
        assert statuses == [200, 200, 400, 400, 200]
        assert system.whereis("flurm_tracer") == tracer is not None


def test_user_text_is_escaped_and_security_headers_are_set(cluster):
    cluster.client.submit("true", priority=0, name="<script>alert(1)</script>", comment="<b>")
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", cluster.http_port, timeout=60)) as connection:
        connection.request("GET", "/")
        response = connection.getresponse()
        html = response.read().decode()
    assert "&lt;script&gt;alert(1)&lt;/script&gt;" in html
    assert "<script>" not in html
    assert "default-src 'none'" in response.headers["Content-Security-Policy"]
    assert (response.headers["X-Content-Type-Options"], response.headers["Cache-Control"]) == ("nosniff", "no-store")


def test_proxy_headers_do_not_grant_control_access(cluster, tmp_path):
    for number, headers in enumerate(PROXY_HEADERS):
        marker = tmp_path / str(number)
        assert (
            http_status(cluster.http_port, "POST", "/control/eval", body=make_eval_request(marker), headers=headers)
            == 404
        )
    assert list(tmp_path.iterdir()) == []


def test_reset_tcp_connection_is_not_mistaken_for_control_socket(cluster, tmp_path):
    body = make_eval_request(tmp_path / "evaluated")
    request = f"POST /control/eval HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
    os.kill(cluster.controller.pid, signal.SIGSTOP)  # so that it sees the connection only after the reset
    try:
        with socket.create_connection(("127.0.0.1", cluster.http_port)) as connection:
            connection.sendall(request)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_RESET)
    finally:
        os.kill(cluster.controller.pid, signal.SIGCONT)
    assert http_status(cluster.http_port, "GET", "/health") == 200
    assert cluster.evaluate("6 * 7") == 42  # would start after the other evaluation, had that been accepted
    assert list(tmp_path.iterdir()) == []


@thorough_only
def test_connection_flood_blocks_neither_http_nor_control_socket(cluster):
    cluster.evaluate("sys.suspend('flurm_health_checker')")  # /health now blocks for two seconds
    with contextlib.ExitStack() as stack:
        for request in (b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n", b"GET /heal") * 200:
            connection = socket.create_connection(("127.0.0.1", cluster.http_port))
            stack.enter_context(connection).sendall(request)
        assert http_status(cluster.http_port, "GET", "/nowhere") == 404
        stopped = cluster.run("stop")
        assert (stopped.returncode, stopped.stdout) == (0, "stopped\n"), stopped.stderr


def test_http_listens_only_on_localhost_by_default(tmp_path):
    with running_controller(tmp_path, slurmctld_host="127.0.0.2") as application:
        port = application.config.http_port
        assert http_status(port, "GET", "/api/status") == http_status(port, "GET", "/api/status", "localhost") == 200
        with pytest.raises(ConnectionRefusedError):
            http_status(port, "GET", "/api/status", "127.0.0.2")


def test_http_host_sets_listen_address(tmp_path):
    with running_controller(tmp_path, http_host="127.0.0.3") as application:
        port = application.config.http_port
        assert http_status(port, "GET", "/api/status", "127.0.0.3") == 200
        with pytest.raises(ConnectionRefusedError):
            http_status(port, "GET", "/api/status")


def test_control_socket_is_private_from_creation(tmp_path, monkeypatch):
    modes = []
    bind = socket.socket.bind

    def bind_and_record_mode(self, address):
        bind(self, address)
        if isinstance(address, str) and address.endswith("flurm.sock"):
            modes.append(stat.S_IMODE(Path(address).stat().st_mode))

    monkeypatch.setattr(socket.socket, "bind", bind_and_record_mode)
    old_umask = os.umask(0)
    try:
        with running_controller(tmp_path):
            assert modes == [0o600]
    finally:
        os.umask(old_umask)
