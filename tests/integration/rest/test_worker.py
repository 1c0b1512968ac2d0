"""Tests that the REST worker process sends what the controller would, and that its failures are contained."""

import contextlib
import http.client
import os
import re
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import Mock

import psutil
import pytest

from flurm.bridge.info import job_export
from flurm.client.connection import client_from_config
from flurm.config.discovery import REST_SOCKET
from flurm.otp.code import boot
from flurm.rest import operations, responses, tables
from flurm.web.auth import HttpUser
from flurm.web.rest_api import exchange as rest_exchange
from flurm.web.rest_api import routes as rest
from flurm.web.rest_api import worker_client as rest_worker
from flurm.web.rest_api.worker import messages
from flurm.web.rest_api.worker.server import NICE_INCREMENT
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import JobInfoRequest
from tests.support.rest.http_client import RestClient
from tests.support.rest.server import OTHER, SLURM, SLURMDB, USER, RestServer
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

JOB_COUNT = 12
JOBS, HISTORY = f"{SLURM}/jobs", f"{SLURMDB}/jobs?start_time=1&end_time=4000000000"
LISTINGS = [
    f"/{area}/v0.0.45/{operation.path}"
    for area, table in operations.AREAS.items()
    for operation in table
    if operation.method == "GET" and not re.search("{|ping|diag|reconfigure", operation.path)
]


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """Yield a controller with PrivateData=jobs, whose job listing is larger than a Unix socket's buffer."""
    with RestServer.running(tmp_path_factory.mktemp("rest"), '\n[flurm.slurm]\nPrivateData = "jobs"\n') as instance:
        for number in range(JOB_COUNT):
            instance.submit(name=f"jöb{number}", hold=True, tasks=1 + number % 3, argv=["x" * 60_000])
        instance.submit(OTHER, name="other")
        instance.client().request("DELETE", JOBS, {"user_name": OTHER})
        wait_until(lambda: instance.client().request("GET", HISTORY).json["jobs"])
        yield instance
    wait_until(lambda: not workers())


@pytest.fixture(autouse=True)
def _hand_everything_over(server, monkeypatch):
    set_threshold(monkeypatch, 0)
    monkeypatch.setattr(rest, "CHUNK_BYTES", 2000)
    monkeypatch.setattr(rest_worker, "MODERATE_REPLY_BYTES", 0)
    monkeypatch.setattr(rest_worker, "START_BACKOFF_S", 0)


def set_threshold(monkeypatch, size):
    monkeypatch.setattr(job_export, "MIN_JOBS", size)
    monkeypatch.setattr(rest_exchange, "MAX_IN_PROCESS_BYTES", dict.fromkeys(rest_exchange.MAX_IN_PROCESS_BYTES, size))


def workers():
    found = []
    for child in psutil.Process().children():
        with contextlib.suppress(psutil.NoSuchProcess):
            found += [child] if rest_worker.ENTRY_POINT in child.cmdline() else []
    return found


def kill_workers():
    for worker in workers():
        worker.kill()
    wait_until(lambda: not workers())


def local_client(server, user=USER):
    return RestClient(Path(server.config.state_dir, REST_SOCKET), server.token(user))


@contextlib.contextmanager
def stalled_listing(server):
    """Yield a response whose body the worker has begun to send and cannot finish."""
    client = local_client(server)
    with contextlib.closing(client.connection()) as connection:
        connection.request("GET", JOBS, headers={"X-SLURM-USER-TOKEN": client.token})
        response = connection.getresponse()
        assert response.read(1) == b"{"
        yield response


