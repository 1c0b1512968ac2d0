"""Webhooks of real controllers, received by an HTTP server that verifies them with the Standard Webhooks library."""

import base64
import contextlib
import json
import os
import re
import socket
import ssl
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

import flurm.testing
from flurm.config import ConfigError, load
from flurm.controller import delivery_queue
from flurm.controller.webhooks import delivery, transport
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType
from tests.support.controller.in_process import client_of, http_get, running_controller, write_config
from tests.support.controller.three_controllers import ThreeControllers
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

TIMEOUT_S = 120
SECRET, OTHER_SECRET = (f"whsec_{base64.b64encode(os.urandom(32)).decode()}" for _ in range(2))
MANUAL = Path(__file__).parents[3] / "docs/administration/notifications.md"


class Receiver(ThreadingHTTPServer):
    """An endpoint that answers with `status`. `attempts` has the path and ID of each correctly signed request."""

    def __init__(self, secret_file: Path) -> None:
        from standardwebhooks import Webhook

        self.verifier = Webhook(SECRET)
        super().__init__(("127.0.0.1", 0), Handler)
        self.secret_file, self.status, self.attempts, self.events = secret_file, 200, [], []

    def table(self, name: str = "ops", **keys: object) -> str:
        url = f"http://127.0.0.1:{self.server_port}/{name}"
        keys = {"name": name, "url": url, "secret_file": str(self.secret_file), **keys}
        return "\n[[flurm.webhooks]]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items())

    def wait_for(self, count: int) -> list[dict]:
        wait_until(lambda: len(self.events) >= count, TIMEOUT_S)
        return self.events

    def job_ids(self, count: int) -> list[int]:
        return [event["data"]["job_id"] for event in self.wait_for(count)]


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        event = self.server.verifier.verify(self.rfile.read(int(self.headers["Content-Length"])), dict(self.headers))
        status = self.server.status
        self.server.attempts.append((self.path, self.headers["webhook-id"]))
        if status == 200:
            self.server.events.append(event)
        self.send_response(status)
        self.send_header("Location", "/elsewhere")
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_) -> None:
        pass


@pytest.fixture
def receiver(tmp_path, monkeypatch):
    for name in ("FIRST_DELAY_S", "MAX_DELAY_S", "POLL_S", "CLOSE_TIMEOUT_S"):
        monkeypatch.setattr(delivery_queue, name, 0.02)
    (secret_file := tmp_path / "secret").touch(0o600)
    secret_file.write_text(f"{OTHER_SECRET}\r\n{SECRET}\n")
    with Receiver(secret_file) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def controller(tmp_path):
    with running_controller(tmp_path) as application:
        yield application


def write_tables(controller, tables: str) -> None:
    path = Path(controller.config.source)
    path.write_text(path.read_text().partition("[[flurm.webhooks]]")[0] + tables)


def configure(controller, tables: str) -> None:
    write_tables(controller, tables)
    client_of(controller).request(MessageType.REQUEST_RECONFIGURE)


def end_job(controller) -> int:
    """Submit and cancel a job, which causes exactly one event."""
    client = client_of(controller)
    job_id = client.submit("true", priority=0)
    request = wire.KillStep(wire.StepId(0, NO_VAL, NO_VAL, NO_VAL), str(job_id), signal=9)
    client.request(MessageType.REQUEST_KILL_JOB, request)
    return job_id


def sender_of(controller) -> delivery.WebhookSender:
    return wait_until(lambda: controller.system.env.webhooks.senders.get("ops"), TIMEOUT_S)


