"""OTLP export of spans, with one trace per job. An unavailable collector does not affect the cluster."""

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

from flurm.app.application import StartupError
from flurm.config import ConfigError, load
from flurm.controller import delivery_queue
from flurm.controller.tracing import export
from flurm.controller.tracing.job_spans import JobStageTracker, job_trace_id
from flurm.controller.tracing.spans import Span
from flurm.core.change_set import apply_tracked
from tests.support.controller.in_process import client_of, running_controller, write_config
from tests.support.core.world import World
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

TIMEOUT_S = 100


class FakeCollector(ThreadingHTTPServer):
    """An OTLP collector that stores the spans of each request to which it responds with 200.

    `asked` lists the (path, content type, authorization) of every request.
    """

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), CollectorHandler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.status, self.asked, self.spans, self.resource = 200, [], [], {}

    def job_spans(self, job_id: int) -> dict:
        return {span.name: span for span in self.spans if attributes(span).get("flurm.job") == job_id}


class CollectorHandler(BaseHTTPRequestHandler):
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
def collector(monkeypatch) -> Iterator[FakeCollector]:
    monkeypatch.setattr(delivery_queue, "MAX_DELAY_S", 0.05)
    with FakeCollector() as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server
        server.shutdown()


def attributes(record) -> dict:
    return {item.key: getattr(item.value, item.value.WhichOneof("value")) for item in record.attributes}


@thorough_only
def test_job_is_one_trace_from_submission_to_end(collector, tmp_path, monkeypatch):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "Authorization=Bearer%20word")
    expected = {"job", "pending", "running", "REQUEST_SUBMIT_BATCH_JOB", "node launch"}
    with running_controller(tmp_path, otlp_endpoint=collector.url, embedded_node=True) as application:
        job_id = client_of(application).submit("exit 3", name="träumen")
        wait_until(lambda: collector.job_spans(job_id).keys() >= expected, TIMEOUT_S)
        wait_until(
            lambda: any(span.name == "schedule" and not span.parent_span_id for span in collector.spans), TIMEOUT_S
        )
    spans = collector.job_spans(job_id)
    root = spans.pop("job")
    assert {(item.trace_id, item.parent_span_id) for item in spans.values()} == {(root.trace_id, root.span_id)}
    assert (root.parent_span_id, root.status.code, root.status.message) == (b"", Status.STATUS_CODE_ERROR, "FAILED")
    assert attributes(root).items() >= {"flurm.name": "träumen", "flurm.exit_code": 3, "flurm.uid": os.getuid()}.items()
    ended_ns = root.start_time_unix_nano
    for stage in (item for item in collector.spans if item.name in ("pending", "running", "completing")):
        assert stage.start_time_unix_nano == pytest.approx(ended_ns, abs=5000)
        ended_ns = stage.end_time_unix_nano
    assert root.end_time_unix_nano == pytest.approx(ended_ns, abs=5000)
    assert collector.resource.items() >= {"service.name": "flurm", "service.namespace": "test"}.items()
    assert set(collector.asked) == {("/v1/traces", "application/x-protobuf", "Bearer word")}


@thorough_only
def test_unresponsive_collector_blocks_neither_requests_nor_shutdown(tmp_path, monkeypatch):
    monkeypatch.setattr("flurm.controller.tracing.otlp.TIMEOUT_S", 3600)
    with socket.create_server(("127.0.0.1", 0)) as listener, contextlib.ExitStack() as connections:
        listener.settimeout(TIMEOUT_S)
        with running_controller(tmp_path, otlp_endpoint=f"http://127.0.0.1:{listener.getsockname()[1]}") as application:
            client, exporter = client_of(application), application.system.env.export
            client.jobs()
            connections.enter_context(listener.accept()[0])
            exporter.add([Span("flood", 0.0, 1)] * (export.MAX_OTHER_SPANS + 7))
            assert client.jobs() == {}
            assert (exporter.sent, exporter.dropped >= 7) == (0, True)