@pytest.mark.parametrize("accept", ["application/json", "application/yaml"])
@pytest.mark.parametrize("path", [*LISTINGS, HISTORY, "/slurm/v0.0.40/jobs", f"{SLURM}/job/999", f"{JOBS}?typo=1"])
def test_worker_sends_the_same_response_as_the_controller(server, monkeypatch, path, accept):
    def get():
        response = server.client().request("GET", path, headers={"Accept": accept})
        return response.status, re.sub(r"\b1\d{9}\b|127.0.0.1:\d+", "TIME OR PORT", response.text)

    with monkeypatch.context() as patch:
        patch.delattr(responses, "response_entries")
        from_worker = get()
    set_threshold(monkeypatch, 1 << 30)
    monkeypatch.setattr(responses, "_MIN_LISTING_RECORDS", 1 << 30)
    assert from_worker == get()


@pytest.mark.parametrize("path", [JOBS, HISTORY])
def test_private_jobs_stay_hidden(server, path):
    assert [job["name"] for job in server.client(OTHER).request("GET", path).json["jobs"]] == ["other"]


def test_slurm_client_never_gets_a_job_export(server):
    response = client_from_config(server.config).request(MessageType.REQUEST_JOB_INFO, JobInfoRequest())
    assert len(response.jobs) == JOB_COUNT + 1


def test_controller_encodes_no_job_records(server, monkeypatch):
    monkeypatch.delattr(job_export.JobEncoder, "encode")
    assert len(server.client(USER).request("GET", "/slurm/v0.0.41/jobs?flags=ALL").json["jobs"]) == JOB_COUNT


def test_request_without_token_is_refused(server):
    assert RestClient(server.config.http_port).request("GET", JOBS).status == 401


def test_small_reply_stays_in_the_controller(server, monkeypatch):
    monkeypatch.undo()
    monkeypatch.setattr(rest_worker, "MAX_REQUESTS", 0)
    monkeypatch.setattr(rest_worker, "RESERVED_REQUESTS", 0)
    assert server.client().request("GET", f"{SLURM}/nodes").status == 200


def test_no_rpc_is_repeated(server, monkeypatch):
    sent, ask = [], HttpUser.ask_packed
    monkeypatch.setattr(HttpUser, "ask_packed", lambda user, *rpc: sent.append(rpc[0]) or ask(user, *rpc))
    server.client().request("GET", f"{SLURM}/nodes")
    assert sent == [MessageType.REQUEST_NODE_INFO, MessageType.REQUEST_PARTITION_INFO]


def before_second_rpc(monkeypatch, action):
    """Call `action` when the worker asks for the partitions of a node listing."""
    ask = HttpUser.ask_packed

    def intercept(user, msg_type, *others):
        if msg_type == MessageType.REQUEST_PARTITION_INFO:
            action()
        return ask(user, msg_type, *others)

    monkeypatch.setattr(HttpUser, "ask_packed", intercept)


def test_failed_rpc_is_reported_through_the_worker(server, monkeypatch):
    def time_out():
        raise rest.PersistentRpcError(Errno.SLURM_PROTOCOL_SOCKET_IMPL_TIMEOUT)

    before_second_rpc(monkeypatch, time_out)
    assert server.client().request("GET", f"{SLURM}/nodes").status == 504


def test_connection_can_be_reused(server):
    with contextlib.closing(server.client().connection()) as connection:
        for _ in range(2):
            connection.request("GET", JOBS, headers={"X-SLURM-USER-TOKEN": server.token(USER)})
            assert connection.getresponse().read().endswith(b"}\n")


def test_http_1_0_gets_no_chunk_framing(server):
    with socket.create_connection(("127.0.0.1", server.config.http_port), 60) as sock, sock.makefile("rb") as stream:
        sock.sendall(
            f"GET {JOBS} HTTP/1.0\r\nHost: localhost\r\nX-SLURM-USER-TOKEN: {server.token(USER)}\r\n\r\n".encode()
        )
        assert re.fullmatch(rb'{"jobs":[^\r]*}\n', stream.read().partition(b"\r\n\r\n")[2])


def test_stalled_client_does_not_delay_others(server):
    with stalled_listing(server) as stalled:
        assert len(local_client(server).request("GET", JOBS).json["jobs"]) == JOB_COUNT
        assert stalled.read().endswith(b"}\n")


