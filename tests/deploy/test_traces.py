"""Spans reach a collector by OTLP, a job as one trace; a collector that is away costs the cluster nothing."""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.trace.v1.trace_pb2 import Status

from actors.tracer import Span
from actors.tracing import export
from actors.tracing.lives import Lives, trace_of
from flurm.application import Application, StartFailed
from flurm.config import ConfigError, load
from flurm.core.watching import watched
from protocol.auth import Signer
from protocol.versions import Version
from tests.application.controllers import running, until, write_config
from tests.core.world import World
from tests.faults.daemons import Client

PATIENCE_S = 100


class Collector(ThreadingHTTPServer):
    """Keeps the spans of the requests that it answers with 200."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Taker)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.status, self.asked, self.spans, self.resource = 200, [], [], {}

    def of_job(self, job_id: int) -> dict:
        return {span.name: span for span in self.spans if attributes(span).get("flurm.job") == job_id}


class Taker(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        request = ExportTraceServiceRequest.FromString(self.rfile.read(int(self.headers["Content-Length"])))
        status = self.server.status
        if status == 200:
            self.server.resource = attributes(request.resource_spans[0].resource)
            self.server.spans += request.resource_spans[0].scope_spans[0].spans
        self.server.asked.append((self.path, self.headers["Content-Type"], self.headers["Authorization"]))
        self.send_response(status)
        self.end_headers()

    def log_message(self, *_) -> None:
        pass


@pytest.fixture
def collector(monkeypatch) -> Iterator[Collector]:
    for name in ("EVERY_S", "AGAIN_S"):
        monkeypatch.setattr(export, name, 0.05)
    with Collector() as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server
        server.shutdown()


def attributes(record) -> dict:
    return {each.key: getattr(each.value, each.value.WhichOneof("value")) for each in record.attributes}


def client_of(application: Application) -> Client:
    signer = Signer(application.system.env.authority.signer.key, os.getuid(), os.getgid())
    return Client(("127.0.0.1", application.config.slurmctld_port), signer, Version.V24_11)


def test_a_job_is_one_trace_from_its_submission_to_its_end(collector, tmp_path, monkeypatch):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "Authorization=Bearer%20word")
    wanted = {"job", "pending", "running", "REQUEST_SUBMIT_BATCH_JOB", "node launch"}
    with running(tmp_path, otlp_endpoint=collector.url, embedded_node=True) as application:
        job_id = client_of(application).submit("exit 3", name="träumen")
        until(lambda: collector.of_job(job_id).keys() >= wanted, PATIENCE_S)
        until(lambda: any(span.name == "schedule" and not span.parent_span_id for span in collector.spans), PATIENCE_S)
    spans = collector.of_job(job_id)
    root = spans.pop("job")
    assert {(each.trace_id, each.parent_span_id) for each in spans.values()} == {(root.trace_id, root.span_id)}
    assert (root.parent_span_id, root.status.code, root.status.message) == (b"", Status.STATUS_CODE_ERROR, "FAILED")
    assert attributes(root).items() >= {"flurm.name": "träumen", "flurm.exit_code": 3, "flurm.uid": os.getuid()}.items()
    ended_ns = root.start_time_unix_nano
    for stage in (each for each in collector.spans if each.name in ("pending", "running", "completing")):
        assert stage.start_time_unix_nano == pytest.approx(ended_ns, abs=5000)
        ended_ns = stage.end_time_unix_nano
    assert root.end_time_unix_nano == pytest.approx(ended_ns, abs=5000)
    assert collector.resource.items() >= {"service.name": "flurm", "service.namespace": "test"}.items()
    assert set(collector.asked) == {("/v1/traces", "application/x-protobuf", "Bearer word")}


def test_a_collector_that_never_answers_holds_up_neither_requests_nor_the_end(tmp_path, monkeypatch):
    monkeypatch.setattr("actors.tracing.otlp.PATIENCE_S", 3600)
    with socket.create_server(("127.0.0.1", 0)) as deaf, contextlib.ExitStack() as connections:
        deaf.settimeout(PATIENCE_S)
        with running(tmp_path, otlp_endpoint=f"http://127.0.0.1:{deaf.getsockname()[1]}") as application:
            client, way_out = client_of(application), application.system.env.export
            client.jobs()
            connections.enter_context(deaf.accept()[0])
            way_out.add([Span("flood", 0.0, 1)] * (export.MOST_OTHERS + 7))
            assert client.jobs() == {}
            assert (way_out.sent, way_out.dropped >= 7) == (0, True)


def test_spans_wait_for_a_collector_that_is_busy_and_are_given_up_where_it_refuses_them(collector, tmp_path):
    collector.status = 503
    with running(tmp_path, otlp_endpoint=collector.url + "/v1/traces") as application:
        env = application.system.env
        env.export.add([Span("kept", 1.0, 1, {"name": "\udcff"})])
        assert "HTTP 503" in until(lambda: env.failures.lasting().get("exporting trace spans"), PATIENCE_S)
        collector.status = 200
        until(lambda: "kept" in [span.name for span in collector.spans], PATIENCE_S)
        assert env.export.dropped == 0
        collector.status = 400
        env.export.add([Span("refused", 1.0, 1)])
        until(lambda: env.export.dropped, PATIENCE_S)


def test_without_an_endpoint_nothing_of_opentelemetry_is_loaded_and_no_thread_runs(tmp_path):
    program = f"""
