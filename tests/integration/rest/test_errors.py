"""Tests that rejected REST requests get an explanation and change nothing."""

import contextlib
import json
import re
import socket
import time
from pathlib import Path

import pytest
import yaml

from flurm.rest import operations, responses, versions
from flurm.web import auth
from flurm.web.rest_api import routes as rest
from tests.support.fd_polling import wait_readable
from tests.support.rest.http_client import RestClient
from tests.support.rest.server import OTHER, SLURM, SLURMDB, USER, submit_body
from tests.support.waiting import wait_until

SUBMIT = f"{SLURM}/job/submit"
YAML = {"Content-Type": "application/yaml"}
DOCS = (Path(__file__).parents[3] / "docs/reference/rest-endpoints.md").read_text()


def status_and_error(response) -> tuple[int, str]:
    """Return the HTTP status and the description of the first error."""
    return response.status, response.json["errors"][0]["description"]


def test_every_operation_requires_valid_token(server):
    port, expired = server.config.http_port, server.token("root", time.time() - 4000)
    for area, area_operations in operations.AREAS.items():
        for operation in area_operations:
            assert RestClient(port).request(operation.method, f"/{area}/v0.0.45/{operation.path}", {}).status == 401, (
                operation.route
            )
    assert "expired" in status_and_error(RestClient(port, expired).request("POST", SUBMIT, submit_body()))[1]
    cookie = {"Cookie": f"token={server.token(USER)}"}
    assert RestClient(port).request("POST", SUBMIT, submit_body(), cookie).status == 401


def test_error_without_errno_text_uses_its_description(server):
    tokenless = RestClient(server.config.http_port).request("GET", f"{SLURM}/ping")
    for response in (tokenless, server.client().request("GET", f"{SLURM}/nowhere")):
        (error,) = response.json["errors"]
        assert error["error"] == error["description"]


def test_cross_origin_request_is_rejected_despite_token(server):
    before = server.job_count()
    for origin in ("http://elsewhere.example", "null"):
        assert server.client().request("POST", SUBMIT, submit_body(), {"Origin": origin}).status == 403
    assert server.job_count() == before