@pytest.mark.parametrize("limit", ["MAX_REQUESTS", "MAX_REPLY_BYTES"])
def test_full_worker_refuses_requests_until_a_client_disconnects(server, monkeypatch, limit):
    with stalled_listing(server):
        monkeypatch.setattr(rest_worker, limit, 1)
        assert local_client(server).request("GET", JOBS).status == 503
    wait_until(lambda: local_client(server).request("GET", JOBS).status == 200)


@pytest.mark.parametrize("limit", ["MAX_REQUESTS", "MAX_REPLY_BYTES"])
def test_moderate_replies_have_reserved_slots(server, monkeypatch, limit):
    monkeypatch.setattr(rest_worker, "MODERATE_REPLY_BYTES", 100_000)
    monkeypatch.setattr(rest_worker, limit, 0)
    assert [server.client(user).request("GET", JOBS).status for user in (USER, OTHER)] == [503, 200]


def test_no_export_is_built_while_too_many_await_the_worker(server, monkeypatch):
    server.client().request("GET", JOBS)
    waiting, resume, fetch = [], threading.Event(), rest_exchange.RestExchange.fetch

    def delay_handover(exchange, rpc):
        if exchange.reply_bytes and len(waiting) < rest_worker.MAX_EXPORTS:
            waiting.append(rpc)
            resume.wait(60)
        return fetch(exchange, rpc)

    monkeypatch.setattr(rest_exchange.RestExchange, "fetch", delay_handover)
    monkeypatch.setattr(job_export, "export_jobs", export := Mock(wraps=job_export.export_jobs))
    monkeypatch.setattr(rest_worker, "EXPORT_WAIT_S", 0.01)
    with ThreadPoolExecutor() as pool:
        admitted = [pool.submit(server.client().request, "GET", JOBS) for _ in range(rest_worker.MAX_EXPORTS)]
        wait_until(lambda: len(waiting) == len(admitted))
        status = server.client().request("GET", JOBS).status
        resume.set()
    assert (status, export.call_count) == (503, len(admitted))
    assert {future.result().status for future in admitted} == {200}


def test_stalled_clients_hold_no_export_slot(server):
    with contextlib.ExitStack() as stack:
        for _ in range(rest_worker.MAX_EXPORTS):
            stack.enter_context(stalled_listing(server))
        assert local_client(server).request("GET", JOBS).status == 200


def test_memory_error_fails_only_its_own_request(server, monkeypatch):
    encode = messages.encode
    with stalled_listing(server) as stalled:
        monkeypatch.setattr(messages, "encode", lambda message, size: encode(message, size and 1 << 60))
        response = local_client(server).request("GET", JOBS)
        assert response.status == 503 and "out of memory" in response.text
        assert stalled.read().endswith(b"}\n")


def test_broken_channel_fails_only_its_own_request(server, monkeypatch):
    with stalled_listing(server) as stalled:
        before_second_rpc(
            monkeypatch, lambda: monkeypatch.setattr(messages, "encode", Mock(side_effect=BrokenPipeError))
        )
        assert local_client(server).request("GET", f"{SLURM}/nodes").status == 500
        assert stalled.read().endswith(b"}\n")


@thorough_only
def test_stalled_client_is_disconnected(server, monkeypatch):
    monkeypatch.setattr(rest, "CLIENT_TIMEOUT_S", 0.2)
    with stalled_listing(server) as stalled:
        monkeypatch.setattr(rest_worker, "MAX_REQUESTS", 1)
        wait_until(lambda: local_client(server).request("GET", f"{SLURM}/licenses").status == 200)
        with pytest.raises(http.client.IncompleteRead):
            stalled.read()


def test_death_during_the_body_leaves_the_response_incomplete(server):
    with stalled_listing(server) as stalled:
        kill_workers()
        with pytest.raises(http.client.IncompleteRead):
            stalled.read()


def test_death_before_the_header_gives_an_error(server, monkeypatch):
    before_second_rpc(monkeypatch, kill_workers)
    response = server.client().request("GET", f"{SLURM}/nodes")
    assert response.status == 500 and "REST worker process exited" in response.json["errors"][0]["description"]


