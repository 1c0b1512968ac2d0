"""What the controller serves over HTTP: reading for whoever reaches the port, everything for who may use the socket."""

from __future__ import annotations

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
from flurm.web import app, page, rest
from tests.application.controllers import running
from tests.faults.daemons import Daemons
from tests.thorough import thorough_only

READING = {"GET", "HEAD"}
CHANGING = ("POST", "PUT", "PATCH", "DELETE")
EXPORTER = "flurm_prometheus_exporter"
FORWARDED = [
    {"X-Forwarded-For": ""},
    {"X-Forwarded-For": "", "X-Forwarded-Proto": "http"},
    {"X-Forwarded-For": "127.0.0.1"},
    {"X-Forwarded-For": "unix:"},
    {"Forwarded": ""},
    {"Forwarded": "for=127.0.0.1"},
    {"X-Real-IP": ""},
    {"X-Real-IP": "127.0.0.1"},
]
HANG_UP = struct.pack("ii", 1, 0)
"""SO_LINGER with which close() resets the connection."""


@pytest.fixture
def cluster() -> Iterator[Daemons]:
    with Daemons(embedded_node=False) as cluster:
        yield cluster


def answer(port: int, method: str, path: str, host: str = "127.0.0.1", **more) -> int:
    """The status with which the TCP port answers."""
    with contextlib.closing(http.client.HTTPConnection(host, port, timeout=60)) as connection:
        connection.request(method, path, **more)
        return connection.getresponse().status


def evaluation(marker: Path) -> str:
    """A request for the console that leaves a file behind where it is evaluated."""
    return json.dumps({"source": f"open({str(marker)!r}, 'w')"})


def test_no_route_that_everybody_reaches_changes_anything_but_the_forms_of_the_pages(tmp_path):
    with running(tmp_path) as application:
        port, system = application.config.http_port, application.system
        tracer = system.whereis("flurm_tracer")
        with_tokens = {route.path for route in rest.routes(system) if route.methods != READING}
        everybodys: list[Route] = [route for route in app.create(system).routes if route.path not in with_tokens]
        assert {"/", "/metrics", "/health"} <= {route.path for route in everybodys}
        for route in everybodys:
            assert route.methods == READING or route.path in page.FORMS, route.path
            refusals = [403 if route.path in page.FORMS else 405, 405, 405, 405]
            assert [answer(port, method, route.path) for method in CHANGING] == refusals, route.path

        owners: list[Route] = app.create_control(system).routes
        paths = {route.path for route in owners} - {route.path for route in everybodys}
        assert "/control/eval" in paths
        assert paths >= {route.path for route in owners if route.methods != READING}
        for path in paths:
            path = path.replace("{name}", "flurm_tracer")
            assert {answer(port, method, path) for method in (*CHANGING, *READING)} == {404}, path
        assert system.whereis("flurm_tracer") == tracer is not None


def test_the_exporter_knows_every_module_that_has_routes(tmp_path):
    with running(tmp_path) as application:
        routes = [*app.create(application.system).routes, *app.create_control(application.system).routes]
        modules = {route.endpoint.__module__ for route in routes}
        assert modules == set(prometheus_exporter.CODE)


def test_no_number_that_a_stranger_asks_for_ends_a_process(tmp_path):
    with running(tmp_path) as application:
        port, system = application.config.http_port, application.system
        tracer = system.whereis("flurm_tracer")
        found = [answer(port, "GET", f"/api/trace?limit={limit}") for limit in (-1, "9" * 30, "9" * 5000, "x", 5)]
        assert found == [200, 200, 400, 400, 200]
        assert system.whereis("flurm_tracer") == tracer is not None


def test_what_users_write_is_no_html_and_no_browser_runs_or_keeps_anything(cluster):
    cluster.client.submit("true", priority=0, name="<script>alert(1)</script>", comment="<b>")
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", cluster.http_port, timeout=60)) as connection:
        connection.request("GET", "/")
        found = connection.getresponse()
        shown = found.read().decode()
    assert "&lt;script&gt;alert(1)&lt;/script&gt;" in shown
    assert "<script>" not in shown
    assert "default-src 'none'" in found.headers["Content-Security-Policy"]
    assert (found.headers["X-Content-Type-Options"], found.headers["Cache-Control"]) == ("nosniff", "no-store")


def test_who_says_to_come_from_elsewhere_is_believed_nothing(cluster, tmp_path):
    for number, headers in enumerate(FORWARDED):
        marker = tmp_path / str(number)
        assert answer(cluster.http_port, "POST", "/control/eval", body=evaluation(marker), headers=headers) == 404
    assert list(tmp_path.iterdir()) == []


def test_a_request_whose_sender_has_hung_up_is_not_taken_for_the_owners(cluster, tmp_path):
    body = evaluation(tmp_path / "evaluated")
    request = f"POST /control/eval HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
    os.kill(cluster.controller.pid, signal.SIGSTOP)  # so that it looks at the connection when that has been reset
    try:
        with socket.create_connection(("127.0.0.1", cluster.http_port)) as connection:
            connection.sendall(request)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, HANG_UP)
    finally:
        os.kill(cluster.controller.pid, signal.SIGCONT)
    assert answer(cluster.http_port, "GET", "/health") == 200
    assert cluster.evaluate("6 * 7") == 42  # begun after the other, had that been begun
    assert list(tmp_path.iterdir()) == []


@thorough_only
def test_strangers_who_take_every_connection_and_thread_hold_up_neither_each_other_nor_the_owner(cluster):
    cluster.evaluate("sys.suspend('flurm_health_checker')")  # /health now takes its two seconds
    with contextlib.ExitStack() as strangers:
        for words in (b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n", b"GET /heal") * 200:
            stranger = socket.create_connection(("127.0.0.1", cluster.http_port))
            strangers.enter_context(stranger).sendall(words)
        assert answer(cluster.http_port, "GET", "/nowhere") == 404
        stopped = cluster.run("stop")
        assert (stopped.returncode, stopped.stdout) == (0, "stopped\n"), stopped.stderr


def test_without_http_host_this_host_alone_is_served(tmp_path):
    with running(tmp_path, slurmctld_host="127.0.0.2") as application:
        port = application.config.http_port
        assert answer(port, "GET", "/api/status") == answer(port, "GET", "/api/status", "localhost") == 200
        with pytest.raises(ConnectionRefusedError):
            answer(port, "GET", "/api/status", "127.0.0.2")


def test_http_host_names_another_address(tmp_path):
    with running(tmp_path, http_host="127.0.0.3") as application:
        port = application.config.http_port
        assert answer(port, "GET", "/api/status", "127.0.0.3") == 200
        with pytest.raises(ConnectionRefusedError):
            answer(port, "GET", "/api/status")


def test_the_control_socket_is_closed_to_others_from_the_moment_it_is_there(tmp_path, monkeypatch):
    modes = []
    bind = socket.socket.bind

    def bind_and_look(self, address):
        bind(self, address)
        if isinstance(address, str) and address.endswith("flurm.sock"):
            modes.append(stat.S_IMODE(Path(address).stat().st_mode))

    monkeypatch.setattr(socket.socket, "bind", bind_and_look)
    generous = os.umask(0)
    try:
        with running(tmp_path):
            assert modes == [0o600]
    finally:
        os.umask(generous)
