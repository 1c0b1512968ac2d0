"""A command in a warm process commits or leaves before anything that a second run would repeat."""

import subprocess
import sys

import pytest

from flurm.bridge import requests
from flurm.cli.warm import queries
from flurm.controller.gateway.routes import ROUTES
from protocol import code_snapshots, data_sets, extensions, notifications
from protocol.codec import encode_body
from protocol.constants import DbdMessageType, MessageType
from protocol.gateway import unsigned_frame
from protocol.job_output import JobOutputRequest
from protocol.messages.launch import ForwardData
from protocol.versions import NEWEST

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the warm process exists only on Linux")

WATCH = """
import os, socket, sqlite3, subprocess, sys
from pathlib import Path
from flurm.cli.warm import effects
from flurm.client import caller
from flurm.cli.common import control_request
from flurm.config.records import Config
from flurm.net import gateway_client, rpc
from protocol.gateway import unsigned_frame

class Stop(BaseException): pass
class Launcher(caller.Caller):
    may_run_again = True
    def commit(self): raise Stop("commits")
    def require_own_process(self): raise Stop("leaves")

sys.addaudithook(effects.watch)
caller.current = Launcher()
for statement in sys.argv[1:]:
    try:
        exec(statement)
        print("continues")
    except Stop as stop:
        print(stop)
"""
OUTCOMES = {
    "rpc.send(('127.0.0.1', 0), bytes(4) + unsigned_frame(65000, 0x2600, b''), timeout_s=1)": "commits",
    "gateway_client.GatewayClient([], None).request('GET', '/v1/new')": "commits",
    "control_request(Config(state_dir='.'), '/control/new', method='POST')": "commits",
    "socket.socket(socket.AF_UNIX).connect('missing')": "leaves",
    "subprocess.run(['touch', 'new'])": "leaves",
    "open('new', 'a')": "leaves",
    "os.open('new', os.O_CREAT)": "leaves",
    "os.mkdir('new')": "leaves",
    "os.rename('old', 'new')": "leaves",
    "Path('old').unlink()": "leaves",
    "sqlite3.connect('new')": "leaves",
    "input()": "leaves",
    "Path('/proc/self/environ').read_bytes()": "leaves",
    "Path('/proc/stat').read_text()": "continues",
    "Path('old').read_text()": "continues",
}


def test_effects_that_no_table_lists_are_stopped_before_they_happen(tmp_path):
    (tmp_path / "old").touch()
    argv = [sys.executable, "-c", WATCH, *OUTCOMES]
    result = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (result.stderr, dict(zip(OUTCOMES, result.stdout.split(), strict=False))) == ("", OUTCOMES)
    assert [path.name for path in tmp_path.iterdir()] == ["old"]


def test_no_query_is_a_request_that_the_controller_logs():
    served_by = {requests.TABLE[kind].served_by for kind in queries.RPCS if kind in requests.TABLE}
    assert served_by and requests.ServedBy.LEADER not in served_by


def frame_of(record):
    kind = MessageType.REQUEST_FORWARD_DATA
    return unsigned_frame(kind, NEWEST, encode_body(kind, record, NEWEST))


@pytest.mark.parametrize(
    ("request_", "is_query"),
    [
        (data_sets.ListData(), True),
        (data_sets.RemoveData("", "corpus", 1), False),
        (notifications.ListRequest(), True),
        (notifications.ProbeRequest("mail"), False),
        (JobOutputRequest(7, "stdout", 0), True),
        (extensions.CopyFiles(7, "", b""), False),
    ],
)
def test_requests_that_share_a_message_type_are_told_apart(request_, is_query):
    frame = frame_of(extensions.encode_request(request_))
    assert queries.is_query_frame(frame) == queries.is_query_http("POST", "/v1/controller", frame) == is_query


def test_unknown_or_malformed_request_is_a_change():
    assert not queries.is_query_frame(frame_of(ForwardData(f"{extensions.PREFIX}new", 0, b"")))
    assert not queries.is_query_frame(b"")
    assert not queries.is_query_http("POST", "/v1/accounting", unsigned_frame(DbdMessageType.DBD_ADD_QOS, NEWEST, b""))


def test_only_lookups_of_the_gateway_are_queries_whatever_their_body():
    change = unsigned_frame(MessageType.REQUEST_KILL_JOB, NEWEST, b"")
    paths = {route.path for route in ROUTES if queries.is_query_http(route.method, route.path, change)}
    assert paths == {"/v1/users", code_snapshots.LIMITS_PATH}