@pytest.mark.parametrize(
    ("body", "status", "message"),
    [
        (b"{", 400, "as JSON"),
        (b"[" * 100_000, 400, "as JSON"),
        (b"\xff", 400, "as JSON"),
        (b"", 422, "expected a JSON object"),
        ({"script": "#!/bin/sh"}, 422, "either job or jobs"),
        (submit_body() | {"script": "true"}, 422, "#!"),
        (submit_body() | {"script": "#!/bin/sh\r\ntrue\r\n"}, 422, "DOS line breaks"),
        (submit_body(current_working_directory=None), 422, "expected current_working_directory"),
        (submit_body(environment=[]), 422, "Environment is missing"),
        (submit_body(tasks="many"), 422, "job/tasks: expected a whole number"),
        (submit_body(tasks=-1), 422, "job/tasks: expected a whole number"),
        (submit_body(cpus_per_task=70_000), 422, "to 65535"),
        (submit_body(time_limit={"set": True, "number": "x"}), 422, "job/time_limit"),
        (submit_body(name="a\0b"), 422, "NUL"),
        (submit_body(name={}), 422, "expected a string"),
        (submit_body(mail_type=["ENDE"]), 422, "did you mean 'END'"),
        (submit_body(memory_per_cpu=1, memory_per_node=1), 422, "not both"),
        (submit_body(user_id="no such user"), 422, "that exists on the controller's host"),
        (submit_body(crontab={"minute": "1"}), 422, "scrontab"),
        (submit_body(partition="nowhere"), 422, "invalid partition"),
        ({"script": "#!", "jobs": [{}, {"nodes": "x"}]}, 422, "jobs/1/nodes"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_invalid_submission_error_locates_problem(server, body, status, message):
    before = server.job_count()
    actual_status, description = status_and_error(server.client(USER).request("POST", SUBMIT, body))
    assert (actual_status, server.job_count()) == (status, before)
    assert message in description


def test_unknown_key_warning_suggests_closest_match(server):
    (warning,) = server.client(USER).request("POST", SUBMIT, submit_body(partiton="x")).json["warnings"]
    assert "did you mean 'partition'" in warning["description"]


def test_body_with_bom_is_accepted(server):
    body = json.dumps(submit_body(name="é"), ensure_ascii=False).encode("utf-8-sig")
    assert server.job(server.client(USER).request("POST", SUBMIT, body).json["job_id"])["name"] == "é"


def test_yaml_scalars_are_not_coerced(server):
    body = "script: |\n  #!/bin/sh\n  true\njob:\n  name: no\n  comment: 1.10\n  hold: yes\n  time_limit: 010\n"
    body += "  extra: null\n  environment: [A=1]\n  current_working_directory: /tmp\n"
    job = server.job(server.client(USER).request("POST", SUBMIT, body.encode(), YAML).json["job_id"])
    assert [job[key] for key in ("name", "comment", "hold", "extra")] == ["no", "1.10", True, ""]
    assert job["time_limit"]["number"] == 10


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b"job:\n  a: [", "in line"),
        (b"a: &x [1]\nb: *x", "replace *x"),
        (b"a: 1\n---\nb: 2", "one YAML document"),
        (b"[" * 99, "deep"),
        (b"a: \x00", "non-printable"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_invalid_yaml_error_gives_reason(server, body, message):
    status, description = status_and_error(server.client(USER).request("POST", SUBMIT, body, YAML))
    assert (status, message in description) == (400, True), description


def test_oversized_body_is_rejected(server, monkeypatch):
    monkeypatch.setattr(rest, "MAX_BODY_BYTES", 100)
    assert server.client().request("POST", SUBMIT, submit_body(comment="x" * 100)).status == 413


def test_unknown_path_method_or_object_gives_404_or_405(server):
    send = server.client().request
    assert status_and_error(send("GET", "/slurm/v0.0.39/ping")) == (
        404,
        f"unknown API path or version; supported versions are {', '.join(versions.BY_NAME)}",
    )
    assert status_and_error(send("POST", f"{SLURM}/ping")) == (405, "method not allowed; this path supports GET")
    for path in ("job/4711000", "node/n9", "partition/none", "reservation/none", "nothing"):
        assert send("GET", f"{SLURM}/{path}").status == 404, path


def test_docs_list_every_operation():
    rows = re.findall(r"^\| `/(\w+)/V/(\S+)` \| ([A-Z, ]+) \|", DOCS, re.MULTILINE)
    documented = {(area, f"{method} {path}") for area, path, methods in rows for method in methods.split(", ")}
    assert documented == {
        (area, operation.route) for area, area_operations in operations.AREAS.items() for operation in area_operations
    }


def test_unprivileged_user_cannot_change_cluster_or_accounts(server):
    for method, path, body in (
        ("POST", f"{SLURM}/node/n1", {"state": ["DRAIN"], "reason": "mine"}),
        ("POST", f"{SLURM}/new/node", {"node_conf": "NodeName=n9 State=FUTURE"}),
        ("DELETE", f"{SLURM}/node/n1", None),
        ("DELETE", f"{SLURM}/partition/secret", None),
        ("POST", f"{SLURM}/partitions", {"partitions": [{"name": "secret", "flags": ["HIDDEN_CLEAR"]}]}),
        ("POST", f"{SLURMDB}/config", {"qos": [{"name": "mine"}]}),
        ("POST", f"{SLURM}/reservation", {"users": [USER], "node_list": ["n1"], "duration": 9, "start_time": "now"}),
        ("GET", f"{SLURM}/reconfigure", None),
        ("POST", f"{SLURMDB}/accounts", {"accounts": [{"name": "mine"}]}),
        ("POST", f"{SLURMDB}/users", {"users": [{"name": USER, "administrator_level": ["Administrator"]}]}),
        ("DELETE", f"{SLURMDB}/qos/normal", None),
    ):
        response = server.client(USER).request(method, path, body)
        assert response.json["errors"][0]["error"] in ("Invalid user id", "Access/permission denied"), response.text


@pytest.mark.parametrize(
    ("user", "body", "message"),
    [
        (USER, {"nodes": "n1"}, "denied"),
        (None, {}, "specify the nodes"),
        (None, {"nodes": "n1", "next_state": ["IDLE"]}, "DOWN or RESUME"),
        (None, {"nodes": "n1", "next_state": ["RESUME"], "power_action": "none"}, "Invalid power action"),
    ],
)
def test_unauthorized_or_invalid_reboot_is_refused(server, user, body, message):
    response = (server.client(user) if user else server.client()).request("POST", f"{SLURM}/nodes/reboot", body)
    assert response.status >= 400 and message in response.text, response.text


def send_request_head(served, user: str, head: str) -> socket.socket:
    """Send only the head of a request as `user`, and return the socket, which has a small receive buffer."""
    connection = socket.socket()
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    connection.settimeout(120)
    connection.connect(("127.0.0.1", served.config.http_port))
    connection.sendall(f"{head}\r\nHost: x\r\nX-SLURM-USER-TOKEN: {served.token(user)}\r\n\r\n".encode())
    return connection


def test_stalled_requests_block_only_their_user(server, monkeypatch):
    monkeypatch.setattr(auth, "MAX_QUEUED_PER_USER", 2)
    monkeypatch.setattr(rest, "CLIENT_TIMEOUT_S", 600)
    with contextlib.ExitStack() as stack:
        unfinished = f"POST {SUBMIT} HTTP/1.1\r\nContent-Length: 9"
        stalled = [
            stack.enter_context(send_request_head(server, USER, unfinished))
            for _ in range(auth.MAX_CONCURRENT_PER_USER + 3)
        ]
        refused = wait_until(lambda: wait_readable(stalled, 0), 120)
        assert refused[0].recv(12) == b"HTTP/1.1 503"
        assert server.client(OTHER).request("GET", f"{SLURM}/nodes").status == 200
    wait_until(lambda: server.client(USER).request("GET", f"{SLURM}/nodes").status == 200, 120)


def test_slow_request_gets_408(server, monkeypatch):
    monkeypatch.setattr(rest, "CLIENT_TIMEOUT_S", 0.05)
    with send_request_head(server, USER, f"POST {SUBMIT} HTTP/1.1\r\nContent-Length: 9") as connection:
        assert connection.recv(12) == b"HTTP/1.1 408"


def test_client_that_reads_no_response_is_disconnected(server, monkeypatch):
    monkeypatch.setattr(rest, "CLIENT_TIMEOUT_S", 0.2)
    ended = []

    def endless_body(document):
        try:
            while True:
                yield b" " * rest.CHUNK_BYTES
        finally:
            ended.append(True)

    monkeypatch.setattr(responses, "stream_json", endless_body)
    with send_request_head(server, USER, f"GET {SLURM}/jobs HTTP/1.1"):
        wait_until(lambda: ended, 120)


def test_long_listing_is_chunked_into_one_valid_document(server, monkeypatch):
    monkeypatch.setattr(rest, "CHUNK_BYTES", 1000)
    monkeypatch.setattr(responses, "CHUNK_RECORDS", 2)
    ids = {server.submit() for _ in range(5)}
    response = server.client().request("GET", f"{SLURM}/jobs")
    assert response.headers["Transfer-Encoding"] == "chunked"
    assert ids <= {job["job_id"] for job in response.json["jobs"]}
    as_yaml = server.client().request("GET", f"{SLURM}/jobs", headers={"Accept": "application/x-yaml"}).text
    assert [job["job_id"] for job in yaml.safe_load(as_yaml)["jobs"]] == [e["job_id"] for e in response.json["jobs"]]
