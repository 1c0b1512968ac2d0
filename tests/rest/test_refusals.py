"""Requests that are not carried out: each is told why, and changes nothing."""

from __future__ import annotations

import contextlib
import json
import re
import socket
import time
from pathlib import Path

import pytest
import yaml

from flurm.rest import answers, operations, versions
from flurm.web import asking, rest
from tests.application.controllers import until
from tests.descriptors import readable
from tests.rest.doors import Door
from tests.rest.served import OTHER, SLURM, SLURMDB, USER, submission

SUBMIT = f"{SLURM}/job/submit"
YAML = {"Content-Type": "application/yaml"}
DOCS = (Path(__file__).parents[2] / "docs/user-guide/rest-api.md").read_text()


def said(answer) -> tuple[int, str]:
    return answer.status, answer.json["errors"][0]["description"]


def test_no_operation_is_served_without_a_token_that_holds(served):
    port, old = served.config.http_port, served.token("root", time.time() - 4000)
    for area, all_of_it in operations.AREAS.items():
        for each in all_of_it:
            assert Door(port).ask(each.method, f"/{area}/v0.0.45/{each.path}", {}).status == 401, each.route
    assert "expired" in said(Door(port, old).ask("POST", SUBMIT, submission()))[1]
    cookie = {"Cookie": f"token={served.token(USER)}"}
    assert Door(port).ask("POST", SUBMIT, submission(), cookie).status == 401


def test_an_error_whose_number_has_no_text_is_not_called_unknown(served):
    tokenless = Door(served.config.http_port).ask("GET", f"{SLURM}/ping")
    for answer in (tokenless, served.door().ask("GET", f"{SLURM}/nowhere")):
        (error,) = answer.json["errors"]
        assert error["error"] == error["description"]


def test_a_page_of_another_origin_changes_nothing_even_with_a_token(served):
    before = served.job_count()
    for origin in ("http://elsewhere.example", "null"):
        assert served.door().ask("POST", SUBMIT, submission(), {"Origin": origin}).status == 403
    assert served.job_count() == before