import sys, threading, pathlib
from tests.application.controllers import running
with running(pathlib.Path({str(tmp_path)!r})) as application:
    found = [name for name in (*sys.modules, *(each.name for each in threading.enumerate())) if "telemetry" in name
        or "protobuf" in name or "spans" in name]
print(application.system.env.export, found)"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True).splitlines()[-1] == "None []"


def test_an_endpoint_without_the_extra_is_refused_with_what_to_install(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "actors.tracing.otlp", None)
    with (
        pytest.raises(StartFailed, match=r"'otel' dependencies; .* install .*opentelemetry-proto"),
        running(tmp_path, otlp_endpoint="http://localhost:1"),
    ):
        pass


@pytest.mark.parametrize("said", ["localhost:4318", "grpc://localhost", "http://me:pw@localhost", "http://localhost:0"])
def test_what_is_no_address_of_a_collector_is_refused(tmp_path, said):
    with pytest.raises(ConfigError, match="expected http://HOST:PORT"):
        load(write_config(tmp_path, otlp_endpoint=said))


class Followed(World):
    """A cluster whose commands come a second apart, a quarter past each, and the spans that they make."""

    def __init__(self) -> None:
        self.lives, self.spans = Lives("test"), []
        super().__init__()

    def do(self, command):
        self.spans += self.lives.spans(watched(self.cluster, command), self.now_s + 0.25)
        self.now_s += 1
        return super().do(command)

    def story(self, job_id: int) -> list[tuple[str, float, int]]:
        """Name, beginning since the submission, and seconds."""
        job = self.job(job_id)
        spans = [each.span for each in self.spans if each.trace == trace_of("test", job)]
        return [(span.name, span.began_s - job.submit_s, span.duration_us // 10**6) for span in spans]


def test_a_job_that_is_requeued_goes_through_its_stages_again_in_the_same_trace():
    world = Followed()
    job = world.start()
    world.requeue(job)
    world.clean(job)
    world.schedule()
    world.end(job)
    first = [("pending", 0.25, 1), ("running", 1.25, 2), ("completing", 3.25, 1)]
    second = [("pending", 4.25, 1), ("running", 5.25, 1), ("completing", 6.25, 1)]
    assert world.story(job) == [*first, *second, ("job", 0.25, 7)]


def test_each_task_of_an_array_is_a_trace_that_begins_with_the_submission():
    world = Followed()
    world.submit(array="1-3")
    tasks = world.schedule()
    for each in tasks:
        world.end(each)
    assert [world.story(each)[0] for each in tasks] == [("pending", 0.25, 1)] * 3
    assert sorted(each.span.attributes["task"] for each in world.spans if each.is_root) == [1, 2, 3]
    assert world.lives._moments == {}


def test_a_job_that_is_cancelled_while_it_waits_has_ended_without_a_failure():
    world = Followed()
    world.kill(job := world.submit(hold=True))
    assert world.story(job) == [("pending", 0.25, 1), ("job", 0.25, 1)]
    assert (world.spans[-1].failure, world.spans[-1].span.attributes["state"]) == ("", "CANCELLED")


def test_a_controller_that_has_not_seen_a_job_begin_ends_its_trace_by_the_times_of_the_record():
    world = Followed()
    job = world.start()
    world.lives = Lives("test")
    world.end(job)
    assert world.story(job) == [("pending", 0.25, 1), ("running", 1, 2), ("completing", 3.25, 1), ("job", 0, 4)]
