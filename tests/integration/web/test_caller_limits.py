"""No HTTP caller can use up the server's connections, threads or CPU time, or send it unbounded input."""

import asyncio
import socket
import threading
from contextlib import ExitStack, closing
from types import SimpleNamespace
from unittest.mock import Mock

import anyio
import pytest

from flurm.core.jobs import targets
from flurm.net.server import http_servers
from flurm.net.server.http_callers import VISITORS, Account, groups_of
from flurm.web import app, limits
from flurm.web.pages import render, render_queue
from tests.support.waiting import wait_until
from tests.support.web.harness import TIMEOUT_S, WebClient, make_site, token_of


@pytest.fixture
def web_ui(fresh_web_ui):
    fresh_web_ui.show(make_site())
    return fresh_web_ui


def server_state(web_ui):
    return web_ui.servers._servers[0].server.server_state


def send_request(web_ui, path: str) -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", web_ui.port), TIMEOUT_S)
    connection.sendall(f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    return connection


def test_abandoned_pages_are_not_rendered_and_do_not_block_the_probe(web_ui, monkeypatch):
    rendered, release, view_values = [], threading.Event(), render.view_values

    def slow_view(page, name):
        rendered.append(name)
        release.wait(TIMEOUT_S)
        return view_values(page, name)

    monkeypatch.setattr(render, "view_values", slow_view)
    try:
        with send_request(web_ui, "/"):
            wait_until(lambda: rendered)
            for _ in range(http_servers.MAX_CONNECTIONS + 20):
                send_request(web_ui, "/partitions").close()
            assert WebClient(web_ui.port).get("/health/live").status == 200
            wait_until(lambda: len(server_state(web_ui).tasks) == 1)
    finally:
        release.set()
    assert WebClient(web_ui.port).get("/nodes").status == 200
    assert rendered == ["jobs", "nodes"]


@pytest.mark.parametrize("is_logged_in", [False, True])
def test_busy_visitor_behind_a_proxy_evicts_only_its_own_connections(web_ui, monkeypatch, is_logged_in):
    monkeypatch.setattr(http_servers, "MAX_CONNECTIONS", 4)
    busy, token = {"X-Forwarded-For": "192.0.2.1"}, token_of(web_ui.env, "nobody")
    quiet = busy | {"Authorization": f"Bearer {token}"} if is_logged_in else {"X-Forwarded-For": "192.0.2.1, 192.0.2.2"}

    def get(connection, headers):
        connection.request("GET", "/partitions", headers=headers)
        return connection.getresponse().read()

    with ExitStack() as stack:
        oldest, *others = (stack.enter_context(closing(WebClient(web_ui.port).connect())) for _ in range(7))
        get(oldest, quiet)
        for connection in others:
            get(connection, busy)
        assert others[0].sock.recv(1) == b""
        assert get(oldest, quiet)


def test_local_visitors_are_told_apart_by_uid_and_remote_ones_by_network(monkeypatch):
    monkeypatch.setattr("flurm.net.server.http_callers.local_peer_uid_by_address", lambda peer, _: peer[1])

    def peer_of(*peer):
        info = {"socket": SimpleNamespace(family=socket.AF_INET6), "peername": peer, "sockname": ("192.0.2.9", 80)}
        return Account(SimpleNamespace(get_extra_info=info.get, is_closing=lambda: False)).caller[1]

    peers = [("127.0.0.5", 1001), ("::1", 1002), ("192.0.2.9", 1003), ("::ffff:192.0.2.1", 1), ("2001:db8::5:6", 1)]
    assert [peer_of(*peer) for peer in peers] == [1001, 1002, 1003, "192.0.2.1", "2001:db8::"]


def test_hung_metrics_block_neither_pages_nor_other_callers(web_ui, monkeypatch):
    begun, release = [], threading.Event()

    def hanging_metrics(collector):
        begun.append(collector)
        if len(begun) <= limits.THREADS_PER_CALLER:
            release.wait(TIMEOUT_S)
        return b""

    monkeypatch.setattr(app, "generate_latest", hanging_metrics)
    with ExitStack() as stack:
        stack.callback(release.set)
        for _ in range(50):
            stack.enter_context(send_request(web_ui, "/metrics"))
        wait_until(lambda: len(server_state(web_ui).tasks) == 50 and len(begun) >= limits.THREADS_PER_CALLER)
        assert WebClient(web_ui.port).get("/").status == 200
        assert WebClient(web_ui.port).get("/metrics", **{"X-Forwarded-For": "192.0.2.2"}).status == 200
        assert len(begun) == limits.THREADS_PER_CALLER + 1


@pytest.mark.parametrize("other", [(1001,), (VISITORS, "192.0.2.2", ""), (VISITORS, "192.0.2.1", "10.0.0.2")])
@pytest.mark.parametrize("module", [limits, render_queue])
def test_only_the_caller_who_used_the_cpu_waits(monkeypatch, module, other):
    clock = SimpleNamespace(now_s=0.0, worked_s=0.0)

    async def sleep(seconds):
        clock.now_s += seconds

    def work():
        clock.worked_s += 0.25

    async def wait_times():
        limiter, queue, waits_s = limits.CallerLimiter(), render_queue.RenderQueue(), []
        for caller in [(VISITORS, "192.0.2.1", "10.0.0.1")] * 60 + [other]:
            started_s = clock.now_s
            await (limiter.run(groups_of(caller), work) if module is limits else queue.run(caller, work))
            waits_s.append(clock.now_s - started_s)
        return waits_s

    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    monkeypatch.setattr(module, "work_time_s", lambda: clock.worked_s)
    monkeypatch.setattr(module, "anyio", Mock(wraps=anyio, sleep=sleep))
    assert asyncio.run(wait_times())[-2:] == [pytest.approx(0.25 / module.MAX_CPU_SHARE), 0]


@pytest.mark.parametrize(
    ("path", "status"),
    [
        ("/?q=" + "a" * limits.MAX_URL_BYTES, 414),
        ("/slurm/v0.0.40/jobs?" + "a&" * limits.MAX_QUERY_FIELDS, 414),
        ("/?user=" + "a," * 200, 400),
    ],
    ids=["URL", "parameters", "filter"],
)
def test_oversized_url_is_refused(web_ui, path, status):
    assert WebClient(web_ui.port).get(path).status == status


def test_oversized_headers_are_refused(web_ui, monkeypatch):
    monkeypatch.setattr(limits, "MAX_HEADER_BYTES", 1000)
    assert WebClient(web_ui.port).get("/", Cookie="a" * 1000).status == 431


@pytest.mark.parametrize(("path", "status"), [("/jobs/", 404), ("/?q=", 200)])
def test_task_range_beyond_max_array_size_is_not_expanded(web_ui, monkeypatch, path, status):
    monkeypatch.setattr(targets, "_ranges_to_mask", None)
    assert WebClient(web_ui.port).get(f"{path}1_[0-4000000]").status == status


@pytest.mark.parametrize(
    ("fields", "status", "message"),
    [
        ({"options": "--comment=" + "a" * 300_000}, 413, "The field “options” has more than"),
        ({"options": "--comment=" + "a" * 20_000}, 400, "The options exceed"),
        ({"options": "-w n[1-1000000]"}, 400, "--nodelist names more than"),
        ({"options": "--mem-bind=map_mem:" + "0*9999," * 100}, 400, "--mem-bind exceeds"),
        ({"script": "#SBATCH -x n[1-1000000]\ntrue"}, 400, "--exclude names more than"),
        ({"script": "#SBATCH -n1\n" * 2000 + "true"}, 400, "directives exceed"),
        ({"script": "#\n" * 100_001}, 400, "lines; use sbatch"),
    ],
    ids=["field", "options", "nodelist", "mem-bind", "exclude", "directives", "lines"],
)
def test_oversized_submission_is_refused(web_ui, fields, status, message):
    response = WebClient(web_ui.port, token_of(web_ui.env, "nobody")).post("/submit", {"script": "true"} | fields)
    assert (response.status, message in response.text) == (status, True)
