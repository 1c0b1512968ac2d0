"""sacctmgr commands that address the accounting daemon itself: statistics and shutdown."""

import json
import re

import pytest

from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.thorough import thorough_only


def line_templates(text):
    """Return the set of output lines without numbers, dates and the lines about STATS RPCs."""
    return {re.sub(r"\w{3} \w{3} .*|\d+ *", "", line) for line in text.splitlines() if "STATS" not in line}


@thorough_only
@pytest.mark.slurm
@pytest.mark.parametrize(
    ("daemons", "release"),
    [
        (Deployment("flurmdbd"), "22.05"),
        (Deployment("slurmdbd", "mariadb"), "22.05"),
        (Deployment("slurmdbd", "mariadb"), "26.05"),
    ],
    ids=str,
)
def test_show_stats_matches_slurm_and_clear_and_shutdown_work(daemons, release):
    if reason := accounting_skip_reason(release):
        pytest.skip(reason)
    with AccountingSandbox(daemons, release) as cluster:

        def flurm_sacctmgr(args):
            return cluster.check_output(f"flurm sacctmgr {args}", host=True)

        cluster.check_output("sacctmgr -i rollup 2024-01-31 2024-02-02")
        assert line_templates(flurm_sacctmgr("show stats ave_time")) == line_templates(
            cluster.check_output("sacctmgr show stats")
        )
        assert json.loads(flurm_sacctmgr("--json show stats"))["statistics"]["RPCs"]
        assert "DBD_ADD_CLUSTERS" not in flurm_sacctmgr("clear stats") + flurm_sacctmgr("sh stats")
        assert cluster.try_run("flurm sacctmgr -i shut", host=True).exit
        flurm_sacctmgr("-i shutdown")
        cluster.wait_until("! sacctmgr list tres")