@thorough_only
def test_spans_are_retried_on_503_and_dropped_on_400(collector, tmp_path):
    collector.status = 503
    with running_controller(tmp_path, otlp_endpoint=collector.url + "/v1/traces") as application:
        env = application.system.env
        env.export.add([Span("kept", 1.0, 1, {"name": "\udcff"})])
        assert "HTTP 503" in wait_until(lambda: env.failures.current_problems().get("exporting trace spans"), TIMEOUT_S)
        collector.status = 200
        wait_until(lambda: "kept" in [span.name for span in collector.spans], TIMEOUT_S)
        assert env.export.dropped == 0
        collector.status = 400
        env.export.add([Span("refused", 1.0, 1)])
        wait_until(lambda: env.export.dropped, TIMEOUT_S)


@thorough_only
def test_no_endpoint_loads_no_opentelemetry_and_starts_no_thread(tmp_path):
    program = f"""
import sys, threading, pathlib
from tests.support.controller.in_process import running_controller
with running_controller(pathlib.Path({str(tmp_path)!r})) as application:
    threads = [thread.name for thread in threading.enumerate()]
    found = [name for name in (*sys.modules, *threads) if "telemetry" in name or "protobuf" in name]
    found += [name for name in threads if "spans" in name]
print(application.system.env.export, found)"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True).splitlines()[-1] == "None []"


def test_endpoint_without_otel_extra_fails_with_install_advice(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "flurm.controller.tracing.otlp", None)
    with (
        pytest.raises(StartupError, match=r"'otel' dependencies; .* install .*opentelemetry-proto"),
        running_controller(tmp_path, otlp_endpoint="http://localhost:1"),
    ):
        pass


@pytest.mark.parametrize(
    "endpoint", ["localhost:4318", "grpc://localhost", "http://me:pw@localhost", "http://localhost:0"]
)
def test_invalid_otlp_endpoint_is_rejected(tmp_path, endpoint):
    with pytest.raises(ConfigError, match="expected http://HOST:PORT"):
        load(write_config(tmp_path, otlp_endpoint=endpoint))


class TracedWorld(World):
    """A cluster that records job spans. Commands apply one second apart, 0.25 s past the second."""

    def __init__(self) -> None:
        self.job_tracer, self.spans = JobStageTracker("test"), []
        super().__init__()

    def do(self, command):
        self.spans += self.job_tracer.spans(apply_tracked(self.cluster, command), self.now_s + 0.25)
        self.now_s += 1
        return super().do(command)

    def timeline(self, job_id: int) -> list[tuple[str, float, int]]:
        """Return (name, start in seconds since submission, duration in seconds) for each span of a job."""
        job = self.job(job_id)
        spans = [item.span for item in self.spans if item.trace_id == job_trace_id("test", job)]
        return [(span.name, span.began_s - job.submit_s, span.duration_us // 10**6) for span in spans]


def test_requeued_job_repeats_its_stages_in_same_trace():
    world = TracedWorld()
    job = world.start()
    world.requeue(job)
    world.finish_epilogs(job)
    world.schedule()
    world.end(job)
    first = [("pending", 0.25, 1), ("running", 1.25, 2), ("completing", 3.25, 1)]
    second = [("pending", 4.25, 1), ("running", 5.25, 1), ("completing", 6.25, 1)]
    assert world.timeline(job) == [*first, *second, ("job", 0.25, 7)]


def test_each_array_task_has_trace_starting_at_submission():
    world = TracedWorld()
    world.submit(array="1-3")
    tasks = world.schedule()
    for item in tasks:
        world.end(item)
    assert [world.timeline(item)[0] for item in tasks] == [("pending", 0.25, 1)] * 3
    assert sorted(item.span.attributes["task"] for item in world.spans if item.is_root) == [1, 2, 3]
    assert world.job_tracer._times == {}


def test_cancelled_pending_job_is_not_traced_as_failure():
    world = TracedWorld()
    world.kill(job := world.submit(hold=True))
    assert world.timeline(job) == [("pending", 0.25, 1), ("job", 0.25, 1)]
    assert (world.spans[-1].failure, world.spans[-1].span.attributes["state"]) == ("", "CANCELLED")


def test_new_leader_completes_trace_from_job_record_times():
    world = TracedWorld()
    job = world.start()
    world.job_tracer = JobStageTracker("test")
    world.end(job)
    assert world.timeline(job) == [("pending", 0.25, 1), ("running", 1, 2), ("completing", 3.25, 1), ("job", 0, 4)]