@pytest.mark.parametrize(
    ("body", "status", "words"),
    [
        (b"{", 400, "as JSON"),
        (b"[" * 100_000, 400, "as JSON"),
        (b"\xff", 400, "as JSON"),
        (b"", 422, "expected a JSON object"),
        ({"script": "#!/bin/sh"}, 422, "either job or jobs"),
        (submission() | {"script": "true"}, 422, "#!"),
        (submission() | {"script": "#!/bin/sh\r\ntrue\r\n"}, 422, "DOS line breaks"),
        (submission(current_working_directory=None), 422, "expected current_working_directory"),
        (submission(environment=[]), 422, "Environment is missing"),
        (submission(tasks="many"), 422, "job/tasks: expected a whole number"),
        (submission(tasks=-1), 422, "job/tasks: expected a whole number"),
        (submission(cpus_per_task=70_000), 422, "to 65535"),
        (submission(time_limit={"set": True, "number": "x"}), 422, "job/time_limit"),
        (submission(name="a\0b"), 422, "NUL"),
        (submission(name={}), 422, "expected a string"),
        (submission(mail_type=["ENDE"]), 422, "did you mean 'END'"),
        (submission(memory_per_cpu=1, memory_per_node=1), 422, "not both"),
        (submission(user_id="no such user"), 422, "that exists on the controller's host"),
        (submission(crontab={"minute": "1"}), 422, "scrontab"),
        (submission(partition="nowhere"), 422, "invalid partition"),
        ({"script": "#!", "jobs": [{}, {"nodes": "x"}]}, 422, "jobs/1/nodes"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_submission_that_is_wrong_is_told_where(served, body, status, words):
    before = served.job_count()
    found, why = said(served.door(USER).ask("POST", SUBMIT, body))
    assert (found, served.job_count()) == (status, before)
    assert words in why


def test_a_key_that_is_not_known_gets_a_warning_with_the_nearest(served):
    (warning,) = served.door(USER).ask("POST", SUBMIT, submission(partiton="x")).json["warnings"]
    assert "did you mean 'partition'" in warning["description"]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_that_was_saved_on_windows_is_read(served, encoding):
    body = json.dumps(submission(name="é"), ensure_ascii=False).encode(encoding)
    assert served.job(served.door(USER).ask("POST", SUBMIT, body).json["job_id"])["name"] == "é"


def test_a_body_in_yaml_is_read_and_its_words_stay_as_they_are_written(served):
    body = "script: |\n  #!/bin/sh\n  true\njob:\n  name: no\n  comment: 1.10\n  hold: yes\n  time_limit: 010\n"
    body += "  extra: null\n  environment: [A=1]\n  current_working_directory: /tmp\n"
    job = served.job(served.door(USER).ask("POST", SUBMIT, body.encode(), YAML).json["job_id"])
    assert [job[key] for key in ("name", "comment", "hold", "extra")] == ["no", "1.10", True, ""]
    assert job["time_limit"]["number"] == 10


@pytest.mark.parametrize(
    ("body", "words"),
    [
        (b"job:\n  a: [", "in line"),
        (b"a: &x [1]\nb: *x", "replace *x"),
        (b"a: 1\n---\nb: 2", "one YAML document"),
        (b"[" * 99, "deep"),
        (b"a: \x00", "non-printable"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_yaml_that_cannot_be_read_is_told_why(served, body, words):
    status, why = said(served.door(USER).ask("POST", SUBMIT, body, YAML))
    assert (status, words in why) == (400, True), why


def test_a_body_has_a_bound(served, monkeypatch):
    monkeypatch.setattr(rest, "MOST_BODY", 100)
    assert served.door().ask("POST", SUBMIT, submission(comment="x" * 100)).status == 413


def test_what_is_not_there_says_so(served):
    ask = served.door().ask
    assert said(ask("GET", "/slurm/v0.0.39/ping")) == (
        404,
        f"unknown API path or version; supported versions are {', '.join(versions.BY_NAME)}",
    )
    assert said(ask("POST", f"{SLURM}/ping")) == (405, "method not allowed; this path supports GET")
    for path in ("job/4711000", "node/n9", "partition/none", "reservation/none", "nothing"):
        assert ask("GET", f"{SLURM}/{path}").status == 404, path


def test_the_page_lists_what_is_served():
    rows = re.findall(r"^\| `/(\w+)/V/(\S+)` \| ([A-Z, ]+) \|", DOCS, re.MULTILINE)
    listed = {(area, f"{method} {path}") for area, path, methods in rows for method in methods.split(", ")}
    assert listed == {(area, each.route) for area, its in operations.AREAS.items() for each in its}


def test_ordinary_users_change_nothing_of_the_cluster_or_its_accounts(served):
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
        answer = served.door(USER).ask(method, path, body)
        assert answer.json["errors"][0]["error"] in ("Invalid user id", "Access/permission denied"), answer.text


def connected(served, user: str, head: str) -> socket.socket:
    connection = socket.socket()
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    connection.settimeout(120)
    connection.connect(("127.0.0.1", served.config.http_port))
    connection.sendall(f"{head}\r\nHost: x\r\nX-SLURM-USER-TOKEN: {served.token(user)}\r\n\r\n".encode())
    return connection


def test_who_never_ends_his_requests_holds_up_himself_alone(served, monkeypatch):
    monkeypatch.setattr(asking, "MOST_WAITING", 2)
    monkeypatch.setattr(rest, "PATIENCE_S", 600)
    with contextlib.ExitStack() as stack:
        unfinished = f"POST {SUBMIT} HTTP/1.1\r\nContent-Length: 9"
        stalled = [stack.enter_context(connected(served, USER, unfinished)) for _ in range(asking.AT_ONCE + 3)]
        refused = until(lambda: readable(stalled, 0), 120)
        assert refused[0].recv(12) == b"HTTP/1.1 503"
        assert served.door(OTHER).ask("GET", f"{SLURM}/nodes").status == 200
    until(lambda: served.door(USER).ask("GET", f"{SLURM}/nodes").status == 200, 120)


def test_who_is_too_slow_to_ask_is_told_so(served, monkeypatch):
    monkeypatch.setattr(rest, "PATIENCE_S", 0.05)
    with connected(served, USER, f"POST {SUBMIT} HTTP/1.1\r\nContent-Length: 9") as connection:
        assert connection.recv(12) == b"HTTP/1.1 408"


def test_who_reads_no_answer_is_hung_up_on_and_has_his_turn_back(served, monkeypatch):
    monkeypatch.setattr(rest, "PATIENCE_S", 0.2)
    ended = []

    def endless(document):
        try:
            while True:
                yield b" " * rest.PIECE
        finally:
            ended.append(True)

    monkeypatch.setattr(answers, "as_json", endless)
    with connected(served, USER, f"GET {SLURM}/jobs HTTP/1.1"):
        until(lambda: ended, 120)


def test_a_long_list_comes_in_pieces_that_are_one_document(served, monkeypatch):
    monkeypatch.setattr(rest, "PIECE", 1000)
    monkeypatch.setattr(answers, "AT_ONCE", 2)
    ids = {served.submit() for _ in range(5)}
    answer = served.door().ask("GET", f"{SLURM}/jobs")
    assert answer.headers["Transfer-Encoding"] == "chunked"
    assert ids <= {each["job_id"] for each in answer.json["jobs"]}
    as_yaml = served.door().ask("GET", f"{SLURM}/jobs", headers={"Accept": "application/x-yaml"}).text
    assert [each["job_id"] for each in yaml.safe_load(as_yaml)["jobs"]] == [e["job_id"] for e in answer.json["jobs"]]