@thorough_only
def test_job_and_node_events_arrive_in_order(receiver, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with flurm.testing.cluster(toml=receiver.table()):
        flurm.submit("exit $((SLURM_RESTART_COUNT ? 0 : 3))", retries=1, retry_delay=0, name='"ä').wait(TIMEOUT_S)
        for state in ("drain", "down", "resume"):
            update = "scontrol", "update", "nodename=n1", f"state={state}", "reason=fan"
            subprocess.run([sys.executable, "-m", "flurm.cli.main", *update], check=True)
        events = receiver.wait_for(8)
    assert [event["type"] for event in events] == [
        "job.started", "job.run_failed", "job.retrying", "job.started", "job.ended",
        "node.drained", "node.down", "node.returned",
    ]  # fmt: skip
    failed, documented = events[1]["data"], json.loads(re.search("(?s)```json(.*?)```", MANUAL.read_text())[1])["data"]
    assert (failed.keys(), failed["last_run"].keys()) == (documented.keys(), documented["last_run"].keys())
    assert (failed["name"], failed["last_run"]["exit_code"], failed["last_run"]["nodes"]) == ('"ä', 3, "n1")
    assert (events[4]["data"]["state"], events[5]["data"]["reason"]) == ("COMPLETED", "fan")
    assert len(set(receiver.attempts)) == 8


@thorough_only
def test_failed_health_check_sends_a_quarantine_event(receiver, tmp_path):
    settings = "quarantine = true\nquarantine_check_interval = 1\nquarantine_max_fraction = 0.5\n"
    settings += f'quarantine_check_mounts = ["{tmp_path}/missing"]'
    with flurm.testing.cluster(nodes=2, toml=settings + receiver.table(events=["node.*"])):
        drained, quarantined = receiver.wait_for(2)
    assert (drained["type"], quarantined["type"]) == ("node.drained", "node.quarantined")
    assert "missing" in quarantined["data"]["reason"]


def test_outage_is_retried_with_one_id_and_a_bounded_queue(controller, receiver, monkeypatch):
    monkeypatch.setattr(delivery, "MAX_QUEUED", 2)
    receiver.status = 503
    configure(controller, receiver.table())
    first = end_job(controller)
    wait_until(lambda: len(receiver.attempts) > delivery.MAX_REJECTIONS, TIMEOUT_S)
    later = [end_job(controller) for _ in range(3)]
    assert len(set(receiver.attempts)) == 1
    assert "HTTP 503" in controller.system.env.failures.current_problems()["sending to the webhook ops"]
    metrics = http_get(controller, "/metrics")[1]
    assert 'flurm_webhook_dropped_total{webhook="ops"} 1.0' in metrics
    assert 'flurm_webhook_queued{webhook="ops"} 3.0' in metrics
    receiver.status = 200
    assert receiver.job_ids(3) == [first, *later[1:]]


@thorough_only
def test_redirect_is_not_followed_and_does_not_block_later_events(controller, receiver):
    receiver.status = 307
    configure(controller, receiver.table())
    end_job(controller)
    wait_until(lambda: sender_of(controller).dropped, TIMEOUT_S)
    assert [path for path, _ in receiver.attempts] == ["/ops"] * delivery.MAX_REJECTIONS
    receiver.status = 200
    assert [end_job(controller)] == receiver.job_ids(1)


@thorough_only
def test_silent_endpoint_blocks_neither_controller_nor_other_endpoints(controller, receiver, monkeypatch):
    monkeypatch.setattr(transport, "TIMEOUT_S", 3600)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        configure(controller, receiver.table("silent", url=url) + receiver.table())
        assert [end_job(controller) for _ in range(3)] == receiver.job_ids(3)


@thorough_only
def test_only_configured_webhooks_with_matching_events_have_threads(controller, receiver):
    end_job(controller)
    assert "webhooks" not in vars(controller.system.env)
    configure(controller, receiver.table(events=["job.ended"]) + receiver.table("nodes", events=["node.*"]))
    assert [end_job(controller)] == receiver.job_ids(1)
    assert list(controller.system.env.webhooks.senders) == ["ops"]
    configure(controller, "")
    wait_until(lambda: not sender_of(controller).thread.is_alive(), TIMEOUT_S)


@thorough_only
def test_events_wait_for_a_private_secret_that_is_never_stored(controller, receiver, tmp_path):
    receiver.secret_file.chmod(0o644)
    configure(controller, receiver.table())
    job_id = end_job(controller)
    wait_until(lambda: sender_of(controller).failures, TIMEOUT_S)
    assert receiver.attempts == []
    receiver.secret_file.chmod(0o600)
    assert receiver.job_ids(1) == [job_id]
    for path in filter(Path.is_file, (tmp_path / "state").rglob("*")):
        with contextlib.suppress(FileNotFoundError):
            assert SECRET[6:].encode() not in path.read_bytes()


@thorough_only
def test_https_endpoint_needs_a_trusted_certificate(controller, receiver, tmp_path, monkeypatch):
    command = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1"
    subprocess.run([*command.split(), "-keyout", "key", "-out", "cert"], cwd=tmp_path, check=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "cert", tmp_path / "key")
    receiver.socket = context.wrap_socket(receiver.socket, server_side=True)
    url = f"https://127.0.0.1:{receiver.server_port}"
    configure(controller, receiver.table(url=url))
    job_id = end_job(controller)
    wait_until(lambda: "CERTIFICATE_VERIFY_FAILED" in str(controller.system.env.failures.current_problems()), TIMEOUT_S)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "cert"))
    configure(controller, receiver.table(url=f"{url}/new"))
    assert receiver.job_ids(1) == [job_id]


@thorough_only
def test_new_leader_sends_undelivered_event_with_the_same_id(receiver, tmp_path):
    receiver.status = 503
    with ThreeControllers(tmp_path, raft_election_timeout=[1500, 3000]) as cluster:
        leader, *followers = cluster.controllers.values()
        for follower in followers:
            write_tables(follower, receiver.table())
        configure(leader, receiver.table())
        wait_until(lambda: all(follower.system.env.config.webhooks for follower in followers), TIMEOUT_S)
        job_id = end_job(leader)
        wait_until(lambda: len(receiver.attempts) > 3, TIMEOUT_S)
        assert [sender_of(follower).failures for follower in followers] == [0, 0]
        old_sender = sender_of(leader)
        cluster.controllers.pop("c1").stop()
        old_sender.thread.join(TIMEOUT_S)
        receiver.status = 200
        assert receiver.job_ids(1) == [job_id]
    assert len(set(receiver.attempts)) == 1


@pytest.mark.parametrize("content", ["", "whsec_c2hvcnQ=", "hunter2!", f"{SECRET}\n" * 100], ids=range(4))
def test_invalid_secret_is_rejected_without_quoting_it(receiver, content):
    receiver.secret_file.write_text(content)
    with pytest.raises(OSError, match=r"^secret_file \S+ is invalid: expected whsec_ and at least 24 bytes in base64$"):
        transport.read_secrets(str(receiver.secret_file))


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"events": ["job.ended", "job.done"]}, "expected events among"),
        ({"events": []}, "expected events among"),
        ({"url": "ftp://127.0.0.1"}, "expected http://"),
        ({"secret_file": "relative"}, "absolute path"),
        ({"event": ["job.ended"]}, "unknown field `event`"),
        ({"name": "first"}, "different names"),
    ],
)
def test_invalid_table_is_rejected(receiver, tmp_path, keys, message):
    path = write_config(tmp_path)
    path.write_text(path.read_text() + receiver.table("first") + receiver.table(**keys))
    with pytest.raises(ConfigError, match=message):
        load(path)
