"""Jobs that the controller has forgotten, and usage, from the accounts."""

from __future__ import annotations

import json
import re
import subprocess
import sys

import pytest

from tests.faults.daemons import Daemons
from tests.thorough import thorough_only
from tests.web.stage import Visitor
from tests.web.test_jobs import ME, logged_in, page_with, submitted


@thorough_only
def test_a_forgotten_job_keeps_its_page_and_its_output_for_its_owner(tmp_path):
    with Daemons(min_job_age=2) as cluster:
        me, other = logged_in(cluster, ME.pw_name), logged_in(cluster, "nobody")
        script = "echo $((6 * 7007)); sleep 2; exit 4"
        job_id = submitted(me, tmp_path, script, options="-J earlier --array=5-6 -t 7")
        cluster.await_that("it is forgotten", lambda: not cluster.client.jobs(), 120)
        listed = page_with(cluster, me, "/history", "2 of 2")
        assert re.search(rf"{job_id}_5 earlier {ME.pw_name} .* failed 0:0\d / 7:00", listed)
        shown = page_with(cluster, me, f"/jobs/{job_id}_5", "42042")
        assert all(each in shown for each in ("exit status 4", "Memory 200 MiB", "Peak memory", "CPU time"))
        assert me.get(f"/jobs/{job_id}/output").html.endswith("42042\n")
        assert re.search(rf"Fair-share usage .* {ME.pw_name} ", me.get("/usage").text)

        assert "None of your jobs finished" in other.get("/history").text
        assert not re.search(f"42042|{tmp_path.name}", other.get(f"/jobs/{job_id}_5").text)
        assert other.get(f"/jobs/{job_id}/output").status == 403
        assert Visitor(cluster.http_port).get(f"/jobs/{job_id}").status == 404
        assert [me.get(f"/jobs/{name}").status for name in ("77", "9" * 10, f"{job_id}_7")] == [404] * 3


@thorough_only
@pytest.mark.parametrize(("options", "count"), [("--hold", 1), ("--hold --array=1-5", 5)])
def test_a_job_that_never_could_start_is_in_the_history_and_the_week(tmp_path, options, count):
    with Daemons() as cluster:
        me = logged_in(cluster, ME.pw_name)
        me.post("/jobs", {"action": "cancel", "job": submitted(me, tmp_path, "true", options=options)})
        page_with(cluster, me, "/history", "1 of 1")
        words = [sys.executable, "-m", "flurm.cli.main", "stats", "--json", "--config", str(cluster.config)]
        assert json.loads(subprocess.check_output(words))["total"]["jobs"] == count
