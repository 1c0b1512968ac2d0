"""Tests of job completion logging (JobCompType)."""

import grp
import http.server
import json
import socket
import threading
import time
from types import SimpleNamespace

import pytest

from flurm.config import Config
from flurm.controller import delivery_queue
from flurm.controller.accounting import jobcomp
from flurm.controller.failure_tracker import FailureTracker
from flurm.slurm import name_service
from tests.support.waiting import wait_until


@pytest.fixture
def complete_jobs(harness, monkeypatch):
    """Return a function that runs jobs and logs their completion with a jobcomp plugin."""
    monkeypatch.setattr(delivery_queue, "MAX_DELAY_S", 0.01)
    monkeypatch.setenv("no_proxy", "127.0.0.1")

    writers = []

    def run_and_log(plugin, location, *names):
        """Run one job for each name and log its completion to `location`."""
        config = Config(slurm={"JobCompType": f"jobcomp/{plugin}", "JobCompLoc": str(location)})
        writer = jobcomp.JobCompWriter(lambda: config, FailureTracker(time.monotonic))
        writers.append(writer)
        for job in [harness.run(name=name) for name in names]:
            writer.enqueue(harness.cluster, job)

    yield run_and_log
    for writer in writers:
        writer.close()


def test_failing_jobcomp_script_does_not_affect_later_jobs(complete_jobs, tmp_path):
    program, out = tmp_path / "program", tmp_path / "out"
    program.write_text(f'#!/bin/sh\n[ "$JOBNAME" != bad ] && echo $JOBID $JOBSTATE $NODES $((END - START)) >> {out}\n')
    program.chmod(0o755)
    complete_jobs("script", program, "bad", "good")
    assert wait_until(lambda: out.exists() and out.read_text()) == "2 COMPLETED n1 10\n"


@pytest.mark.parametrize("plugin", ["elasticsearch", "kafka"])
def test_records_are_retried_in_order_while_server_is_unavailable(complete_jobs, plugin):
    statuses, accepted = [503, 503, 201, 400, 201], []

    class Server(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            body, status = json.loads(self.rfile.read(int(self.headers["Content-Length"]))), statuses.pop(0)
            self.send_response(status)
            self.end_headers()
            job = body["records"][0]["value"] if "kafka" in self.headers["Content-Type"] else body
            accepted.extend([(self.path, self.headers["Authorization"], job["job_name"])] * (status == 201))

    with http.server.HTTPServer(("127.0.0.1", 0), Server) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            complete_jobs(plugin, f"me:pw@127.0.0.1:{server.server_port}/jobs", "a", "b", "c")
            wait_until(lambda: len(accepted) == 2)
        finally:
            server.shutdown()
    assert accepted == [("/jobs", "Basic bWU6cHc=", name) for name in "ac"]


def test_logging_completion_does_not_block_on_group_lookup(complete_jobs, tmp_path, monkeypatch):
    returned, out = threading.Event(), tmp_path / "out"
    monkeypatch.setattr(name_service, "_cache", {})
    monkeypatch.setattr(
        grp, "getgrgid", lambda gid: SimpleNamespace(gr_name="later" if returned.wait(2) else "at once")
    )
    complete_jobs("filetxt", out, "a")
    returned.set()
    assert " GroupId=later(" in wait_until(lambda: out.exists() and out.read_text())


def test_records_go_through_the_proxy_of_the_environment(complete_jobs, monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as proxy:
        proxy.settimeout(10)
        monkeypatch.setenv("http_proxy", f"http://me:pw@127.0.0.1:{proxy.getsockname()[1]}")
        complete_jobs("elasticsearch", "http://search.invalid/jobs", "a")
        with proxy.accept()[0] as connection:
            request = connection.recv(4096)
    assert request.startswith(b"POST http://search.invalid/jobs ") and b": Basic bWU6cHc=" in request
