"""Tests of the pages that read purged jobs and usage from accounting."""

import json
import re
import subprocess
import sys

import pytest

from tests.support.faults.daemons import Daemons
from tests.support.web.harness import WebClient
from tests.support.web.user_actions import CURRENT_USER, await_page_text, log_in_as, submit_form
from tests.thorough import thorough_only


@thorough_only
def test_owner_still_sees_page_and_output_of_purged_job(tmp_path):
    with Daemons(min_job_age=2) as cluster:
        client, other = log_in_as(cluster, CURRENT_USER.pw_name), log_in_as(cluster, "nobody")
        script = "echo $((6 * 7007)); sleep 2; exit 4"
        job_id = submit_form(client, tmp_path, script, options="-J earlier --array=5-6 -t 7")
        cluster.wait_until("it is forgotten", lambda: not cluster.client.jobs(), 120)
        listing = await_page_text(cluster, client, "/history", "2 of 2")
        assert re.search(rf"{job_id}_5 earlier {CURRENT_USER.pw_name} .* failed 0:0\d / 7:00", listing)
        page = await_page_text(cluster, client, f"/jobs/{job_id}_5", "42042")
        assert all(fragment in page for fragment in ("exit status 4", "Memory 200 MiB", "Peak memory", "CPU time"))
        assert client.get(f"/jobs/{job_id}/output").html.endswith("42042\n")
        assert re.search(rf"Fair-share usage .* {CURRENT_USER.pw_name} ", client.get("/usage").text)

        assert "None of your jobs finished" in other.get("/history").text
        assert not re.search(f"42042|{tmp_path.name}", other.get(f"/jobs/{job_id}_5").text)
        assert other.get(f"/jobs/{job_id}/output").status == 403
        assert WebClient(cluster.http_port).get(f"/jobs/{job_id}").status == 404
        assert [client.get(f"/jobs/{name}").status for name in ("77", "9" * 10, f"{job_id}_7")] == [404] * 3


@thorough_only
@pytest.mark.parametrize(("options", "count"), [("--hold", 1), ("--hold --array=1-5", 5)])
def test_never_eligible_job_appears_in_history_and_weekly_stats(tmp_path, options, count):
    with Daemons() as cluster:
        client = log_in_as(cluster, CURRENT_USER.pw_name)
        client.post("/jobs", {"action": "cancel", "job": submit_form(client, tmp_path, "true", options=options)})
        await_page_text(cluster, client, "/history", "1 of 1")
        argv = [sys.executable, "-m", "flurm.cli.main", "stats", "--json", "--config", str(cluster.config)]
        assert json.loads(subprocess.check_output(argv))["total"]["jobs"] == count