def test_hung_worker_is_killed(server, monkeypatch):
    def suspend():
        monkeypatch.setattr(rest_worker, "SILENCE_TIMEOUT_S", 0.1)
        workers()[0].suspend()

    kill_workers()
    before_second_rpc(monkeypatch, suspend)
    assert "without progress" in server.client().request("GET", f"{SLURM}/nodes").text
    wait_until(lambda: not workers())


@pytest.mark.parametrize("interpreter", ["/nonexistent", "false"])
def test_controller_converts_if_the_worker_cannot_start(server, monkeypatch, interpreter):
    kill_workers()
    monkeypatch.setattr(sys, "executable", interpreter)
    assert len(server.client(USER).request("GET", JOBS).json["jobs"]) == JOB_COUNT


def test_failed_start_is_retried_only_after_the_backoff(server, monkeypatch):
    kill_workers()
    monkeypatch.setattr(rest_worker, "START_BACKOFF_S", 1)
    monkeypatch.setattr(rest_worker, "_Worker", start := Mock(side_effect=OSError))
    # Stay in the past, so that no backoff remains for later tests.
    monkeypatch.setattr(rest_worker, "time", clock := Mock())
    attempts = []
    for now_s in (0, 0.5, 1):
        clock.monotonic.return_value = now_s
        assert local_client(server).request("GET", JOBS).status == 200
        attempts.append(start.call_count)
    assert attempts == [2, 2, 4]


def install_other_code(monkeypatch, directory):
    source = Path(tables.jobs.__file__).read_text().replace('Row("wckey", TEXT)', 'Row("upgraded", TEXT, "wckey")')
    (directory / "jobs.py").write_text(source)
    monkeypatch.setattr(tables, "__path__", [str(directory), *tables.__path__])
    return source


@thorough_only
def test_controller_converts_if_other_code_is_installed(server, monkeypatch, tmp_path):
    kill_workers()
    install_other_code(monkeypatch, tmp_path)
    assert "wckey" in server.client().request("GET", JOBS).json["jobs"][0]


def test_worker_starts_after_a_hot_upgrade_that_changes_only_a_comment(server, monkeypatch, tmp_path, request):
    kill_workers()
    (path := tmp_path / "jobs.py").write_text(source := Path(tables.jobs.__file__).read_text() + "# A comment.\n")
    monkeypatch.setattr(tables, "__path__", [str(tmp_path), *tables.__path__])
    request.addfinalizer(
        server.application.system.env.upgrader.loader.load({tables.jobs.__name__: (path, source)}).undo
    )
    monkeypatch.delattr(responses, "response_entries")
    assert server.client().request("GET", JOBS).status == 200


@thorough_only
def test_new_code_gets_a_new_worker_that_exits_when_idle(server, monkeypatch, tmp_path):
    kill_workers()
    with stalled_listing(server) as stalled:
        source = install_other_code(monkeypatch, tmp_path)
        monkeypatch.setitem(server.application.system.env.upgrader.loader._sources, tables.jobs.__name__, source)
        monkeypatch.setattr(server.application.system.env.upgrader, "reload_count", 1)
        monkeypatch.setattr(rest_worker, "IDLE_TIMEOUT_S", 0.01)
        assert "upgraded" in local_client(server).request("GET", JOBS).json["jobs"][0]
        assert b"upgraded" not in stalled.read()
    wait_until(lambda: not workers())


@thorough_only
def test_worker_exits_when_its_controller_is_gone():
    control, stdin = socket.socketpair()
    control.close()
    with stdin:
        subprocess.run(
            [sys.executable, "-P", boot.__file__, rest_worker.ENTRY_POINT], stdin=stdin, timeout=120, check=True
        )


def test_worker_has_low_priority(server):
    server.client().request("GET", JOBS)
    assert {worker.nice() for worker in workers()} == {min(os.nice(0) + NICE_INCREMENT, 19)}
