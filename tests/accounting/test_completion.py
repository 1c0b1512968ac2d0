"""JobCompType."""

import grp
import http.server
import json
import threading
import time
from types import SimpleNamespace

import pytest

from actors.accounting import completions
from actors.failures import Failures
from flurm.bridge import users
from flurm.config import Config
from tests.application.controllers import until


@pytest.fixture
def ends(ledger, monkeypatch):
    monkeypatch.setattr(completions, "AGAIN_S", 0.01)
    monkeypatch.setenv("no_proxy", "127.0.0.1")

    def tell(kind, place, *names):
        config = Config(slurm={"JobCompType": f"jobcomp/{kind}", "JobCompLoc": str(place)})
        told = completions.Completions(lambda: config, Failures(time.monotonic))
        for job in [ledger.run(name=name) for name in names]:
            told.tell(ledger.cluster, job)

    return tell


def test_a_program_that_fails_costs_its_own_job_only(ends, tmp_path):
    program, out = tmp_path / "program", tmp_path / "out"
    program.write_text(f'#!/bin/sh\n[ "$JOBNAME" != bad ] && echo $JOBID $JOBSTATE $NODES $((END - START)) >> {out}\n')
    program.chmod(0o755)
    ends("script", program, "bad", "good")
    assert until(lambda: out.exists() and out.read_text()) == "2 COMPLETED n1 10\n"


@pytest.mark.parametrize("kind", ["elasticsearch", "kafka"])
def test_a_server_that_is_away_is_told_later_and_in_order(ends, kind):
    answers, taken = [503, 503, 201, 400, 201], []

    class Server(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            body, status = json.loads(self.rfile.read(int(self.headers["Content-Length"]))), answers.pop(0)
            self.send_response(status)
            self.end_headers()
            job = body["records"][0]["value"] if "kafka" in self.headers["Content-Type"] else body
            taken.extend([(self.path, self.headers["Authorization"], job["job_name"])] * (status == 201))

    with http.server.HTTPServer(("127.0.0.1", 0), Server) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            ends(kind, f"me:pw@127.0.0.1:{server.server_port}/jobs", "a", "b", "c")
            until(lambda: len(taken) == 2)
        finally:
            server.shutdown()
    assert taken == [("/jobs", "Basic bWU6cHc=", name) for name in "ac"]


def test_who_tells_of_an_end_does_not_wait_for_the_name_of_its_group(ends, tmp_path, monkeypatch):
    told, out = threading.Event(), tmp_path / "out"
    monkeypatch.setattr(users, "_kept", {})
    monkeypatch.setattr(grp, "getgrgid", lambda gid: SimpleNamespace(gr_name="later" if told.wait(2) else "at once"))
    ends("filetxt", out, "a")
    told.set()
    assert " GroupId=later(" in until(lambda: out.exists() and out.read_text())
